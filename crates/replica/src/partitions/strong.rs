//! The additional state of a replica whose group spans regions: which voters are responsive and, on the leader, the
//! stewards and the traffic of each region.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use meridian_base::{LogIndex, NodeId};
use meridian_control::global::GlobalState;
use meridian_control::strong::Strong;
use meridian_partition::transact::Placement;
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
    /// Each region's steward, with the time of its last order.
    stewards: BTreeMap<u16, (NodeId, rt::Instant)>,
    writes: BTreeMap<u16, u64>,
}

/// Whether another member is close to the end of a leader's log.
pub fn is_caught_up(status: &GroupStatus, member: NodeId) -> bool {
    let index_min = status.last.map(|last| LogIndex(last.0.saturating_sub(LAG_ENTRIES_MAX)));
    status.matched.get(&member).copied() >= index_min
}

/// The placement of the transactions on a strong table.
pub fn placement_of(strong: &Strong) -> Placement {
    Placement { since_ms: strong.since_ms, round: strong.round, is_shared: true }
}

/// The age at which an undecided transaction on strong tables counts as abandoned. From a region without leaders, its
/// prepare and its commit take two round trips each.
///
/// This bounds the RTO after the loss of its coordinator's region. It is therefore shorter while a region that has been
/// silent for `region_silence` can have left transactions that are below the usual age.
fn abandoned_after(round_trip: Duration, region_silence: Option<Duration>) -> Duration {
    let usual = TIMEOUT + 4 * round_trip;
    match region_silence {
        Some(silence) if silence <= usual + SILENCE => SILENCE + 4 * round_trip,
        Some(_) | None => usual,
    }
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
        self.leading.lock().expect("the lock is not poisoned")
    }

    pub fn is_responsive(&self, node: NodeId) -> bool {
        node == self.node || {
            let link = self.peers.link(node);
            link.connected && link.silent.is_some_and(|silent| silent <= SILENCE + self.round_trip)
        }
    }

    /// For how long a region has been silent; `None` if one of its nodes is responsive, or none ever was.
    fn region_silence(&self, global: &GlobalState, region: &str) -> Option<Duration> {
        if global.nodes_of(region).any(|(id, _)| self.is_responsive(id)) {
            return None;
        }
        global.nodes_of(region).filter_map(|(id, _)| self.peers.link(id).silent).min()
    }

    /// The age at which an undecided transaction now counts as abandoned.
    pub fn abandoned_after(&self, global: &GlobalState) -> Duration {
        let regions = global.regions().keys();
        let silence = regions.filter_map(|region| self.region_silence(global, region)).min();
        abandoned_after(self.round_trip, silence)
    }

    pub fn reaches_quorum(&self) -> bool {
        self.group.is_quorum(|voter| self.is_responsive(voter))
    }

    pub fn live_leader(&self) -> Option<NodeId> {
        self.group.leader().filter(|leader| self.is_responsive(*leader))
    }

    /// The voters that are responsive and close to the end of this leader's log, including the leader itself.
    pub fn caught_up_voters(&self) -> Vec<NodeId> {
        let status = self.group.status();
        let is_close = |voter: &NodeId| *voter == self.node || is_caught_up(&status, *voter);
        status
            .voters
            .iter()
            .copied()
            .filter(|voter| is_close(voter) && self.is_responsive(*voter))
            .collect()
    }

    /// Runs an operation. Returns `None` if it times out, or once `cannot_succeed` returns true.
    pub async fn run_unless<T>(
        &self,
        cannot_succeed: impl Fn() -> bool,
        operation: impl Future<Output = T>,
    ) -> Option<T> {
        self.run_longer_unless(Duration::ZERO, cannot_succeed, operation).await
    }

    /// As [`StrongReplica::run_unless`], with a timeout that is longer by `extra`.
    pub async fn run_longer_unless<T>(
        &self,
        extra: Duration,
        cannot_succeed: impl Fn() -> bool,
        operation: impl Future<Output = T>,
    ) -> Option<T> {
        let deadline = rt::now() + TIMEOUT + 2 * self.round_trip + extra;
        let mut operation = std::pin::pin!(operation);
        loop {
            match rt::timeout(POLL_INTERVAL, &mut operation).await {
                Ok(done) => return Some(done),
                Err(_) if cannot_succeed() || rt::now() >= deadline => return None,
                Err(_) => {}
            }
        }
    }

    /// The bytes that an update will probably add to the log, which its request does not reveal.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_abandoned_sooner_only_just_after_the_loss_of_a_region() {
        let after_ms = |silence_ms: Option<u64>| {
            let silence = silence_ms.map(Duration::from_millis);
            abandoned_after(Duration::from_millis(60), silence).as_millis()
        };
        assert_eq!(after_ms(None), 2_240);
        assert_eq!(after_ms(Some(1_100)), 1_240);
        // The region can have begun a transaction one keepalive interval after its last message.
        assert_eq!(after_ms(Some(2_240 + 500)), 1_240);
        assert_eq!(after_ms(Some(4_000)), 2_240);
    }
}
