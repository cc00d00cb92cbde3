//! The stored forms of triggers, Kinesis destinations and the rollover of shards.

use super::{check, level_of};
use crate::global::tests::{Cluster, REGIONS};
use crate::global::{self, TriggerChange, TriggerSettings, TriggerSource};
use crate::region::tests::Region;
use crate::region::{
    Command, KinesisChange, KinesisStatus, Precision, Refusal, Rollover, Setting, TableSettings,
};
use crate::table::StreamView;

#[test]
fn a_trigger_matches_its_sample_and_repeated_commands_are_refused() {
    let mut cluster = Cluster::of(&REGIONS[..1], 1);
    let command = |change| global::Command::Trigger { name: "n".into(), change: Box::new(change) };
    let source = TriggerSource { table: "t".into(), region: None, since_ms: 5 };
    let create = command(TriggerChange::Create(source, TriggerSettings::default()));
    // The log of the sample has this refused entry.
    cluster.refused(create.clone());
    cluster.finalize(level_of(include_bytes!("../../samples/trigger-state-1.bin")));
    let id = cluster.state.revision() + 1;
    let settings = TriggerSettings { retries_max: Some(2), ..Default::default() };
    let commands = [
        create,
        command(TriggerChange::Update { version: id, settings }),
        command(TriggerChange::Delete { id }),
    ];
    for command in &commands {
        cluster.done(command.clone());
        assert_eq!(cluster.refused(command.clone()), global::Refusal::StaleTrigger);
    }
    cluster.done(commands[0].clone());
    assert_eq!(cluster.refused(commands[2].clone()), global::Refusal::StaleTrigger);
    check("trigger-commands-1", include_bytes!("../../samples/trigger-commands-1.bin"), &commands);
    check("trigger-state-1", include_bytes!("../../samples/trigger-state-1.bin"), &[cluster.state]);
}

#[test]
fn streams_match_their_sample_and_keep_their_first_rollover() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    let id = region.state.applied().0 + 1;
    let kinesis = |change| Command::Kinesis { table, change };
    let settings =
        TableSettings { stream: Setting::Set(StreamView::KeysOnly), ..Default::default() };
    let rollover = Rollover { from_ms: 50, interval_ms: 100 };
    let commands = [
        kinesis(KinesisChange::Enable { stream_arn: "arn".into(), precision: None, at_ms: 7 }),
        kinesis(KinesisChange::SetPrecision { id, precision: Precision::Microsecond }),
        Command::UpdateTable { name: "t".into(), settings: settings.into(), at_ms: 9 },
        Command::RollShards(rollover),
        Command::RollShards(Rollover { from_ms: 70, ..rollover }),
        kinesis(KinesisChange::SetStatus { id, status: KinesisStatus::Active }),
    ];
    commands[..5].iter().for_each(|command| _ = region.done(command.clone()));
    assert_eq!(
        region.refused(commands[5].clone()),
        Refusal::Stale,
        "no partition retains changes yet"
    );
    let stream = region.state.table_by_id(table).unwrap().streams[0];
    assert_eq!([9, 149, 150, 250].map(|ms| stream.period_at(ms)), [0, 0, 1, 2]);
    check("stream-commands-1", include_bytes!("../../samples/stream-commands-1.bin"), &commands);
    check("stream-state-1", include_bytes!("../../samples/stream-state-1.bin"), &[region.state]);
}
