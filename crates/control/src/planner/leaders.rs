//! Balances leaderships by count and request rate, and those of strong partitions by their own count.
//!
//! # Invariants
//!
//! - Every transfer lowers the imbalance that `planner::loads` defines, or evens out the counts of strong
//!   leaderships, which depend on no other transfer. Balancing therefore terminates.
//! - Partitions that are being repaired, moved or split, and retired ones, are left alone.
//! - A strong leadership stays in its region. The leader itself chooses the region.
//!
//! Tested by `planner/tests.rs`, `planner/balance_tests.rs` and `planner/strong_tests.rs`.

use super::loads::{Loads, Score};
use super::{Observed, Step, View};
use meridian_base::{GroupId, NodeId, PartitionId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Transfers of leaderships, the most useful first, and at most [`super::Limits::transfers_max`].
pub(super) fn plan(
    view: &View<'_>,
    loads: &mut Loads<'_>,
    busy: &BTreeSet<PartitionId>,
) -> Vec<Step> {
    let strong = strong_transfer(view, loads, busy);
    let idle = view.movable_partitions().map(|one| one.id);
    let idle = idle.filter(|id| !busy.contains(id) && !view.state.is_strong(*id));
    let useful = idle.filter_map(|id| Some((Reverse(best_transfer(view, loads, id)?.0), id)));
    let useful: BTreeSet<_> = useful.collect();
    let moved = useful.into_iter().filter_map(|(_, id)| {
        // The earlier transfers have changed the loads.
        let (_, from, to) = best_transfer(view, loads, id)?;
        loads.leaders.shift(id, from, to);
        Some(Step::TransferLeader { group: GroupId::Partition(id), from, to })
    });
    strong.into_iter().chain(moved).take(view.limits.transfers_max).collect()
}

/// The voters in this region that could take over the leadership.
fn successors(view: &View<'_>, group: &Observed) -> impl Iterator<Item = NodeId> {
    let is_ready = |node: &NodeId| group.caught_up.contains(node) && view.accepts_more_load(*node);
    group.voters().into_iter().filter(is_ready)
}

/// A transfer of a strong partition to a node that leads at least two fewer of them. Request rates are ignored, because
/// any replica serves reads, so the rate that a leader measures changes with the leader.
fn strong_transfer(
    view: &View<'_>,
    loads: &mut Loads<'_>,
    busy: &BTreeSet<PartitionId>,
) -> Option<Step> {
    let mut groups = Vec::new();
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for record in view.movable_partitions() {
        let table = view.state.table_by_id(record.table)?;
        if !table.has_zero_rpo() || table.is_witness() {
            continue;
        }
        // The counts are unknown during an election, which may be that of the previous transfer.
        let group = view.groups.get(&record.id)?;
        *counts.entry(group.leader).or_default() += 1;
        // A leader reports a rate only after it has had the time to compare the regions' writes.
        let has_settled = group.requests_per_s.is_some() && group.configs.len() == 1;
        if has_settled && group.voters().contains(&group.leader) && !busy.contains(&record.id) {
            groups.push((record.id, group));
        }
    }
    let count = |node: NodeId| counts.get(&node).copied().unwrap_or(0);
    let transfers = groups.into_iter().filter_map(|(id, group)| {
        let to = successors(view, group).min_by_key(|node| count(*node))?;
        let difference = count(group.leader).saturating_sub(count(to));
        Some((difference, id, group.leader, to))
    });
    let (_, id, from, to) = transfers.max().filter(|(difference, ..)| *difference >= 2)?;
    loads.leaders.shift(id, from, to);
    Some(Step::TransferLeader { group: GroupId::Partition(id), from, to })
}

/// The gain, the leader and the voter that should lead instead.
fn best_transfer(
    view: &View<'_>,
    loads: &Loads<'_>,
    partition: PartitionId,
) -> Option<(Score, NodeId, NodeId)> {
    let group = view.groups.get(&partition)?;
    let ready = successors(view, group);
    let gains = ready.map(|to| (loads.leaders.gain(partition, group.leader, to), Reverse(to)));
    let (gain, Reverse(to)) = gains.max().filter(|(gain, _)| gain.is_positive())?;
    Some((gain, group.leader, to))
}
