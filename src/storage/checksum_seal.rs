//! A checksum over all trees, which shows when a store is opened whether sled still has exactly what was written.
//!
//! sled verifies each piece of its log. But it silently skips a piece that is damaged, or missing together with the
//! head of its segment, and returns an older value or none. So the store keeps a sum over all values of all trees:
//! each contributes a number that is computed from tree, key and checksum, and their order does not matter. Each
//! batch first writes a seal into sled, then its own changes:
//!
//! ```text
//! seal: number of the batch | sum before it | sum after it | crc-32
//! ```
//!
//! sled's log preserves the order. So after a crash, the sum of the existing values equals the one before or the one
//! after the newest seal. If the batch was acknowledged, see [`super::durable_mark`], it must be the one after.
//! Anything else is damage.
//!
//! The sum detects damage, not deliberate forgery.
//!
//! Deliberately absent: finding the missing value. A value with wrong content is found and named when it is read.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::{Error, Inner};

/// The tree of the seal. Trees of users never have a name that begins like this.
const TREE: &[u8] = b"\0seal";
const KEY: &[u8] = b"seal";
const BYTES: usize = 28;

/// The lock that writers share, and the sum of everything written.
pub(super) struct ChecksumLedger {
    tree: sled::Tree,
    totals: Mutex<Totals>,
    /// The last batch that sled has accepted completely.
    taken: Arc<AtomicU64>,
}

struct Totals {
    number: u64,
    sum: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seal {
    number: u64,
    before: u64,
    after: u64,
}

impl ChecksumLedger {
    /// Compares the seal with the existing values, whose sum `sum_of` computes. `promised`: the last batch that was
    /// acknowledged as durable.
    pub(super) fn open(
        db: &sled::Db,
        promised: u64,
        dir: &Path,
        sum_of: fn(&sled::Db, &Path) -> Result<u64, Error>,
    ) -> Result<Self, Error> {
        let read = |e| Error::sled("read seal", dir, e);
        let tree = db.open_tree(TREE).map_err(read)?;
        let seal = match tree.get(KEY).map_err(read)? {
            Some(bytes) => decode(&bytes).ok_or_else(|| Error::damaged("the seal of the trees is not whole".into()))?,
            None => Seal { number: 0, before: 0, after: 0 },
        };
        if seal.number < promised {
            return Err(Error::damaged(format!(
                "the log in {dir} ends at write {}, but {promised} were acknowledged: its end is lost",
                seal.number,
                dir = dir.display()
            )));
        }
        let sum = sum_of(db, dir)?;
        let undone = sum == seal.before && seal.number > promised;
        if sum != seal.after && !undone {
            return Err(Error::damaged(format!(
                "what is in {dir} is not what was written there: some of it is missing or older",
                dir = dir.display()
            )));
        }
        // A barrier may come before the next write: it must not acknowledge a batch that the crash has undone.
        let taken = if sum == seal.after { seal.number } else { seal.number - 1 };
        let taken = Arc::new(AtomicU64::new(taken));
        Ok(Self { tree, totals: Mutex::new(Totals { number: seal.number, sum }), taken })
    }

    /// Excludes other writers of all trees until the guard is dropped.
    pub(super) fn turn(&self) -> WriteGuard<'_> {
        let totals = self.totals.lock();
        WriteGuard { sum: totals.sum, totals, ledger: self }
    }

    /// Whether nothing was ever written.
    pub(super) fn is_empty(&self) -> bool {
        self.taken.load(Ordering::Acquire) == 0
    }

    /// The number of the last batch, which a flush that begins now covers.
    pub(super) fn taken(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.taken)
    }
}

pub(super) fn is_seal(tree: &[u8]) -> bool {
    tree == TREE
}

/// A batch that is being written.
pub(super) struct WriteGuard<'a> {
    ledger: &'a ChecksumLedger,
    totals: MutexGuard<'a, Totals>,
    sum: u64,
}

impl WriteGuard<'_> {
    pub(super) fn add(&mut self, print: u64) {
        self.sum = self.sum.wrapping_add(print);
    }

    pub(super) fn remove(&mut self, print: u64) {
        self.sum = self.sum.wrapping_sub(print);
    }

    /// Writes the seal, then calls `commit` to write the batch.
    pub(super) fn seal(mut self, store: &Inner, commit: impl FnOnce() -> Result<(), sled::Error>) -> Result<(), Error> {
        self.totals.number += 1;
        let seal = Seal { number: self.totals.number, before: self.totals.sum, after: self.sum };
        self.ledger.tree.insert(KEY, encode(seal).as_slice()).map_err(|e| store.fail("write", e))?;
        store.reach_segment()?; // the seal may have begun a new one
        commit().map_err(|e| store.fail("write", e))?;
        self.totals.sum = self.sum;
        self.ledger.taken.store(seal.number, Ordering::Release);
        Ok(())
    }
}

/// The contribution of one value to the sum. `name` and `value` are checksums.
pub(super) fn print(name: u32, value: u32, length: usize) -> u64 {
    mix(mix(u64::from(name) << 32 | u64::from(value)).wrapping_add(length as u64))
}

/// The finalizer of splitmix64: each output bit depends on all input bits.
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    number ^ (number >> 31)
}

fn encode(seal: Seal) -> Vec<u8> {
    let mut bytes = [seal.number, seal.before, seal.after].map(u64::to_be_bytes).concat();
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Seal> {
    if bytes.len() != BYTES {
        return None;
    }
    let (body, crc) = bytes.split_at(BYTES - 4);
    if crc != crc32fast::hash(body).to_be_bytes() {
        return None;
    }
    let number = |at: usize| Some(u64::from_be_bytes(body.get(at..at + 8)?.try_into().ok()?));
    Some(Seal { number: number(0)?, before: number(8)?, after: number(16)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_crash_has_undone_is_not_promised() {
        let dir = tempfile::tempdir().unwrap();
        let db = sled::Config::new().path(dir.path()).open().unwrap();
        let cut_off = Seal { number: 5, before: 0, after: 77 };
        db.open_tree(TREE).unwrap().insert(KEY, encode(cut_off).as_slice()).unwrap();
        let ledger = ChecksumLedger::open(&db, 4, dir.path(), crate::tree::sum_of).unwrap();
        assert_eq!(ledger.taken().load(Ordering::Acquire), 4, "else the next start finds less than was promised");
    }
}
