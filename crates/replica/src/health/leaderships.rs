//! Transfers this node's leaderships to other nodes.

use crate::context::NodeContext;
use crate::health::observe;
use crate::messages::control::ControlResponse;
use futures_util::future::join_all;
use meridian_base::{NodeId, boxed};
use meridian_control::health::Verdict;
use meridian_raft::Group;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the transfer of a leadership may take.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Transfers every leadership for which there is an eligible voter.
#[boxed]
pub async fn transfer_all_leaderships(node: &NodeContext) {
    let led = node.hosting.groups().into_iter().filter(|group| group.leader_term().is_some());
    let led: Vec<Group> = led.collect();
    // A slow leader is better than one that refuses writes, but a stalled voter cannot take over.
    let is_stalled =
        |voter| node.performance.node(voter).is_some_and(|it| it.verdict == Verdict::Stalled);
    let eligible = eligible_voters(node, &led, |voter| !is_stalled(voter)).await;
    join_all(led.iter().map(|group| transfer_leadership(group, &eligible))).await;
}

/// The other voters of these groups that satisfy a condition and [`is_fit_to_lead`].
pub async fn eligible_voters(
    node: &NodeContext,
    groups: &[Group],
    condition: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let mut voters: BTreeSet<NodeId> = groups.iter().flat_map(|it| it.status().voters).collect();
    voters.retain(|voter| *voter != node.id() && condition(*voter));
    let asked = voters
        .into_iter()
        .map(|voter| async move { is_fit_to_lead(node, voter).await.then_some(voter) });
    join_all(asked).await.into_iter().flatten().collect()
}

async fn transfer_leadership(group: &Group, eligible: &BTreeSet<NodeId>) {
    let status = group.status();
    let candidates = status.voters.iter().filter(|voter| eligible.contains(voter));
    let Some(successor) = candidates.max_by_key(|voter| status.matched.get(voter).copied()) else {
        return;
    };
    tracing::info!(group = %group.id(), to = successor.0, "leadership transferred to a node with enough disk space");
    if let Err(why) = group.hand_over_and_wait(*successor, HAND_OVER_TIMEOUT).await {
        tracing::debug!(group = %group.id(), %why, "a leadership transfer failed");
    }
}

/// Whether a node responds, and is neither short of disk nor has a wrong clock.
pub async fn is_fit_to_lead(node: &NodeContext, other: NodeId) -> bool {
    reports_unfit_to_lead(node, other).await == Some(false)
}

/// Whether a node reports that it is short of disk or has a wrong clock; `None` if it does not respond.
pub async fn reports_unfit_to_lead(node: &NodeContext, other: NodeId) -> Option<bool> {
    match observe::request_report(node, other, &observe::Scope::Some(Vec::new())).await? {
        ControlResponse::Observed { short_of_room, .. } => Some(short_of_room),
        _ => None,
    }
}
