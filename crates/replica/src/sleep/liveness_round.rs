//! Liveness rounds, which advance the closed timestamp of sleeping partitions without waking them.
//!
//! Other regions and the archive need regular confirmation that a partition has written nothing.
//! Once a second, each node reads its clock and then asks its region peers which replicas are
//! sleeping there, and at which log entry. If a majority of a group is still sleeping, nothing was
//! written up to that time, because a pipeline evaluates requests only after a majority has
//! accepted its `Begin`. One node of that majority publishes the closed timestamp for the
//! partition.
//!
//! # Invariants
//!
//! - A majority counts only after all members have once been seen asleep at the same entry. Before
//!   that, one of them may hold a write that has a timestamp but is not committed yet.
//! - A partition whose closed timestamp cannot advance is woken, provided that its group could
//!   elect a leader.
//!
//! Tested below, and by `cluster_tests/sleep/followed.rs` of `meridian-node`.

use crate::context::NodeContext;
use crate::messages::regions::{RegionsRequest, RegionsResponse, Sleeper};
use crate::partitions::pacing::until_tick;
use crate::sleep::closed_replicas::{LivenessRound, SleepingPartition};
use futures_util::future::join_all;
use meridian_base::{Clock, NodeId, PartitionId, boxed, closable_ms};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between liveness rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// A partition is woken after this many consecutive liveness rounds fail to advance its closed
/// timestamp.
const FAILED_ROUNDS_MAX: u32 = 5;
/// Maximum partitions that one liveness round wakes.
const WAKES_MAX: usize = 32;

/// Responds to a liveness round. The list is omitted if the caller already has it.
pub fn respond(node: &NodeContext, known: Option<u64>) -> RegionsResponse {
    if !node.clock.is_verified() {
        // A node with an unconfirmed clock publishes no closed timestamps, so it must not be chosen for that.
        return RegionsResponse::NotHere;
    }
    let edition = node.hosting.edition();
    let entry = |partition: &Arc<SleepingPartition>| {
        (partition.sleeper(), partition.all_slept.load(Ordering::Relaxed))
    };
    let list = || sleepers_needing_rounds(node).iter().map(entry).collect();
    RegionsResponse::Sleepers { edition, sleepers: (known != Some(edition)).then(list) }
}

fn sleepers_needing_rounds(node: &NodeContext) -> Vec<Arc<SleepingPartition>> {
    let mut sleeping = node.hosting.sleeping_partitions();
    sleeping.retain(|partition| partition.is_followed());
    sleeping
}

/// Runs liveness rounds until it is dropped.
#[boxed]
pub async fn run(node: Arc<NodeContext>) {
    let mut state = RoundState::default();
    loop {
        // Archivers close a commit time after each round, and can then share the heartbeats of closed timestamps.
        let next = rt::now() + until_tick(INTERVAL, node.clock.now_ms());
        if node.clock.is_verified() {
            node.liveness_round.send_replace(Arc::new(state.run_round(&node).await));
        }
        rt::sleep_until(next).await;
    }
}

/// Runs one more round, for a caller that cannot wait for the next regular one. It is not published.
#[boxed]
pub async fn run_once(node: &NodeContext) -> LivenessRound {
    RoundState::default().run_round(node).await
}

#[derive(Default)]
struct RoundState {
    /// The edition and the sorted list of each peer that responded in the last round.
    lists: BTreeMap<NodeId, (u64, Vec<(Sleeper, bool)>)>,
    /// For each partition, the number of consecutive rounds in which its closed timestamp did not advance.
    failed_rounds: BTreeMap<PartitionId, u32>,
}

impl RoundState {
    async fn run_round(&mut self, node: &NodeContext) -> LivenessRound {
        let closed_ms = closable_ms(node.clock.now_ms());
        let own = node.id();
        let sleeping = sleepers_needing_rounds(node);
        let mut region_peers = BTreeSet::new();
        sleeping.iter().for_each(|partition| region_peers.extend(&partition.status.voters));
        region_peers.remove(&own);
        self.ask(node, region_peers).await;
        let mut partitions = Vec::new();
        let before = std::mem::take(&mut self.failed_rounds);
        for partition in sleeping {
            let id = partition.spec.partition;
            let sleeper = partition.sleeper();
            let voters = &partition.status.voters;
            let all_slept_according_to = |voter: &NodeId| {
                let (_, list) = self.lists.get(voter)?;
                let index = list.binary_search_by_key(&sleeper, |(sleeper, _)| *sleeper).ok()?;
                list.get(index).map(|(_, all_slept)| *all_slept)
            };
            let sleeps =
                |voter: &&NodeId| **voter == own || all_slept_according_to(voter).is_some();
            let asleep: Vec<NodeId> = voters.iter().filter(sleeps).copied().collect();
            if (asleep.len() == voters.len()
                || voters.iter().any(|voter| all_slept_according_to(voter) == Some(true)))
                && !partition.all_slept.swap(true, Ordering::Relaxed)
            {
                node.hosting.advance_edition();
            }
            let all_slept = partition.all_slept.load(Ordering::Relaxed);
            let mut voter_count = voters.len();
            rt::planted!(EarlySleepingTimestamp, voter_count = asleep.len());
            match publisher(voter_count, &asleep, partition.status.leader, all_slept) {
                Some(publisher) if publisher == own => partitions.push(partition),
                None if node.is_majority_alive(voters) => {
                    self.failed_rounds.insert(id, before.get(&id).map_or(1, |rounds| rounds + 1));
                }
                Some(_) | None => {}
            }
        }
        let overdue = self.failed_rounds.iter().filter(|(_, rounds)| **rounds >= FAILED_ROUNDS_MAX);
        overdue.take(WAKES_MAX).for_each(|(id, _)| node.hosting.request_wake(*id, true));
        debug_assert!(
            partitions.is_sorted_by_key(|it| it.spec.partition),
            "the partitions of a liveness round are not in the order of their ids"
        );
        LivenessRound { closed_ms, partitions }
    }

    async fn ask(&mut self, node: &NodeContext, region_peers: BTreeSet<NodeId>) {
        let asked = region_peers.into_iter().map(|id| {
            let (known, list) = self.lists.remove(&id).unzip();
            async move {
                let request = RegionsRequest::Sleepers { known };
                match rt::timeout(RESPONSE_TIMEOUT, node.call_regions(id, &request)).await {
                    Ok(Ok(RegionsResponse::Sleepers { edition, sleepers })) => {
                        Some((id, (edition, sleepers.or(list)?)))
                    }
                    Ok(_) | Err(_) => None,
                }
            }
        });
        self.lists = join_all(asked).await.into_iter().flatten().collect();
    }
}

/// The sleeping voter that publishes the group's closed timestamp; `None` if the group may have written since.
fn publisher(
    voters: usize,
    asleep: &[NodeId],
    leader: Option<NodeId>,
    all_slept: bool,
) -> Option<NodeId> {
    let publisher =
        leader.filter(|leader| asleep.contains(leader)).or(asleep.iter().copied().min());
    publisher.filter(|_| all_slept && asleep.len() * 2 > voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_a_majority_speaks_once_all_have_slept() {
        let [a, b, c] = [1, 2, 3].map(NodeId);
        assert_eq!(publisher(3, &[a, b, c], Some(c), true), Some(c));
        assert_eq!(publisher(3, &[b, a], Some(c), true), Some(a), "the leader's node is away");
        assert_eq!(publisher(3, &[a, b], Some(c), false), None, "it may never have slept");
        assert_eq!(publisher(3, &[c], Some(c), true), None, "the others may have elected");
        assert_eq!(publisher(2, &[a], Some(a), true), None);
        assert_eq!(publisher(1, &[a], None, true), Some(a));
    }
}
