//! Plans a restore across splits: from the base backup of a partition or of an ancestor, through the segments of
//! each generation.
//!
//! # Invariants
//!
//! - The plan of an ancestor reaches the end of its change log, regardless of its stored watermark.
//! - The plan of each later generation starts at the split that created it.
//!
//! Tested by `lineage/tests.rs`.

use crate::error::ArchiveError;
use crate::format::base_backup::BaseBackupEnd;
use crate::format::meta::Watermark;
use crate::format::names::ObjectName;
use crate::format::split::Split;
use crate::restore::plan::{RestorePlan, has_base_for, has_gap};
use meridian_base::PartitionId;
use meridian_model::KeyRange;

/// The key range that one partition held at a point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorePart {
    pub partition: PartitionId,
    pub range: KeyRange,
    /// The keys to read, which are a subrange of `range`.
    pub wanted_range: KeyRange,
    /// The splits that led to the partition, the most recent first.
    pub ancestry: Vec<Split>,
    /// The partition's final watermark, if the partition has been split.
    pub last_watermark: Option<Watermark>,
}

/// The objects of one partition that planning needs.
#[derive(Debug, Clone, Default)]
pub struct PartitionListing {
    pub names: Vec<ObjectName>,
    pub bases: Vec<BaseBackupEnd>,
}

impl RestorePart {
    /// All keys of a partition without ancestors.
    pub fn whole(partition: PartitionId, range: KeyRange) -> RestorePart {
        RestorePart {
            partition,
            wanted_range: range.clone(),
            range,
            ancestry: Vec::new(),
            last_watermark: None,
        }
    }

    /// Restricts the keys to read to `range`; `None` if no key remains.
    pub fn within(self, range: &KeyRange) -> Option<RestorePart> {
        let start = self.wanted_range.start.clone().max(range.start.clone());
        let end = [&self.wanted_range.end, &range.end].into_iter().flatten().min().cloned();
        let wanted_range = KeyRange { start, end };
        (!wanted_range.is_empty()).then_some(RestorePart { wanted_range, ..self })
    }

    /// The partition and its ancestors, the most recent first.
    pub fn partition_and_ancestors(&self) -> impl Iterator<Item = PartitionId> {
        [self.partition].into_iter().chain(self.ancestry.iter().map(|split| split.parent))
    }

    /// One plan for each generation, the oldest first, which together lead from a base backup of `base_ms` or
    /// earlier to `at_ms`. Only the first has a stored base backup. `listings` follow [`RestorePart::partition_and_ancestors`], up to the
    /// first partition with such a base backup. Errors: those of [`RestorePlan::new`].
    pub fn plan(
        &self,
        listings: &[PartitionListing],
        watermark: Option<Watermark>,
        base_ms: u64,
        at_ms: u64,
    ) -> Result<Vec<RestorePlan>, ArchiveError> {
        let no_base = ArchiveError::NoBase { partition: self.partition };
        let not_archived = self.ancestry.first().map(|split| ArchiveError::NotArchived {
            requested_ms: at_ms,
            latest_ms: split.commit_ms,
        });
        // A former leader's delayed upload may have replaced a parent's last watermark, and nothing repairs that.
        let is_reached = |mark: &Watermark| mark.commit_ms >= at_ms;
        let watermark = watermark.filter(is_reached).or(self.last_watermark).or(watermark);
        let watermark = watermark.ok_or_else(|| not_archived.unwrap_or(no_base.clone()))?;
        let PartitionListing { names, bases } = listings.first().ok_or(no_base)?;
        let own_plan = RestorePlan::between(names, bases, &watermark, base_ms, at_ms);
        let Err(too_early @ (ArchiveError::TooEarly { .. } | ArchiveError::NoBase { .. })) =
            own_plan
        else {
            return Ok(vec![own_plan?]);
        };
        match self.plan_from_ancestors(listings, watermark, base_ms, at_ms) {
            // The history before the partition's first base backup has expired or was never archived.
            Err(ArchiveError::NoBase { .. }) => Err(too_early),
            Err(ArchiveError::Missing { .. }) if has_gap(names) => Err(too_early),
            planned => planned,
        }
    }

    /// Plans from the base backup of the nearest ancestor that has one for `base_ms`.
    fn plan_from_ancestors(
        &self,
        listings: &[PartitionListing],
        mut watermark: Watermark,
        base_ms: u64,
        at_ms: u64,
    ) -> Result<Vec<RestorePlan>, ArchiveError> {
        let mut plans = Vec::new();
        let mut ancestry = self.ancestry.iter();
        for PartitionListing { names, bases } in listings {
            let partition = watermark.partition;
            let Some(split) =
                ancestry.next().filter(|_| !has_base_for(partition, names, bases, base_ms))
            else {
                plans.push(RestorePlan::between(names, bases, &watermark, base_ms, at_ms));
                return plans.into_iter().rev().collect();
            };
            plans.push(RestorePlan::from_base(
                split.inherited_base(partition),
                names,
                bases,
                &watermark,
                at_ms,
            ));
            // An ancestor's watermark accepts every time, because all later changes are in its children.
            watermark = Watermark { commit_ms: u64::MAX, ..split.last_watermark() };
        }
        Err(ArchiveError::NoBase { partition: watermark.partition })
    }
}
