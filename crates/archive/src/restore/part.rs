//! Plans a restore across splits: from the base backup of a partition or of an ancestor, through the segments of
//! each generation.
//!
//! # Invariants
//!
//! - The plan of an ancestor reaches the end of its change log, whatever its stored watermark says.
//! - The plan of each later generation starts at its birth.
//!
//! Tested by `lineage/tests.rs`.

use crate::error::ArchiveError;
use crate::format::base_backup::BaseBackupEnd;
use crate::format::meta::Watermark;
use crate::format::names::ObjectName;
use crate::format::split::Split;
use crate::restore::plan::{RestorePlan, has_gap, serves};
use meridian_base::PartitionId;
use meridian_model::KeyRange;

/// Keys that one partition held at some time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub partition: PartitionId,
    pub range: KeyRange,
    /// The keys to read: all of `range`, or some.
    pub wanted: KeyRange,
    /// The splits that led to the partition, the most recent first.
    pub ancestry: Vec<Split>,
    /// The end of its history, if it has been split.
    pub last_watermark: Option<Watermark>,
}

/// The objects of one partition, as far as a plan needs them.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    pub names: Vec<ObjectName>,
    pub bases: Vec<BaseBackupEnd>,
}

impl Part {
    /// All keys of a partition without ancestors.
    pub fn whole(partition: PartitionId, range: KeyRange) -> Part {
        Part { partition, wanted: range.clone(), range, ancestry: Vec::new(), last_watermark: None }
    }

    /// The keys that are also in `range`; none if there are none.
    pub fn within(self, range: &KeyRange) -> Option<Part> {
        let start = self.wanted.start.clone().max(range.start.clone());
        let end = [&self.wanted.end, &range.end].into_iter().flatten().min().cloned();
        let wanted = KeyRange { start, end };
        (!wanted.is_empty()).then_some(Part { wanted, ..self })
    }

    /// The partition, its parent, and so on.
    pub fn line(&self) -> impl Iterator<Item = PartitionId> {
        [self.partition].into_iter().chain(self.ancestry.iter().map(|split| split.parent))
    }

    /// One plan for each generation, the oldest first, which together lead from a base backup of `base_ms` or
    /// earlier to `at_ms`. Only the first has a stored base backup. `listings` follow [`Part::line`], up to the
    /// first partition with such a base backup. Errors: those of [`RestorePlan::new`].
    pub fn plan(
        &self,
        listings: &[Listing],
        watermark: Option<Watermark>,
        (base_ms, at_ms): (u64, u64),
    ) -> Result<Vec<RestorePlan>, ArchiveError> {
        let no_base = ArchiveError::NoBase { partition: self.partition };
        let unborn = self
            .ancestry
            .first()
            .map(|split| ArchiveError::NotArchived { asked_ms: at_ms, latest_ms: split.commit_ms });
        // A former leader's delayed upload may have replaced a parent's last watermark, and nothing repairs that.
        let is_reached = |mark: &Watermark| mark.commit_ms >= at_ms;
        let watermark = watermark.filter(is_reached).or(self.last_watermark).or(watermark);
        let watermark = watermark.ok_or_else(|| unborn.unwrap_or(no_base.clone()))?;
        let Listing { names, bases } = listings.first().ok_or(no_base)?;
        let own = RestorePlan::between(names, bases, &watermark, base_ms, at_ms);
        let Err(early @ (ArchiveError::TooEarly { .. } | ArchiveError::NoBase { .. })) = own else {
            return Ok(vec![own?]);
        };
        match self.inherit(listings, watermark, (base_ms, at_ms)) {
            // The history before the partition's first base backup has expired or was never archived.
            Err(ArchiveError::NoBase { .. }) => Err(early),
            Err(ArchiveError::Missing { .. }) if has_gap(names) => Err(early),
            planned => planned,
        }
    }

    fn inherit(
        &self,
        listings: &[Listing],
        mut watermark: Watermark,
        (base_ms, at_ms): (u64, u64),
    ) -> Result<Vec<RestorePlan>, ArchiveError> {
        let (mut plans, mut ancestry) = (Vec::new(), self.ancestry.iter());
        for Listing { names, bases } in listings {
            let partition = watermark.partition;
            let Some(split) = ancestry.next().filter(|_| !serves(partition, names, bases, base_ms))
            else {
                plans.push(RestorePlan::between(names, bases, &watermark, base_ms, at_ms));
                return plans.into_iter().rev().collect();
            };
            plans.push(RestorePlan::after(split.birth(partition), names, bases, &watermark, at_ms));
            // No time is too late for it: whatever followed is in the children.
            watermark = Watermark { commit_ms: u64::MAX, ..split.last_watermark() };
        }
        Err(ArchiveError::NoBase { partition: watermark.partition })
    }
}
