//! Aborted backups, copies, exports and imports under delayed commands, and the notes on operations.

use super::check;
use crate::changes::Changed;
use crate::global::operations::{Outcome, REPEATABLE_MS};
use crate::region::tests::{Region, definition, export_request, placed};
use crate::region::*;
use crate::table::TableStatus;
use meridian_base::{BackupId, TableId};

const JOB: JobId = JobId { at_ms: 5, random: 7 };
const BACKUP: BackupId = BackupId(1);
const COUNTS: ImportCounts = ImportCounts { processed: 3, imported: 2, errors: 1, bytes: 9 };

fn place() -> BucketLocation {
    BucketLocation { bucket: "bucket".to_owned(), owner: None, prefix: None }
}

fn backup() -> [Command; 2] {
    let table = "t".to_owned();
    let backup = "b".to_owned();
    let create = BackupCommand::Create {
        awaited_region: None,
        table,
        backup,
        items: 0,
        bytes: 0,
        at_ms: 5,
        received_ms: None,
        may_share: false,
    };
    [create, BackupCommand::Abort { backup: BACKUP, at_ms: 6 }].map(Command::Backup)
}

fn export(table: TableId) -> [Command; 3] {
    let request = ExportRequest { to: place(), ..export_request(None) };
    [
        ExportCommand::Start { id: JOB, table, request },
        ExportCommand::Writing { id: JOB, partitions: [16].into() },
        ExportCommand::Abort { id: JOB, at_ms: 6, failure: Failure::cancelled() },
    ]
    .map(Command::Export)
}

fn import() -> [Command; 4] {
    let request = ImportRequest {
        token: None,
        from: place(),
        format: ImportFormat::DynamoDbJson,
        compression: ImportCompression::None,
        table_name: "i".to_owned(),
        definition: Box::new(definition()),
        parameters: "{}".to_owned(),
    };
    [
        ImportCommand::Begin { id: JOB, request },
        ImportCommand::MakeTable { id: JOB, partitions: placed(1, &[1, 2, 3]), at_ms: 5 },
        ImportCommand::Progress { id: JOB, counts: COUNTS },
        ImportCommand::Abort { id: JOB, failure: Failure::cancelled() },
    ]
    .map(Command::Import)
}

fn filled() -> Command {
    Command::Import(ImportCommand::Filled {
        id: JOB,
        counts: ImportCounts::default(),
        failure: None,
    })
}

fn early_end(at_ms: u64) -> EarlyEnd {
    let region = "r".to_owned();
    let outcome = Outcome::Cancelled;
    EarlyEnd { region, started_ms: None, at_ms, outcome, is_reversal: false }
}

fn ended(id: &str, at_ms: u64) -> Command {
    Command::Note(OperationNote::Ended { id: id.to_owned(), end: early_end(at_ms) })
}

fn stalled(id: &str) -> Command {
    let stall =
        Stall { instance: 1, mark: (2, 3), idle_ms: 5, counted_ms: 4, excuse: Some("x".into()) };
    Command::Note(OperationNote::Stalls([(id.to_owned(), stall)].into()))
}

#[test]
fn an_aborted_backup_releases_its_table_and_never_becomes_available() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    backup().into_iter().for_each(|command| _ = region.done(command));
    for partition in region.state.tables()["t"].partitions.clone() {
        region.done(Command::Backup(BackupCommand::Based {
            backup: BACKUP,
            partition,
            based_ms: 5,
        }));
        region.done(Command::Backup(BackupCommand::Covered {
            backup: BACKUP,
            partition,
            covered_ms: 9,
        }));
    }
    assert!(!region.state.has_backup_in_progress(table) && region.state.backups().next().is_none());
    let record = region.state.all_backups().get(&BACKUP).unwrap();
    assert!(record.awaits_late_uploads(7) && !record.awaits_late_uploads(6 + LATE_UPLOADS_MS));
    assert_eq!(region.refused(backup()[1].clone()), Refusal::Stale);
}

#[test]
fn an_aborted_export_is_not_completed_by_its_executor() {
    let mut region = Region::with_nodes(3);
    let commands = export(region.active_table("t"));
    commands.iter().for_each(|command| _ = region.done(command.clone()));
    let outcome =
        ExportOutcome::Completed { items: 1, billed_bytes: 2, last_ms: None, complete_ms: None };
    region.done(Command::Export(ExportCommand::End { id: JOB, at_ms: 7, outcome }));
    assert_eq!(region.refused(commands[1].clone()), Refusal::Stale);
    let record = &region.state.jobs().exports[&JOB];
    assert_eq!(record.ended, Some((6, ExportOutcome::Failed(Failure::cancelled()))));
    assert_eq!(record.files, ExportFiles { partitions: [16].into(), are_abandoned: true });
    region.done(Command::Export(ExportCommand::Cleaned { id: JOB }));
    assert_eq!(region.state.jobs().exports[&JOB].files, ExportFiles::default());
}

#[test]
fn an_import_is_aborted_in_every_phase_until_its_table_is_filled() {
    let [begin, make, progress, abort] = import();
    let phases = [begin, make.clone(), progress, filled()];
    for done in 1..=phases.len() {
        let mut region = Region::with_nodes(3);
        phases[..done].iter().for_each(|command| _ = region.done(command.clone()));
        if done == phases.len() {
            assert_eq!(region.refused(abort.clone()), Refusal::Stale);
            continue;
        }
        region.done(abort.clone());
        region.refused(make.clone());
        region.done(filled());
        region.done(Command::Import(ImportCommand::End { id: JOB, at_ms: 7, failure: None }));
        let status = region.state.tables().get("i").map(|table| table.status);
        assert_eq!(status, (done > 1).then_some(TableStatus::Deleting));
        assert_eq!(region.state.jobs().imports[&JOB].ended, Some((7, Some(Failure::cancelled()))));
    }
}

#[test]
fn the_progress_of_an_import_never_decreases_and_wakes_no_table() {
    let mut region = Region::with_nodes(3);
    let [begin, make, progress, _] = import();
    region.done(begin);
    region.done(make);
    let before = region.state.clone();
    region.done(progress);
    region.done(Command::Import(ImportCommand::Progress {
        id: JOB,
        counts: ImportCounts::default(),
    }));
    assert_eq!(region.state.jobs().imports[&JOB].progress, Some(COUNTS));
    assert_eq!(region.state.changed_since(&before), Changed::Tables([].into()));
}

#[test]
fn an_early_end_replaces_the_stall_and_is_kept_for_a_day() {
    let mut region = Region::with_nodes(3);
    for command in [stalled("a"), ended("a", 1), ended("b", 2), ended("c", 1 + REPEATABLE_MS)] {
        region.done(command);
    }
    let notes = region.state.operation_notes();
    assert!(notes.stalls.is_empty());
    assert_eq!(Vec::from_iter(notes.early_ends.keys()), ["b", "c"]);
}

#[test]
fn only_the_early_end_that_was_seen_is_superseded() {
    let mut region = Region::with_nodes(3);
    region.done(ended("a", 2));
    for (at_ms, left) in [(1, 1), (2, 0)] {
        region.done(Command::Note(OperationNote::Superseded { id: "a".to_owned(), at_ms }));
        assert_eq!(region.state.operation_notes().early_ends.len(), left);
    }
}

#[test]
fn cancellations_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    let notes = [ended("a", 1), stalled("b")];
    let mut commands = [&backup()[..], &export(table), &import(), &notes].concat();
    commands.iter().for_each(|command| _ = region.done(command.clone()));
    commands.push(Command::AbortIndex { table, index: TableId(9), at_ms: 6 });
    commands.push(Command::Export(ExportCommand::Cleaned { id: JOB }));
    commands.push(Command::BulkPut(BulkCommand::Abort { id: JOB, failure: Failure::cancelled() }));
    let sample = include_bytes!("../../samples/cancellation-commands-1.bin");
    check("cancellation-commands-1", sample, &commands);
    let sample = include_bytes!("../../samples/cancellation-state-1.bin");
    check("cancellation-state-1", sample, &[region.state]);
}

#[test]
fn aborted_copies_and_retries_match_their_samples() {
    let mut region = Region::with_nodes(3);
    let [create, abort] = backup();
    let vault = || "v".to_owned();
    let end = EarlyEnd { is_reversal: true, ..early_end(1) };
    let commands = [
        Command::Run(RunCommand::AbortCopy { backup: BACKUP, vault: vault(), at_ms: 6 }),
        Command::Note(OperationNote::Ended { id: "a".to_owned(), end }),
        Command::Run(RunCommand::CopyCleaned { backup: BACKUP, vault: vault(), quiet_ms: 600_006 }),
        Command::Note(OperationNote::Superseded { id: "a".to_owned(), at_ms: 1 }),
    ];
    let sample = include_bytes!("../../samples/aborted-copy-commands-1.bin");
    check("aborted-copy-commands-1", sample, &commands);
    region.active_table("t");
    let copy = Command::Run(RunCommand::Copy { backup: BACKUP, vault: vault() });
    for command in [create, copy, commands[0].clone(), commands[1].clone(), abort] {
        region.done(command);
    }
    let sample = include_bytes!("../../samples/aborted-copy-state-1.bin");
    check("aborted-copy-state-1", sample, &[region.state]);
}
