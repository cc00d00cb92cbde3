//! Creates, backfills and deletes this region's replicas of global tables. It runs on the region's
//! leader.
//!
//! # Invariants
//!
//! - No step of a strong table is taken unless the global state and then the region state were confirmed as current.
//! - A command that changes or deletes a table is proposed only in the term in which it was planned.

use crate::context::Replication;
use crate::failover::drain_proof::prove_partition_drained;
use crate::failover::takeover;
use crate::global_tables::partition_maps;
use meridian_base::{TableId, boxed};
use meridian_control::global::{
    Command as GlobalCommand, GlobalState, GlobalTable, RegionRecord, RegionStatus, StrongChange,
};
use meridian_control::planner::{Proofs, ReadyReplicas, ReplicaStep, replica_steps};
use meridian_control::region::{Command, RegionState, StrongCommand, TableRecord};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_geo::{ReceivedTimestamps, unmet_evacuation_conditions};
use meridian_replica::context::NodeContext;
use meridian_replica::control::tables::TableOrigin;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long confirming the global state may take.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after the region group has refused a step.
const REFUSAL_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum number of replicas that become Active together. The first blocks its requests until the last is
/// proposed.
const ACTIVATIONS_MAX: usize = 8;
/// How long a source must be silent while its successor responds. After a restart, a pause or a network partition of
/// this node, its links return one by one.
const SUSPICION_MIN: Duration = Duration::from_secs(2);

/// Takes the next steps as the region's leader in `term`. Returns whether there were any.
#[boxed]
pub async fn step(replication: &Replication, term: u64) -> bool {
    let node = &replication.node;
    let mut global = node.control.global_state();
    let mut state = node.control.region_state();
    if state.region().is_none() || global.cluster().is_none() || !global.is_supported() {
        return false;
    }
    if take_over(replication, &global, &state, term).await {
        return true;
    }
    let mut proven = ReadyReplicas {
        filled: backfilled_replicas(replication, &global).await,
        drained: drained_replicas(replication, &global, &state).await,
        regional: replication.regional_tables(&state).await,
        unexpiring: replication.unexpiring_tables(&global, &state).await,
        waiting_to_grow: replication.partitions_waiting_to_grow(&global, &state).await,
    };
    let drains = &replication.regions.drains;
    proven.regional = drains.ready_to_end(node, &state, &proven.regional);
    let now_ms = node.options.clock.now_ms();
    let mut steps = replica_steps(&global, &state, &proven, now_ms);
    if steps.iter().any(needs_confirmation) {
        if !replication.confirm_global().await {
            return false;
        }
        global = node.control.global_state();
        let Some(confirmed) = node.confirmed_region_state().await else { return false };
        // The proof must not be applied to a later conversion.
        let conversion = |state: &RegionState, id| state.table_by_id(id)?.strong().cloned();
        proven.regional.retain(|id| conversion(&state, *id) == conversion(&confirmed, *id));
        state = confirmed;
        steps = replica_steps(&global, &state, &proven, now_ms);
    }
    let any = !steps.is_empty();
    // A replica holds its requests from its activation until the next call has proven its takeover.
    let (activations, others): (Vec<_>, Vec<_>) = steps.into_iter().partition(is_activation);
    for step in others.into_iter().chain(activations.into_iter().take(ACTIVATIONS_MAX)) {
        if let ReplicaStep::Global(GlobalCommand::Strong { table, change, .. }) = &step
            && matches!(change, StrongChange::Joined { .. })
            && !replication.confirms_voters(&global, &state, *table).await
        {
            continue;
        }
        if let ReplicaStep::Global(GlobalCommand::Strong { table, change, .. }) = &step
            && matches!(change, StrongChange::Partitions(_))
            && !drains.allow_publishing(node, &global, &state, *table)
        {
            continue;
        }
        if takeover_of(&step, &state).is_none() {
            execute(node, step, &global, &state, term).await;
        }
    }
    any
}

/// By table, the next value of [`TableRecord::failed_sources`], and since when it has been due.
pub type SuspectedSources = BTreeMap<TableId, (BTreeSet<String>, rt::Instant)>;

/// Makes the incomplete replicas whose source does not respond forward their requests to another region.
pub async fn replace_failed_sources(
    node: &NodeContext,
    suspicions: &mut SuspectedSources,
    term: u64,
) {
    let state = node.control.region_state();
    let mut earlier = std::mem::take(suspicions);
    for table in state.tables().values() {
        if !state.is_incomplete(table) {
            continue;
        }
        let Some(regions) = node.items.failed_sources(table) else {
            if let Some(regions) = node.items.abandoned_sources(table) {
                // The routers have already decided, so there is no delay. After a failure, the next call repeats this.
                let command = Command::SetFailedSources { table: table.id, regions };
                let _ = node.control.propose_region_in_term(term, &command).await;
            }
            continue;
        };
        let same = earlier.remove(&table.id).filter(|(suspected, _)| *suspected == regions);
        let since = same.map_or_else(rt::now, |(_, since)| since);
        if since.elapsed() < SUSPICION_MIN {
            suspicions.insert(table.id, (regions, since));
            continue;
        }
        let failed = Vec::from_iter(regions.iter().cloned()).join(", ");
        let command = Command::SetFailedSources { table: table.id, regions };
        if let Ok(Ok(_)) = node.control.propose_region_in_term(term, &command).await {
            tracing::warn!(
                event = "backfill_source_failed",
                table = table.name,
                failed,
                "an incomplete replica now forwards its requests to another region; its last writes may be overwritten"
            );
        }
    }
}

fn is_activation(step: &ReplicaStep) -> bool {
    matches!(step, ReplicaStep::Global(GlobalCommand::If { commands, .. })
        if matches!(commands.as_slice(), [GlobalCommand::ReplicaActive { .. }]))
}

/// The table whose replica would start to serve with this step, if that needs a proof.
fn takeover_of<'s>(step: &ReplicaStep, state: &'s RegionState) -> Option<&'s TableRecord> {
    let ReplicaStep::Region(Command::SetGlobal { table, global: Some(next) }) = step else {
        return None;
    };
    if !takeover::is_takeover(state, *table, next) {
        return None;
    }
    state.table_by_id(*table)
}

/// Completes the takeovers of the replicas that the global group has activated. Returns whether there were any.
async fn take_over(
    replication: &Replication,
    global: &Arc<GlobalState>,
    state: &RegionState,
    term: u64,
) -> bool {
    if !state.tables().values().any(|table| state.is_incomplete(table)) {
        return false;
    }
    let steps = replica_steps(
        global,
        state,
        &ReadyReplicas::default(),
        replication.node.options.clock.now_ms(),
    );
    let due = steps.into_iter().filter_map(|step| Some((takeover_of(&step, state)?, step)));
    let mut due: Vec<_> = due.collect();
    if due.is_empty() {
        return false;
    }
    // The takeovers block requests, so the other regions are queried only if this region has parked changes.
    if !replication.status_of_region(replication.regions.own_name()).await.parked.is_empty() {
        let postponed = takeover::postponed_tables(replication).await;
        due.retain(|(table, _)| !postponed.contains(&table.id));
    }
    let (tables, steps): (Vec<_>, Vec<_>) = due.into_iter().unzip();
    if tables.is_empty() || !takeover::prove(replication, global, &tables).await {
        return false;
    }
    for step in steps {
        execute(&replication.node, step, global, state, term).await;
    }
    true
}

fn needs_confirmation(step: &ReplicaStep) -> bool {
    match step {
        ReplicaStep::Region(Command::Strong(_))
        | ReplicaStep::Global(GlobalCommand::Strong { .. }) => true,
        ReplicaStep::Region(Command::SetGlobal { global: Some(next), .. }) => next.strong.is_some(),
        ReplicaStep::Create { .. } | ReplicaStep::Region(_) | ReplicaStep::Global(_) => false,
    }
}

/// Executes a step that was planned on these states in `term`.
async fn execute(
    node: &NodeContext,
    step: ReplicaStep,
    global: &Arc<GlobalState>,
    state: &RegionState,
    term: u64,
) {
    match step {
        ReplicaStep::Create { name, table, definition, global: snapshot } => {
            tracing::info!(table = name, "creating a replica of a global table in this region");
            let origin = TableOrigin::Replica(table, snapshot, Arc::clone(global));
            match node.place_and_create_table(&name, definition, origin).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => {
                    tracing::debug!(table = name, %refusal, "cannot create the table replica")
                }
                Err(error) => {
                    tracing::debug!(table = name, %error, "cannot create the table replica")
                }
            }
        }
        ReplicaStep::Region(Command::DeleteTable { name, .. }) => {
            let Some(table) = state.tables().get(&name) else { return };
            if let Err(error) = node.delete_replica(table, global, term).await {
                tracing::debug!(table = name, %error, "cannot delete a table replica yet");
            }
        }
        ReplicaStep::Region(mut command) => {
            if let Command::Strong(StrongCommand::Join { table, global: shared, map, .. }) =
                &mut command
            {
                match partition_maps::map_to_join(node, *table, shared).await {
                    Ok(found) => *map = found,
                    Err(error) => {
                        tracing::debug!(%error, "cannot join a strong table yet");
                        return rt::sleep(REFUSAL_BACKOFF).await;
                    }
                }
            }
            let command = match &command {
                Command::Strong(StrongCommand::Join { name, table, .. })
                    if global.tables().contains_key(name) =>
                {
                    node.inherit_from_predecessor(global, name, Some(*table), command.clone())
                }
                _ => command,
            };
            let command = command.derived_from(global);
            if let Ok(Err(refusal)) = node.control.propose_region_in_term(term, &command).await {
                tracing::debug!(%refusal, ?command, "a step of a global table was refused");
                // The refused entry advances the state, which would start the next attempt without a backoff.
                rt::sleep(REFUSAL_BACKOFF).await;
            }
        }
        ReplicaStep::Global(command) => {
            if let Ok(Err(refusal)) = node.control.global(&command).await {
                tracing::debug!(%refusal, ?command, "a step of a global table was refused");
            }
        }
    }
}

/// The replicas in this region whose backfill is complete, because every source region has announced a closed timestamp
/// for the whole table.
async fn backfilled_replicas(replication: &Replication, global: &GlobalState) -> Proofs {
    let own = replication.regions.own_name();
    let state = replication.node.control.region_state();
    let is_ready = |table: TableId| {
        state.table_by_id(table).is_some_and(|local| local.status == TableStatus::Active)
    };
    let creating: Vec<_> = global
        .tables_of(own)
        .filter(|(_, table, replica)| {
            replica.status == ReplicaStatus::Creating && is_ready(table.table)
        })
        .collect();
    let Some(tables) = table_range(creating.iter().map(|(_, one, _)| one.table).collect()) else {
        return Proofs::new();
    };
    let replication_status = replication.status_of_tables(own, tables.clone()).await;
    let own_number = state.region().unwrap_or_default().number;
    let mut proofs = Proofs::new();
    let mut senders = BTreeMap::new();
    'tables: for (_, table, _) in creating {
        let heard = replication_status.received_of(table.table);
        let sources = backfill_sources(replication, global, table);
        let has_delivered = |(_, source): &(&String, &RegionRecord)| {
            ReceivedTimestamps::new(&heard).closed_timestamp(source.id.number, &[], None).is_some()
                && !replication.regions.pauses.is_paused(table.table, source.id.number)
                && replication_status.parked_delay_ms(table.table, source.id.number).is_none()
        };
        if sources.is_empty() || !sources.iter().all(has_delivered) {
            continue;
        }
        // A node may still remember an announcement to an earlier generation, so the senders must confirm it.
        for (name, _) in sources {
            if !senders.contains_key(name) {
                senders.insert(name, replication.status_of_tables(name, tables.clone()).await);
            }
            if !senders[name].has_backfilled(table.table, own_number) {
                continue 'tables;
            }
        }
        proofs.insert(table.table, table.version);
    }
    proofs
}

/// The regions whose backfills a new replica awaits: those with a complete replica that take traffic, or to which the
/// new replica forwards because they were evacuated to its region. If there is no such region, the replica awaits all
/// regions, until one returns to service or they are removed.
fn backfill_sources<'g>(
    replication: &Replication,
    global: &'g GlobalState,
    table: &GlobalTable,
) -> Vec<(&'g String, &'g RegionRecord)> {
    let complete = global
        .regions()
        .iter()
        .filter(|(name, _)| table.status_in(name) == Some(ReplicaStatus::Active));
    let (serving, away): (Vec<_>, Vec<_>) = complete.partition(|(name, it)| {
        let is_keeper = it.status == RegionStatus::Evacuated
            && it.handover.evacuated_to.as_deref() == Some(replication.regions.own_name());
        it.takes_traffic() || is_keeper && replication.node.is_region_alive(name)
    });
    if serving.is_empty() { away } else { serving }
}

/// The replicas in this region that are being removed, and whose writes have all reached the other regions.
async fn drained_replicas(
    replication: &Replication,
    global: &GlobalState,
    state: &RegionState,
) -> Proofs {
    let own = replication.regions.own_name();
    let removing =
        global.tables_of(own).filter(|(_, _, own)| own.status == ReplicaStatus::Deleting);
    let removing: Proofs = removing.map(|(_, table, _)| (table.table, table.version)).collect();
    let Some(tables) = table_range(removing.keys().copied().collect()) else {
        return Proofs::new();
    };
    let replication_status = replication.status_of_tables(own, tables).await;
    // An Evacuated region was Draining in the previous epoch, so no stale state can lift that freeze either.
    let epoch = global
        .regions()
        .get(own)
        .map_or(0, |region| region.epoch - u64::from(region.status == RegionStatus::Evacuated));
    let is_drained = |table: &TableId| {
        let Some(local) = state.table_by_id(*table) else { return false };
        if local.status == TableStatus::Creating {
            // The replica has never accepted a write, and accepts none once the catalog shows its removal.
            let shown = local.global.as_ref().and_then(|it| it.replicas.get(own));
            return shown == Some(&ReplicaStatus::Deleting);
        }
        // This includes regions that are out of service, because no other region would send them this region's writes.
        let others = remaining_regions(global, own, *table);
        let frozen = local
            .partitions
            .iter()
            .map(|id| prove_partition_drained(*id, &replication_status, epoch));
        unmet_evacuation_conditions(&frozen.collect::<Vec<_>>(), &others).is_empty()
    };
    let mut proofs: Proofs = removing.into_iter().filter(|(table, _)| is_drained(table)).collect();
    if !proofs.is_empty() {
        // A receiver may have acknowledged changes that it has stored as parked.
        for parked in replication.parked_changes().await.into_iter().filter(|it| it.origin == own) {
            proofs.remove(&parked.table);
        }
    }
    proofs
}

/// The smallest range that contains the tables, or `None` if there are none.
fn table_range(tables: BTreeSet<TableId>) -> Option<RangeInclusive<TableId>> {
    Some(*tables.first()?..=*tables.last()?)
}

/// The numbers of the other regions whose replicas of a table are not being removed.
fn remaining_regions(global: &GlobalState, own: &str, table: TableId) -> BTreeSet<u16> {
    let known = global.table_by_id(table);
    let others = known.into_iter().flat_map(|known| &known.replicas).filter(|(name, other)| {
        let stays = matches!(other.status, ReplicaStatus::Creating | ReplicaStatus::Active);
        *name != own && stays
    });
    others.filter_map(|(name, _)| Some(global.regions().get(name)?.id.number)).collect()
}

impl Replication {
    /// Waits until this node's global state is current. Returns false if that cannot be confirmed.
    #[boxed]
    pub async fn confirm_global(&self) -> bool {
        let Some(group) = self.node.hosting.global() else { return false };
        let Some(leader) = group.leader() else { return false };
        let revision = match self.ask_regions(leader, &RegionsRequest::GlobalIndex).await {
            Ok(RegionsResponse::Index(revision)) => revision,
            Ok(_) | Err(_) => return false,
        };
        let mut state = self.node.control.watch_global();
        let shown = state.wait_for(|state| state.revision() >= revision);
        let is_confirmed = matches!(rt::timeout(CONFIRM_TIMEOUT, shown).await, Ok(Ok(_)));
        self.regions.was_confirmed.fetch_or(is_confirmed, Ordering::Release);
        is_confirmed
    }
}
