//! Applies commands that concern global indexes.
//!
//! A table's definition lists the indexes that it should have, and its records list those that
//! exist. The planner creates and backfills missing indexes, and removes those that are DELETING.
//!
//! # Invariants
//!
//! - An index is ACTIVE only when every partition of its table has backfilled it.
//! - At most one index of a table is created or deleted at a time, unless the whole table is.
//! - An index whose throughput changes is UPDATING until the planner has processed the table.
//!
//! Tested by `region/tests.rs`.

use crate::collections::shared::Shared;
use crate::region::command::{CommandResult, Done, PartitionPlacement, Refusal};
use crate::region::settings::{IndexChange, TableSettings};
use crate::region::{IndexRecord, RegionState, TableRecord};
use crate::table::{GlobalIndexDefinition, IndexStatus, TableDefinition, TableStatus, Throughput};
use crate::table_settings::change_history::decreases_today;
use meridian_base::{PartitionId, TableId};
use std::collections::BTreeMap;

/// Refuses a change of an index that does not exist, or a change that conflicts with one in progress.
pub(crate) fn check_index_changes(
    table: &TableRecord,
    changes: &[IndexChange],
) -> Result<(), Refusal> {
    for change in changes {
        let is_busy = |one: &&IndexRecord| match one.status {
            IndexStatus::Creating | IndexStatus::Deleting => true,
            IndexStatus::Active | IndexStatus::Updating => false,
        };
        let known = table.index(change.name());
        if known.is_some_and(|known| known.status == IndexStatus::Updating) {
            return Err(Refusal::IndexUpdating);
        }
        let mut busy = table.indexes.iter().filter(is_busy);
        match change {
            IndexChange::Create(_) if busy.next().is_some() => return Err(Refusal::IndexBusy),
            IndexChange::Create(_) => {}
            IndexChange::Delete(_) => {
                let known = known.ok_or(Refusal::IndexNotFound)?;
                let others = busy.any(|one| one.id != known.id);
                if others || known.status == IndexStatus::Deleting {
                    return Err(Refusal::IndexBusy);
                }
            }
            IndexChange::Update { name, .. } => {
                table.definition.global_index(name).ok_or(Refusal::IndexNotFound)?;
            }
        }
    }
    Ok(())
}

impl RegionState {
    pub(crate) fn create_index(
        &mut self,
        id: TableId,
        name: &str,
        partitions: &[PartitionPlacement],
    ) -> CommandResult {
        let region = self.region.ok_or(Refusal::NotInitialised)?;
        let table = self.table_by_id(id).ok_or(Refusal::TableNotFound)?;
        if table.status == TableStatus::Deleting {
            return Err(Refusal::InUse { status: table.status });
        }
        let wanted = table.definition.global_index(name).ok_or(Refusal::IndexNotFound)?.clone();
        if table.index(name).is_some() {
            return Err(Refusal::IndexBusy);
        }
        if table.has_split_in_progress() {
            return Err(Refusal::SplitBusy);
        }
        if !self.is_valid_placement(partitions) {
            return Err(Refusal::StalePlacement);
        }
        let index_table = TableRecord {
            name: format!("{}/{name}", table.name),
            status: TableStatus::Creating,
            changing: None,
            definition: TableDefinition {
                local_indexes: Vec::new(),
                global_indexes: Vec::new(),
                stream: None,
                ttl: None,
                overrides: BTreeMap::new(),
                scaling: Vec::new(),
                ..table.definition.clone()
            },
            splits: BTreeMap::new(),
            stream_ms: None,
            streams: Vec::new(),
            streamless: Vec::new(),
            births_ms: Default::default(),
            global: None,
            own: crate::region::LocalSettings::default(),
            indexes: Vec::new(),
            index_of: Some(id),
            restore: None,
            import: None,
            is_closing: false,
            requested_split: None,
            archive_damage: BTreeMap::new(),
            sharing: crate::region::Sharing::default(),
            ..table.clone()
        };
        let index = self.claim_table_id(region, None)?;
        let partitions = partitions.iter().map(|p| self.add_partition(index, p)).collect();
        let index_table = TableRecord { id: index, partitions, ..index_table };
        self.tables.insert(index_table.name.clone(), Shared::new(index_table));
        let table = self.table_mut(id)?;
        let unfilled = table.partitions.clone();
        table.indexes.push(IndexRecord {
            definition: wanted,
            id: index,
            status: IndexStatus::Creating,
            backfilling: false,
            unfilled,
            throughput_raised_ms: None,
            throughput_lowered_ms: None,
            throughput_decreases: 0,
        });
        Ok(Done::Table(index))
    }

    /// Records that every partition of an index has a leader.
    pub(crate) fn record_index_created(&mut self, table: TableId, index: TableId) {
        let Ok(table) = self.table_mut(table) else { return };
        let serves = table.serves();
        let Some(record) = table.indexes.iter_mut().find(|one| one.id == index) else { return };
        if record.status == IndexStatus::Creating {
            record.backfilling = serves && !record.unfilled.is_empty();
            if record.unfilled.is_empty() {
                record.status = IndexStatus::Active;
            }
        }
    }

    pub(crate) fn record_index_filled(
        &mut self,
        index: TableId,
        partition: PartitionId,
    ) -> CommandResult {
        let index_table = self.table_by_id(index).ok_or(Refusal::TableNotFound)?;
        let is_created = index_table.status == TableStatus::Active;
        let base_table = index_table.index_of.ok_or(Refusal::IndexNotFound)?;
        let table = self.table_mut(base_table)?;
        let record = table.indexes.iter_mut().find(|one| one.id == index);
        let record = record.ok_or(Refusal::IndexNotFound)?;
        record.unfilled.retain(|one| *one != partition);
        if is_created && record.unfilled.is_empty() && record.status == IndexStatus::Creating {
            record.status = IndexStatus::Active;
            record.backfilling = false;
        }
        Ok(Done::Table(index))
    }

    pub(crate) fn abort_index(&mut self, id: TableId, index: TableId, at_ms: u64) -> CommandResult {
        let table = self.table_mut(id)?;
        let is_target = |one: &&IndexRecord| one.id == index && one.status == IndexStatus::Creating;
        let record = table.indexes.iter().find(is_target).filter(|_| !table.is_shared());
        let indexes = vec![IndexChange::Delete(record.ok_or(Refusal::Stale)?.name().to_owned())];
        table.definition =
            TableSettings { indexes, ..TableSettings::default() }.applied_to(&table.definition);
        let name = table.name.clone();
        self.reconcile_indexes(&name, at_ms);
        Ok(Done::Table(id))
    }

    /// Updates the index records from the table's definition, and begins to delete the indexes that it no longer lists.
    pub(crate) fn reconcile_indexes(&mut self, name: &str, at_ms: u64) {
        let Some(table) = self.tables.get_mut(name) else { return };
        let table: &mut TableRecord = table;
        let mut deleting = Vec::new();
        for record in &mut table.indexes {
            match table.definition.global_index(&record.definition.index.name) {
                Some(wanted) => record.follow(wanted, at_ms),
                None => {
                    record.status = IndexStatus::Deleting;
                    record.backfilling = false;
                    deleting.push(record.id);
                }
            }
        }
        self.delete_index_tables(&deleting);
    }

    /// Begins to delete all indexes of a table.
    pub(crate) fn delete_indexes(&mut self, id: TableId) {
        let Ok(table) = self.table_mut(id) else { return };
        table.indexes.iter_mut().for_each(|index| index.status = IndexStatus::Deleting);
        let deleting: Vec<TableId> = table.indexes.iter().map(|index| index.id).collect();
        self.delete_index_tables(&deleting);
    }

    fn delete_index_tables(&mut self, deleting: &[TableId]) {
        for id in deleting {
            if let Ok(index_table) = self.table_mut(*id) {
                index_table.status = TableStatus::Deleting;
            }
        }
    }

    /// Removes the record of a deleted index.
    pub(crate) fn remove_index_record(&mut self, table: TableId, index: TableId) {
        if let Ok(table) = self.table_mut(table) {
            table.indexes.retain(|one| one.id != index);
            let TableRecord { indexes, own, .. } = table;
            own.index_insights.retain(|name, _| indexes.iter().any(|one| one.name() == name));
        }
    }
}

impl IndexRecord {
    fn follow(&mut self, wanted: &GlobalIndexDefinition, at_ms: u64) {
        let (is_raised, is_lowered) =
            throughput_changes(self.definition.throughput, wanted.throughput);
        self.throughput_raised_ms = is_raised.then_some(at_ms).or(self.throughput_raised_ms);
        if is_lowered {
            let count = self.throughput_decreases;
            let today = decreases_today(count, self.throughput_lowered_ms, at_ms);
            self.throughput_decreases = today.saturating_add(1);
        }
        self.throughput_lowered_ms = is_lowered.then_some(at_ms).or(self.throughput_lowered_ms);
        if self.status == IndexStatus::Active && wanted.is_updated_from(&self.definition) {
            self.status = IndexStatus::Updating;
        }
        self.definition.clone_from(wanted);
    }
}

/// Whether provisioned throughput is raised, and whether it is lowered.
pub(crate) fn throughput_changes(
    before: Option<Throughput>,
    after: Option<Throughput>,
) -> (bool, bool) {
    let (Some(old), Some(new)) = (before, after) else { return (false, false) };
    let is_raised = new.read_units > old.read_units || new.write_units > old.write_units;
    let is_lowered = new.read_units < old.read_units || new.write_units < old.write_units;
    (is_raised, is_lowered)
}
