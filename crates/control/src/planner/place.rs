//! Replica placement: the best node for another replica, and the placement of new tables.
//!
//! # Invariants
//!
//! - A new partition has min(replicas, eligible nodes) replicas on different nodes. A majority of
//!   them, including the first leader, are live and have free disk space. A dead node is eligible
//!   only as the third, and an unconfirmed one never.
//!
//! Tested by `planner/tests.rs`.

use super::loads::Loads;
use super::{View, has_quorum};
use crate::region::PartitionPlacement;
use meridian_base::{NodeId, PartitionId};
use meridian_model::KeyRange;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Why a table cannot be placed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlaceError {
    /// There are no eligible nodes, or a majority of the chosen ones do not respond or lack disk space.
    #[error("too few nodes of the region respond and have free disk space")]
    TooFewNodes,
}

/// How many of `nodes` are in `zone`.
pub(super) fn nodes_in_zone<'n>(
    view: &View<'_>,
    zone: &str,
    nodes: impl IntoIterator<Item = &'n NodeId>,
) -> usize {
    nodes.into_iter().filter(|node| view.zone(**node) == zone).count()
}

/// The best of `candidates` for a replica in addition to `kept`: live, in another zone, with free space, and lightly
/// loaded. `partition` is `None` for a new partition, which has no data to copy.
pub(super) fn best_node(
    view: &View<'_>,
    loads: &Loads<'_>,
    partition: Option<PartitionId>,
    candidates: impl IntoIterator<Item = NodeId>,
    kept: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let rank = |node: &NodeId| {
        let same_zone_count = nodes_in_zone(view, view.zone(*node), kept);
        let is_held_back = view.held_back.contains(node);
        let lacks_free_space = !loads.has_free_space(partition, *node);
        let must_wait = partition.is_some() && !loads.can_receive(*node);
        let cost = loads.replicas.cost(partition, *node);
        (
            is_held_back,
            view.health(*node),
            same_zone_count,
            lacks_free_space,
            must_wait,
            cost,
            *node,
        )
    };
    candidates.into_iter().filter(|node| !kept.contains(node)).min_by_key(rank)
}

/// Places the partitions of a new table, in the order of `ranges`.
pub fn place_table(
    view: &View<'_>,
    ranges: &[KeyRange],
) -> Result<Vec<PartitionPlacement>, PlaceError> {
    let mut loads = Loads::of(view);
    ranges.iter().map(|range| place_partition(view, &mut loads, range)).collect()
}

fn place_partition(
    view: &View<'_>,
    loads: &mut Loads<'_>,
    range: &KeyRange,
) -> Result<PartitionPlacement, PlaceError> {
    let mut voters = BTreeSet::new();
    let is_confirmed = |node: &NodeId| !view.unconfirmed.contains(node);
    while voters.len() < view.limits.replicas {
        let Some(node) =
            best_node(view, loads, None, view.eligible_nodes().filter(is_confirmed), &voters)
        else {
            break;
        };
        voters.insert(node);
    }
    if !has_quorum(&voters, |node| view.accepts_more_load(node)) {
        return Err(PlaceError::TooFewNodes);
    }
    // A dead node as the third voter costs nothing, and lets the group form if it returns and another is lost.
    if voters.len() == 2 && view.limits.replicas > 2 {
        let dead = view.state.nodes().keys().copied().filter(|node| view.takes_replicas(*node));
        voters.extend(best_node(view, loads, None, dead.filter(is_confirmed), &voters));
    }
    let eligible = voters.iter().copied().filter(|node| view.accepts_more_load(*node));
    // Ties go to the highest node id, because a region's first node often leads the control groups as well.
    let first_leader = eligible
        .min_by_key(|node| (loads.leaders.cost(None, *node), Reverse(*node)))
        .ok_or(PlaceError::TooFewNodes)?;
    voters.iter().for_each(|node| loads.replicas.add(None, *node));
    loads.leaders.add(None, first_leader);
    let voters = voters.into_iter().collect();
    Ok(PartitionPlacement { range: range.clone(), voters, first_leader })
}
