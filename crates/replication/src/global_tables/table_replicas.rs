//! Adds and removes replicas of global tables at the request of this region's clients.
//!
//! # Invariants
//!
//! - Every removal follows the same steps: the global group marks the replica Deleting, its region
//!   stops writing, the other regions receive the remaining changes, and only then is the replica
//!   deleted (`replicas.rs`).
//!
//! Tested by `cluster_tests/membership/members.rs`.

use crate::context::Replication;
use crate::replication_status::RegionReplicationStatus;
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_api::backend::{BackendError, ChangeError, ReplicaChange};
use meridian_base::{TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::global;
use meridian_control::global::{Command as GlobalCommand, GlobalTable, SettingsCommand};
use meridian_control::region::{Refusal, TableRecord};
use meridian_control::regional_settings::RegionalSettings;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_replica::messages::regions::{
    LeaderStatus, RegionsRequest, RegionsResponse, RemoteTable,
};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node of another region may take to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the partitions may take to drop their cursors for a former replica.
const FORGET_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The regions other than `region` whose replicas of a table are Creating or Active.
fn remaining_regions<'t>(
    table: &'t GlobalTable,
    region: &'t str,
) -> impl Iterator<Item = &'t String> {
    let remains = |status| matches!(status, ReplicaStatus::Creating | ReplicaStatus::Active);
    let others = table.replicas.iter().filter(move |(name, _)| *name != region);
    others.filter(move |(_, other)| remains(other.status)).map(|(name, _)| name)
}

impl Replication {
    /// Adds and removes replicas of a table.
    #[boxed]
    pub async fn change_replicas(
        &self,
        name: &str,
        changes: Vec<ReplicaChange>,
    ) -> Result<(), ChangeError> {
        let table = self.node.record(name)?;
        self.change_replicas_with_offer(&table, changes, None).await
    }

    /// Adds a replica that has these settings from its creation on. Requires `Feature::Protection`.
    #[boxed]
    pub async fn add_replica_with_settings(
        &self,
        table: &TableRecord,
        region: &str,
        settings: RegionalSettings,
    ) -> Result<(), ChangeError> {
        let changes = vec![ReplicaChange::Create(region.to_owned())];
        let settings = Box::new(settings);
        let offer = SettingsCommand::Offer { table: table.id, region: region.to_owned(), settings };
        self.change_replicas_with_offer(table, changes, Some(offer)).await
    }

    /// The offer takes effect atomically with the changes.
    async fn change_replicas_with_offer(
        &self,
        table: &TableRecord,
        changes: Vec<ReplicaChange>,
        offer: Option<SettingsCommand>,
    ) -> Result<(), ChangeError> {
        let name = table.name.as_str();
        self.check_not_strong(name, table)?;
        let at_ms = self.node.options.clock.now_ms();
        for change in &changes {
            self.check_remote_replica(name, table.id, change).await?;
        }
        // The name may belong to another table, which must not get the new replica. The global group refuses then.
        let global = self.node.control.global_state();
        let known = global.tables().get(name).map(|known| known.table);
        let adds = changes.iter().any(|change| matches!(change, ReplicaChange::Create(_)));
        let mut commands = Vec::new();
        if known.is_none_or(|known| adds && known != table.id) {
            commands.push(GlobalCommand::CreateGlobalTable {
                name: name.to_owned(),
                table: table.id,
                definition: table.definition_to_share(),
                region: self.node.options.region.clone(),
                at_ms,
            });
            let route = table.retainable_route();
            if !route.is_empty() && global.feature_level().allows(Feature::RetainedRoutes) {
                let name = name.to_owned();
                let region = self.node.options.region.clone();
                commands.push(GlobalCommand::RestoreRoute { name, region, route });
            }
        }
        let is_first = !commands.is_empty();
        commands.extend(offer.map(GlobalCommand::Settings));
        commands.extend(changes.into_iter().map(|change| {
            let name = name.to_owned();
            match change {
                ReplicaChange::Create(region) => GlobalCommand::AddReplica { name, region, at_ms },
                ReplicaChange::Delete(region) => {
                    GlobalCommand::RemoveReplica { name, region, at_ms }
                }
            }
        }));
        if is_first {
            self.make_global(&[table], |_| commands.clone()).await
        } else {
            self.change_record(table, commands).await
        }
    }

    /// Deletes this region's table. If other regions keep the table, the deletion waits until they have its writes.
    #[boxed]
    pub async fn delete_table(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let name = &table.name;
        self.check_not_strong(name, table)?;
        self.confirm_replicas(name, table.id).await?;
        let global = self.node.control.global_state();
        let is_global = global.table_by_id(table.id).is_some();
        if is_global && table.definition.deletion_protection {
            return Err(Refusal::DeletionProtected.into());
        }
        // Making the table regional again would let a partial replica serve until it is deleted.
        let is_partial = global.table_by_id(table.id).is_some_and(GlobalTable::is_partial);
        if self.has_replicas(name, table.id) || is_partial {
            return self.remove_local_replica(table).await;
        }
        if self.must_receive_pending_writes(name, table.id) {
            return Err(Refusal::InUse { status: TableStatus::Updating }.into());
        }
        if self.node.has_conditional_commands() {
            self.remove_global_record(table).await?;
        } else {
            self.forget_failed_replicas(name, table.id).await?;
        }
        self.node.delete_regional(table).await
    }

    /// Whether other regions have Creating or Active replicas of this region's table.
    fn has_replicas(&self, name: &str, table: TableId) -> bool {
        let global = self.node.control.global_state();
        let known = global.tables().get(name).filter(|known| known.table == table);
        let own = &self.node.options.region;
        known.is_some_and(|known| {
            known.replicas.contains_key(own) && remaining_regions(known, own).next().is_some()
        })
    }

    /// Waits until this node's global state has the replicas of a table that the region's catalog lists. A deletion
    /// that overlooked a replica would not deliver the last writes to it.
    async fn confirm_replicas(&self, name: &str, table: TableId) -> Result<(), ChangeError> {
        let unavailable = || BackendError::Unavailable { maybe_applied: false };
        let state = self.node.confirmed_region_state().await.ok_or_else(unavailable)?;
        let catalog_entry = state.table_by_id(table).and_then(|table| table.global.as_ref());
        // The global group records a table just before it adds the first replica, which may still be uncommitted.
        let may_have_replicas = catalog_entry
            .is_some_and(|catalog_entry| catalog_entry.replicas.len() > 1)
            || self.node.control.global_state().table_by_id(table).is_some();
        if may_have_replicas && !self.has_replicas(name, table) && !self.confirm_global().await {
            return Err(unavailable().into());
        }
        Ok(())
    }

    /// Whether another serving region is removing its replica, and must still deliver its writes to this region.
    fn must_receive_pending_writes(&self, name: &str, table: TableId) -> bool {
        let global = self.node.control.global_state();
        let known = global.tables().get(name).filter(|known| known.table == table);
        known.into_iter().flat_map(|known| &known.replicas).any(|(region, replica)| {
            let record = global.regions().get(region);
            *region != self.node.options.region
                && replica.status == ReplicaStatus::Deleting
                && record.is_some_and(|record| record.takes_traffic())
        })
    }

    /// Refuses to remove a replica while a region that must receive its writes does not respond.
    fn check_recipients_respond(&self, name: &str, leaving: &str) -> Result<(), ChangeError> {
        let global = self.node.control.global_state();
        let Some(table) = global.tables().get(name) else { return Ok(()) };
        let mut recipients = remaining_regions(table, leaving);
        let silent = recipients.find(|region| !self.node.is_region_alive(region));
        silent.map_or(Ok(()), |region| Err(ChangeError::ReplicaUnreachable(region.clone())))
    }

    /// Refuses to remove a replica whose writes cannot reach the remaining ones because of a pause.
    fn check_not_paused(&self, name: &str, leaving: &str) -> Result<(), ChangeError> {
        let global = self.node.control.global_state();
        let table = global.tables().get(name).filter(|table| table.replicas.contains_key(leaving));
        let mut recipients = table.into_iter().flat_map(|table| remaining_regions(table, leaving));
        let pause = recipients
            .find_map(|recipient| self.regions.pauses.pause_between(name, [leaving, recipient]));
        pause.map_or(Ok(()), |pause| Err(ChangeError::ReplicationPaused(pause.to_string())))
    }

    /// Removes the replicas whose creation failed, so that a later table of the same name can have replicas.
    async fn forget_failed_replicas(&self, name: &str, table: TableId) -> Result<(), ChangeError> {
        let global = self.node.control.global_state();
        let Some(known) = global.tables().get(name).filter(|known| known.table == table) else {
            return Ok(());
        };
        let is_failed = |one: &global::Replica| one.status == ReplicaStatus::CreationFailed;
        for (region, _) in known.replicas.iter().filter(|(_, one)| is_failed(one)) {
            let name = name.to_owned();
            let region = region.clone();
            let at_ms = self.node.options.clock.now_ms();
            self.node
                .change_globally(&GlobalCommand::RemoveReplica { name, region, at_ms })
                .await?;
        }
        Ok(())
    }

    /// Begins the removal of this region's replica, which is deleted once the other regions have its writes.
    async fn remove_local_replica(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let name = &table.name;
        self.check_not_paused(name, &self.node.options.region)?;
        self.check_recipients_respond(name, &self.node.options.region)?;
        let region = self.node.options.region.clone();
        let at_ms = self.node.options.clock.now_ms();
        let command = GlobalCommand::RemoveReplica { name: name.to_owned(), region, at_ms };
        match self.change_record(table, vec![command]).await {
            // The other replicas are still being added or removed.
            Err(ChangeError::Global(global::Refusal::LastReplica)) => {
                Err(Refusal::InUse { status: TableStatus::Updating }.into())
            }
            done => done,
        }
    }

    /// Refuses to add a replica that its region cannot create, or to remove one that must stay.
    pub(super) async fn check_remote_replica(
        &self,
        name: &str,
        table: TableId,
        change: &ReplicaChange,
    ) -> Result<(), ChangeError> {
        let (ReplicaChange::Create(region) | ReplicaChange::Delete(region)) = change;
        match change {
            ReplicaChange::Create(_) => {
                self.await_former_replica_forgotten(name, table, region).await?
            }
            ReplicaChange::Delete(_) => self.check_not_paused(name, region)?,
        }
        let remote = match self.remote_table(region, name).await {
            Ok(Some(remote)) => remote,
            Ok(None) => return Ok(()),
            Err(error) => {
                // A region that is out of service cannot be queried, so its check is skipped.
                let global = self.node.control.global_state();
                let serves = global.regions().get(region).is_some_and(|r| r.takes_traffic());
                return match serves {
                    true if self.node.is_region_alive(region) => Err(error.into()),
                    true => Err(ChangeError::ReplicaUnreachable(region.clone())),
                    false => Ok(()),
                };
            }
        };
        match change {
            ReplicaChange::Create(_) => {
                Err(global::Refusal::TableExists { table: TableId(remote.table) }.into())
            }
            ReplicaChange::Delete(_) if remote.table == table.0 && remote.is_protected => {
                Err(ChangeError::ReplicaDeletionProtected(region.clone()))
            }
            ReplicaChange::Delete(_) => self.check_recipients_respond(name, region),
        }
    }

    /// Waits until no partition has a cursor for a former replica in `region`. Replication would resume from that
    /// cursor, and the new replica would lack the changes that were sent to the former one.
    async fn await_former_replica_forgotten(
        &self,
        name: &str,
        table: TableId,
        region: &str,
    ) -> Result<(), ChangeError> {
        if self.await_global_quorum().await?.has_conditional_commands() {
            // The cursors of an earlier generation are never used.
            return Ok(());
        }
        self.await_dropped_cursors(name, table, region).await
    }

    /// The procedure below `Feature::Fencing`, where replicas have no generations.
    async fn await_dropped_cursors(
        &self,
        name: &str,
        table: TableId,
        region: &str,
    ) -> Result<(), ChangeError> {
        let deadline = rt::now() + FORGET_TIMEOUT;
        loop {
            let global = self.node.control.global_state();
            let Some(record) = global.regions().get(region) else { return Ok(()) };
            // A table with only one replica is regional, and has no global record.
            let own = BTreeSet::from([self.node.options.region.clone()]);
            let shared = global.tables().get(name);
            let mut members = shared.map_or(own, |table| table.replicas.keys().cloned().collect());
            members.remove(region);
            // An unreachable region may still hold a cursor, but only if `region` had a replica before.
            let is_former = shared.is_some_and(|it| {
                it.former_replicas.contains(region) || it.replicas.contains_key(region)
            });
            if is_former
                && let Some(silent) = members.iter().find(|it| !self.node.is_region_alive(it))
            {
                return Err(ChangeError::ReplicaUnreachable(silent.clone()));
            }
            let statuses = members.iter().map(|member| async move {
                match is_former {
                    true => self.confirmed_status_of_region(member).await,
                    false => Some(self.status_of_tables(member, table..=table).await),
                }
            });
            let statuses = join_all(statuses).await;
            // A new global record starts without former replicas, so no cursor may precede it.
            let has_cursor = |leader: &LeaderStatus| {
                let mut numbers = leader.acked.keys().chain(&leader.backfilling);
                numbers.any(|number| shared.is_none() || *number == record.id.number)
            };
            // A partition without a leader may still have a cursor.
            let is_forgotten = |status: &RegionReplicationStatus| {
                let all = status.partitions.iter().chain(&status.retired);
                all.filter(|(_, of)| **of == table).all(|(id, _)| {
                    // The pending children of a sealed partition are not listed yet.
                    let hides_children = |leader: &LeaderStatus| {
                        leader.is_sealed && !status.retired.contains_key(id)
                    };
                    status
                        .led
                        .get(id)
                        .is_some_and(|leader| !has_cursor(leader) && !hides_children(leader))
                })
            };
            if statuses.iter().all(|status| status.as_ref().is_some_and(is_forgotten)) {
                return Ok(());
            }
            if rt::now() >= deadline {
                return Err(Refusal::InUse { status: TableStatus::Updating }.into());
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// The table with this name in another region, as one of its nodes reports it. Also `None` if only nodes of release
    /// 0.1.0 respond, because they do not support the request.
    pub(crate) async fn remote_table(
        &self,
        region: &str,
        name: &str,
    ) -> Result<Option<RemoteTable>, BackendError> {
        if region == self.node.options.region {
            return self.local_table(name).await;
        }
        let global = self.node.control.global_state();
        let request = RegionsRequest::Table { name: name.to_owned() };
        let message = Bytes::from(encode(&ControlRequest::Regions(request)));
        let mut response = Err(BackendError::Unavailable { maybe_applied: false });
        for (node, _) in
            global.nodes_of(region).filter(|(id, _)| self.node.peers.link(*id).connected)
        {
            match self.node.peers.call(node, Kind::Control, message.clone(), REQUEST_TIMEOUT).await
            {
                Ok(bytes) => {
                    if let Ok(ControlResponse::Regions(RegionsResponse::Table(remote))) =
                        decode(&bytes)
                    {
                        return Ok(remote);
                    }
                }
                // A later release refuses calls while it is starting, which says nothing about its tables.
                Err(CallError::Refused(_)) if self.node.peers.protocol(node) == Some(1) => {
                    response = Ok(None)
                }
                Err(CallError::Refused(_) | CallError::NotSent | CallError::Unknown) => {}
            }
        }
        response
    }

    pub(crate) async fn local_table(
        &self,
        name: &str,
    ) -> Result<Option<RemoteTable>, BackendError> {
        let mut state = self.node.control.region_state();
        if !state.tables().contains_key(name) {
            // A node that lags or has lost its disk must not report that the table does not exist.
            state = self
                .node
                .confirmed_region_state()
                .await
                .ok_or(BackendError::Unavailable { maybe_applied: false })?;
        }
        Ok(state.tables().get(name).map(|table| RemoteTable {
            table: table.id.0,
            is_protected: table.definition.deletion_protection,
            created_ms: Some(table.created_ms),
            is_restored: table.restore.is_some(),
        }))
    }
}
