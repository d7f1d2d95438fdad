//! Tells which files that are open to read and write can be saved as they are.
//!
//! A database has its file open in that way, and is built for a power cut. But NumPy and h5py also use that mode to write
//! a file again from its start. Linux does not say whether a file was emptied, so this goes by sizes and contents.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ciro_base::clock;

const SQLITE: &[u8] = b"SQLite format 3\0";
const SQLITE_COMPANIONS: [&str; 3] = ["-wal", "-journal", "-shm"];
const HDF5: &[u8] = b"\x89HDF";

/// A file stays open if more looks in a row find it so than one wait for a quiet moment has.
const LOOKS_MIN: u32 = 12;

/// The bytes at the end of a saved version that are compared.
const END_BYTES: u64 = 4 << 10;

#[derive(Default)]
pub(super) struct OpenFiles(BTreeMap<PathBuf, Seen>);

/// A file that every look since some time has found open, and never smaller than before.
struct Seen {
    inode: u64,
    size: u64,
    since: Instant,
    looks: u32,
}

impl OpenFiles {
    /// `saved` is the copy of the file in the last checkpoint.
    pub fn can_be_saved(
        &mut self,
        path: &Path,
        file: &File,
        saved: Option<&File>,
        interval: Duration,
    ) -> io::Result<bool> {
        if self.note(path, &file.metadata()?, interval) || is_of_sqlite(path, file) {
            return Ok(true);
        }
        // HDF5 writes its metadata when the file is closed, so the end says nothing.
        saved.filter(|_| !begins_with(file, HDF5)).map_or(Ok(false), |saved| still_has_end(file, saved))
    }

    /// Returns whether the file has stayed open for an interval. The first look comes a tenth after the start.
    fn note(&mut self, path: &Path, about: &Metadata, interval: Duration) -> bool {
        let earlier = self.0.remove(path).filter(|seen| seen.inode == about.ino() && seen.size <= about.len());
        let (since, looks) = earlier.map_or((clock::instant(), 1), |seen| (seen.since, seen.looks.saturating_add(1)));
        self.0.insert(path.to_owned(), Seen { inode: about.ino(), size: about.len(), since, looks });
        looks >= LOOKS_MIN && since.elapsed() >= interval * 9 / 10
    }

    pub fn retain(&mut self, is_open: impl Fn(&Path) -> bool) {
        self.0.retain(|path, _| is_open(path));
    }
}

/// A new database is empty until its first transaction has ended, but it has a journal.
fn is_of_sqlite(path: &Path, file: &File) -> bool {
    let name = path.to_string_lossy();
    let is_companion = |end: &&str| name.strip_suffix(end).is_some_and(|database| Path::new(database).is_file());
    let has_companion = |end: &&str| Path::new(&format!("{name}{end}")).is_file();
    begins_with(file, SQLITE) || SQLITE_COMPANIONS.iter().any(|end| is_companion(end) || has_companion(end))
}

fn begins_with(file: &File, start: &[u8]) -> bool {
    bytes_at(file, 0, start.len() as u64).is_ok_and(|found| found == start)
}

/// A file that was emptied has the end of its saved version again only when it is as complete as that was.
fn still_has_end(file: &File, saved: &File) -> io::Result<bool> {
    let size = saved.metadata()?.len();
    let length = size.div_ceil(2).min(END_BYTES);
    let end = bytes_at(saved, size - length, length)?;
    Ok(size > 0 && bytes_at(file, size - length, length).is_ok_and(|found| found == end))
}

fn bytes_at(file: &File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}
