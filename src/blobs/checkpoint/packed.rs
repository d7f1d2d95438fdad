//! The archive of a checkpoint. It is never written to a disk: its bytes come from the copies of the stage, or from a
//! directory that no longer changes.
//!
//! An archive is cut into parts. The content of a large file begins a part and ends one, and the cuts within it follow
//! from their offsets alone. So it gives the same parts in every checkpoint, whatever its name and its neighbours are, and
//! a file that grows changes only its last part.

use std::borrow::Cow;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ciro_base::hash::Hasher;
use ciro_domain::files::{FileRef, PARTS_MAX};
use nix::fcntl::OFlag;

use super::copy::Copy;
use super::list::{List, modified};
use crate::archive::{self, Content, Error, at};
use crate::blob_store;
use crate::outputs::Outputs;

/// The least size of a large file, and of a full part, in bytes. Each part costs a sync and a log entry.
const LARGE_BYTES: u64 = 1 << 20;
const PART_BYTES: u64 = 16 << 20;
/// Parts grow along a file: it has this many of them until its size has doubled.
const PARTS_PER_DOUBLING: u64 = 4;
/// How often both sizes are doubled for an archive that has too many parts.
const DOUBLINGS_MAX: u32 = 24;
const READ_BYTES: u64 = 1 << 20;
/// With more files, one sync of the whole file system is faster than one of each.
const SYNCED_FILES_MAX: usize = 100;

#[derive(Debug)]
pub struct Packed {
    /// Each with its place in the archive.
    segments: Vec<(Range<u64>, Segment)>,
    stamp: u64,
    is_empty: bool,
}

pub(super) enum Entry {
    Directory,
    Copy(Arc<Copy>),
    File { path: PathBuf, size: u64, is_executable: bool },
    Text(String),
}

#[derive(Debug)]
enum Segment {
    /// The header of a file with its size and executable bit, or of a directory.
    Head(PathBuf, Option<(u64, bool)>),
    Copy(Arc<Copy>),
    File(Box<Path>),
    Zeros,
    Bytes(Vec<u8>),
}

impl Packed {
    /// The archive of a directory that no longer changes. It needs no room, and has a notice if it lacks something.
    ///
    /// # Errors
    ///
    /// The directory is gone or a link, or the disk has failed.
    pub fn of_directory(outputs: &Outputs<'_>) -> Result<Self, Error> {
        let tree = outputs.tree()?.with_notice();
        let time_of = |path: &Path| path.symlink_metadata().ok().map(|about| modified(&about));
        let list = List::of_tree(outputs.root, &tree, time_of)?.encode();
        let mut entries = Vec::with_capacity(tree.entries.len());
        for (name, content) in tree.entries {
            let entry = match content {
                Content::Directory => Entry::Directory,
                Content::Text(text) => Entry::Text(text),
                Content::File(path) => {
                    let about = path.symlink_metadata().map_err(at(&name))?;
                    Entry::File { path, size: about.len(), is_executable: about.mode() & 0o100 != 0 }
                }
            };
            entries.push((name, entry));
        }
        Ok(Self::new(entries.into_iter(), list))
    }

    /// `list` follows the end of the archive.
    pub(super) fn new(entries: impl Iterator<Item = (PathBuf, Entry)>, list: Vec<u8>) -> Self {
        let (mut packed, mut stamp) = (Self { segments: vec![], stamp: 0, is_empty: true }, DefaultHasher::new());
        packed.push(512, Segment::Bytes(archive::marker().as_bytes().to_vec()));
        for (name, entry) in entries {
            let number = if let Entry::Copy(copy) = &entry { Some(copy.number) } else { None };
            (&name, number).hash(&mut stamp);
            packed.add(name, entry);
        }
        list.hash(&mut stamp);
        packed.push(2 * 512, Segment::Zeros);
        packed.push(list.len() as u64, Segment::Bytes(list));
        Self { stamp: stamp.finish(), ..packed }
    }

    fn add(&mut self, name: PathBuf, entry: Entry) {
        let (file, content) = match entry {
            Entry::Directory => (None, Segment::Zeros),
            Entry::Copy(copy) => (Some((copy.size, copy.is_executable)), Segment::Copy(copy)),
            Entry::File { path, size, is_executable } => (Some((size, is_executable)), Segment::File(path.into())),
            Entry::Text(text) => (Some((text.len() as u64, false)), Segment::Bytes(text.into())),
        };
        let size = file.map_or(0, |(size, _)| size);
        self.is_empty = false;
        self.push(archive::entry_bytes(&name, 0), Segment::Head(name, file));
        self.push(size, content);
        self.push(size.next_multiple_of(512) - size, Segment::Zeros);
    }

    fn push(&mut self, size: u64, segment: Segment) {
        if size > 0 {
            self.segments.push((self.size()..self.size() + size, segment));
        }
    }

    pub fn size(&self) -> u64 {
        self.segments.last().map_or(0, |(place, _)| place.end)
    }

    /// Archives of one stage with the same stamp have the same bytes.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    pub fn is_empty(&self) -> bool {
        self.is_empty
    }

    /// Whether its stage has deleted the copies, so that it cannot be read any more.
    pub fn is_released(&self) -> bool {
        self.segments.iter().any(|(_, segment)| matches!(segment, Segment::Copy(copy) if copy.is_released()))
    }

    /// Makes the files of a [directory](Self::of_directory) outlast a power cut.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn sync(&self) -> io::Result<()> {
        let files = self.segments.iter().filter_map(|(_, segment)| match segment {
            Segment::File(path) => Some(path),
            _ => None,
        });
        match Vec::from_iter(files).as_slice() {
            many @ [first, ..] if many.len() > SYNCED_FILES_MAX => Ok(nix::unistd::syncfs(open(first)?)?),
            few => few.iter().try_for_each(|path| open(path)?.sync_all()),
        }
    }

    /// # Errors
    ///
    /// The disk has failed.
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let index = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let mut bytes = Vec::new();
        let first = self.segments.partition_point(|(place, _)| place.end <= range.start);
        for (place, segment) in self.segments[first..].iter().take_while(|(place, _)| place.start < range.end) {
            let (from, to) = (range.start.max(place.start) - place.start, range.end.min(place.end) - place.start);
            let filled = bytes.len();
            bytes.resize(filled + index(to - from), 0);
            let whole = match segment {
                Segment::Head(name, file) => Cow::Owned(archive::head(name, *file)?),
                Segment::Bytes(whole) => Cow::Borrowed(whole),
                Segment::Copy(copy) => {
                    open(&copy.path())?.read_exact_at(&mut bytes[filled..], from)?;
                    continue;
                }
                Segment::File(path) => {
                    open(path)?.read_exact_at(&mut bytes[filled..], from)?;
                    continue;
                }
                Segment::Zeros => continue,
            };
            bytes[filled..].copy_from_slice(&whole[index(from)..index(to)]);
        }
        Ok(bytes)
    }

    /// The places of the parts, none of which has more than `file_max` bytes. There are more than [`PARTS_MAX`] only if
    /// that limit is too low.
    pub fn cut(&self, file_max: u64) -> Vec<Range<u64>> {
        let cut = |doublings: u32| self.cut_with(LARGE_BYTES << doublings, PART_BYTES << doublings, file_max.max(1));
        (0..DOUBLINGS_MAX).map(cut).find(|parts| parts.len() <= PARTS_MAX).unwrap_or_else(|| cut(DOUBLINGS_MAX))
    }

    fn cut_with(&self, large: u64, full: u64, file_max: u64) -> Vec<Range<u64>> {
        let (large, full) = (large.min(file_max / 2), full.min(file_max));
        let length_at = |offset: u64| ((1 << offset.max(1).ilog2()) / PARTS_PER_DOUBLING).clamp(full, file_max);
        let (mut parts, mut start) = (Vec::new(), 0);
        for (place, _) in &self.segments {
            let is_large = place.end - place.start >= large;
            if start < place.start && (is_large || place.end - start > full) {
                parts.push(std::mem::replace(&mut start, place.start)..place.start);
            }
            while is_large && start < place.end {
                let end = place.end.min(start + length_at(start - place.start));
                parts.push(std::mem::replace(&mut start, end)..end);
            }
        }
        parts.extend((start < self.size()).then(|| start..self.size()));
        parts
    }

    /// The digests of the whole archive, and of its parts if there are several.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn digests(&self, parts: &[Range<u64>]) -> io::Result<(FileRef, Vec<FileRef>)> {
        let named = |hash: Hasher, size| FileRef { sha256: hash.digest(), size };
        let (mut whole, mut files) = (Hasher::default(), Vec::new());
        for part in parts {
            let mut own = (parts.len() > 1).then(Hasher::default);
            for (offset, length) in blob_store::parts(part.clone(), READ_BYTES) {
                let bytes = self.read(offset..offset + u64::from(length))?;
                own.iter_mut().chain([&mut whole]).for_each(|hash| hash.update(&bytes));
            }
            files.extend(own.map(|hash| named(hash, part.end - part.start)));
        }
        Ok((named(whole, self.size()), files))
    }
}

/// A job may have put a link or a pipe in the place of its file.
pub(super) fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits()).open(path)
}

/// For a canonical path. A job can end its own pause with a timer, and then put a link in the place of a directory.
pub(super) fn open_without_links(path: &Path) -> io::Result<File> {
    let file = open(path)?;
    let opened = std::fs::read_link(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file)))?;
    if opened == path { Ok(file) } else { Err(io::Error::other("it was moved while it was read")) }
}
