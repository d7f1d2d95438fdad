//! The hashes of this node's state at the latest marks, which [`crate::divergence`] compares.

use std::collections::BTreeMap;

use ciro_domain::Digest;
use parking_lot::{Mutex, MutexGuard};

/// Log entries between marks. Builds with different values have fewer marks in common.
pub(crate) const MARK_EVERY: u64 = if cfg!(test) { 50 } else { 1_000 };

/// Number of stored hashes. Nodes that are further apart in the log are not compared until they are closer.
const MARKS_MAX: usize = 16;

/// Hashes of the state, by log index.
pub(crate) type Hashes = BTreeMap<u64, Digest>;

#[derive(Default)]
pub(crate) struct HashHistory(Mutex<Hashes>);

impl HashHistory {
    fn hashes(&self) -> MutexGuard<'_, Hashes> {
        self.0.lock()
    }

    /// Called for each applied index; stores the hash if the index is a mark.
    pub fn pass(&self, index: u64, hash: Digest) {
        if !index.is_multiple_of(MARK_EVERY) {
            return;
        }
        let mut hashes = self.hashes();
        hashes.insert(index, hash);
        if hashes.len() > MARKS_MAX {
            hashes.pop_first();
        }
    }

    /// Drops all hashes, when another state replaces this one.
    pub fn forget(&self) {
        self.hashes().clear();
    }

    pub fn all(&self) -> Hashes {
        self.hashes().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_marks_are_remembered() {
        let marks = HashHistory::default();
        let last = 2 * MARKS_MAX as u64 * MARK_EVERY;
        (1..=last).for_each(|index| marks.pass(index, Digest::default()));
        let known: Vec<u64> = marks.all().into_keys().collect();
        assert_eq!((known.len(), known.last()), (MARKS_MAX, Some(&last)));
        assert!(known.iter().all(|index| index.is_multiple_of(MARK_EVERY)), "{known:?}");
    }
}
