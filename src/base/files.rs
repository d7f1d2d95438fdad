//! Atomic and durable replacement of files, and private directories.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;

/// Default mode of a file, restricted by the umask.
pub const USUAL: u32 = 0o666;

/// Creates a directory, and missing parents, for this user only. An existing one is not changed.
pub fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Atomically and durably replaces the content of `path`.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    exchange(path, bytes)?;
    sync_parent(path)
}

/// As [`replace`], but the caller must sync the directory. Returns the new file, positioned at its end.
pub fn exchange(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let (file, ()) = write_as(&temporary_name(path), path, USUAL, |file| file.write_all(bytes))?;
    Ok(file)
}

/// Writes the temporary file `draft` with `fill`, syncs it and renames it to `path`, in the same directory.
///
/// # Errors
///
/// Those of the disk and of `fill`; the temporary file is removed.
pub fn publish<T>(
    draft: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<T>,
) -> io::Result<T> {
    let (_, filled) = write_as(draft, path, mode, fill)?;
    sync_parent(path)?;
    Ok(filled)
}

fn write_as<T>(
    draft: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<T>,
) -> io::Result<(File, T)> {
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(draft)?;
        let filled = fill(&mut file)?;
        file.sync_all()?;
        fs::rename(draft, path)?;
        Ok((file, filled))
    };
    let written = write();
    if written.is_err() {
        // Fails if the draft was never created, which does not matter.
        let _ = fs::remove_file(draft);
    }
    written
}

/// Makes a rename, a creation or a removal in the directory of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// The directory that contains `path`.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The name of the temporary file that replaces `path`.
pub fn temporary_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}

/// Removes a file. A missing file is no error.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_file_and_removes_the_temporary_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("card");
        replace(&path, b"old").unwrap();
        let full = |_: &mut File| Err::<(), _>(io::Error::from(io::ErrorKind::StorageFull));
        let failed = publish(&dir.path().join("draft"), &path, PRIVATE, full).unwrap_err();
        assert_eq!(failed.kind(), io::ErrorKind::StorageFull);
        assert_eq!((fs::read(&path).unwrap(), fs::read_dir(dir.path()).unwrap().count()), (b"old".to_vec(), 1));
    }

    #[test]
    fn a_private_file_is_readable_by_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        publish(&dir.path().join("draft"), &path, PRIVATE, |file| file.write_all(b"secret")).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
