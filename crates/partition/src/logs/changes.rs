//! Reads the change log for its consumers, and the items for consumers that need an initial copy.
//!
//! # Invariants
//!
//! - Records are returned in position order without gaps.
//! - Coalescing keeps for each item its newest image. It never joins changes between which the region had seen a
//!   foreign write of the item, so the receiver finds exactly the conflicts that it would have found in the changes one
//!   by one.
//! - Coalescing joins only writes of one second, and the result's base names the last one that it replaces. The receiver
//!   can thus tell which states it has missed.
//!
//! Tested by `changes/tests.rs`.

#[cfg(test)]
mod tests;

use crate::PartitionError;
use crate::layout::{self, PartitionSpec};
use crate::record::{ChangeRecord, ParkedChange, Tombstone, decode_item_record, second_of};
use meridian_base::{Cause, Change, Incarnation, Origin, PartitionId, Position};
use meridian_storage::{Control, Engine, Range, View};
use std::collections::BTreeMap;
use std::ops::Bound;

/// The limits of one read. A read returns at least one record, if there is any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLimits {
    pub records: usize,
    /// The read ends once the stored records reach this size.
    pub bytes: usize,
}

/// Consecutive change records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesPage {
    pub records: Vec<ChangeRecord>,
    /// The position of the last record or, if there is none, the position after which the read began.
    pub upto: Position,
}

/// The change log was trimmed beyond a consumer's cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the change log has a gap after position {after}: its first record is {first}")]
pub struct ChangeLogGap {
    pub after: Position,
    pub first: Position,
}

impl ChangeLogGap {
    /// Checks records that were read after a position, from a log that had been trimmed up to `trimmed` when the read
    /// ended. Drops the records that follow a later gap, which the next read reports.
    pub fn check(
        records: &mut Vec<ChangeRecord>,
        after: Position,
        trimmed: Position,
    ) -> Result<(), ChangeLogGap> {
        let first = records.first().map_or(trimmed.max(after).next(), |record| record.position);
        if first != after.next() {
            return Err(ChangeLogGap { after, first });
        }
        let consecutive = records
            .iter()
            .zip(first.0..)
            .take_while(|(record, expected)| record.position.0 == *expected);
        records.truncate(consecutive.count());
        Ok(())
    }
}

/// Reads the change log of a partition after a position.
pub fn read_changes(
    engine: &dyn Engine,
    partition: PartitionId,
    after: Position,
    limits: ReadLimits,
) -> Result<ChangesPage, PartitionError> {
    let mut page = ChangesPage { records: Vec::new(), upto: after };
    let mut bytes = 0usize;
    let mut scan_error = None;
    engine.scan(layout::changes_from(partition, after.next()), &mut |_, value| {
        match ChangeRecord::decode(value) {
            Ok(record) => page.records.push(record),
            Err(source) => {
                scan_error = Some(source);
                return Control::Break(());
            }
        }
        bytes = bytes.saturating_add(value.len());
        let full = page.records.len() >= limits.records || bytes >= limits.bytes;
        if full { Control::Break(()) } else { Control::Continue(()) }
    })?;
    if let Some(source) = scan_error {
        return Err(PartitionError::Corrupt { what: "change record", source });
    }
    if let Some(last) = page.records.last() {
        page.upto = last.position;
    }
    Ok(page)
}

/// Returns the changes to send to other regions, which are the local writes among the records. With `coalesce`,
/// successive changes of an item are merged unless that could hide a conflict.
pub fn outgoing(records: Vec<ChangeRecord>, coalesce: bool) -> Vec<Change> {
    let local_writes = records.into_iter().filter(|record| match record.cause {
        Cause::Write | Cause::Ttl => true,
        Cause::Replicated => false,
    });
    let local_writes = local_writes.map(ChangeRecord::into_change);
    if coalesce { coalesce_changes(local_writes) } else { local_writes.collect() }
}

fn coalesce_changes(changes: impl Iterator<Item = Change>) -> Vec<Change> {
    let mut kept: Vec<Option<Change>> = Vec::new();
    let mut newest: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
    for mut change in changes {
        if let Some(index) = newest.insert(change.key.clone(), kept.len())
            && let Some(slot) = kept.get_mut(index)
            && slot.as_ref().is_some_and(|older| are_in_same_second(older, &change))
            && slot.as_ref().is_some_and(|older| saw_no_new_foreign_write(older, &change))
            && let Some(older) = slot.take()
        {
            change.base.merge(&older.base);
            change.base.observe(older.version);
        }
        kept.push(Some(change));
    }
    kept.into_iter().flatten().collect()
}

fn are_in_same_second(older: &Change, newer: &Change) -> bool {
    second_of(older.version.hlc.ms()) == second_of(newer.version.hlc.ms())
}

/// True when the writer of `newer` had seen no other region's write that `older`'s had not.
fn saw_no_new_foreign_write(older: &Change, newer: &Change) -> bool {
    newer.base.iter().all(|seen| seen.region == newer.version.region || older.base.covers(seen))
}

/// The parts of a copy, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Part {
    #[default]
    Items,
    Tombstones,
    /// Parked changes are already acknowledged, and their origin may be removed before they are due.
    Parked,
}

/// The point at which the copy of a partition resumes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyFrom {
    part: Part,
    after: Option<Vec<u8>>,
}

impl CopyFrom {
    /// Whether items remain to be copied. They precede the tombstones.
    pub fn has_items(&self) -> bool {
        self.part == Part::Items
    }
}

/// A page of items and tombstones in the form of changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyPage {
    /// The items, then the tombstones, then the parked changes.
    pub changes: Vec<Change>,
    /// Where the copy resumes; `None` at the end.
    pub next: Option<CopyFrom>,
}

/// Reads a page of the items, tombstones and parked changes of a view, to backfill another region. Items and tombstones
/// become changes without a position, which the receiver merges like any other.
///
/// A replicator first sets its cursor to the end of the change log, then opens a view and copies it, and then follows
/// the log.
pub fn copy_page(
    view: &dyn View,
    spec: &PartitionSpec,
    from: &CopyFrom,
    limits: ReadLimits,
) -> Result<CopyPage, PartitionError> {
    let (whole, following) = match from.part {
        Part::Items => (layout::items(spec.table, &spec.range), Some(Part::Tombstones)),
        Part::Tombstones => (layout::tombstones(spec.table, &spec.range), Some(Part::Parked)),
        Part::Parked => (layout::parked(spec.partition), None),
    };
    let range = match &from.after {
        None => whole,
        Some(after) => Range { start: Bound::Excluded(after.clone()), ..whole },
    };
    let mut changes = Vec::new();
    let mut last = None;
    let mut bytes = 0usize;
    let mut scan_error = None;
    view.scan(range, &mut |key, value| {
        let change = match from.part {
            Part::Items | Part::Tombstones => {
                change_of_record(spec, from.part, layout::encoded_key_of(key), value)
            }
            Part::Parked => ParkedChange::decode(value)
                .map(|parked| parked.change)
                .map_err(PartitionError::corrupt("parked change")),
        };
        match change {
            Ok(change) => changes.push(change),
            Err(error) => {
                scan_error = Some(error);
                return Control::Break(());
            }
        }
        bytes = bytes.saturating_add(value.len());
        if changes.len() < limits.records && bytes < limits.bytes {
            return Control::Continue(());
        }
        last = Some(key.to_vec());
        Control::Break(())
    })?;
    if let Some(error) = scan_error {
        return Err(error);
    }
    let next = match last {
        Some(key) => Some(CopyFrom { part: from.part, after: Some(key) }),
        None => following.map(|part| CopyFrom { part, after: None }),
    };
    Ok(CopyPage { changes, next })
}

fn change_of_record(
    spec: &PartitionSpec,
    part: Part,
    key: &[u8],
    value: &[u8],
) -> Result<Change, PartitionError> {
    let (state, commit_ms) = if part == Part::Tombstones {
        let tombstone = Tombstone::decode(value).map_err(PartitionError::corrupt("tombstone"))?;
        let deleted_ms = tombstone.deleted_ms;
        (tombstone.into_state(), deleted_ms)
    } else {
        let state = decode_item_record(value).map_err(PartitionError::corrupt("item"))?;
        let written_ms = state.version.hlc.ms();
        (state, written_ms)
    };
    Ok(Change {
        key: key.to_vec(),
        image: state.image,
        origin: Origin {
            region: state.version.region,
            partition: spec.partition,
            incarnation: Incarnation(0),
            position: Position(0),
        },
        version: state.version,
        base: state.base,
        cause: Cause::Write,
        commit_ms,
    })
}

/// The version of the parked change that is due first.
pub fn first_parked(
    engine: &dyn Engine,
    partition: PartitionId,
) -> Result<Option<meridian_base::Version>, PartitionError> {
    let mut first = None;
    engine.scan(layout::parked(partition), &mut |_, value| {
        first = Some(ParkedChange::decode(value).map(|parked| parked.change.version));
        Control::Break(())
    })?;
    first.transpose().map_err(PartitionError::corrupt("parked change"))
}

/// Whether a change that the region with this number wrote is parked. An undecodable change also counts.
pub fn has_parked_from(
    engine: &dyn Engine,
    partition: PartitionId,
    region: u16,
) -> Result<bool, PartitionError> {
    let mut is_found = false;
    engine.scan(layout::parked(partition), &mut |_, value| {
        is_found = !ParkedChange::decode(value)
            .is_ok_and(|parked| parked.change.version.region.number != region);
        if is_found { Control::Break(()) } else { Control::Continue(()) }
    })?;
    Ok(is_found)
}
