//! The chunks of a map by their bounds, in groups behind reference counts.
//!
//! A clone costs one reference count per group. The first change to a shared group copies its bounds and the
//! reference counts of its chunks, not the chunks.
//!
//! Invariant: a group is never empty, and its key is the lowest of its bounds.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Maximum chunks per group; beyond it a group is split. Small in tests, so that they cover splitting.
const GROUP: usize = if cfg!(test) { 4 } else { 256 };

type Group<K, C> = Arc<BTreeMap<K, C>>;

#[derive(Clone)]
pub(super) struct Groups<K, C> {
    groups: BTreeMap<K, Group<K, C>>,
}

impl<K, C> Default for Groups<K, C> {
    fn default() -> Self {
        Self { groups: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, C: Clone> Groups<K, C> {
    /// The chunk with the highest bound that is not above `key`.
    pub fn floor(&self, key: &K) -> Option<(&K, &C)> {
        let (_, group) = self.groups.range(..=key).next_back()?;
        group.range(..=key).next_back()
    }

    /// Like [`Self::floor`], mutable.
    pub fn floor_mut(&mut self, key: &K) -> Option<&mut C> {
        let (_, group) = self.groups.range_mut(..=key).next_back()?;
        Arc::make_mut(group).range_mut(..=key).next_back().map(|(_, chunk)| chunk)
    }

    pub fn first(&self) -> Option<(&K, &C)> {
        self.groups.first_key_value()?.1.first_key_value()
    }

    /// Chunks in order, from the one with this bound on, or all.
    pub fn since(&self, bound: Option<K>) -> impl Iterator<Item = (&K, &C)> {
        let start = bound.map_or(Bound::Unbounded, Bound::Included);
        let group = match &start {
            Bound::Included(bound) => self.groups.range(..=bound).next_back().map(|(key, _)| key.clone()),
            _ => None,
        };
        let groups = self.groups.range((group.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded));
        groups.flat_map(move |(_, group)| group.range((start.clone(), Bound::Unbounded)))
    }

    /// Chunks in reverse order, from the one that would have `key`.
    pub fn until(&self, key: K) -> impl Iterator<Item = &C> {
        let groups = self.groups.range(..=key.clone()).rev();
        groups.flat_map(move |(_, group)| group.range(..=key.clone()).rev()).map(|(_, chunk)| chunk)
    }

    pub fn insert(&mut self, bound: K, chunk: C) {
        let below = self.groups.range(..=&bound).next_back();
        let key = below.or_else(|| self.groups.first_key_value()).map(|(key, _)| key.clone());
        let mut group = key.and_then(|key| self.groups.remove(&key)).unwrap_or_default();
        let chunks = Arc::make_mut(&mut group);
        chunks.insert(bound, chunk);
        if chunks.len() > GROUP
            && let Some(middle) = chunks.keys().nth(GROUP / 2).cloned()
        {
            let upper = chunks.split_off(&middle);
            self.put(Arc::new(upper));
        }
        self.put(group);
    }

    pub fn remove(&mut self, bound: &K) -> Option<C> {
        let key = self.groups.range(..=bound).next_back()?.0.clone();
        let mut group = self.groups.remove(&key)?;
        let chunk = Arc::make_mut(&mut group).remove(bound);
        self.put(group);
        chunk
    }

    fn put(&mut self, group: Group<K, C>) {
        if let Some((first, _)) = group.first_key_value() {
            self.groups.insert(first.clone(), group);
        }
    }
}
