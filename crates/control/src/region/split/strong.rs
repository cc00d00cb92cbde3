//! Splits of strong partitions, which every catalog of the table records.
//!
//! # Invariants
//!
//! - A split begins only while all regions have joined, and at the same version of the global record in every catalog.
//!   A region that joins at a later version therefore misses no split.
//! - The children's counters exceed all that the catalog has used, as those of a regional split do.
//!
//! Tested by `strong_tests.rs`.

use super::partitions::{Discards, Split, Stage};
use crate::collections::shared::Shared;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{PartitionRecord, RegionState, Replicas, TableRecord};
use crate::stored;
use crate::table::TableStatus;
use meridian_base::{PartitionId, RegionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The beginning of a split of a strong partition in one catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrongBegin {
    #[serde(with = "stored::id")]
    pub parent: PartitionId,
    pub expected_epoch: u64,
    /// The version of the table's global record.
    pub expected_version: u64,
    /// The first key of the second child.
    #[serde(with = "stored::hex")]
    pub key: Vec<u8>,
    #[serde(with = "stored::id_pair")]
    pub children: [PartitionId; 2],
}

/// What one catalog records about the partitions of a strong table that span regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMap {
    #[serde(with = "stored::id")]
    pub region: RegionId,
    /// The conversion.
    pub since_ms: u64,
    /// The version of the catalog's copy of the global record.
    pub version: u64,
    /// The lowest counter that the catalog accepts for a new partition.
    pub next_counter: u64,
    /// Whether the table's state in this region allows a split to begin.
    pub may_split: bool,
    /// As [`TableRecord::partitions`].
    #[serde(with = "stored::id_list")]
    pub routed: Vec<PartitionId>,
    #[serde(with = "stored::id_map")]
    pub records: BTreeMap<PartitionId, PartitionRecord>,
    #[serde(with = "stored::id_map")]
    pub splits: BTreeMap<PartitionId, Split>,
    /// The time to live attribute, which the catalog keeps for as long as a partition may expire items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

impl PartitionMap {
    /// Whether a region that lacks the table at this version of the global record may copy the map.
    pub fn is_final_at(&self, version: u64) -> bool {
        self.version >= version && self.splits.values().all(|split| split.sealed.is_some())
    }

    /// Whether the catalog has removed a retired parent, and so has only its descendants in that range.
    pub fn has_removed(&self, parent: &PartitionRecord) -> bool {
        let mut overlapping = self.records.values().filter(|it| it.range.overlaps(&parent.range));
        overlapping.all(|it| it.id.counter() > parent.id.counter())
    }
}

impl TableRecord {
    /// The partitions in every stage whose groups may have members in other regions.
    pub fn strong_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.all_partitions().filter(|id| self.strong_of(*id).is_some())
    }

    /// The splits whose parents may have members in other regions, by parent.
    pub fn strong_splits(&self) -> impl Iterator<Item = (PartitionId, &Split)> {
        let splits = self.splits.iter().map(|(parent, split)| (*parent, split));
        splits.filter(|(parent, _)| self.strong_of(*parent).is_some())
    }
}

impl RegionState {
    /// Returns `None` unless the region has the table as a strong one.
    pub fn partition_map(&self, id: TableId) -> Option<PartitionMap> {
        let table = self.table_by_id(id).filter(|table| table.status != TableStatus::Deleting)?;
        let records = table.strong_partitions().filter_map(|id| self.partitions.get(&id));
        Some(PartitionMap {
            region: self.region?,
            since_ms: table.strong()?.since_ms,
            version: table.global.as_ref()?.version,
            next_counter: self.next_partition,
            may_split: self.may_split(table),
            routed: table.partitions.clone(),
            records: records.map(|record| (record.id, PartitionRecord::clone(record))).collect(),
            splits: table.strong_splits().map(|(parent, split)| (parent, split.clone())).collect(),
            ttl: table.definition.ttl.clone(),
        })
    }

    pub(super) fn begin_strong_split(&mut self, begin: &StrongBegin) -> CommandResult {
        let parent = self.partition_at_epoch(begin.parent, begin.expected_epoch, Stage::Active)?;
        let table = self.table_by_id(parent.table).ok_or(Refusal::TableNotFound)?;
        if !self.may_split(table) || !table.has_zero_rpo() || !parent.replicas.learners.is_empty() {
            return Err(Refusal::SplitBusy);
        }
        let [left, right] = begin.children;
        if table.global.as_ref().is_none_or(|global| global.version != begin.expected_version)
            || !self.is_not_yet_created(left)
            || right.counter() <= left.counter()
        {
            return Err(Refusal::Stale);
        }
        let conversion_ms = table.strong_of(parent.id).ok_or(Refusal::StalePlacement)?.since_ms;
        let split = Split { conversion_ms: Some(conversion_ms), ..Split::begun(begin.children) };
        self.record_split(&parent, &begin.key, split, None)
    }

    pub(super) fn mark_drained(&mut self, id: PartitionId, discards: &Discards) -> CommandResult {
        let record = self.partitions.get(&id).ok_or(Refusal::PartitionNotFound)?;
        let table = record.table;
        if record.stage != Stage::Retired {
            return Err(Refusal::SplitBusy);
        }
        if let Some(split) = self.table_mut(table)?.splits.get_mut(&id) {
            split.drained = Some(discards.clone());
        }
        Ok(Done::Changed)
    }

    /// Replaces the partitions of a table that the region has just joined with those of another catalog.
    pub(in crate::region) fn adopt_partitions(
        &mut self,
        id: TableId,
        map: &PartitionMap,
    ) -> CommandResult {
        let table = self.table_mut(id)?;
        let published = std::mem::replace(&mut table.partitions, map.routed.clone());
        if !table.streamless.is_empty() {
            table.streamless.clone_from(&map.routed);
        }
        table.splits.clone_from(&map.splits);
        for split in table.splits.values_mut() {
            split.drained = None;
        }
        for partition in published {
            self.partitions.remove(&partition);
        }
        for record in map.records.values() {
            self.insert_partition(PartitionRecord {
                replicas: Replicas::default(),
                epoch: 1,
                first_leader: None,
                parent: record.parent.filter(|parent| map.splits.contains_key(parent)),
                floor: None,
                ..record.clone()
            });
        }
        Ok(Done::Table(id))
    }

    /// Records a partition whose id may have been assigned elsewhere.
    pub(in crate::region) fn insert_partition(&mut self, record: PartitionRecord) {
        // Otherwise `is_not_yet_created` would be true for this partition.
        self.next_partition = self.next_partition.max(record.id.counter() + 1);
        self.partitions.insert(record.id, Shared::new(record));
    }
}
