//! Gives up the leaderships of this node while it is evicted for being slow, or after it was removed.
//!
//! The node does this itself, because the planner may be waiting for the same disk.
//!
//! # Invariants
//!
//! - It leaves a group only if faster voters form a majority without it.
//! - A group that keeps electing this node is left ever less often, so it is led most of the time.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs`, `cluster_tests/membership/commands.rs` and the cluster simulation.

use meridian_base::{GroupId, NodeId};
use meridian_control::health::{NodeHealth, SAMPLE_INTERVAL_MS, Verdict};
use meridian_raft::{Group, GroupStatus};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::eligible_voters;
use meridian_replica::health::observe::caught_up;
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS);
/// The least and the greatest time between two resignations from one group.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// When each group that this node has left may be left again.
type Retries = BTreeMap<GroupId, (rt::Instant, Backoff)>;

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    loop {
        node.performance.await_eviction().await;
        let mut retries = Retries::new();
        while let Some(own) = node.performance.node(node.id()).filter(|own| own.is_evicted) {
            resign(&node, &own, &mut retries).await;
            rt::sleep(INTERVAL).await;
        }
    }
}

async fn resign(node: &NodeContext, own: &NodeHealth, retries: &mut Retries) {
    // A node of an earlier release reports nothing, and is taken to be fast.
    let is_faster = |id: NodeId| {
        id != node.id()
            && node.answers(id)
            && node.performance.node(id).is_none_or(|other| other.outperforms(own))
    };
    let mut groups: Vec<Group> = node.hosting.groups();
    groups.retain(|group| {
        group.leading().is_some()
            && retries.get(&group.id()).is_none_or(|(at, _)| *at <= rt::now())
            && group.is_quorum(is_faster)
    });
    groups.sort_by_key(|group| matches!(group.id(), GroupId::Partition(_)));
    let eligible = eligible_voters(node, &groups, is_faster).await;
    for group in groups {
        let Some(successor) = successor(node, own, group.id(), &group.status(), &eligible) else {
            continue;
        };
        tracing::info!(event = "leadership_evicted", group = %group.id(), to = successor.0, "transferring a leadership away from this slow node");
        metrics::counter!("meridian_leader_evictions_total").increment(1);
        group.resign(successor);
        let first = || (rt::now(), Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
        let (at, backoff) = retries.entry(group.id()).or_insert_with(first);
        *at = rt::now() + backoff.take();
    }
}

/// A node that was removed while it was down can return and win an election. The others no longer connect to it, so
/// they could neither use that group nor take its leadership away.
pub fn resign_after_removal(node: &NodeContext) {
    for group in node.hosting.groups().into_iter().filter(|group| group.leading().is_some()) {
        let status = group.status();
        let others: BTreeSet<NodeId> = caught_up(&status)
            .filter(|id| *id != node.id() && status.voters.contains(id))
            .collect();
        if let Some(successor) =
            others.first().filter(|_| group.is_quorum(|id| others.contains(&id)))
        {
            tracing::info!(group = %group.id(), to = successor.0, "transferring a leadership away from this removed node");
            group.resign(*successor);
        }
    }
}

/// A voter that is caught up, preferably a healthy one in this region. The group's id spreads the leaderships.
///
/// A stalled node accepts any voter: a replica that blocked as it reopened knows nothing of its followers' progress.
fn successor(
    node: &NodeContext,
    own: &NodeHealth,
    group: GroupId,
    status: &GroupStatus,
    eligible: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let state = node.control.region_state();
    let mut voters: Vec<NodeId> = caught_up(status).collect();
    voters.retain(|id| status.voters.contains(id) && eligible.contains(id));
    if voters.is_empty() && own.verdict == Verdict::Stalled {
        voters.extend(status.voters.iter().filter(|id| eligible.contains(id)));
    }
    let first = group.to_u64().checked_rem(voters.len() as u64)?;
    voters.rotate_left(usize::try_from(first).unwrap_or(0));
    voters.into_iter().min_by_key(|id| {
        let verdict = node.performance.node(*id).map(|it| it.verdict).unwrap_or_default();
        (verdict, !state.nodes().contains_key(id))
    })
}
