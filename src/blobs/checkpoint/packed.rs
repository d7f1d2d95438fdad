//! The archive of a checkpoint. It is never written to a disk: its bytes come from the copies of the stage.
//!
//! An archive is cut into parts. The content of a large file begins a part and ends one, and the cuts within it follow
//! from their offsets alone. So it gives the same parts in every checkpoint, whatever its name and its neighbours are, and
//! a file that grows changes only its last part.

use std::borrow::Cow;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use ciro_base::hash::Hasher;
use ciro_domain::files::{FileRef, PARTS_MAX};

use super::copy::Copy;
use crate::archive;
use crate::blob_store;

/// The least size of a large file, and of a full part, in bytes. Each part costs a sync and a log entry.
const LARGE_BYTES: u64 = 1 << 20;
const PART_BYTES: u64 = 16 << 20;
/// Parts grow along a file: it has this many of them until its size has doubled.
const PARTS_PER_DOUBLING: u64 = 4;
/// How often both sizes are doubled for an archive that has too many parts.
const DOUBLINGS_MAX: u32 = 24;
const READ_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub struct Packed {
    /// Each with its place in the archive.
    segments: Vec<(Range<u64>, Segment)>,
    stamp: u64,
    is_empty: bool,
}

#[derive(Debug)]
enum Segment {
    /// The header of a file with its size and executable bit, or of a directory.
    Head(PathBuf, Option<(u64, bool)>),
    Content(Arc<Copy>),
    Zeros,
    Bytes(Vec<u8>),
}

impl Packed {
    /// An entry without a copy is a directory. `list` follows the end of the archive.
    pub(super) fn new(entries: impl Iterator<Item = (PathBuf, Option<Arc<Copy>>)>, list: Vec<u8>) -> Self {
        let (mut packed, mut stamp) = (Self { segments: vec![], stamp: 0, is_empty: true }, DefaultHasher::new());
        packed.push(512, Segment::Bytes(archive::marker().as_bytes().to_vec()));
        for (name, copy) in entries {
            (&name, copy.as_ref().map(|copy| copy.number)).hash(&mut stamp);
            packed.is_empty = false;
            let file = copy.as_ref().map(|copy| (copy.size, copy.is_executable));
            packed.push(archive::entry_bytes(&name, 0), Segment::Head(name, file));
            if let Some(copy) = copy {
                let padding = copy.size.next_multiple_of(512) - copy.size;
                packed.push(copy.size, Segment::Content(copy));
                packed.push(padding, Segment::Zeros);
            }
        }
        list.hash(&mut stamp);
        packed.push(2 * 512, Segment::Zeros);
        packed.push(list.len() as u64, Segment::Bytes(list));
        Self { stamp: stamp.finish(), ..packed }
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
                Segment::Content(copy) => {
                    File::open(copy.path())?.read_exact_at(&mut bytes[filled..], from)?;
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
