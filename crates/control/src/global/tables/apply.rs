//! Applies committed commands to the global state: global tables and their replicas.
//!
//! # Invariants
//!
//! - No request removes the last Active replica of a global table.
//! - Each change of a global table raises its version.
//!
//! Tested by `global/tests.rs`.

use crate::global::{
    Command, CommandResult, Done, GlobalState, GlobalTable, Refusal, RegionStatus, Replica,
};
use crate::table::{ReplicaStatus, TableDefinition};
use crate::table_settings::rpo_limit::RpoLimit;
use crate::table_settings::table_route::{RouteRefusal, WriteRegion};
use meridian_base::TableId;
use std::collections::{BTreeMap, BTreeSet};

impl GlobalState {
    /// Applies a command about a global table; other commands change nothing.
    pub(in crate::global) fn apply_to_tables(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Strong { name, table, since_ms, change } => {
                self.change_strong(name, *table, *since_ms, change)
            }
            Command::CreateGlobalTable { name, .. }
            | Command::AddReplica { name, .. }
            | Command::ReplicaActive { name, .. }
            | Command::ReplicaFailed { name, .. }
            | Command::RemoveReplica { name, .. }
            | Command::ReplicaRemoved { name, .. }
            | Command::ReplicaDrained { name, .. }
            | Command::Release { name, .. }
            | Command::SetRpoLimit { name, .. }
                if self.tables.get(name).is_some_and(|table| table.strong.is_some()) =>
            {
                Err(Refusal::Strong)
            }
            Command::CreateGlobalTable { name, table, definition, region, at_ms } => {
                let home = Replica { status: ReplicaStatus::Active, since_ms: *at_ms };
                self.create_global_table(name, *table, definition, region, home)
            }
            Command::AddReplica { name, region, at_ms } => self.add_replica(name, region, *at_ms),
            Command::ReplicaActive { name, region, at_ms } if self.rules().has_takeovers => {
                self.activate_replica(name, region, *at_ms)
            }
            Command::ReplicaActive { name, region, at_ms } => {
                self.finish_replica(name, region, ReplicaStatus::Active, *at_ms)
            }
            Command::ReplicaFailed { name, region, at_ms } => {
                self.finish_replica(name, region, ReplicaStatus::CreationFailed, *at_ms)
            }
            Command::RemoveReplica { name, region, at_ms } if self.is_backfilling(name, region) => {
                self.remove_backfilling_replica(name, region, *at_ms)
            }
            Command::RemoveReplica { name, region, at_ms } => {
                self.remove_replica(name, region, *at_ms)
            }
            Command::ReplicaRemoved { name, region, table, since_ms } => {
                self.record_replica_removed(name, region, table.zip(*since_ms))
            }
            Command::UpdateTableDefinition { name, expected_version, definition } => {
                self.update_definition(name, *expected_version, definition)
            }
            Command::SetRpoLimit { name, table, limit } => self.set_rpo_limit(name, *table, *limit),
            Command::ReplicaDrained { name, region } => self.record_replica_drained(name, region),
            Command::Release { name, region } => self.return_table_to_region(name, region),
            Command::InitCluster { .. }
            | Command::If { .. }
            | Command::Share(_)
            | Command::CopyLifecycle { .. }
            | Command::Operation(_)
            | Command::Drill(_)
            | Command::CompleteMove { .. }
            | Command::ShareReads { .. }
            | Command::RestoreRoute { .. }
            | Command::Settings(_)
            | Command::Deliveries(_)
            | Command::InheritProgress(_)
            | Command::MarkLostAutomatically { .. }
            | Command::ConfirmLoss { .. }
            | Command::SetWitness { .. }
            | Command::Outage(_)
            | Command::BackupPlan(_)
            | Command::Objective { .. }
            | Command::ExtendObjective { .. }
            | Command::Trigger { .. }
            | Command::Refound { .. }
            | Command::AddRegion { .. }
            | Command::RebuildRegion { .. }
            | Command::RetireRegion { .. }
            | Command::SetRegionState { .. }
            | Command::ReportSilence { .. }
            | Command::UpsertNode { .. }
            | Command::ClaimNode { .. }
            | Command::DrainNode { .. }
            | Command::ChangeIdentities(_)
            | Command::RaiseFeatureLevel { .. }
            | Command::ReleaseOldBackups
            | Command::CompleteHandover(_)
            | Command::CancelHandover { .. }
            | Command::StartDrain(_)
            | Command::InterruptDrain { .. }
            | Command::LoseNodeLog { .. }
            | Command::ReturnNode { .. }
            | Command::RemoveNode { .. } => Ok(Done::Changed),
        }
    }

    fn create_global_table(
        &mut self,
        name: &str,
        id: TableId,
        definition: &TableDefinition,
        region: &str,
        home: Replica,
    ) -> CommandResult {
        if !self.regions.contains_key(region) {
            return Err(Refusal::RegionNotFound);
        }
        self.check_not_witness(region)?;
        let named = self.tables.get(name);
        if let Some(known) = named.or_else(|| self.tables.by_id(id)) {
            let same = named.is_some()
                && known.table == id
                && known.replicas.get(region).is_some_and(|r| r.status == ReplicaStatus::Active);
            let exists = Refusal::TableExists { table: known.table };
            return if same { Ok(Done::Version(known.version)) } else { Err(exists) };
        }
        definition.check().map_err(Refusal::Definition)?;
        let table = GlobalTable {
            table: id,
            definition: shared_definition(definition),
            replicas: BTreeMap::from([(region.to_owned(), home)]),
            former_replicas: BTreeSet::new(),
            generations: BTreeMap::new(),
            drained: BTreeSet::new(),
            unfilled: BTreeSet::new(),
            activations: Default::default(),
            version: 1,
            rpo_limit: None,
            strong: None,
            write_region: WriteRegion::default(),
            former_write_regions: Vec::new(),
            read_share: None,
        };
        self.tables.insert(name.to_owned(), table);
        Ok(Done::Version(1))
    }

    fn add_replica(&mut self, name: &str, region: &str, at_ms: u64) -> CommandResult {
        let record = self.regions.get(region).ok_or(Refusal::RegionNotFound)?;
        if !record.status.is_active() {
            return Err(Refusal::IllegalMove { from: record.status.clone() });
        }
        self.check_not_witness(region)?;
        let rules = self.rules();
        let inherited =
            self.tables.get(name).and_then(|it| self.inherited_settings(name, it.table, region));
        let table = self
            .tables
            .get_mut(name)
            .filter(|it| !(rules.removes_deleted_replicas && it.is_deleting()));
        let table = table.ok_or(Refusal::TableNotFound)?;
        if let Some(replica) = table.replicas.get(region) {
            return Err(Refusal::ReplicaInUse { status: replica.status });
        }
        if rules.has_takeovers && table.is_partial() {
            return Err(Refusal::Partial);
        }
        let replica = Replica { status: ReplicaStatus::Creating, since_ms: at_ms };
        table.replicas.insert(region.to_owned(), replica);
        table.former_replicas.remove(region);
        inherited.into_iter().for_each(|it| it.restore_overrides(&mut table.definition, region));
        Ok(table.advance_version())
    }

    pub(in crate::global) fn finish_replica(
        &mut self,
        name: &str,
        region: &str,
        to: ReplicaStatus,
        at_ms: u64,
    ) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        let replica = table.replicas.get_mut(region).ok_or(Refusal::ReplicaNotFound)?;
        match replica.status {
            status if status == to => return Ok(Done::Version(table.version)),
            ReplicaStatus::Creating => {}
            status @ (ReplicaStatus::CreationFailed
            | ReplicaStatus::Active
            | ReplicaStatus::Deleting) => return Err(Refusal::ReplicaInUse { status }),
        }
        *replica = Replica { status: to, since_ms: at_ms };
        Ok(table.advance_version())
    }

    fn remove_replica(&mut self, name: &str, region: &str, at_ms: u64) -> CommandResult {
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        let replica = table.replicas.get(region).ok_or(Refusal::ReplicaNotFound)?;
        if replica.status == ReplicaStatus::Deleting {
            return Ok(Done::Version(table.version));
        }
        let mut others = table.replicas.iter().filter(|(other, _)| *other != region);
        if !others.any(|(_, other)| other.status == ReplicaStatus::Active) {
            return Err(Refusal::LastReplica);
        }
        if table.write_region.is(region) {
            let table = name.to_owned();
            let region = region.to_owned();
            return Err(RouteRefusal::IsWriteRegion { table, region }.into());
        }
        self.settings_copies.withdraw_offer(table.table, region, at_ms);
        let replica = Replica { status: ReplicaStatus::Deleting, since_ms: at_ms };
        table.replicas.insert(region.to_owned(), replica);
        Ok(table.advance_version())
    }

    /// Whether another region that is in service, or evacuated, has a complete replica of a table.
    pub(crate) fn has_other_complete_replica(&self, table: &GlobalTable, leaving: &str) -> bool {
        table.replicas.iter().any(|(name, replica)| {
            let status = self.regions.get(name).map(|region| &region.status);
            name != leaving
                && replica.status == ReplicaStatus::Active
                && !matches!(status, None | Some(RegionStatus::Lost | RegionStatus::Recovering))
        })
    }

    fn record_replica_drained(&mut self, name: &str, region: &str) -> CommandResult {
        if !self.has_other_complete_replica(
            self.tables.get(name).ok_or(Refusal::TableNotFound)?,
            region,
        ) {
            return Err(Refusal::LastReplica);
        }
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        match table.status_in(region).ok_or(Refusal::ReplicaNotFound)? {
            ReplicaStatus::Deleting => table.drained.insert(region.to_owned()),
            status => return Err(Refusal::ReplicaInUse { status }),
        };
        Ok(table.advance_version())
    }

    /// The command that reports a region's replica of a table as deleted.
    pub fn replica_removal_command(&self, name: &str, region: &str) -> Command {
        let known = self.tables.get(name);
        let replica = known.and_then(|known| known.replicas.get(region));
        let table = known.map(|known| known.table);
        let since_ms = replica.map(|one| one.since_ms);
        Command::ReplicaRemoved {
            name: name.to_owned(),
            region: region.to_owned(),
            table,
            since_ms,
        }
    }

    /// `id` is the table's id and the time of the replica's status, as the proposer saw them.
    fn record_replica_removed(
        &mut self,
        name: &str,
        region: &str,
        id: Option<(TableId, u64)>,
    ) -> CommandResult {
        let rules = self.rules();
        let table =
            self.tables.get_mut(name).filter(|known| id.is_none_or(|id| id.0 == known.table));
        let table = table.ok_or(Refusal::TableNotFound)?;
        let replica =
            table.replicas.get(region).filter(|one| id.is_none_or(|id| id.1 == one.since_ms));
        let status = replica.ok_or(Refusal::ReplicaNotFound)?.status;
        match status {
            ReplicaStatus::Deleting => {}
            ReplicaStatus::Active if rules.removes_deleted_replicas && id.is_some() => {}
            ReplicaStatus::Creating | ReplicaStatus::CreationFailed | ReplicaStatus::Active => {
                return Err(Refusal::ReplicaInUse { status });
            }
        }
        table.replicas.remove(region);
        table.drained.remove(region);
        table.unfilled.remove(region);
        if rules.removes_deleted_replicas && !rules.has_fencing {
            table.former_replicas.insert(region.to_owned());
        }
        table.definition.drop_replica(region);
        let is_discarding = if status == ReplicaStatus::Active && rules.has_takeovers {
            table.keep_undrained_replicas();
            table.is_deleting()
        } else if status == ReplicaStatus::Active && rules.has_fencing {
            table.keep_last_copies();
            table.is_deleting()
        } else if status == ReplicaStatus::Active {
            table.discard_replicas_without_source()
        } else {
            rules.removes_deleted_replicas && table.is_deleting()
        };
        // Without the record, the last replica would stay as a regional table.
        if table.replicas.len() > 1 || is_discarding || rules.has_takeovers && table.is_partial() {
            return Ok(table.advance_version());
        }
        self.tables.remove(name);
        Ok(Done::Changed)
    }

    fn update_definition(
        &mut self,
        name: &str,
        expected_version: u64,
        definition: &TableDefinition,
    ) -> CommandResult {
        let allows_ttl = self.rules().has_ordinary_strong_tables;
        let table = self.tables.get_mut(name).ok_or(Refusal::TableNotFound)?;
        if table.version != expected_version {
            return Err(Refusal::StaleVersion { current: table.version });
        }
        if table.strong.is_some() && definition.ttl.is_some() && !allows_ttl {
            return Err(Refusal::Strong);
        }
        if table.definition.key != definition.key {
            return Err(Refusal::KeysChanged);
        }
        definition.check().map_err(Refusal::Definition)?;
        table.definition = shared_definition(definition);
        Ok(table.advance_version())
    }

    fn set_rpo_limit(&mut self, name: &str, id: TableId, limit: Option<RpoLimit>) -> CommandResult {
        let table = self.tables.get_mut(name).filter(|known| known.table == id);
        let table = table.ok_or(Refusal::TableNotFound)?;
        if table.rpo_limit == limit {
            return Ok(Done::Version(table.version));
        }
        table.rpo_limit = limit;
        Ok(table.advance_version())
    }
}

impl GlobalTable {
    pub(in crate::global) fn has_replica(&self, status: ReplicaStatus) -> bool {
        self.replicas.values().any(|replica| replica.status == status)
    }

    /// Whether the table has replicas, all of which are being deleted.
    pub(crate) fn is_deleting(&self) -> bool {
        !self.replicas.is_empty()
            && self.replicas.values().all(|replica| replica.status == ReplicaStatus::Deleting)
    }

    pub(in crate::global) fn advance_version(&mut self) -> Done {
        self.version += 1;
        Done::Version(self.version)
    }
}

/// The part of a definition that all replicas share.
pub(in crate::global) fn shared_definition(definition: &TableDefinition) -> TableDefinition {
    TableDefinition { deletion_protection: false, ..definition.clone() }
}
