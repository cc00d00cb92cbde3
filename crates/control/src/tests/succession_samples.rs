//! The stored forms of succession.

use super::{check, level_of};
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{self, Delivered, DeliveryReport, ProgressInheritance, SettingsCommand};
use crate::region::tests::{Region, create, placed};
use crate::region::{
    Command, InsightsMode, KinesisChange, KinesisStatus, LocalChange, Predecessor, Swap,
};
use crate::table_settings::regional_settings::{MissingSetting, RegionalSettings};
use meridian_base::TableId;

fn settings() -> RegionalSettings {
    RegionalSettings {
        name: "t".into(),
        tags: [("k".into(), "v".into())].into(),
        policy: Some("{}".into()),
        stream_policy: Some(("label".into(), "{}".into())),
        deletion_protection: true,
        recovery_days: Some(7),
        insights: Some(InsightsMode::ThrottledKeys),
        kinesis: Some(("arn".into(), None)),
        missing: [MissingSetting::Tags].into(),
        ..RegionalSettings::default()
    }
}

#[test]
fn copies_and_deliveries_match_their_samples() {
    let mut cluster = Cluster::of(&REGIONS[..2], 1);
    let region = cluster.state.regions[REGIONS[0]].id;
    let table = TableId(1);
    let tables = [(table, Some(settings())), (TableId(2), None)].into();
    let delivered = Delivered {
        region: REGIONS[0].into(),
        version_ms: Some(4),
        backlog: 2,
        reported_ms: 5,
        ..Delivered::default()
    };
    let commands = [
        global::Command::Settings(SettingsCommand::Copy {
            region,
            applied: 9,
            tables,
            is_complete: true,
            at_ms: 5,
        }),
        global::Command::Settings(SettingsCommand::Inherit {
            table: TableId(3),
            from: table,
            name: "t".into(),
            home: REGIONS[1].into(),
        }),
        global::Command::Deliveries(DeliveryReport {
            region,
            changes: vec![(1, None, Some(delivered))],
            at_ms: 5,
        }),
    ];
    // The log of the sample has four entries here that changed nothing else.
    cluster.state.applied.0 += 4;
    cluster.finalize(level_of(include_bytes!("../../samples/succession-global-state-1.bin")));
    commands.iter().for_each(|command| _ = cluster.done(command.clone()));
    check(
        "succession-global-commands-1",
        include_bytes!("../../samples/succession-global-commands-1.bin"),
        &commands,
    );
    check(
        "succession-global-state-1",
        include_bytes!("../../samples/succession-global-state-1.bin"),
        &[cluster.state],
    );
}

#[test]
fn successors_and_backlogs_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    region.active_table("u");
    let commands = [
        Command::Succeed {
            command: Box::new(create("v", placed(1, &[1]))),
            settings: Some(Box::new(settings())),
        },
        Command::Swap(Swap {
            names: [("t".into(), [7, 8].into()), ("u".into(), [].into())],
            at_ms: 1_000,
            records_predecessors: false,
        }),
    ];
    commands.iter().for_each(|command| _ = region.done(command.clone()));
    let state = [region.state.clone()];
    let end_ms = region.state.backlogs()[&table].end_ms;
    let last = [
        Command::CloseBacklog { table, end_ms, at_ms: 4_000 },
        Command::FinishBacklog { table, end_ms: end_ms + 3_000, trigger: Some(7) },
        Command::ChangeOwn { name: "t".into(), change: LocalChange::Waive, at_ms: 4_001 },
    ];
    region.refused(Command::FinishBacklog { table, end_ms, trigger: Some(7) });
    last.iter().for_each(|command| _ = region.done(command.clone()));
    assert_eq!(region.state.backlogs()[&table].triggers, [8].into());
    check(
        "succession-region-commands-1",
        include_bytes!("../../samples/succession-region-commands-1.bin"),
        &[&commands[..], &last].concat(),
    );
    check(
        "succession-region-state-1",
        include_bytes!("../../samples/succession-region-state-1.bin"),
        &state,
    );
}

#[test]
fn a_destination_follows_its_name_and_takes_its_backlog_along_when_it_is_disabled() {
    let mut region = Region::with_nodes(3);
    let [(first, id), (second, _)] = ["t", "u"].map(|name| {
        let table = region.active_table(name);
        let change = KinesisChange::Enable { stream_arn: "arn".into(), precision: None, at_ms: 7 };
        region.done(Command::Kinesis { table, change });
        let id = region.state.applied().0;
        for partition in region.state.tables()[name].streamless.clone() {
            region.done(Command::StreamStarted { table, partition });
        }
        region.done(Command::Kinesis {
            table,
            change: KinesisChange::SetStatus { id, status: KinesisStatus::Active },
        });
        (table, id)
    });
    region.done(Command::Swap(Swap {
        names: ["t", "u"].map(|name| (name.into(), [].into())),
        at_ms: 1_000,
        records_predecessors: false,
    }));
    assert!(
        region.state.tables().values().all(|table| table.enabled_kinesis_destination().is_some())
    );
    for status in [KinesisStatus::Disabling, KinesisStatus::Disabled] {
        assert!(region.state.backlogs().contains_key(&first));
        region.done(Command::Kinesis {
            table: second,
            change: KinesisChange::SetStatus { id, status },
        });
    }
    assert_eq!(Vec::from_iter(region.state.backlogs().keys()), [&second]);
}

#[test]
fn the_predecessors_of_a_swap_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    region.active_table("u");
    region.done(Command::Succeed {
        command: Box::new(create("v", placed(1, &[1]))),
        settings: Some(Box::new(settings())),
    });
    let swap = Command::Swap(Swap {
        names: [("t".into(), [7, 8].into()), ("u".into(), [].into())],
        at_ms: 1_000,
        records_predecessors: true,
    });
    region.done(swap.clone());
    let tables = region.state.tables();
    assert_eq!(tables["t"].predecessor, Some(Predecessor { table, until_ms: 749 }));
    assert_eq!(ProgressInheritance::of(&tables["v"]), None);
    check(
        "predecessor-region-commands-1",
        include_bytes!("../../samples/predecessor-region-commands-1.bin"),
        &[swap],
    );
    check(
        "predecessor-region-state-1",
        include_bytes!("../../samples/predecessor-region-state-1.bin"),
        &[region.state],
    );
}

#[test]
fn a_table_inherits_the_progress_of_its_name_up_to_the_swap() {
    let mut cluster = Cluster::of(&REGIONS[..2], 1);
    cluster.finalize(FeatureLevel::FLOOR);
    let region = cluster.state.regions[REGIONS[0]].id;
    // Each is the record of a Kinesis destination.
    let record = |name: &str, version_ms| Delivered {
        region: REGIONS[0].into(),
        table_name: name.into(),
        version_ms: Some(version_ms),
        backlog: 2,
        reported_ms: 5,
        ..Delivered::default()
    };
    let changes = vec![(1, None, Some(record("t", 40))), (5, None, Some(record("t", 7)))];
    cluster.done(global::Command::Deliveries(DeliveryReport { region, changes, at_ms: 5 }));
    let inherit = |table, name: &str, until_ms| {
        global::Command::InheritProgress(ProgressInheritance {
            table: TableId(table),
            name: name.into(),
            predecessor: Predecessor { table: TableId(1), until_ms },
        })
    };
    let commands =
        [inherit(2, "t", 50), inherit(3, "t", 30), inherit(4, "u", 50), inherit(5, "t", 50)];
    for command in &commands {
        cluster.done(command.clone());
    }
    let progress = |table| cluster.state.delivery_progress((TableId(table), None), REGIONS[0]);
    assert_eq!(progress(2), Some(&Delivered { backlog: 0, ..record("t", 40) }));
    assert_eq!(progress(3).unwrap().version_ms, Some(30), "it passes the swap");
    assert_eq!(progress(4), None, "it belongs to another name");
    assert_eq!(progress(5), Some(&record("t", 7)), "it replaces the table's own");
    check(
        "predecessor-global-commands-1",
        include_bytes!("../../samples/predecessor-global-commands-1.bin"),
        &commands[..1],
    );
}
