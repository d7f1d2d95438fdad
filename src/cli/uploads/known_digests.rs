//! Remembers the digests of large local files, so that a repeated command does not read them again.
//!
//! Invariants
//!
//! * A digest is used only for the same device, inode, size, time of modification and time of change. No program can
//!   set the last one back.
//! * It is remembered only if these were a minute old before the file was read, and the same after that. Two changes
//!   within one tick of a file system's clock leave the same times.
//! * A failure to read or write an entry fails no command.

use std::fs::{File, Metadata};
use std::io::{self, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use ciro_base::{clock, files, hash};
use ciro_domain::files::FileRef;
use ciro_domain::{Digest, Timestamp};

use crate::connection::login_file::user_file;

/// Below the user's directory for caches.
const DIRECTORY: &str = "ciro-coordinator/digests";
/// Each file has one place, which it may lose to another file. So the directory needs no cleaning.
const PLACES: u64 = 1 << 16;

/// A smaller file is read in about the time that an entry takes to write.
const BYTES_MIN: u64 = 4 << 20;
const OLD_SECS: i64 = 60;

/// The magic numbers of ext4, XFS, Btrfs, F2FS and ZFS. FAT and squashfs have no true time of change, and tmpfs notes
/// no write through a memory map. Any of them may lie behind overlayfs, FUSE or a network.
const FILE_SYSTEMS: [u32; 5] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0x2FC1_2FC1];

pub(crate) struct KnownDigests {
    /// `None` if this user has no directory for caches.
    directory: Option<PathBuf>,
    now: Timestamp,
}

impl KnownDigests {
    pub fn of_user() -> Self {
        let directory = user_file(("XDG_CACHE_HOME", ".cache"), DIRECTORY, |name| std::env::var_os(name));
        Self { directory, now: clock::now() }
    }

    /// Digest and size of a file that was just opened. Blocking.
    pub fn of(&self, mut file: &File) -> io::Result<FileRef> {
        let about = file.metadata()?;
        let Some(entry) = self.entry(&about).filter(|_| self.is_old(&about) && notes_every_change(file)) else {
            return hash::of_reader(file);
        };
        if let Some(sha256) = entry.read() {
            return Ok(FileRef { sha256, size: about.len() });
        }
        // A write through a memory map changes the times only if its page is clean.
        let is_clean = file.sync_data().is_ok();
        file.rewind()?;
        let found = hash::of_reader(file)?;
        if is_clean && found.size == about.len() && stamp(&file.metadata()?) == entry.stamp {
            let _ = entry.write(found.sha256);
        }
        Ok(found)
    }

    /// For a file that has turned out to have another digest, such as on a damaged disk.
    pub fn forget(&self, file: &File) {
        if let Some(entry) = file.metadata().ok().and_then(|about| self.entry(&about)) {
            let _ = files::remove(&entry.path);
        }
    }

    fn entry(&self, about: &Metadata) -> Option<Entry> {
        let directory = self.directory.as_ref().filter(|_| about.is_file() && about.len() >= BYTES_MIN)?;
        Some(Entry { path: directory.join((about.ino() % PLACES).to_string()), stamp: stamp(about) })
    }

    /// The tools for reproducible disk images give every file the same time of change, in whole seconds.
    fn is_old(&self, about: &Metadata) -> bool {
        let is_before = |now: i64| about.mtime().max(about.ctime()) < now - OLD_SECS;
        about.ctime_nsec() != 0 && i64::try_from(self.now.0 / 1_000).is_ok_and(is_before)
    }
}

/// A file with one line: the stamp and the digest.
struct Entry {
    path: PathBuf,
    stamp: String,
}

impl Entry {
    /// Under `sudo`, the directory may be another user's.
    fn read(&self) -> Option<Digest> {
        let file = File::open(&self.path).ok()?;
        let is_own = file.metadata().ok()?.uid() == nix::unistd::geteuid().as_raw();
        let line = io::read_to_string(file).ok().filter(|_| is_own)?;
        let digits = line.strip_prefix(&self.stamp)?.trim();
        Some(Digest(hex::decode(digits).ok()?.try_into().ok()?))
    }

    fn write(&self, sha256: Digest) -> io::Result<()> {
        let directory = files::parent(&self.path);
        files::make_directory(directory)?;
        let draft = tempfile::NamedTempFile::new_in(directory)?;
        std::fs::write(&draft, format!("{}{}\n", self.stamp, hex::encode(sha256.0)))?;
        draft.persist(&self.path).map(drop).map_err(|failed| failed.error)
    }
}

fn stamp(about: &Metadata) -> String {
    let times = format!("{}.{} {}.{}", about.mtime(), about.mtime_nsec(), about.ctime(), about.ctime_nsec());
    format!("{} {} {} {times} ", about.dev(), about.ino(), about.len())
}

fn notes_every_change(file: &File) -> bool {
    let is_listed = |system: rustix::fs::StatFs| FILE_SYSTEMS.iter().any(|it| i128::from(*it) == system.f_type.into());
    cfg!(target_os = "linux") && rustix::fs::fstatfs(file).is_ok_and(is_listed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::time::Duration;

    use super::*;

    #[test]
    fn no_file_in_memory_is_remembered() {
        assert!(!File::open("/dev/shm").is_ok_and(|directory| notes_every_change(&directory)));
    }

    #[test]
    fn an_old_file_is_read_once_and_again_after_any_change() {
        // The directory for temporary files may be in memory.
        let directory = tempfile::tempdir_in(files::parent(&std::env::current_exe().unwrap())).unwrap();
        let (path, mut bytes) = (directory.path().join("model"), vec![1; 5 << 20]);
        std::fs::write(&path, &bytes).unwrap();
        let is_listed = notes_every_change(&File::open(&path).unwrap()) && path.metadata().unwrap().ctime_nsec() != 0;
        let cache = |secs: u64| KnownDigests {
            directory: Some(directory.path().join("digests")),
            now: clock::now().after_ms(secs * 1_000),
        };
        let is_read = |secs, bytes: &[u8]| {
            let mut file = File::open(&path).unwrap();
            assert_eq!(cache(secs).of(&file).unwrap().sha256, Digest::of(bytes));
            file.stream_position().unwrap() > 0
        };
        assert_eq!([30, 30, 90, 90].map(|secs| is_read(secs, &bytes)), [true, true, true, !is_listed]);

        let file = File::options().write(true).open(&path).unwrap();
        let before = file.metadata().unwrap();
        bytes[7] = 2;
        // The test's clock is ahead, so the change may fall into the tick of the first write.
        while stamp(&file.metadata().unwrap()) == stamp(&before) {
            std::thread::sleep(Duration::from_millis(1));
            file.write_all_at(&[2], 7).unwrap();
            file.set_modified(before.modified().unwrap()).unwrap();
        }
        assert_eq!([90, 90].map(|secs| is_read(secs, &bytes)), [true, !is_listed]);

        cache(90).forget(&file);
        assert!(is_read(90, &bytes));
        let entry = cache(90).entry(&file.metadata().unwrap()).unwrap();
        let _ = std::fs::write(&entry.path, format!("{}abcd", entry.stamp));
        assert!(is_read(90, &bytes), "an entry that is cut off counts as none");
    }
}
