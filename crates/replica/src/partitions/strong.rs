//! The additional state of a replica whose group spans regions, and the orders that a region's consumers send to the
//! leader.
//!
//! The leader appoints one voter in each region as its *steward*, which runs the region's indexes, stream and archive
//! from its own replica.
//!
//! # Invariants
//!
//! - A leader accepts a region's orders from one node at a time, so a replaced steward fails as a deposed leader does.
//! - When an order returns, the local replica has applied it.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use crate::messages::control::{
    ControlAnswer, ControlRequest, StewardAnswer, StewardOrder, decode, encode,
};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::{Order, Work};
use crate::refused::Refused;
use bytes::Bytes;
use meridian_base::{LogIndex, NodeId, Position};
use meridian_control::strong::Strong;
use meridian_partition::{ClosedCommitTime, Consumer};
use meridian_raft::{Group, GroupStatus, rt};
use meridian_transport::{Kind, Peers};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// A peer is silent after two keepalive intervals and a round trip.
const SILENCE: Duration = Duration::from_secs(1);
/// How long an operation may take, in addition to two round trips.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks of whether an operation can still succeed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a steward keeps its appointment without an order, in addition to two round trips.
const STEWARD_LEASE: Duration = Duration::from_secs(2);
/// Entries by which a voter may lag and still count as caught up.
const LAG_ENTRIES_MAX: u64 = 1024;

pub struct StrongReplica {
    /// The conversion for which the replica was opened.
    pub since_ms: u64,
    pub round_trip: Duration,
    pub is_witness: bool,
    node: NodeId,
    peers: Peers,
    group: Group,
    leading: Mutex<Leading>,
}

/// What a leader keeps in memory, by region number.
#[derive(Default)]
struct Leading {
    /// With the time of the last order.
    stewards: BTreeMap<u16, (NodeId, rt::Instant)>,
    writes: BTreeMap<u16, u64>,
}

/// Whether another member is close to the end of a leader's log.
pub fn is_caught_up(status: &GroupStatus, member: NodeId) -> bool {
    let least = status.last.map(|last| LogIndex(last.0.saturating_sub(LAG_ENTRIES_MAX)));
    status.matched.get(&member).copied() >= least
}

impl StrongReplica {
    pub fn new(strong: &Strong, region: &str, node: NodeId, peers: Peers, group: Group) -> Self {
        StrongReplica {
            since_ms: strong.since_ms,
            round_trip: Duration::from_millis(strong.round_trip_ms),
            is_witness: strong.is_witness(region),
            node,
            peers,
            group,
            leading: Mutex::default(),
        }
    }

    fn leading(&self) -> MutexGuard<'_, Leading> {
        self.leading.lock().expect("no holder panics")
    }

    pub fn hears(&self, node: NodeId) -> bool {
        node == self.node || {
            let link = self.peers.link(node);
            link.connected && link.silent.is_some_and(|silent| silent <= SILENCE + self.round_trip)
        }
    }

    pub fn reaches_quorum(&self) -> bool {
        self.group.is_quorum(|voter| self.hears(voter))
    }

    pub fn live_leader(&self) -> Option<NodeId> {
        self.group.leader().filter(|leader| self.hears(*leader))
    }

    /// The voters that this leader hears and that are close to the end of its log, including itself.
    pub fn caught_up_voters(&self) -> Vec<NodeId> {
        let status = self.group.status();
        let is_close = |voter: &NodeId| *voter == self.node || is_caught_up(&status, *voter);
        status
            .voters
            .iter()
            .copied()
            .filter(|voter| is_close(voter) && self.hears(*voter))
            .collect()
    }

    /// Runs an operation until it ends, times out or becomes hopeless.
    pub async fn unless<T>(
        &self,
        is_hopeless: impl Fn() -> bool,
        operation: impl Future<Output = T>,
    ) -> Option<T> {
        let deadline = rt::now() + TIMEOUT + 2 * self.round_trip;
        let mut operation = std::pin::pin!(operation);
        loop {
            match rt::timeout(POLL_INTERVAL, &mut operation).await {
                Ok(done) => return Some(done),
                Err(_) if is_hopeless() || rt::now() >= deadline => return None,
                Err(_) => {}
            }
        }
    }

    pub(crate) fn note_write(&self, region: u16) {
        *self.leading().writes.entry(region).or_default() += 1;
    }

    /// The writes that each region has sent to this leader since the last call.
    pub fn take_writes(&self) -> BTreeMap<u16, u64> {
        std::mem::take(&mut self.leading().writes)
    }

    pub fn steward_lease(&self) -> Duration {
        STEWARD_LEASE + 2 * self.round_trip
    }

    /// Appoints a node or renews its appointment, unless its region has another steward.
    fn appoint(&self, region: u16, node: NodeId) -> bool {
        let stewards = &mut self.leading().stewards;
        let is_free = stewards
            .get(&region)
            .is_none_or(|(steward, at)| *steward == node || at.elapsed() > self.steward_lease());
        if is_free {
            stewards.insert(region, (node, rt::now()));
        }
        is_free
    }
}

impl StewardOrder {
    /// The form in which an order about a consumer is sent to the leader; `None` for the leader's own orders.
    pub(crate) fn of(order: &Order) -> Option<StewardOrder> {
        match order {
            Order::StartConsumer(consumer) => Some(StewardOrder::Start(consumer.encode())),
            Order::Cursor(consumer, at) => Some(StewardOrder::Cursor(consumer.encode(), at.0)),
            Order::DropConsumer(consumer) => Some(StewardOrder::Drop(consumer.encode())),
            _ => None,
        }
    }
}

impl StewardAnswer {
    pub(crate) fn closed(&self) -> Result<ClosedCommitTime, Refused> {
        let (commit_ms, position) = self.closed.ok_or(Refused::Retry)?;
        Ok(ClosedCommitTime { commit_ms, position: Position(position) })
    }
}

impl HostedPartition {
    /// Sends an order as this region's steward. `Refused::Elsewhere` means that another node is the steward.
    pub async fn send_as_steward(&self, order: StewardOrder) -> Result<StewardAnswer, Refused> {
        let strong = self.strong.as_ref().ok_or(Refused::Retry)?;
        let leader = strong.live_leader().ok_or(Refused::NotLeader { hint: None })?;
        let (partition, region) = (self.spec.partition.0, self.spec.region.number);
        let sent = async {
            let answer = if leader == strong.node {
                self.serve_steward(leader, region, order).await
            } else {
                let message =
                    Bytes::from(encode(&ControlRequest::Steward { partition, region, order }));
                let timeout = TIMEOUT + 2 * strong.round_trip;
                decode(&strong.peers.call(leader, Kind::Control, message, timeout).await.ok()?)
                    .ok()?
            };
            match answer {
                ControlAnswer::Steward(Some(answer)) => {
                    self.group.await_applied(LogIndex(answer.applied)).await.then_some(Ok(answer))
                }
                ControlAnswer::Steward(None) => Some(Err(Refused::Elsewhere)),
                _ => None,
            }
        };
        strong
            .unless(|| !strong.hears(leader), sent)
            .await
            .flatten()
            .unwrap_or(Err(Refused::Unknown))
    }

    /// Carries out the order of a region's steward, if this replica leads.
    pub async fn serve_steward(
        &self,
        from: NodeId,
        region: u16,
        order: StewardOrder,
    ) -> ControlAnswer {
        let Some(strong) = self.strong.as_ref().filter(|_| self.group.leading().is_some()) else {
            return ControlAnswer::NotLeader { hint: None };
        };
        if !strong.caught_up_voters().contains(&from) || !strong.appoint(region, from) {
            return ControlAnswer::Steward(None);
        }
        let mut answer = StewardAnswer { applied: 0, is_changed: false, closed: None };
        let order = match order {
            StewardOrder::Claim => Ok(None),
            StewardOrder::Start(name) => {
                Consumer::decode(&name).map(|it| Some(Order::StartConsumer(it)))
            }
            StewardOrder::Cursor(name, at) => {
                Consumer::decode(&name).map(|it| Some(Order::Cursor(it, Position(at))))
            }
            StewardOrder::Drop(name) => {
                Consumer::decode(&name).map(|it| Some(Order::DropConsumer(it)))
            }
            StewardOrder::CloseCommitTime => {
                let Ok(closed) = self.ask(Work::CloseCommits).await else {
                    return ControlAnswer::Unknown;
                };
                answer.closed = Some((closed.commit_ms, closed.position.0));
                Ok(None)
            }
        };
        let Ok(order) = order else { return ControlAnswer::Unknown };
        if let Some(order) = order {
            let Ok(is_changed) = self.order_here(order).await else {
                return ControlAnswer::Unknown;
            };
            answer.is_changed = is_changed;
        }
        answer.applied = self.replica.header().applied.map_or(0, |at| at.index.0);
        ControlAnswer::Steward(Some(answer))
    }
}
