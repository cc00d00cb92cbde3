//! Tests of moves whose learner does not catch up.

use super::model::{DEAD, LIVE, Model, SILENT};
use super::*;

/// Three nodes with a table of so many partitions, and more nodes that have just joined.
fn region(partitions: u32, joined: impl IntoIterator<Item = u64>) -> Model {
    let mut model = Model::with_nodes(3);
    model.create("t", partitions).unwrap();
    model.converge();
    for node in joined {
        model.region.join(node);
        model.silent_ms.insert(NodeId(node), LIVE);
    }
    model
}

/// Makes a node unable to catch up in the first `count` groups.
fn block(model: &mut Model, node: u64, count: usize, progress: Progress) {
    for group in model.groups.values_mut().take(count) {
        group.stuck.insert(NodeId(node), progress);
    }
}

/// Lets so many stall timeouts pass, and plans after each.
fn pass(model: &mut Model, timeouts: u32) {
    model.converge();
    for _ in 0..timeouts {
        model.now_ms += model.limits.stall_timeout_ms();
        model.converge();
    }
}

fn votes(model: &Model, node: u64) -> usize {
    model.groups.values().filter(|group| group.voters().contains(&NodeId(node))).count()
}

fn learners(model: &Model) -> usize {
    model.groups.values().map(|group| group.learners.len()).sum()
}

#[test]
fn stuck_learners_do_not_stop_the_repair_of_other_partitions() {
    // More than can stall within one backoff, on the only node that is free.
    let mut model = region(64, [4]);
    block(&mut model, 4, 56, Progress::default());
    model.silent_ms.insert(NodeId(1), DEAD);
    pass(&mut model, 7);
    assert_eq!((votes(&model, 4), learners(&model)), (8, 0));
    model.groups.values_mut().for_each(|group| group.stuck.clear());
    pass(&mut model, 4);
    assert_eq!((votes(&model, 4), votes(&model, 1)), (64, 0), "the others are retried");
}

#[test]
fn a_stalled_repair_continues_on_another_node() {
    let mut model = region(16, [4, 5]);
    block(&mut model, 4, 16, Progress::default());
    model.silent_ms.insert(NodeId(1), DEAD);
    pass(&mut model, 1);
    assert_eq!((votes(&model, 5), votes(&model, 1)), (16, 0));
}

#[test]
fn a_stuck_learner_does_not_stop_balancing() {
    let mut model = region(8, [4]);
    block(&mut model, 4, 8, Progress::default());
    model.converge();
    model.region.join(5);
    model.silent_ms.insert(NodeId(5), LIVE);
    pass(&mut model, 1);
    assert!(votes(&model, 5) >= 4, "{}", votes(&model, 5));
}

#[test]
fn a_slow_copy_is_not_abandoned() {
    let mut model = region(1, [4]);
    block(&mut model, 4, 1, Progress { matched: None, is_receiving_snapshot: true });
    model.silent_ms.insert(NodeId(1), DEAD);
    model.converge();
    let epoch = |model: &Model| model.region.state.partitions().values().next().unwrap().epoch;
    let begun = epoch(&model);
    pass(&mut model, 10);
    for index in 1..10 {
        let matched = Some(meridian_base::LogIndex(index));
        block(&mut model, 4, 1, Progress { matched, is_receiving_snapshot: false });
        model.now_ms += model.limits.stall_timeout_ms();
        model.converge();
    }
    assert_eq!((epoch(&model), learners(&model)), (begun, 1));
    pass(&mut model, 1);
    assert_eq!(learners(&model), 0, "until it stops advancing");
}

#[test]
fn a_draining_node_keeps_its_replica_and_a_node_that_returns_is_retried_at_once() {
    let mut model = region(1, [4]);
    block(&mut model, 4, 1, Progress::default());
    model.region.done(Command::DrainNode { node: NodeId(1) });
    model.converge();
    model.silent_ms.insert(NodeId(4), SILENT);
    pass(&mut model, 6);
    assert_eq!((votes(&model, 1), learners(&model)), (1, 0));
    model.groups.values_mut().for_each(|group| group.stuck.clear());
    model.silent_ms.insert(NodeId(4), LIVE);
    model.converge();
    assert_eq!((votes(&model, 1), votes(&model, 4)), (0, 1));
}

#[test]
fn partitions_without_a_majority_do_not_keep_others_from_being_woken() {
    let mut model = Model::with_nodes(3);
    model.create("lost", 8).unwrap();
    for node in 4..=5 {
        model.region.join(node);
        model.silent_ms.insert(NodeId(node), LIVE);
    }
    model.create("asleep", 8).unwrap();
    model.silent_ms.extend([(NodeId(1), DEAD), (NodeId(3), DEAD)]);
    let view = View { groups: BTreeMap::new(), ..model.view() };
    let asleep = view.state.tables().get("asleep").unwrap().id;
    let woken: Vec<TableId> =
        leaderless_partitions_to_repair(&view).map(|partition| partition.table).collect();
    assert!(!woken.is_empty() && woken.iter().all(|table| *table == asleep), "{woken:?}");
}

#[test]
fn a_leaderless_partition_is_woken_to_gain_a_replica() {
    let mut model = Model::with_nodes(2);
    model.create("t", 1).unwrap();
    model.converge();
    let woken = |model: &Model| {
        let view = View { groups: BTreeMap::new(), ..model.view() };
        leaderless_partitions_to_repair(&view).count()
    };
    assert_eq!(woken(&model), 0, "no node is free");

    model.region.join(3);
    model.silent_ms.insert(NodeId(3), LIVE);
    assert_eq!(woken(&model), 1, "a third node is free");
    block(&mut model, 3, 1, Progress::default());
    model.converge();
    model.held_back.insert(NodeId(3));
    assert_eq!((learners(&model), woken(&model)), (1, 1), "the move is unfinished");
}
