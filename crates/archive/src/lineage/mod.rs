//! The partitions of a table over time: which ones held the keys at a given time, which times can be restored,
//! and which split partitions are no longer needed.
//!
//! # Invariants
//!
//! - The commit time of a split decides whether a time belongs to the parent or to its children. The map of
//!   partitions in a meta object is only the place where the search starts.
//! - A split leaves the recovery window unchanged, unless a child has a gap marker.
//! - A parent expires only when every one of its keys is in a descendant's base backup that is old enough.
//!
//! Tested by `tests.rs`, against a replay of random histories with random splits.

#[cfg(test)]
mod tests;

use crate::format::meta::ArchivedPartition;
use crate::format::split::Split;
use crate::restore::part::RestorePart;
use meridian_base::PartitionId;
use meridian_model::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

/// The times that the archive covers for one partition, excluding its ancestors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// The time of the first base backup since the last gap.
    pub first_base_ms: Option<u64>,
    /// The time of the watermark.
    pub watermark_ms: Option<u64>,
    /// Whether the partition has a gap marker, and therefore does not continue its parent's history.
    pub has_gap: bool,
}

/// Partitions and the splits that lead to them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// The partitions without a known split, in key order.
    leaves: Vec<(PartitionId, KeyRange)>,
    /// Keyed by the parent.
    splits: BTreeMap<PartitionId, Split>,
    /// The parent of each child.
    parents: BTreeMap<PartitionId, PartitionId>,
}

impl Lineage {
    /// `partitions` may be of any generation. `splits` are those of their ancestors and descendants.
    pub fn new(partitions: &[ArchivedPartition], splits: Vec<Split>) -> Self {
        let splits: BTreeMap<_, _> =
            splits.into_iter().map(|split| (split.parent, split)).collect();
        let parents = splits.values().flat_map(|split| split.children.map(|id| (id, split.parent)));
        let parents = parents.collect();
        let mut pending: Vec<_> = partitions.iter().map(|it| (it.partition, it.range())).collect();
        let mut leaves = Vec::new();
        while let Some((id, range)) = pending.pop() {
            match splits.get(&id) {
                Some(split) => pending.extend(split.child_ranges()),
                None => leaves.push((id, range)),
            }
        }
        leaves.sort_by(|(_, left), (_, right)| left.start.cmp(&right.start));
        Lineage { leaves, splits, parents }
    }

    /// The partitions that have not been split, in key order.
    pub fn leaves(&self) -> impl Iterator<Item = PartitionId> {
        self.leaves.iter().map(|(id, _)| *id)
    }

    /// The partitions that have been split.
    pub fn parents(&self) -> impl Iterator<Item = PartitionId> {
        self.splits.keys().copied()
    }

    /// The splits that led to a partition, the most recent first.
    fn ancestry(&self, of: PartitionId) -> impl Iterator<Item = &Split> {
        let split_creating = |child: PartitionId| self.splits.get(self.parents.get(&child)?);
        std::iter::successors(split_creating(of), move |split| split_creating(split.parent))
    }

    /// The partitions that held the keys at a time, in key order.
    pub fn parts_at(&self, at_ms: u64) -> Vec<RestorePart> {
        let mut parts: Vec<RestorePart> = Vec::new();
        for (leaf, range) in &self.leaves {
            let later = self.ancestry(*leaf).take_while(|split| at_ms <= split.commit_ms);
            let (partition, range) = later.last().map_or((*leaf, range), |s| (s.parent, &s.range));
            if parts.last().is_none_or(|last| last.partition != partition) {
                let ancestry = self.ancestry(partition).cloned().collect();
                let last_watermark = self.splits.get(&partition).map(Split::last_watermark);
                parts.push(RestorePart {
                    ancestry,
                    last_watermark,
                    ..RestorePart::whole(partition, range.clone())
                });
            }
        }
        parts
    }

    /// The earliest and the latest time that can be restored; none while some keys have no history.
    pub fn window(&self, coverage: &BTreeMap<PartitionId, Coverage>) -> Option<(u64, u64)> {
        let mut window: Option<(u64, u64)> = None;
        for leaf in self.leaves() {
            let generations =
                [leaf].into_iter().chain(self.ancestry(leaf).map(|split| split.parent));
            // Until a child has a watermark, its keys are archived as far as its parent is.
            let mut generations = generations
                .map(|id| coverage.get(&id).copied().unwrap_or_default())
                .skip_while(|it| it.watermark_ms.is_none());
            let mut oldest = generations.next()?;
            let mut earliest_ms = oldest.first_base_ms;
            let latest_ms = oldest.watermark_ms?;
            while !oldest.has_gap
                && let Some(parent) = generations.next().filter(|it| it.watermark_ms.is_some())
            {
                earliest_ms = parent.first_base_ms.or(earliest_ms);
                oldest = parent;
            }
            let (from_ms, to_ms) = window.unwrap_or((0, u64::MAX));
            window = Some((from_ms.max(earliest_ms?), to_ms.min(latest_ms)));
        }
        window
    }

    /// The partitions that splits created before `at_ms`. No later child can have a base backup for that time.
    pub fn children_created_before(&self, at_ms: u64) -> impl Iterator<Item = PartitionId> {
        self.splits
            .values()
            .filter(move |split| split.commit_ms < at_ms)
            .flat_map(|split| split.children)
    }

    /// The parents whose histories are not needed to restore any time in the retention window. `with_base` are the
    /// partitions that have a complete base backup for the start of that window.
    pub fn expired_parents(&self, with_base: &BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let mut needed = BTreeSet::new();
        for leaf in self.leaves() {
            let mut child = leaf;
            for split in self.ancestry(leaf) {
                if with_base.contains(&child) {
                    break;
                }
                child = split.parent;
                needed.insert(child);
            }
        }
        self.parents().filter(|parent| !needed.contains(parent)).collect()
    }

    /// The splits of expired parents whose ancestors have all expired too, ancestors first. The others still
    /// connect a needed partition with its descendants.
    pub fn expired_splits(&self, expired: &BTreeSet<PartitionId>) -> Vec<&Split> {
        let is_expired = |split: &Split| expired.contains(&split.parent);
        let mut splits: Vec<&Split> = self.splits.values().collect();
        splits.retain(|split| is_expired(split) && self.ancestry(split.parent).all(is_expired));
        splits.sort_by_key(|split| split.position);
        splits
    }
}
