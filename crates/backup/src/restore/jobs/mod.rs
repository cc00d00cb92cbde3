//! Starts and reports the jobs of `admin restore`, `admin archive rebuild` and `admin backup verify`.
//!
//! Tested by `cluster_tests/backup/restore_jobs.rs`.

pub mod executor;

use super::tables::{check_name, name_taken_error};
use crate::completeness::results::restore_completeness;
use crate::restore::error::RestoreError;
use crate::restore::restores::Restores;
use meridian_admin::backend::{AdminError, ArchivedSource};
use meridian_admin::types::OperationState;
use meridian_admin::types::{self, RestoreJobId, RestoreJobRequest, WrongItem};
use meridian_base::boxed;
use meridian_base::limits::TABLES_MAX;
use meridian_control::region::{
    Command, Refusal, RegionState, RestoreJob, RestoreJobChange, RestorePlan, RestorePurpose,
    RestoreStep, Restored, TableRecord, Verification,
};
use meridian_control::time::iso_label;
use meridian_replica::errors::admin_result;

/// The most wrong items that the record of a verification names.
const WRONG_ITEMS_MAX: usize = 100;

#[boxed]
pub async fn start(
    restores: &Restores,
    request: RestoreJobRequest,
) -> Result<types::RestoreJob, AdminError> {
    let node = &restores.archive.node;
    restores.require_store(request.vault.as_deref())?;
    let default_at_ms = request.default_at_ms;
    let plan = plan_of(request)?;
    let mut state = node.await_region_quorum().await?;
    let now_ms = node.options.clock.now_ms();
    let first_number = state.next_restore_job();
    let continues =
        |it: &RestoreJob| it.is_current(now_ms) || !it.adoptable_tables(&state, now_ms).is_empty();
    let continued = state.restore_job_of(&plan).is_some_and(continues);
    if plan.purpose != RestorePurpose::Rebuild && !continued {
        check_feasible(restores, &state, &plan).await?;
    }
    loop {
        let job = state.restore_job_of(&plan);
        if let Some(job) = job.filter(|it| it.number >= first_number || it.is_current(now_ms)) {
            return Ok(types::RestoreJob { continued, ..report(&state, job) });
        }
        let change =
            RestoreJobChange::Start { plan: Box::new(plan.clone()), default_at_ms, now_ms };
        let command = Command::RestoreJob { number: state.next_restore_job(), change };
        match node.control.region(&command).await {
            // Another job has taken the number.
            Ok(Err(Refusal::Stale)) => {}
            result => drop(admin_result(result)?),
        }
        state = node.await_region_quorum().await?;
    }
}

#[boxed]
pub async fn follow(
    restores: &Restores,
    RestoreJobId { region, number }: RestoreJobId,
    acknowledge: bool,
) -> Result<types::RestoreJob, AdminError> {
    let node = &restores.archive.node;
    // Each region numbers its own jobs. This error lets the caller try its next endpoint.
    if region != node.options.region {
        return Err(AdminError::Unavailable(format!(
            "send the request to a node of region {region}"
        )));
    }
    let state = node.await_region_quorum().await?;
    let job = state.restore_job(number).ok_or_else(|| {
        AdminError::NotFound(format!(
            "there is no restore job {number}, or a repetition has replaced it; see `meridian admin operations`"
        ))
    })?;
    if acknowledge && !job.is_running() {
        let change = RestoreJobChange::Acknowledge;
        admin_result(node.control.region(&Command::RestoreJob { number, change }).await)?;
    }
    Ok(report(&state, job))
}

fn plan_of(request: RestoreJobRequest) -> Result<RestorePlan, AdminError> {
    let (purpose, tables_max) = match request.purpose {
        types::RestorePurpose::Restore => (RestorePurpose::Restore, 1),
        types::RestorePurpose::Rebuild => (RestorePurpose::Rebuild, TABLES_MAX),
        types::RestorePurpose::Verify => (RestorePurpose::Verify, 1),
    };
    let RestoreJobRequest { sources, backup, cluster, region, vault, at_ms, all_settings, .. } =
        request;
    if !(1..=tables_max).contains(&sources.len()) {
        return Err(AdminError::Invalid(format!(
            "`sources`: name at least 1 table and at most {tables_max}"
        )));
    }
    if all_settings && purpose == RestorePurpose::Verify {
        return Err(AdminError::Invalid("`all_settings` does not apply to a verification".into()));
    }
    sources.keys().try_for_each(|name| check_name(name))?;
    Ok(RestorePlan {
        purpose,
        sources,
        is_whole_region: request.whole_region,
        is_backup: backup,
        cluster,
        region,
        vault,
        at_ms,
        all_settings,
    })
}

/// Refuses a taken name, an unknown source or a time that is not archived before anything is recorded.
async fn check_feasible(
    restores: &Restores,
    state: &RegionState,
    plan: &RestorePlan,
) -> Result<(), AdminError> {
    for name in plan.sources.keys() {
        leftover_scratch(state, plan, name)?;
        let source = restores.archived_source(&source_of(plan, name), plan.at_ms).await?;
        restores.restore_time(&source, plan.at_ms).await?;
    }
    Ok(())
}

/// The scratch table of an earlier verification, which has to be deleted first. Fails if another table has the name.
fn leftover_scratch<'a>(
    state: &'a RegionState,
    plan: &RestorePlan,
    name: &str,
) -> Result<Option<&'a TableRecord>, RestoreError> {
    match state.tables().get(name) {
        None => Ok(None),
        Some(table) if plan.purpose == RestorePurpose::Verify && table.is_scratch() => {
            Ok(Some(table))
        }
        Some(table) => Err(name_taken_error(table)),
    }
}

fn source_of(plan: &RestorePlan, name: &str) -> ArchivedSource {
    ArchivedSource {
        source: plan.sources[name].clone(),
        is_backup: plan.is_backup,
        cluster: plan.cluster.clone(),
        region: plan.region.clone(),
        vault: plan.vault.clone(),
    }
}

/// The phase of a job, or its result.
pub fn progress(state: &RegionState, job: &RestoreJob) -> String {
    let total = job.plan.sources.len();
    let step = job.is_running().then(|| job.next_step(state));
    match (step, &job.verification) {
        (None, Some(totals)) => format!("{} items were compared", totals.archived),
        (None, None) if job.is_verification() => "no result".to_owned(),
        (_, Some(totals)) => {
            format!("{} of {} partitions are compared", totals.compared, totals.partitions)
        }
        (Some(RestoreStep::Compare(_)), None) => "comparing the first partition".to_owned(),
        (Some(RestoreStep::Create(_)), None) => {
            format!("{} of {total} tables are created", job.created.len())
        }
        (_, None) => {
            format!(
                "{} of {total} tables are restored",
                job.tables(state).filter(|it| it.serves()).count()
            )
        }
    }
}

fn report(region: &RegionState, job: &RestoreJob) -> types::RestoreJob {
    let table = |name: &String| {
        let created = job.created.get(name);
        types::RestoredTable {
            table: name.clone(),
            at: created.map(|it| format!("{}Z", iso_label(it.at_ms))),
            status: created.and_then(|it| region.table_by_id(it.id)).map(|it| it.status.into()),
            failure: job.failures.get(name).cloned(),
        }
    };
    let filled = job.tables(region).filter_map(|it| it.restore.as_ref()?.total_progress());
    let Restored { bytes, bytes_total, .. } = filled.fold(Restored::default(), |sum, it| sum + it);
    let (state, failure) = OperationState::of(job.ended.as_ref());
    let requested_region = job.plan.region.as_deref().unwrap_or(region.name());
    let completeness = job.tables(region).filter_map(|table| {
        let completeness = restore_completeness(&table.restore.as_ref()?.source, requested_region)?;
        Some((table.name.clone(), completeness))
    });
    types::RestoreJob {
        id: RestoreJobId { region: region.name().to_owned(), number: job.number },
        continued: false,
        state,
        progress: failure.unwrap_or_else(|| progress(region, job)),
        bytes,
        bytes_total,
        tables: job.plan.sources.keys().map(table).collect(),
        completeness: completeness.collect(),
        verification: job
            .verification
            .as_ref()
            .filter(|_| job.is_comparison_complete())
            .map(totals_of),
        notes: job.tables(region).flat_map(notes_of).collect(),
    }
}

fn notes_of(table: &TableRecord) -> Vec<String> {
    let notes = table.restore.iter().flat_map(|restore| &restore.source.later.notes);
    notes.map(|note| format!("table {}: {note}", table.name)).collect()
}

fn totals_of(record: &Verification) -> types::Verification {
    let wrong_items = record.wrong_items.iter().cloned().map(|(key, what)| WrongItem { key, what });
    types::Verification {
        partitions: record.compared,
        items_archived: record.archived,
        items_restored: record.restored,
        items_live: record.live,
        written_since: record.written_since,
        wrong: record.wrong,
        wrong_items: wrong_items.collect(),
    }
}

fn record_of(totals: types::Verification, partitions: usize) -> Verification {
    Verification {
        compared: totals.partitions,
        partitions,
        archived: totals.items_archived,
        restored: totals.items_restored,
        live: totals.items_live,
        written_since: totals.written_since,
        wrong: totals.wrong,
        wrong_items: totals
            .wrong_items
            .into_iter()
            .take(WRONG_ITEMS_MAX)
            .map(|it| (it.key, it.what))
            .collect(),
    }
}
