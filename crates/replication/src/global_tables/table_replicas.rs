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
use bytes::Bytes;
use meridian_api::backend::{BackendError, ChangeError, ReplicaChange};
use meridian_base::{TableId, boxed};
use meridian_control::global;
use meridian_control::global::{Command as GlobalCommand, GlobalTable, SettingsCommand};
use meridian_control::region::{Refusal, TableRecord};
use meridian_control::regional_settings::RegionalSettings;
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_replica::messages::control::{ControlRequest, ControlResponse, decode, encode};
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse, RemoteTable};
use meridian_transport::Kind;
use std::time::Duration;

/// How long a node of another region may take to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Adds a replica that has these settings from its creation on.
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
            if !route.is_empty() {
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
        self.remove_global_record(table).await?;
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
                // The checks below and the caller need the current global state.
                self.await_global_quorum().await?;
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

    /// The table with this name in another region, as one of its nodes reports it.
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
        for (node, _) in
            global.nodes_of(region).filter(|(id, _)| self.node.peers.link(*id).connected)
        {
            let call = self.node.peers.call(node, Kind::Control, message.clone(), REQUEST_TIMEOUT);
            if let Ok(bytes) = call.await
                && let Ok(ControlResponse::Regions(RegionsResponse::Table(remote))) = decode(&bytes)
            {
                return Ok(remote);
            }
        }
        Err(BackendError::Unavailable { maybe_applied: false })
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
