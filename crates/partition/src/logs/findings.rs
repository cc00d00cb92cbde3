//! Reads the conflicts, the stranded and the missed writes, and the tombstones of a partition.
//!
//! # Invariants
//!
//! - Record numbers never change, so a reader that resumes after the last record it read misses
//!   only records that were too old to be retained.

#[cfg(test)]
mod tests;

use crate::PartitionError;
use crate::layout::{self, PartitionSpec};
use crate::record::{ConflictRecord, MissedWrite, StrandedRecord, Tombstone};
use meridian_base::codec::DecodeError;
use meridian_storage::{Control, Range, View};
use std::ops::Bound;

/// A record and its number in the partition's log.
pub type Numbered<R> = (u64, R);

/// Conflicts with at least the number `from`, oldest first, at most `limit`. The next number is
/// [`crate::Header::conflicts`].
pub fn conflicts(
    view: &dyn View,
    spec: &PartitionSpec,
    from: u64,
    limit: usize,
) -> Result<Vec<Numbered<ConflictRecord>>, PartitionError> {
    let start = Bound::Included(layout::conflict_key(spec.partition, from));
    let range = Range { start, ..layout::conflicts(spec.partition) };
    let read = |bytes: &[u8]| ConflictRecord::decode(bytes);
    read_records(view, range, limit, |key, value| Ok((number(key)?, read(value)?)), "conflict")
}

/// Stranded writes with at least the number `from`, oldest first, at most `limit`. The next number
/// is [`crate::Header::stranded`].
pub fn stranded(
    view: &dyn View,
    spec: &PartitionSpec,
    from: u64,
    limit: usize,
) -> Result<Vec<Numbered<StrandedRecord>>, PartitionError> {
    let start = Bound::Included(layout::stranded_key(spec.partition, from));
    let range = Range { start, ..layout::stranded(spec.partition) };
    let read = |bytes: &[u8]| StrandedRecord::decode(bytes);
    read_records(
        view,
        range,
        limit,
        |key, value| Ok((number(key)?, read(value)?)),
        "stranded write",
    )
}

/// Missed writes with at least the number `from`, oldest first, at most `limit`. The next number is
/// [`crate::Header::missed`].
pub fn missed(
    view: &dyn View,
    spec: &PartitionSpec,
    from: u64,
    limit: usize,
) -> Result<Vec<Numbered<MissedWrite>>, PartitionError> {
    let start = Bound::Included(layout::missed_key(spec.partition, from));
    let range = Range { start, ..layout::missed(spec.partition) };
    let read = |key: &[u8], value: &[u8]| Ok((number(key)?, MissedWrite::decode(value)?));
    read_records(view, range, limit, read, "missed write")
}

/// Tombstones after an encoded key, at most `limit`, with their encoded keys.
pub fn tombstones(
    view: &dyn View,
    spec: &PartitionSpec,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<(Vec<u8>, Tombstone)>, PartitionError> {
    let whole = layout::tombstones(spec.table, &spec.range);
    let range = match after {
        None => whole,
        Some(key) => {
            Range { start: Bound::Excluded(layout::tombstone_key(spec.table, key)), ..whole }
        }
    };
    let read = |key: &[u8], value: &[u8]| {
        Ok((layout::encoded_key_of(key).to_vec(), Tombstone::decode(value)?))
    };
    read_records(view, range, limit, read, "tombstone")
}

/// Reads the first records of a range.
fn read_records<R>(
    view: &dyn View,
    range: Range,
    limit: usize,
    read: impl Fn(&[u8], &[u8]) -> Result<R, DecodeError>,
    what: &'static str,
) -> Result<Vec<R>, PartitionError> {
    let mut found = Vec::new();
    let mut scan_error = None;
    if limit == 0 {
        return Ok(found);
    }
    view.scan(range, &mut |key, value| {
        match read(key, value) {
            Ok(record) => found.push(record),
            Err(source) => {
                scan_error = Some(PartitionError::Corrupt { what, source });
                return Control::Break(());
            }
        }
        if found.len() < limit { Control::Continue(()) } else { Control::Break(()) }
    })?;
    scan_error.map_or(Ok(found), Err)
}

/// The number at the end of the key of a log record.
fn number(key: &[u8]) -> Result<u64, DecodeError> {
    meridian_base::codec::Reader::new(layout::encoded_key_of(key)).u64()
}
