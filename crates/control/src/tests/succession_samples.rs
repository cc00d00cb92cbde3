//! The stored forms of feature level 4.

use super::check;
use crate::feature_level::FeatureLevel;
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{self, Delivered, DeliveryReport, SettingsCommand};
use crate::region::tests::{Region, create, placed};
use crate::region::{Command, InsightsMode, KinesisChange, KinesisStatus, LocalChange, Swap};
use crate::regional_settings::{MissingSetting, RegionalSettings};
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
fn copies_and_deliveries_match_their_samples_and_need_their_level() {
    let mut cluster = Cluster::of(&REGIONS[..2], 1);
    let (region, table) = (cluster.state.regions[REGIONS[0]].id, TableId(1));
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
    cluster.finalize(FeatureLevel(3));
    for command in &commands {
        assert_eq!(cluster.refused(command.clone()), global::Refusal::NotFinalized);
    }
    cluster.finalize(FeatureLevel(4));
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
    }));
    assert!(region.state.tables().values().all(|table| table.live_kinesis().is_some()));
    for status in [KinesisStatus::Disabling, KinesisStatus::Disabled] {
        assert!(region.state.backlogs().contains_key(&first));
        region.done(Command::Kinesis {
            table: second,
            change: KinesisChange::SetStatus { id, status },
        });
    }
    assert_eq!(Vec::from_iter(region.state.backlogs().keys()), [&second]);
}
