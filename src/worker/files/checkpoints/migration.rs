//! Turns the undelivered last saves in a data directory of 0.7.0 into those of today.
//!
//! There, a file `checkpoints/JOB-ATTEMPT.last` has the request, and the archive is among the worker's outputs.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::SaveCheckpoint;
use ciro_blobs::blob_store::BlobStore;
use ciro_blobs::checkpoint;
use ciro_domain::files::Quotas;

use super::Store;
use crate::executor::{End, LastSave, Record, remove_tree};

const EXTENSION: &str = "last";

impl Store {
    /// A request stays until its files are unpacked, so the next start tries again. Blocks.
    pub fn migrate_last_saves(&self, workspace: &Path, outputs: &BlobStore) {
        let paths = self.directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION)) {
            if let Err(error) = migrate(&path, workspace, outputs).and_then(|()| fs::remove_file(&path)) {
                tracing::warn!(path = %path.display(), %error, "cannot unpack the last save of a run");
            }
        }
    }
}

fn migrate(path: &Path, workspace: &Path, outputs: &BlobStore) -> io::Result<()> {
    let request: SaveCheckpoint = wire::decode(fs::read(path)?.into()).ok_or(io::ErrorKind::InvalidData)?;
    let key = wire::parse_attempt(request.attempt.as_ref()).ok_or(io::ErrorKind::InvalidData)?;
    let file = request.file.as_ref().or(request.kept.as_ref()).and_then(wire::file_from_proto);
    let Some(archive) = file.and_then(|file| outputs.pin(&file.sha256)) else { return Ok(()) };
    // No part of the archive was above the cluster's limit.
    let largest_part = request.parts.iter().map(|part| part.size).max();
    let record = Record {
        source: path.with_extension("unpacked").file_name().unwrap_or_default().into(),
        seen_as: "/outputs".into(),
        file_max_bytes: largest_part.unwrap_or(Quotas::default().file_bytes),
        end: End { is_whole: true, is_final: request.is_final, number: request.number, used_ms: request.used_ms },
        ..Record::default()
    };
    let unpacked = workspace.join(&record.source);
    // An earlier start may have been interrupted.
    let _ = remove_tree(&unpacked);
    checkpoint::restore(&archive.path(), &unpacked, &AtomicBool::new(false)).map_err(io::Error::other)?;
    match LastSave::begin(workspace, key, record) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => remove_tree(&unpacked),
        begun => fs::rename(&unpacked, begun?.outputs()),
    }
}
