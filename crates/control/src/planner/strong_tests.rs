//! A strong table's life in one of its regions, driven only by [`replica_steps`].

use super::*;
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{self, StrongChange};
use crate::node::{Intent, Lifecycle};
use crate::region::tests::{Region, definition};
use crate::region::{self, Refusal, StrongCommand};
use crate::strong::{Phase, Strong, StrongPartition, Witness};
use crate::table::ReplicaStatus;
use crate::tests::check;
use meridian_base::RegionId;

const ORDERS: TableId = TableId((1 << 48) | 1);

/// Region 2, which has created its copy of a table that region 1 converted.
struct Joiner {
    global: Cluster,
    region: Region,
}

fn cluster() -> Cluster {
    let mut global = Cluster::of(&REGIONS, 1);
    global.finalize(FeatureLevel::FLOOR);
    global
}

fn command(change: StrongChange) -> global::Command {
    global::Command::Strong { name: "orders".to_owned(), table: ORDERS, since_ms: 1, change }
}

fn ending(keeper: usize) -> StrongChange {
    StrongChange::Advance(Phase::Ending { keeper: REGIONS[keeper].to_owned() })
}

fn record() -> StrongChange {
    let id = PartitionId::cluster_wide(RegionId::new(1), 40);
    let strong = Strong {
        since_ms: 1,
        home: REGIONS[0].to_owned(),
        witness: None,
        round_trip_ms: 60,
        round_trips_ms: BTreeMap::new(),
        partitions: vec![StrongPartition { id, range: KeyRange::full() }],
        phase: Phase::Shared,
        round: 0,
        is_converting: false,
        together: Vec::new(),
    };
    let replicas = REGIONS.map(|region| (region.to_owned(), ReplicaStatus::Creating)).into();
    StrongChange::Record { definition: Box::new(definition()), replicas, strong: Box::new(strong) }
}

impl Joiner {
    fn new() -> Self {
        let mut joiner = Joiner { global: cluster(), region: Region::with_nodes(1) };
        joiner.global.done(command(record()));
        joiner.run(&ReadyReplicas::default());
        joiner
    }

    fn run(&mut self, ready_replicas: &ReadyReplicas) {
        for _ in 0..20 {
            match replica_steps(&self.global.state, &self.region.state, ready_replicas, 5).pop() {
                Some(ReplicaStep::Region(command)) => {
                    self.region.done(command.derived_from(&self.global.state));
                }
                Some(ReplicaStep::Global(command)) => drop(self.global.done(command)),
                Some(step) => panic!("{step:?}"),
                None => return,
            }
        }
        panic!("the steps never end");
    }

    fn local(&self) -> &TableRecord {
        self.region.state.table_by_id(ORDERS).unwrap()
    }

    fn remove(&mut self, region: usize) {
        let (node, _) = self.global.state.nodes_of(REGIONS[region]).next().unwrap();
        let lifecycle = Lifecycle { intent: Intent::Removed, version: 1, since_ms: 1 };
        self.global.done(global::Command::CopyLifecycle { node, lifecycle });
    }

    /// Replaces the global group with one that has never heard of the table.
    fn refound(&mut self, now_ms: u64) {
        self.global.state = cluster().state.for_successor();
        self.global.done(self.global.state.refound_command(now_ms));
    }

    fn phase(&self) -> Option<&Phase> {
        self.global.state.strong_tables().next().map(|(_, _, strong)| &strong.phase)
    }
}

#[test]
fn a_region_joins_without_replicas_and_is_not_replicated_to() {
    let joiner = Joiner::new();
    let record = joiner.region.state.partitions().get(&joiner.local().partitions[0]).unwrap();
    assert!(joiner.region.state.is_strong(record.id) && record.replicas.voters.is_empty());
    assert!(!joiner.region.state.is_not_yet_created(record.id));
    assert!(joiner.global.state.table_by_id(ORDERS).is_none());
    assert_eq!(joiner.global.state.tables_of(REGIONS[1]).count(), 0);
}

#[test]
fn a_table_needs_its_keeper_and_both_of_two_remaining_regions() {
    let needed =
        |joiner: &Joiner| REGIONS.map(|region| joiner.global.state.needs_voters_of(ORDERS, region));
    let joined = || {
        let mut joiner = Joiner::new();
        for region in REGIONS {
            joiner.global.done(command(StrongChange::Joined { region: region.to_owned() }));
        }
        joiner
    };
    let mut reverting = joined();
    assert_eq!(needed(&reverting), [false, false, false]);
    reverting.global.done(command(ending(0)));
    assert_eq!(needed(&reverting), [true, false, false]);

    let mut reduced = joined();
    reduced.remove(2);
    assert_eq!(needed(&reduced), [true, true, false]);
    reduced.global.done(command(ending(0)));
    assert_eq!(needed(&reduced), [true, true, false]);
}

#[test]
fn the_removal_of_a_second_region_or_of_a_keeper_endangers_a_table() {
    let is_endangered = |joiner: &Joiner, region: usize| {
        joiner.global.state.strong_tables_endangered_by(REGIONS[region]) == ["orders"]
    };
    for is_reverting in [false, true] {
        let mut joiner = Joiner::new();
        for region in REGIONS {
            joiner.global.done(command(StrongChange::Joined { region: region.to_owned() }));
        }
        if is_reverting {
            joiner.global.done(command(ending(0)));
        }
        assert_eq!(is_endangered(&joiner, 0), is_reverting);
        assert!(!is_endangered(&joiner, 2));
        joiner.remove(2);
        assert!(!is_endangered(&joiner, 2) && is_endangered(&joiner, 0));
        joiner.remove(0);
        assert!(is_endangered(&joiner, 0));
        // The region has no voters left, so nothing prevents its rebuild.
        assert!(is_reverting || !joiner.global.state.needs_voters_of(ORDERS, REGIONS[0]));
    }
}

#[test]
fn a_catalog_restores_what_a_replaced_global_group_has_forgotten() {
    let mut joiner = Joiner::new();
    let regional = region::Command::SetGlobal { table: ORDERS, global: None }
        .derived_from(&joiner.global.state);
    assert_eq!(joiner.region.refused(regional), Refusal::Replicated);
    joiner.refound(10);
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.phase(), Some(&Phase::Shared));

    joiner.global.done(command(ending(0)));
    joiner.run(&ReadyReplicas::default());
    joiner.refound(20);
    joiner.global.done(command(record()));
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.phase().and_then(Phase::keeper), Some(REGIONS[0]));
}

#[test]
fn a_copy_is_deleted_only_after_the_keeper_has_its_proof() {
    let mut joiner = Joiner::new();
    joiner.global.done(command(ending(0)));
    assert_eq!(joiner.global.refused(command(ending(1))), global::Refusal::Strong);
    joiner.run(&ReadyReplicas { regional: [ORDERS].into(), ..ReadyReplicas::default() });
    assert_ne!(joiner.local().status, TableStatus::Deleting);
    let ended = Phase::Ended { keeper: REGIONS[0].to_owned() };
    joiner.global.done(command(StrongChange::Advance(ended)));
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.local().status, TableStatus::Deleting);
    joiner.region.done(region::Command::TableGone { table: ORDERS });
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.global.state.tables().get("orders").unwrap().status_in(REGIONS[1]), None);
}

#[test]
fn the_keeper_becomes_regional_and_the_record_goes_with_the_last_other_region() {
    let mut joiner = Joiner::new();
    joiner.global.done(command(ending(1)));
    joiner.run(&ReadyReplicas::default());
    assert!(joiner.local().strong().is_some());
    joiner.run(&ReadyReplicas { regional: [ORDERS].into(), ..ReadyReplicas::default() });
    assert!(joiner.local().strong().is_none());
    joiner.global.done(command(StrongChange::Left { region: REGIONS[0].to_owned() }));
    assert!(joiner.phase().is_some());
    joiner.remove(2);
    joiner.run(&ReadyReplicas::default());
    assert_eq!((joiner.phase(), &joiner.local().global), (None, &None));
}

#[test]
fn a_reversal_is_cancelled_if_its_keeper_is_removed_and_ends_without_other_regions() {
    let mut joiner = Joiner::new();
    joiner.global.done(command(ending(0)));
    joiner.run(&ReadyReplicas::default());
    joiner.remove(0);
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.local().strong().unwrap().phase, Phase::Shared);
    joiner.remove(2);
    joiner.global.done(command(ending(1)));
    joiner.run(&ReadyReplicas { regional: [ORDERS].into(), ..ReadyReplicas::default() });
    assert_eq!((joiner.phase(), &joiner.local().global), (None, &None));
}

#[test]
fn an_abandoned_table_is_deleted_with_its_record() {
    let mut joiner = Joiner::new();
    joiner.remove(0);
    joiner.remove(2);
    joiner.global.done(command(StrongChange::Advance(Phase::Abandoned)));
    joiner.run(&ReadyReplicas::default());
    joiner.region.done(region::Command::TableGone { table: ORDERS });
    joiner.run(&ReadyReplicas::default());
    assert_eq!(joiner.phase(), None);
}

#[test]
fn the_commands_match_their_samples() {
    let region = || REGIONS[1].to_owned();
    let ended = StrongChange::Advance(Phase::Ended { keeper: region() });
    let changes = [
        record(),
        StrongChange::Partitions(Vec::new()),
        StrongChange::Joined { region: region() },
        StrongChange::Failed { region: region() },
        ending(1),
        ended,
        StrongChange::Advance(Phase::Abandoned),
        StrongChange::Left { region: region() },
    ];
    let sample = include_bytes!("../../samples/strong-global-commands-1.bin");
    let mut global = Joiner::new().local().global.clone().unwrap();
    global.version = 1;
    global.strong.as_mut().unwrap().witness =
        Some(Witness { region: "w".to_owned(), status: ReplicaStatus::Active });
    let name = "orders".to_owned();
    let definition = Box::new(definition());
    let global = Box::new(global);
    let join =
        StrongCommand::Join { name, table: ORDERS, definition, global, created_ms: 5, map: None };
    let commands =
        [join, StrongCommand::Leave { table: ORDERS, since_ms: 1 }].map(region::Command::Strong);

    check("strong-global-commands-1", sample, &changes.map(command));
    let sample = include_bytes!("../../samples/strong-region-commands-1.bin");
    check("strong-region-commands-1", sample, &commands);
}

#[test]
fn a_region_with_too_many_voters_gives_up_a_silent_one_first() {
    let mut model = model::Model::with_nodes(3);
    model.create("t", 1).unwrap();
    model.converge();
    model.silent_ms.insert(NodeId(1), model::SILENT);
    let mut view = model.view();
    let foreign_voters = BTreeSet::from([8, 9].map(NodeId));
    view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
    let observed = view.groups.values_mut().next().unwrap();
    (observed.leader, observed.span) = (NodeId(8), Some(Span { foreign_voters, voters_wanted: 1 }));
    let steps = plan_joins(&view);
    let [Step::ChangeVoters { voters, .. }] = steps.as_slice() else { panic!("{steps:?}") };
    assert_eq!(*voters, BTreeSet::from([2, 3].map(NodeId)));
}

#[test]
fn a_learner_that_a_strong_partition_no_longer_needs_is_withdrawn() {
    let voter = NodeId(1);
    let node = NodeId(2);
    let foreign = NodeId(8);
    let cases = [
        (Some(voter), voter, 1, true),
        (Some(voter), foreign, 1, false),
        (None, foreign, 1, true),
        (None, foreign, 2, false),
    ];
    for (replaces, leader, voters_wanted, is_withdrawn) in cases {
        let mut model = model::Model::with_nodes(3);
        model.create("t", 1).unwrap();
        model.converge();
        let record = model.view().partitions().next().unwrap().clone();
        let set = |expected_epoch, learners| Command::PartitionReplicas {
            partition: record.id,
            expected_epoch,
            replicas: region::Replicas { voters: vec![voter], learners },
        };
        model.region.done(set(record.epoch, vec![region::Learner { node, replaces }]));
        let mut view = model.view();
        let foreign_voters = BTreeSet::from([foreign, NodeId(9)]);
        view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
        let observed = Observed {
            leader,
            configs: vec![[voter].into()],
            learners: [node].into(),
            caught_up: [voter, node].into(),
            span: Some(Span { foreign_voters, voters_wanted }),
            ..Observed::default()
        };
        view.groups.insert(record.id, observed);
        let steps = plan_joins(&view);
        if is_withdrawn {
            assert_eq!(steps, [Step::Propose(set(record.epoch + 1, Vec::new()))]);
        } else {
            assert!(matches!(steps[..], [Step::ChangeVoters { .. }]), "{steps:?}");
        }
    }
}

#[test]
fn a_learner_that_waits_for_another_region_delays_neither_other_moves_nor_a_repair() {
    let voter = NodeId(1);
    let node = NodeId(2);
    let mut model = model::Model::with_nodes(3);
    model.create("t", 2).unwrap();
    model.converge();
    let records = Vec::from_iter(model.view().partitions().cloned());
    let waiting = records[0].id;
    for record in &records {
        let learner = (record.id == waiting).then_some(region::Learner { node, replaces: None });
        model.region.done(Command::PartitionReplicas {
            partition: record.id,
            expected_epoch: record.epoch,
            replicas: region::Replicas { voters: vec![voter], learners: Vec::from_iter(learner) },
        });
    }
    let mut view = model.view();
    view.limits.moves_per_node_max = 1;
    let foreign_voters = BTreeSet::from([8, 9].map(NodeId));
    view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
    for record in &records {
        let learners = BTreeSet::from_iter((record.id == waiting).then_some(node));
        let observed = Observed {
            leader: NodeId(8),
            configs: vec![[voter].into()],
            caught_up: learners.clone(),
            learners,
            span: Some(Span { foreign_voters: foreign_voters.clone(), voters_wanted: 2 }),
            ..Observed::default()
        };
        view.groups.insert(record.id, observed);
    }
    let steps = plan_joins(&view);
    assert!(steps.iter().any(|step| step.partition() == Some(records[1].id)), "{steps:?}");

    view.silent_ms.insert(voter, view.limits.dead_ms_min + 1);
    let steps = plan_joins(&view);
    let replacement = Step::ChangeVoters {
        group: GroupId::Partition(waiting),
        before: [voter].into(),
        voters: [node].into(),
        retain: false,
    };
    assert!(steps.contains(&replacement), "{steps:?}");
}

#[test]
fn a_region_that_is_leaving_releases_a_node_that_waits_to_rejoin() {
    let mut model = model::Model::with_nodes(3);
    model.create("t", 1).unwrap();
    model.converge();
    let all = [1, 2, 3].map(NodeId);
    let fewer = [1, 2].map(NodeId);
    let steps = |model: &model::Model, voters: &[NodeId]| {
        let mut view = model.view();
        let foreign_voters = BTreeSet::from([8, 9].map(NodeId));
        view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
        let observed = view.groups.values_mut().next().unwrap();
        observed.configs = vec![voters.iter().copied().collect()];
        (observed.leader, observed.span) =
            (NodeId(8), Some(Span { foreign_voters, voters_wanted: 0 }));
        plan_joins(&view)
    };
    assert_eq!((steps(&model, &all), steps(&model, &[])), (vec![], vec![]));
    model.region.done(Command::LoseNodeLog { node: NodeId(3), loss: 1 });
    let removal = steps(&model, &all);
    assert!(matches!(&removal[..], [Step::ChangeVoters { voters, .. }] if *voters == fewer.into()));
    let record = steps(&model, &fewer);
    assert!(matches!(&record[..],
        [Step::Propose(Command::PartitionReplicas { replicas, .. })] if replicas.voters == fewer));
    // A voter that the catalog lacks has no replica, and is never recorded.
    let unknown = steps(&model, &[1, 2, 3, 4].map(NodeId));
    assert!(matches!(&unknown[..], [Step::ChangeVoters { voters, .. }] if *voters == all.into()));
}

#[test]
fn the_timeouts_follow_the_longest_round_trip_of_any_region() {
    let report = |region: usize, round_trip_ms| {
        command(StrongChange::RoundTrip { region: REGIONS[region].to_owned(), round_trip_ms })
    };
    let mut joiner = Joiner::new();
    for (region, reported, longest) in
        [(1, 300, 300), (2, 310, 300), (0, 5, 300), (2, 40, 300), (1, 9, 40)]
    {
        joiner.global.done(report(region, reported));
        joiner.run(&ReadyReplicas::default());
        assert_eq!(joiner.local().strong().unwrap().round_trip_ms, longest);
    }
}

fn resume(round: u32) -> region::Command {
    region::Command::Strong(StrongCommand::Resume { table: ORDERS, since_ms: 1, round })
}

#[test]
fn the_changes_of_a_conversion_match_their_samples() {
    let changes = [
        StrongChange::Retry { region: "a".to_owned() },
        StrongChange::Cancel,
        StrongChange::Resume { round: 1 },
        StrongChange::RoundTrip { region: "a".to_owned(), round_trip_ms: 90 },
    ];
    let sample = include_bytes!("../../samples/strong-global-changes-1.bin");
    check("strong-global-changes-1", sample, &changes.map(command));
    let sample = include_bytes!("../../samples/strong-region-changes-1.bin");
    check("strong-region-changes-1", sample, &[resume(0)]);
}

#[test]
fn the_refusal_of_a_partial_reversal_matches_its_sample() {
    let tables = vec!["orders".to_owned(), "stock".to_owned()];
    let result: global::CommandResult =
        Err(global::Refusal::UnfinishedConversion { tables, keeper: "a".to_owned() });
    let sample = include_bytes!("../../samples/strong-global-results-1.bin");
    check("strong-global-results-1", sample, &[result]);
}

#[test]
fn a_conversion_can_be_cancelled_until_every_region_has_joined() {
    for joined in 0..=REGIONS.len() {
        let mut global = cluster();
        let mut record = record();
        if let StrongChange::Record { strong, .. } = &mut record {
            strong.is_converting = true;
        }
        global.done(command(record));
        for region in &REGIONS[..joined] {
            global.done(command(StrongChange::Joined { region: (*region).to_owned() }));
        }
        let mut joiner = Joiner { global, region: Region::with_nodes(1) };
        // The region then shows as Creating again.
        joiner.remove(2);
        if joined == REGIONS.len() {
            assert_eq!(
                joiner.global.refused(command(StrongChange::Cancel)),
                global::Refusal::Strong
            );
            continue;
        }
        for _ in 0..2 {
            joiner.global.done(command(StrongChange::Cancel));
            assert_eq!(joiner.phase().and_then(Phase::keeper), Some(REGIONS[0]));
        }
    }
}

#[test]
fn the_tables_of_a_conversion_pass_its_point_of_no_return_together() {
    let ledger = TableId(ORDERS.0 + 1);
    let of_ledger = |change| global::Command::Strong {
        name: "ledger".to_owned(),
        table: ledger,
        since_ms: 1,
        change,
    };
    for joined in 0..=REGIONS.len() {
        let mut global = cluster();
        let mut record = record();
        if let StrongChange::Record { strong, .. } = &mut record {
            strong.is_converting = true;
            strong.together = vec![ORDERS, ledger];
        }
        global.done(command(record.clone()));
        global.done(of_ledger(record));
        for region in &REGIONS[..joined] {
            global.done(command(StrongChange::Joined { region: (*region).to_owned() }));
        }
        if joined == REGIONS.len() {
            assert_eq!(global.refused(of_ledger(StrongChange::Cancel)), global::Refusal::Strong);
            continue;
        }
        global.done(of_ledger(StrongChange::Cancel));
        let keepers = global.state.strong_tables().map(|(_, _, strong)| strong.phase.keeper());
        assert_eq!(Vec::from_iter(keepers), [Some(REGIONS[0]); 2]);
    }
}

#[test]
fn the_keeper_decides_between_the_end_and_the_cancellation_of_a_reversal() {
    let mut joiner = Joiner::new();
    let proof = ReadyReplicas { regional: [ORDERS].into(), ..ReadyReplicas::default() };
    joiner.global.done(command(ending(1)));
    joiner.run(&ReadyReplicas::default());
    let planned = replica_steps(&joiner.global.state, &joiner.region.state, &proof, 5).pop();
    let Some(ReplicaStep::Region(end)) = planned else { panic!("{planned:?}") };
    joiner.region.done(resume(0).derived_from(&joiner.global.state));
    assert_eq!(joiner.region.refused(end.derived_from(&joiner.global.state)), Refusal::Replicated);
    joiner.run(&proof);
    assert_eq!(joiner.phase(), Some(&Phase::Shared));

    joiner.global.done(command(ending(1)));
    joiner.run(&proof);
    let late = resume(1).derived_from(&joiner.global.state);
    assert_eq!(joiner.region.refused(late), Refusal::Replicated);
}

#[test]
fn a_strong_replica_moves_to_a_new_node_only_while_all_voters_respond() {
    let mut joiner = Joiner::new();
    for region in REGIONS {
        joiner.global.done(command(StrongChange::Joined { region: region.to_owned() }));
    }
    joiner.run(&ReadyReplicas::default());
    let partition = joiner.local().partitions[0];
    let mut model = model::Model::with_nodes(4);
    (2..=4).for_each(|node| joiner.region.join(node));
    model.region = joiner.region;
    // Nodes 1 and 4 are in the same zone, so the replica of either should move to node 3.
    let voters = [1, 2, 4].map(NodeId);
    let replicas = region::Replicas { voters: voters.into(), learners: Vec::new() };
    model.region.done(Command::PartitionReplicas { partition, expected_epoch: 1, replicas });
    model.region.done(Command::TableActive { table: ORDERS });
    let foreign_voters = BTreeSet::from([6, 7, 8, 9].map(NodeId));
    let mut view = model.view();
    view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
    let span = Some(Span { foreign_voters, voters_wanted: 3 });
    for (leader, moved) in [(1, 4), (4, 1)] {
        let observed = Observed {
            leader: NodeId(leader),
            configs: vec![voters.into()],
            caught_up: voters.into(),
            span: span.clone(),
            ..Observed::default()
        };
        view.groups.insert(partition, observed);
        let steps = plan(&view);
        let learner = region::Learner { node: NodeId(3), replaces: Some(NodeId(moved)) };
        assert!(
            matches!(&steps[..], [Step::Propose(Command::PartitionReplicas { replicas, .. })] if replicas.learners == [learner]),
            "{steps:?}"
        );
    }
    view.silent_ms.insert(NodeId(9), model::SILENT);
    assert_eq!(plan(&view), []);
}

#[test]
fn settled_strong_leaders_are_spread_over_the_nodes_of_their_region() {
    let mut change = record();
    let StrongChange::Record { strong, .. } = &mut change else { panic!("not a record") };
    let ranges = (40..).zip(KeyRange::full().split_evenly(4));
    let id = |counter| PartitionId::cluster_wide(RegionId::new(1), counter);
    strong.partitions =
        ranges.map(|(counter, range)| StrongPartition { id: id(counter), range }).collect();
    let mut joiner = Joiner { global: cluster(), region: Region::with_nodes(3) };
    joiner.global.done(command(change));
    joiner.run(&ReadyReplicas::default());
    for region in REGIONS {
        joiner.global.done(command(StrongChange::Joined { region: region.to_owned() }));
    }
    joiner.run(&ReadyReplicas::default());
    let partitions = joiner.local().partitions.clone();
    let mut model = model::Model::with_nodes(3);
    model.region = joiner.region;
    let voters = [1, 2, 3].map(NodeId);
    for partition in partitions.iter().copied() {
        let replicas = region::Replicas { voters: voters.into(), learners: Vec::new() };
        model.region.done(Command::PartitionReplicas { partition, expected_epoch: 1, replicas });
    }
    model.region.done(Command::TableActive { table: ORDERS });
    let foreign_voters = BTreeSet::from([6, 7, 8, 9].map(NodeId));
    let all_led_by = |leader, requests_per_s| {
        let observed = Observed {
            leader: NodeId(leader),
            configs: vec![voters.into()],
            caught_up: voters.into(),
            requests_per_s,
            span: Some(Span { foreign_voters: foreign_voters.clone(), voters_wanted: 3 }),
            ..Observed::default()
        };
        let mut view = model.view();
        view.silent_ms.extend(foreign_voters.iter().map(|node| (*node, model::LIVE)));
        view.groups = partitions.iter().map(|id| (*id, observed.clone())).collect();
        view
    };
    assert_eq!(plan(&all_led_by(6, Some(0))), [], "another region leads");
    assert_eq!(plan(&all_led_by(1, None)), [], "the leaders may be about to leave the region");
    let mut electing = all_led_by(1, Some(0));
    electing.groups.pop_first();
    assert_eq!(plan(&electing), []);

    let mut view = all_led_by(1, Some(0));
    for successor in [2, 3].map(NodeId) {
        let steps = plan(&view);
        let [Step::TransferLeader { group: GroupId::Partition(id), from, to }] = steps[..] else {
            panic!("{steps:?}")
        };
        assert_eq!([from, to], [NodeId(1), successor]);
        view.groups.get_mut(&id).unwrap().leader = to;
    }
    assert_eq!(plan(&view), []);
}

#[test]
fn tables_are_shared_and_resumed_all_together_or_not_at_all() {
    let mut region = Region::with_nodes(3);
    let tables = vec![region.active_table("a"), region.active_table("b")];
    let share =
        |tables| region::Command::ShareTogether { tables, decided: 0, commands: Vec::new() };
    assert_eq!(region.refused(share(vec![tables[0], ORDERS])), Refusal::TableNotFound);
    region.done(share(tables.clone()));
    assert!(tables.iter().all(|id| region.state.table_by_id(*id).unwrap().is_shared()));

    let StrongChange::Record { replicas, mut strong, .. } = record() else {
        panic!("not a record")
    };
    strong.phase = Phase::Ending { keeper: REGIONS[1].to_owned() };
    strong.together.clone_from(&tables);
    let snapshot =
        crate::table::GlobalSnapshot { replicas, strong: Some(strong), ..Default::default() };
    let decide =
        |table| region::Command::ShareDecided { table, attempt: 1, global: Some(snapshot.clone()) };
    let resume =
        region::Command::Strong(StrongCommand::Resume { table: tables[1], since_ms: 1, round: 0 });
    region.done(decide(tables[1]));
    assert_eq!(region.refused(resume.clone()), Refusal::Replicated);
    region.done(decide(tables[0]));
    region.done(resume);
    for id in tables {
        let strong = region.state.table_by_id(id).unwrap().strong().unwrap();
        assert!(strong.phase == Phase::Shared && strong.round == 1 && strong.together.is_empty());
    }
}
