//! Chooses the key at which a partition splits, and counts the items before it.
//!
//! # Invariants
//!
//! - An item collection is divided only if no boundary between collections is close enough, and never in a
//!   table with local indexes, whose entries are ordered differently within a collection.
//!
//! Tested by `split/tests.rs`.

use super::counts::Counts;
use crate::PartitionError;
use crate::header::Header;
use crate::layout::{self, PartitionSpec};
use crate::record::decode_item_record;
use meridian_base::Position;
use meridian_model::KeyRange;
use meridian_model::key::HASH_BYTES;
use meridian_storage::{Control, View};
use std::ops::RangeInclusive;

/// The share of the bytes that the first child may get to keep an item collection whole, in percent.
const BYTES_PERCENT: RangeInclusive<u64> = 40..=60;
/// The share of the requests that the first child must get for a split to be useful, in percent.
const REQUESTS_PERCENT: RangeInclusive<usize> = 25..=75;

/// Where a partition is to be split, as of one position of its change log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boundary {
    pub key: Vec<u8>,
    /// The counts of the items before the key.
    pub left: Counts,
    pub position: Position,
}

fn hash_prefix(key: &[u8]) -> &[u8] {
    key.get(..HASH_BYTES).unwrap_or(key)
}

/// Calls `visit` with each item's key and the counts of the items before it, until it returns true. Returns
/// the counts at that point.
fn count_until(
    view: &dyn View,
    spec: &PartitionSpec,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], &Counts) -> bool,
) -> Result<Counts, PartitionError> {
    let mut counts = Counts::default();
    let mut scan_error = None;
    view.scan(layout::items(spec.table, range), &mut |key, value| {
        let key = layout::encoded_key_of(key);
        if visit(key, &counts) {
            return Control::Break(());
        }
        match decode_item_record(value) {
            Ok(state) => {
                counts = counts.plus(Counts::of_item(spec, key, state.bytes, state.image.as_ref()));
                Control::Continue(())
            }
            Err(source) => {
                scan_error = Some(PartitionError::Corrupt { what: "item", source });
                Control::Break(())
            }
        }
    })?;
    scan_error.map_or(Ok(counts), Err)
}

/// The boundary at a given key; none if the key does not divide the range.
pub fn at_key(
    view: &dyn View,
    spec: &PartitionSpec,
    key: Vec<u8>,
) -> Result<Option<Boundary>, PartitionError> {
    let Some([first, _]) = spec.range.split_at(&key) else { return Ok(None) };
    let left = count_until(view, spec, &first, |_, _| false)?;
    Ok(Some(Boundary { key, left, position: Header::of_view(view, spec)?.position }))
}

/// The boundary that comes closest to halving the bytes; none if the items cannot be divided.
pub fn by_bytes(view: &dyn View, spec: &PartitionSpec) -> Result<Option<Boundary>, PartitionError> {
    let header = Header::of_view(view, spec)?;
    let total = header.item_bytes.max(1);
    let percent = |counts: &Counts| counts.item_bytes().saturating_mul(100) / total;
    let distance = |counts: &Counts| counts.item_bytes().abs_diff(total / 2);
    // The best boundaries so far between item collections, and within one.
    let mut best: [Option<(Vec<u8>, Counts)>; 2] = [None, None];
    let mut previous: Option<Vec<u8>> = None;
    count_until(view, spec, &spec.range, |key, before| {
        let hash = hash_prefix(key);
        let begins_collection = previous.as_deref() != Some(hash);
        if previous.is_some() && (begins_collection || spec.local.is_empty()) {
            let (slot, key) =
                if begins_collection { (&mut best[0], hash) } else { (&mut best[1], key) };
            if slot.as_ref().is_none_or(|(_, known)| distance(before) < distance(known)) {
                *slot = Some((key.to_vec(), *before));
            }
        }
        let is_past_best = previous.is_some() && begins_collection && percent(before) >= 50
            || best[1].is_some() && percent(before) > *BYTES_PERCENT.end();
        if begins_collection {
            previous = Some(hash.to_vec());
        }
        is_past_best
    })?;
    let chosen = match best {
        [Some(between), _] if BYTES_PERCENT.contains(&percent(&between.1)) => Some(between),
        both => both.into_iter().flatten().min_by_key(|(_, before)| distance(before)),
    };
    Ok(chosen.map(|(key, left)| Boundary { key, left, position: header.position }))
}

/// The key that halves a sample of requests, which is in order of arrival. The earlier half of the sample
/// proposes the key and the later half must confirm it, so a single hot item and an advancing sort key yield none.
pub fn by_requests(spec: &PartitionSpec, sample: &[Vec<u8>]) -> Option<Vec<u8>> {
    let (earlier, later) = sample.split_at(sample.len() / 2);
    let mut sorted: Vec<&[u8]> = earlier.iter().map(Vec::as_slice).collect();
    sorted.sort_unstable();
    let median = *sorted.get(sorted.len() / 2)?;
    // If one item or collection holds the median, the boundary after it may be the better one.
    let next = sorted.iter().copied().find(|key| *key > median);
    let next_hash = sorted.iter().map(|key| hash_prefix(key)).find(|hash| *hash > median);
    let between = [Some(hash_prefix(median)), next_hash];
    let within = [Some(median), next].map(|key| key.filter(|_| spec.local.is_empty()));
    let is_balanced = |key: &[u8], keys: &[Vec<u8>]| {
        let before = keys.iter().filter(|sampled| sampled.as_slice() < key).count();
        REQUESTS_PERCENT.contains(&(before * 100 / keys.len().max(1)))
    };
    let mut candidates = between.into_iter().chain(within).flatten();
    candidates.find(|key| is_balanced(key, earlier) && is_balanced(key, later)).map(<[u8]>::to_vec)
}

/// The key that halves the hash values of a range; none if it spans only one.
pub fn by_hash(range: &KeyRange) -> Option<Vec<u8>> {
    range.split_evenly(2).into_iter().nth(1).map(|second| second.start)
}
