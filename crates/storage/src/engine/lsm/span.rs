//! A half-open range of keys.

use super::super::Range;
use crate::key_choice::PREFIX_BYTES;
use meridian_base::codec::{DecodeError, Reader, put_bytes};
use std::ops::Bound;

/// The keys from `start` up to, but excluding, `end`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub start: Vec<u8>,
    /// `None` if the span has no upper bound.
    pub end: Option<Vec<u8>>,
}

/// The first bytes of a key, which distinguish most keys without dereferencing the key itself.
pub type KeyPrefix = [u64; 3];

/// Returns the prefix of a key. If the prefixes of two keys differ, the keys are ordered as their prefixes.
pub fn key_prefix(key: &[u8]) -> KeyPrefix {
    let mut bytes = [0; 24];
    let len = key.len().min(bytes.len());
    bytes[..len].copy_from_slice(&key[..len]);
    let word = |at: usize| bytes[at..].first_chunk().map_or(0, |word| u64::from_be_bytes(*word));
    [word(0), word(8), word(16)]
}

/// Two keys of a table are far apart if they differ by more than 1/64 of the table's key space.
const FAR_APART: u64 = u64::MAX / 64;

/// Whether two keys belong to one table or partition.
pub fn have_same_prefix(one: &[u8], other: &[u8]) -> bool {
    one.get(..PREFIX_BYTES) == other.get(..PREFIX_BYTES)
}

/// Whether keys written later are likely to fall between two adjacent keys.
pub fn are_far_apart(lower: &[u8], upper: &[u8]) -> bool {
    let position = |key: &[u8]| key_prefix(key.get(PREFIX_BYTES..).unwrap_or_default())[0];
    !have_same_prefix(lower, upper) || position(upper).saturating_sub(position(lower)) > FAR_APART
}

/// The immediate successor of a key.
pub fn after(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// A short key with the same prefix as `lower` that is at least `lower` and less than `upper`.
pub fn separator<'a>(lower: &'a [u8], upper: &'a [u8]) -> &'a [u8] {
    let common = lower.iter().zip(upper).take_while(|(one, other)| one == other).count();
    let is_shorter = common >= PREFIX_BYTES && common + 1 < lower.len().min(upper.len());
    upper.get(..=common).filter(|_| is_shorter).unwrap_or(lower)
}

/// The smaller of two upper bounds, where `None` is unbounded.
fn lower(one: Option<&Vec<u8>>, other: Option<&Vec<u8>>) -> Option<Vec<u8>> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other).clone()),
        (one, other) => one.or(other).cloned(),
    }
}

impl Span {
    /// The keys of a range.
    pub fn of(range: &Range) -> Span {
        let start = match &range.start {
            Bound::Included(key) => key.clone(),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Vec::new(),
        };
        let end = match &range.end {
            Bound::Included(key) => Some(after(key)),
            Bound::Excluded(key) => Some(key.clone()),
            Bound::Unbounded => None,
        };
        Span { start, end }
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_ref().is_none_or(|end| key < end.as_slice())
    }

    /// The intersection of two spans.
    pub fn intersection(&self, other: &Span) -> Span {
        let start = self.start.as_slice().max(&other.start).to_vec();
        Span { start, end: lower(self.end.as_ref(), other.end.as_ref()) }
    }

    /// The parts of this span below and above `other`. Either part may be empty.
    pub fn without(&self, other: &Span) -> [Span; 2] {
        let below =
            Span { start: self.start.clone(), end: lower(self.end.as_ref(), Some(&other.start)) };
        let above = match &other.end {
            Some(end) => Span { start: end.clone().max(self.start.clone()), end: self.end.clone() },
            None => Span { start: Vec::new(), end: Some(Vec::new()) },
        };
        [below, above]
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.start);
        out.push(u8::from(self.end.is_some()));
        if let Some(end) = &self.end {
            put_bytes(out, end);
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Span, DecodeError> {
        let start = reader.bytes()?.to_vec();
        let end = match reader.u8()? {
            0 => None,
            1 => Some(reader.bytes()?.to_vec()),
            _ => return Err(DecodeError::Unknown("span")),
        };
        Ok(Span { start, end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn span() -> impl Strategy<Value = Span> {
        let key = || proptest::collection::vec(0u8..3, 0..3);
        (key(), proptest::option::of(key())).prop_map(|(start, end)| Span { start, end })
    }

    proptest! {
        #[test]
        fn heads_are_in_the_order_of_their_keys(
            one in proptest::collection::vec(0u8..3, 0..30),
            other in proptest::collection::vec(0u8..3, 0..30),
        ) {
            if key_prefix(&one) != key_prefix(&other) {
                prop_assert_eq!(key_prefix(&one).cmp(&key_prefix(&other)), one.cmp(&other));
            }
        }

        #[test]
        fn parts_of_spans_hold_their_keys(one in span(), other in span(), key in "[\0\x01\x02]{0,3}") {
            let key = key.as_bytes();
            let in_one = one.contains(key);
            let in_other = other.contains(key);
            prop_assert_eq!(one.intersection(&other).contains(key), in_one && in_other);
            if !other.is_empty() {
                let rest = one.without(&other).iter().filter(|rest| rest.contains(key)).count();
                prop_assert_eq!(rest, usize::from(in_one && !in_other));
            }
            let mut stored = Vec::new();
            one.put(&mut stored);
            prop_assert_eq!(Span::read(&mut Reader::new(&stored)), Ok(one));
        }
    }
}
