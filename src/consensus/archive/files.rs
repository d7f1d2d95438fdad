//! Segment files. Each is written under a temporary name, synced and renamed, and the directory is synced.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_domain::state::archive::{self, Archived, Damage, Entry, HEAD, LENGTH_MAX, Segment};
use ciro_domain::{Digest, JobId};
use nix::errno::Errno;

/// Bytes that are read first for a job. Most jobs need no more.
const FIRST_READ: usize = 4 << 10;

/// Why a record could not be read.
#[derive(Debug)]
pub(crate) enum Error {
    /// The file's content is missing or damaged.
    Damaged(&'static str),
    Disk(io::Error),
}

impl Error {
    /// Classifies an error of reading a file.
    pub fn of(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Damaged("it is missing"),
            io::ErrorKind::UnexpectedEof => Self::Damaged("it is too short"),
            // A bad sector. The replacement of this file is written elsewhere.
            _ if error.raw_os_error() == Some(Errno::EIO as i32) => Self::Damaged("the disk cannot read it"),
            _ => Self::Disk(error),
        }
    }
}

pub(crate) struct Files {
    dir: PathBuf,
}

impl Files {
    /// Opens the directory, and deletes files of interrupted writes.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        // Otherwise a power failure could remove the directory with all segments, after the log that produced them was
        // purged.
        dir.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "part") {
                fs::remove_file(path)?;
            }
        }
        Ok(Self { dir })
    }

    pub fn path(&self, segment: &Segment) -> PathBuf {
        self.dir.join(segment.name())
    }

    /// Writes a segment durably. An intact file of the same segment is kept.
    pub fn write(&self, segment: &Segment, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(segment);
        if is_whole(&path, segment).unwrap_or(false) {
            // The writer may have been interrupted before the name was durable.
            return self.sync();
        }
        // Two tasks may write the same segment at the same time, so each uses a temporary name of its own.
        let part = path.with_extension(format!("{:08x}.part", rand::random::<u32>()));
        files::publish(&part, &path, files::USUAL, |file| file.write_all(bytes))
    }

    /// Makes the file names durable.
    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    /// Reads and verifies a segment's index.
    pub fn index(&self, segment: &Segment) -> Result<Vec<Entry>, &'static str> {
        let unread = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => "it is missing",
            io::ErrorKind::UnexpectedEof => "it is too short",
            _ => "it cannot be read",
        };
        let file = File::open(self.path(segment)).map_err(unread)?;
        if file.metadata().map_err(unread)?.len() != segment.bytes || segment.bytes > LENGTH_MAX {
            return Err("it has the wrong length");
        }
        let mut bytes = [0; HEAD];
        file.read_exact_at(&mut bytes, 0).map_err(unread)?;
        let head = archive::head(&bytes).map_err(|_| "it is not a segment")?;
        let length = segment.bytes.checked_sub(head.index).filter(|_| head.number == segment.number);
        let length = length.and_then(|length| usize::try_from(length).ok()).ok_or("its header is damaged")?;
        let mut rest = vec![0; length];
        file.read_exact_at(&mut rest, head.index).map_err(unread)?;
        let entries = archive::index(&bytes, &rest).map_err(|_| "its index is damaged")?;
        if entries.len() as u64 == segment.count() { Ok(entries) } else { Err("it contains other jobs than expected") }
    }

    /// Reads the record of one job.
    pub fn record(&self, segment: &Segment, offset: u32, id: JobId) -> Result<Archived, Error> {
        let file = File::open(self.path(segment)).map_err(Error::of)?;
        let most = segment.bytes.saturating_sub(u64::from(offset));
        let mut wanted = FIRST_READ;
        loop {
            let length = wanted.min(usize::try_from(most).unwrap_or(usize::MAX));
            let mut bytes = vec![0; length];
            file.read_exact_at(&mut bytes, u64::from(offset)).map_err(Error::of)?;
            match archive::record(&bytes, id).map_err(|_| Error::Damaged("a record is damaged"))? {
                Ok(archived) => return Ok(archived),
                Err(needed) if needed > length && needed as u64 <= most => wanted = needed,
                Err(_) => return Err(Error::Damaged("a record is cut off")),
            }
        }
    }

    /// Reads a whole segment. Its records are verified when they are decoded.
    pub fn whole(&self, segment: &Segment) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; usize::try_from(segment.bytes.min(LENGTH_MAX)).unwrap_or(0)];
        File::open(self.path(segment)).and_then(|file| file.read_exact_at(&mut bytes, 0)).map_err(Error::of)?;
        Ok(bytes)
    }

    /// Reads at most `most` bytes from `offset`. With the last part, verifies the whole file.
    pub fn part(&self, segment: &Segment, offset: u64, most: usize) -> Result<Vec<u8>, Error> {
        let left = usize::try_from(segment.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; most.min(left)];
        let path = self.path(segment);
        File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)).map_err(Error::of)?;
        if bytes.len() == left && !is_whole(&path, segment).map_err(Error::of)? {
            return Err(Error::Damaged("its content does not have the expected digest"));
        }
        Ok(bytes)
    }

    /// Deletes the files of the segments whose numbers `goes` selects, and returns how many.
    pub fn remove(&self, goes: impl Fn(u64) -> bool) -> io::Result<usize> {
        let mut removed = 0;
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let number = name.split_once('-').and_then(|(number, _)| number.parse::<u64>().ok());
            if number.is_some_and(&goes) {
                fs::remove_file(&path)?;
                removed += 1;
            }
        }
        Ok(removed)
    }
}

/// Whether the file contains exactly the segment's bytes.
fn is_whole(path: &Path, segment: &Segment) -> io::Result<bool> {
    let mut bytes = Vec::new();
    File::open(path)?.take(segment.bytes.saturating_add(1)).read_to_end(&mut bytes)?;
    Ok(Digest::of(&bytes) == segment.sha256)
}

/// The index of a segment in memory.
pub(super) fn entries(bytes: &[u8]) -> Result<Vec<Entry>, Damage> {
    let mut first = [0; HEAD];
    let Some(start) = bytes.get(..HEAD) else { return Ok(Vec::new()) };
    first.copy_from_slice(start);
    let at = usize::try_from(archive::head(&first)?.index).unwrap_or(usize::MAX);
    archive::index(&first, bytes.get(at..).unwrap_or_default())
}

/// The records of a segment in memory, in their order.
pub(super) fn all_records(bytes: &[u8]) -> Result<Vec<Archived>, Error> {
    let entries = entries(bytes).map_err(|_| Error::Damaged("its index is damaged"))?;
    entries.iter().map(|entry| record_in(bytes, entry.offset, entry.id).map_err(Error::Damaged)).collect()
}

/// The record of one job of a segment in memory.
pub(super) fn record_in(bytes: &[u8], offset: u32, id: JobId) -> Result<Archived, &'static str> {
    let from = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
    match archive::record(from, id) {
        Ok(Ok(archived)) => Ok(archived),
        _ => Err("a record is damaged"),
    }
}
