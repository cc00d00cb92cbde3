//! The rules of conditional commands that the model check in `tests/model` does not cover.

use super::model::{LIVE, Model};
use super::{Limits, global_members, region_members};
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{Command, Refusal};
use crate::node::{Intent, Lifecycle, NodeState};
use crate::region;
use crate::region::tests::{Region, addresses, create, definition, placed};
use crate::table::ReplicaStatus;
use meridian_base::{NodeId, TableId};
use std::collections::{BTreeMap, BTreeSet};

const NODE: NodeId = NodeId(1);

fn record() -> Command {
    let name = "t".into();
    let region = REGIONS[0].into();
    Command::CreateGlobalTable {
        name,
        table: TableId(1),
        definition: definition(),
        region,
        at_ms: 1,
    }
}

fn add(region: usize) -> Command {
    Command::AddReplica { name: "t".into(), region: REGIONS[region].into(), at_ms: 2 }
}

fn remove(region: usize) -> Command {
    Command::RemoveReplica { name: "t".into(), region: REGIONS[region].into(), at_ms: 3 }
}

fn drained(region: usize) -> Command {
    Command::ReplicaDrained { name: "t".into(), region: REGIONS[region].into() }
}

fn release() -> Command {
    Command::Release { name: "t".into(), region: REGIONS[0].into() }
}

fn copy(intent: Intent, version: u64) -> Command {
    Command::CopyLifecycle { node: NODE, lifecycle: Lifecycle { intent, version, since_ms: 1 } }
}

fn intend(intent: Intent, expected_version: u64) -> region::Command {
    region::Command::SetIntent { node: NODE, expected_version, intent, at_ms: 1 }
}

/// Before generations were recorded, the first region's table began to get a replica in the second.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(&REGIONS, 1);
    cluster.done(record());
    cluster.done(add(1));
    cluster.finalize(FeatureLevel::FLOOR);
    cluster
}

fn change(cluster: &mut Cluster, command: Command) {
    cluster.done(cluster.state.if_table_unchanged("t", command));
}

#[test]
fn the_global_group_refuses_unconditional_commands() {
    let mut cluster = cluster();
    for command in [
        record(),
        add(2),
        Command::ReplicaActive { name: "t".into(), region: REGIONS[1].into(), at_ms: 3 },
        Command::ReplicaFailed { name: "t".into(), region: REGIONS[1].into(), at_ms: 3 },
        remove(1),
        drained(1),
        cluster.state.replica_removal_command("t", REGIONS[0]),
        release(),
        Command::DrainNode { node: NODE, drain: true },
        Command::RemoveNode { node: NODE, replaced_by: None },
    ] {
        assert_eq!(cluster.refused(command), Refusal::Unconditional);
    }
}

#[test]
fn a_region_refuses_unconditional_commands_from_its_first_fence() {
    let mut region = Region::with_nodes(2);
    region.done(create("t", placed(1, &[1])));
    let table = region.state.tables()["t"].id;
    let unfenced = region.state.clone();
    region.done(region::Command::Fence.derived_from(&cluster().state));
    for command in [
        region::Command::SetGlobal { table, global: None },
        region::Command::DeleteTable { name: "t".into(), force: true, backup: None },
        region::Command::DrainNode { node: NODE },
        region::Command::ActivateNode { node: NODE },
        region::Command::RemoveNode { node: NODE, replaced_by: None },
    ] {
        Region { state: unfenced.clone() }.done(command.clone());
        assert_eq!(region.refused(command), region::Refusal::Stale);
    }
}

#[test]
fn a_request_to_share_prevents_a_deletion_even_before_the_first_fence() {
    let mut region = Region::with_nodes(1);
    region.done(create("t", placed(1, &[1])));
    let local = region.state.tables()["t"].clone();
    region.done(region::Command::TableActive { table: local.id });
    let share = region::Command::Share { table: local.id, decided: 0, commands: vec![record()] };
    region.done(share.only_for(&local));
    let delete = region::Command::DeleteTable { name: "t".into(), force: false, backup: None };
    assert!(matches!(region.refused(delete.only_for(&local)), region::Refusal::InUse { .. }));
}

#[test]
fn a_conditional_command_applies_all_of_its_parts_or_none() {
    let both = Command::If { expected: Vec::new(), commands: vec![add(2), remove(0)] };
    assert_eq!(cluster().refused(both), Refusal::LastReplica);
}

#[test]
fn existing_replicas_get_generation_0_and_later_ones_their_revision() {
    let mut cluster = cluster();
    assert_eq!(cluster.state.tables()["t"].version, cluster.state.revision());
    change(&mut cluster, add(2));
    let added = cluster.state.revision();
    change(&mut cluster, remove(1));
    assert_eq!(
        cluster.state.tables()["t"].generations,
        BTreeMap::from([(1, 0), (2, 0), (3, added)])
    );
}

#[test]
fn a_new_global_group_renews_the_generations_of_creating_replicas() {
    let mut next = Cluster { state: cluster().state.for_successor() };
    next.done(next.state.refound_command(0));
    let renewed = BTreeMap::from([(1, 0), (2, next.state.revision())]);
    assert_eq!(next.state.tables()["t"].generations, renewed);
}

#[test]
fn without_the_last_active_replica_all_but_the_drained_ones_stay() {
    use ReplicaStatus::{Creating, Deleting};
    for (is_drained, status) in [(false, Creating), (true, Deleting)] {
        let mut cluster = cluster();
        change(&mut cluster, add(2));
        change(&mut cluster, remove(1));
        if is_drained {
            change(&mut cluster, drained(1));
        }
        let missing = cluster.state.replica_removal_command("t", REGIONS[0]);
        change(&mut cluster, missing);
        let statuses = REGIONS.map(|region| cluster.state.tables()["t"].status_in(region));
        assert_eq!(statuses, [None, Some(status), Some(Creating)]);
    }
}

#[test]
fn a_drain_survives_a_lost_log_in_both_groups() {
    for order in [[0, 1], [1, 0]] {
        let mut cluster = cluster();
        let mut region = Region::with_nodes(2);
        let node = NODE;
        let loss = 7;
        let global = [copy(Intent::Draining, 1), Command::LoseNodeLog { node, loss }];
        let regional = [intend(Intent::Draining, 0), region::Command::LoseNodeLog { node, loss }];
        for index in order {
            cluster.done(global[index].clone());
            region.done(regional[index].clone());
        }
        let states = |cluster: &Cluster, region: &Region| {
            [cluster.state.nodes()[&node].state, region.state.nodes()[&node].state]
        };
        assert_eq!(states(&cluster, &region), [NodeState::LostLog { loss }; 2]);
        cluster.done(Command::ReturnNode { node, loss });
        region.done(region::Command::ReturnNode { node, loss });
        assert_eq!(states(&cluster, &region), [NodeState::Draining; 2]);
    }
}

#[test]
fn a_lifecycle_and_its_copy_only_advance() {
    let mut cluster = cluster();
    let mut region = Region::with_nodes(2);
    region.done(intend(Intent::Draining, 0));
    let draining = region.state.nodes()[&NODE].lifecycle();
    region.done(intend(Intent::Active, 1));
    let active = region.state.nodes()[&NODE].lifecycle();
    assert_eq!(region.refused(intend(Intent::Removed, 1)), region::Refusal::Stale);

    let delayed = cluster.state.lifecycle_step(NODE, draining).unwrap();
    cluster.done(delayed.clone());
    cluster.done(cluster.state.lifecycle_step(NODE, active).unwrap());
    cluster.done(delayed);
    assert_eq!(cluster.state.nodes()[&NODE].state, NodeState::Active);
    assert_eq!([draining, active].map(|it| cluster.state.lifecycle_step(NODE, it)), [None, None]);
    cluster.done(copy(Intent::Removed, 3));
    cluster.done(copy(Intent::Active, 4));
    assert!(cluster.state.nodes()[&NODE].state.is_removed());
}

#[test]
fn without_a_spare_node_a_drain_keeps_replicas_and_votes_but_a_removal_does_not() {
    for (intent, keeps) in [(Intent::Draining, true), (Intent::Removing, false)] {
        let mut cluster = cluster();
        let mut model = Model::with_nodes(3);
        model.create("t", 2).unwrap();
        model.converge();
        // A node that is still joining is no spare.
        let spare = NodeId(4);
        let zone = "a".into();
        let addresses = addresses(4);
        model.region.done(region::Command::AddNode { node: spare, zone, addresses, at_ms: 1 });
        model.silent_ms.insert(spare, LIVE);
        model.region.done(intend(intent, 0));
        cluster.done(copy(intent, 1));
        model.converge();

        let voters = BTreeSet::from([1, 2, 3].map(NodeId));
        let limits = Limits::default();
        let held = |model: &Model| {
            let members = region_members(&model.region.state, &voters, &model.silent_ms, &limits);
            (model.region.state.replica_count(NODE), members.voters.contains(&NODE))
        };
        assert_eq!(held(&model), (if keeps { 2 } else { 0 }, keeps));
        let members = global_members(&cluster.state, &voters, &model.silent_ms, &limits);
        assert_eq!(members.voters.contains(&NODE), keeps);

        let node = spare;
        let intent = Intent::Active;
        model.region.done(region::Command::SetIntent {
            node,
            expected_version: 1,
            intent,
            at_ms: 2,
        });
        model.converge();
        assert_eq!(held(&model), (0, false));
    }
}
