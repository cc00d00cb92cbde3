//! Moves healthy replicas: into more zones, off filling disks, and to even out the nodes.
//!
//! # Invariants
//!
//! - No move reduces the number of zones of a partition.
//! - A replica of a strong partition moves within its region, and only while all voters of all regions respond.
//! - Every move raises that number, relieves a filling disk without filling another, or lowers the imbalance that
//!   `planner::loads` defines. Balancing therefore terminates.
//!
//! Tested by `planner/tests.rs` and `planner/balance_tests.rs`.

use super::loads::{Loads, Score};
use super::place::nodes_in_zone;
use super::{Observed, Step, View};
use crate::region::{Command, Learner, PartitionRecord, Replicas};
use meridian_base::{NodeId, PartitionId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A possible move. The greater of two is the better one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    adds_zone: bool,
    has_free_space: bool,
    relieves_disk: bool,
    gain: Score,
    keeps_leader: bool,
    from: Reverse<NodeId>,
    to: Reverse<NodeId>,
}

/// Begins the most useful moves that the nodes' budgets allow, and adds their partitions to `busy`.
pub(super) fn plan(
    view: &View<'_>,
    loads: &mut Loads<'_>,
    busy: &mut BTreeSet<PartitionId>,
) -> Vec<Step> {
    let targets = view
        .eligible_nodes()
        .filter(|node| view.accepts_more_load(*node) && !view.has_stalled(*node));
    let targets: Vec<NodeId> = targets.collect();
    let idle = view.movable_partitions().filter(|record| !busy.contains(&record.id));
    let useful =
        idle.filter_map(|record| Some((best_move(view, loads, &targets, record)?, record)));
    let mut useful: Vec<(Move, &PartitionRecord)> = useful.collect();
    useful.sort_by(|(one, _), (other, _)| other.cmp(one));
    let begun = useful.into_iter().filter_map(|(_, record)| {
        // The earlier moves have changed the loads.
        let Move { from: Reverse(from), to: Reverse(to), .. } =
            best_move(view, loads, &targets, record)?;
        loads.add_move(record.id, to, Some(from));
        busy.insert(record.id);
        let learners = vec![Learner { node: to, replaces: Some(from) }];
        Some(Step::Propose(Command::PartitionReplicas {
            partition: record.id,
            expected_epoch: record.epoch,
            replicas: Replicas { voters: record.replicas.voters.clone(), learners },
        }))
    });
    begun.collect()
}

/// Whether a group that spans regions has all its voters, and all of them respond. A joint change during an outage
/// could cost the quorum.
fn is_steady(view: &View<'_>, record: &PartitionRecord, group: &Observed) -> bool {
    view.state.table_by_id(record.table).is_some_and(|table| table.has_zero_rpo())
        && group.configs.len() == 1
        && group.span.as_ref().is_some_and(|span| span.voters_wanted == group.voters().len())
        && group.all_voters().into_iter().all(|voter| view.is_live(voter))
}

fn best_move(
    view: &View<'_>,
    loads: &Loads<'_>,
    targets: &[NodeId],
    record: &PartitionRecord,
) -> Option<Move> {
    let group = view.groups.get(&record.id)?;
    let leader = group.leader;
    let is_strong = view.state.is_strong(record.id);
    if !loads.can_send(leader) || is_strong && !is_steady(view, record, group) {
        return None;
    }
    let voters = &record.replicas.voters;
    let spare = targets.iter().filter(|node| !voters.contains(node) && loads.can_receive(**node));
    let spare: Vec<NodeId> = spare.copied().collect();
    let best_from = |from: NodeId| {
        let others = || voters.iter().filter(move |node| **node != from);
        let is_shared = |node| nodes_in_zone(view, view.zone(node), others()) > 0;
        let leaves_shared = is_shared(from);
        let relieves_disk = loads.should_shed(record.id, from);
        let gains = loads.replicas.gains(record.id, from);
        let consider = |to: NodeId| {
            let gain = gains(to);
            let is_wanted = relieves_disk || gain.is_positive();
            // This cheap check rejects most pairs of nodes in a large region.
            if !leaves_shared && (!is_wanted || is_shared(to)) {
                return None;
            }
            let adds_zone = leaves_shared && !is_shared(to);
            let has_free_space = loads.has_free_space(Some(record.id), to);
            let is_useful =
                adds_zone && !loads.would_fill(record.id, to) || has_free_space && is_wanted;
            let keeps_leader = from != leader;
            let from = Reverse(from);
            let to = Reverse(to);
            is_useful.then_some(Move {
                adds_zone,
                has_free_space,
                relieves_disk,
                gain,
                keeps_leader,
                from,
                to,
            })
        };
        spare.iter().copied().filter_map(consider).max()
    };
    // No planner transfers the leadership of a strong partition, so its leader's replica stays.
    let movable = voters.iter().copied().filter(|voter| !is_strong || *voter != leader);
    movable.filter_map(best_from).max()
}
