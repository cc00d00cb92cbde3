//! Restore jobs under repeated commands and delayed changes.

use super::check;
use crate::global::operations::Outcome;
use crate::region::RestoreJobChange::{Abort, Acknowledge, Compared, Finish, Refuse, Start};
use crate::region::RestorePurpose::{Rebuild, Verify};
use crate::region::tests::{Region, create, placed, restore_source};
use crate::region::*;
use crate::table::TableStatus::{Active, Creating, Deleting};

const FINISH: RestoreJobChange = Finish { now_ms: 9 };

fn plan(purpose: RestorePurpose, names: &[&str]) -> RestorePlan {
    let sources = names.iter().map(|name| ((*name).to_owned(), "7".to_owned())).collect();
    RestorePlan { purpose, sources, ..RestorePlan::default() }
}

fn job(number: u64, change: RestoreJobChange) -> Command {
    Command::RestoreJob { number, change }
}

fn start(number: u64, plan: &RestorePlan, now_ms: u64) -> Command {
    job(number, Start { plan: Box::new(plan.clone()), default_at_ms: Some(now_ms), now_ms })
}

fn restore(number: u64, name: &str) -> Command {
    let mut command = create(name, placed(1, &[1, 2, 3]));
    let Command::CreateTable { restore, .. } = &mut command else { unreachable!() };
    let job = Some(number);
    let is_scratch = name == "scratch";
    *restore = Some(Box::new(RestoreSource { job, is_scratch, ..restore_source() }));
    command
}

fn fill(region: &mut Region, name: &str) {
    let record = &region.state.tables()[name];
    let table = record.id;
    let partition = record.partitions[0];
    region.done(Command::PartitionRestored { table, partition, at_ms: 8 });
    region.done(Command::TableActive { table });
}

fn refuse(table: &str) -> RestoreJobChange {
    Refuse { table: table.into(), reason: "no key".into() }
}

fn compared(compared: usize) -> RestoreJobChange {
    let wrong_items = vec![("00".into(), "missing".into())];
    Compared(Box::new(Verification {
        compared,
        partitions: 2,
        wrong: 1,
        wrong_items,
        ..Default::default()
    }))
}

#[test]
fn a_cancelled_rebuild_keeps_only_complete_tables_and_creates_no_more() {
    let mut region = Region::with_nodes(3);
    let plan = plan(Rebuild, &["a", "b", "c"]);
    for command in [start(1, &plan, 5), restore(1, "a"), restore(1, "b")] {
        region.done(command);
    }
    fill(&mut region, "a");
    for stale in [start(2, &plan, 6), job(1, refuse("b")), job(1, FINISH), job(1, Acknowledge)] {
        assert_eq!(region.refused(stale), Refusal::Stale);
    }
    region.done(job(1, Abort { now_ms: 9, outcome: Outcome::Cancelled }));
    assert_eq!(["a", "b"].map(|name| region.state.tables()[name].status), [Active, Deleting]);
    for delayed in [start(1, &plan, 5), restore(1, "c")] {
        assert_eq!(region.refused(delayed), Refusal::Stale);
    }
}

#[test]
fn a_restore_fails_if_its_table_is_dropped() {
    let mut region = Region::with_nodes(3);
    region.done(start(1, &plan(RestorePurpose::Restore, &["a"]), 5));
    region.done(restore(1, "a"));
    region.done(Command::DropRestoring { table: region.state.tables()["a"].id });
    region.done(job(1, FINISH));
    let failed = Outcome::Failed("table a was deleted meanwhile".into());
    assert_eq!(region.state.restore_job(1).unwrap().ended, Some((9, failed)));
}

#[test]
fn a_repeated_rebuild_keeps_its_time_and_takes_over_unreported_and_incomplete_tables() {
    for (is_reported, inherited) in [(false, vec!["a", "b"]), (true, vec!["b"])] {
        let mut region = Region::with_nodes(3);
        let plan = plan(Rebuild, &["a", "b", "c"]);
        for command in [start(1, &plan, 5), restore(1, "a"), restore(1, "b"), job(1, refuse("c"))] {
            region.done(command);
        }
        fill(&mut region, "a");
        let stuck = &region.state.tables()["b"];
        let table = stuck.id;
        let partition = stuck.partitions[0];
        region.done(Command::RestoreFailed {
            table,
            partition,
            why: "missing".into(),
            voter: None,
        });
        region.done(job(1, FINISH));
        assert!(region.state.restore_job(1).unwrap().failures.keys().eq(["b", "c"]));
        assert_eq!(region.state.tables()["b"].status, Creating);
        if is_reported {
            region.done(job(1, Acknowledge));
        }
        region.done(start(2, &plan, 10));
        let second = region.state.restore_job_of(&plan).unwrap();
        assert!(second.created.keys().eq(inherited));
        assert_eq!((second.number, second.at_ms, second.failures.len()), (2, Some(5), 0));
    }
}

#[test]
fn a_rebuild_of_a_whole_region_is_recognized_after_the_archive_has_changed() {
    let mut region = Region::with_nodes(3);
    let whole = |names| RestorePlan { is_whole_region: true, ..plan(Rebuild, names) };
    region.done(start(1, &whole(&["a"]), 5));
    region.done(restore(1, "a"));
    region.refused(start(2, &whole(&["b"]), 6));
    fill(&mut region, "a");
    region.done(job(1, FINISH));
    region.done(start(2, &whole(&["b"]), 10));
    assert!(region.state.restore_job(2).unwrap().plan.sources.keys().eq(["a", "b"]));
}

#[test]
fn a_rebuild_from_earlier_backups_is_no_repetition() {
    let mut region = Region::with_nodes(3);
    let until = |at_ms| RestorePlan { is_backup: true, at_ms, ..plan(Rebuild, &["a"]) };
    for command in [start(1, &until(None), 5), restore(1, "a"), start(2, &until(Some(1)), 6)] {
        region.done(command);
    }
    let second = region.state.restore_job(2).unwrap();
    assert_eq!((second.at_ms, second.created.len()), (None, 0));
}

#[test]
fn a_verification_counts_each_partition_once_and_deletes_its_table() {
    let mut region = Region::with_nodes(3);
    let plan = plan(Verify, &["scratch"]);
    region.done(start(1, &plan, 5));
    region.done(restore(1, "scratch"));
    fill(&mut region, "scratch");
    for count in [1, 2] {
        region.refused(job(1, FINISH));
        region.done(job(1, compared(count)));
        region.refused(job(1, compared(count)));
    }
    region.done(job(1, FINISH));
    let ended = &region.state.restore_job(1).unwrap().ended;
    assert_eq!(*ended, Some((9, Outcome::Failed("1 items are wrong".into()))));
    assert_eq!(region.state.tables()["scratch"].status, Deleting);
    region.refused(start(2, &plan, 10));
    region.done(start(2, &plan, 2 * 3_600_000));
}

#[test]
fn a_verification_supersedes_one_with_the_same_table_unless_that_was_swapped_in() {
    for (is_swapped, status) in [(false, Deleting), (true, Active)] {
        let mut region = Region::with_nodes(3);
        let plan = plan(Verify, &["scratch"]);
        region.active_table("t");
        region.done(start(1, &plan, 5));
        region.done(restore(1, "scratch"));
        fill(&mut region, "scratch");
        if is_swapped {
            region.done(Command::SwapTables { first: "t".into(), second: "scratch".into() });
        }
        region.done(start(2, &RestorePlan { at_ms: Some(1), ..plan }, 6));
        assert_eq!(region.state.restore_job(1).unwrap().ended, Some((6, Outcome::Cancelled)));
        assert_eq!(["t", "scratch"].map(|it| region.state.tables()[it].status), [Active, status]);
    }
}

#[test]
fn restore_jobs_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let commands = [
        start(1, &plan(Rebuild, &["a"]), 5),
        job(1, refuse("a")),
        job(1, FINISH),
        job(1, Acknowledge),
        start(2, &plan(RestorePurpose::Restore, &["b"]), 6),
        job(2, Abort { now_ms: 7, outcome: Outcome::Cancelled }),
        start(3, &plan(Verify, &["scratch"]), 8),
        restore(3, "scratch"),
        job(3, compared(1)),
    ];
    commands.iter().for_each(|command| _ = region.done(command.clone()));
    check(
        "restore-job-commands-1",
        include_bytes!("../../samples/restore-job-commands-1.bin"),
        &commands,
    );
    check(
        "restore-job-state-1",
        include_bytes!("../../samples/restore-job-state-1.bin"),
        &[region.state],
    );
}
