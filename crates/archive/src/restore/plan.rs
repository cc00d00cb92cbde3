//! Plans which objects a restore to a given time needs, and which objects have expired.
//!
//! A base is complete if its end object was read and all chunks that it counts are listed. Among
//! the bases that are old enough for a time, the newest is the one with the greatest position.
//!
//! # Invariants
//!
//! - The segments of a plan, read in order, hold every position after the base up to the
//!   watermark's, so no change at or before the requested time is missing.
//! - Deleting the objects that [`expired_objects`] returns does not change the plan for any time in the
//!   retention window. The base for the start of the window is kept, a later time never uses an
//!   older base, and segments that extend past the base are kept.
//!
//! Tested by `plan/tests.rs` and `history.rs`.

#[cfg(test)]
mod tests;

use crate::error::ArchiveError;
use crate::format::base_backup::BaseBackupEnd;
use crate::format::meta::Watermark;
use crate::format::names::ObjectName;
use meridian_base::{PartitionId, Position};
use std::collections::BTreeSet;

/// The objects from which one partition's state at a point in time is reconstructed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePlan {
    /// The time to restore, in ms since the epoch.
    pub at_ms: u64,
    /// The base backup to start from.
    pub base: BaseBackupEnd,
    /// The segments to apply to the base backup, in order. They may overlap, and may begin before its position.
    pub segments: Vec<ObjectName>,
}

impl RestorePlan {
    /// Plans the restore of the watermark's partition to `at_ms`. `names` lists the partition's objects, and `bases`
    /// are its decoded end objects.
    ///
    /// Fails with `NotArchived` for a time after the watermark, with `NoBase` or `TooEarly` if there is no base backup
    /// for the time, and with `Missing` if no segment contains a required position.
    pub fn new(
        names: &[ObjectName],
        bases: &[BaseBackupEnd],
        watermark: &Watermark,
        at_ms: u64,
    ) -> Result<Self, ArchiveError> {
        RestorePlan::between(names, bases, watermark, at_ms, at_ms)
    }

    /// Like [`RestorePlan::new`], but starts from a base backup that contains nothing committed after `base_ms`.
    pub(crate) fn between(
        names: &[ObjectName],
        bases: &[BaseBackupEnd],
        watermark: &Watermark,
        base_ms: u64,
        at_ms: u64,
    ) -> Result<Self, ArchiveError> {
        let partition = watermark.partition;
        if watermark.commit_ms < at_ms {
            let latest_ms = watermark.commit_ms;
            return Err(ArchiveError::NotArchived { requested_ms: at_ms, latest_ms });
        }
        let complete = complete_bases(partition, names, bases);
        let earliest = complete.iter().map(|base| base.commit_ms).min();
        let earliest_ms = earliest.ok_or(ArchiveError::NoBase { partition })?;
        let too_early = ArchiveError::TooEarly { requested_ms: base_ms, earliest_ms };
        let base = newest_base_for(&complete, base_ms).ok_or(too_early)?;
        RestorePlan::from_base(base, names, bases, watermark, at_ms)
    }

    /// The segments that lead from `base` to `at_ms`, which the watermark has reached.
    pub(crate) fn from_base(
        base: BaseBackupEnd,
        names: &[ObjectName],
        bases: &[BaseBackupEnd],
        watermark: &Watermark,
        at_ms: u64,
    ) -> Result<Self, ArchiveError> {
        let partition = watermark.partition;
        let complete = complete_bases(partition, names, bases);
        // If a base backup was closed at `at_ms` or later, no change after its position is needed.
        let closed_positions =
            complete.iter().filter(|later| later.closed_ms >= at_ms).map(|later| later.position);
        let upto = closed_positions
            .chain([watermark.position])
            .filter(|upto| *upto >= base.position)
            .min();
        let segments =
            covering_segments(partition, names, base.position, upto.unwrap_or_default())?;
        Ok(RestorePlan { at_ms, base, segments })
    }

    /// The name of the base backup's end object.
    pub fn end_name(&self) -> ObjectName {
        let BaseBackupEnd { partition, position, .. } = self.base;
        ObjectName::BaseBackupEnd { partition, position }
    }

    /// The names of the base's chunks, in order.
    pub fn chunks(&self) -> impl Iterator<Item = ObjectName> {
        chunk_names(self.base)
    }
}

/// The newest complete base backup of a partition, and the position up to which segments continue it without a gap;
/// `None` if there is no complete base backup.
pub fn newest_base_and_log_end(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
) -> Option<(BaseBackupEnd, Position)> {
    let base = newest_base_for(&complete_bases(partition, names, bases), u64::MAX)?;
    let mut reached = base.position;
    for (first, last) in segment_ranges(partition, names) {
        if first <= reached.next() {
            reached = reached.max(last);
        }
    }
    Some((base, reached))
}

/// Whether there is a complete base backup from which `at_ms` can be restored.
pub fn has_base_for(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    at_ms: u64,
) -> bool {
    newest_base_for(&complete_bases(partition, names, bases), at_ms).is_some()
}

/// Whether a partition's objects include a gap marker.
pub fn has_gap(names: &[ObjectName]) -> bool {
    names.iter().any(|name| matches!(name, ObjectName::BaseAfterGap { .. }))
}

/// The end objects of a partition's bases after which the archive has no gap, oldest first: either
/// all bases, or those starting with the last one that was taken after a gap.
pub fn bases_since_last_gap(names: &[ObjectName]) -> Vec<ObjectName> {
    let mut ends = BTreeSet::new();
    let mut after_gaps = BTreeSet::new();
    for name in names {
        match *name {
            ObjectName::BaseBackupEnd { position, .. } => drop(ends.insert((position, *name))),
            ObjectName::BaseAfterGap { position, .. } => drop(after_gaps.insert(position)),
            _ => {}
        }
    }
    let first = ends.iter().rposition(|(position, _)| after_gaps.contains(position));
    ends.into_iter().skip(first.unwrap_or(0)).map(|(_, name)| name).collect()
}

/// The gap marker to store before [`expired_objects`] objects are deleted, so that the partition no longer counts as
/// continuing its parent's history.
pub fn expiry_marker(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    keep_from_ms: u64,
) -> Option<ObjectName> {
    let kept = newest_base_for(&complete_bases(partition, names, bases), keep_from_ms)?;
    Some(ObjectName::BaseAfterGap { partition, position: kept.position })
}

/// The objects of a partition that no time at or after `keep_from_ms` needs: the base backups before the newest
/// complete one for that time, and the segments that it fully covers. Empty if there is no base backup for that time.
pub fn expired_objects(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    keep_from_ms: u64,
) -> Vec<ObjectName> {
    let Some(kept) = newest_base_for(&complete_bases(partition, names, bases), keep_from_ms) else {
        return Vec::new();
    };
    let is_expired = |name: &&ObjectName| match **name {
        ObjectName::Log { last, .. } => last <= kept.position,
        ObjectName::BaseBackupChunk { position, .. }
        | ObjectName::BaseBackupEnd { position, .. }
        | ObjectName::BaseAfterGap { position, .. } => position < kept.position,
        ObjectName::Key { .. }
        | ObjectName::Meta { .. }
        | ObjectName::Split { .. }
        | ObjectName::Watermark { .. }
        | ObjectName::Sleeping { .. }
        | ObjectName::Bundle { .. }
        | ObjectName::Manifest
        | ObjectName::Pin { .. }
        | ObjectName::Pending { .. }
        | ObjectName::Deleting { .. }
        | ObjectName::ClockStep { .. }
        | ObjectName::Receipts => false,
    };
    names
        .iter()
        .filter(|name| name.partition() == Some(partition))
        .filter(is_expired)
        .copied()
        .collect()
}

pub(crate) fn chunk_names(base: BaseBackupEnd) -> impl Iterator<Item = ObjectName> {
    let BaseBackupEnd { partition, position, chunks, .. } = base;
    (0..chunks).map(move |chunk| ObjectName::BaseBackupChunk { partition, position, chunk })
}

fn complete_bases(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
) -> Vec<BaseBackupEnd> {
    let listed: BTreeSet<&ObjectName> = names.iter().collect();
    bases
        .iter()
        .filter(|base| base.partition == partition)
        .filter(|base| {
            let end = ObjectName::BaseBackupEnd { partition, position: base.position };
            listed.contains(&end) && chunk_names(**base).all(|name| listed.contains(&name))
        })
        .copied()
        .collect()
}

/// The newest base that holds nothing committed after `at_ms`.
fn newest_base_for(complete: &[BaseBackupEnd], at_ms: u64) -> Option<BaseBackupEnd> {
    let old_enough = complete.iter().filter(|base| base.commit_ms <= at_ms);
    old_enough.max_by_key(|base| base.position).copied()
}

/// The positions that each segment of a partition holds, in order.
fn segment_ranges(partition: PartitionId, names: &[ObjectName]) -> Vec<(Position, Position)> {
    let own = names.iter().filter(|name| name.partition() == Some(partition));
    let mut ranges: Vec<(Position, Position)> = own.filter_map(ObjectName::range).collect();
    ranges.sort_unstable();
    ranges
}

/// The fewest segments that hold every position after `after` up to `upto`, in order.
fn covering_segments(
    partition: PartitionId,
    names: &[ObjectName],
    after: Position,
    upto: Position,
) -> Result<Vec<ObjectName>, ArchiveError> {
    let mut ranges = segment_ranges(partition, names).into_iter().peekable();
    let mut segments = Vec::new();
    let mut covered = after;
    let mut best: Option<(Position, Position)> = None;
    while covered < upto {
        // Among the segments that leave no gap, choose the one that extends farthest.
        while let Some((first, last)) = ranges.next_if(|(first, _)| *first <= covered.next()) {
            if best.is_none_or(|(_, reached)| reached < last) {
                best = Some((first, last));
            }
        }
        let missing = ArchiveError::Missing { partition, position: covered.next() };
        let (first, last) = best.filter(|(_, last)| *last > covered).ok_or(missing)?;
        segments.push(ObjectName::Log { partition, first, last });
        covered = last;
    }
    Ok(segments)
}
