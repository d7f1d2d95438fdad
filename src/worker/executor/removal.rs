//! Removes what a job has written.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};

/// Removes a directory, even if parts of it are read-only, as in Go's module cache.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    // Most commands leave it empty.
    match fs::remove_dir(directory).or_else(|_| fs::remove_dir_all(directory)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            unlock(directory);
            fs::remove_dir_all(directory)
        }
        done => done,
    }
}

/// Makes all directories below `directory` writable that belong to this user. Follows no links.
fn unlock(directory: &Path) {
    let is_directory = |entry: &DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let mut found = vec![directory.to_owned()];
    while let Some(next) = found.pop() {
        // Fails for directories of other users; removing them fails later and reports it.
        let _ = fchmodat(AT_FDCWD, &next, Mode::S_IRWXU, FchmodatFlags::NoFollowSymlink);
        let entries = fs::read_dir(&next).into_iter().flatten().flatten();
        found.extend(entries.filter(is_directory).map(|entry| entry.path()));
    }
}
