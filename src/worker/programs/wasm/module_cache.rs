//! A cache of modules that this worker has run, named by their SHA-256.
//!
//! A client that submits the same module again may name it by digest. Files are hashed again when they are read, and
//! damaged ones are ignored. At the size limit the least recently used modules are removed.
//!
//! The directory is the index. Its file names are also kept in memory, because bidding must not wait for the disk.

use std::collections::BTreeSet;
use std::fs::{self, File, FileTimes, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use ciro_base::clock;
use ciro_domain::Digest;
use parking_lot::{Mutex, MutexGuard};

/// Least size that a file counts, which also limits the number of tiny files.
const FILE_MIN: u64 = 4 << 10;

/// Largest module that is read back.
const MODULE_MAX: u64 = 64 << 20;

/// Clones share the list of known modules.
#[derive(Clone, Debug)]
pub struct ModuleCache {
    directory: PathBuf,
    max_bytes: u64,
    /// Digests of the modules in the directory. May be outdated if others change it.
    known: Arc<Mutex<BTreeSet<Digest>>>,
}

impl ModuleCache {
    /// Reads the file names in the directory. It is created only when the first module is stored.
    pub fn new(directory: PathBuf, max_bytes: u64) -> Self {
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let known = entries.filter_map(|entry| named(&entry.path())).collect();
        Self { directory, max_bytes, known: Arc::new(Mutex::new(known)) }
    }

    /// Whether the module is in the list of known modules. Does not block.
    pub fn has(&self, digest: &Digest) -> bool {
        self.known().contains(digest)
    }

    /// The module, if it exists and is undamaged. Blocks on the disk.
    pub fn get(&self, digest: &Digest) -> Option<Bytes> {
        let read = self.read(digest);
        if read.is_none() {
            self.known().remove(digest);
        }
        read
    }

    fn read(&self, digest: &Digest) -> Option<Bytes> {
        let path = self.path(digest);
        let file = File::open(&path).ok()?;
        let mut bytes = Vec::new();
        (&file).take(MODULE_MAX).read_to_end(&mut bytes).ok()?;
        if Digest::of(&bytes) != *digest {
            tracing::warn!(path = %path.display(), "removed a damaged module from the cache");
            remove(&path);
            return None;
        }
        // Marks it as recently used. If this fails, it is only removed earlier.
        let _ = file.set_times(FileTimes::new().set_modified(now()));
        Some(Bytes::from(bytes))
    }

    /// Stores a module, and removes old ones if necessary. Blocks on the disk.
    ///
    /// # Errors
    ///
    /// It could not be written; no partial file is left.
    pub fn put(&self, module: &[u8]) -> io::Result<()> {
        let digest = Digest::of(module);
        let path = self.path(&digest);
        if count(module.len() as u64) > self.max_bytes {
            return Ok(());
        }
        if path.exists() {
            self.known().insert(digest);
            return Ok(());
        }
        ciro_base::files::make_directory(&self.directory)?;
        // A unique name, since another attempt may store the same module at the same time.
        let temporary = path.with_extension(format!("{}.tmp", clock::uuid().simple()));
        let written = OpenOptions::new().write(true).create_new(true).open(&temporary);
        let written = written.and_then(|mut file| file.write_all(module)).and_then(|()| fs::rename(&temporary, &path));
        match written {
            Ok(()) => drop(self.known().insert(digest)),
            Err(_) => remove(&temporary),
        }
        self.shrink();
        written
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<Digest>> {
        // No code panics while it holds the lock, and the set is always consistent.
        self.known.lock()
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.directory.join(hex::encode(digest.0))
    }

    /// Removes the oldest files until the size limit is met.
    fn shrink(&self) {
        let Ok(entries) = fs::read_dir(&self.directory) else { return };
        let about = |entry: fs::DirEntry| {
            let metadata = entry.metadata().ok().filter(fs::Metadata::is_file)?;
            Some((metadata.modified().ok()?, count(metadata.len()), entry.path()))
        };
        let mut files: Vec<(SystemTime, u64, PathBuf)> = entries.flatten().filter_map(about).collect();
        files.sort();
        let mut total: u64 = files.iter().map(|(_, size, _)| size).sum();
        for (_, size, path) in files {
            if total <= self.max_bytes {
                break;
            }
            if let Some(digest) = named(&path) {
                self.known().remove(&digest);
            }
            remove(&path);
            total -= size;
        }
    }
}

/// The digest in a file's name; `None` for temporary and foreign files.
fn named(path: &Path) -> Option<Digest> {
    hex::decode(path.file_name()?.to_str()?).ok()?.try_into().ok().map(Digest)
}

fn count(size: u64) -> u64 {
    size.max(FILE_MIN)
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(clock::now().0)
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove module");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn names(directory: &Path) -> usize {
        fs::read_dir(directory).unwrap().count()
    }

    #[test]
    fn a_module_is_found_by_its_digest_if_it_is_undamaged() {
        let directory = tempfile::tempdir().unwrap();
        let modules = ModuleCache::new(directory.path().join("modules"), 1 << 20);
        let digest = Digest::of(b"module");
        assert_eq!(modules.get(&digest), None);
        modules.put(b"module").unwrap();
        modules.put(b"module").unwrap();
        assert_eq!(modules.get(&digest).as_deref(), Some(b"module".as_slice()));
        assert!(modules.has(&digest));
        let next_life = ModuleCache::new(modules.directory.clone(), 1 << 20);
        assert!(next_life.has(&digest) && !next_life.has(&Digest::of(b"another")));
        fs::write(modules.path(&digest), b"another").unwrap();
        assert_eq!(modules.get(&digest), None);
        assert!(!modules.has(&digest));
        assert_eq!(names(&modules.directory), 0, "the damaged file was removed, and no temporary file is left");
    }

    #[test]
    fn the_least_recently_used_module_is_removed_first() {
        let directory = tempfile::tempdir().unwrap();
        let modules = ModuleCache::new(directory.path().to_owned(), 3 * FILE_MIN);
        for (age, name) in [(30, b"first"), (20, b"secnd"), (10, b"third")] {
            modules.put(name).unwrap();
            let file = File::open(modules.path(&Digest::of(name))).unwrap();
            file.set_times(FileTimes::new().set_modified(now() - Duration::from_secs(age))).unwrap();
        }
        assert!(modules.get(&Digest::of(b"first")).is_some(), "reading marks a module as recently used");
        modules.put(b"forth").unwrap();
        let has = |name: &[u8]| {
            let digest = Digest::of(name);
            assert_eq!(
                modules.path(&digest).exists(),
                modules.has(&digest),
                "the list of modules matches the directory"
            );
            modules.has(&digest)
        };
        assert_eq!((has(b"first"), has(b"secnd"), has(b"third"), has(b"forth")), (true, false, true, true));
        modules.put(&vec![0; usize::try_from(4 * FILE_MIN).unwrap()]).unwrap();
        assert_eq!(names(directory.path()), 3, "a module that is too large is not stored, and replaces no other");
    }
}
