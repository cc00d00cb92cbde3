//! Puts idle partition replicas to sleep and wakes them. A sleeping group has no timers, tasks or
//! messages, and uses a few KB of memory.
//!
//! The leader of an idle group initiates sleep. It releases its log, stops its heartbeats and asks
//! the other members to close their replicas. Once all have done so, it closes its own. The group's
//! vote and applied state are on disk. Any request or message reopens a replica before it is
//! handled, and the previous leader is elected again unless it is evicted.
//!
//! # Invariants
//!
//! - A replica falls asleep only after it has applied everything that its group committed.
//! - The log is purged only up to an entry that every member is known to have, so an absent member
//!   needs no snapshot.
//! - No request fails because a group fell asleep. A request that arrives too late is rejected and
//!   retried.
//! - A group sleeps only while its leader has no pending work ([`duties`], `closed_replicas::can_sleep`),
//!   and wakes when work is due.
//!
//! Tested by `cluster_tests/sleep/idle.rs` and `cluster_tests/sleep/followed.rs`.

mod duties;
mod freezes;

pub use duties::{Duties, watch_due};

use crate::replicas::local::LocalReplicas;
use crate::replicas::local::Moving;
use crate::replicas::partitions::{Begins, open};
use bytes::Bytes;
use futures_util::future::join_all;
use meridian_base::{GroupId, LogIndex, NodeId, PartitionId, Position};
use meridian_partition::PartitionReplica;
use meridian_replica::messages::control::{
    ControlAnswer, ControlRequest, SleepPoint, decode, encode,
};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::sleep::closed_replicas::{SleepingPartition, can_sleep};
use meridian_runtime as rt;
use meridian_transport::{Kind, SLEEPING_PARTITIONS};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// Interval between scans for idle groups.
const INTERVAL: Duration = Duration::from_secs(2);
/// The same while partitions wait to be frozen or thawed. Each scan that closes replicas flushes the engines.
const INTERVAL_EXPEDITED: Duration = Duration::from_millis(400);
/// For how long nobody uses a group before it sleeps. One that cannot sleep is asked again after as long.
const IDLE: Duration = Duration::from_secs(60);
/// The same for a group that nobody has used since it was opened: where hundreds of tables are made one after
/// the other, those that are awake slow down the next one.
const UNUSED: Duration = Duration::from_secs(5);
/// Groups that are put to sleep at once.
const AT_ONCE: usize = 256;
/// How long a member may take to close its replicas: its engine is made durable first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Replicas that are opened at once.
const WAKING_MAX: usize = 32;

/// What a replica was seen at, and since when.
struct Seen {
    uses: u64,
    /// The end of its change log. What other regions announce goes to the Raft log as long as it is awake.
    end: Position,
    since: rt::Instant,
}

/// For how long the replicas that lead here were idle.
#[derive(Default)]
pub struct Idle {
    seen: BTreeMap<PartitionId, Seen>,
    /// These need no idle period unless they were used.
    expedited: BTreeSet<PartitionId>,
}

impl Idle {
    /// For how long the replica was idle.
    fn since(&mut self, hosted: &HostedPartition) -> Duration {
        let (uses, end) = (hosted.uses.load(Ordering::Relaxed), hosted.replica.end());
        let now = Seen { uses, end, since: rt::now() };
        let seen = self.seen.entry(hosted.spec.partition).or_insert(now);
        if (seen.uses, seen.end) != (uses, end) {
            *seen = Seen { uses, end, since: rt::now() };
        }
        seen.since.elapsed()
    }
}

/// Runs until the node stops.
pub async fn put_to_sleep(node: Arc<LocalReplicas>) {
    let (sender, expedited) = watch::channel(BTreeSet::new());
    tokio::select! {
        biased;
        () = scan(&node, expedited) => {}
        never = freezes::run(&node, sender) => match never {},
    }
}

async fn scan(node: &Arc<LocalReplicas>, mut expedited: watch::Receiver<BTreeSet<PartitionId>>) {
    let mut idle = Idle::default();
    let idle_min = rt::knobs().idle_before_sleep.unwrap_or(IDLE);
    loop {
        let soon = async {
            let _ = expedited.wait_for(|ids| !ids.is_empty()).await;
            rt::sleep(INTERVAL_EXPEDITED).await;
        };
        if node.until_stopped(rt::timeout(INTERVAL, soon)).await.is_none() {
            return;
        }
        idle.expedited = expedited.borrow().clone();
        sleep_idle_partitions(node, &mut idle, idle_min).await;
    }
}

/// Puts the groups to sleep that this node leads and nobody used for so long.
pub async fn sleep_idle_partitions(node: &Arc<LocalReplicas>, idle: &mut Idle, idle_min: Duration) {
    let duties = Duties::now(node);
    let hosted = node.hosting.partitions();
    let led: Vec<_> = hosted.into_iter().filter(|one| one.group.leading().is_some()).collect();
    let known: BTreeSet<PartitionId> = led.iter().map(|one| one.spec.partition).collect();
    idle.seen.retain(|id, _| known.contains(id));
    let expedited = std::mem::take(&mut idle.expedited);
    let min = |one: &HostedPartition| match one.uses.load(Ordering::Relaxed) {
        0 if expedited.contains(&one.spec.partition) => Duration::ZERO,
        0 => idle_min.min(UNUSED),
        _ => idle_min,
    };
    let unused = led.into_iter().filter(|one| {
        let (header, marks) = one.replica.state();
        let is_idle = idle.since(one) >= min(one)
            && duties.is_delivered(&one.spec, &marks, header.position)
            && duties.let_sleep(&one.spec, &marks, one.sleep_state.newest(&header));
        one.sleep_state.set_idle(is_idle);
        is_idle && one.tasks.can_sleep() && !one.sleep_state.is_kept_awake()
    });
    let unused: Vec<_> = unused.collect();
    for one in &unused {
        idle.seen.remove(&one.spec.partition);
    }
    for some in unused.chunks(AT_ONCE) {
        sleep_together(node, some).await;
    }
}

async fn sleep_together(node: &Arc<LocalReplicas>, led: &[Arc<HostedPartition>]) {
    let settled = led.iter().map(|one| async move { settle(node, one).await.then_some(one) });
    let settled: Vec<_> = join_all(settled).await.into_iter().flatten().collect();
    settled.iter().for_each(|one| one.group.suspend_timers(true));
    let mut asked: BTreeMap<NodeId, Vec<SleepPoint>> = BTreeMap::new();
    let mut ready = Vec::new();
    for hosted in settled {
        let Some((point, others)) = sleep_point(node, hosted) else {
            stay_awake(hosted);
            continue;
        };
        others.iter().for_each(|other| asked.entry(*other).or_default().push(point));
        ready.push((hosted, point, others));
    }
    let answers = asked.into_iter().map(|(other, groups)| ask(node, other, groups));
    let asleep: BTreeMap<NodeId, BTreeSet<u64>> = join_all(answers).await.into_iter().collect();
    let closed = ready.into_iter().map(|(hosted, point, others)| {
        let is_agreed = others.iter().all(|other| asleep[other].contains(&point.group));
        let (node, hosted) = (Arc::clone(node), Arc::clone(hosted));
        // A task of its own: whoever waits for it may give up.
        rt::spawn(async move {
            if !(is_agreed && close(&node, &hosted, point).await) {
                stay_awake(&hosted);
            }
        })
    });
    join_all(closed).await;
}

fn stay_awake(hosted: &HostedPartition) {
    hosted.group.suspend_timers(false);
    hosted.rpo_gate.begin_grace_period();
    hosted.sleep_state.set_falling_asleep(false);
}

/// Makes durable what a replica has, if that is all that there is to do for it.
async fn settle(node: &LocalReplicas, hosted: &HostedPartition) -> bool {
    let settings = hosted.settings.borrow().clone();
    let is_quiet = move |replica: &PartitionReplica| can_sleep(replica, &settings).unwrap_or(false);
    if hosted.may_lack_initial_load() || !hosted.replica.inspect(is_quiet).await {
        return false;
    }
    let Some((point, _)) = sleep_point(node, hosted) else { return false };
    hosted.sleep_state.set_falling_asleep(true);
    hosted.group.expedite_commit_notices();
    let settled = hosted.group.settle(LogIndex(point.last)).await;
    if let Err(why) = &settled {
        tracing::debug!(partition = %hosted.spec.partition, why, "cannot put an idle replica to sleep");
        stay_awake(hosted);
    }
    settled.is_ok()
}

/// What a leader tells the other members of its group, where all have all that there is.
fn sleep_point(
    node: &LocalReplicas,
    hosted: &HostedPartition,
) -> Option<(SleepPoint, Vec<NodeId>)> {
    let status = hosted.group.status();
    let last = status.last?;
    let has_all = |voter: &NodeId| *voter == node.id() || status.matched.get(voter) == Some(&last);
    // One that is away or too old would be closed by no one, and wake the others again.
    let may_sleep = |voter: &NodeId| {
        *voter == node.id()
            || node.peers.protocol(*voter).is_some_and(|speaks| speaks >= SLEEPING_PARTITIONS)
    };
    let is_ready = status.voters.iter().all(may_sleep)
        && status.applied == Some(last)
        && status.members_settled
        && status.configs.len() == 1
        && status.learners.is_empty()
        // The log cannot be purged beyond a recent snapshot.
        && status.receiving_snapshot.is_empty()
        && status.voters.iter().all(has_all);
    let point =
        SleepPoint { group: hosted.group.id().to_u64(), term: status.leading?, last: last.0 };
    let others = status.voters.iter().copied().filter(|voter| *voter != node.id());
    is_ready.then(|| (point, others.collect()))
}

/// Asks a member to close its replicas; gives those that it has closed.
async fn ask(
    node: &LocalReplicas,
    other: NodeId,
    groups: Vec<SleepPoint>,
) -> (NodeId, BTreeSet<u64>) {
    let message = Bytes::from(encode(&ControlRequest::Sleep { groups }));
    let answer = node.peers.call(other, Kind::Control, message, REQUEST_TIMEOUT).await;
    let closed = match answer.map(|bytes| decode(&bytes)) {
        Ok(Ok(ControlAnswer::Asleep { groups })) => groups.into_iter().collect(),
        // A node of release 0.1.0: its groups stay awake.
        Ok(_) | Err(_) => BTreeSet::new(),
    };
    (other, closed)
}

/// Closes an open replica, if it has nothing to do.
async fn close(node: &Arc<LocalReplicas>, hosted: &HostedPartition, point: SleepPoint) -> bool {
    let id = hosted.spec.partition;
    let Some(moving) = Moving::begin(node, id) else { return false };
    if !hosted.stop_if_idle().await {
        return false;
    }
    node.hosting.close_group(id);
    match hosted.group.close_for_sleep().await.and_then(|()| asleep(node, hosted)) {
        Ok((mut sleeping, can_sleep)) => {
            sleeping.agreed = Some(LogIndex(point.last));
            let is_as_agreed = can_sleep && sleeping.status.last == Some(LogIndex(point.last));
            node.hosting.lay_down(sleeping);
            drop(moving);
            if !is_as_agreed {
                // A request came in between, and its consumers need a leader.
                node.hosting.want(id, true);
            }
        }
        Err(why) => {
            tracing::error!(table = node.table_of(id), partition = %id, why, "cannot put a replica to sleep; reopening it");
            node.hosting.take_partition(id);
            open_again(node, moving, Begins::Open).await;
        }
    }
    true
}

/// What is kept of a replica that is closed, and whether nothing is left to do for it.
fn asleep(
    node: &LocalReplicas,
    hosted: &HostedPartition,
) -> Result<(SleepingPartition, bool), String> {
    let (settings, replica) = (hosted.settings.borrow().clone(), hosted.replica.lock());
    let can_sleep = can_sleep(&replica, &settings).map_err(|e| e.to_string())?;
    let now_ms = node.options.clock.now_ms();
    let sleeping = SleepingPartition::of(&node.log, node.id(), &replica, settings, now_ms);
    let mut sleeping = sleeping.map_err(|e| e.to_string())?;
    sleeping.since_ms = Some(now_ms);
    sleeping.newest = hosted.sleep_state.newest(replica.header());
    for (region, closed) in hosted.rpo_gate.acknowledged() {
        sleeping.acknowledge(region, closed);
    }
    Ok((sleeping, can_sleep))
}

async fn open_again(node: &Arc<LocalReplicas>, moving: Moving, begins: Begins) {
    let (catalog, id) = (node.catalog(), moving.id());
    let Some(record) = catalog.partition(id) else { return };
    let Some(table) = catalog.table_by_id(record.table) else { return };
    if let Err(why) = open(moving, record, table, begins).await {
        tracing::warn!(table = table.name, partition = %id, why, "a replica cannot be opened yet");
    }
}

/// Opens replicas that sleep and are asked for; runs until the node stops.
pub async fn wake(node: Arc<LocalReplicas>) {
    let mut wanted = node.hosting.watch_wanted();
    let places = Arc::new(Semaphore::new(WAKING_MAX));
    while let Some(Ok(())) = node.until_stopped(wanted.changed()).await {
        for (id, needs_leader) in node.hosting.take_wanted() {
            let (node, places) = (Arc::clone(&node), Arc::clone(&places));
            rt::spawn(async move {
                let _place = places.acquire().await;
                wake_one(&node, id, needs_leader).await;
            });
        }
    }
}

async fn wake_one(node: &Arc<LocalReplicas>, id: PartitionId, needs_leader: bool) {
    let Some(moving) = Moving::begin(node, id) else { return };
    let Some(sleeping) = node.hosting.sleeping_partition(id) else { return };
    open_again(node, moving, Begins::Open).await;
    // The last leader campaigns. If it is evicted, any other replica that a request reaches does.
    let campaigns = match sleeping.status.leader {
        Some(leader) if node.performance.is_evicted(leader) => leader != node.id(),
        _ => sleeping.status.leading.is_some(),
    };
    if let Some(hosted) = node.hosting.partition(id)
        && needs_leader
        && campaigns
        && let Err(why) = hosted.group.elect().await
    {
        tracing::debug!(partition = %id, why, "a woken replica cannot start an election");
    }
}

impl LocalReplicas {
    /// Closes replicas whose leader says that nobody uses them; gives those that are closed.
    pub async fn sleep_here(self: &Arc<Self>, leader: NodeId, groups: Vec<SleepPoint>) -> Vec<u64> {
        let closed = groups.into_iter().map(|point| {
            let node = Arc::clone(self);
            rt::spawn(async move { node.sleep_one(leader, point).await.then_some(point.group) })
        });
        join_all(closed).await.into_iter().flatten().flatten().collect()
    }

    async fn sleep_one(self: &Arc<Self>, leader: NodeId, point: SleepPoint) -> bool {
        let (id, last) = (GroupId::from_u64(point.group), Some(LogIndex(point.last)));
        let GroupId::Partition(partition) = id else { return false };
        let Some(hosted) = self.hosting.partition(partition) else {
            return self.hosting.applied(id) == last;
        };
        hosted.group.refresh_for_read().await;
        let status = hosted.group.status();
        let is_same = (status.leader, status.term) == (Some(leader), point.term)
            && (status.last, status.applied) == (last, last);
        if !is_same || hosted.may_lack_initial_load() {
            return false;
        }
        hosted.group.suspend_timers(true);
        let is_settled = hosted.group.settle(LogIndex(point.last)).await.is_ok();
        let is_closed = is_settled && close(self, &hosted, point).await;
        if !is_closed {
            hosted.group.suspend_timers(false);
        }
        is_closed
    }
}
