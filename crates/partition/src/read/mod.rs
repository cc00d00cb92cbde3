//! Reads items from the engine: single items, pages of a range, and digests for comparisons.
//!
//! # Invariants
//!
//! - A page reads one view.
//! - Items are returned encoded, so that their memory is about their size.
//! - As in DynamoDB, limits apply before the filter, so a page may be empty and still have a
//!   continuation.
//!
//! Tested by `read/tests.rs`.

#[cfg(test)]
mod tests;

use crate::PartitionError;
use crate::indexes::index::{decode_stored_item, project};
use crate::layout::{self, PartitionSpec};
use crate::record::{ItemState, Tombstone, decode_image, decode_item_record};
use crate::request::{Get, GetOutcome, IndexRead, Page, PageRequest, READ_BLOCK_BYTES};
use meridian_base::codec::DecodeError;
use meridian_base::limits::is_long_work;
use meridian_base::{Position, Version};
use meridian_expression::Steps;
use meridian_model::local_index::item_of_entry;
use meridian_model::{EncodedKey, Item, Key, LazyItem, item_bytes};
use meridian_storage::{Control, Engine, Range, View};
use std::ops::Bound;
use xxhash_rust::xxh64::xxh64;

/// A page ends when its filter has taken this many steps: about 50 ms, and several times what an ordinary filter needs.
const FILTER_STEPS_MAX: usize = 16 << 20;
/// A page whose filter takes more steps counts as long-running.
const SHORT_FILTER_STEPS_MAX: usize = 64 << 10;

/// Reads the latest applied state of an item.
pub fn get(
    engine: &dyn Engine,
    spec: &PartitionSpec,
    get: &Get,
) -> Result<GetOutcome, PartitionError> {
    let EncodedKey(key) = get.key.encode();
    let Some(bytes) = engine.get(&layout::item_key(spec.table, &key))? else {
        return Ok(GetOutcome::default());
    };
    let state = decode_item_record(&bytes).map_err(PartitionError::corrupt("item"))?;
    Ok(to_get_outcome(state))
}

fn to_get_outcome(state: ItemState) -> GetOutcome {
    let item = state.image.map(|image| LazyItem::Encoded(image.into()));
    GetOutcome { item, bytes: usize::try_from(state.bytes).unwrap_or(usize::MAX) }
}

/// An item as a transaction reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampedItem {
    /// The item, if it exists, and its size.
    pub found: GetOutcome,
    /// If a later read returns an equal stamp, the item did not change between the two reads.
    pub stamp: Stamp,
    /// True when a transaction holds the item.
    pub held: bool,
}

/// Identifies the state of an item, so that a transaction can validate its read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stamp {
    /// The version of its last write.
    Version(Version),
    /// The item does not exist. The fields are the leader's term and the position of the partition's last delete.
    Absent(u64, Position),
}

impl StampedItem {
    /// Reads an item from a view. `term` and `last_delete` must be those at the time of the view.
    pub fn read(
        view: &dyn View,
        spec: &PartitionSpec,
        key: &Key,
        term: u64,
        last_delete: Position,
    ) -> Result<Self, PartitionError> {
        let EncodedKey(key) = key.encode();
        let held = view.get(&layout::intent_key(spec.partition, &key))?.is_some();
        let Some(bytes) = view.get(&layout::item_key(spec.table, &key))? else {
            let stamp = Stamp::Absent(term, last_delete);
            return Ok(StampedItem { found: GetOutcome::default(), stamp, held });
        };
        let state = decode_item_record(&bytes).map_err(PartitionError::corrupt("item"))?;
        Ok(StampedItem { stamp: Stamp::Version(state.version), found: to_get_outcome(state), held })
    }
}

/// Reads a page: the part of the request's range that is in this partition.
pub fn page(
    view: &dyn View,
    spec: &PartitionSpec,
    request: &PageRequest,
) -> Result<Page, PartitionError> {
    let mut steps = Steps::UNLIMITED;
    page_while(view, spec, request, &mut steps, |_| true)
}

/// Like [`page`], but returns `None` as soon as the read turns out to be long-running.
pub fn short_page(
    view: &dyn View,
    spec: &PartitionSpec,
    request: &PageRequest,
) -> Result<Option<Page>, PartitionError> {
    let mut is_short = true;
    let mut steps = Steps { taken: 0, limit: SHORT_FILTER_STEPS_MAX };
    let page = page_while(view, spec, request, &mut steps, |page| {
        is_short = !is_long_work(page.scanned as usize + 1, page.read_bytes());
        is_short
    })?;
    Ok((is_short && steps.taken <= steps.limit).then_some(page))
}

/// `may_continue` is called before each item. The page is invalid if the filter exceeds the limit of `steps`.
fn page_while(
    view: &dyn View,
    spec: &PartitionSpec,
    request: &PageRequest,
    steps: &mut Steps,
    mut may_continue: impl FnMut(&Page) -> bool,
) -> Result<Page, PartitionError> {
    let mut page = Page::default();
    if request.limit == Some(0) {
        return Ok(page);
    }
    let mut scan_error = None;
    view.scan(engine_range(spec, request), &mut |key, value| {
        if steps.taken > steps.limit || !may_continue(&page) {
            return Control::Break(());
        }
        let added = match &request.index {
            None => add_item(&mut page, steps, request, layout::encoded_key_of(key), value),
            Some(index) => add_entry(&mut page, steps, view, spec, request, index, key),
        };
        added.unwrap_or_else(|error| {
            scan_error = Some(error);
            Control::Break(())
        })
    })?;
    scan_error.map_or(Ok(page), Err)
}

/// Adds the item of an index entry.
fn add_entry(
    page: &mut Page,
    steps: &mut Steps,
    view: &dyn View,
    spec: &PartitionSpec,
    request: &PageRequest,
    index: &IndexRead,
    engine_key: &[u8],
) -> Result<Control, PartitionError> {
    let entry = layout::entry_of(engine_key);
    let key = item_of_entry(entry).map_err(PartitionError::corrupt("index entry"))?;
    let bytes = view.get(&layout::item_key(spec.table, &key))?;
    // The item must exist, because it is written in the same batch as its entry and a view is a consistent snapshot.
    let bytes = bytes.ok_or(PartitionError::Corrupt {
        what: "index entry",
        source: DecodeError::Unknown("item of an index entry"),
    })?;
    let whole = decode_stored_item(&bytes)?;
    let projected = index.projection.as_ref().map(|names| project(&whole, names));
    page.scanned = page.scanned.saturating_add(1);
    page.bytes = page.bytes.saturating_add(item_bytes(projected.as_ref().unwrap_or(&whole)));
    page.vector_adjustment +=
        request.vectors.capacity_adjustment(projected.as_ref().unwrap_or(&whole));
    let item = match projected {
        Some(projected) if !index.whole => projected,
        Some(_) => {
            let bytes = request.vectors.capacity_bytes(&whole, item_bytes(&whole));
            let blocks = bytes.div_ceil(READ_BLOCK_BYTES);
            page.fetched = page.fetched.saturating_add(u32::try_from(blocks).unwrap_or(u32::MAX));
            whole
        }
        None => whole,
    };
    if satisfies_filter(request, &item, steps) {
        keep(page, request, || LazyItem::encoded(&item));
    }
    Ok(end_if_full(page, steps.taken, request, entry))
}

fn add_item(
    page: &mut Page,
    steps: &mut Steps,
    request: &PageRequest,
    key: &[u8],
    value: &[u8],
) -> Result<Control, PartitionError> {
    let state = decode_item_record(value).map_err(PartitionError::corrupt("item"))?;
    page.scanned = page.scanned.saturating_add(1);
    page.bytes = page.bytes.saturating_add(usize::try_from(state.bytes).unwrap_or(usize::MAX));
    let image = state.image.unwrap_or_default();
    let mut is_match = true;
    if request.filter.is_some() || !request.vectors.is_empty() {
        let item = decode_image(&image).map_err(PartitionError::corrupt("item"))?;
        page.vector_adjustment += request.vectors.capacity_adjustment(&item);
        is_match = satisfies_filter(request, &item, steps);
    }
    if is_match {
        keep(page, request, || LazyItem::Encoded(image.into()));
    }
    Ok(end_if_full(page, steps.taken, request, key))
}

fn satisfies_filter(request: &PageRequest, item: &Item, steps: &mut Steps) -> bool {
    request.filter.as_ref().is_none_or(|filter| filter.matches_counting(item, steps))
}

fn keep(page: &mut Page, request: &PageRequest, item: impl FnOnce() -> LazyItem) {
    page.count = page.count.saturating_add(1);
    if !request.count_only {
        page.items.push(item());
    }
}

/// Ends the page if it has reached one of its limits.
fn end_if_full(page: &mut Page, steps: usize, request: &PageRequest, last: &[u8]) -> Control {
    let limited = request.limit.is_some_and(|limit| page.scanned >= limit);
    if limited || page.read_bytes() >= request.bytes_max || steps >= FILTER_STEPS_MAX {
        page.resume = Some(last.to_vec());
        return Control::Break(());
    }
    Control::Continue(())
}

/// The engine range of a request within the partition. It may be empty.
fn engine_range(spec: &PartitionSpec, request: &PageRequest) -> Range {
    let number = request.index.as_ref().map(|index| index.number);
    let engine_key = |key: &Vec<u8>| match number {
        None => layout::item_key(spec.table, key),
        Some(number) => layout::local_key(spec.table, number, key),
    };
    let partition_range = match number {
        None => layout::items(spec.table, &spec.range),
        Some(number) => layout::local_entries(spec.table, number, &spec.range),
    };
    let start = match (request.start.as_ref().map(engine_key), partition_range.start) {
        (Bound::Unbounded, limit) => limit,
        (requested, Bound::Unbounded) => requested,
        (Bound::Included(key), Bound::Included(limit) | Bound::Excluded(limit)) if key < limit => {
            Bound::Included(limit)
        }
        (Bound::Excluded(key), Bound::Included(limit) | Bound::Excluded(limit)) if key < limit => {
            Bound::Included(limit)
        }
        (requested, _) => requested,
    };
    let end = match (request.end.as_ref().map(engine_key), partition_range.end) {
        (Bound::Unbounded, limit) => limit,
        (Bound::Included(key) | Bound::Excluded(key), Bound::Excluded(limit)) if key >= limit => {
            Bound::Excluded(limit)
        }
        (requested, _) => requested,
    };
    Range { start, end, reverse: request.reverse }
}

/// A summary of an item or tombstone, for comparing replicas and regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digest {
    pub key: Vec<u8>,
    /// The version of its newest write.
    pub version: Version,
    /// The hash of the encoded item; `None` for a tombstone.
    pub hash: Option<u64>,
}

/// Returns the digests of at most `limit` items or tombstones after a key. A shorter result means that the partition
/// has no more.
pub fn digests(
    view: &dyn View,
    spec: &PartitionSpec,
    tombstones: bool,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Digest>, PartitionError> {
    let (whole, start) = if tombstones {
        (layout::tombstones(spec.table, &spec.range), layout::tombstone_key as fn(_, &[u8]) -> _)
    } else {
        (layout::items(spec.table, &spec.range), layout::item_key as fn(_, &[u8]) -> _)
    };
    let range = match after {
        None => whole,
        Some(key) => Range { start: Bound::Excluded(start(spec.table, key)), ..whole },
    };
    let digest_of = if tombstones { tombstone_digest } else { item_digest };
    let mut found = Vec::new();
    let mut scan_error = None;
    view.scan(range, &mut |key, value| {
        match digest_of(layout::encoded_key_of(key), value) {
            Ok(digest) => found.push(digest),
            Err(error) => {
                scan_error = Some(error);
                return Control::Break(());
            }
        }
        if found.len() < limit { Control::Continue(()) } else { Control::Break(()) }
    })?;
    scan_error.map_or(Ok(found), Err)
}

pub(crate) fn item_digest(key: &[u8], record: &[u8]) -> Result<Digest, PartitionError> {
    let state = decode_item_record(record).map_err(PartitionError::corrupt("item"))?;
    let hash = state.image.as_ref().map(|image| xxh64(image, 0));
    Ok(Digest { key: key.to_vec(), version: state.version, hash })
}

pub(crate) fn tombstone_digest(key: &[u8], record: &[u8]) -> Result<Digest, PartitionError> {
    let tombstone = Tombstone::decode(record).map_err(PartitionError::corrupt("tombstone"))?;
    Ok(Digest { key: key.to_vec(), version: tombstone.version, hash: None })
}
