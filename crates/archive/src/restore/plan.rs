//! Plans which objects a restore to a given time needs, and which objects have expired.
//!
//! A base is complete if its end object was read and all chunks that it counts are listed. Among
//! the bases that are old enough for a time, the newest is the one with the greatest position.
//!
//! # Invariants
//!
//! - The segments of a plan, read in order, hold every position after the base up to the
//!   watermark's, so no change at or before the requested time is missing.
//! - Deleting the objects that [`expired`] returns does not change the plan for any time in the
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

/// What one partition's state at a time is put together from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePlan {
    /// The time, ms since the epoch.
    pub at_ms: u64,
    /// The base to begin with.
    pub base: BaseBackupEnd,
    /// The segments to fold over it, in order. They may overlap, and begin before the base's end.
    pub segments: Vec<ObjectName>,
}

impl RestorePlan {
    /// Plans the state of the watermark's partition at `at_ms`. `names` is a listing of the
    /// partition's objects, `bases` what its `end` objects hold.
    ///
    /// Errors: `NotArchived` after the watermark, `NoBase` or `TooEarly` without a base for the
    /// time, `Missing` when a position is in no segment.
    pub fn new(
        names: &[ObjectName],
        bases: &[BaseBackupEnd],
        watermark: &Watermark,
        at_ms: u64,
    ) -> Result<Self, ArchiveError> {
        RestorePlan::between(names, bases, watermark, at_ms, at_ms)
    }

    /// The same, from a base that holds nothing committed after `base_ms`.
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
            return Err(ArchiveError::NotArchived { asked_ms: at_ms, latest_ms });
        }
        let whole = whole_bases(partition, names, bases);
        let earliest = whole.iter().map(|base| base.commit_ms).min();
        let earliest_ms = earliest.ok_or(ArchiveError::NoBase { partition })?;
        let too_early = ArchiveError::TooEarly { asked_ms: base_ms, earliest_ms };
        let base = newest(&whole, base_ms).ok_or(too_early)?;
        RestorePlan::after(base, names, bases, watermark, at_ms)
    }

    /// The segments that lead from `base` to `at_ms`, which the watermark has reached.
    pub(crate) fn after(
        base: BaseBackupEnd,
        names: &[ObjectName],
        bases: &[BaseBackupEnd],
        watermark: &Watermark,
        at_ms: u64,
    ) -> Result<Self, ArchiveError> {
        let partition = watermark.partition;
        let whole = whole_bases(partition, names, bases);
        // Behind a base at which the time was over, nothing of it follows.
        let over =
            whole.iter().filter(|later| later.closed_ms >= at_ms).map(|later| later.position);
        let upto = over.chain([watermark.position]).filter(|upto| *upto >= base.position).min();
        let segments = cover(partition, names, base.position, upto.unwrap_or_default())?;
        Ok(RestorePlan { at_ms, base, segments })
    }

    /// The end of the base.
    pub fn end(&self) -> ObjectName {
        let BaseBackupEnd { partition, position, .. } = self.base;
        ObjectName::BaseBackupEnd { partition, position }
    }

    /// The names of the base's chunks, in order.
    pub fn chunks(&self) -> impl Iterator<Item = ObjectName> {
        chunks(self.base)
    }
}

/// The newest whole base of a partition, and up to where the segments reach from it without a hole;
/// none without a base.
pub fn reach(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
) -> Option<(BaseBackupEnd, Position)> {
    let base = newest(&whole_bases(partition, names, bases), u64::MAX)?;
    let mut reached = base.position;
    for (first, last) in ranges(partition, names) {
        if first <= reached.next() {
            reached = reached.max(last);
        }
    }
    Some((base, reached))
}

/// True when there is a whole base that a time can be restored from.
pub fn serves(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    at_ms: u64,
) -> bool {
    newest(&whole_bases(partition, names, bases), at_ms).is_some()
}

/// Whether a partition's objects include a gap marker.
pub fn has_gap(names: &[ObjectName]) -> bool {
    names.iter().any(|name| matches!(name, ObjectName::BaseAfterGap { .. }))
}

/// The end objects of a partition's bases after which the archive has no gap, oldest first: either
/// all bases, or those starting with the last one that was taken after a gap.
pub fn unbroken(names: &[ObjectName]) -> Vec<ObjectName> {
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

/// The gap marker to store before [`expired`] objects are deleted, so that the partition no longer counts as
/// continuing its parent's history.
pub fn expiry_marker(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    keep_from_ms: u64,
) -> Option<ObjectName> {
    let kept = newest(&whole_bases(partition, names, bases), keep_from_ms)?;
    Some(ObjectName::BaseAfterGap { partition, position: kept.position })
}

/// The objects of a partition that are needed for no time at or after `keep_from_ms`: bases before
/// the newest whole one that serves that time, and segments that it holds all of. None when no base
/// serves it.
pub fn expired(
    partition: PartitionId,
    names: &[ObjectName],
    bases: &[BaseBackupEnd],
    keep_from_ms: u64,
) -> Vec<ObjectName> {
    let Some(kept) = newest(&whole_bases(partition, names, bases), keep_from_ms) else {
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
        | ObjectName::ClockStep { .. } => false,
    };
    names
        .iter()
        .filter(|name| name.partition() == Some(partition))
        .filter(is_expired)
        .copied()
        .collect()
}

pub(crate) fn chunks(base: BaseBackupEnd) -> impl Iterator<Item = ObjectName> {
    let BaseBackupEnd { partition, position, chunks, .. } = base;
    (0..chunks).map(move |chunk| ObjectName::BaseBackupChunk { partition, position, chunk })
}

fn whole_bases(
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
            listed.contains(&end) && chunks(**base).all(|name| listed.contains(&name))
        })
        .copied()
        .collect()
}

/// The newest base that holds nothing committed after `at_ms`.
fn newest(whole: &[BaseBackupEnd], at_ms: u64) -> Option<BaseBackupEnd> {
    let old_enough = whole.iter().filter(|base| base.commit_ms <= at_ms);
    old_enough.max_by_key(|base| base.position).copied()
}

/// The positions that each segment of a partition holds, in order.
fn ranges(partition: PartitionId, names: &[ObjectName]) -> Vec<(Position, Position)> {
    let own = names.iter().filter(|name| name.partition() == Some(partition));
    let mut ranges: Vec<(Position, Position)> = own.filter_map(ObjectName::range).collect();
    ranges.sort_unstable();
    ranges
}

/// The fewest segments that hold every position after `after` up to `upto`, in order.
fn cover(
    partition: PartitionId,
    names: &[ObjectName],
    after: Position,
    upto: Position,
) -> Result<Vec<ObjectName>, ArchiveError> {
    let mut ranges = ranges(partition, names).into_iter().peekable();
    let (mut segments, mut covered) = (Vec::new(), after);
    let mut best: Option<(Position, Position)> = None;
    while covered < upto {
        // Of all that begin without a hole, the one that reaches farthest.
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
