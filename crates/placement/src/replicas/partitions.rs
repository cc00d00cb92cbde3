//! Reconciles this node's partition replicas with the catalog by opening and closing them.
//!
//! # Invariants
//!
//! - A replica is closed and its data deleted only when the catalog, which never moves backwards,
//!   no longer assigns it to this node. If the replica was moved to another node, that must be
//!   confirmed as current after the replica has been closed.
//! - A replica that must be loaded, or rebuilt from a peer, does not block any other.
//! - A replica is opened, rebuilt, put to sleep or removed by one task at a time ([`ReplicaGuard`]).

use crate::errors::ReplicaError;
use crate::replicas::assigned::{assigned_partitions, spec_of};
use crate::replicas::local::LocalReplicas;
use crate::replicas::local::ReplicaGuard;
use crate::replicas::{assigned, loading, orphans, ownership};
use futures_util::future::BoxFuture;
use meridian_base::boxed;
use meridian_base::{GroupId, LogIndex, NodeId, PartitionId};
use meridian_control::changes::Changed;
use meridian_control::region::{Catalog, PartitionRecord, Stage, TableRecord};
use meridian_control::table::TableStatus;
use meridian_partition::ConsumerView;
use meridian_partition::{Evaluator, PartitionError, PartitionReplica, PartitionSpec};
use meridian_raft::machine::StateMachine;
use meridian_raft::{Group, GroupOptions, Timing};
use meridian_replica::context::NodeContext;
use meridian_replica::control::freshness::Freshness;
use meridian_replica::partitions::barrier::Barrier;
use meridian_replica::partitions::hosting::{HostedPartition, SettingsSender};
use meridian_replica::partitions::initial_load::InitialLoad;
use meridian_replica::partitions::partition_machine::{PartitionMachine, SharedReplica};
use meridian_replica::partitions::pipeline;
use meridian_replica::partitions::pipeline::{PipelineOptions, TableSettings};
use meridian_replica::partitions::rpo_gate::RpoGate;
use meridian_replica::partitions::strong::StrongReplica;
use meridian_replica::rebuild::snapshots;
use meridian_replica::sleep::closed_replicas::{self, SleepingPartition};
use meridian_replica::sleep::sleep_state::SleepState;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::watch;

/// How long the first leader of a new partition has to start its group before any other voter may start it.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Retry interval when a replica could not be opened.
const RETRY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub async fn reconcile(replicas: Arc<LocalReplicas>, report: Arc<TaskReporter>) {
    let node = &replicas.node;
    let mut state = node.control.watch_region();
    let mut seals = node.hosting.seals.subscribe();
    let mut catalogs = node.control.watch_catalog();
    // The catalog of the last reconciliation; `None` if that was incomplete.
    let mut seen: Option<Arc<Catalog>> = None;
    loop {
        let applied = state.borrow_and_update().applied();
        let has_sealed = seals.borrow_and_update().has_changed();
        // Read the freshness before the catalog, which is then at least as new.
        let is_current = node.control.region_freshness.get() == Freshness::Confirmed;
        let now = catalogs.wait_for(|catalog| catalog.applied() >= applied).await;
        let Ok(now) = now.map(|catalog| Arc::clone(&catalog)) else { return };
        // With thousands of tables, a change to one must not cause a scan of all the others.
        let changed = seen.map_or(Changed::All, |seen| now.state().changed_since(seen.state()));
        let complete =
            reconcile_once(&replicas, &now, is_current, &changed, has_sealed, &report).await;
        seen = complete.then_some(now);
        let is_open = async {
            tokio::select! {
                biased;
                changed = state.changed() => changed.is_ok(),
                _ = seals.changed() => {
                    seals.mark_changed();
                    true
                }
                () = rt::sleep(RETRY), if !complete => true,
            }
        };
        let Some(true) = node.until_stopped(is_open).await else { return };
    }
}

/// Opens the missing replicas, and closes those that are no longer assigned to this node. Returns true if nothing
/// failed.
async fn reconcile_once(
    replicas: &Arc<LocalReplicas>,
    catalog: &Catalog,
    is_current: bool,
    changed: &Changed,
    has_sealed: bool,
    report: &TaskReporter,
) -> bool {
    let node = &replicas.node;
    if catalog.region().is_none() {
        return true;
    }
    let state = catalog.state();
    replicas.table_keys.follow(node);
    let mut complete = true;
    let mut outcome = Ok(());
    let mut held = assigned_partitions(replicas, catalog, changed);
    // A seal creates children even if they are no longer assigned to this node.
    let mut may_have_orphans = *changed == Changed::All || has_sealed;
    // Items are keyed by table, not by partition, so the data of an earlier replica is removed before another is
    // opened.
    let here = node.hosting.partition_ids_of(|table| changed.concerns(table));
    // A child may have been opened from a newer catalog.
    for id in here.into_iter().filter(|id| !held.contains_key(id) && !state.is_not_yet_created(*id))
    {
        // The records of a table that is being deleted still list this node.
        let has_moved =
            state.partitions().get(&id).is_some_and(|one| !one.replicas.holds(node.id()));
        // A region may join a strong partition again after it has deleted the table.
        let has_moved = has_moved || id.is_cluster_wide();
        may_have_orphans |= node.hosting.marks(id).is_some_and(|marks| marks.seal.is_some());
        match ReplicaGuard::begin(replicas, id) {
            Some(_moving) => complete &= close(replicas, id, has_moved).await,
            None => complete = false,
        }
    }
    // `children::open_pending` opens these, without waiting for this pass.
    held.retain(|id, (record, _)| record.stage != Stage::Pending || node.hosting.has_replica(*id));
    // After a restart, a replica may have been opened from an older catalog.
    for (id, (record, _)) in &held {
        if let Some(floor) = record.floor
            && let Some(hosted) = node.hosting.partition(*id)
        {
            let (term, index) = floor;
            hosted.group.raise_floor(meridian_raft::EntryId { term, index });
        }
    }
    let mut ancestors_first = Vec::from_iter(&held);
    ancestors_first.sort_by_key(|(id, _)| id.counter());
    for (id, (record, table)) in ancestors_first {
        complete &= close_if_mode_changed(replicas, record, table).await;
        if node.hosting.has_replica(*id) {
            continue;
        }
        // A node that replays the region's log sees its former assignments. It must neither start their groups again
        // nor create a replica that a replayed removal would delete after the leader has begun to count on it.
        if !is_current && !node.log.has_group(GroupId::Partition(*id).to_u64()) {
            complete = false;
            continue;
        }
        if !is_current && ownership::needs_current_catalog(node, record, table) {
            complete = false;
            continue;
        }
        let Some(guard) = ReplicaGuard::begin(replicas, *id) else {
            complete = false;
            continue;
        };
        // A rebuild may have finished since the first check.
        if node.hosting.has_replica(*id) {
            continue;
        }
        if !ownership::may_open(replicas, state, record) {
            complete = false;
            continue;
        }
        if table.is_loading(record) && !node.log.has_group(GroupId::Partition(*id).to_u64()) {
            rt::spawn(load_and_open(guard, (*record).clone(), Arc::clone(*table)));
            continue;
        }
        // A table with a time to live starts awake, because the replica does not store whether it knows all expiring
        // items.
        let may_sleep = state.may_sleep(table)
            && table.definition.ttl.is_none()
            && (!id.is_cluster_wide() || table.strong().is_none());
        let begins = if may_sleep { StartState::Asleep } else { StartState::Open };
        if let Err(error) = open(guard, record, table, begins).await {
            tracing::warn!(table = table.name, partition = id.0, why = %error, "a replica cannot be opened yet");
            outcome = Err(format!("cannot open partition {id} of table {}: {error}", table.name));
            complete = false;
        }
    }
    report.record_outcome(outcome);
    // A rebuild that is still running may fail, or its replica may no longer be assigned when it finishes.
    complete &= held.keys().all(|id| node.hosting.has_replica(*id)) && replicas.is_idle();
    let is_assigned = |id: PartitionId| {
        catalog
            .partition(id)
            .is_some_and(|record| assigned::is_assigned_here(replicas, catalog, record))
    };
    complete &=
        node.hosting.partition_ids_of(|table| changed.concerns(table)).into_iter().all(is_assigned);
    if may_have_orphans && let Err(error) = orphans::remove(replicas, is_assigned).await {
        tracing::debug!(why = %error, "cannot remove orphaned replicas yet");
        complete = false;
    }
    complete
}

/// Closes a replica whose table has become strong, has ceased to be strong or has a new round trip, because a group's
/// timing is fixed when it is opened. The data stays. Returns false if the replica must still be closed.
async fn close_if_mode_changed(
    replicas: &Arc<LocalReplicas>,
    record: &PartitionRecord,
    table: &TableRecord,
) -> bool {
    let wanted =
        table.strong_of(record.id).map(|it| (it.since_ms, Duration::from_millis(it.round_trip_ms)));
    let hosted =
        record.id.is_cluster_wide().then(|| replicas.node.hosting.partition(record.id)).flatten();
    let Some(hosted) =
        hosted.filter(|it| it.strong.as_ref().map(|it| (it.since_ms, it.round_trip)) != wanted)
    else {
        return true;
    };
    let Some(_moving) = ReplicaGuard::begin(replicas, record.id) else { return false };
    replicas.node.hosting.take_partition(record.id);
    hosted.group.close_for_sleep().await.is_ok()
}

/// The state in which a replica starts.
pub enum StartState {
    Open,
    /// Open, together with the other child of its split.
    Child(ownership::SealFlush),
    /// Open, with the items that it has just loaded.
    Loaded,
    /// Asleep, if it has no pending work.
    Asleep,
}

async fn load_and_open(guard: ReplicaGuard, record: PartitionRecord, table: Arc<TableRecord>) {
    let replicas = Arc::clone(&guard.replicas);
    let opened = async {
        let Some(guard) = loading::load(guard, &record, &table).await? else { return Ok(()) };
        open(guard, &record, &table, StartState::Loaded).await
    };
    if let Err(error) = opened.await {
        tracing::warn!(table = table.name, partition = record.id.0, why = %error, "cannot load a restored replica; retrying");
    }
    // Without this, the group would wait for an election timeout.
    let hosted = replicas.node.hosting.partition(record.id);
    if let Some(hosted) = hosted.filter(|_| record.first_leader == Some(replicas.node.id()))
        && hosted.group.leader().is_none()
    {
        let _ = hosted.group.elect().await;
    }
}

#[boxed]
pub async fn open(
    guard: ReplicaGuard,
    record: &PartitionRecord,
    table: &Arc<TableRecord>,
    begins: StartState,
) -> Result<(), ReplicaError> {
    debug_assert_eq!(guard.id(), record.id, "the guard belongs to another replica");
    debug_assert_eq!(record.table, table.id, "the partition belongs to another table");
    let replicas = &Arc::clone(&guard.replicas);
    let spec = spec_of(&replicas.node, record, table)?;
    let engine = Arc::clone(&replicas.node.engine);
    let has_log = replicas.node.log.has_group(GroupId::Partition(record.id).to_u64());
    let keeps_state = has_log || matches!(begins, StartState::Loaded);
    let stage = record.stage;
    let opened = spec.clone();
    let flush = match &begins {
        StartState::Child(flush) => flush.clone(),
        StartState::Open | StartState::Loaded | StartState::Asleep => {
            ownership::SealFlush::default()
        }
    };
    let is_regional = table.strong_of(record.id).is_none();
    let load = is_regional.then(|| InitialLoad::of(&replicas.node.catalog(), table));
    let replica = rt::blocking(move || {
        let replica = ownership::open(engine, opened, keeps_state, stage, &flush)?;
        let may_lack_load = load.map_or(Ok(false), |load| load.check(&replica))?;
        Ok::<_, PartitionError>((replica, may_lack_load))
    });
    let (replica, may_lack_load) = replica.await?;
    let group = GroupId::Partition(record.id);
    if matches!(begins, StartState::Asleep)
        && !may_lack_load
        && replicas.node.log.is_closed_and_purged(group.to_u64())
    {
        let is_up_to_date = replica.applied().map(|at| at.index.0)
            >= replicas.node.log.recovered_purge_index(group.to_u64());
        let settings = TableSettings::of(table);
        if is_up_to_date && closed_replicas::can_sleep(&replica, &settings)? {
            let sleeping = SleepingPartition::of(
                &replicas.node.log,
                replicas.node.id(),
                &replica,
                settings,
                replicas.node.options.clock.now_ms(),
            );
            replicas.node.hosting.add_sleeping(sleeping?);
            return Ok(());
        }
    }
    let mut native = record.id.assigned_by();
    rt::planted!(StrongSharedCursors, native = native.map(|_| spec.region));
    let view = native.map(|native| ConsumerView {
        own: spec.region,
        native,
        had_parent: record.parent.is_some(),
    });
    let replica = SharedReplica::with_view(replica, view);
    if replicas.node.hosting.vector_caches.contains(record.id) {
        replica.lock().record_changed_keys();
    }
    let closed =
        Closed { record: record.clone(), table: Arc::clone(table), spec, replica, may_lack_load };
    let machine = PartitionMachine::new(closed.replica.clone());
    let machine: Box<dyn StateMachine> =
        Box::new(machine.reporting_seal_to(replicas.node.hosting.seals.clone()));
    let missing = meridian_raft::rebuild::required_snapshot_index(
        &replicas.node.log,
        group,
        machine.as_ref(),
    );
    let Some(upto) = missing else { return serve(replicas, closed, machine).await };
    rt::spawn(rebuild_and_serve(guard, closed, upto, machine));
    Ok(())
}

/// A replica whose group is not open yet.
struct Closed {
    record: PartitionRecord,
    table: Arc<TableRecord>,
    spec: PartitionSpec,
    replica: SharedReplica,
    /// Whether it may lack the initial load of its table.
    may_lack_load: bool,
}

async fn rebuild_and_serve(
    guard: ReplicaGuard,
    closed: Closed,
    upto: LogIndex,
    machine: Box<dyn StateMachine>,
) {
    let replicas = &guard.replicas;
    let id = closed.record.id;
    let peers = || {
        let mut peers: Vec<NodeId> =
            closed.record.replicas.nodes().filter(|peer| *peer != replicas.node.id()).collect();
        if let Some(all) =
            closed.table.global.as_ref().filter(|_| closed.table.strong_of(id).is_some())
        {
            let global = replicas.node.control.global_state();
            let others = all
                .statuses()
                .map(|(region, _)| region)
                .filter(|it| *it != replicas.node.options.region);
            peers.extend(others.flat_map(|region| global.nodes_of(region)).map(|(peer, _)| peer));
        }
        peers
    };
    let group = GroupId::Partition(id);
    let served = match snapshots::from_peers(&replicas.node, group, &peers, upto, machine).await {
        Ok(machine) => serve(replicas, closed, machine).await,
        Err(error) => Err(ReplicaError::Rebuild(error.to_string())),
    };
    if let Err(error) = served {
        tracing::warn!(table = replicas.node.table_name_of(id), partition = id.0, why = %error, "a replica cannot be rebuilt yet");
    }
}

async fn serve(
    replicas: &Arc<LocalReplicas>,
    closed: Closed,
    machine: Box<dyn StateMachine>,
) -> Result<(), ReplicaError> {
    let node = &replicas.node;
    let Closed { record, table, spec, replica, may_lack_load } = closed;
    let strong = table.strong_of(record.id);
    let group = Group::open(GroupOptions {
        node: node.id(),
        group: GroupId::Partition(record.id),
        log: node.log.clone(),
        network: node.network.clone(),
        machine,
        timing: strong.map_or(Timing::REGIONAL, |strong| Timing::wide_area(strong.round_trip_ms)),
    })
    .await
    .map_err(|error| ReplicaError::OpenGroup(error.to_string()))?;
    let (term, index) = record.floor.unwrap_or_default();
    group.raise_floor(meridian_raft::EntryId { term, index });
    if strong.is_none() {
        node.heartbeats.add(&group);
    }
    let barrier = Barrier::start(group.clone());
    let engine = Arc::clone(&node.engine);
    let mut evaluator = Evaluator::new(Arc::clone(&engine), spec.clone());
    let settings = TableSettings::of(&table);
    let sleeping = node.hosting.sleeping_partition(record.id);
    let acknowledged =
        sleeping.as_ref().map(|sleeping| sleeping.acknowledged()).unwrap_or_default();
    let rpo_gate = Arc::new(RpoGate::resuming(acknowledged));
    settings.clone().apply_to(&mut evaluator, &rpo_gate);
    let parked_hold = Arc::default();
    let pacing = Arc::new(node.hosting.table_activities.new_pacing(spec.table));
    let queue = pipeline::start(PipelineOptions {
        group: group.clone(),
        evaluator,
        engine: Arc::clone(&engine),
        clock: Arc::clone(&node.options.clock),
        region: spec.region,
        barrier: barrier.clone(),
        rpo_gate: Arc::clone(&rpo_gate),
        parked_hold: Arc::clone(&parked_hold),
        pacing: Arc::clone(&pacing),
    });
    let settings = SettingsSender::new(settings);
    let barrier = if strong.is_some() { Barrier::start_on_replica(group.clone()) } else { barrier };
    let region = &node.options.region;
    let peers = node.peers.clone();
    let hosted = HostedPartition {
        spec,
        group: group.clone(),
        engine,
        replica,
        barrier,
        queue,
        tasks: Arc::default(),
        indexed: watch::Sender::default(),
        transactions: watch::Sender::new(0),
        settings,
        uses: AtomicU64::new(0),
        load: Default::default(),
        range_reads: Default::default(),
        admission: Arc::clone(&node.hosting.admission),
        catalog_confirmation: Default::default(),
        may_lack_initial_load: Default::default(),
        rpo_gate,
        parked_hold,
        pacing,
        sleep_state: SleepState::new(sleeping),
        strong: strong.map(|it| StrongReplica::new(it, region, node.id(), peers, group.clone())),
    };
    let hosted = Arc::new(hosted);
    if strong.is_none() {
        hosted.follow_initial_load(&table, may_lack_load, node.control.watch_catalog());
    }
    node.hosting.add_partition(Arc::clone(&hosted));
    (replicas.start_tasks)(&hosted);
    if node.shut_down_if_stopping(&group).await {
        return Ok(());
    }
    // The group of a partition with a cluster-wide id exists already, and adds this replica as a learner.
    let is_new =
        table.status == TableStatus::Creating && !group.has_entries() && !table.is_bulk_loaded();
    rt::planted!(
        StrongSecondGroup,
        if is_new && strong.is_some() {
            let _ = group.initialize(&[node.id()]).await;
            return Ok(());
        }
    );
    if is_new && !record.id.is_cluster_wide() {
        rt::spawn(start_group(Arc::clone(replicas), hosted, record, table));
    } else {
        group.elect_if_alone().await;
    }
    Ok(())
}

/// Starts a new partition's group: immediately on the first leader, and on any other voter if no entry reaches it in
/// time. The future is boxed because it can open the replica again.
fn start_group(
    replicas: Arc<LocalReplicas>,
    hosted: Arc<HostedPartition>,
    record: PartitionRecord,
    table: Arc<TableRecord>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let group = &hosted.group;
        let voters = &record.replicas.voters;
        let is_open = || {
            replicas.node.hosting.partition(record.id).is_some_and(|it| Arc::ptr_eq(&it, &hosted))
        };
        let mut is_first = record.first_leader == Some(replicas.node.id());
        let started = async {
            while voters.contains(&replicas.node.id()) {
                let waits = !std::mem::take(&mut is_first);
                if waits
                    && replicas.node.until_stopped(rt::sleep(FIRST_LEADER_TIMEOUT)).await.is_none()
                {
                    break;
                }
                if group.has_entries() || !is_open() {
                    break;
                }
                if group.is_pristine() {
                    group
                        .initialize(voters)
                        .await
                        .map_err(|error| ReplicaError::InitializeGroup(error.to_string()))?;
                } else if let Some(guard) =
                    ReplicaGuard::begin(&replicas, record.id).filter(|_| is_open())
                {
                    replicas.node.hosting.take_partition(record.id);
                    group
                        .close_with_first_entry(voters)
                        .await
                        .map_err(|error| ReplicaError::InitializeGroup(error.to_string()))?;
                    return open(guard, &record, &table, StartState::Open).await;
                }
            }
            Ok(())
        };
        if let Err(error) = started.await {
            tracing::warn!(partition = record.id.0, why = %error, "cannot start a new partition");
        }
    })
}

/// Closes a replica and removes its data. Returns true if nothing is left. The log is removed last, so that an
/// interrupted removal is detected again.
pub async fn close(replicas: &LocalReplicas, partition: PartitionId, has_moved: bool) -> bool {
    let node = &replicas.node;
    let open = node.hosting.partition(partition);
    let spec = node.hosting.spec(partition);
    node.hosting.take_partition(partition);
    if let Some(hosted) = &open
        && hosted.group.close_for_sleep().await.is_err()
    {
        return false;
    }
    // The planner may already have assigned the partition to this node again. Its leader then relies on the entries
    // that the old replica has acknowledged since. The next pass reopens the replica, or removes it as an orphan.
    if has_moved && !is_unassigned_now(node, partition).await {
        return false;
    }
    let Some(spec) = spec else { return true };
    if let Err(error) = ownership::persist_catalog(node).await {
        tracing::warn!(partition = partition.0, why = %error, "cannot sync the log before removing a replica");
        return false;
    }
    let engine = Arc::clone(&node.engine);
    rt::planted!(ParentDeletesItems, {
        let mut batch = meridian_storage::Batch::new();
        batch.delete(meridian_partition::layout::disowned_key(partition));
        let _ = engine.write(batch);
    });
    let destroyed =
        rt::blocking(move || PartitionReplica::for_install(engine, spec).destroy()).await;
    if let Err(error) = destroyed {
        tracing::warn!(partition = partition.0, why = %error, "cannot delete the data of a removed replica");
        return false;
    }
    let forgotten = node.log.forget(GroupId::Partition(partition).to_u64()).await;
    match &forgotten {
        Ok(()) => tracing::info!(partition = partition.0, "a replica was removed from this node"),
        Err(error) => {
            tracing::warn!(partition = partition.0, why = %error, "cannot delete the Raft log of a closed replica")
        }
    }
    forgotten.is_ok()
}

/// Whether the region's current state assigns no replica of a partition to this node. False if that cannot be
/// confirmed.
async fn is_unassigned_now(node: &NodeContext, partition: PartitionId) -> bool {
    node.confirmed_region_state().await.is_some_and(|state| {
        state.partitions().get(&partition).is_none_or(|record| !record.replicas.holds(node.id()))
    })
}
