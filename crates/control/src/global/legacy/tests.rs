//! The replay of entries at each level, and the raise that ends it.

use super::*;
use crate::global::tests::Cluster;
use crate::global::{DrillCommand, OutageCommand, PlanCommand, RegionStatus};
use crate::outages::History;
use crate::region::tests::definition;
use crate::stored::Stored;
use crate::tests::check;
use ReplicaStatus::{Active, Creating, Deleting};
use meridian_base::{NodeId, TableId};

const REGIONS: [&str; 3] = ["a", "b", "c"];

fn cluster_at(level: u32) -> Cluster {
    let mut cluster = Cluster::of(&REGIONS, 1);
    cluster.finalize(FeatureLevel(level));
    cluster
}

/// Table "t" is complete in "a", and is being backfilled in "b" and "c".
fn backfilling_at(level: u32) -> Cluster {
    let mut cluster = Cluster::of(&REGIONS, 1);
    cluster.add_table("t", &["a"]);
    cluster.done(add("b"));
    cluster.done(add("c"));
    cluster.finalize(FeatureLevel(level));
    cluster
}

fn add(region: &str) -> Command {
    Command::AddReplica { name: "t".into(), region: region.into(), at_ms: 2 }
}

/// Applies a command on table "t" in the form that the cluster's level accepts.
fn change(cluster: &mut Cluster, command: Command) {
    if cluster.state.rules().has_fencing {
        cluster.done(cluster.state.if_table_unchanged("t", command));
    } else {
        cluster.done(command);
    }
}

fn statuses(cluster: &Cluster) -> [Option<ReplicaStatus>; 3] {
    REGIONS.map(|region| cluster.state.tables()["t"].status_in(region))
}

fn assert_first_level(level: u32, command: Command) {
    assert_eq!(admit(FeatureLevel(level), &command), Ok(()), "{command:?}");
    assert_eq!(cluster_at(level - 1).refused(command), Refusal::NotFinalized);
}

#[test]
fn a_command_is_refused_below_its_level() {
    let samples: [(u32, &[u8]); 16] = [
        (2, include_bytes!("../../../samples/claim-command-1.bin")),
        (2, include_bytes!("../../../samples/strong-global-commands-1.bin")),
        (3, include_bytes!("../../../samples/drain-command-1.bin")),
        (3, include_bytes!("../../../samples/fencing-global-commands-1.bin")),
        (3, include_bytes!("../../../samples/handover-commands-1.bin")),
        (3, include_bytes!("../../../samples/retirement-command-1.bin")),
        (3, include_bytes!("../../../samples/route-commands-1.bin")),
        (3, include_bytes!("../../../samples/trigger-commands-1.bin")),
        (4, include_bytes!("../../../samples/objective-commands-1.bin")),
        (4, include_bytes!("../../../samples/strong-global-changes-1.bin")),
        (4, include_bytes!("../../../samples/succession-global-commands-1.bin")),
        (5, include_bytes!("../../../samples/extension-commands-1.bin")),
        (5, include_bytes!("../../../samples/loss-commands-1.bin")),
        (5, include_bytes!("../../../samples/offer-commands-1.bin")),
        (5, include_bytes!("../../../samples/predecessor-global-commands-1.bin")),
        (5, include_bytes!("../../../samples/witness-command-1.bin")),
    ];
    for (level, sample) in samples {
        for line in sample.trim_ascii_end().split(|byte| *byte == b'\n') {
            assert_first_level(level, Command::decode(line).unwrap());
        }
    }
    for (level, command) in [
        (2, Command::SetRpoLimit { name: "t".into(), table: TableId(1), limit: None }),
        (3, Command::BackupPlan(PlanCommand::Remove { name: "p".into(), id: 1 })),
        (4, Command::Drill(Box::new(DrillCommand::Release { id: "d".into() }))),
        (5, Command::Outage(Box::new(OutageCommand::Begin { at_ms: 1 }))),
        (6, Command::ReleaseOldBackups),
    ] {
        assert_first_level(level, command);
    }
}

#[test]
fn a_nested_command_is_refused_below_its_level() {
    let commands = vec![Command::SetWitness { region: "c".into(), is_witness: true }];
    let nested = Command::If { expected: Vec::new(), commands };
    assert_eq!(cluster_at(4).refused(nested.clone()), Refusal::NotFinalized);
    cluster_at(5).done(nested);
}

#[test]
fn a_replica_is_added_without_a_precondition_only_below_level_3() {
    for level in 1..=FeatureLevel::LATEST.0 {
        let mut cluster = Cluster::of(&REGIONS, 1);
        cluster.add_table("t", &["a"]);
        cluster.finalize(FeatureLevel(level));
        let refusal = cluster.answer(&add("b")).err();
        assert_eq!(refusal, (level >= 3).then_some(Refusal::Unconditional));
    }
}

#[test]
fn nothing_of_level_3_is_stored_below_it() {
    let mut cluster = backfilling_at(2);
    cluster.moved("a", RegionStatus::Draining { target: "c".into() }).unwrap();
    cluster.moved("a", RegionStatus::Evacuated).unwrap();
    cluster.done(Command::DrainNode { node: NodeId(1), drain: true });
    let stored = String::from_utf8(cluster.state.encode()).unwrap();
    for field in ["generations", "drained", "shar", "operations", "lifecycle", "handover"] {
        assert!(!stored.contains(field), "{field} in {stored}");
    }
}

#[test]
fn the_fate_of_a_backfill_whose_source_was_deleted_depends_on_the_level() {
    let mut cluster = backfilling_at(1);
    let removal = cluster.state.replica_removal_command("t", "a");
    assert_eq!(cluster.refused(removal.clone()), Refusal::ReplicaInUse { status: Active });
    for (level, status) in [(2, Deleting), (3, Active), (4, Creating), (5, Creating)] {
        let mut cluster = backfilling_at(level);
        change(&mut cluster, removal.clone());
        assert_eq!(statuses(&cluster), [None, Some(status), Some(status)], "level {level}");
        assert_eq!(cluster.state.tables()["t"].former_replicas.contains("a"), level == 2);
    }
}

#[test]
fn a_table_whose_replicas_are_being_deleted_gets_no_other_at_level_2() {
    let mut cluster = backfilling_at(2);
    cluster.done(cluster.state.replica_removal_command("t", "a"));
    cluster.done(cluster.state.replica_removal_command("t", "b"));
    assert_eq!(cluster.refused(add("b")), Refusal::TableNotFound);
    cluster.done(cluster.state.replica_removal_command("t", "c"));
    assert!(cluster.state.tables().is_empty());
}

#[test]
fn a_retirement_completes_the_stranded_backfills_only_at_level_3() {
    for (level, status) in [(3, Active), (4, Creating)] {
        let mut cluster = backfilling_at(level);
        cluster.moved("a", RegionStatus::Lost).unwrap();
        cluster.done(Command::RetireRegion { region: "a".into(), expected_epoch: 2, at_ms: 9 });
        assert_eq!(statuses(&cluster), [None, Some(status), Some(status)]);
    }
}

#[test]
fn an_activation_advances_the_epoch_only_from_level_4() {
    for (level, advances) in [(3, false), (4, true)] {
        let mut cluster = backfilling_at(level);
        let activate = Command::ReplicaActive { name: "t".into(), region: "b".into(), at_ms: 3 };
        change(&mut cluster, activate);
        assert_eq!(cluster.state.tables()["t"].write_region.epoch > 0, advances);
    }
}

#[test]
fn a_lost_write_region_is_remembered_only_from_level_5() {
    for (level, former) in [(4, ""), (5, "b")] {
        let mut cluster = Cluster::of(&REGIONS, 1);
        cluster.add_table("t", &REGIONS);
        cluster.finalize(FeatureLevel(level));
        cluster.state.tables.get_mut("t").unwrap().write_region.region = Some("b".into());
        cluster.moved("b", RegionStatus::Lost).unwrap();
        assert_eq!(cluster.state.tables()["t"].former_write_regions.concat(), former);
    }
}

#[test]
fn a_replica_that_was_lost_below_level_4_is_recorded_by_the_rebuild() {
    let mut cluster = Cluster::of(&REGIONS, 1);
    let table = TableId(1);
    cluster.done(Command::CreateGlobalTable {
        name: "t".into(),
        table,
        definition: definition(),
        region: "a".into(),
        at_ms: 1,
    });
    for region in ["b", "c"] {
        cluster.done(add(region));
        cluster.done(Command::ReplicaActive { name: "t".into(), region: region.into(), at_ms: 3 });
    }
    cluster.finalize(FeatureLevel(3));
    cluster.moved("a", RegionStatus::Lost).unwrap();
    cluster.done(Command::RetireRegion { region: "a".into(), expected_epoch: 2, at_ms: 9 });
    assert!(crate::stored::is_default(&cluster.state.settings_copies));
    cluster.finalize(FeatureLevel::FLOOR);
    cluster.done(Command::RebuildRegion { region: "a".into(), expected_epoch: 3 });
    assert!(cluster.state.inherited_settings("t", table, "a").is_some());
}

#[test]
fn no_outage_is_stored_below_level_5() {
    let mut cluster = cluster_at(4);
    cluster.moved("a", RegionStatus::Lost).unwrap();
    assert_eq!(cluster.state.outages(), &History::default());
}

#[test]
fn only_a_cluster_that_begins_at_level_4_or_later_has_always_recorded_misses() {
    for (nodes, level, expected) in [(0, 4, true), (0, 6, true), (0, 3, false), (1, 6, false)] {
        let mut cluster = Cluster::of(&["a"], nodes);
        cluster.finalize(FeatureLevel(level));
        let has_recorded = cluster.state.has_always_recorded_misses();
        assert_eq!(has_recorded, expected, "{nodes} nodes, level {level}");
    }
}

#[test]
fn the_hold_begins_only_if_a_cluster_with_nodes_skips_the_floor() {
    for (nodes, from, to, keeps) in [
        (1, 1, 4, true),
        (1, 1, 6, true),
        (1, 4, 6, true),
        (1, 4, 5, false),
        (1, 5, 6, false),
        (0, 1, 6, false),
    ] {
        let mut cluster = Cluster::of(&["a"], nodes);
        cluster.finalize(FeatureLevel(from));
        cluster.finalize(FeatureLevel(to));
        assert_eq!(cluster.state.keeps_old_backups(), keeps, "{nodes} nodes, {from} to {to}");
    }
}

#[test]
fn the_hold_matches_its_samples_and_lasts_until_it_is_released() {
    let old = include_bytes!("../../../samples/claim-state-3.bin").trim_ascii_end();
    let mut cluster = Cluster { state: GlobalState::decode(old).unwrap() };
    cluster.finalize(FeatureLevel(6));
    let sample = include_bytes!("../../../samples/hold-state-3.bin");
    check("hold-state-3", sample, std::slice::from_ref(&cluster.state));
    let sample = include_bytes!("../../../samples/hold-command-1.bin");
    check("hold-command-1", sample, &[Command::ReleaseOldBackups]);

    let mut successor = Cluster { state: GlobalState::new() };
    successor.done(cluster.state.refound_command(1));
    assert!(successor.state.keeps_old_backups());
    successor.done(Command::ReleaseOldBackups);
    // A repeated raise does not renew the hold.
    successor.finalize(FeatureLevel(6));
    assert!(!successor.state.keeps_old_backups());
}
