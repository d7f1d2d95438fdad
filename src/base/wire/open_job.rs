//! A job as workers hear of it before they bid.

use std::collections::BTreeSet;

use ciro_domain::files::FileRef;
use ciro_domain::{Digest, Job, JobSpec, Timestamp};

use super::proto::mesh::v1 as proto;

/// Smaller files do not tell one job's cached files from another's.
const LARGE_BYTES: u64 = 1 << 20;
/// The room that a cached file takes beside its bytes: two blocks of the disk, and a digest for each 256 KiB.
const BLOCKS_BYTES: u64 = 8 << 10;
const BYTES_PER_DIGEST_BYTE: u64 = 8 << 10;

/// A job as announced at `now`: the price that it offers may rise while it waits.
pub fn open_job(job: &Job, now: Timestamp) -> proto::OpenJob {
    let attached = job.spec.attachments().iter().chain(job.spec.shared()).map(|attachment| attachment.file);
    let outputs = job.spec.output_attachments().map(|(_, output)| output.file);
    proto::OpenJob {
        id: bytes::Bytes::copy_from_slice(&job.id.0),
        r#type: job.spec.kind.clone(),
        attempt: job.attempt + 1,
        max_price: job.ceiling(now).map(super::price_to_bytes).unwrap_or_default(),
        any_price: job.spec.max_price.is_none(),
        requirements: Some(super::requirements_to_proto(&job.spec.requirements)),
        input_size: job.spec.input.size,
        timeout_secs: job.spec.timeout_secs,
        priority: u32::from(job.spec.priority),
        client: job.spec.client_address.as_deref().unwrap_or_default().to_owned(),
        input_scheme: job.spec.input.scheme().unwrap_or_default().to_owned(),
        module: bytes::Bytes::new(),
        payment: None,
        attachments_size: distinct(attached.chain(outputs).chain(job.spec.claimed().map(|it| it.file)))
            .map(|it| it.size)
            .sum(),
        disk: disk_need(&job.spec),
        shared_schemes: job.spec.shared_schemes().into_iter().map(str::to_owned).collect(),
        shared_download_size: job.spec.shared_downloads().map(|item| item.file.size).max().unwrap_or(0),
        resources: super::resources_to_proto(&job.spec),
        image: job.spec.container().map(|container| container.image.clone()).unwrap_or_default(),
        model: job.spec.model().map(|request| request.name.clone()).unwrap_or_default(),
        save_every_secs: job.spec.save_every_secs().unwrap_or(0),
        is_run: job.spec.is_run(),
        checkpoint_size: job.spec.start_checkpoint().map_or(0, |file| file.size),
    }
}

/// `None` for a job without files.
pub fn disk_need(spec: &JobSpec) -> Option<proto::DiskNeed> {
    let input = spec.input.uri.as_ref().map(|_| FileRef { sha256: spec.input.sha256, size: spec.input.size });
    if spec.extensions.is_empty() && input.is_none() {
        return None;
    }
    let outputs = spec.output_attachments().map(|(_, output)| output).chain(spec.claimed()).map(|output| output.file);
    let own: Vec<FileRef> = input.into_iter().chain(outputs).collect();
    let [shared, attached] =
        [spec.shared(), spec.attachments()].map(|all| Vec::from_iter(all.iter().map(|it| it.file)));
    // A shared archive lies beside its tree for a moment, and a checkpoint lies there twice.
    let archives = spec.shared().iter().filter(|item| item.unpack).map(|item| item.file);
    let saved = spec.start_checkpoint().into_iter().flat_map(|file| [file; 2]);
    let copied = attached.iter().chain(&own).copied().chain(archives).chain(saved);
    let copies = copied.map(|file| file.size).fold(0, u64::saturating_add);
    let cached: Vec<_> = [shared, attached, own].into_iter().filter(|files| !files.is_empty()).map(cached).collect();
    (copies > 0 || !cached.is_empty()).then_some(proto::DiskNeed { cached, copies })
}

fn cached(files: Vec<FileRef>) -> proto::CachedFiles {
    let files: Vec<FileRef> = distinct(files.into_iter()).collect();
    let large: Vec<u8> = files.iter().filter(|file| file.size >= LARGE_BYTES).flat_map(|file| file.sha256.0).collect();
    let id = Digest::of(&large).0.first_chunk().filter(|_| !large.is_empty()).map_or(0, |id| u64::from_le_bytes(*id));
    let room = |file: &FileRef| file.size.saturating_add(file.size / BYTES_PER_DIGEST_BYTE + BLOCKS_BYTES);
    proto::CachedFiles { id, bytes: files.iter().map(room).fold(0, u64::saturating_add) }
}

/// A file that a job has under several names is stored once.
fn distinct(files: impl Iterator<Item = FileRef>) -> impl Iterator<Item = FileRef> {
    let files: BTreeSet<(Digest, u64)> = files.map(|file| (file.sha256, file.size)).collect();
    files.into_iter().map(|(sha256, size)| FileRef { sha256, size })
}
