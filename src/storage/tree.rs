//! An ordered map, with support for values that are too large for sled.
//!
//! In sled a tree has two regions:
//!
//! ```text
//! 0x00 key                        → 0x00 crc u32, value                   small: the value itself
//!                                   0x01 crc u32, length u32, chunks u32  large: description of the chunks
//! 0x01 key length u16, key, n u32 → the n-th chunk of a large value
//! ```
//!
//! The checksum covers key and value, and is verified whenever the value is read: sled verifies what it reads from
//! disk, but not what happened to it in memory.
//!
//! Keys of the first region sort like the user's keys. Scans, `first` and `last` see only them, not the chunks. The
//! length before the key makes chunk keys prefix-free: the chunks of different keys are never mixed.
//!
//! Only one writer changes a tree at a time, so the old chunks that it finds are those that it replaces. Reading a
//! large value also excludes writers. So readers always see complete values. Writers of different trees exclude each
//! other too, see [`super::checksum_seal`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;

use super::{Error, Inner, checksum_seal};

/// Longest key, in bytes. Longer ones are refused.
pub const KEY_MAX: usize = 4096;

/// Longest value, in bytes. Longer ones are refused.
pub const VALUE_MAX: usize = 64 << 20;

/// Bytes of a value that are stored under one sled key.
const CHUNK: usize = 48 << 10;

const HEADS: u8 = 0;
const CHUNKS: u8 = 1;
const SMALL: u8 = 0;
const LARGE: u8 = 1;

/// Bytes before a small value: its kind and checksum.
const SMALL_HEAD: usize = 5;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// An ordered map of bytes. Keys have up to 4 KiB, values up to 64 MiB. Large values are split over several sled
/// keys, because sled would write a value above 64 KiB to a blob file that it never syncs.
#[derive(Clone)]
pub struct Tree {
    sled: sled::Tree,
    shared: Arc<Shared>,
    store: Arc<Inner>,
}

/// State that all handles to one tree share.
#[derive(Default)]
pub(super) struct Shared {
    turn: RwLock<()>,
}

/// Writes to one tree that take effect together or not at all. The last write to a key counts.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Batch {
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.writes.insert(key.to_vec(), Some(value.to_vec()));
    }

    pub fn delete(&mut self, key: &[u8]) {
        self.writes.insert(key.to_vec(), None);
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

impl Tree {
    pub(super) fn new(sled: sled::Tree, shared: Arc<Shared>, store: Arc<Inner>) -> Self {
        Self { sled, shared, store }
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        match self.head(key)? {
            Some(Head::Small(value)) => Ok(Some(value)),
            Some(Head::Large(_)) => self.get_large(key),
            None => Ok(None),
        }
    }

    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.write([(key, Some(value))].into_iter())
    }

    pub fn delete(&self, key: &[u8]) -> Result<(), Error> {
        self.write([(key, None)].into_iter())
    }

    pub fn apply(&self, batch: Batch) -> Result<(), Error> {
        self.write(batch.writes.iter().map(|(key, value)| (key.as_slice(), value.as_deref())))
    }

    /// Entries with `from <= key < to` (or up to the end), in key order, read lazily.
    ///
    /// Not a snapshot: concurrent writes may or may not be seen, but each entry is complete.
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Range {
        let empty = to.is_some_and(|to| to <= from);
        let high = to.map_or_else(|| vec![CHUNKS], head_key);
        let iter = self.sled.range(head_key(from)..high);
        Range { iter: (!empty).then_some(iter), tree: self.clone() }
    }

    /// The keys of [`Self::range`] with the lengths of their values, which are not read.
    pub fn keys(&self, from: &[u8], to: Option<&[u8]>) -> impl Iterator<Item = Result<(Vec<u8>, usize), Error>> {
        let Range { iter, tree } = self.range(from, to);
        iter.into_iter().flatten().map(move |pair| {
            let (key, head) = pair.map_err(|e| tree.read_error(e))?;
            let key = key.get(1..).unwrap_or_default().to_vec();
            let length = Stat::of(&head).ok_or_else(|| tree.damaged(&key))?.length;
            Ok((key, length))
        })
    }

    pub fn first(&self) -> Result<Option<Pair>, Error> {
        self.range(&[], None).next().transpose()
    }

    pub fn last(&self) -> Result<Option<Pair>, Error> {
        self.range(&[], None).next_back().transpose()
    }

    fn write<'a>(&self, writes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Result<(), Error> {
        self.store.check()?;
        let _turn = self.shared.turn.write();
        let mut turn = self.store.turn()?;
        let mut out = Vec::new();
        for (key, value) in writes {
            check_sizes(key, value)?;
            self.encode(key, value, &mut out, &mut turn)?;
        }
        if out.is_empty() {
            return Ok(());
        }
        turn.seal(&self.store, || self.commit(out))
    }

    /// Adds sled's writes for one write to `out`, and updates the checksum.
    fn encode(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        out: &mut Writes,
        turn: &mut checksum_seal::WriteGuard<'_>,
    ) -> Result<(), Error> {
        let name = name_crc(&self.sled.name(), key);
        let crc = value.map(|value| value_crc(key, value));
        if let (Some(value), Some(crc)) = (value, crc) {
            turn.add(checksum_seal::print(name, crc, value.len()));
        }
        let crc = crc.unwrap_or_default();
        let mut chunks = 0;
        match value {
            None => out.push((head_key(key), None)),
            Some(value) if value.len() < CHUNK => out.push((head_key(key), Some(small(crc, value)))),
            Some(value) => {
                for (chunk, n) in value.chunks(CHUNK).zip(0..) {
                    out.push((chunk_key(key, n), Some(chunk.into())));
                    chunks = n + 1;
                }
                out.push((head_key(key), Some(large(crc, value.len(), chunks))));
            }
        }
        let old = self.stat(key)?;
        if let Some(old) = old {
            turn.remove(checksum_seal::print(name, old.crc, old.length));
        }
        let stale = old.map_or(0, |old| old.chunks);
        out.extend((chunks..stale).map(|n| (chunk_key(key, n), None)));
        Ok(())
    }

    fn commit(&self, mut writes: Writes) -> Result<(), sled::Error> {
        if writes.len() > 1 {
            let mut batch = sled::Batch::default();
            for (key, value) in writes {
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            return self.sled.apply_batch(batch);
        }
        match writes.pop() {
            Some((key, Some(value))) => self.sled.insert(key, value).map(drop),
            Some((key, None)) => self.sled.remove(key).map(drop),
            None => Ok(()),
        }
    }

    /// Length and checksum of the value under a key, without reading all of it.
    fn stat(&self, key: &[u8]) -> Result<Option<Stat>, Error> {
        let bytes = self.sled.get(head_key(key)).map_err(|e| self.read_error(e))?;
        bytes.map(|bytes| Stat::of(&bytes).ok_or_else(|| self.damaged(key))).transpose()
    }

    fn head(&self, key: &[u8]) -> Result<Option<Head>, Error> {
        let bytes = self.sled.get(head_key(key)).map_err(|e| self.read_error(e))?;
        bytes.map(|bytes| Head::decode(key, &bytes).ok_or_else(|| self.damaged(key))).transpose()
    }

    /// Reads the current value; excludes writers while it joins the chunks.
    fn get_large(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let _turn = self.shared.turn.read();
        match self.head(key)? {
            None => Ok(None),
            Some(Head::Small(value)) => Ok(Some(value)),
            Some(Head::Large(stat)) => {
                let value = join(&self.sled, key, stat).map_err(|e| self.read_error(e))?;
                value.map(Some).ok_or_else(|| self.damaged(key))
            }
        }
    }

    /// Number of keys in sled, including chunks.
    #[cfg(test)]
    pub(super) fn raw_len(&self) -> usize {
        self.sled.len()
    }

    /// A failed read is fatal for the store too.
    fn read_error(&self, source: sled::Error) -> Error {
        self.store.fail("read", source)
    }

    fn damaged(&self, key: &[u8]) -> Error {
        self.store.sync.failure().set(wrong_bytes(&self.sled.name(), key, &self.store.dir))
    }
}

type Writes = Vec<(Vec<u8>, Option<sled::IVec>)>;

fn check_sizes(key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
    let length = value.map_or(0, <[u8]>::len);
    if key.len() > KEY_MAX {
        return Err(Error::Refused(format!("a key has {} bytes, the limit is {KEY_MAX}", key.len())));
    }
    if length > VALUE_MAX {
        return Err(Error::Refused(format!("a value has {length} bytes, the limit is {VALUE_MAX}")));
    }
    Ok(())
}

/// The entry under a key of the first region.
enum Head {
    Small(Vec<u8>),
    Large(Stat),
}

/// Properties of a value.
#[derive(Clone, Copy)]
struct Stat {
    crc: u32,
    length: usize,
    chunks: u32,
}

impl Stat {
    /// `None`: not an entry that this module writes.
    fn of(head: &[u8]) -> Option<Self> {
        let (kind, rest) = head.split_first()?;
        let (crc, rest) = rest.split_first_chunk()?;
        let crc = u32::from_be_bytes(*crc);
        match (*kind, rest) {
            (SMALL, value) => Some(Self { crc, length: value.len(), chunks: 0 }),
            (LARGE, [a, b, c, d, e, f, g, h]) => {
                let length = usize::try_from(u32::from_be_bytes([*a, *b, *c, *d])).ok()?;
                let chunks = u32::from_be_bytes([*e, *f, *g, *h]);
                (length <= VALUE_MAX).then_some(Self { crc, length, chunks })
            }
            _ => None,
        }
    }
}

impl Head {
    /// `None`: the bytes differ from those written under `key`.
    fn decode(key: &[u8], bytes: &[u8]) -> Option<Self> {
        let stat = Stat::of(bytes)?;
        if bytes.first() == Some(&LARGE) {
            return Some(Self::Large(stat));
        }
        let value = bytes.get(SMALL_HEAD..)?;
        (value_crc(key, value) == stat.crc).then(|| Self::Small(value.to_vec()))
    }
}

/// Joins the chunks of a large value; `None` if it differs from the one that was written.
fn join(sled: &sled::Tree, key: &[u8], stat: Stat) -> Result<Option<Vec<u8>>, sled::Error> {
    let mut value = Vec::with_capacity(stat.length);
    for chunk in sled.range(chunk_key(key, 0)..chunk_key(key, stat.chunks)).values() {
        value.extend_from_slice(&chunk?);
    }
    Ok((value.len() == stat.length && value_crc(key, &value) == stat.crc).then_some(value))
}

fn value_crc(key: &[u8], value: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(value);
    crc.finalize()
}

/// Checksum of a key and the name of its tree.
fn name_crc(tree: &[u8], key: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(tree);
    crc.update(&[0]);
    crc.update(key);
    crc.finalize()
}

fn wrong_bytes(tree: &[u8], key: &[u8], dir: &Path) -> Error {
    let key: String = key.iter().take(40).map(|byte| format!("{byte:02x}")).collect();
    Error::damaged(format!(
        "the value under key {key} of {tree} in {dir} has other bytes than were written",
        tree = String::from_utf8_lossy(tree),
        dir = dir.display()
    ))
}

/// Reads and verifies every value of every tree, and returns their sum.
pub(super) fn sum_of(db: &sled::Db, dir: &Path) -> Result<u64, Error> {
    let mut sum = 0u64;
    for name in db.tree_names() {
        if checksum_seal::is_seal(&name) || name == db.name() {
            continue;
        }
        let tree = db.open_tree(&name).map_err(|e| Error::sled("read", dir, e))?;
        sum = sum.wrapping_add(Scan::new(&tree, dir).sum()?);
    }
    Ok(sum)
}

/// Reads a whole tree, to compute its part of the checksum.
pub(super) struct Scan<'a> {
    tree: &'a sled::Tree,
    dir: &'a Path,
}

impl<'a> Scan<'a> {
    pub(super) fn new(tree: &'a sled::Tree, dir: &'a Path) -> Self {
        Self { tree, dir }
    }

    /// # Errors
    ///
    /// [`Error::Damaged`] at the first value that differs from what was written.
    pub(super) fn sum(&self) -> Result<u64, Error> {
        let name = self.tree.name();
        let read = |e| Error::sled("read", self.dir, e);
        let mut sum = 0u64;
        for pair in self.tree.range([HEADS].as_slice()..[CHUNKS].as_slice()) {
            let (key, head) = pair.map_err(read)?;
            let key = key.get(1..).unwrap_or_default();
            let wrong = || wrong_bytes(&name, key, self.dir);
            if let Head::Large(stat) = Head::decode(key, &head).ok_or_else(wrong)? {
                join(self.tree, key, stat).map_err(read)?.ok_or_else(wrong)?;
            }
            let stat = Stat::of(&head).ok_or_else(wrong)?;
            sum = sum.wrapping_add(checksum_seal::print(name_crc(&name, key), stat.crc, stat.length));
        }
        Ok(sum)
    }
}

fn small(crc: u32, value: &[u8]) -> sled::IVec {
    let mut bytes = Vec::with_capacity(value.len() + SMALL_HEAD);
    bytes.push(SMALL);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes.extend_from_slice(value);
    bytes.into()
}

fn large(crc: u32, length: usize, chunks: u32) -> sled::IVec {
    let length = u32::try_from(length).unwrap_or(u32::MAX); // checked against VALUE_MAX before
    let mut bytes = vec![LARGE];
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(&chunks.to_be_bytes());
    bytes.into()
}

fn head_key(key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + 1);
    bytes.push(HEADS);
    bytes.extend_from_slice(key);
    bytes
}

fn chunk_key(key: &[u8], n: u32) -> Vec<u8> {
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX); // checked against KEY_MAX before
    let mut bytes = Vec::with_capacity(key.len() + 7);
    bytes.push(CHUNKS);
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(&n.to_be_bytes());
    bytes
}

/// A lazy scan of a tree, from both ends.
pub struct Range {
    iter: Option<sled::Iter>,
    tree: Tree,
}

impl Range {
    /// The entry that belongs to a key of the first region; `None` if it was deleted meanwhile.
    fn entry(&self, head: Result<(sled::IVec, sled::IVec), sled::Error>) -> Option<Entry> {
        let (key, head) = match head {
            Ok(pair) => pair,
            Err(error) => return Some(Err(self.tree.read_error(error))),
        };
        let key = key.get(1..).unwrap_or_default().to_vec();
        let value = match Head::decode(&key, &head) {
            Some(Head::Small(value)) => Ok(Some(value)),
            Some(Head::Large(_)) => self.tree.get_large(&key),
            None => Err(self.tree.damaged(&key)),
        };
        value.map(|value| value.map(|value| (key, value))).transpose()
    }
}

type Entry = Result<Pair, Error>;

impl Iterator for Range {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        loop {
            let head = self.iter.as_mut()?.next()?;
            if let Some(entry) = self.entry(head) {
                return Some(entry);
            }
        }
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Entry> {
        loop {
            let head = self.iter.as_mut()?.next_back()?;
            if let Some(entry) = self.entry(head) {
                return Some(entry);
            }
        }
    }
}
