//! Ranges of encoded keys, such as the range of a partition.

use crate::key::HASH_BYTES;
use std::ops::{Bound, RangeInclusive};

/// The encoded keys in `[start, end)`. Without an `end`, the range is unbounded above.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key, inclusive.
    pub start: Vec<u8>,
    /// The end, exclusive.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    pub fn full() -> Self {
        KeyRange { start: Vec::new(), end: None }
    }

    /// Exactly the keys between two bounds.
    pub fn of_bounds(start: &Bound<Vec<u8>>, end: &Bound<Vec<u8>>) -> Self {
        let successor = |key: &[u8]| [key, &[0]].concat();
        let start = match start {
            Bound::Included(key) => key.clone(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Vec::new(),
        };
        let end = match end {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(key.clone()),
            Bound::Unbounded => None,
        };
        KeyRange { start, end }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether the ranges have a key in common. Neither may be empty.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        let begins_before = |one: &KeyRange, other: &KeyRange| {
            other.end.as_ref().is_none_or(|end| one.start < *end)
        };
        begins_before(self, other) && begins_before(other, self)
    }

    /// The keys that both ranges contain; possibly none.
    pub fn intersection(&self, other: &KeyRange) -> KeyRange {
        let end = self.end.iter().chain(&other.end).min().cloned();
        KeyRange { start: (&self.start).max(&other.start).clone(), end }
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// The keys before `key` and the rest; none if either would be empty.
    pub fn split_at(&self, key: &[u8]) -> Option<[KeyRange; 2]> {
        let left = KeyRange { start: self.start.clone(), end: Some(key.to_vec()) };
        let right = KeyRange { start: key.to_vec(), end: self.end.clone() };
        (!left.is_empty() && !right.is_empty()).then_some([left, right])
    }

    /// The number of 64-bit hash values that the range spans.
    pub fn hash_width(&self) -> u128 {
        self.end.as_deref().map_or(1u128 << 64, hash_of).saturating_sub(hash_of(&self.start))
    }

    /// The hash values that the range spans. If a bound lies between two keys with the same hash, that
    /// hash belongs to the range that begins at the bound.
    pub fn hashes(&self) -> Option<RangeInclusive<u64>> {
        let first = hash_of(&self.start);
        let last = first + self.hash_width().checked_sub(1)?;
        Some(u64::try_from(first).ok()?..=u64::try_from(last).ok()?)
    }

    /// Divides the range into at most `parts` adjacent ranges of about equal hash width, in order. Returns fewer if the
    /// range spans fewer hash values, but always at least one.
    pub fn split_evenly(&self, parts: u32) -> Vec<KeyRange> {
        let low = hash_of(&self.start);
        let width = self.hash_width();
        let mut ranges = Vec::new();
        let mut start = self.start.clone();
        for part in 1..parts {
            let hash = low + width * u128::from(part) / u128::from(parts);
            let Ok(hash) = u64::try_from(hash) else { break };
            let bound = hash.to_be_bytes().to_vec();
            if bound <= start || self.end.as_ref().is_some_and(|end| bound >= *end) {
                continue;
            }
            ranges.push(KeyRange { start, end: Some(bound.clone()) });
            start = bound;
        }
        ranges.push(KeyRange { start, end: self.end.clone() });
        ranges
    }
}

/// The hash at the front of a bound, padded with zeros.
fn hash_of(bound: &[u8]) -> u128 {
    let mut hash = [0; HASH_BYTES];
    hash.iter_mut().zip(bound).for_each(|(to, from)| *to = *from);
    u128::from(u64::from_be_bytes(hash))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn adjacent_ranges_have_adjacent_hashes() {
        let [left, right] = KeyRange::full().split_at(&[0, 0, 0, 0, 0, 0, 0, 9, 1]).unwrap();
        assert_eq!((left.hashes(), right.hashes()), (Some(0..=8), Some(9..=u64::MAX)));
        assert_eq!(right.split_at(&[0, 0, 0, 0, 0, 0, 0, 9, 2]).unwrap()[0].hashes(), None);
    }

    #[test]
    fn the_full_range_splits_in_quarters() {
        let ranges = KeyRange::full().split_evenly(4);
        let starts: Vec<_> = ranges.iter().map(|r| r.start.first().copied()).collect();
        assert_eq!(starts, [None, Some(0x40), Some(0x80), Some(0xc0)]);
        assert_eq!(ranges[3].end, None);
    }

    #[test]
    fn ranges_overlap_where_they_share_a_key() {
        let range = |start: u8, end: Option<u8>| KeyRange {
            start: vec![start],
            end: end.map(|end| vec![end]),
        };
        let middle = range(3, Some(5));
        for (other, expected) in [
            (range(1, Some(3)), false),
            (range(1, Some(4)), true),
            (range(4, None), true),
            (range(5, None), false),
            (KeyRange::full(), true),
        ] {
            assert_eq!(middle.overlaps(&other), expected, "{other:?}");
            assert_eq!(other.overlaps(&middle), expected, "{other:?}");
        }
    }

    #[test]
    fn a_range_of_one_hash_does_not_split() {
        let range = KeyRange { start: vec![1; 9], end: Some(vec![1; 10]) };
        assert_eq!(range.split_evenly(8), std::slice::from_ref(&range));
    }

    proptest! {
        #[test]
        fn parts_cover_the_range_without_overlap(
            mut bounds in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..12), 2),
            parts in 1u32..20,
            key in prop::collection::vec(any::<u8>(), 0..12),
            open: bool,
        ) {
            bounds.sort();
            let end = (!open).then(|| bounds[1].clone());
            let range = KeyRange { start: bounds[0].clone(), end };
            prop_assume!(!range.is_empty());
            let ranges = range.split_evenly(parts);
            prop_assert!(ranges.len() <= parts as usize);
            prop_assert!(ranges.iter().all(|r| !r.is_empty()));
            let holders = ranges.iter().filter(|r| r.contains(&key)).count();
            prop_assert_eq!(holders, usize::from(range.contains(&key)));
        }
    }
}
