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
use crate::messages::regions::{RegionsAnswer, RegionsRequest, Sleeper};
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
const DOUBTS_MAX: u32 = 5;
/// Maximum partitions that one liveness round wakes.
const WAKES_MAX: usize = 32;

/// Responds to a liveness round. The list is omitted if the caller already has it.
pub fn answer(node: &NodeContext, known: Option<u64>) -> RegionsAnswer {
    if !node.clock.is_sure() {
        // It would speak for nothing.
        return RegionsAnswer::NotHere;
    }
    let edition = node.hosting.edition();
    let entry =
        |one: &Arc<SleepingPartition>| (one.sleeper(), one.all_slept.load(Ordering::Relaxed));
    let list = || followed(node).iter().map(entry).collect();
    RegionsAnswer::Sleepers { edition, sleepers: (known != Some(edition)).then(list) }
}

fn followed(node: &NodeContext) -> Vec<Arc<SleepingPartition>> {
    let mut sleeping = node.hosting.sleeping_partitions();
    sleeping.retain(|one| one.is_followed());
    sleeping
}

/// Runs liveness rounds until it is dropped.
#[boxed]
pub async fn run(node: Arc<NodeContext>) {
    let mut caller = Caller::default();
    loop {
        let next = rt::now() + INTERVAL;
        if node.clock.is_sure() {
            node.liveness_round.send_replace(Arc::new(caller.call(&node).await));
        }
        rt::sleep_until(next).await;
    }
}

/// Runs one more round, for a caller that cannot wait for the next regular one. It is not published.
#[boxed]
pub async fn run_once(node: &NodeContext) -> LivenessRound {
    Caller::default().call(node).await
}

#[derive(Default)]
struct Caller {
    /// The edition and the sorted list of each peer that responded in the last round.
    lists: BTreeMap<NodeId, (u64, Vec<(Sleeper, bool)>)>,
    /// For how many calls nothing was closed for a partition.
    doubts: BTreeMap<PartitionId, u32>,
}

impl Caller {
    async fn call(&mut self, node: &NodeContext) -> LivenessRound {
        let (closed_ms, own) = (closable_ms(node.clock.now_ms()), node.id());
        let sleeping = followed(node);
        let mut region_peers = BTreeSet::new();
        sleeping.iter().for_each(|one| region_peers.extend(&one.status.voters));
        region_peers.remove(&own);
        self.ask(node, region_peers).await;
        let (mut partitions, before) = (Vec::new(), std::mem::take(&mut self.doubts));
        for one in sleeping {
            let (id, sleeper, voters) = (one.spec.partition, one.sleeper(), &one.status.voters);
            let said = |voter: &NodeId| {
                let (_, list) = self.lists.get(voter)?;
                let at = list.binary_search_by_key(&sleeper, |(sleeper, _)| *sleeper).ok()?;
                list.get(at).map(|(_, all_slept)| *all_slept)
            };
            let sleeps = |voter: &&NodeId| **voter == own || said(voter).is_some();
            let asleep: Vec<NodeId> = voters.iter().filter(sleeps).copied().collect();
            if (asleep.len() == voters.len()
                || voters.iter().any(|voter| said(voter) == Some(true)))
                && !one.all_slept.swap(true, Ordering::Relaxed)
            {
                node.hosting.next_edition();
            }
            let all_slept = one.all_slept.load(Ordering::Relaxed);
            let is_planted = rt::is_planted(rt::Planted::EarlySleepingTimestamp);
            let counted = if is_planted { asleep.len() } else { voters.len() };
            match speaker(counted, &asleep, one.status.leader, all_slept) {
                Some(speaker) if speaker == own => partitions.push(one),
                None if node.majority_answers(voters) => {
                    self.doubts.insert(id, before.get(&id).map_or(1, |calls| calls + 1));
                }
                Some(_) | None => {}
            }
        }
        let doubted = self.doubts.iter().filter(|(_, calls)| **calls >= DOUBTS_MAX);
        doubted.take(WAKES_MAX).for_each(|(id, _)| node.hosting.want(*id, true));
        LivenessRound { closed_ms, partitions }
    }

    async fn ask(&mut self, node: &NodeContext, region_peers: BTreeSet<NodeId>) {
        let asked = region_peers.into_iter().map(|id| {
            let (known, list) = self.lists.remove(&id).unzip();
            async move {
                let request = RegionsRequest::Sleepers { known };
                match rt::timeout(RESPONSE_TIMEOUT, node.call_regions(id, &request)).await {
                    Ok(Ok(RegionsAnswer::Sleepers { edition, sleepers })) => {
                        Some((id, (edition, sleepers.or(list)?)))
                    }
                    Ok(_) | Err(_) => None,
                }
            }
        });
        self.lists = join_all(asked).await.into_iter().flatten().collect();
    }
}

/// Which of the voters that sleep speaks for their group; none where it may have written since.
fn speaker(
    voters: usize,
    asleep: &[NodeId],
    led: Option<NodeId>,
    all_slept: bool,
) -> Option<NodeId> {
    let speaker = led.filter(|led| asleep.contains(led)).or(asleep.iter().copied().min());
    speaker.filter(|_| all_slept && asleep.len() * 2 > voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_a_majority_speaks_once_all_have_slept() {
        let [a, b, c] = [1, 2, 3].map(NodeId);
        assert_eq!(speaker(3, &[a, b, c], Some(c), true), Some(c));
        assert_eq!(speaker(3, &[b, a], Some(c), true), Some(a), "the leader's node is away");
        assert_eq!(speaker(3, &[a, b], Some(c), false), None, "it may never have slept");
        assert_eq!(speaker(3, &[c], Some(c), true), None, "the others may have elected");
        assert_eq!(speaker(2, &[a], Some(a), true), None);
        assert_eq!(speaker(1, &[a], None, true), Some(a));
    }
}
