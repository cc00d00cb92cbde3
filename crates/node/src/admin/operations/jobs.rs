//! The long operations that have records of their own in a region: backups and their copies, exports, imports, bulk
//! puts, rewinds and restore jobs.
//!
//! Tested by `cluster_tests/cancellation`.

use super::entry::{Cancellation, Entry, Kind, Measure, StallWatch, past_point_of_no_return};
use meridian_backup::restore::jobs as restore_jobs;
use meridian_control::global::operations::Outcome;
use meridian_control::region::{
    BackupKind, BackupRecord, BulkRecord, ExportOutcome, ExportRecord, Failure, ImportRecord,
    RegionState, RestoreJob, RestorePurpose, RestoreStep, RewindRecord,
};

pub(super) fn job_entries(state: &RegionState) -> Vec<Entry> {
    let region = state.name();
    let jobs = state.jobs();
    let backups = state.backups().filter(|backup| !backup.is_available());
    let mut entries = Vec::from_iter(backups.map(|it| backup_entry(region, it)));
    for backup in state.backups().filter(|backup| backup.is_available()) {
        let vaults = backup.copies.keys().filter(|vault| !backup.is_in(vault));
        entries.extend(vaults.map(|vault| copy_entry(region, backup, vault)));
    }
    entries.extend(jobs.exports.values().map(|it| export_entry(region, it)));
    entries.extend(jobs.imports.values().map(|it| import_entry(region, it)));
    entries.extend(state.bulk_puts().values().map(|it| bulk_put_entry(region, it)));
    entries.extend(state.rewinds().map(|it| rewind_entry(region, it)));
    entries.extend(state.restore_jobs().filter_map(|job| restore_job_entry(state, job)));
    entries
}

fn outcome(failure: Option<&Failure>) -> Outcome {
    match failure {
        None => Outcome::Completed,
        Some(failure) if failure.is_cancellation() => Outcome::Cancelled,
        Some(failure) => Outcome::Failed(failure.message.clone()),
    }
}

fn backup_entry(region: &str, backup: &BackupRecord) -> Entry {
    let cancellation = match backup.kind {
        BackupKind::User => Ok(Cancellation::Backup(backup.id)),
        BackupKind::System => past_point_of_no_return(
            "its table is deleted; to discard the data, disable the table's point-in-time recovery",
        ),
    };
    let done = backup.parts.values().filter(|part| part.covered_ms > 0).count();
    let table = &backup.table_name;
    let progress = match backup.waits_for() {
        Some(awaited) => format!("table {table}, waiting for the writes of {awaited}"),
        None => format!("table {table}, {done} of {} partitions are done", backup.parts.len()),
    };
    let watch =
        StallWatch::of_table(backup.table, backup.id.0, done as u64, Measure::Chunks(backup.id));
    Entry::new(Kind::Backup, region, &backup.label(), progress, cancellation)
        .with_watch(watch)
        .with_times(backup.created_ms, None)
}

fn copy_entry(region: &str, backup: &BackupRecord, vault: &str) -> Entry {
    let id = backup.id;
    let table = &backup.table_name;
    let is_waiting = backup.aborted_copies.contains_key(vault);
    let progress = match backup.copies.get(vault).and_then(|copy| copy.error.as_ref()) {
        Some(error) => format!("table {table}, {error}"),
        None if is_waiting => format!("table {table}, waiting for an aborted copy to be deleted"),
        None => format!("table {table}"),
    };
    // A plan's copy must outlast an outage of the vault, because nothing would request it again.
    let aborts_at_deadline = backup.run.is_none() && !is_waiting;
    let measure = Measure::Copied(id, vault.to_owned());
    let instance = u64::from(is_waiting);
    let subject = format!("{}/{vault}", id.0);
    let cancellation = Cancellation::Copy(id, vault.to_owned());
    Entry::new(Kind::CopyBackup, region, &subject, progress, Ok(cancellation))
        .with_watch(StallWatch { instance, done: 0, measure, table: None, aborts_at_deadline })
}

fn export_entry(region: &str, export: &ExportRecord) -> Entry {
    let end = export.ended.as_ref().map(|(at_ms, end)| match end {
        ExportOutcome::Completed { .. } => (*at_ms, Outcome::Completed),
        ExportOutcome::Failed(failure) => (*at_ms, outcome(Some(failure))),
    });
    let id = export.id;
    let progress = format!("table {}", export.table_name);
    Entry::new(Kind::Export, region, &id.to_string(), progress, Ok(Cancellation::Export(id)))
        .with_watch(StallWatch::of_table(export.table, 0, 0, Measure::Steps(id)))
        .with_times(id.at_ms, end)
}

fn import_entry(region: &str, import: &ImportRecord) -> Entry {
    let id = import.id;
    let counts = import.counts.or(import.progress).unwrap_or_default();
    let cancellation = match import.counts {
        None => Ok(Cancellation::Import(id)),
        Some(_) if import.is_aborted => {
            past_point_of_no_return("it was stopped, and its table is being deleted")
        }
        Some(_) => {
            past_point_of_no_return("its table is filled; delete the table once it is ACTIVE")
        }
    };
    let progress =
        format!("table {}, {} items processed", import.request.table_name, counts.processed);
    let end = import.ended.as_ref().map(|(at_ms, failure)| (*at_ms, outcome(failure.as_ref())));
    Entry::new(Kind::Import, region, &id.to_string(), progress, cancellation)
        .with_watch(StallWatch::of_table(import.table, 0, 0, Measure::Steps(id)))
        .with_times(id.at_ms, end)
}

fn bulk_put_entry(region: &str, record: &BulkRecord) -> Entry {
    let id = record.id;
    let items = record.progress.processed_items;
    let progress = format!("table {}, {items} items processed", record.request.table_name);
    let end =
        if record.is_cancelled { Outcome::Cancelled } else { outcome(record.failure.as_ref()) };
    let watch = StallWatch::of_table(record.table, 0, 0, Measure::Steps(id));
    Entry::new(Kind::BulkPut, region, &id.to_string(), progress, Ok(Cancellation::BulkPut(id)))
        .with_watch(StallWatch { aborts_at_deadline: !record.is_stopping(), ..watch })
        .with_times(id.at_ms, record.ended_ms.map(|at_ms| (at_ms, end)))
}

fn rewind_entry(region: &str, record: &RewindRecord) -> Entry {
    let id = record.id;
    let cancellation = Ok(Cancellation::Rewind(record.id));
    let watch = StallWatch::of_table(record.plan.table, 0, 0, Measure::Steps(id));
    Entry::new(Kind::Rewind, region, &id.to_string(), record.summary(), cancellation)
        .with_watch(StallWatch { aborts_at_deadline: record.failure.is_none(), ..watch })
        .with_times(id.at_ms, record.end())
}

fn restore_job_entry(state: &RegionState, job: &RestoreJob) -> Option<Entry> {
    let name = job.plan.sources.keys().next()?;
    let number = job.number;
    let (kind, subject) = match job.plan.purpose {
        // The entry of the restored table represents this job.
        RestorePurpose::Restore if !job.created.is_empty() => return None,
        RestorePurpose::Restore => (Kind::Restore, format!("{name}/{number}")),
        RestorePurpose::Rebuild => (Kind::RebuildArchive, number.to_string()),
        RestorePurpose::Verify => (Kind::VerifyBackup, format!("{name}/{number}")),
    };
    let progress = restore_jobs::progress(state, job);
    let cancellation = Ok(Cancellation::RestoreJob(number));
    let mut entry = Entry::new(kind, state.name(), &subject, progress, cancellation);
    // While the job waits for the restores of its tables, their deadlines apply instead.
    if job.is_running() && job.next_step(state) != RestoreStep::Wait {
        let done = (job.created.len() + job.failures.len() + job.compared_partitions()) as u64;
        let table = job.created.values().next().map(|it| it.id).filter(|_| job.is_verification());
        entry.watch = Some(StallWatch {
            instance: number,
            done,
            measure: Measure::None,
            table,
            aborts_at_deadline: true,
        });
    }
    Some(entry.with_times(job.started_ms, job.ended.clone()))
}
