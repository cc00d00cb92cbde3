//! The long operations that have records of their own in a region: backups and their copies, exports, imports, bulk
//! puts, rewinds and restore jobs.
//!
//! Tested by `cluster_tests/cancellation`.

use super::entry::{Cancellation, Entry, Kind, Measure, Watch, no_return};
use meridian_backup::restore::jobs as restore_jobs;
use meridian_control::feature_level::{Feature, FeatureLevel};
use meridian_control::global::operations::Outcome;
use meridian_control::region::{
    BackupKind, BackupRecord, BulkRecord, ExportOutcome, ExportRecord, Failure, ImportRecord,
    RegionState, RestoreJob, RestorePurpose, RestoreStep, RewindRecord,
};

pub(super) fn of_jobs(state: &RegionState, level: FeatureLevel) -> Vec<Entry> {
    let (region, jobs) = (state.name(), state.jobs());
    let backups = state.backups().filter(|backup| !backup.is_available());
    let mut entries = Vec::from_iter(backups.map(|it| of_backup(region, it)));
    for backup in state.backups().filter(|backup| backup.is_available()) {
        let vaults = backup.copies.keys().filter(|vault| !backup.is_in(vault));
        entries.extend(vaults.map(|vault| of_copy(region, backup, vault)));
    }
    entries.extend(jobs.exports.values().map(|it| of_export(region, it)));
    entries.extend(jobs.imports.values().map(|it| of_import(region, it)));
    if let Err(error) = level.require(Feature::Cancellation) {
        entries.iter_mut().for_each(|entry| entry.cancellation = Err(error.to_string()));
    }
    entries.extend(state.bulk_puts().values().map(|it| of_bulk_put(region, it)));
    entries.extend(state.rewinds().map(|it| of_rewind(region, it)));
    entries.extend(state.restore_jobs().filter_map(|job| of_restore_job(state, job)));
    entries
}

fn outcome(failure: Option<&Failure>) -> Outcome {
    match failure {
        None => Outcome::Completed,
        Some(failure) if failure.is_cancellation() => Outcome::Cancelled,
        Some(failure) => Outcome::Failed(failure.message.clone()),
    }
}

fn of_backup(region: &str, backup: &BackupRecord) -> Entry {
    let cancellation = match backup.kind {
        BackupKind::User => Ok(Cancellation::Backup(backup.id)),
        BackupKind::System => no_return(
            "its table is deleted; to discard the data, disable the table's point-in-time recovery",
        ),
    };
    let done = backup.parts.values().filter(|part| part.covered_ms > 0).count();
    let progress = format!(
        "table {}, {done} of {} partitions are done",
        backup.table_name,
        backup.parts.len()
    );
    let watch = Watch::of_table(backup.table, backup.id.0, done as u64, Measure::Chunks(backup.id));
    Entry::new(Kind::Backup, region, &backup.label(), progress, cancellation)
        .watched(watch)
        .timed(backup.created_ms, None)
}

fn of_copy(region: &str, backup: &BackupRecord, vault: &str) -> Entry {
    let (id, table) = (backup.id, &backup.table_name);
    let is_waiting = backup.aborted_copies.contains_key(vault);
    let progress = match backup.copies.get(vault).and_then(|copy| copy.error.as_ref()) {
        Some(error) => format!("table {table}, {error}"),
        None if is_waiting => format!("table {table}, waiting for an aborted copy to be deleted"),
        None => format!("table {table}"),
    };
    // A plan's copy must outlast an outage of the vault, because nothing would request it again.
    let gives_up = backup.run.is_none() && !is_waiting;
    let (measure, instance) = (Measure::Copied(id, vault.to_owned()), u64::from(is_waiting));
    let (subject, cancellation) =
        (format!("{}/{vault}", id.0), Cancellation::Copy(id, vault.to_owned()));
    Entry::new(Kind::CopyBackup, region, &subject, progress, Ok(cancellation)).watched(Watch {
        instance,
        done: 0,
        measure,
        table: None,
        gives_up,
    })
}

fn of_export(region: &str, export: &ExportRecord) -> Entry {
    let end = export.ended.as_ref().map(|(at_ms, end)| match end {
        ExportOutcome::Completed { .. } => (*at_ms, Outcome::Completed),
        ExportOutcome::Failed(failure) => (*at_ms, outcome(Some(failure))),
    });
    let (id, progress) = (export.id, format!("table {}", export.table_name));
    Entry::new(Kind::Export, region, &id.to_string(), progress, Ok(Cancellation::Export(id)))
        .watched(Watch::of_table(export.table, 0, 0, Measure::Steps(id)))
        .timed(id.at_ms, end)
}

fn of_import(region: &str, import: &ImportRecord) -> Entry {
    let (id, counts) = (import.id, import.counts.or(import.progress).unwrap_or_default());
    let cancellation = match import.counts {
        None => Ok(Cancellation::Import(id)),
        Some(_) if import.is_aborted => no_return("it was stopped, and its table is being deleted"),
        Some(_) => no_return("its table is filled; delete the table once it is ACTIVE"),
    };
    let progress =
        format!("table {}, {} items processed", import.request.table_name, counts.processed);
    let end = import.ended.as_ref().map(|(at_ms, failure)| (*at_ms, outcome(failure.as_ref())));
    Entry::new(Kind::Import, region, &id.to_string(), progress, cancellation)
        .watched(Watch::of_table(import.table, 0, 0, Measure::Steps(id)))
        .timed(id.at_ms, end)
}

fn of_bulk_put(region: &str, record: &BulkRecord) -> Entry {
    let (id, items) = (record.id, record.progress.processed_items);
    let progress = format!("table {}, {items} items processed", record.request.table_name);
    let end =
        if record.is_cancelled { Outcome::Cancelled } else { outcome(record.failure.as_ref()) };
    let watch = Watch::of_table(record.table, 0, 0, Measure::Steps(id));
    Entry::new(Kind::BulkPut, region, &id.to_string(), progress, Ok(Cancellation::BulkPut(id)))
        .watched(Watch { gives_up: !record.is_stopping(), ..watch })
        .timed(id.at_ms, record.ended_ms.map(|at_ms| (at_ms, end)))
}

fn of_rewind(region: &str, record: &RewindRecord) -> Entry {
    let (id, cancellation) = (record.id, Ok(Cancellation::Rewind(record.id)));
    let watch = Watch::of_table(record.plan.table, 0, 0, Measure::Steps(id));
    Entry::new(Kind::Rewind, region, &id.to_string(), record.summary(), cancellation)
        .watched(Watch { gives_up: record.failure.is_none(), ..watch })
        .timed(id.at_ms, record.end())
}

fn of_restore_job(state: &RegionState, job: &RestoreJob) -> Option<Entry> {
    let (name, number) = (job.plan.sources.keys().next()?, job.number);
    let (kind, subject) = match job.plan.purpose {
        // The table's own entry represents it.
        RestorePurpose::Restore if !job.created.is_empty() => return None,
        RestorePurpose::Restore => (Kind::Restore, format!("{name}/{number}")),
        RestorePurpose::Rebuild => (Kind::RebuildArchive, number.to_string()),
        RestorePurpose::Verify => (Kind::VerifyBackup, format!("{name}/{number}")),
    };
    let (progress, cancellation) =
        (restore_jobs::progress(state, job), Ok(Cancellation::RestoreJob(number)));
    let mut entry = Entry::new(kind, state.name(), &subject, progress, cancellation);
    // While it waits, the restores of its tables have the deadlines.
    if job.is_running() && job.next_step(state) != RestoreStep::Wait {
        let done = (job.created.len() + job.failures.len() + job.compared()) as u64;
        let table = job.created.values().next().map(|it| it.id).filter(|_| job.is_verification());
        entry.watch =
            Some(Watch { instance: number, done, measure: Measure::None, table, gives_up: true });
    }
    Some(entry.timed(job.started_ms, job.ended.clone()))
}
