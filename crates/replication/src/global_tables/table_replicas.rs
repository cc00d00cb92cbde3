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
use meridian_control::global::{Command as GlobalCommand, GlobalTable};
use meridian_control::region::{Refusal, TableRecord};
use meridian_control::table::{ReplicaStatus, StreamView, TableStatus};
use meridian_replica::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use meridian_replica::messages::regions::{
    LeaderStatus, RegionsAnswer, RegionsRequest, TableThere,
};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a node of another region may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a region that had a replica may take to be forgotten, and the polling interval.
const FORGET_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The regions but one whose replicas of a table stay.
fn staying_without<'t>(
    table: &'t GlobalTable,
    region: &'t str,
) -> impl Iterator<Item = &'t String> {
    let stays = |status| matches!(status, ReplicaStatus::Creating | ReplicaStatus::Active);
    let others = table.replicas.iter().filter(move |(name, _)| *name != region);
    others.filter(move |(_, other)| stays(other.status)).map(|(name, _)| name)
}

impl Replication {
    /// Has replicas come and go.
    #[boxed]
    pub async fn change_replicas(
        &self,
        name: &str,
        changes: Vec<ReplicaChange>,
    ) -> Result<(), ChangeError> {
        let table = self.record(name)?;
        self.check_not_strong(name, &table)?;
        let at_ms = self.options.clock.now_ms();
        for change in &changes {
            self.check_there(name, table.id, change).await?;
        }
        // The name may belong to another table, which must not get the new replica. The global group refuses then.
        let global = self.control.global_state();
        let known = global.tables().get(name).map(|known| known.table);
        let adds = changes.iter().any(|change| matches!(change, ReplicaChange::Create(_)));
        let mut commands = Vec::new();
        if known.is_none_or(|known| adds && known != table.id) {
            // Replicas come with a stream (AWS), from the first one on.
            let mut definition = table.definition.clone();
            definition.stream.get_or_insert(StreamView::NewAndOldImages);
            commands.push(GlobalCommand::CreateGlobalTable {
                name: name.to_owned(),
                table: table.id,
                definition,
                region: self.options.region.clone(),
                at_ms,
            });
            let route = table.retainable_route();
            if !route.is_empty() && global.feature_level().allows(Feature::RetainedRoutes) {
                let (name, region) = (name.to_owned(), self.options.region.clone());
                commands.push(GlobalCommand::RestoreRoute { name, region, route });
            }
        }
        let is_first = !commands.is_empty();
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
            self.share(&table, commands).await
        } else {
            self.change_record(&table, commands).await
        }
    }

    /// Deletes this region's table. If other regions keep it, that happens once they have its writes.
    #[boxed]
    pub async fn delete_table(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let name = &table.name;
        self.check_not_strong(name, table)?;
        self.confirm_replicas(name, table.id).await?;
        let global = self.control.global_state();
        let is_global = global.table_by_id(table.id).is_some();
        if is_global && table.definition.deletion_protection {
            return Err(Refusal::DeletionProtected.into());
        }
        // A release would make a partial replica serve until it is deleted.
        let is_partial = global.table_by_id(table.id).is_some_and(GlobalTable::is_partial);
        if self.has_replicas(name, table.id) || is_partial {
            return self.leave_replicas(table).await;
        }
        if self.is_awaited(name, table.id) {
            return Err(Refusal::InUse { status: TableStatus::Updating }.into());
        }
        if self.is_fenced() {
            self.release(table).await?;
        } else {
            self.forget_failed_replicas(name, table.id).await?;
        }
        self.delete_regional(table).await
    }

    /// Whether other regions have replicas of this region's table, or are getting them.
    fn has_replicas(&self, name: &str, table: TableId) -> bool {
        let global = self.control.global_state();
        let known = global.tables().get(name).filter(|known| known.table == table);
        let own = &self.options.region;
        known.is_some_and(|known| {
            known.replicas.contains_key(own) && staying_without(known, own).next().is_some()
        })
    }

    /// Waits until this node's global state shows the replicas of a table that the region knows of. A deletion that
    /// overlooked one would not hand over the last writes.
    async fn confirm_replicas(&self, name: &str, table: TableId) -> Result<(), ChangeError> {
        let unavailable = || BackendError::Unavailable { maybe_applied: false };
        let state = self.region_as_of_now().await.ok_or_else(unavailable)?;
        let shown = state.table_by_id(table).and_then(|table| table.global.as_ref());
        // The global group records a table just before it adds the first replica, which may still be uncommitted.
        let may_have_replicas = shown.is_some_and(|shown| shown.replicas.len() > 1)
            || self.control.global_state().table_by_id(table).is_some();
        if may_have_replicas && !self.has_replicas(name, table) && !self.confirm_global().await {
            return Err(unavailable().into());
        }
        Ok(())
    }

    /// Whether a region that serves still has to hand over what was written in its replica, which is being
    /// taken away.
    fn is_awaited(&self, name: &str, table: TableId) -> bool {
        let global = self.control.global_state();
        let known = global.tables().get(name).filter(|known| known.table == table);
        known.into_iter().flat_map(|known| &known.replicas).any(|(region, replica)| {
            let record = global.regions().get(region);
            *region != self.options.region
                && replica.status == ReplicaStatus::Deleting
                && record.is_some_and(|record| record.takes_traffic())
        })
    }

    /// Refuses to take a replica away while a region that has to get what was written there is silent.
    fn check_heirs(&self, name: &str, leaving: &str) -> Result<(), ChangeError> {
        let global = self.control.global_state();
        let Some(table) = global.tables().get(name) else { return Ok(()) };
        let mut heirs = staying_without(table, leaving);
        let silent = heirs.find(|region| !self.region_answers(region));
        silent.map_or(Ok(()), |region| Err(ChangeError::SilentThere(region.clone())))
    }

    /// Refuses to remove a replica whose writes cannot reach the remaining ones because of a pause.
    fn check_not_paused(&self, name: &str, leaving: &str) -> Result<(), ChangeError> {
        let global = self.control.global_state();
        let table = global.tables().get(name).filter(|table| table.replicas.contains_key(leaving));
        let mut heirs = table.into_iter().flat_map(|table| staying_without(table, leaving));
        let pause = heirs.find_map(|heir| self.regions.pauses.between(name, [leaving, heir]));
        pause.map_or(Ok(()), |pause| Err(ChangeError::ReplicationPaused(pause.to_string())))
    }

    /// Lets go of replicas that were never made, so that the name can have others later.
    async fn forget_failed_replicas(&self, name: &str, table: TableId) -> Result<(), ChangeError> {
        let global = self.control.global_state();
        let Some(known) = global.tables().get(name).filter(|known| known.table == table) else {
            return Ok(());
        };
        let is_failed = |one: &global::Replica| one.status == ReplicaStatus::CreationFailed;
        for (region, _) in known.replicas.iter().filter(|(_, one)| is_failed(one)) {
            let (name, region) = (name.to_owned(), region.clone());
            let at_ms = self.options.clock.now_ms();
            self.change_globally(&GlobalCommand::RemoveReplica { name, region, at_ms }).await?;
        }
        Ok(())
    }

    /// Begins to take this region's replica away: it is deleted when the others have what was written
    /// here.
    async fn leave_replicas(&self, table: &TableRecord) -> Result<(), ChangeError> {
        let name = &table.name;
        self.check_not_paused(name, &self.options.region)?;
        self.check_heirs(name, &self.options.region)?;
        let (region, at_ms) = (self.options.region.clone(), self.options.clock.now_ms());
        let command = GlobalCommand::RemoveReplica { name: name.to_owned(), region, at_ms };
        match self.change_record(table, vec![command]).await {
            // The other replicas are still being added or removed.
            Err(ChangeError::Global(global::Refusal::LastReplica)) => {
                Err(Refusal::InUse { status: TableStatus::Updating }.into())
            }
            done => done,
        }
    }

    /// Refuses a replica that its region cannot make or must not lose.
    pub(super) async fn check_there(
        &self,
        name: &str,
        table: TableId,
        change: &ReplicaChange,
    ) -> Result<(), ChangeError> {
        let (ReplicaChange::Create(region) | ReplicaChange::Delete(region)) = change;
        match change {
            ReplicaChange::Create(_) => self.await_forgotten(name, table, region).await?,
            ReplicaChange::Delete(_) => self.check_not_paused(name, region)?,
        }
        let there = match self.table_there(region, name).await {
            Ok(Some(there)) => there,
            Ok(None) => return Ok(()),
            Err(error) => {
                // What is lost cannot be asked, and is let go of.
                let global = self.control.global_state();
                let serves = global.regions().get(region).is_some_and(|r| r.takes_traffic());
                return match serves {
                    true if self.region_answers(region) => Err(error.into()),
                    true => Err(ChangeError::SilentThere(region.clone())),
                    false => Ok(()),
                };
            }
        };
        match change {
            ReplicaChange::Create(_) => {
                Err(global::Refusal::TableExists { table: TableId(there.table) }.into())
            }
            ReplicaChange::Delete(_) if there.table == table.0 && there.is_protected => {
                Err(ChangeError::ProtectedThere(region.clone()))
            }
            ReplicaChange::Delete(_) => self.check_heirs(name, region),
        }
    }

    /// Waits until no partition remembers how far it got towards a region that had a replica before: it
    /// would go on from there, and the new replica would lack what was sent to the old one.
    async fn await_forgotten(
        &self,
        name: &str,
        table: TableId,
        region: &str,
    ) -> Result<(), ChangeError> {
        if self.await_global_quorum().await?.is_fenced() {
            // The cursors of an earlier generation are never used.
            return Ok(());
        }
        let deadline = rt::now() + FORGET_TIMEOUT;
        loop {
            let global = self.control.global_state();
            let Some(record) = global.regions().get(region) else { return Ok(()) };
            // With its last replica but one a table was global no more.
            let own = BTreeSet::from([self.options.region.clone()]);
            let shared = global.tables().get(name);
            let mut members = shared.map_or(own, |table| table.replicas.keys().cloned().collect());
            members.remove(region);
            // A member that does not respond may have missed the removal, but has no cursor for a first replica.
            let is_former = shared.is_some_and(|it| {
                it.former_replicas.contains(region) || it.replicas.contains_key(region)
            });
            if is_former && let Some(silent) = members.iter().find(|it| !self.region_answers(it)) {
                return Err(ChangeError::SilentThere(silent.clone()));
            }
            let standings = members.iter().map(|member| async move {
                match is_former {
                    true => self.confirmed_standing_of(member).await,
                    false => Some(self.standing_in(member, table..=table).await),
                }
            });
            let standings = join_all(standings).await;
            // A new global record starts without former replicas, so no cursor may precede it.
            let remembers = |told: &LeaderStatus| {
                let mut numbers = told.acked.keys().chain(&told.backfilling);
                numbers.any(|number| shared.is_none() || *number == record.id.number)
            };
            // Of a partition without a leader nobody knows.
            let is_forgotten = |status: &RegionReplicationStatus| {
                let all = status.partitions.iter().chain(&status.retired);
                all.filter(|(_, of)| **of == table).all(|(id, _)| {
                    // The pending children of a sealed partition are not listed yet.
                    let hides_children =
                        |told: &LeaderStatus| told.is_sealed && !status.retired.contains_key(id);
                    status.led.get(id).is_some_and(|told| !remembers(told) && !hides_children(told))
                })
            };
            if standings.iter().all(|status| status.as_ref().is_some_and(is_forgotten)) {
                return Ok(());
            }
            if rt::now() >= deadline {
                return Err(Refusal::InUse { status: TableStatus::Updating }.into());
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    /// The table with this name in another region, as one of its nodes reports it. Also `None` if
    /// only nodes of release 0.1.0 respond, because they do not support the request.
    pub(crate) async fn table_there(
        &self,
        region: &str,
        name: &str,
    ) -> Result<Option<TableThere>, BackendError> {
        if region == self.options.region {
            return self.table_here(name).await;
        }
        let global = self.control.global_state();
        let request = RegionsRequest::Table { name: name.to_owned() };
        let message = Bytes::from(encode(&ControlRequest::Regions(request)));
        let mut answer = Err(BackendError::Unavailable { maybe_applied: false });
        for (node, _) in global.nodes_of(region).filter(|(id, _)| self.peers.link(*id).connected) {
            match self.peers.call(node, Kind::Control, message.clone(), REQUEST_TIMEOUT).await {
                Ok(bytes) => {
                    if let Ok(ControlAnswer::Regions(RegionsAnswer::Table(there))) = decode(&bytes)
                    {
                        return Ok(there);
                    }
                }
                // A later release refuses calls while it is starting, which says nothing about its tables.
                Err(CallError::Refused(_)) if self.peers.protocol(node) == Some(1) => {
                    answer = Ok(None)
                }
                Err(CallError::Refused(_) | CallError::NotSent | CallError::Unknown) => {}
            }
        }
        answer
    }

    pub(crate) async fn table_here(&self, name: &str) -> Result<Option<TableThere>, BackendError> {
        let mut state = self.control.region_state();
        if !state.tables().contains_key(name) {
            // A node that lags or has lost its disk must not deny a table.
            state = self
                .region_as_of_now()
                .await
                .ok_or(BackendError::Unavailable { maybe_applied: false })?;
        }
        Ok(state.tables().get(name).map(|table| TableThere {
            table: table.id.0,
            is_protected: table.definition.deletion_protection,
            created_ms: Some(table.created_ms),
            is_restored: table.restore.is_some(),
        }))
    }
}
