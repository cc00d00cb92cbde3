//! Partition splits in the catalog. `docs/internals/splits.md` describes the protocol.
//!
//! # Invariants
//!
//! - A parent and its pending children have the same voters, which do not change until the split ends.
//! - The routing list of a table tiles the key space at every step.
//! - A retired parent is removed only after its own parent, so every chain of ancestors is complete.
//! - An index is never backfilled while its table or the index itself has a split in progress.
//!
//! Tested by `tests.rs`.

use super::strong::StrongBegin;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{
    BackupPart, BackupRecord, PartitionRecord, RegionState, STREAM_KEPT_MS, TableRecord,
};
use crate::stored;
use crate::table::IndexStatus;
use meridian_base::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a retired parent is kept for its conflicts and stranded writes, ms.
pub const FINDINGS_KEPT_MS: u64 = 35 * 24 * 3600 * 1000;

/// The role of a partition in a split, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Active,
    /// A parent whose split has begun. Only its own log tells whether it is sealed.
    Splitting,
    /// A child of a `Splitting` parent.
    Pending,
    /// A sealed parent, which is kept for its change log, transaction decisions, conflicts and stranded writes.
    Retired,
}

impl Stage {
    pub fn is_active(&self) -> bool {
        *self == Stage::Active
    }

    /// Whether the partition takes part in an unfinished split, which fixes its replicas.
    pub fn is_in_split(self) -> bool {
        matches!(self, Stage::Splitting | Stage::Pending)
    }
}

/// A split whose parent is still in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// In the order of their ranges.
    #[serde(with = "stored::id_pair")]
    pub children: [PartitionId; 2],
    /// None until the split is finished.
    pub sealed: Option<Sealed>,
    /// The conversion in which the parent's group spans regions; `None` if it was split within this region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion_ms: Option<u64>,
    /// Set once this region no longer needs a parent that spans regions. Contains the region's discards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<Discards>,
}

impl Split {
    pub(super) fn begun(children: [PartitionId; 2]) -> Split {
        Split { children, sealed: None, conversion_ms: None, drained: None }
    }

    /// Returns `None` until the split is finished.
    pub fn outcome(&self) -> Option<SplitOutcome> {
        Some(SplitOutcome { children: self.children, sealed: self.sealed? })
    }
}

/// The seal of a parent whose children are each durable on a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitOutcome {
    #[serde(with = "stored::id_pair")]
    pub children: [PartitionId; 2],
    pub sealed: Sealed,
}

/// The final state of a sealed parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The commit time of the seal.
    pub at_ms: u64,
    /// The last position of the parent's change log.
    pub position: u64,
    /// Whether the parent holds conflicts or stranded writes.
    pub has_findings: bool,
}

/// How many records were discarded, by the id of a trigger or of a Kinesis destination.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Discards {
    pub triggers: BTreeMap<u64, u64>,
    pub kinesis: BTreeMap<u64, u64>,
}

impl Discards {
    fn add(&mut self, more: &Discards) {
        for (totals, more) in
            [(&mut self.triggers, &more.triggers), (&mut self.kinesis, &more.kinesis)]
        {
            for (id, count) in more {
                let total = totals.entry(*id).or_default();
                *total = total.saturating_add(*count);
            }
        }
    }
}

/// The steps of a split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCommand {
    /// Creates two pending children; the second begins at `key`.
    Begin {
        #[serde(with = "stored::id")]
        parent: PartitionId,
        expected_epoch: u64,
        #[serde(with = "stored::hex")]
        key: Vec<u8>,
        #[serde(with = "stored::id")]
        leader: NodeId,
        /// In a table that is becoming strong: the children keep regional ids. Only old log entries set it.
        #[serde(default, skip_serializing_if = "stored::is_default")]
        is_intermediate: bool,
    },
    /// [`SplitCommand::Begin`] for a parent that spans regions.
    BeginStrong(StrongBegin),
    /// Deletes the pending children of a parent that can no longer be sealed for them.
    Abort {
        #[serde(with = "stored::id")]
        parent: PartitionId,
        expected_epoch: u64,
    },
    /// Routes requests to the children. Each of them is durable on a majority.
    Finish {
        #[serde(with = "stored::id")]
        parent: PartitionId,
        expected_epoch: u64,
        sealed: Sealed,
    },
    /// Records that this region no longer needs a retired parent that spans regions.
    MarkDrained {
        #[serde(with = "stored::id")]
        parent: PartitionId,
        discards: Discards,
    },
    /// Deletes a retired parent that no consumer reads any longer.
    Remove {
        #[serde(with = "stored::id")]
        parent: PartitionId,
    },
    /// [`SplitCommand::Remove`] that adds the parent's discards to those of its table.
    RemoveWithDiscards {
        #[serde(with = "stored::id")]
        parent: PartitionId,
        discards: Discards,
    },
}

impl TableRecord {
    /// The table's partitions in every stage, including pending children and retired parents.
    pub fn all_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        let unrouted = self.splits.iter().flat_map(|(parent, split)| match split.sealed {
            Some(_) => [Some(*parent), None],
            None => split.children.map(Some),
        });
        self.partitions.iter().copied().chain(unrouted.flatten())
    }

    pub fn retired_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.splits.iter().filter(|(_, split)| split.sealed.is_some()).map(|(parent, _)| *parent)
    }

    pub fn has_split_in_progress(&self) -> bool {
        self.splits.values().any(|split| split.sealed.is_none())
    }
}

impl RegionState {
    /// Whether the partitions of a table or of a global index may begin to split.
    pub fn may_split(&self, table: &TableRecord) -> bool {
        let Some(base) = self.base_table(table) else { return false };
        let is_filled = |name: &str| {
            let status = base.index(name).map(|index| index.status);
            matches!(status, Some(IndexStatus::Active | IndexStatus::Updating))
        };
        table.serves()
            && base.serves()
            && !base.is_being_filled()
            && base.definition.global_indexes.iter().all(|one| is_filled(&one.index.name))
            && self.backups_in_progress(table.id).all(BackupRecord::is_manifest)
    }

    /// Whether this catalog cannot split a partition alone, because its table is strong or other regions are still leaving
    /// it.
    pub fn is_split_blocked_by_conversion(&self, record: &PartitionRecord) -> bool {
        let global = self.table_by_id(record.table).and_then(|table| table.global.as_ref());
        record.id.is_cluster_wide() && global.is_some_and(|it| it.strong.is_some())
    }

    /// The ancestors of a partition that are still in the catalog, its parent first.
    pub fn ancestors<'a>(
        &'a self,
        of: &'a PartitionRecord,
    ) -> impl Iterator<Item = &'a PartitionRecord> + 'a {
        let parent = |record: &PartitionRecord| Some(&**self.partitions.get(&record.parent?)?);
        std::iter::successors(parent(of), move |record| parent(record))
    }

    pub fn split_of(&self, parent: &PartitionRecord) -> Option<&Split> {
        self.table_by_id(parent.table)?.splits.get(&parent.id)
    }

    /// Whether a partition is retired and its retention has passed. Its leader decides whether it is drained.
    pub fn may_remove(&self, record: &PartitionRecord, now_ms: u64) -> bool {
        let Some(table) = self.table_by_id(record.table) else { return false };
        let Some(sealed) = self.split_of(record).and_then(|split| split.sealed) else {
            return false;
        };
        let is_kept = |kept_ms: u64| now_ms < sealed.at_ms.saturating_add(kept_ms);
        let is_read = table.keeps_changes(now_ms) && is_kept(STREAM_KEPT_MS)
            || sealed.has_findings && is_kept(FINDINGS_KEPT_MS);
        !is_read && self.ancestors(record).next().is_none()
    }

    /// The command that ends the split of a `Splitting` parent. Without an outcome, the parent must be known never to
    /// be sealed for this split.
    pub fn conclude_split(
        &self,
        record: &PartitionRecord,
        outcome: Option<SplitOutcome>,
    ) -> SplitCommand {
        let parent = record.id;
        let expected_epoch = record.epoch;
        let children = self.split_of(record).map(|split| split.children);
        match outcome.filter(|outcome| Some(outcome.children) == children) {
            Some(outcome) => {
                SplitCommand::Finish { parent, expected_epoch, sealed: outcome.sealed }
            }
            None => SplitCommand::Abort { parent, expected_epoch },
        }
    }

    pub(crate) fn split(&mut self, command: &SplitCommand) -> CommandResult {
        match command {
            SplitCommand::Begin { parent, expected_epoch, key, leader, is_intermediate } => {
                let parent = self.partition_at_epoch(*parent, *expected_epoch, Stage::Active)?;
                self.begin_split(&parent, key, *leader, *is_intermediate)
            }
            SplitCommand::BeginStrong(begin) => self.begin_strong_split(begin),
            SplitCommand::MarkDrained { parent, discards } => self.mark_drained(*parent, discards),
            SplitCommand::Abort { parent, expected_epoch } => {
                let parent = self.partition_at_epoch(*parent, *expected_epoch, Stage::Splitting)?;
                let split = self.table_mut(parent.table)?.splits.remove(&parent.id);
                for child in split.into_iter().flat_map(|split| split.children) {
                    self.partitions.remove(&child);
                }
                self.set_stage(parent.id, Stage::Active)
            }
            SplitCommand::Finish { parent, expected_epoch, sealed } => {
                let parent = self.partition_at_epoch(*parent, *expected_epoch, Stage::Splitting)?;
                self.finish_split(&parent, *sealed)
            }
            SplitCommand::Remove { parent } => self.remove_parent(*parent, &Discards::default()),
            SplitCommand::RemoveWithDiscards { parent, discards } => {
                self.remove_parent(*parent, discards)
            }
        }
    }

    pub(super) fn partition_at_epoch(
        &self,
        id: PartitionId,
        epoch: u64,
        stage: Stage,
    ) -> Result<PartitionRecord, Refusal> {
        let record = self.partitions.get(&id).ok_or(Refusal::PartitionNotFound)?;
        if record.epoch != epoch {
            return Err(Refusal::StaleEpoch { current: record.epoch });
        }
        if record.stage != stage {
            return Err(Refusal::SplitBusy);
        }
        Ok(PartitionRecord::clone(record))
    }

    fn set_stage(&mut self, id: PartitionId, stage: Stage) -> CommandResult {
        let record = self.partitions.get_mut(&id).ok_or(Refusal::PartitionNotFound)?;
        record.stage = stage;
        record.epoch += 1;
        Ok(Done::Epoch(record.epoch))
    }

    fn begin_split(
        &mut self,
        parent: &PartitionRecord,
        key: &[u8],
        leader: NodeId,
        is_intermediate: bool,
    ) -> CommandResult {
        let table = self.table_by_id(parent.table).ok_or(Refusal::TableNotFound)?;
        if !self.may_split(table)
            || !parent.replicas.learners.is_empty()
            || self.is_split_blocked_by_conversion(parent)
        {
            return Err(Refusal::SplitBusy);
        }
        let is_cluster_wide =
            parent.id.is_cluster_wide() || table.strong().is_some() && !is_intermediate;
        let region = self.region.filter(|_| is_cluster_wide);
        let children = [self.next_partition, self.next_partition + 1].map(|counter| {
            region.map_or(PartitionId(counter), |region| PartitionId::cluster_wide(region, counter))
        });
        self.record_split(parent, key, Split::begun(children), Some(leader))
    }

    /// Creates the pending children, and marks the parent `Splitting`.
    pub(super) fn record_split(
        &mut self,
        parent: &PartitionRecord,
        key: &[u8],
        split: Split,
        first_leader: Option<NodeId>,
    ) -> CommandResult {
        let ranges = parent.range.split_at(key).ok_or(Refusal::StalePlacement)?;
        for (id, range) in split.children.into_iter().zip(ranges) {
            self.insert_partition(PartitionRecord {
                id,
                range,
                epoch: 1,
                first_leader,
                stage: Stage::Pending,
                parent: Some(parent.id),
                floor: None,
                ..parent.clone()
            });
        }
        self.table_mut(parent.table)?.splits.insert(parent.id, split);
        self.set_stage(parent.id, Stage::Splitting)
    }

    fn finish_split(&mut self, parent: &PartitionRecord, sealed: Sealed) -> CommandResult {
        let table = self.table_mut(parent.table)?;
        let split = table.splits.get_mut(&parent.id).ok_or(Refusal::PartitionNotFound)?;
        split.sealed = Some(sealed);
        let children = split.children;
        if let Some(requested) = &mut table.requested_split {
            requested.record(parent.id, children);
        }
        if table.streams.iter().any(|stream| stream.rollover.is_some()) {
            table.births_ms.extend(children.map(|child| (child, sealed.at_ms.saturating_add(1))));
        }
        for list in [&mut table.partitions, &mut table.streamless] {
            if let Some(index) = list.iter().position(|id| *id == parent.id) {
                list.splice(index..=index, children);
            }
        }
        for id in Vec::from_iter(self.backups_in_progress(parent.table).map(|backup| backup.id)) {
            let backup = self.backup_mut(id)?;
            if let Some(part) = backup.parts.remove(&parent.id) {
                // The time of a manifest is fixed, so the parent's verified history remains valid.
                let covered_ms = if backup.is_manifest() { part.covered_ms } else { 0 };
                let part = BackupPart { covered_ms, ..part };
                backup.parts.extend(children.map(|child| (child, part)));
            }
        }
        for child in children {
            self.set_stage(child, Stage::Active)?;
        }
        self.set_stage(parent.id, Stage::Retired)
    }

    fn remove_parent(&mut self, id: PartitionId, discards: &Discards) -> CommandResult {
        let record = self.partitions.get(&id).ok_or(Refusal::PartitionNotFound)?;
        if record.stage != Stage::Retired || self.ancestors(record).next().is_some() {
            return Err(Refusal::SplitBusy);
        }
        let table = self.table_mut(record.table)?;
        table.splits.remove(&id);
        table.births_ms.remove(&id);
        table.discards.add(discards);
        self.partitions.remove(&id);
        Ok(Done::Changed)
    }
}
