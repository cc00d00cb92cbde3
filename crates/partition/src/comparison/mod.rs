//! Reads a partition in bounded steps, to compare it with other replicas and other regions.
//!
//! # Invariants
//!
//! - A state hash does not depend on the sizes of its steps, and is the same in every release.
//! - A marker changes nothing but the applied log index.
//! - A repair never creates an item, so a delayed one cannot resurrect a deleted item.
//!
//! Tested by `comparison/tests.rs`.

#[cfg(test)]
mod tests;

use crate::layout::{self, PartitionSpec};
use crate::read::{Digest, item_digest, tombstone_digest};
use crate::record::decode_item_record;
use crate::{Command, Header, PartitionError};
use meridian_base::{Cause, Change, Hlc, Incarnation, LogIndex, Origin, RegionId};
use meridian_model::KeyRange;
use meridian_storage::{Control, Range, View};
use std::collections::VecDeque;
use std::ops::Bound;
use xxhash_rust::xxh64::Xxh64;

/// The bytes that one step reads.
pub const STEP_BYTES: usize = 1 << 20;
/// The limits on a page's items and key bytes, which bound the size of its message.
const PAGE_ITEMS_MAX: usize = 512;
const PAGE_KEY_BYTES_MAX: usize = 32 * 1024;
/// The pipeline incarnation that marks a change as a repair. No real pipeline has this incarnation.
const REPAIR_INCARNATION: Incarnation = Incarnation(u64::MAX);

/// A command that identifies a log index. The fence always skips it, because incarnations start at 1.
pub fn marker(id: u64) -> Vec<u8> {
    Command::Begin { incarnation: Incarnation(0), floor: Hlc(id), region: RegionId::default() }
        .encode()
}

/// The log index of a view; `None` if the replica is empty, incomplete or sealed there.
pub fn log_index_if_complete(
    view: &dyn View,
    spec: &PartitionSpec,
) -> Result<Option<LogIndex>, PartitionError> {
    let id = spec.partition;
    if view.get(&layout::installing_key(id))?.is_some()
        || view.get(&layout::disowned_key(id))?.is_some()
    {
        return Ok(None);
    }
    let Some(header) = view.get(&layout::header_key(id))? else { return Ok(None) };
    let header = Header::decode(&header).map_err(PartitionError::corrupt("header"))?;
    Ok(header.applied.map(|at| at.index))
}

/// Hashes the items, tombstones, local index entries, transactions, expiry entries, source positions, marks and
/// header in one view.
pub struct StateHasher {
    hasher: Xxh64,
    ranges: VecDeque<Range>,
    /// The marks and the header, which are hashed last.
    trailer: Vec<u8>,
}

impl StateHasher {
    pub fn new(view: &dyn View, spec: &PartitionSpec) -> Result<Self, PartitionError> {
        let id = spec.partition;
        let owns_items = view.get(&layout::disowned_key(id))?.is_none();
        let partition_ranges = [
            layout::decisions(id),
            layout::intents(id),
            layout::expiries(id, None),
            layout::source_positions(id),
        ];
        let ranges = layout::table_ranges(spec)
            .into_iter()
            .filter(|_| owns_items)
            .chain(partition_ranges)
            .collect();
        let mut trailer = view.get(&layout::marks_key(id))?.unwrap_or_default();
        trailer.extend(view.get(&layout::header_key(id))?.unwrap_or_default());
        Ok(StateHasher { hasher: Xxh64::new(0), ranges, trailer })
    }

    /// Hashes about `bytes_max` more bytes. Returns the number read, and the hash once it is complete.
    pub fn step(
        &mut self,
        view: &dyn View,
        bytes_max: usize,
    ) -> Result<(usize, Option<u64>), PartitionError> {
        let mut bytes = 0;
        while let Some(range) = self.ranges.front_mut() {
            view.scan(range.clone(), &mut |key, value| {
                add_sized(&mut self.hasher, key);
                add_sized(&mut self.hasher, value);
                bytes += key.len() + value.len();
                if bytes < bytes_max {
                    return Control::Continue(());
                }
                range.start = Bound::Excluded(key.to_vec());
                Control::Break(())
            })?;
            if bytes >= bytes_max {
                return Ok((bytes, None));
            }
            self.ranges.pop_front();
        }
        self.hasher.update(&std::mem::take(&mut self.trailer));
        Ok((bytes, Some(self.hasher.digest())))
    }
}

fn add_sized(hasher: &mut Xxh64, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_be_bytes());
    hasher.update(bytes);
}

/// The digests of all live items in a key range.
pub struct DigestPage {
    pub digests: Vec<Digest>,
    /// The exclusive end of that range.
    pub end: Option<Vec<u8>>,
    pub bytes: usize,
}

impl DigestPage {
    /// Reads from the start of `range`, which must be in the partition, until the range or the partition ends or the
    /// page is full.
    pub fn read(
        view: &dyn View,
        spec: &PartitionSpec,
        range: &KeyRange,
    ) -> Result<Self, PartitionError> {
        let end = range.end.iter().chain(&spec.range.end).min().cloned();
        let keys = KeyRange { start: range.start.clone(), end: end.clone() };
        let mut page = DigestPage { digests: Vec::new(), end, bytes: 0 };
        let mut key_bytes = 0;
        let mut outcome = Ok(());
        view.scan(layout::items(spec.table, &keys), &mut |key, value| {
            let key = layout::encoded_key_of(key);
            if page.digests.len() >= PAGE_ITEMS_MAX
                || page.bytes >= STEP_BYTES
                || key_bytes >= PAGE_KEY_BYTES_MAX
            {
                page.end = Some(key.to_vec());
                return Control::Break(());
            }
            key_bytes += key.len();
            page.bytes += key.len() + value.len();
            outcome = item_digest(key, value).map(|digest| page.digests.push(digest));
            if outcome.is_ok() { Control::Continue(()) } else { Control::Break(()) }
        })?;
        outcome.map(|()| page)
    }

    /// The items whose versions are at or below `cutoff`.
    pub fn upto(&self, cutoff: Hlc) -> impl Iterator<Item = &Digest> {
        self.digests.iter().filter(move |digest| digest.version.hlc <= cutoff)
    }

    pub fn hash_upto(&self, cutoff: Hlc) -> u64 {
        let mut hasher = Xxh64::new(0);
        for Digest { key, version, hash } in self.upto(cutoff) {
            add_sized(&mut hasher, key);
            for number in [version.hlc.0, version.region.to_u32().into(), hash.unwrap_or(0)] {
                hasher.update(&number.to_be_bytes());
            }
        }
        hasher.digest()
    }
}

/// The digest of a key's item, or else of its tombstone.
pub fn digest_of(
    view: &dyn View,
    spec: &PartitionSpec,
    key: &[u8],
) -> Result<Option<Digest>, PartitionError> {
    if let Some(item) = view.get(&layout::item_key(spec.table, key))? {
        return item_digest(key, &item).map(Some);
    }
    let tombstone = view.get(&layout::tombstone_key(spec.table, key))?;
    tombstone.map(|tombstone| tombstone_digest(key, &tombstone)).transpose()
}

/// Whether the partition has acknowledged changes that it has not merged yet.
pub fn has_parked(view: &dyn View, spec: &PartitionSpec) -> Result<bool, PartitionError> {
    let mut is_found = false;
    view.scan(layout::parked(spec.partition), &mut |_, _| {
        is_found = true;
        Control::Break(())
    })?;
    Ok(is_found)
}

/// A live item as a change that another region merges only if it has an item or a tombstone with that key.
pub fn repair_change(
    view: &dyn View,
    spec: &PartitionSpec,
    key: &[u8],
) -> Result<Option<Change>, PartitionError> {
    let Some(item) = view.get(&layout::item_key(spec.table, key))? else { return Ok(None) };
    let state = decode_item_record(&item).map_err(PartitionError::corrupt("item"))?;
    Ok(Some(Change {
        key: key.to_vec(),
        image: state.image,
        version: state.version,
        base: state.base,
        origin: Origin {
            region: state.version.region,
            incarnation: REPAIR_INCARNATION,
            ..Origin::default()
        },
        cause: Cause::Write,
        commit_ms: state.version.hlc.ms(),
    }))
}

pub(crate) fn is_repair(change: &Change) -> bool {
    change.origin.incarnation == REPAIR_INCARNATION
}
