//! Creates, backfills and deletes this region's replicas of global tables. It runs on the region's
//! leader.
//!
//! # Invariants
//!
//! - Nothing is created or deleted, and no RPO limit is changed, based on a global state that was not confirmed as
//!   current.
//! - A replica is reported as removed only on a region state that was confirmed after the global state.
//! - A command that changes or deletes a table is proposed only in the term in which it was planned.

use crate::context::Replication;
use crate::failover::evacuate::frozen_partition;
use meridian_base::{TableId, boxed};
use meridian_control::global::{Command as GlobalCommand, GlobalState, RegionStatus};
use meridian_control::planner::{Proofs, ReplicaStep, Ripe, replica_steps};
use meridian_control::region::{Command, RegionState};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_geo::{ReceivedTimestamps, evacuated};
use meridian_raft::rt;
use meridian_replica::control::tables::TableOrigin;
use meridian_replica::messages::regions::{RegionsAnswer, RegionsRequest};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long confirming the global state may take.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the next steps as the region's leader in `term`. Returns whether there were any.
#[boxed]
pub async fn step(node: &Replication, term: u64) -> bool {
    let (global, mut state) = (node.control.global_state(), node.control.region_state());
    if state.region().is_none() || global.cluster().is_none() {
        return false;
    }
    let mut ripe = Ripe {
        filled: filled(node, &global).await,
        drained: drained(node, &global, &state).await,
        regional: node.regional_tables(&state).await,
    };
    let now_ms = node.options.clock.now_ms();
    let mut steps = replica_steps(&global, &state, &ripe, now_ms);
    if steps.iter().any(|step| needs_confirmation(step, &state)) {
        if !node.confirm_global().await {
            return false;
        }
        let global = node.control.global_state();
        let Some(confirmed) = node.region_as_of_now().await else { return false };
        // The proof must not be applied to a later conversion.
        let conversion = |state: &RegionState, id| state.table_by_id(id)?.strong().cloned();
        ripe.regional.retain(|id| conversion(&state, *id) == conversion(&confirmed, *id));
        state = confirmed;
        steps = replica_steps(&global, &state, &ripe, now_ms);
    }
    let any = !steps.is_empty();
    for step in steps {
        carry_out(node, step, &state, term).await;
    }
    any
}

fn needs_confirmation(step: &ReplicaStep, state: &RegionState) -> bool {
    match step {
        ReplicaStep::Create { .. } => true,
        // A previous leader of the region may have known a newer global state.
        ReplicaStep::Region(Command::SetGlobal { table, global: Some(next) }) => {
            let known = state.table_by_id(*table).and_then(|table| table.global.as_ref());
            known.is_some_and(|known| next.version < known.version)
                || next.rpo_limit != known.and_then(|known| known.rpo_limit)
                || next.strong.is_some()
        }
        ReplicaStep::Region(command) => {
            matches!(
                command,
                Command::DeleteTable { .. }
                    | Command::Strong(_)
                    | Command::SetGlobal { global: None, .. }
            )
        }
        ReplicaStep::Global(command) => {
            matches!(command, GlobalCommand::ReplicaRemoved { .. } | GlobalCommand::Strong { .. })
        }
    }
}

/// Executes a step that was planned on `state` in `term`.
async fn carry_out(node: &Replication, step: ReplicaStep, state: &RegionState, term: u64) {
    match step {
        ReplicaStep::Create { name, table, definition, global } => {
            tracing::info!(table = name, "a replica of a global table is made here");
            match node.make_table(&name, definition, TableOrigin::Replica(table, global)).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => tracing::debug!(table = name, %refusal, "it was not made"),
                Err(error) => tracing::debug!(table = name, %error, "it was not made"),
            }
        }
        ReplicaStep::Region(Command::DeleteTable { name, .. }) => {
            let Some(table) = state.tables().get(&name) else { return };
            if let Err(error) = node.delete_replica(table, term).await {
                tracing::debug!(table = name, %error, "a replica is not deleted yet");
            }
        }
        ReplicaStep::Region(command) => {
            if let Ok(Err(refusal)) = node.control.region_in_term(term, &command).await {
                tracing::debug!(%refusal, ?command, "a step of a global table was refused");
            }
        }
        ReplicaStep::Global(command) => {
            if let Ok(Err(refusal)) = node.control.global(&command).await {
                tracing::debug!(%refusal, ?command, "a step of a global table was refused");
            }
        }
    }
}

/// The replicas here that hold all that the other regions held when they were added: those of which
/// every source region has announced a closed version over the whole table.
async fn filled(node: &Replication, global: &GlobalState) -> Proofs {
    let own = node.regions.own();
    let state = node.control.region_state();
    let is_ready = |table: TableId| {
        state.table_by_id(table).is_some_and(|local| local.status == TableStatus::Active)
    };
    let creating: Vec<_> = global
        .tables_of(own)
        .filter(|(_, table, replica)| {
            replica.status == ReplicaStatus::Creating && is_ready(table.table)
        })
        .collect();
    let Some(tables) = span(creating.iter().map(|(_, one, _)| one.table).collect()) else {
        return Proofs::new();
    };
    let replication_status = node.standing_in(own, tables).await;
    let is_filled = |table: &meridian_control::global::GlobalTable| {
        let heard = replication_status.received_of(table.table);
        let heard = ReceivedTimestamps::new(&heard);
        let mut sources = table.replicas.iter().filter_map(|(name, replica)| {
            let region = global.regions().get(name)?;
            let is_source = name != own
                && replica.status == ReplicaStatus::Active
                && region.status.takes_traffic();
            is_source.then_some(region.id.number)
        });
        sources.all(|number| heard.closed(number, &[], None).is_some())
    };
    creating
        .iter()
        .filter(|(_, table, _)| is_filled(table))
        .map(|(_, t, _)| (t.table, t.version))
        .collect()
}

/// The replicas here that are being taken away and hold nothing that the other regions lack.
async fn drained(node: &Replication, global: &GlobalState, state: &RegionState) -> Proofs {
    let own = node.regions.own();
    let going = global.tables_of(own).filter(|(_, _, own)| own.status == ReplicaStatus::Deleting);
    let going: Proofs = going.map(|(_, table, _)| (table.table, table.version)).collect();
    let Some(tables) = span(going.keys().copied().collect()) else { return Proofs::new() };
    let replication_status = node.standing_in(own, tables).await;
    // An Evacuated region was Draining in the previous epoch, so no stale state can lift that freeze either.
    let epoch = global
        .regions()
        .get(own)
        .map_or(0, |region| region.epoch - u64::from(region.status == RegionStatus::Evacuated));
    let is_drained = |table: &TableId| {
        let Some(local) = state.table_by_id(*table) else { return false };
        if local.status == TableStatus::Creating {
            // It never took a write.
            return true;
        }
        // Also those that are away now: nobody else would send them what was written here.
        let others = staying_others(global, own, *table);
        let frozen =
            local.partitions.iter().map(|id| frozen_partition(*id, &replication_status, epoch));
        evacuated(&frozen.collect::<Vec<_>>(), &others).is_empty()
    };
    going.into_iter().filter(|(table, _)| is_drained(table)).collect()
}

/// From the first of some tables to the last; none without any.
fn span(tables: BTreeSet<TableId>) -> Option<RangeInclusive<TableId>> {
    Some(*tables.first()?..=*tables.last()?)
}

/// The numbers of the other regions whose replicas of a table stay.
fn staying_others(global: &GlobalState, own: &str, table: TableId) -> BTreeSet<u16> {
    let known = global.table_by_id(table);
    let others = known.into_iter().flat_map(|known| &known.replicas).filter(|(name, other)| {
        let stays = matches!(other.status, ReplicaStatus::Creating | ReplicaStatus::Active);
        *name != own && stays
    });
    others.filter_map(|(name, _)| Some(global.regions().get(name)?.id.number)).collect()
}

impl Replication {
    /// Waits until this node shows the global state as of now; false when that is not to be had.
    #[boxed]
    pub async fn confirm_global(&self) -> bool {
        let Some(group) = self.hosting.global() else { return false };
        let Some(leader) = group.leader() else { return false };
        let revision = match self.ask_regions(leader, &RegionsRequest::GlobalIndex).await {
            Ok(RegionsAnswer::Index(revision)) => revision,
            Ok(_) | Err(_) => return false,
        };
        let mut state = self.control.watch_global();
        let shown = state.wait_for(|state| state.revision() >= revision);
        let is_confirmed = matches!(rt::timeout(CONFIRM_TIMEOUT, shown).await, Ok(Ok(_)));
        self.regions.was_confirmed.fetch_or(is_confirmed, Ordering::Release);
        is_confirmed
    }
}
