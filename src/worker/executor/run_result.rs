//! The result of a command that has written a directory.
//!
//! A run's last save has all files, so no lack of room fails the run. A small last save is itself the result: it is neither
//! copied nor sent twice. Of a larger one, the result has what fits.

use std::path::PathBuf;
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_blobs::archive::{self, Content, Entries};
use ciro_blobs::checkpoint::Packed;
use ciro_blobs::outputs::NOTICE;

use super::output::Sink;
use super::saver::Ended;
use super::workspace::AttemptDir;
use super::{Attempt, AttemptResult, extras};

pub(super) async fn of(work: &Attempt, ended: &Ended, sink: Sink<'_>, place: &AttemptDir) -> AttemptResult {
    let (max_bytes, _) = extras::result_limit(work, sink.max);
    let inline_max = sink.output_policy.map_or(u64::MAX, |policy| policy.inline_max);
    if let Some(archive) = ended.archive.clone().filter(|archive| archive.size() <= max_bytes) {
        let read = Tasks::new().spawn_blocking(move || as_result(&archive, inline_max)).await;
        return read.ok().flatten().unwrap_or_else(without_files);
    }
    let outputs = (ended.save.outputs(), ended.save.record.seen_as.clone());
    match pack(work, sink, place, outputs).await {
        AttemptResult::Failed(_) => without_files(),
        packed => packed,
    }
}

pub(super) async fn pack(
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    outputs: (PathBuf, PathBuf),
) -> AttemptResult {
    // The job can not know this name, so it has made no file with it.
    let archive = place.scratch(&format!("{:032x}.tar", rand::random::<u128>()));
    match extras::pack(work, outputs, archive, sink.max).await {
        Ok(file) => sink.end(sink.take(tokio::fs::File::from_std(file)).await).await,
        Err(failure) => AttemptResult::Failed(failure),
    }
}

/// Blocks.
fn as_result(archive: &Arc<Packed>, inline_max: u64) -> Option<AttemptResult> {
    let whole = 0..archive.size();
    if archive.size() <= inline_max {
        return Some(AttemptResult::Output { bytes: archive.read(whole).ok()?.into(), exit_code: 0 });
    }
    let (file, _) = archive.digests(&[whole]).ok()?;
    Some(AttemptResult::StoredOnWorker { sha256: file.sha256, size: file.size, exit_code: 0 })
}

fn without_files() -> AttemptResult {
    let notice = "\"…\": the worker had no room for the result, and the run's last save has the files\n";
    let entries = Entries::from([(NOTICE.into(), Content::Text(notice.to_owned()))]);
    let mut bytes = Vec::new();
    // Writing to memory does not fail.
    let _ = archive::pack(&entries, &mut bytes, u64::MAX);
    AttemptResult::Output { bytes: bytes.into(), exit_code: 0 }
}
