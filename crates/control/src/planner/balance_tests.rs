//! Tests of balancing by bytes, request rates and free space.

use super::model::{LIVE, Model, StepOutcome};
use super::*;
use crate::region::tests::{create, placed, restore_source};
use crate::region::{Sealed, SplitCommand};
use proptest::prelude::*;

const MIB: u64 = 1 << 20;

/// A region whose one table has partitions of these sizes.
fn region(nodes: u64, sizes: impl IntoIterator<Item = u64>) -> Model {
    let sizes: Vec<u64> = sizes.into_iter().collect();
    let mut model = Model::with_nodes(nodes);
    model.create("t", u32::try_from(sizes.len()).unwrap()).unwrap();
    model.converge();
    for (group, bytes) in model.groups.values_mut().zip(sizes) {
        (group.bytes, group.requests_per_s) = (Some(bytes), Some(0));
    }
    model
}

fn join(model: &mut Model, nodes: impl IntoIterator<Item = u64>) {
    for node in nodes {
        model.region.join(node);
        model.silent_ms.insert(NodeId(node), LIVE);
    }
}

/// Plans once a second.
fn run(model: &mut Model, seconds: u64, mut before_round: impl FnMut(&mut Model)) {
    for _ in 0..seconds {
        model.now_ms += 1000;
        before_round(model);
        model.round(|| StepOutcome::Works);
    }
}

/// How far the most unusual node is from the mean in bytes.
fn deviation(model: &Model) -> f64 {
    let bytes: Vec<f64> = model.silent_ms.keys().map(|node| model.bytes_on(*node) as f64).collect();
    let mean = bytes.iter().sum::<f64>() / bytes.len() as f64;
    bytes.iter().map(|bytes| (bytes / mean - 1.0).abs()).fold(0.0, f64::max)
}

fn assert_three_zones(model: &Model) {
    let view = model.view();
    for group in model.groups.values() {
        let zones: BTreeSet<&str> = group.voters().iter().map(|node| view.zone(*node)).collect();
        assert_eq!(zones.len(), 3, "{group:?}");
    }
}

/// Gives a request rate to `count` of the partitions that node 1 leads.
fn heat(model: &mut Model, count: usize, rate: u64) -> Vec<PartitionId> {
    let led = model.groups.iter_mut().filter(|(_, group)| group.leader == Some(NodeId(1)));
    let heated = led.take(count).map(|(id, group)| {
        group.requests_per_s = Some(rate);
        *id
    });
    heated.collect()
}

fn leaders(model: &Model, partitions: &[PartitionId]) -> BTreeSet<NodeId> {
    partitions.iter().filter_map(|id| model.groups[id].leader).collect()
}

#[test]
fn new_nodes_fill_by_bytes_without_needless_moves() {
    let mut model = region(3, (0..200).map(|n| (32 + n * 37 % 96) << 10));
    join(&mut model, 4..=6);
    run(&mut model, 100, |_| {});
    assert!(deviation(&model) < 0.08, "{}", deviation(&model));
    assert!(model.moved.0 <= 330, "300 would do: {:?}", model.moved);
    assert_three_zones(&model);
}

#[test]
fn bytes_even_out_although_counts_are_even_and_empty_partitions_make_up_for_them() {
    let mut model = region(6, [0; 48]);
    let on_first = model.groups.values_mut().filter(|group| group.voters().contains(&NodeId(1)));
    on_first.take(12).for_each(|group| group.bytes = Some(500 * MIB));
    assert!(deviation(&model) > 0.9);
    model.converge();
    assert!(deviation(&model) < 0.01, "{}", deviation(&model));
    assert!((1..=6).all(|node| model.region.state.replica_count(NodeId(node)) == 24));
    assert_three_zones(&model);
}

#[test]
fn partitions_of_older_leaders_are_spread_by_count() {
    let mut model = region(3, [100 * MIB; 24]);
    model.groups.values_mut().skip(2).for_each(|group| group.bytes = None);
    join(&mut model, 4..=6);
    model.converge();
    assert!((1..=6).all(|node| model.region.state.replica_count(NodeId(node)) == 12));
}

#[test]
fn busy_leaders_spread_although_counts_are_even() {
    for (partitions, hot) in [(6, 2), (12, 3), (300, 3)] {
        let mut model = region(3, vec![MIB; partitions]);
        let heated = heat(&mut model, hot, 200);
        run(&mut model, 30, |_| {});
        assert_eq!(leaders(&model, &heated).len(), hot, "{partitions}");
        assert!(model.moved.1 <= 2 * hot, "{:?}", model.moved);
    }
}

#[test]
fn one_busy_partition_stays_where_it_is() {
    let mut model = region(6, [MIB; 24]);
    let heated = heat(&mut model, 1, 20_000);
    let voters = model.groups[&heated[0]].voters().clone();
    run(&mut model, 600, |_| {});
    assert_eq!(leaders(&model, &heated), [NodeId(1)].into());
    assert_eq!(*model.groups[&heated[0]].voters(), voters);
}

#[test]
fn sustained_load_moves_replicas_and_a_burst_does_not() {
    let mut model = region(6, [100 * MIB; 72]);
    let heated = heat(&mut model, 6, 500);
    let holders = |model: &Model| -> BTreeSet<NodeId> {
        heated.iter().flat_map(|id| model.groups[id].voters().clone()).collect()
    };
    assert_eq!(holders(&model).len(), 3);
    run(&mut model, 10, |_| {});
    assert_eq!(model.moved.0, 0);
    run(&mut model, 240, |_| {});
    assert_eq!(leaders(&model, &heated).len(), 6);
    assert!(deviation(&model) < 0.1, "{}", deviation(&model));
}

#[test]
fn a_new_planner_keeps_what_was_balanced_by_load() {
    let mut model = region(3, [MIB; 30]);
    heat(&mut model, 2, 1000);
    run(&mut model, 600, |_| {});
    model.history = Default::default();
    let mut view = model.view();
    let mut history = super::UsageHistory::default();
    history.update(&mut view, model.now_ms);
    let rates = view.usage.partitions.values().map(|usage| usage.sustained_requests_per_s);
    assert!((rates.sum::<f64>() - 2000.0).abs() < 1.0);
    model.now_ms += 1000;
    assert_eq!(model.round(|| StepOutcome::Works), 0);
}

#[test]
fn a_new_zone_is_not_given_more_than_its_disk_holds() {
    let mut model = region(2, [100 * MIB; 20]);
    let addresses = Default::default();
    let zone = model.view().zone(NodeId(1)).to_owned();
    model.region.done(crate::region::Command::JoinNode { node: NodeId(4), zone, addresses });
    model.silent_ms.insert(NodeId(4), LIVE);
    model.converge();
    join(&mut model, [3]);
    model.capacity_bytes.insert(NodeId(3), 1_000 * MIB);
    model.converge();
    assert!((600 * MIB..=900 * MIB).contains(&model.bytes_on(NodeId(3))));
}

#[test]
fn a_new_table_has_three_voters_while_one_of_three_nodes_is_dead() {
    let mut model = Model::with_nodes(3);
    model.silent_ms.insert(NodeId(2), super::model::DEAD);
    model.create("t", 2).unwrap();
    assert!(model.groups.values().all(|group| group.voters().len() == 3));
}

#[test]
fn a_new_leader_that_reports_no_rate_yet_does_not_look_idle() {
    let mut model = region(3, [MIB; 30]);
    let heated = heat(&mut model, 6, 1000);
    run(&mut model, 300, |model| {
        let moved = model.groups.values_mut().filter(|group| group.leader != Some(NodeId(1)));
        moved.for_each(|group| group.requests_per_s = None);
    });
    let stayed = heated.iter().filter(|id| model.groups[*id].leader == Some(NodeId(1)));
    assert!(stayed.count() >= 1);
    assert_eq!(leaders(&model, &heated).len(), 3);
}

#[test]
fn a_filling_disk_sheds_replicas_within_its_zone_and_does_not_take_them_back() {
    let mut model = region(6, [100 * MIB; 40]);
    model.capacity_bytes = (1..=6).map(|node| (NodeId(node), 10_000 * MIB)).collect();
    model.capacity_bytes.insert(NodeId(1), 2_300 * MIB);
    model.converge();
    assert_eq!(model.moved.0, 0, "13 % is enough room");
    model.capacity_bytes.insert(NodeId(1), 1_500 * MIB);
    model.converge();
    assert_eq!((model.bytes_on(NodeId(1)), model.moved.0), (1_300 * MIB, 7));
    assert_three_zones(&model);
    // The only other node of the zone would fill up too.
    model.capacity_bytes.extend([(NodeId(1), 1_000 * MIB), (NodeId(4), 3_500 * MIB)]);
    model.converge();
    assert_eq!(model.moved.0, 7);
    model.capacity_bytes.clear();
    model.converge();
    assert!(deviation(&model) < 0.1);
}

#[test]
fn each_node_has_its_own_budget_for_copies() {
    let copies = |bytes: u64| {
        let mut model = region(3, [bytes; 90]);
        join(&mut model, 4..=6);
        model.round(|| StepOutcome::Works);
        let learners = model.region.state.partitions().values().flat_map(|p| &p.replicas.learners);
        let learners: Vec<_> = learners.collect();
        [4, 5, 6].map(|node| learners.iter().filter(|one| one.node == NodeId(node)).count())
    };
    assert_eq!(copies(MIB), [8; 3]);
    assert_eq!(copies(1024 * MIB), [2; 3]);
}

#[test]
fn nothing_is_balanced_while_a_live_node_does_not_report() {
    let mut model = region(3, [MIB; 8]);
    join(&mut model, [4]);
    let mut view = model.view();
    assert!(!plan(&view).is_empty());
    view.usage.is_partial = true;
    assert_eq!(plan(&view), []);
}

#[test]
fn a_split_fixes_its_replicas_and_a_retired_parent_is_neither_moved_nor_counted() {
    let mut model = region(3, [0]);
    let parent = *model.groups.keys().next().unwrap();
    let epoch = |model: &Model| model.region.state.partitions()[&parent].epoch;
    let expected_epoch = epoch(&model);
    let leader = model.groups[&parent].leader.unwrap();
    let begin = SplitCommand::Begin {
        parent,
        expected_epoch,
        key: vec![0x80],
        leader,
        is_intermediate: false,
    };
    model.region.done(Command::Split(begin));
    join(&mut model, 4..=6);
    model.converge();
    assert_eq!(model.moved, (0, 0));
    let sealed = Sealed { at_ms: 1, position: 0, has_findings: false };
    let finish = SplitCommand::Finish { parent, expected_epoch: epoch(&model), sealed };
    model.region.done(Command::Split(finish));
    model.converge();
    assert_eq!(*model.groups[&parent].voters(), [1, 2, 3].map(NodeId).into());
    let counts = [1, 2, 3, 4, 5, 6].map(|node| model.region.state.replica_count(NodeId(node)));
    assert_eq!(counts, [2, 2, 2, 1, 1, 1]);
}

#[test]
fn a_split_moves_nothing_until_it_is_finished_and_its_busy_children_then_part_at_once() {
    let mut model = region(6, [100 * MIB; 12]);
    let parent = heat(&mut model, 1, 2000)[0];
    run(&mut model, 120, |_| {});
    let epoch = |model: &Model| model.region.state.partitions()[&parent].epoch;
    let key = [&model.region.state.partitions()[&parent].range.start[..], &[0, 1]].concat();
    let begin = SplitCommand::Begin {
        parent,
        expected_epoch: epoch(&model),
        key,
        leader: NodeId(1),
        is_intermediate: false,
    };
    model.region.done(Command::Split(begin));
    model.groups.get_mut(&parent).unwrap().bytes = Some(0);
    let before = model.moved;
    model.converge();
    assert_eq!(model.moved, before);
    let sealed = Sealed { at_ms: 1, position: 0, has_findings: false };
    let finish = SplitCommand::Finish { parent, expected_epoch: epoch(&model), sealed };
    model.region.done(Command::Split(finish));
    model.converge();
    let children = model.region.state.tables()["t"].splits[&parent].children;
    assert_eq!(leaders(&model, &children).len(), 2);
}

#[test]
fn a_table_that_is_being_restored_is_not_balanced() {
    let mut model = Model::with_nodes(6);
    let mut create = create("t", placed(4, &[1, 2, 3]));
    if let Command::CreateTable { restore, .. } = &mut create {
        *restore = Some(Box::new(restore_source()));
    }
    model.region.done(create);
    model.converge();
    assert_eq!(model.moved, (0, 0));
}

/// A deterministic factor between `1 - amplitude` and `1 + amplitude`.
fn noise(state: &mut u64, amplitude: f64) -> f64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    1.0 + amplitude * ((*state >> 40) as f64 / f64::from(1 << 23) - 1.0)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3,
        max_shrink_iters: 0,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// Every report of a rate is off by up to 50 %, and every size by up to 2 %.
    #[test]
    fn balancing_ends_under_noisy_load_and_growth(
        mut seed: u64,
        nodes in prop::sample::select(vec![6, 9]),
        partitions in prop::collection::vec(
            (256 * MIB..1024 * MIB, prop_oneof![4 => 0u64..20, 3 => 0u64..500, 1 => 0u64..5000]),
            60..80,
        ),
    ) {
        let mut model = region(3, partitions.iter().map(|(bytes, _)| *bytes));
        join(&mut model, 4..=nodes);
        let mut report = |model: &mut Model| {
            // A report covers 5 s. For ten minutes, a third of the partitions grows to twice its size.
            model.now_ms += 4000;
            let growth = 1.0 + (model.now_ms as f64 / 600_000.0).min(1.0);
            for (number, (group, (bytes, rate))) in model.groups.values_mut().zip(&partitions).enumerate() {
                let bytes = *bytes as f64 * if number % 3 == 0 { growth } else { 1.0 };
                group.bytes = Some((bytes * noise(&mut seed, 0.02)) as u64);
                group.requests_per_s = Some((*rate as f64 * noise(&mut seed, 0.5)) as u64);
            }
        };
        run(&mut model, 480, &mut report);
        prop_assert!(deviation(&model) < 0.15, "{}", deviation(&model));
        prop_assert!(model.moved.0 < 4 * partitions.len(), "{:?}", model.moved);
        assert_three_zones(&model);
        // An extreme reading may still complete a move that was nearly worthwhile, and idle partitions then even out
        // the counts. No busy partition ever moves back.
        let places = |model: &Model| -> Vec<_> {
            model.groups.values().map(|group| (group.voters().clone(), group.leader)).collect()
        };
        let mut last = places(&model);
        let mut left = BTreeSet::new();
        let before = model.moved;
        for _ in 0..720 {
            run(&mut model, 1, &mut report);
            let now = places(&model);
            for (number, (old, new)) in last.iter().zip(&now).enumerate().filter(|(_, (old, new))| old != new) {
                let is_back = partitions[number].1 >= 20 && left.contains(&(number, new.clone()));
                prop_assert!(!is_back, "partition {number} went back to {new:?}");
                left.insert((number, old.clone()));
            }
            last = now;
        }
        let late = model.moved.0 - before.0 + model.moved.1 - before.1;
        prop_assert!(late <= 15, "{late} moves in the following hour");
    }
}
