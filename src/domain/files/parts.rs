//! Files that are stored in parts. Only checkpoints are: they may be above the limit for one file, and most of their bytes
//! are often those of the one before.
//!
//! Such a file has an entry with [`Place::Parts`], and its bytes are those of its parts in their order. Each part has an
//! entry of its own with the same owner, so files that have a part in common store it once. All other code treats the
//! file as one: jobs hold it, clients download it, and it expires.
//!
//! Invariants
//!
//! * A part stays as long as a file has it. It goes with the last one, unless it has another use.
//! * Only the bytes of the parts count in the quotas.
//! * Above the limit, the digest of the whole is only its worker's word, so every reader checks it. Below the limit, it
//!   could stand in for an upload, so a node has checked it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{File, FileKey, FileRef, Files, Kind, Place};
use crate::basics::ids::Digest;
use crate::state::State;

pub const PARTS_MAX: usize = 512;

impl FileKey {
    /// The key of another file of the same owner.
    #[must_use]
    pub fn beside(self, other: &FileRef) -> Self {
        Self { sha256: other.sha256, ..self }
    }
}

impl File {
    /// The bytes that the entry itself takes in the store.
    pub(super) fn own_size(&self) -> u64 {
        if self.place == Place::Parts { 0 } else { self.size }
    }
}

impl Files {
    /// Empty unless the file is split.
    pub fn parts_of(&self, key: &FileKey) -> &[FileRef] {
        self.parts.get(key).map_or(&[], AsRef::as_ref)
    }

    /// The entries with the bytes of a file, in their order: those of its parts, or else its own.
    pub fn pieces(&self, key: FileKey) -> Vec<(FileKey, File)> {
        let parts = self.parts_of(&key).iter().map(|part| key.beside(part));
        let keys = parts.chain((!self.parts.contains(&key)).then_some(key));
        keys.filter_map(|key| Some((key, self.get(&key)?))).collect()
    }

    pub fn is_in_bucket(&self, key: FileKey) -> bool {
        self.pieces(key).iter().any(|(_, piece)| piece.place != Place::Members)
    }

    /// The digests of the files that have this part.
    pub(super) fn wholes_with(&self, part: FileKey) -> impl Iterator<Item = Digest> {
        let first = (part, Digest::default());
        let links = self.wholes_by_part.contains(&first).then_some(first).into_iter();
        let links = links.chain(self.wholes_by_part.keys_after(Some(first)).copied());
        links.take_while(move |(key, _)| *key == part).map(|(_, whole)| whole)
    }

    pub(crate) fn set_parts(&mut self, key: FileKey, parts: Arc<[FileRef]>) {
        for part in parts.iter() {
            self.wholes_by_part.add((key.beside(part), key.sha256));
        }
        self.parts.insert(key, parts);
    }

    /// Returns the parts that the file had.
    pub(crate) fn take_parts(&mut self, key: FileKey) -> Option<Arc<[FileRef]>> {
        let parts = self.parts.remove(&key)?;
        for part in parts.iter() {
            self.wholes_by_part.remove(&(key.beside(part), key.sha256));
        }
        Some(parts)
    }

    /// Whether these are stored files of the owner of `key` that add up to `size` bytes.
    pub(crate) fn are_parts(&self, key: FileKey, size: u64, parts: &[FileRef]) -> bool {
        let is_stored = |part: &FileRef| {
            self.get(&key.beside(part)).is_some_and(|file| file.size == part.size && file.place != Place::Parts)
        };
        let sum = parts.iter().try_fold(0, |sum: u64, part| sum.checked_add(part.size));
        parts.len() <= PARTS_MAX && sum == Some(size) && parts.iter().all(is_stored)
    }

    /// Whether exactly the split files have parts, and all of them.
    pub(crate) fn are_parts_sound(&self) -> bool {
        let split: Vec<_> = self.after(None).filter(|(_, file)| file.place == Place::Parts).collect();
        split.len() == self.parts.len()
            && split.iter().all(|(key, file)| self.are_parts(*key, file.size, self.parts_of(key)))
    }
}

impl State {
    /// The entries that go with `key` if the files `gone` have gone before it.
    pub(super) fn freed_with(&self, key: FileKey, gone: &[FileKey]) -> Vec<(FileKey, File)> {
        let goes = |sha256| sha256 == key.sha256 || gone.contains(&FileKey { sha256, ..key });
        let is_freed = |part: &FileKey| {
            self.files.get(part).is_some_and(|file| file.kind == Kind::Part)
                && !self.index.held_files.contains(part)
                && self.files.wholes_with(*part).all(goes)
        };
        let parts: BTreeSet<FileKey> = self.files.parts_of(&key).iter().map(|part| key.beside(part)).collect();
        let keys = parts.into_iter().filter(is_freed).chain([key]);
        keys.filter_map(|key| Some((key, self.files.get(&key)?))).collect()
    }
}
