//! A sorted map with structural sharing. A control group's state is copied for each command and
//! compared with the previous state, while only one entry among thousands changes.
//!
//! # Invariants
//!
//! - Chunks are sorted, follow one another, and are never empty.
//! - A change to one copy is not visible in another, and copies only the affected chunk.
//!
//! Tested below against a `BTreeMap`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Index;
use std::sync::Arc;

/// A chunk with more entries than this is split.
const CHUNK_MAX: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;
type Entries<'m, K, V> = std::slice::Iter<'m, (K, V)>;

/// A sorted map that is cheap to copy and to compare with its copies.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
}

impl<K, V> SharedMap<K, V> {
    pub const fn new() -> Self {
        SharedMap { chunks: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The entries in the order of their keys.
    pub fn iter(&self) -> Iter<'_, K, V> {
        let entries: fn(&Chunk<K, V>) -> Entries<'_, K, V> = |chunk| chunk.iter();
        let pair: for<'e> fn(&'e (K, V)) -> (&'e K, &'e V) = |(key, value)| (key, value);
        self.chunks.iter().flat_map(entries).map(pair)
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    /// The index of the chunk for a key, and the result of a binary search for the key in that chunk.
    fn locate<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let begins =
            |chunk: &Chunk<K, V>| chunk.first().is_some_and(|(one, _)| one.borrow() <= key);
        let chunk = self.chunks.partition_point(begins).saturating_sub(1);
        let entries = self.chunks.get(chunk).map_or(&[][..], |chunk| chunk.as_slice());
        (chunk, entries.binary_search_by(|(known, _)| known.borrow().cmp(key)))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.locate(key);
        self.chunks.get(chunk)?.get(position.ok()?).map(|(_, value)| value)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.locate(key).1.is_ok()
    }

    /// The entries whose keys are greater than `key`.
    pub fn after<'m, Q: Ord + ?Sized>(
        &'m self,
        key: &Q,
    ) -> impl Iterator<Item = (&'m K, &'m V)> + use<'m, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.locate(key);
        let before = position.map_or_else(|position| position, |position| position + 1);
        let chunks = self.chunks.iter().skip(chunk);
        chunks.flat_map(|chunk| chunk.iter()).skip(before).map(|(key, value)| (key, value))
    }

    /// The values that only one map has, and both values of each key whose values differ.
    pub fn differing<'m>(&'m self, other: &'m Self) -> impl Iterator<Item = &'m V>
    where
        V: PartialEq,
    {
        self.changed_from(other).chain(other.changed_from(self))
    }

    /// The values of the keys that `other` lacks or maps to another value. Chunks that both maps share are skipped.
    pub(crate) fn changed_from<'m>(&'m self, other: &'m Self) -> impl Iterator<Item = &'m V>
    where
        V: PartialEq,
    {
        let shared: BTreeSet<_> = other.chunks.iter().map(Arc::as_ptr).collect();
        let own = self.chunks.iter().filter(move |chunk| !shared.contains(&Arc::as_ptr(chunk)));
        own.flat_map(|chunk| chunk.iter())
            .filter(|(key, value)| other.get(key) != Some(value))
            .map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.locate(key);
        let position = position.ok()?;
        let entries = Arc::make_mut(self.chunks.get_mut(chunk)?);
        entries.get_mut(position).map(|(_, value)| value)
    }

    /// Returns the key's previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(known) = self.get_mut(&key) {
            return Some(std::mem::replace(known, value));
        }
        let (chunk, position) = self.locate(&key);
        let position = position.unwrap_or_else(|position| position);
        let Some(entries) = self.chunks.get_mut(chunk) else {
            self.chunks.push(Arc::new(vec![(key, value)]));
            return None;
        };
        let entries = Arc::make_mut(entries);
        entries.insert(position, (key, value));
        if entries.len() > CHUNK_MAX {
            let upper = entries.split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, Arc::new(upper));
        }
        None
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, position) = self.locate(key);
        let position = position.ok()?;
        let entries = Arc::make_mut(self.chunks.get_mut(chunk)?);
        let (_, value) = entries.remove(position);
        if entries.is_empty() {
            self.chunks.remove(chunk);
        }
        Some(value)
    }
}

/// The entries of a [`SharedMap`].
pub type Iter<'m, K, V> = std::iter::Map<
    std::iter::FlatMap<
        std::slice::Iter<'m, Chunk<K, V>>,
        Entries<'m, K, V>,
        fn(&'m Chunk<K, V>) -> Entries<'m, K, V>,
    >,
    fn(&'m (K, V)) -> (&'m K, &'m V),
>;

impl<'m, K, V> IntoIterator for &'m SharedMap<K, V> {
    type Item = (&'m K, &'m V);
    type IntoIter = Iter<'m, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap::new()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SharedMap::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("no entry found for key")
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K, V> Deserialize<'de> for SharedMap<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeMap::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(map: &SharedMap<u16, u8>, model: &BTreeMap<u16, u8>) {
        assert!(map.iter().eq(model));
        assert!(map.chunks.iter().all(|chunk| (1..=CHUNK_MAX).contains(&chunk.len())));
        assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
    }

    proptest! {
        #[test]
        fn it_is_a_sorted_map(
            begin in prop::collection::btree_map(0u16..400, 0u8..3, 0..300),
            steps in prop::collection::vec((0u16..400, prop::option::of(0u8..3)), 0..100),
        ) {
            let before: SharedMap<u16, u8> = begin.clone().into_iter().collect();
            let mut map = before.clone();
            let mut model = begin.clone();
            for (key, value) in steps {
                match value {
                    Some(value) => assert_eq!(map.insert(key, value), model.insert(key, value)),
                    None => assert_eq!(map.remove(&key), model.remove(&key)),
                }
                assert_eq!(map.get(&key), model.get(&key));
                assert!(map.after(&key).eq(model.range(key + 1..)));
            }
            check(&map, &model);
            check(&before, &begin);
            let only = |one: &BTreeMap<u16, u8>, other: &BTreeMap<u16, u8>| -> Vec<u8> {
                one.iter().filter(|(key, value)| other.get(key) != Some(value)).map(|(_, v)| *v).collect()
            };
            let differing = [only(&model, &begin), only(&begin, &model)].concat();
            assert_eq!(map.differing(&before).copied().collect::<Vec<u8>>(), differing);
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let before: SharedMap<u32, u32> = (0..10_000).map(|n| (n, n)).collect();
        let mut after = before.clone();
        *after.get_mut(&5_000).unwrap() = 0;
        let copied = after.chunks.iter().zip(&before.chunks).filter(|(a, b)| !Arc::ptr_eq(a, b));
        assert_eq!(copied.count(), 1);
        assert_eq!(after.differing(&before).collect::<Vec<_>>(), [&0, &5_000]);
    }
}
