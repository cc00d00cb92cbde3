//! Balances leaderships by count and request rate.
//!
//! # Invariants
//!
//! - Every transfer lowers the imbalance that `planner::loads` defines, so balancing terminates.
//! - Partitions that are being repaired, moved or split, and retired ones, are left alone. The leader of a strong
//!   partition chooses its successor itself.
//!
//! Tested by `planner/tests.rs` and `planner/balance_tests.rs`.

use super::loads::{Loads, Score};
use super::{Step, View};
use meridian_base::{GroupId, NodeId, PartitionId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Transfers of leaderships, the most useful first, and at most [`super::Limits::transfers_max`].
pub(super) fn plan(
    view: &View<'_>,
    loads: &mut Loads<'_>,
    busy: &BTreeSet<PartitionId>,
) -> Vec<Step> {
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
    moved.take(view.limits.transfers_max).collect()
}

/// The gain, the leader and the voter that should lead instead.
fn best_transfer(
    view: &View<'_>,
    loads: &Loads<'_>,
    partition: PartitionId,
) -> Option<(Score, NodeId, NodeId)> {
    let group = view.groups.get(&partition)?;
    let is_ready = |node: &NodeId| group.caught_up.contains(node) && view.accepts_more_load(*node);
    let ready = group.voters().into_iter().filter(is_ready);
    let gains = ready.map(|to| (loads.leaders.gain(partition, group.leader, to), Reverse(to)));
    let (gain, Reverse(to)) = gains.max().filter(|(gain, _)| gain.is_positive())?;
    Some((gain, group.leader, to))
}
