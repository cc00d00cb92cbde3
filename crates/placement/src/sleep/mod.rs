//! Puts idle partition replicas to sleep and wakes them. A sleeping group has no timers, tasks or
//! messages, and uses a few KB of memory.
//!
//! The leader of an idle group initiates sleep. It purges its log, stops its heartbeats and asks the other members to
//! close their replicas. Once all have done so, it closes its own. The group's vote and applied state are on disk. Any
//! request or message reopens a replica before it is handled, and the previous leader is elected again unless it is
//! evicted.
//!
//! # Invariants
//!
//! - A replica falls asleep only after it has applied everything that its group committed.
//! - The log is purged only up to an entry that every member is known to have, so an absent member
//!   needs no snapshot.
//! - No request fails because a group fell asleep. A request that arrives too late is rejected and
//!   retried. A leader that receives one does not wait for a slow member to close its replica.
//! - A group sleeps only while its leader has no pending work ([`duties`], `closed_replicas::can_sleep`),
//!   and wakes when work is due.
//!
//! Tested by `cluster_tests/sleep/idle.rs` and `cluster_tests/sleep/followed.rs`.

mod duties;
mod freezes;
pub(crate) mod remote_wakes;

pub use duties::{Duties, watch_due};

use crate::errors::ReplicaError;
use crate::replicas::local::LocalReplicas;
use crate::replicas::local::ReplicaGuard;
use crate::replicas::partitions::{StartState, open};
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, LogIndex, NodeId, PartitionId, Position};
use meridian_partition::PartitionReplica;
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, SleepPoint, decode, encode,
};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::sleep::closed_replicas::{SleepingPartition, can_sleep};
use meridian_runtime as rt;
use meridian_transport::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Interval between scans for idle groups.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval while partitions wait to be frozen or thawed. Each scan that closes replicas flushes the engines.
const INTERVAL_EXPEDITED: Duration = Duration::from_millis(400);
/// How long a group must be idle before it sleeps. A group that cannot sleep is checked again after the same time.
const IDLE: Duration = Duration::from_secs(60);
/// The idle time for a group that has not been used since it was opened. If hundreds of tables are created in sequence,
/// their open replicas slow down the next creation.
const IDLE_UNUSED: Duration = Duration::from_secs(5);
/// The maximum number of groups that are put to sleep together.
const BATCH_GROUPS_MAX: usize = 256;
/// How long a member may take to close its replicas, which includes a flush of its engine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a leader that waits for its members checks whether it has received a request.
const USE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of replicas that are opened concurrently.
const WAKING_MAX: usize = 32;

/// A replica's activity counters, and when they last changed.
struct Activity {
    uses: u64,
    /// The end of its change log. The Raft log is no sign of activity, because it stores other regions' announcements
    /// while the replica is awake.
    end: Position,
    since: rt::Instant,
}

/// Tracks how long the replicas that this node leads have been idle.
#[derive(Default)]
pub struct Idle {
    seen: BTreeMap<PartitionId, Activity>,
    /// The partitions that need no idle period unless they were used.
    expedited: BTreeSet<PartitionId>,
}

impl Idle {
    /// How long the replica has been idle.
    fn idle_time(&mut self, hosted: &HostedPartition) -> Duration {
        let uses = hosted.uses.load(Ordering::Relaxed);
        let end = hosted.replica.end();
        let now = Activity { uses, end, since: rt::now() };
        let seen = self.seen.entry(hosted.spec.partition).or_insert(now);
        if (seen.uses, seen.end) != (uses, end) {
            *seen = Activity { uses, end, since: rt::now() };
        }
        seen.since.elapsed()
    }
}

/// Runs until the node stops.
pub async fn put_to_sleep(replicas: Arc<LocalReplicas>) {
    let (sender, expedited) = watch::channel(BTreeSet::new());
    tokio::select! {
        biased;
        () = scan(&replicas, expedited) => {}
        never = freezes::run(&replicas, sender) => never,
        never = remote_wakes::wake_groups_of_empty_voters(&replicas.node) => never,
    }
}

async fn scan(
    replicas: &Arc<LocalReplicas>,
    mut expedited: watch::Receiver<BTreeSet<PartitionId>>,
) {
    let mut idle = Idle::default();
    let idle_min = rt::knobs().idle_before_sleep.unwrap_or(IDLE);
    loop {
        let soon = async {
            let _ = expedited.wait_for(|ids| !ids.is_empty()).await;
            rt::sleep(INTERVAL_EXPEDITED).await;
        };
        if replicas.node.until_stopped(rt::timeout(INTERVAL, soon)).await.is_none() {
            return;
        }
        idle.expedited = expedited.borrow().clone();
        sleep_idle_partitions(replicas, &mut idle, idle_min).await;
    }
}

/// Puts the groups to sleep that this node leads and that have been idle for `idle_min`.
pub async fn sleep_idle_partitions(
    replicas: &Arc<LocalReplicas>,
    idle: &mut Idle,
    idle_min: Duration,
) {
    let duties = Duties::now(replicas);
    let hosted = replicas.node.hosting.partitions();
    let led: Vec<_> = hosted.into_iter().filter(|one| one.group.leader_term().is_some()).collect();
    let known: BTreeSet<PartitionId> = led.iter().map(|one| one.spec.partition).collect();
    idle.seen.retain(|id, _| known.contains(id));
    let expedited = std::mem::take(&mut idle.expedited);
    let min = |one: &HostedPartition| match one.uses.load(Ordering::Relaxed) {
        0 if expedited.contains(&one.spec.partition) => Duration::ZERO,
        0 => idle_min.min(IDLE_UNUSED),
        _ => idle_min,
    };
    let unused = led.into_iter().filter(|one| {
        let (header, marks) = one.replica.state();
        let idle_time = idle.idle_time(one);
        let is_idle_soon = idle_time + INTERVAL >= min(one)
            && duties.allow_sleep(&one.spec, &marks, one.sleep_state.newest(&header));
        let is_idle = is_idle_soon
            && idle_time >= min(one)
            && duties.is_delivered(&one.spec, &marks, header.position);
        one.sleep_state.set_idle(is_idle);
        if !is_idle_soon || !one.tasks.can_sleep() || one.sleep_state.is_kept_awake() {
            return false;
        }
        // This begins one scan early, so that held notes do not postpone the sleep.
        one.release_notes();
        is_idle && !one.pacing.holds_notes()
    });
    let unused: Vec<_> = unused.collect();
    for one in &unused {
        idle.seen.remove(&one.spec.partition);
    }
    for batch in unused.chunks(BATCH_GROUPS_MAX) {
        sleep_together(replicas, batch).await;
    }
}

async fn sleep_together(replicas: &Arc<LocalReplicas>, led: &[Arc<HostedPartition>]) {
    let settled = led
        .iter()
        .map(|one| async move { prepare_for_sleep(&replicas.node, one).await.then_some(one) });
    let settled: Vec<_> = join_all(settled).await.into_iter().flatten().collect();
    settled.iter().for_each(|one| one.group.suspend_timers(true));
    let mut asked: BTreeMap<NodeId, Vec<SleepPoint>> = BTreeMap::new();
    let mut ready = Vec::new();
    for hosted in settled {
        let Some((point, others)) = sleep_point(&replicas.node, hosted) else {
            stay_awake(hosted);
            continue;
        };
        others.iter().for_each(|other| asked.entry(*other).or_default().push(point));
        ready.push((hosted, point, others));
    }
    let responses = asked.into_iter().map(|(other, groups)| ask(&replicas.node, other, groups));
    let waiting = ready.iter().map(|(hosted, ..)| Arc::clone(hosted)).collect();
    let asleep: BTreeMap<NodeId, BTreeSet<u64>> = tokio::select! {
        biased;
        responses = join_all(responses) => responses.into_iter().collect(),
        never = stay_awake_if_used(waiting) => never,
    };
    let closed = ready.into_iter().map(|(hosted, point, others)| {
        let is_agreed = hosted.sleep_state.is_falling_asleep()
            && others.iter().all(|other| asleep[other].contains(&point.group));
        let replicas = Arc::clone(replicas);
        let hosted = Arc::clone(hosted);
        // This runs in its own task, because the caller may be cancelled.
        rt::spawn(async move {
            if !(is_agreed && close(&replicas, &hosted, point).await) {
                stay_awake(&hosted);
            }
        })
    });
    join_all(closed).await;
}

/// Resumes the heartbeats of each leader that receives a request. Without them its lease expires, and it refuses writes.
async fn stay_awake_if_used(waiting: Vec<Arc<HostedPartition>>) -> ! {
    let uses = |hosted: &HostedPartition| hosted.uses.load(Ordering::Relaxed);
    let mut unused: Vec<_> = waiting.iter().map(|hosted| (hosted, uses(hosted))).collect();
    loop {
        rt::sleep(USE_CHECK_INTERVAL).await;
        for (hosted, _) in unused.extract_if(.., |(hosted, before)| uses(hosted) != *before) {
            stay_awake(hosted);
        }
    }
}

fn stay_awake(hosted: &HostedPartition) {
    hosted.group.suspend_timers(false);
    hosted.rpo_gate.begin_grace_period();
    hosted.sleep_state.set_falling_asleep(false);
}

/// Makes a replica's state durable if it has no pending work. Returns whether it is ready to sleep.
async fn prepare_for_sleep(node: &NodeContext, hosted: &HostedPartition) -> bool {
    let settings = hosted.settings.borrow().clone();
    let is_quiet = move |replica: &PartitionReplica| can_sleep(replica, &settings).unwrap_or(false);
    if hosted.may_lack_initial_load() || !hosted.replica.inspect(is_quiet).await {
        return false;
    }
    let Some((point, _)) = sleep_point(node, hosted) else { return false };
    hosted.sleep_state.set_falling_asleep(true);
    hosted.group.expedite_commit_notices();
    let settled = hosted.group.persist_and_purge(LogIndex(point.last)).await;
    if let Err(error) = &settled {
        tracing::debug!(partition = %hosted.spec.partition, why = %error, "cannot put an idle replica to sleep");
        stay_awake(hosted);
    }
    settled.is_ok()
}

/// The log position at which a group can sleep, and the other voters. `None` unless all voters have the whole log.
fn sleep_point(node: &NodeContext, hosted: &HostedPartition) -> Option<(SleepPoint, Vec<NodeId>)> {
    let status = hosted.group.status();
    let last = status.last?;
    let is_caught_up =
        |voter: &NodeId| *voter == node.id() || status.matched.get(voter) == Some(&last);
    // A voter that is unreachable would stay open, and wake the others again.
    let is_connected =
        |voter: &NodeId| *voter == node.id() || node.peers.protocol(*voter).is_some();
    let is_ready = status.voters.iter().all(is_connected)
        && status.applied == Some(last)
        && status.is_membership_applied
        && status.configs.len() == 1
        && status.learners.is_empty()
        // The log cannot be purged beyond a recent snapshot.
        && status.receiving_snapshot.is_empty()
        && status.voters.iter().all(is_caught_up);
    let point =
        SleepPoint { group: hosted.group.id().to_u64(), term: status.leader_term?, last: last.0 };
    let others = status.voters.iter().copied().filter(|voter| *voter != node.id());
    is_ready.then(|| (point, others.collect()))
}

/// Asks a member to close its replicas, and returns the groups that it has closed.
async fn ask(
    node: &NodeContext,
    other: NodeId,
    groups: Vec<SleepPoint>,
) -> (NodeId, BTreeSet<u64>) {
    let message = Bytes::from(encode(&ControlRequest::Sleep { groups }));
    let response = node.peers.call(other, Kind::Control, message, REQUEST_TIMEOUT).await;
    let closed = match response.map(|bytes| decode(&bytes)) {
        Ok(Ok(ControlResponse::Asleep { groups })) => groups.into_iter().collect(),
        Ok(_) | Err(_) => BTreeSet::new(),
    };
    (other, closed)
}

/// Closes an open replica, if it has nothing to do.
async fn close(replicas: &Arc<LocalReplicas>, hosted: &HostedPartition, point: SleepPoint) -> bool {
    let node = &replicas.node;
    let id = hosted.spec.partition;
    let Some(guard) = ReplicaGuard::begin(replicas, id) else { return false };
    if !hosted.stop_if_idle().await {
        return false;
    }
    node.hosting.close_group(id);
    let closed = hosted
        .group
        .close_for_sleep()
        .await
        .map_err(|error| ReplicaError::CloseGroup(error.to_string()));
    match closed.and_then(|()| sleeping_state(node, hosted)) {
        Ok((mut sleeping, can_sleep)) => {
            sleeping.agreed = Some(LogIndex(point.last));
            let is_as_agreed = can_sleep && sleeping.status.last == Some(LogIndex(point.last));
            node.hosting.add_sleeping(sleeping);
            drop(guard);
            if !is_as_agreed {
                // A request arrived meanwhile, and the consumers of its changes need a leader.
                node.hosting.request_wake(id, true);
            }
        }
        Err(error) => {
            tracing::error!(table = node.table_name_of(id), partition = %id, why = %error, "cannot put a replica to sleep; reopening it");
            node.hosting.take_partition(id);
            reopen(replicas, guard, StartState::Open).await;
        }
    }
    true
}

/// The state that is kept of a closed replica, and whether the replica has no pending work.
fn sleeping_state(
    node: &NodeContext,
    hosted: &HostedPartition,
) -> Result<(SleepingPartition, bool), ReplicaError> {
    let settings = hosted.settings.borrow().clone();
    let replica = hosted.replica.lock();
    let can_sleep = can_sleep(&replica, &settings)?;
    let now_ms = node.options.clock.now_ms();
    let sleeping = SleepingPartition::of(&node.log, node.id(), &replica, settings, now_ms);
    let mut sleeping = sleeping?;
    sleeping.since_ms = Some(now_ms);
    if sleeping.status.leader_term.is_some() {
        sleeping.settings.ttl = hosted.sleep_state.ttl_for_sleep(sleeping.settings.ttl.take());
    }
    sleeping.newest = hosted.sleep_state.newest(replica.header());
    for (region, closed) in hosted.rpo_gate.acknowledged() {
        sleeping.acknowledge(region, closed);
    }
    Ok((sleeping, can_sleep))
}

async fn reopen(replicas: &Arc<LocalReplicas>, guard: ReplicaGuard, begins: StartState) {
    let catalog = replicas.node.catalog();
    let id = guard.id();
    let Some(record) = catalog.partition(id) else { return };
    let Some(table) = catalog.table_by_id(record.table) else { return };
    if let Err(error) = open(guard, record, table, begins).await {
        tracing::warn!(table = table.name, partition = %id, why = %error, "a replica cannot be opened yet");
    }
}

/// Opens the sleeping replicas that a request or message needs. Runs until the node stops.
pub async fn wake(replicas: Arc<LocalReplicas>) {
    let mut wanted = replicas.node.hosting.watch_wake_requests();
    let permits = Arc::new(Semaphore::new(WAKING_MAX));
    while let Some(Ok(())) = replicas.node.until_stopped(wanted.changed()).await {
        for (id, needs_leader) in replicas.node.hosting.take_wake_requests() {
            let replicas = Arc::clone(&replicas);
            let permits = Arc::clone(&permits);
            rt::spawn(async move {
                let _permit = permits.acquire().await;
                wake_one(&replicas, id, needs_leader).await;
            });
        }
    }
}

async fn wake_one(replicas: &Arc<LocalReplicas>, id: PartitionId, needs_leader: bool) {
    let node = &replicas.node;
    let Some(guard) = ReplicaGuard::begin(replicas, id) else { return };
    let Some(sleeping) = node.hosting.sleeping_partition(id) else { return };
    reopen(replicas, guard, StartState::Open).await;
    // The last leader campaigns. If it is evicted, any other replica that receives a request campaigns instead.
    let campaigns = match sleeping.status.leader {
        Some(leader) if node.performance.is_evicted(leader) => leader != node.id(),
        _ => sleeping.status.leader_term.is_some(),
    };
    if let Some(hosted) = node.hosting.partition(id)
        && needs_leader
        && campaigns
        && let Err(error) = hosted.group.elect().await
    {
        tracing::debug!(partition = %id, why = %error, "a woken replica cannot start an election");
    }
}

impl LocalReplicas {
    /// Closes replicas at the request of their leader, and returns the groups that are closed.
    pub async fn sleep_here(self: &Arc<Self>, leader: NodeId, groups: Vec<SleepPoint>) -> Vec<u64> {
        let closed = groups.into_iter().map(|point| {
            let node = Arc::clone(self);
            rt::spawn(async move { node.sleep_one(leader, point).await.then_some(point.group) })
        });
        join_all(closed).await.into_iter().flatten().flatten().collect()
    }

    async fn sleep_one(self: &Arc<Self>, leader: NodeId, point: SleepPoint) -> bool {
        let id = GroupId::from_u64(point.group);
        let last = Some(LogIndex(point.last));
        let GroupId::Partition(partition) = id else { return false };
        let Some(hosted) = self.node.hosting.partition(partition) else {
            return self.node.hosting.applied(id) == last;
        };
        hosted.group.refresh_for_read().await;
        let status = hosted.group.status();
        let is_same = (status.leader, status.term) == (Some(leader), point.term)
            && (status.last, status.applied) == (last, last);
        // A former leader cannot purge its log beyond a snapshot that it has recently sent.
        if !is_same || !status.receiving_snapshot.is_empty() || hosted.may_lack_initial_load() {
            return false;
        }
        hosted.group.suspend_timers(true);
        let is_settled = hosted.group.persist_and_purge(LogIndex(point.last)).await.is_ok();
        let is_closed = is_settled && close(self, &hosted, point).await;
        if !is_closed {
            hosted.group.suspend_timers(false);
        }
        is_closed
    }
}
