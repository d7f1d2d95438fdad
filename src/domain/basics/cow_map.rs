//! An ordered map with cheap clones, in which the state keeps its records.
//!
//! Entries are in sorted chunks of at most [`CHUNK`] behind reference counts, and the chunks are in groups
//! ([`groups`]). A clone shares every group; the first change to a shared chunk copies only that chunk. So a clone
//! of millions of jobs costs some hundred reference counts.
//!
//! Invariants
//!
//! * A chunk is never empty, its keys ascend, and all lie in the half-open range from its own bound to the next
//!   chunk's bound.
//! * The division into chunks is not observable: equality and iteration see keys and values only.
//!
//! Absent: anything that depends on hashing. Only [`Map::changed_keys`] depends on addresses, and `apply` never uses it.

mod groups;

use std::fmt;
use std::sync::Arc;

use groups::Groups;

/// Entries per chunk. Larger chunks make clones cheaper, and the first write after a clone more expensive.
const CHUNK: usize = 128;

/// A chunk smaller than this is merged with its right neighbour if both fit into three quarters of a chunk.
const SPARSE: usize = CHUNK / 4;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// Keys without values.
pub(crate) type Set<K> = Map<K, ()>;

#[derive(Clone)]
pub(crate) struct Map<K, V> {
    chunks: Groups<K, Chunk<K, V>>,
    len: usize,
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self { chunks: Groups::default(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (_, chunk) = self.chunks.floor(key)?;
        let at = find(chunk, key).ok()?;
        chunk.get(at).map(|(_, value)| value)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Mutable access. Copies the chunk if a clone shares it, so check with [`Self::get`] first.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let chunk = self.chunks.floor_mut(key)?;
        let at = find(chunk, key).ok()?;
        Arc::make_mut(chunk).get_mut(at).map(|(_, value)| value)
    }

    /// Inserts an entry and returns the previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(bound) = self.floor(&key) else {
            self.insert_first(key, value);
            return None;
        };
        let chunk = Arc::make_mut(self.chunks.floor_mut(&bound)?);
        match find(chunk, &key) {
            Ok(at) => return chunk.get_mut(at).map(|(_, old)| std::mem::replace(old, value)),
            Err(at) if chunk.len() < CHUNK => put(chunk, at, (key, value)),
            // Keys mostly ascend, so a full last chunk is not split.
            Err(at) if at == chunk.len() => {
                self.chunks.insert(key.clone(), Arc::new(vec![(key, value)]));
            }
            Err(at) => {
                let mut upper = chunk.split_off(CHUNK / 2);
                chunk.shrink_to_fit();
                match at.checked_sub(CHUNK / 2) {
                    Some(at) if at > 0 => put(&mut upper, at, (key, value)),
                    _ => put(chunk, at, (key, value)),
                }
                self.adopt(upper);
            }
        }
        self.len += 1;
        None
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let bound = self.floor(key)?;
        let shared = self.chunks.floor_mut(&bound)?;
        let at = find(shared, key).ok()?;
        let chunk = Arc::make_mut(shared);
        let (_, value) = chunk.remove(at);
        let left = chunk.len();
        self.len -= 1;
        if left == 0 {
            self.chunks.remove(&bound);
        } else if left < SPARSE {
            self.join_right(&bound);
        }
        Some(value)
    }

    /// Entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.since(None).flat_map(|(_, chunk)| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// Entries with keys above `cursor`, or all of them, in key order.
    pub(crate) fn after(&self, cursor: Option<K>) -> impl Iterator<Item = (&K, &V)> {
        self.chunks
            .since(cursor.as_ref().and_then(|key| self.floor(key)))
            .flat_map(move |(_, chunk)| {
                let from = cursor.as_ref().map_or(0, |cursor| chunk.partition_point(|(key, _)| key <= cursor));
                chunk.get(from..).unwrap_or_default()
            })
            .map(|(key, value)| (key, value))
    }

    /// Entries with keys below `end`, in reverse order.
    pub(crate) fn before(&self, end: K) -> impl Iterator<Item = (&K, &V)> {
        self.chunks
            .until(end.clone())
            .flat_map(move |chunk| chunk.iter().take(chunk.partition_point(|(key, _)| *key < end)).rev())
            .map(|(key, value)| (key, value))
    }

    /// The entry with the lowest key.
    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        let (_, chunk) = self.chunks.first()?;
        chunk.first().map(|(key, value)| (key, value))
    }

    /// Number of keys at or above `from` and below `to`. Searches at most two chunks.
    pub(crate) fn count(&self, from: &K, to: &K) -> usize {
        if from >= to {
            return 0;
        }
        let chunks = self.chunks.since(self.floor(from)).take_while(|(bound, _)| *bound < to).map(|(_, chunk)| chunk);
        let within = |chunk: &Chunk<K, V>| match (chunk.first(), chunk.last()) {
            (Some((first, _)), Some((last, _))) if first >= from && last < to => chunk.len(),
            _ => {
                let below = |bound: &K| chunk.partition_point(|(key, _)| key < bound);
                below(to).saturating_sub(below(from))
            }
        };
        chunks.map(within).sum()
    }

    /// The bound of the chunk that has `key`, if any has.
    fn floor(&self, key: &K) -> Option<K> {
        self.chunks.floor(key).map(|(bound, _)| bound.clone())
    }

    /// Inserts a key below every bound.
    fn insert_first(&mut self, key: K, value: V) {
        self.len += 1;
        let roomy = self.chunks.first().filter(|(_, chunk)| chunk.len() < CHUNK).map(|(bound, _)| bound.clone());
        let mut chunk = roomy.and_then(|bound| self.chunks.remove(&bound)).unwrap_or_default();
        put(Arc::make_mut(&mut chunk), 0, (key.clone(), value));
        self.chunks.insert(key, chunk);
    }

    fn adopt(&mut self, entries: Vec<(K, V)>) {
        if let Some((bound, _)) = entries.first() {
            self.chunks.insert(bound.clone(), Arc::new(entries));
        }
    }

    fn join_right(&mut self, bound: &K) {
        let mut chunks = self.chunks.since(Some(bound.clone()));
        let (Some((_, left)), Some((next, right))) = (chunks.next(), chunks.next()) else { return };
        if left.len() + right.len() > CHUNK - SPARSE {
            return;
        }
        let next = next.clone();
        drop(chunks);
        let Some(right) = self.chunks.remove(&next) else { return };
        if let Some(chunk) = self.chunks.floor_mut(bound) {
            Arc::make_mut(chunk).extend(right.iter().cloned());
        }
    }
}

impl<K: Ord + Clone, V> Map<K, Arc<V>> {
    /// The keys for which the maps do not share one value. Chunks that they share are not read.
    pub(crate) fn changed_keys(&self, other: &Self) -> Vec<K> {
        let mut theirs = other.unshared(self).peekable();
        let mut changed = Vec::new();
        for (key, value) in self.unshared(other) {
            while let Some((lower, _)) = theirs.next_if(|(their, _)| their < key) {
                changed.push(lower.clone());
            }
            if !theirs.next_if(|(their, _)| their == key).is_some_and(|(_, their)| Arc::ptr_eq(value, their)) {
                changed.push(key.clone());
            }
        }
        changed.extend(theirs.map(|(key, _)| key.clone()));
        changed
    }

    fn unshared(&self, other: &Self) -> impl Iterator<Item = &(K, Arc<V>)> {
        let chunks = self.chunks.since(None);
        let own = chunks
            .filter(|(bound, chunk)| !other.chunks.floor(bound).is_some_and(|(_, their)| Arc::ptr_eq(chunk, their)));
        own.flat_map(|(_, chunk)| chunk.iter())
    }
}

impl<K: Ord + Clone> Set<K> {
    pub(crate) fn add(&mut self, key: K) {
        self.insert(key, ());
    }

    pub(crate) fn keys_after(&self, cursor: Option<K>) -> impl Iterator<Item = &K> {
        self.after(cursor).map(|(key, ())| key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, ())| key)
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for Map<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Inserts into a chunk that has room. Grows the `Vec` in small steps, since doubling would waste memory.
fn put<T>(chunk: &mut Vec<T>, at: usize, entry: T) {
    if chunk.len() == chunk.capacity() {
        chunk.reserve_exact(chunk.len().clamp(4, CHUNK / 8));
    }
    chunk.insert(at, entry);
}

fn find<K: Ord, V>(chunk: &[(K, V)], key: &K) -> Result<usize, usize> {
    // Most keys are higher than all others, so check the end first.
    match chunk.last() {
        Some((last, _)) if last < key => Err(chunk.len()),
        _ => chunk.binary_search_by(|(probe, _)| probe.cmp(key)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{ProptestConfig, any, prop, prop_assert, prop_assert_eq, proptest};

    use super::{CHUNK, Map};

    fn check(map: &Map<u16, u32>, model: &BTreeMap<u16, u32>) {
        assert_eq!(map.len(), model.len());
        assert!(map.iter().eq(model.iter()));
        assert!(map.chunks.since(None).all(|(_, chunk)| !chunk.is_empty() && chunk.len() <= CHUNK));
        assert!(map.chunks.since(None).all(|(bound, chunk)| chunk.iter().all(|(key, _)| key >= bound)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn behaves_like_a_btree_map_and_clones_do_not_see_changes(
            steps in prop::collection::vec((any::<bool>(), 0u16..900, any::<u32>()), 1..3_000),
            freeze in any::<prop::sample::Index>(),
        ) {
            let mut map = Map::default();
            let mut model = BTreeMap::new();
            let mut frozen = None;
            for (at, (insert, key, value)) in steps.iter().enumerate() {
                if at == freeze.index(steps.len()) {
                    frozen = Some((map.clone(), model.clone()));
                }
                if *insert {
                    prop_assert_eq!(map.insert(*key, *value), model.insert(*key, *value));
                } else {
                    prop_assert_eq!(map.remove(key), model.remove(key));
                }
                prop_assert_eq!(map.get(key), model.get(key));
                prop_assert_eq!(map.first(), model.first_key_value());
                prop_assert!(map.after(Some(*key)).eq(model.range(key + 1..)));
                prop_assert!(map.before(*key).eq(model.range(..key).rev()));
                let (from, to) = (*key, u16::try_from(*value % 1_000).unwrap());
                prop_assert_eq!(map.count(&from, &to), if from < to { model.range(from..to).count() } else { 0 });
            }
            check(&map, &model);
            if let Some((map, model)) = frozen {
                check(&map, &model);
            }
        }
    }

    #[test]
    fn ascending_keys_fill_their_chunks() {
        let mut map = Map::default();
        for key in 0..10_000u32 {
            map.insert(key, ());
        }
        assert_eq!(map.chunks.since(None).count(), 10_000usize.div_ceil(CHUNK));
    }

    #[test]
    fn keys_in_any_order_leave_little_of_the_memory_empty() {
        let mut map = Map::default();
        let mut frozen = map.clone();
        for number in 0..20_000u32 {
            map.insert(number.wrapping_mul(2_654_435_761), ());
            if number % 5_000 == 0 {
                frozen = map.clone();
            }
        }
        drop(frozen);
        let taken: usize = map.chunks.since(None).map(|(_, chunk)| chunk.capacity()).sum();
        assert!(
            taken < 20_000 + map.chunks.since(None).count() * CHUNK / 8,
            "room for {taken} entries in {}",
            map.chunks.since(None).count()
        );
    }
}
