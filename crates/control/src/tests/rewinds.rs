//! The rules and the stored forms of rewinds.

use super::check;
use crate::global::operations::Outcome;
use crate::region::tests::Region;
use crate::region::{
    Command, Failure, JobId, Refusal, RegionState, RewindCommand, RewindCounts, RewindPlan,
    RewindProgress,
};
use crate::stored::Stored;

const ID: JobId = JobId { at_ms: 500, random: 7 };

fn start(region: &Region, id: JobId) -> Command {
    let plan = RewindPlan {
        table: region.state.tables()["t"].id,
        table_name: "t".into(),
        to_ms: 100,
        until_ms: 200,
        sealed_filter: Some("4d524441".into()),
        overwrites: false,
        items_per_s_max: Some(10),
        caller: None,
    };
    Command::Rewind(RewindCommand::Start { id, plan: plan.into() })
}

fn progress(parts: usize, keys: usize) -> RewindProgress {
    RewindProgress { parts, keys, counts: RewindCounts { restored: 5, ..RewindCounts::default() } }
}

fn checkpoint(parts: usize, keys: usize) -> Command {
    Command::Rewind(RewindCommand::Checkpoint { id: ID, progress: progress(parts, keys) })
}

#[test]
fn a_rewind_only_advances_holds_its_table_and_matches_its_samples() {
    let mut region = Region::with_nodes(3);
    region.active_table("t");
    let abort = Command::Rewind(RewindCommand::Abort { id: ID, failure: Failure::cancelled() });
    let mut commands = vec![start(&region, ID), checkpoint(1, 2), checkpoint(0, 9), abort];
    for command in &commands {
        assert_eq!(region.done(command.clone()), region.done(command.clone()));
    }
    let running = region.state.clone();
    let table = region.state.tables()["t"].id;
    assert_eq!(running.rewind(ID).unwrap().progress, progress(1, 2));
    assert_eq!(Vec::from_iter(running.history_reads(table).map(|it| it.from_ms)), [100]);
    let second = start(&region, JobId { at_ms: 600, ..ID });
    assert_eq!(region.refused(second.clone()), Refusal::BulkPutRunning);

    let end = RewindCommand::End { id: ID, at_ms: 900, progress: progress(1, 3), failure: None };
    commands.push(Command::Rewind(end));
    region.done(commands[4].clone());
    for command in &commands[1..] {
        assert_eq!(region.refused(command.clone()), Refusal::JobNotFound);
    }
    let ended = region.state.rewind(ID).unwrap();
    assert_eq!((ended.end(), &ended.plan.sealed_filter), (Some((900, Outcome::Cancelled)), &None));
    assert_eq!(region.state.history_reads(table).count(), 0);
    region.done(second);
    check("rewind-state-1", include_bytes!("../../samples/rewind-state-1.bin"), &[running]);
    check("rewind-commands-1", include_bytes!("../../samples/rewind-commands-1.bin"), &commands);
}

#[test]
fn the_times_of_rewinds_are_set_once_and_match_their_sample() {
    let mut region = Region::with_nodes(3);
    region.active_table("t");
    region.done(start(&region, ID));
    let times = |ms| {
        let read = RewindCommand::ReadUpTo { id: ID, read_ms: ms };
        [read, RewindCommand::MissedWritesRecorded { since_ms: ms }].map(Command::Rewind)
    };
    for command in times(600).into_iter().chain(times(700)) {
        region.done(command);
    }
    let state = RegionState::decode(&region.state.encode()).unwrap();
    assert_eq!([state.rewind(ID).unwrap().read_ms, state.missed_writes_since_ms()], [Some(600); 2]);
    check("rewind-times-1", include_bytes!("../../samples/rewind-times-1.bin"), &times(600));
}
