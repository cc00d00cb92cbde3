//! The additional state of a replica whose group spans regions: which voters it hears and, on the leader, the stewards
//! and the traffic of each region.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use meridian_base::{LogIndex, NodeId};
use meridian_control::strong::Strong;
use meridian_raft::{Group, GroupStatus};
use meridian_runtime as rt;
use meridian_transport::Peers;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// A peer is silent after two keepalive intervals and a round trip.
const SILENCE: Duration = Duration::from_secs(1);
/// How long an operation may take, in addition to two round trips.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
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
    pub(super) node: NodeId,
    pub(super) peers: Peers,
    group: Group,
    leading: Mutex<Leading>,
    /// The moving average of the item sizes in the log entries of updates.
    update_bytes: AtomicUsize,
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
            update_bytes: AtomicUsize::new(0),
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

    /// The bytes that an update will probably add to the log. Its request says nothing about that.
    pub(crate) fn update_bytes(&self) -> usize {
        self.update_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn note_update(&self, bytes: usize) {
        self.update_bytes.store((3 * self.update_bytes() + bytes) / 4, Ordering::Relaxed);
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
    pub(super) fn appoint(&self, region: u16, node: NodeId) -> bool {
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
