//! Reconciles this node's partition replicas with the catalog by opening and closing them.
//!
//! # Invariants
//!
//! - A replica is closed and its data deleted only when the catalog, which never moves backwards,
//!   no longer assigns it to this node. If the replica was moved to another node, that must be
//!   confirmed as current after the replica has been closed.
//! - A replica that must be loaded, or rebuilt from a peer, does not block any other.
//! - A replica is opened, rebuilt, put to sleep or removed by one task at a time ([`Moving`]).

use crate::replicas::assigned::{held, spec_of};
use crate::replicas::local::LocalReplicas;
use crate::replicas::local::Moving;
use crate::replicas::{assigned, loading, orphans, ownership};
use futures_util::future::BoxFuture;
use meridian_base::boxed;
use meridian_base::{GroupId, LogIndex, NodeId, PartitionId};
use meridian_control::changes::Changed;
use meridian_control::feature_level::Feature;
use meridian_control::region::{Catalog, PartitionRecord, Stage, TableRecord};
use meridian_control::table::TableStatus;
use meridian_partition::ConsumerView;
use meridian_partition::{Evaluator, PartitionError, PartitionReplica, PartitionSpec};
use meridian_raft::machine::StateMachine;
use meridian_raft::{Group, GroupOptions, Timing};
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
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::watch;

/// How long the first leader of a new partition has to start its group before any voter does.
const FIRST_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Retry interval when a replica could not be opened.
const RETRY: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub async fn reconcile(node: Arc<LocalReplicas>, report: Arc<Report>) {
    let (mut state, mut seals) = (node.control.watch_region(), node.hosting.seals.subscribe());
    let mut catalogs = node.control.watch_catalog();
    // The catalog of the last reconciliation; `None` if that was incomplete.
    let mut seen: Option<Arc<Catalog>> = None;
    loop {
        let applied = state.borrow_and_update().applied();
        let has_sealed = seals.borrow_and_update().has_changed();
        // Read before the catalog, which is then at least as new.
        let is_current = node.control.region_freshness.get() == Freshness::Confirmed;
        let now = catalogs.wait_for(|catalog| catalog.applied() >= applied).await;
        let Ok(now) = now.map(|catalog| Arc::clone(&catalog)) else { return };
        // With thousands of tables, a change to one must not cause a scan of all the others.
        let changed = seen.map_or(Changed::All, |seen| now.state().changed_since(seen.state()));
        let complete = reconcile_once(&node, &now, is_current, &changed, has_sealed, &report).await;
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

/// Opens what is missing and closes what is no longer here; true when nothing failed.
async fn reconcile_once(
    node: &Arc<LocalReplicas>,
    catalog: &Catalog,
    is_current: bool,
    changed: &Changed,
    has_sealed: bool,
    report: &Report,
) -> bool {
    if catalog.region().is_none() {
        return true;
    }
    let state = catalog.state();
    node.table_keys.follow(node);
    let (mut complete, mut outcome) = (true, Ok(()));
    let mut held = held(node, catalog, changed);
    // A seal creates children even if they are no longer assigned to this node.
    let mut may_have_orphans = *changed == Changed::All || has_sealed;
    // Items stand by their table: what an earlier replica of it held goes before another one is opened.
    let here = node.hosting.ids_of(|table| changed.concerns(table));
    // A child may have been opened from a newer catalog.
    for id in here.into_iter().filter(|id| !held.contains_key(id) && !state.is_to_come(*id)) {
        // The records of a table that is being deleted still list this node.
        let has_moved =
            state.partitions().get(&id).is_some_and(|one| !one.replicas.holds(node.id()));
        // A region may join a strong partition again after it has deleted the table.
        let has_moved = has_moved || id.is_cluster_wide();
        may_have_orphans |= node.hosting.marks(id).is_some_and(|marks| marks.seal.is_some());
        match Moving::begin(node, id) {
            Some(_moving) => complete &= close(node, id, has_moved).await,
            None => complete = false,
        }
    }
    // `children::open_pending` opens these, without waiting for this pass.
    held.retain(|id, (record, _)| record.stage != Stage::Pending || node.hosting.holds(*id));
    // After a restart, a replica may have been opened from an older catalog.
    for (id, (record, _)) in &held {
        if let Some(floor) = record.floor
            && let Some(hosted) = node.hosting.partition(*id)
        {
            hosted.group.raise_floor(floor);
        }
    }
    let mut ancestors_first = Vec::from_iter(&held);
    ancestors_first.sort_by_key(|(id, _)| id.counter());
    for (id, (record, table)) in ancestors_first {
        complete &= close_if_mode_changed(node, record, table).await;
        if node.hosting.holds(*id) {
            continue;
        }
        // A node that replays the region's log sees its former assignments. It must neither start their groups again
        // nor create a replica that a replayed removal would delete after the leader has begun to count on it.
        if !is_current && !node.log.knows(GroupId::Partition(*id).to_u64()) {
            complete = false;
            continue;
        }
        let Some(moving) = Moving::begin(node, *id) else {
            complete = false;
            continue;
        };
        // A rebuild may have finished since the first check.
        if node.hosting.holds(*id) {
            continue;
        }
        if !ownership::may_open(node, state, record) {
            complete = false;
            continue;
        }
        if table.is_loading(record) && !node.log.knows(GroupId::Partition(*id).to_u64()) {
            rt::spawn(load_and_open(moving, (*record).clone(), (*table).clone()));
            continue;
        }
        // Whether all items are known that expire is not stored.
        let may_sleep = state.may_sleep(table)
            && table.definition.ttl.is_none()
            && (!id.is_cluster_wide()
                || table.strong().is_none()
                    && node.feature_level().allows(Feature::ResizedConversions));
        let begins = if may_sleep { Begins::Asleep } else { Begins::Open };
        if let Err(why) = open(moving, record, table, begins).await {
            tracing::warn!(table = table.name, partition = id.0, %why, "a replica cannot be opened yet");
            outcome = Err(format!("cannot open partition {id} of table {}: {why}", table.name));
            complete = false;
        }
    }
    report.outcome(outcome);
    // One that is being rebuilt may fail, or may be of no use any more when it is done.
    complete &= held.keys().all(|id| node.hosting.holds(*id)) && node.is_idle();
    let is_assigned = |id: PartitionId| {
        catalog.partition(id).is_some_and(|record| assigned::is_held(node, catalog, record))
    };
    complete &= node.hosting.ids_of(|table| changed.concerns(table)).into_iter().all(is_assigned);
    if may_have_orphans && let Err(why) = orphans::remove(node, is_assigned).await {
        tracing::debug!(why, "cannot remove orphaned replicas yet");
        complete = false;
    }
    complete
}

/// Closes a replica whose table has become strong, has ceased to be or has a new round trip, because its timing
/// is fixed when it is opened. Its data stays. Returns false if that remains to be done.
async fn close_if_mode_changed(
    node: &Arc<LocalReplicas>,
    record: &PartitionRecord,
    table: &TableRecord,
) -> bool {
    let wanted =
        table.strong_of(record.id).map(|it| (it.since_ms, Duration::from_millis(it.round_trip_ms)));
    let hosted = record.id.is_cluster_wide().then(|| node.hosting.partition(record.id)).flatten();
    let Some(hosted) =
        hosted.filter(|it| it.strong.as_ref().map(|it| (it.since_ms, it.round_trip)) != wanted)
    else {
        return true;
    };
    let Some(_moving) = Moving::begin(node, record.id) else { return false };
    node.hosting.take_partition(record.id);
    hosted.group.close_for_sleep().await.is_ok()
}

/// How a replica begins.
pub enum Begins {
    Open,
    /// Open, together with the other child of its split.
    Child(ownership::SealFlush),
    /// Open, with the items that it has just loaded.
    Loaded,
    /// Asleep, if nothing is left to do for it.
    Asleep,
}

async fn load_and_open(moving: Moving, record: PartitionRecord, table: TableRecord) {
    let node = Arc::clone(&moving.node);
    let opened = async {
        let Some(moving) = loading::load(moving, &record, &table).await? else { return Ok(()) };
        open(moving, &record, &table, Begins::Loaded).await
    };
    if let Err(why) = opened.await {
        tracing::warn!(table = table.name, partition = record.id.0, %why, "cannot load a restored replica; retrying");
    }
    // Without this, the group would wait for an election timeout.
    let hosted = node.hosting.partition(record.id);
    if let Some(hosted) = hosted.filter(|_| record.first_leader == Some(node.id()))
        && hosted.group.leader().is_none()
    {
        let _ = hosted.group.elect().await;
    }
}

/// Opens a replica.
#[boxed]
pub async fn open(
    moving: Moving,
    record: &PartitionRecord,
    table: &TableRecord,
    begins: Begins,
) -> Result<(), String> {
    let node = &Arc::clone(&moving.node);
    let spec = spec_of(node, record, table)?;
    let engine = Arc::clone(&node.engine);
    let has_log = node.log.knows(GroupId::Partition(record.id).to_u64());
    let (keeps_state, stage) = (has_log || matches!(begins, Begins::Loaded), record.stage);
    let opened = spec.clone();
    let flush = match &begins {
        Begins::Child(flush) => flush.clone(),
        Begins::Open | Begins::Loaded | Begins::Asleep => ownership::SealFlush::default(),
    };
    let is_regional = table.strong_of(record.id).is_none();
    let load = is_regional.then(|| InitialLoad::of(&node.catalog(), table));
    let stores_marker = node.feature_level().allows(Feature::LoadMarkers);
    let replica = rt::blocking(move || {
        let replica = ownership::open(engine, opened, keeps_state, stage, &flush)?;
        let may_lack_load = load.map_or(Ok(false), |load| load.check(&replica, stores_marker))?;
        Ok::<_, PartitionError>((replica, may_lack_load))
    });
    let (replica, may_lack_load) = replica.await.map_err(|e| e.to_string())?;
    let group = GroupId::Partition(record.id);
    if matches!(begins, Begins::Asleep) && !may_lack_load && node.log.is_settled(group.to_u64()) {
        let has_all =
            replica.applied().map(|at| at.index.0) >= node.log.recovered_purge(group.to_u64());
        let settings = TableSettings::of(table);
        if has_all && closed_replicas::can_sleep(&replica, &settings).map_err(|e| e.to_string())? {
            let sleeping = SleepingPartition::of(
                &node.log,
                node.id(),
                &replica,
                settings,
                node.options.clock.now_ms(),
            );
            node.hosting.lay_down(sleeping.map_err(|e| e.to_string())?);
            return Ok(());
        }
    }
    let native = record.id.assigned_by().map(|native| {
        if rt::is_planted(rt::Planted::StrongSharedCursors) { spec.region } else { native }
    });
    let view = native.map(|native| ConsumerView {
        own: spec.region,
        native,
        had_parent: record.parent.is_some(),
    });
    let replica = SharedReplica::with_view(replica, view);
    if node.hosting.vector_caches.contains(record.id) {
        replica.lock().record_changed_keys();
    }
    let closed =
        Closed { record: record.clone(), table: table.clone(), spec, replica, may_lack_load };
    let machine = PartitionMachine::new(closed.replica.clone());
    let machine: Box<dyn StateMachine> =
        Box::new(machine.reporting_seal_to(node.hosting.seals.clone()));
    let missing = meridian_raft::rebuild::missing_upto(&node.log, group, machine.as_ref());
    let Some(upto) = missing else { return serve(node, closed, machine).await };
    rt::spawn(rebuild_and_serve(moving, closed, upto, machine));
    Ok(())
}

/// A replica whose group is not open yet.
struct Closed {
    record: PartitionRecord,
    table: TableRecord,
    spec: PartitionSpec,
    replica: SharedReplica,
    /// Whether it may lack the initial load of its table.
    may_lack_load: bool,
}

async fn rebuild_and_serve(
    moving: Moving,
    closed: Closed,
    upto: LogIndex,
    machine: Box<dyn StateMachine>,
) {
    let (node, id) = (&moving.node, closed.record.id);
    let peers = || {
        let mut peers: Vec<NodeId> =
            closed.record.replicas.nodes().filter(|peer| *peer != node.id()).collect();
        if let Some(all) =
            closed.table.global.as_ref().filter(|_| closed.table.strong_of(id).is_some())
        {
            let global = node.control.global_state();
            let others =
                all.statuses().map(|(region, _)| region).filter(|it| *it != node.options.region);
            peers.extend(others.flat_map(|region| global.nodes_of(region)).map(|(peer, _)| peer));
        }
        peers
    };
    let group = GroupId::Partition(id);
    let served = match snapshots::from_peers(node, group, &peers, upto, machine).await {
        Ok(machine) => serve(node, closed, machine).await,
        Err(why) => Err(why),
    };
    if let Err(why) = served {
        tracing::warn!(table = node.table_of(id), partition = id.0, %why, "a replica cannot be rebuilt yet");
    }
}

async fn serve(
    node: &Arc<LocalReplicas>,
    closed: Closed,
    machine: Box<dyn StateMachine>,
) -> Result<(), String> {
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
    .map_err(|e| e.to_string())?;
    group.raise_floor(record.floor.unwrap_or_default());
    if strong.is_none() {
        node.heartbeats.add(&group);
    }
    let barrier = Barrier::start(group.clone());
    let engine = Arc::clone(&node.engine);
    let mut evaluator = Evaluator::new(Arc::clone(&engine), spec.clone());
    let settings = TableSettings::of(&table);
    let slept = node.hosting.sleeping_partition(record.id);
    let acknowledged = slept.as_ref().map(|slept| slept.acknowledged()).unwrap_or_default();
    let rpo_gate = Arc::new(RpoGate::resuming(acknowledged));
    settings.clone().apply_to(&mut evaluator, &rpo_gate);
    let global = node.control.watch_global();
    let parked_hold = Arc::default();
    let queue = pipeline::start(PipelineOptions {
        group: group.clone(),
        evaluator,
        engine: Arc::clone(&engine),
        clock: Arc::clone(&node.options.clock),
        region: spec.region,
        barrier: barrier.clone(),
        rpo_gate: Arc::clone(&rpo_gate),
        parked_hold: Arc::clone(&parked_hold),
        feature_level: Box::new(move || global.borrow().feature_level()),
        answers_at_once: false,
    });
    let settings = SettingsSender::new(settings);
    let barrier = if strong.is_some() { Barrier::start_on_replica(group.clone()) } else { barrier };
    let (region, peers) = (&node.options.region, node.peers.clone());
    let hosted = HostedPartition {
        spec,
        group: group.clone(),
        engine,
        replica,
        barrier,
        queue,
        tasks: Arc::default(),
        news: watch::Sender::new(0),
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
        sleep_state: SleepState::new(slept),
        strong: strong.map(|it| StrongReplica::new(it, region, node.id(), peers, group.clone())),
    };
    let hosted = Arc::new(hosted);
    if strong.is_none() {
        hosted.follow_initial_load(&table, may_lack_load, node.control.watch_catalog());
    }
    node.hosting.add_partition(Arc::clone(&hosted));
    (node.start_tasks)(&hosted);
    if node.shuts_down_if_stopping(&group).await {
        return Ok(());
    }
    // The group of a partition with a cluster-wide id exists already, and adds this replica as a learner.
    let is_new =
        table.status == TableStatus::Creating && !group.has_entries() && !table.is_bulk_loaded();
    if is_new && strong.is_some() && rt::is_planted(rt::Planted::StrongSecondGroup) {
        let _ = group.initialize(&[node.id()]).await;
    } else if is_new && !record.id.is_cluster_wide() {
        rt::spawn(start_group(Arc::clone(node), hosted, record, table));
    } else {
        group.elect_if_alone().await;
    }
    Ok(())
}

/// Starts a new partition's group: the first leader at once, and any other voter if no entry reaches it in time. The
/// future is boxed because it can open the replica again.
fn start_group(
    node: Arc<LocalReplicas>,
    hosted: Arc<HostedPartition>,
    record: PartitionRecord,
    table: TableRecord,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (group, voters) = (&hosted.group, &record.replicas.voters);
        let is_open =
            || node.hosting.partition(record.id).is_some_and(|it| Arc::ptr_eq(&it, &hosted));
        let mut is_first = record.first_leader == Some(node.id());
        let started = async {
            while voters.contains(&node.id()) {
                let waits = !std::mem::take(&mut is_first);
                if waits && node.until_stopped(rt::sleep(FIRST_LEADER_TIMEOUT)).await.is_none() {
                    break;
                }
                if group.has_entries() || !is_open() {
                    break;
                }
                if group.is_pristine() {
                    group.initialize(voters).await?;
                } else if let Some(moving) = Moving::begin(&node, record.id).filter(|_| is_open()) {
                    node.hosting.take_partition(record.id);
                    group.close_with_first_entry(voters).await?;
                    return open(moving, &record, &table, Begins::Open).await;
                }
            }
            Ok(())
        };
        if let Err(why) = started.await {
            tracing::warn!(partition = record.id.0, %why, "cannot start a new partition");
        }
    })
}

/// Closes a replica and removes its data; true when nothing is left. The log goes last: as long as it is there, what
/// was cut short is found again.
pub async fn close(node: &LocalReplicas, partition: PartitionId, has_moved: bool) -> bool {
    let open = node.hosting.partition(partition);
    let spec = node.hosting.spec(partition);
    node.hosting.take_partition(partition);
    if let Some(hosted) = &open
        && hosted.group.close_for_sleep().await.is_err()
    {
        return false;
    }
    // The planner may already have given the partition back to this node. Its leader then counts on the entries that
    // the old replica has acknowledged since. The next pass reopens it, or removes it as an orphan.
    if has_moved && !is_unassigned_now(node, partition).await {
        return false;
    }
    let (Some(spec), engine) = (spec, Arc::clone(&node.engine)) else { return true };
    if rt::is_planted(rt::Planted::ParentDeletesItems) {
        let mut batch = meridian_storage::Batch::new();
        batch.delete(meridian_partition::layout::disowned_key(partition));
        let _ = engine.write(batch);
    }
    let gone = rt::blocking(move || PartitionReplica::for_install(engine, spec).destroy()).await;
    if let Err(why) = gone {
        tracing::warn!(partition = partition.0, %why, "cannot delete the data of a removed replica");
        return false;
    }
    let forgotten = node.log.forget(GroupId::Partition(partition).to_u64()).await;
    match &forgotten {
        Ok(()) => tracing::info!(partition = partition.0, "a replica was removed from this node"),
        Err(why) => {
            tracing::warn!(partition = partition.0, %why, "cannot delete the Raft log of a closed replica")
        }
    }
    forgotten.is_ok()
}

/// Whether the region's current state gives this node no replica of a partition; false if that cannot be confirmed.
async fn is_unassigned_now(node: &LocalReplicas, partition: PartitionId) -> bool {
    node.region_as_of_now().await.is_some_and(|state| {
        state.partitions().get(&partition).is_none_or(|record| !record.replicas.holds(node.id()))
    })
}
