//! Transfers this node's leaderships away while it is evicted for being slow, or after it was removed.
//!
//! The node does this itself, because the planner may be waiting for the same disk.
//!
//! # Invariants
//!
//! - The node resigns from leading a group only if faster voters form a majority without it.
//! - If a group keeps electing this node, the node resigns with exponential backoff, so the group has a leader most of
//!   the time.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs`, `cluster_tests/membership/commands.rs` and the cluster simulation.

use meridian_base::{GroupId, NodeId};
use meridian_control::health::{NodeHealth, SAMPLE_INTERVAL_MS, Verdict};
use meridian_raft::{Group, GroupStatus};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::eligible_voters;
use meridian_replica::health::observe::caught_up_members;
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(SAMPLE_INTERVAL_MS);
/// The bounds of the backoff between two resignations from one group.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// For each group from which this node has resigned, the earliest time of the next resignation.
type Backoffs = BTreeMap<GroupId, (rt::Instant, Backoff)>;

/// Runs until the node stops.
pub async fn watch(node: Arc<NodeContext>) {
    loop {
        node.performance.await_eviction().await;
        let mut backoffs = Backoffs::new();
        while let Some(own_health) =
            node.performance.node(node.id()).filter(|own_health| own_health.is_evicted)
        {
            resign(&node, &own_health, &mut backoffs).await;
            rt::sleep(INTERVAL).await;
        }
    }
}

async fn resign(node: &NodeContext, own_health: &NodeHealth, backoffs: &mut Backoffs) {
    // A node that has sent no health report is assumed to be fast.
    let is_faster = |id: NodeId| {
        id != node.id()
            && node.is_alive(id)
            && node.performance.node(id).is_none_or(|other| other.outperforms(own_health))
    };
    let mut groups: Vec<Group> = node.hosting.groups();
    groups.retain(|group| {
        group.leader_term().is_some()
            && backoffs.get(&group.id()).is_none_or(|(next_at, _)| *next_at <= rt::now())
            && group.is_quorum(is_faster)
    });
    groups.sort_by_key(|group| matches!(group.id(), GroupId::Partition(_)));
    let eligible = eligible_voters(node, &groups, is_faster).await;
    for group in groups {
        let Some(successor) =
            choose_successor(node, own_health, group.id(), &group.status(), &eligible)
        else {
            continue;
        };
        tracing::info!(event = "leadership_evicted", group = %group.id(), to = successor.0, "transferring a leadership away from this slow node");
        metrics::counter!("meridian_leader_evictions_total").increment(1);
        group.resign(successor);
        let first = || (rt::now(), Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
        let (next_at, backoff) = backoffs.entry(group.id()).or_insert_with(first);
        *next_at = rt::now() + backoff.take();
    }
}

/// Resigns from the groups that this removed node leads. A node that was removed while it was down can return and win
/// an election. Its peers no longer connect to it, so they could neither use that group nor transfer its leadership.
pub fn resign_after_removal(node: &NodeContext) {
    for group in node.hosting.groups().into_iter().filter(|group| group.leader_term().is_some()) {
        let status = group.status();
        let others: BTreeSet<NodeId> = caught_up_members(&status)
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
fn choose_successor(
    node: &NodeContext,
    own_health: &NodeHealth,
    group: GroupId,
    status: &GroupStatus,
    eligible: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let state = node.control.region_state();
    let mut voters: Vec<NodeId> = caught_up_members(status).collect();
    voters.retain(|id| status.voters.contains(id) && eligible.contains(id));
    if voters.is_empty() && own_health.verdict == Verdict::Stalled {
        voters.extend(status.voters.iter().filter(|id| eligible.contains(id)));
    }
    let first = group.to_u64().checked_rem(voters.len() as u64)?;
    voters.rotate_left(usize::try_from(first).unwrap_or(0));
    voters.into_iter().min_by_key(|id| {
        let verdict = node.performance.node(*id).map(|it| it.verdict).unwrap_or_default();
        (verdict, !state.nodes().contains_key(id))
    })
}
