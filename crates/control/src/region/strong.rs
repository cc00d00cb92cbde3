//! A region's part of a strong table. Its partition records list only the region's own replicas.
//!
//! # Invariants
//!
//! - A table stops being strong only in the region that keeps it, by the phase `Ended`. A global state that lacks the
//!   conversion changes nothing.
//! - The keeper's log decides between the end of a reversal and its cancellation, which applies to all tables of the
//!   reversal or to none.
//!
//! Tested by `planner/strong_tests.rs`.

use super::apply::tables::NewTable;
use super::{
    CommandResult, Done, PartitionMap, PartitionRecord, Refusal, RegionState, Replicas, Stage,
    TableRecord,
};
use crate::stored;
use crate::strong::{Phase, Strong, WITNESS_SUFFIX};
use crate::table::{GlobalSnapshot, TableDefinition, TableStatus};
use meridian_base::{PartitionId, TableId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StrongCommand {
    /// Creates the table with partitions that have no replicas. The planner adds them as learners.
    Join {
        name: String,
        #[serde(with = "stored::id")]
        table: TableId,
        definition: Box<TableDefinition>,
        global: Box<GlobalSnapshot>,
        created_ms: u64,
        /// Replaces the published partitions, which splits may have outdated.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        map: Option<Box<PartitionMap>>,
    },
    /// Begins to delete a table whose groups have left the region.
    Leave {
        #[serde(with = "stored::id")]
        table: TableId,
        since_ms: u64,
    },
    /// Cancels the reversal of this round in the region that was to keep the table, and that of the tables
    /// which return together with it.
    Resume {
        #[serde(with = "stored::id")]
        table: TableId,
        since_ms: u64,
        round: u32,
    },
}

impl TableRecord {
    /// The conversion, for as long as the table's groups may have members in other regions.
    pub fn strong(&self) -> Option<&Strong> {
        self.global.as_ref()?.strong.as_deref().filter(|strong| !strong.phase.is_ended())
    }

    /// The conversion, if this partition's group may have members in other regions. The parent of a split has
    /// them only if it was split during this conversion.
    pub fn strong_of(&self, partition: PartitionId) -> Option<&Strong> {
        let strong = self.strong().filter(|_| partition.is_cluster_wide())?;
        let split = self.splits.get(&partition);
        split.is_none_or(|split| split.conversion_ms == Some(strong.since_ms)).then_some(strong)
    }

    /// Whether the table is strong, and no region is joining or leaving it.
    pub fn has_zero_rpo(&self) -> bool {
        self.global.as_ref().is_some_and(GlobalSnapshot::has_zero_rpo)
    }

    /// Whether the table is strong, but a region has not joined it yet or is leaving it.
    pub fn is_changing_regions(&self) -> bool {
        self.strong().is_some() && !self.has_zero_rpo()
    }

    pub fn is_witness(&self) -> bool {
        self.name.ends_with(WITNESS_SUFFIX)
    }

    /// Whether the table is visible to clients.
    pub fn is_visible(&self) -> bool {
        self.index_of.is_none() && !self.is_witness() && self.restore_test().is_none()
    }

    /// Whether the region `own` may replace its copy of the global record by `next`.
    pub(crate) fn check_consistency_change(
        &self,
        next: Option<&GlobalSnapshot>,
        own: &str,
    ) -> Result<(), Refusal> {
        let Some(now) = self.global.as_ref().and_then(|global| global.strong.as_ref()) else {
            return Ok(());
        };
        let next = next.and_then(|global| global.strong.as_ref());
        let is_allowed = match next.filter(|next| next.since_ms == now.since_ms) {
            Some(next) => next.follows(now) && (!next.phase.is_ended() || next.admits(own)),
            None => now.phase.is_ended(),
        };
        if is_allowed { Ok(()) } else { Err(Refusal::Replicated) }
    }
}

impl RegionState {
    /// The conversion, if the partition's group may have members in other regions.
    pub fn strong_of(&self, partition: PartitionId) -> Option<&Strong> {
        if !partition.is_cluster_wide() {
            return None;
        }
        let record = self.partitions.get(&partition)?;
        self.table_by_id(record.table)?.strong_of(partition)
    }

    pub fn is_strong(&self, partition: PartitionId) -> bool {
        self.strong_of(partition).is_some()
    }

    /// The table, followed by this catalog's other tables that are converted or reverted together with it.
    pub fn changing_together<'s>(&'s self, table: &'s TableRecord) -> Vec<&'s TableRecord> {
        let strong = table.global.as_ref().and_then(|global| global.strong.as_ref());
        let ids = strong.into_iter().flat_map(|strong| &strong.together);
        let others = ids.filter(|id| **id != table.id).filter_map(|id| self.table_by_id(*id));
        std::iter::once(table).chain(others).collect()
    }

    pub(super) fn change_strong(&mut self, command: &StrongCommand) -> CommandResult {
        match command {
            StrongCommand::Join { name, table, definition, global, created_ms, map } => {
                if global.strong.as_ref().is_none_or(|strong| strong.partitions.is_empty()) {
                    return Err(Refusal::StalePlacement);
                }
                let mut definition = TableDefinition::clone(definition);
                if definition.ttl.is_none() {
                    // The partitions may not have stopped their expiry yet.
                    definition.ttl = map.as_ref().and_then(|map| map.ttl.clone());
                }
                let new = NewTable {
                    definition: &definition,
                    partitions: &[],
                    forced: Some(*table),
                    global: Some(global),
                    own: &[],
                    restore: None,
                    created_ms: *created_ms,
                };
                let created = self.create_table(name, &new)?;
                map.as_ref().map_or(Ok(created), |map| self.adopt_partitions(*table, map))
            }
            StrongCommand::Leave { table: id, since_ms } => {
                let table = self.table_mut(*id)?;
                if table.strong().is_none_or(|strong| strong.since_ms != *since_ms) {
                    return Err(Refusal::TableNotFound);
                }
                table.status = TableStatus::Deleting;
                self.delete_indexes(*id);
                // Without members in the groups, the region could never finish the table's backups.
                self.abandon_backups(*id, |_| true);
                Ok(Done::Table(*id))
            }
            StrongCommand::Resume { table: id, since_ms, round } => {
                let ending = Phase::Ending { keeper: self.name().to_owned() };
                let table = self.table_by_id(*id).ok_or(Refusal::TableNotFound)?;
                let strong = table.strong().ok_or(Refusal::Replicated)?;
                // The catalog learns of a reversal, and ends it, table by table.
                let is_returning = |member: &TableRecord| {
                    member
                        .strong()
                        .is_some_and(|it| it.phase == ending && it.together == strong.together)
                };
                let members = self.changing_together(table);
                if strong.since_ms != *since_ms
                    || strong.round != *round
                    || !members.iter().copied().all(is_returning)
                {
                    return Err(Refusal::Replicated);
                }
                for member in Vec::from_iter(members.iter().map(|member| member.id)) {
                    let global = self.table_mut(member)?.global.as_mut();
                    if let Some(strong) = global.and_then(|global| global.strong.as_mut()) {
                        strong.resume();
                    }
                }
                Ok(Done::Table(*id))
            }
        }
    }

    pub(super) fn add_strong_partitions(
        &mut self,
        table: TableId,
        strong: &Strong,
    ) -> Vec<PartitionId> {
        for partition in &strong.partitions {
            let record = PartitionRecord {
                id: partition.id,
                table,
                range: partition.range.clone(),
                replicas: Replicas::default(),
                epoch: 1,
                first_leader: None,
                stage: Stage::Active,
                parent: None,
                floor: None,
            };
            self.insert_partition(record);
        }
        strong.partitions.iter().map(|partition| partition.id).collect()
    }
}
