//! The chunks of a map by their bounds, in groups behind reference counts.
//!
//! A clone costs one reference count per group. The first change to a shared group copies its bounds and the
//! reference counts of its chunks, not the chunks.
//!
//! Both levels are sorted vectors. They are short and change only when a chunk is added or removed, and a `BTreeMap`
//! for each of the state's thirty kinds of map would be most of this crate's machine code.
//!
//! Invariant: a group is never empty, and its key is the lowest of its bounds.

use std::sync::Arc;

/// Maximum chunks per group; beyond it a group is split. Small in tests, so that they cover splitting.
const GROUP: usize = if cfg!(test) { 4 } else { 256 };

type Group<K, C> = Arc<Vec<(K, C)>>;

#[derive(Clone)]
pub(super) struct Groups<K, C> {
    groups: Vec<(K, Group<K, C>)>,
}

impl<K, C> Default for Groups<K, C> {
    fn default() -> Self {
        Self { groups: Vec::new() }
    }
}

impl<K: Ord + Clone, C: Clone> Groups<K, C> {
    /// The chunk with the highest bound that is not above `key`.
    pub fn floor(&self, key: &K) -> Option<(&K, &C)> {
        let (group, chunk) = self.position(key)?;
        let (bound, chunk) = &self.groups[group].1[chunk];
        Some((bound, chunk))
    }

    /// Like [`Self::floor`], mutable.
    pub fn floor_mut(&mut self, key: &K) -> Option<&mut C> {
        let (group, chunk) = self.position(key)?;
        Some(&mut Arc::make_mut(&mut self.groups[group].1)[chunk].1)
    }

    pub fn first(&self) -> Option<(&K, &C)> {
        let (bound, chunk) = self.groups.first()?.1.first()?;
        Some((bound, chunk))
    }

    /// Chunks in order, from the one with this bound on, or all.
    pub fn since(&self, bound: Option<K>) -> impl Iterator<Item = (&K, &C)> {
        let (mut group, mut chunk) = bound.and_then(|bound| self.position(&bound)).unwrap_or_default();
        std::iter::from_fn(move || {
            let (_, chunks) = self.groups.get(group)?;
            let (bound, found) = &chunks[chunk];
            (group, chunk) = if chunk + 1 < chunks.len() { (group, chunk + 1) } else { (group + 1, 0) };
            Some((bound, found))
        })
    }

    /// Chunks in reverse order, from the one that would have `key`.
    pub fn until(&self, key: K) -> impl Iterator<Item = &C> {
        let previous = |&(group, chunk): &(usize, usize)| match chunk {
            0 => group.checked_sub(1).map(|group| (group, self.groups[group].1.len() - 1)),
            _ => Some((group, chunk - 1)),
        };
        std::iter::successors(self.position(&key), previous).map(|(group, chunk)| &self.groups[group].1[chunk].1)
    }

    /// Adds a chunk, or replaces the one with this bound.
    pub fn insert(&mut self, bound: K, chunk: C) {
        if self.groups.is_empty() {
            self.groups.push((bound.clone(), Arc::default()));
        }
        let group = floor_index(&self.groups, &bound).unwrap_or(0);
        let (key, chunks) = &mut self.groups[group];
        let chunks = Arc::make_mut(chunks);
        match floor_index(chunks, &bound) {
            Some(at) if chunks[at].0 == bound => chunks[at].1 = chunk,
            below => chunks.insert(below.map_or(0, |at| at + 1), (bound, chunk)),
        }
        *key = chunks[0].0.clone();
        if chunks.len() > GROUP {
            let upper = chunks.split_off(GROUP / 2);
            chunks.shrink_to_fit();
            self.groups.insert(group + 1, (upper[0].0.clone(), Arc::new(upper)));
        }
    }

    pub fn remove(&mut self, bound: &K) -> Option<C> {
        let (group, at) = self.position(bound).filter(|&(group, at)| self.groups[group].1[at].0 == *bound)?;
        let (key, chunks) = &mut self.groups[group];
        let (_, chunk) = Arc::make_mut(chunks).remove(at);
        match chunks.first() {
            Some((lowest, _)) => *key = lowest.clone(),
            None => drop(self.groups.remove(group)),
        }
        Some(chunk)
    }

    /// The indexes of the group and the chunk with the highest bound that is not above `key`.
    fn position(&self, key: &K) -> Option<(usize, usize)> {
        let group = floor_index(&self.groups, key)?;
        Some((group, floor_index(&self.groups[group].1, key)?))
    }
}

/// The index of the last entry whose key is not above `key`.
fn floor_index<K: Ord, T>(sorted: &[(K, T)], key: &K) -> Option<usize> {
    sorted.partition_point(|(probe, _)| probe <= key).checked_sub(1)
}
