//! Which listed files this node lacks, and whether a new member still makes its first copies. No I/O.
//!
//! A file is *missing* while it may still be copied, and *lost* when every member has answered that it lacks a block. A
//! lost file is asked for again when there is a reason: see [`Inventory::ask_again`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_domain::Digest;
use ciro_domain::files::{FileRef, Usage};

use super::census::Report;

/// How long the first copies may make no progress before the node is ready without them.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Digests in a [`Report`]: 32 KiB.
const REPORTED_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Inventory {
    /// The sizes of the missing and lost files.
    lacking: BTreeMap<Digest, u64>,
    /// For each lost file, an offset in a block that no member had.
    lost: BTreeMap<Digest, u64>,
    /// Whether `lacking` follows from a state that has caught up with the leader.
    is_current: bool,
    first_copies: Option<FirstCopies>,
}

/// What a new member waits for: the files that existed when it had caught up.
#[derive(Default)]
struct FirstCopies {
    /// How far each download has ever come. Bytes that are downloaded again are no progress.
    reached: BTreeMap<Digest, u64>,
    progressed: Option<Instant>,
}

impl Inventory {
    pub fn new(is_new_member: bool) -> Self {
        Self { first_copies: is_new_member.then(FirstCopies::default), ..Self::default() }
    }

    /// Starts the time limit of the first copies. Until now the node could not have begun them.
    pub fn note_log_caught_up(&mut self, now: Instant) {
        self.first_copies.iter_mut().for_each(|first| first.progressed = Some(now));
    }

    /// Takes the result of a comparison of the disk with the list. `is_current`: the list was that of the leader.
    pub fn compare(&mut self, lacking: BTreeMap<Digest, u64>, is_current: bool) {
        self.lost.retain(|sha256, _| lacking.contains_key(sha256));
        if let Some(first) = &mut self.first_copies {
            if is_current && !self.is_current {
                first.reached = lacking.keys().filter(|it| !self.lost.contains_key(it)).map(|it| (*it, 0)).collect();
            }
            first.reached.retain(|sha256, _| lacking.contains_key(sha256));
        }
        self.is_current |= is_current;
        self.lacking = lacking;
    }

    pub fn note_progress(&mut self, sha256: Digest, offset: u64, now: Instant) {
        let Some(first) = &mut self.first_copies else { return };
        if let Some(reached) = first.reached.get_mut(&sha256).filter(|reached| **reached < offset) {
            *reached = offset;
            first.progressed = Some(now);
        }
    }

    /// Counts a copy as missing before the next comparison finds it so.
    pub fn note_damaged(&mut self, file: FileRef) {
        self.lacking.insert(file.sha256, file.size);
    }

    pub fn note_copied(&mut self, sha256: Digest) {
        self.lacking.remove(&sha256);
        self.lost.remove(&sha256);
        self.stop_waiting_for(sha256);
    }

    /// Returns whether that is news.
    pub fn note_lost(&mut self, file: FileRef, offset: u64) -> bool {
        self.stop_waiting_for(file.sha256);
        self.lacking.insert(file.sha256, file.size);
        self.lost.insert(file.sha256, offset).is_none()
    }

    fn stop_waiting_for(&mut self, sha256: Digest) {
        self.first_copies.iter_mut().for_each(|first| _ = first.reached.remove(&sha256));
    }

    /// Makes a lost file missing, because some member has it after all. Returns whether it was lost.
    pub fn ask_again(&mut self, sha256: Digest) -> bool {
        self.lost.remove(&sha256).is_some()
    }

    pub fn lost_at(&self, sha256: Digest) -> Option<u64> {
        self.lost.get(&sha256).copied()
    }

    /// The missing files, or with `lost_too` all that this node lacks.
    pub fn to_copy(&self, lost_too: bool) -> impl Iterator<Item = FileRef> {
        let wanted = self.lacking.iter().filter(move |(sha256, _)| lost_too || !self.lost.contains_key(sha256));
        wanted.map(|(sha256, size)| FileRef { sha256: *sha256, size: *size })
    }

    /// The missing files for which `counts` holds.
    pub fn missing(&self, counts: impl Fn(Digest) -> bool) -> Usage {
        let sizes = self.to_copy(false).filter(|file| counts(file.sha256)).map(|file| file.size);
        sizes.fold(Usage::default(), |sum, size| Usage { files: sum.files + 1, bytes: sum.bytes.saturating_add(size) })
    }

    pub fn lost_count(&self) -> u64 {
        self.lost.len() as u64
    }

    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Whether a new member still copies the files that it found. Once that has ended, it never begins again.
    pub fn makes_first_copies(&mut self, now: Instant) -> bool {
        let is_current = self.is_current;
        self.first_copies.take_if(|first| {
            let has_stalled = first.progressed.is_some_and(|at| now.saturating_duration_since(at) > STALL_MAX);
            has_stalled || (is_current && first.reached.is_empty())
        });
        self.first_copies.is_some()
    }

    pub fn report(&self) -> Report {
        match self.is_current {
            true => Report {
                lacking: self.lacking.keys().take(REPORTED_MAX).copied().collect(),
                lacks_more: self.lacking.len() > REPORTED_MAX,
            },
            false => Report { lacking: vec![], lacks_more: true },
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    const OLD: Digest = Digest([1; 32]);
    const NEW: Digest = Digest([2; 32]);

    fn new_member(start: Instant) -> Inventory {
        let mut inventory = Inventory::new(true);
        inventory.compare(BTreeMap::new(), false);
        assert!(inventory.makes_first_copies(start + STALL_MAX * 9), "an old list may lack any file");
        inventory.note_log_caught_up(start);
        inventory.compare([(OLD, 100)].into(), true);
        inventory
    }

    #[test]
    fn a_new_member_waits_only_for_the_files_that_it_found() {
        let start = clock::instant();
        let mut inventory = new_member(start);
        inventory.compare([(OLD, 100), (NEW, 5)].into(), true);
        assert_eq!(inventory.missing(|_| true), Usage { files: 2, bytes: 105 });
        assert!(inventory.makes_first_copies(start));
        inventory.note_copied(OLD);
        assert!(!inventory.makes_first_copies(start));
    }

    #[test]
    fn a_new_member_waits_as_long_as_its_copies_make_progress() {
        let start = clock::instant();
        let mut inventory = new_member(start);
        for step in 1..10 {
            assert!(inventory.makes_first_copies(start + STALL_MAX * step));
            inventory.note_progress(OLD, step.into(), start + STALL_MAX * step);
        }
        inventory.note_progress(OLD, 5, start + STALL_MAX * 10);
        inventory.note_progress(NEW, 50, start + STALL_MAX * 10);
        assert!(!inventory.makes_first_copies(start + STALL_MAX * 11));
    }
}
