//! Lists and cancels long operations. Those on regions have records; the others are derived from the region's catalog.
//!
//! Tested by `cluster_tests/regions/operations.rs` and `cluster_tests/membership/lifecycle.rs`.

use crate::node::Node;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::types::{Operation, OperationState, Operations};
use meridian_backup::restore::jobs as restore_jobs;
use meridian_base::{NodeId, TableId};
use meridian_control::global::operations::{self as recorded, Executor, Kind, Outcome, Work};
use meridian_control::node::Intent;
use meridian_control::region::{
    BulkCommand, Command, ExportOutcome, Failure, JobId, RegionState, RestoreJob, RestoreJobChange,
    RestorePurpose, TableRecord, TableSplitChange,
};
use meridian_control::table::{IndexStatus, ReplicaStatus, TableStatus};
use meridian_membership::regions::operations::operation_id;
use meridian_replica::errors::refused;
use meridian_replication::global_tables::conversions::Conversion;

/// How long an operation on a node or table stays listed after its end.
const LISTED_MS: u64 = 24 * 3_600_000;

/// How an operation is cancelled.
enum Cancellation {
    AbortEvacuation,
    End(Executor),
    Move(u64),
    Conversion(Box<TableRecord>),
    CancelDrain(NodeId),
    DropTable(String),
    BulkPut(JobId),
    RestoreJob(u64),
    TableSplit { table: TableId, number: u64 },
}

type Entry = (Operation, Option<Cancellation>);

pub async fn list_operations(node: &Node) -> Operations {
    let revision = node.control.global_state().revision();
    let region_revision = Some(node.control.region_state().applied().0);
    let entries = entries(node).await.into_iter();
    let operations =
        entries.map(|(it, cancellation)| Operation { cancellable: cancellation.is_some(), ..it });
    Operations { operations: operations.collect(), revision, region_revision }
}

pub async fn cancel_operation(node: &Node, id: &str) -> Result<Operation, AdminError> {
    futures_util::join!(node.replication.confirm_global(), node.region_as_of_now());
    let Some((operation, cancellation)) =
        entries(node).await.into_iter().find(|(it, _)| it.id == id)
    else {
        return Err(AdminError::NotFound(format!(
            "there is no operation {id}: `meridian admin operations` lists them"
        )));
    };
    let mut progress = String::new();
    match cancellation {
        Some(Cancellation::AbortEvacuation) => {
            progress =
                node.replication.abort_evacuation(&operation.region).await?.warnings.join("; ");
        }
        Some(Cancellation::End(executor)) => {
            refused(
                node.control
                    .global(&node.replication.end_command(executor, Outcome::Cancelled))
                    .await,
            )?;
        }
        Some(Cancellation::Move(id)) => node.replication.cancel_move(id).await?,
        Some(Cancellation::Conversion(table)) => node.replication.cancel_conversion(&table).await?,
        Some(Cancellation::CancelDrain(id)) => node.membership.cancel_drain(id).await?,
        Some(Cancellation::DropTable(name)) => drop(node.restores.table_drop(&name).await?),
        Some(Cancellation::BulkPut(id)) => {
            refused(node.control.region(&Command::BulkPut(BulkCommand::Cancel { id })).await)?;
        }
        Some(Cancellation::RestoreJob(number)) => {
            let now_ms = node.options.clock.now_ms();
            let change = RestoreJobChange::Abort { now_ms, outcome: Outcome::Cancelled };
            refused(node.control.region(&Command::RestoreJob { number, change }).await)?;
        }
        Some(Cancellation::TableSplit { table, number }) => {
            let change = TableSplitChange::End {
                at_ms: node.options.clock.now_ms(),
                outcome: Outcome::Cancelled,
            };
            refused(node.control.region(&Command::TableSplit { table, number, change }).await)?;
        }
        None if operation.state == OperationState::Cancelled => return Ok(operation),
        None => {
            let progress = Some(&operation.progress).filter(|it| !it.is_empty());
            let detail = progress.map(|it| format!(": {it}")).unwrap_or_default();
            return Err(AdminError::Refused(format!(
                "{id} is {}, and cannot be cancelled{detail}",
                operation.state
            )));
        }
    }
    tracing::info!(id, "an operation was cancelled");
    let ended_ms = Some(node.options.clock.now_ms());
    Ok(Operation { state: OperationState::Cancelled, progress, ended_ms, ..operation })
}

pub(super) fn incomplete_regions(node: &Node) -> Vec<Operation> {
    let global = node.control.global_state();
    let additions =
        global.operations().iter().filter(|it| it.work.kind() == Kind::Add).map(of_record);
    additions
        .filter(|it| matches!(it.state, OperationState::Running | OperationState::Failed))
        .collect()
}

async fn entries(node: &Node) -> Vec<Entry> {
    let (global, state) = (node.control.global_state(), node.control.region_state());
    let mut entries = of_nodes(node, &state);
    entries.extend(state.tables().values().flat_map(|table| of_table(&state, table)));
    entries.extend(of_jobs(&state).into_iter().map(|job| (job, None)));
    entries.extend(of_bulk_puts(&state));
    entries.extend(state.restore_jobs().filter_map(|job| of_restore_job(&state, job)));
    let now_ms = node.options.clock.now_ms();
    entries
        .retain(|(it, _)| it.ended_ms.is_none_or(|ended| now_ms.saturating_sub(ended) < LISTED_MS));
    entries.extend(join_all(global.operations().iter().map(|it| of_region(node, it))).await);
    entries
}

async fn of_region(node: &Node, record: &recorded::Operation) -> Entry {
    if !record.is_running() {
        return (of_record(record), None);
    }
    let cancellation = match &record.work {
        Work::Evacuate(_) => Some(Cancellation::AbortEvacuation),
        Work::Add(work) if !work.has_joined => None,
        Work::Move(_) => Some(Cancellation::Move(record.id)),
        Work::Add(_) | Work::Failback(_) | Work::Remove(_) => {
            Some(Cancellation::End(record.executor))
        }
    };
    let progress = node.regions.progress_of(record).await;
    let progress = progress
        .unwrap_or_else(|| "waiting for the leader of the global group to continue it".into());
    (Operation { progress, ..of_record(record) }, cancellation)
}

fn of_nodes(node: &Node, state: &RegionState) -> Vec<Entry> {
    let entries = state.nodes().iter().filter_map(|(id, known)| {
        let (lifecycle, held) =
            (known.lifecycle(), node.membership.holds(*id).map(|held| format!("it holds {held}")));
        let (verb, progress) = match lifecycle.intent {
            Intent::Active => return None,
            Intent::Joining => ("add-node", Some("waiting for the node to join".to_owned())),
            Intent::Draining => {
                ("drain", held.map(|held| node.membership.lack_of_spare(*id).unwrap_or(held)))
            }
            Intent::Removing => ("remove-node", held.or(Some("recording the removal".to_owned()))),
            Intent::Removed => ("remove-node", held),
        };
        let is_leaving = matches!(lifecycle.intent, Intent::Draining | Intent::Removing);
        let operation = Operation {
            id: format!("{verb}/{id}"),
            region: state.name().to_owned(),
            state: if progress.is_some() {
                OperationState::Running
            } else {
                OperationState::Completed
            },
            started_ms: Some(lifecycle.since_ms).filter(|since| *since > 0),
            ended_ms: (progress.is_none() && !is_leaving).then_some(lifecycle.since_ms),
            progress: progress.unwrap_or_default(),
            ..Operation::default()
        };
        Some((operation, is_leaving.then_some(Cancellation::CancelDrain(*id))))
    });
    entries.collect()
}

fn of_record(record: &recorded::Operation) -> Operation {
    let (state, failure) = OperationState::of(record.ended.as_ref());
    let progress = failure.unwrap_or_else(|| match &record.work {
        Work::Move(work) => Vec::from_iter(work.tables.clone()).join(", "),
        _ => String::new(),
    });
    Operation {
        id: operation_id(&record.region, &record.work),
        region: record.region.clone(),
        state,
        progress,
        started_ms: Some(record.started_ms),
        ended_ms: record.ended.as_ref().map(|(at_ms, _)| *at_ms),
        executor: record.is_running().then_some(record.executor.node),
        cancellable: false,
    }
}

fn running(state: &RegionState, verb: &str, subject: &str, progress: String) -> Operation {
    let region = state.name().to_owned();
    Operation { id: format!("{verb}/{region}/{subject}"), region, progress, ..Operation::default() }
}

fn of_table(state: &RegionState, table: &TableRecord) -> Vec<Entry> {
    let (name, total, mut found) = (&table.name, table.partitions.len(), Vec::new());
    let filled = |pending: usize| {
        format!("{} of {total} partitions are done", total.saturating_sub(pending))
    };
    let change =
        table.global.as_ref().and_then(|global| match global.replicas.get(state.name())? {
            _ if global.strong.is_some() => None,
            ReplicaStatus::Creating => Some(("add-replica", "waiting for the backfill")),
            ReplicaStatus::Deleting => Some(("remove-replica", "delivering its last writes")),
            ReplicaStatus::Active | ReplicaStatus::CreationFailed => None,
        });
    found.extend(change.map(|(verb, progress)| running(state, verb, name, progress.to_owned())));
    if table.has_split_in_progress() {
        found.push(running(state, "split", name, "splitting a partition".to_owned()));
    }
    for index in table.indexes.iter().filter(|index| index.status == IndexStatus::Creating) {
        found.push(running(
            state,
            "add-index",
            &format!("{name}/{}", index.name()),
            filled(index.unfilled.len()),
        ));
    }
    let mut entries: Vec<Entry> = found.into_iter().map(|operation| (operation, None)).collect();
    entries.extend(Conversion::of(table, state.name()).map(|it| {
        let cancellation =
            it.is_cancellable.then(|| Cancellation::Conversion(Box::new(table.clone())));
        (running(state, "convert", name, it.progress), cancellation)
    }));
    entries.extend(of_table_split(state, table));
    if let Some(restore) = table.restore.as_ref().filter(|_| table.status != TableStatus::Deleting)
    {
        let progress = restore
            .failures
            .values()
            .next()
            .cloned()
            .unwrap_or_else(|| filled(restore.pending.len()));
        let is_running = table.status == TableStatus::Creating;
        let end = (!is_running).then(|| (restore.done_ms.unwrap_or(table.created_ms), None));
        let operation = timed(running(state, "restore", name, progress), table.created_ms, end);
        entries.push((operation, is_running.then(|| Cancellation::DropTable(name.clone()))));
    }
    entries
}

fn of_table_split(region: &RegionState, table: &TableRecord) -> Option<Entry> {
    let split = table.requested_split.as_ref()?;
    let ((state, failure), done) = (OperationState::of(split.ended.as_ref()), split.done.len());
    let progress = failure.unwrap_or_else(|| {
        format!("{done} of {} partitions are split", done + split.pending.len())
    });
    let operation = Operation {
        state,
        started_ms: Some(split.started_ms),
        ended_ms: split.ended.as_ref().map(|(at_ms, _)| *at_ms),
        ..running(region, "split-table", &table.name, progress)
    };
    let cancellation = Cancellation::TableSplit { table: table.id, number: split.number };
    Some((operation, split.is_running().then_some(cancellation)))
}

fn of_restore_job(region: &RegionState, job: &RestoreJob) -> Option<Entry> {
    let (name, (state, failure)) =
        (job.plan.sources.keys().next()?, OperationState::of(job.ended.as_ref()));
    let progress = failure.unwrap_or_else(|| restore_jobs::progress(region, job));
    let number = job.number;
    let operation = match job.plan.purpose {
        // The table's own entry represents it.
        RestorePurpose::Restore if !job.created.is_empty() => return None,
        RestorePurpose::Restore => {
            running(region, "restore", &format!("{name}/{number}"), progress)
        }
        RestorePurpose::Rebuild => {
            running(region, "rebuild-archive", &number.to_string(), progress)
        }
        RestorePurpose::Verify => {
            running(region, "verify-backup", &format!("{name}/{number}"), progress)
        }
    };
    let (started_ms, ended_ms) =
        (Some(job.started_ms), job.ended.as_ref().map(|(at_ms, _)| *at_ms));
    let cancellation = job.is_running().then_some(Cancellation::RestoreJob(number));
    Some((Operation { state, started_ms, ended_ms, ..operation }, cancellation))
}

/// The backups that are being taken, and the exports and imports.
fn of_jobs(state: &RegionState) -> Vec<Operation> {
    let job = |verb, id: String, table: &str| running(state, verb, &id, format!("table {table}"));
    let backups = state.backups().filter(|backup| !backup.is_available());
    let backups =
        backups.map(|it| timed(job("backup", it.label(), &it.table_name), it.created_ms, None));
    let exports = state.jobs().exports.values().map(|it| {
        let end = it.ended.as_ref().map(|(at_ms, outcome)| match outcome {
            ExportOutcome::Completed { .. } => (*at_ms, None),
            ExportOutcome::Failed(failure) => (*at_ms, Some(failure.clone())),
        });
        timed(job("export", it.id.to_string(), &it.table_name), it.id.at_ms, end)
    });
    let imports = state.jobs().imports.values();
    let imports = imports.map(|it| {
        timed(
            job("import", it.id.to_string(), &it.request.table_name),
            it.id.at_ms,
            it.ended.clone(),
        )
    });
    backups.chain(exports).chain(imports).collect()
}

fn of_bulk_puts(state: &RegionState) -> impl Iterator<Item = Entry> {
    state.bulk_puts().values().map(|it| {
        let progress = format!(
            "table {}, {} items processed",
            it.request.table_name, it.progress.processed_items
        );
        let end = it.ended_ms.map(|at_ms| (at_ms, it.failure.clone()));
        let mut operation =
            timed(running(state, "bulk-put", &it.id.to_string(), progress), it.id.at_ms, end);
        if it.is_cancelled && it.ended_ms.is_some() {
            operation.state = OperationState::Cancelled;
        }
        (operation, it.ended_ms.is_none().then_some(Cancellation::BulkPut(it.id)))
    })
}

fn timed(operation: Operation, started_ms: u64, end: Option<(u64, Option<Failure>)>) -> Operation {
    let (state, progress) = match &end {
        None => (OperationState::Running, operation.progress),
        Some((_, None)) => (OperationState::Completed, operation.progress),
        Some((_, Some(failure))) => (OperationState::Failed, failure.message.clone()),
    };
    Operation {
        state,
        progress,
        started_ms: Some(started_ms),
        ended_ms: end.map(|(at_ms, _)| at_ms),
        ..operation
    }
}
