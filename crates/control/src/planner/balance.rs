//! Moves healthy replicas: into more zones, off filling disks, and to even out the nodes.
//!
//! # Invariants
//!
//! - No move reduces the number of zones of a partition.
//! - Every move raises that number, relieves a filling disk without filling another, or lowers the imbalance that
//!   `planner::loads` defines. There is therefore a last one.
//!
//! Tested by `planner/tests.rs` and `planner/balance_tests.rs`.

use super::loads::{Loads, Score};
use super::place::zone_mates;
use super::{Step, View};
use crate::region::{Command, Learner, PartitionRecord, Replicas};
use meridian_base::{NodeId, PartitionId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A possible move. The greater of two is the better one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    adds_zone: bool,
    has_room: bool,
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
    let targets =
        view.fit_nodes().filter(|node| view.takes_more(*node) && !view.has_stalled(*node));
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

fn best_move(
    view: &View<'_>,
    loads: &Loads<'_>,
    targets: &[NodeId],
    record: &PartitionRecord,
) -> Option<Move> {
    let leader = view.groups.get(&record.id).map(|group| group.leader)?;
    if !loads.can_send(leader) {
        return None;
    }
    let voters = &record.replicas.voters;
    let spare = targets.iter().filter(|node| !voters.contains(node) && loads.can_receive(**node));
    let spare: Vec<NodeId> = spare.copied().collect();
    let best_from = |from: NodeId| {
        let others = || voters.iter().filter(move |node| **node != from);
        let is_shared = |node| zone_mates(view, view.zone(node), others()) > 0;
        let (leaves_shared, relieves_disk) = (is_shared(from), loads.should_shed(record.id, from));
        let gains = loads.replicas.gains(record.id, from);
        let consider = |to: NodeId| {
            let gain = gains(to);
            let is_wanted = relieves_disk || gain.is_positive();
            // Most pairs of a large region end here.
            if !leaves_shared && (!is_wanted || is_shared(to)) {
                return None;
            }
            let adds_zone = leaves_shared && !is_shared(to);
            let has_room = loads.has_room(Some(record.id), to);
            let is_useful = adds_zone && !loads.would_fill(record.id, to) || has_room && is_wanted;
            let (keeps_leader, from, to) = (from != leader, Reverse(from), Reverse(to));
            is_useful.then_some(Move {
                adds_zone,
                has_room,
                relieves_disk,
                gain,
                keeps_leader,
                from,
                to,
            })
        };
        spare.iter().copied().filter_map(consider).max()
    };
    voters.iter().copied().filter_map(best_from).max()
}
