//! Directories with durable names, and disk usage.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::Path;

use ciro_base::files;

use super::Error;

/// sled's own directory. Its log is the file `db` in it.
pub(super) const DB: &str = "db";

/// Creates `dir` and its missing parents, each durable in its parent, and accessible only to their owner.
pub(super) fn create(dir: &Path) -> Result<(), Error> {
    let parent = files::parent(dir);
    if dir.is_dir() {
        // An interrupted start may have created it without syncing the parent.
        return sync_if_ours(parent);
    }
    create(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(Error::io("create directory", dir, error)),
        _ => sync(parent),
    }
}

/// Makes the names in `dir` durable if that is permitted. In a directory of another owner, that owner is responsible.
fn sync_if_ours(dir: &Path) -> Result<(), Error> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    match sync(dir) {
        Err(Error::Io { source, .. })
            if matches!(source.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput | Unsupported) =>
        {
            Ok(())
        }
        done => done,
    }
}

/// Makes the names in `dir` durable.
pub(super) fn sync(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|e| Error::io("sync directory", dir, e))
}

/// Bytes that this process may still write under `dir`.
pub(super) fn free_bytes(dir: &Path) -> Result<u64, Error> {
    let stat = nix::sys::statvfs::statvfs(dir).map_err(|e| Error::io("measure free space", dir, e.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}

/// Disk usage of the files under `dir`. Files that vanish meanwhile count as 0.
pub(super) fn used_bytes(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let sizes = entries.filter_map(Result::ok).map(|entry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => used_bytes(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}
