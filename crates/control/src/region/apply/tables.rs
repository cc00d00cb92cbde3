//! Applies committed commands to the region's state: tables.
//!
//! # Invariants
//!
//! - A rejected command changes nothing but the applied index.
//! - `apply` reads nothing but the state and the command, and never panics in a release build.
//!
//! Tested by `region/tests.rs`.

use super::indexes::{check_index_changes, throughput_changes};
use crate::collections::shared::Shared;
use crate::partition_count::FILLED_PARTITIONS_MAX;
use crate::region::backup::backups::LastBackup;
use crate::region::command::{Command, CommandResult, Done, PartitionPlacement, Refusal};
use crate::region::local_settings::{LocalChange, LocalSettings};
use crate::region::settings::TableSettings;
use crate::region::{
    CreatedTable, PartitionRecord, RegionState, Replicas, Restore, RestoreSource, Sharing, Stage,
    TableRecord,
};
use crate::table::{
    BillingMode, GlobalSnapshot, IndexStatus, ReplicaStatus, TableDefinition, TableStatus,
};
use crate::table_settings::change_history;
use meridian_base::limits::TABLES_MAX;
use meridian_base::{LogIndex, PartitionId, RegionId, TableId};
use std::collections::{BTreeMap, BTreeSet};

/// The bits of a table id that hold the table's number in the region that created it.
const TABLE_NUMBER_BITS: u32 = 48;
/// The low bits of a table number, which count the tables of one incarnation of a region.
const INCARNATION_BITS: u32 = 32;

/// Whether `region` assigned the id.
pub(crate) fn is_assigned_by(id: TableId, region: RegionId) -> bool {
    id.0 >> TABLE_NUMBER_BITS == u64::from(region.number)
}

/// The region that assigned a table id, in its incarnation at that time.
pub fn origin_of(id: TableId) -> RegionId {
    RegionId::from_u32(u32::try_from(id.0 >> INCARNATION_BITS).unwrap_or(u32::MAX))
}

/// The number of a table in the region that created it.
pub(crate) fn number_of(id: TableId) -> u64 {
    id.0 & ((1 << TABLE_NUMBER_BITS) - 1)
}

/// The parameters of `CreateTable`, apart from the name.
pub(crate) struct NewTable<'a> {
    pub(crate) definition: &'a TableDefinition,
    pub(crate) partitions: &'a [PartitionPlacement],
    pub(crate) forced: Option<TableId>,
    pub(crate) global: Option<&'a GlobalSnapshot>,
    pub(crate) own: &'a [LocalChange],
    pub(crate) restore: Option<&'a RestoreSource>,
    pub(crate) created_ms: u64,
}

impl RegionState {
    /// Applies the command at `index`. A command that was applied before is refused.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> CommandResult {
        if index <= self.applied {
            return Err(Refusal::Replayed);
        }
        self.applied = index;
        if self.region.is_none() && !matches!(command, Command::InitRegion { .. }) {
            return Err(Refusal::NotInitialised);
        }
        self.check_unconditional(command)?;
        let before = cfg!(debug_assertions).then(|| self.clone());
        let result = self.execute(command);
        if let Some(before) = before {
            self.assert_transition(&before, &result);
        }
        result
    }

    pub(crate) fn execute(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::AtRevision { revision, command } => {
                self.execute_at_revision(*revision, command)
            }
            Command::Fence => Ok(Done::Changed),
            Command::DeclineReplica { name, table, generation } => {
                self.decline_replica(name, *table, *generation)
            }
            Command::IfTable { name, table, command } => {
                if self.tables.get(name).is_none_or(|it| it.id != *table) {
                    return Err(Refusal::TableNotFound);
                }
                self.execute(command)
            }
            Command::Share { table, decided, commands } => {
                self.share(&[*table], *decided, commands)
            }
            Command::ShareTogether { tables, decided, commands } => {
                self.check_shared_definitions(commands)?;
                self.share(tables, *decided, commands)
            }
            Command::ShareDecided { table, attempt, global } => {
                self.record_share_decision(*table, *attempt, global.as_ref())
            }
            Command::AddNode { node, zone, addresses, at_ms } => {
                self.add_node(*node, zone, addresses, *at_ms)
            }
            Command::SetIntent { node, expected_version, intent, at_ms } => {
                self.set_intent(*node, *expected_version, *intent, *at_ms)
            }
            Command::InitRegion { region, name } => self.init(*region, name),
            Command::CreateTable {
                name,
                definition,
                partitions,
                forced,
                global,
                own,
                restore,
                created_ms,
            } => {
                let new = NewTable {
                    definition,
                    partitions,
                    forced: *forced,
                    global: global.as_ref(),
                    own,
                    restore: restore.as_deref(),
                    created_ms: *created_ms,
                };
                self.create_table(name, &new)
            }
            Command::LoadInBulk(command) => self.load_in_bulk(command),
            Command::TableActive { table } => self.activate_table(*table),
            Command::UpdateTable { name, settings, at_ms } => {
                self.update_table(name, settings, *at_ms)
            }
            Command::MakeIndex { table, index, partitions } => {
                self.create_index(*table, index, partitions)
            }
            Command::StreamStarted { table, partition } => {
                let table = self.table_mut(*table)?;
                table.streamless.retain(|one| one != partition);
                Ok(Done::Table(table.id))
            }
            Command::PartitionRestored { table, partition, at_ms } => {
                self.record_partition_restored(*table, *partition, *at_ms)
            }
            Command::RestoreProgress { table, partition, restored } => {
                self.record_restore_progress(*table, *partition, *restored)
            }
            Command::RestoreFailed { table, partition, why, voter } => {
                self.record_restore_failure(*table, *partition, why, *voter)
            }
            Command::DropRestoring { table } => self.drop_restoring(*table),
            Command::SwapTables { first, second } => self.swap_tables(first, second),
            Command::Succeed { command, settings } => {
                self.create_successor(command, settings.as_deref())
            }
            Command::Swap(swap) => self.swap_with_consumers(swap),
            Command::CloseBacklog { table, end_ms, at_ms } => {
                self.close_backlog(*table, *end_ms, *at_ms)
            }
            Command::FinishBacklog { table, end_ms, trigger } => {
                self.finish_backlog(*table, *end_ms, *trigger)
            }
            Command::Export(command) => self.change_export(command),
            Command::Import(command) => self.change_import(command),
            Command::BulkPut(command) => self.change_bulk_put(command),
            Command::Rewind(command) => self.change_rewind(command),
            Command::AbortIndex { table, index, at_ms } => self.abort_index(*table, *index, *at_ms),
            Command::Note(note) => self.note_operation(note),
            Command::IndexFilled { index, partition } => {
                self.record_index_filled(*index, *partition)
            }
            Command::ChangeOwn { name, change, at_ms } => {
                self.change_local_settings(name, change, *at_ms)
            }
            Command::SetGlobal { table, global } => self.set_global(*table, global.as_ref()),
            Command::SetFailedSources { table, regions } => {
                self.table_mut(*table)?.failed_sources.clone_from(regions);
                Ok(Done::Table(*table))
            }
            Command::Unshare { table } => self.unshare(*table),
            Command::Retain { table, expected, route } => self.retain(*table, *expected, *route),
            Command::TableSplit { table, number, change } => {
                self.change_table_split(*table, *number, change)
            }
            Command::RestoreJob { number, change } => self.change_restore_job(*number, change),
            Command::RollShards(rollover) => self.roll_shards(*rollover),
            Command::Kinesis { table, change } => self.change_kinesis(*table, change),
            Command::Run(command) => self.change_runs(command),
            Command::Backup(command) => self.change_backups(command),
            Command::DeleteTable { name, force, backup } => {
                self.delete_table(name, *force, *backup)
            }
            Command::TableGone { table } => {
                self.remove_deleted_table(*table).inspect(|_| self.prune_runs(*table))
            }
            Command::PartitionFloor { partition, floor: (term, log_index) } => {
                self.raise_floor(*partition, *term, *log_index)
            }
            Command::PartitionReplicas { partition, expected_epoch, replicas } => {
                self.set_partition_replicas(*partition, *expected_epoch, replicas)
            }
            Command::FenceHandover { region, epoch } => {
                let fence = self.handover_fences.entry(region.clone()).or_default();
                *fence = (*fence).max(*epoch);
                Ok(Done::Changed)
            }
            Command::Split(command) => self.split(command),
            Command::Strong(command) => self.change_strong(command),
            Command::JoinNode { node, zone, addresses } => self.join_node(*node, zone, addresses),
            Command::DrainNode { node } => self.drain_node(*node),
            Command::ActivateNode { node } => self.activate_node(*node),
            Command::LoseNodeLog { node, loss } => self.lose_node_log(*node, *loss),
            Command::ReturnNode { node, loss } => self.return_node(*node, *loss),
            Command::RemoveNode { node, replaced_by } => self.remove_node(*node, *replaced_by),
        }
    }

    fn init(&mut self, region: RegionId, name: &str) -> CommandResult {
        let is_allowed = self.region.is_none_or(|known| {
            known.number == region.number
                && known.incarnation <= region.incarnation
                && self.name == name
        });
        if !is_allowed {
            return Err(Refusal::InitialisedOtherwise);
        }
        self.region = Some(region);
        self.name = name.to_owned();
        // The tables of earlier incarnations still exist in other regions and in archives, so their numbers must not
        // be reused.
        let first = u64::from(region.incarnation) << INCARNATION_BITS;
        self.next_table = self.next_table.max(first);
        Ok(Done::Changed)
    }

    pub(crate) fn create_table(&mut self, name: &str, new: &NewTable<'_>) -> CommandResult {
        let region = self.region.ok_or(Refusal::NotInitialised)?;
        if let Some(table) = self.tables.get(name) {
            return Err(Refusal::TableExists { table: table.id });
        }
        if let Some(table) = new.forced.filter(|id| self.table_by_id(*id).is_some()) {
            return Err(Refusal::TableExists { table });
        }
        if new.forced.zip(new.global).is_some_and(|(id, it)| self.has_declined(id, &it.generations))
        {
            return Err(Refusal::Stale);
        }
        let job = new.restore.and_then(|source| source.job);
        if job.is_some_and(|number| !self.restore_job(number).is_some_and(|it| it.is_pending(name)))
        {
            return Err(Refusal::Stale);
        }
        let known = || self.tables.values().filter(|table| table.index_of.is_none()).count();
        let is_full = self.tables.len() >= TABLES_MAX && known() >= TABLES_MAX;
        if is_full || new.partitions.len() > FILLED_PARTITIONS_MAX as usize {
            return Err(Refusal::LimitExceeded);
        }
        new.definition.check().map_err(Refusal::Definition)?;
        let own_backup = |source: &RestoreSource| source.backup.filter(|_| source.owner.is_none());
        if let Some(backup) = new.restore.and_then(own_backup) {
            self.check_restorable(backup)?;
        }
        let joined = new.global.and_then(|global| global.strong.as_ref());
        if joined.is_none() && !self.is_valid_placement(new.partitions) {
            return Err(Refusal::StalePlacement);
        }
        let mut own = LocalSettings::default();
        new.own.iter().try_for_each(|change| own.change(change, new.created_ms))?;
        let id = self.claim_table_id(region, new.forced)?;
        let partitions: Vec<PartitionId> = match joined {
            Some(strong) => self.add_strong_partitions(id, strong),
            None => new.partitions.iter().map(|p| self.add_partition(id, p)).collect(),
        };
        let restore = new.restore.map(|source| Restore::begin(source.clone(), &partitions));
        let definition = new.definition.clone();
        let mut record = TableRecord {
            id,
            name: name.to_owned(),
            status: TableStatus::Creating,
            changing: None,
            created_ms: new.created_ms,
            stream_ms: definition.stream.map(|_| new.created_ms),
            pay_per_request_ms: (definition.billing == BillingMode::PayPerRequest)
                .then_some(new.created_ms),
            ttl_ms: None,
            throughput_raised_ms: None,
            throughput_lowered_ms: None,
            throughput_decreases: 0,
            class_changed_ms: Vec::new(),
            encryption_changed_ms: Vec::new(),
            global: new.global.cloned(),
            definition,
            own,
            partitions,
            splits: BTreeMap::new(),
            indexes: Vec::new(),
            streams: Vec::new(),
            streamless: Vec::new(),
            births_ms: Default::default(),
            index_of: None,
            restore,
            import: None,
            is_closing: false,
            requested_split: None,
            retained: Default::default(),
            predecessor: None,
            succeeded_ms: None,
            trigger_starts: Default::default(),
            failed_sources: Default::default(),
            discards: Default::default(),
            archive_damage: Default::default(),
            sharing: Sharing { revision: new.global.map_or(0, |_| self.followed), request: None },
        };
        record.reconcile_stream(new.created_ms, self.shard_interval_ms);
        self.tables.insert(record.name.clone(), Shared::new(record));
        if let Some((job, source)) =
            job.and_then(|number| self.restore_jobs.get_mut(&number)).zip(new.restore)
        {
            job.created.insert(name.to_owned(), CreatedTable { id, at_ms: source.at_ms });
        }
        Ok(Done::Table(id))
    }

    /// Whether the ranges tile the key space, and every replica is placed on a node that accepts replicas.
    pub(crate) fn is_valid_placement(&self, partitions: &[PartitionPlacement]) -> bool {
        let first = partitions.first().is_some_and(|p| p.range.start.is_empty());
        let last = partitions.last().is_some_and(|p| p.range.end.is_none());
        let adjacent = partitions.windows(2).all(|pair| match pair {
            [left, right] => left.range.end.as_ref() == Some(&right.range.start),
            _ => false,
        });
        first && last && adjacent && partitions.iter().all(|p| self.has_valid_voters(p))
    }

    fn has_valid_voters(&self, placement: &PartitionPlacement) -> bool {
        let distinct: BTreeSet<_> = placement.voters.iter().collect();
        let taken = |id| self.nodes.get(id).is_some_and(|node| node.state.takes_replicas());
        !placement.range.is_empty()
            && distinct.len() == placement.voters.len()
            && distinct.contains(&placement.first_leader)
            && distinct.into_iter().all(taken)
    }

    /// Returns the forced id, or allocates the region's next id. A forced id from this region's range is never
    /// allocated afterwards.
    pub(crate) fn claim_table_id(
        &mut self,
        region: RegionId,
        forced: Option<TableId>,
    ) -> Result<TableId, Refusal> {
        let high = u64::from(region.number) << TABLE_NUMBER_BITS;
        let number = match forced {
            Some(id) if !is_assigned_by(id, region) => return Ok(id),
            Some(id) => number_of(id),
            None => self.next_table,
        };
        if number >> TABLE_NUMBER_BITS != 0 {
            return Err(Refusal::LimitExceeded);
        }
        self.next_table = self.next_table.max(number + 1);
        Ok(TableId(high | number))
    }

    pub(crate) fn add_partition(
        &mut self,
        table: TableId,
        placement: &PartitionPlacement,
    ) -> PartitionId {
        let id = PartitionId(self.next_partition);
        self.next_partition += 1;
        let record = PartitionRecord {
            id,
            table,
            range: placement.range.clone(),
            replicas: Replicas::of(placement.voters.iter().copied()),
            epoch: 1,
            first_leader: Some(placement.first_leader),
            stage: Stage::Active,
            parent: None,
            floor: None,
        };
        self.partitions.insert(id, Shared::new(record));
        id
    }

    pub(crate) fn table_mut(&mut self, id: TableId) -> Result<&mut TableRecord, Refusal> {
        self.tables.by_id_mut(id).map(|table| &mut **table).ok_or(Refusal::TableNotFound)
    }

    fn activate_table(&mut self, id: TableId) -> CommandResult {
        let table = self.table_mut(id)?;
        match table.status {
            TableStatus::Creating | TableStatus::Updating | TableStatus::Active => {
                table.status = TableStatus::Active;
                table.changing = None;
                for index in &mut table.indexes {
                    if index.status == IndexStatus::Updating {
                        index.status = IndexStatus::Active;
                    }
                }
                if let Some(base_table) = table.index_of {
                    self.record_index_created(base_table, id);
                }
                Ok(Done::Table(id))
            }
            TableStatus::Deleting => Err(Refusal::InUse { status: table.status }),
        }
    }

    fn update_table(&mut self, name: &str, change: &TableSettings, at_ms: u64) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Active => {}
            TableStatus::Updating if change.is_allowed_while_updating() => {}
            TableStatus::Creating | TableStatus::Updating | TableStatus::Deleting => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        if table.sharing.request.is_some() {
            // The global record is about to be created from the earlier definition.
            return Err(Refusal::InUse { status: TableStatus::Updating });
        }
        check_index_changes(table, &change.indexes)?;
        let definition = change.applied_to(&table.definition);
        definition.check().map_err(Refusal::Definition)?;
        record_change_times(table, &definition, at_ms);
        if !change.encryption.is_keep() {
            change_history::record_encryption_change(&mut table.encryption_changed_ms, at_ms);
        }
        table.definition = definition;
        table.reconcile_stream(at_ms, self.shard_interval_ms);
        if !change.keeps_table_active() {
            table.status = TableStatus::Updating;
            table.changing = change.changing();
        }
        let id = table.id;
        self.reconcile_indexes(name, at_ms);
        Ok(Done::Table(id))
    }

    pub(crate) fn set_global(
        &mut self,
        id: TableId,
        global: Option<&GlobalSnapshot>,
    ) -> CommandResult {
        let own = self.name.clone();
        let followed = self.followed;
        let table = self.table_mut(id)?;
        table.check_consistency_change(global, &own)?;
        table.global = global.cloned();
        table.sharing.revision = followed;
        if global.is_none() {
            table.become_regional(&own);
        } else if table.replica_status(&own).is_some() {
            table.retained = Default::default();
        }
        if table.replica_status(&own) != Some(ReplicaStatus::Creating) {
            table.failed_sources.clear();
        }
        table.resume_recovery(&own);
        Ok(Done::Table(id))
    }

    pub(crate) fn delete_table(
        &mut self,
        name: &str,
        force: bool,
        backup: Option<LastBackup>,
    ) -> CommandResult {
        let has_conditional_commands = self.has_conditional_commands();
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        match table.status {
            // DynamoDB returns the same response to a repeated DeleteTable.
            TableStatus::Deleting => return Ok(Done::Table(table.id)),
            TableStatus::Active => {}
            TableStatus::Creating | TableStatus::Updating if force => {}
            TableStatus::Creating | TableStatus::Updating => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        if table.strong().is_some() {
            return Err(Refusal::Replicated);
        }
        if table.definition.deletion_protection && !force {
            return Err(Refusal::DeletionProtected);
        }
        // `sharing.request` can be set before the region has applied its first conditional command, so it is checked
        // separately.
        if !force
            && (table.sharing.request.is_some() || has_conditional_commands && table.is_shared())
        {
            return Err(Refusal::InUse { status: TableStatus::Updating });
        }
        table.is_closing = has_conditional_commands && table.serves();
        table.status = TableStatus::Deleting;
        let id = table.id;
        if let Some(backup) = backup {
            self.back_up_deleted(name, backup);
        }
        self.delete_indexes(id);
        Ok(Done::Table(id))
    }

    fn remove_deleted_table(&mut self, id: TableId) -> CommandResult {
        let table = self.table_by_id(id).ok_or(Refusal::TableNotFound)?;
        match table.status {
            TableStatus::Deleting => {}
            TableStatus::Creating | TableStatus::Active | TableStatus::Updating => {
                return Err(Refusal::InUse { status: table.status });
            }
        }
        let base_table = table.index_of;
        let status = table.status;
        if self.has_backup_in_progress(id) {
            return Err(Refusal::InUse { status });
        }
        let index_tables = table.indexes.iter().filter_map(|index| self.table_by_id(index.id));
        let gone = index_tables
            .chain([table])
            .map(|one| (one.name.clone(), Vec::from_iter(one.all_partitions())));
        for (name, partitions) in gone.collect::<Vec<_>>() {
            self.tables.remove(&name);
            partitions.iter().for_each(|id| drop(self.partitions.remove(id)));
        }
        if let Some(base_table) = base_table {
            self.remove_index_record(base_table, id);
        }
        self.backlogs.remove(&id);
        Ok(Done::Table(id))
    }
}

impl TableRecord {
    /// Turns a replica into a regional table, which keeps the settings that applied in its region.
    fn become_regional(&mut self, region: &str) {
        let mut definition = self.definition.in_region(region);
        definition.overrides.clear();
        definition.scaling.clear();
        for index in &mut self.indexes {
            if let Some(kept) = definition.global_index(index.name()) {
                index.definition.clone_from(kept);
            }
        }
        self.definition = definition;
    }
}

/// Records the times of the settings that `after` changes.
pub(crate) fn record_change_times(table: &mut TableRecord, after: &TableDefinition, at_ms: u64) {
    let before = &table.definition;
    if after.stream.is_some() && after.stream != before.stream {
        table.stream_ms = Some(at_ms);
    }
    if after.ttl != before.ttl {
        table.ttl_ms = Some(at_ms);
    }
    if after.billing != before.billing && after.billing == BillingMode::PayPerRequest {
        table.pay_per_request_ms = Some(at_ms);
    }
    let (is_raised, is_lowered) = throughput_changes(before.throughput, after.throughput);
    if is_raised {
        table.throughput_raised_ms = Some(at_ms);
    }
    if after.class != before.class {
        change_history::record_class_change(&mut table.class_changed_ms, at_ms);
    }
    if is_lowered {
        let count = table.throughput_decreases;
        let today = change_history::decreases_today(count, table.throughput_lowered_ms, at_ms);
        table.throughput_decreases = today.saturating_add(1);
        table.throughput_lowered_ms = Some(at_ms);
    }
}
