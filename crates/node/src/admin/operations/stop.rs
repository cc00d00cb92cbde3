//! Ends an operation early, for an operator or because it has missed its deadline.

use super::entry::Cancellation;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::Operation;
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::global::operations::Outcome;
use meridian_control::global::{self, Refusal};
use meridian_control::node::Intent;
use meridian_control::region::{
    BackupCommand, BulkCommand, Command, EarlyEnd, ExportCommand, Failure, ImportCommand,
    IndexChange, OperationNote, RestoreJobChange, RewindCommand, RunCommand, TableSettings,
    TableSplitChange,
};
use meridian_control::table::ReplicaStatus;
use meridian_replica::errors::{admin_result, unavailable_error};

/// The `FailureCode` of a job that has missed its deadline.
const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";

/// Stops an operation, and returns warnings for the operator.
pub(super) async fn stop(
    node: &Node,
    operation: &Operation,
    method: Cancellation,
    outcome: Outcome,
) -> Result<String, AdminError> {
    let at_ms = node.context.options.clock.now_ms();
    let is_reversal = match &method {
        Cancellation::Conversion(table) => table.strong().is_some_and(|it| !it.is_converting),
        _ => false,
    };
    let warnings = execute(node, operation, method, outcome.clone(), at_ms).await?;
    let Operation { id, region, started_ms, .. } = operation.clone();
    let note = OperationNote::Ended {
        id,
        end: EarlyEnd { region, started_ms, at_ms, outcome, is_reversal },
    };
    // If the note cannot be stored, the only effect is that the operation disappears from the list earlier.
    let _ = node.context.control.region(&Command::Note(note)).await;
    Ok(warnings)
}

async fn execute(
    node: &Node,
    operation: &Operation,
    method: Cancellation,
    outcome: Outcome,
    at_ms: u64,
) -> Result<String, AdminError> {
    let done = |()| String::new();
    let failure = match &outcome {
        Outcome::Failed(message) => {
            Failure { code: DEADLINE_EXCEEDED.to_owned(), message: message.clone() }
        }
        Outcome::Cancelled | Outcome::Completed => Failure::cancelled(),
    };
    let command = match method {
        Cancellation::AbortEvacuation => {
            return Ok(node
                .replication
                .abort_evacuation(&operation.region)
                .await?
                .warnings
                .join("; "));
        }
        Cancellation::End(executor) => {
            return propose_globally(node, &node.replication.end_command(executor, outcome))
                .await
                .map(done);
        }
        Cancellation::Move(id) => return node.replication.cancel_move(id).await.map(done),
        Cancellation::Conversion(table) => {
            return node.replication.cancel_conversion(&table).await.map(done);
        }
        Cancellation::RemoveReplica { table, command } => {
            return remove_replica(node, &table, &operation.region, &command).await.map(done);
        }
        Cancellation::Drill(command) => return propose_globally(node, &command).await.map(done),
        Cancellation::CancelDrain(id) => return node.membership.cancel_drain(id).await.map(done),
        Cancellation::RemoveJoining(id, seen) => {
            node.membership.set_intent(id, seen, Intent::Removed).await?;
            return Ok(format!("node {id} is removed, and its id cannot be used again"));
        }
        Cancellation::DeleteIndex { table, index } => {
            return delete_index(node, &table, index).await.map(done);
        }
        Cancellation::AbortIndex { table, index } => Command::AbortIndex { table, index, at_ms },
        Cancellation::DropTable(table) => Command::DropRestoring { table },
        Cancellation::Backup(backup) => Command::Backup(BackupCommand::Abort { backup, at_ms }),
        Cancellation::Copy(backup, vault) => {
            Command::Run(RunCommand::AbortCopy { backup, vault, at_ms })
        }
        Cancellation::Export(id) => Command::Export(ExportCommand::Abort { id, at_ms, failure }),
        Cancellation::Import(id) => Command::Import(ImportCommand::Abort { id, failure }),
        Cancellation::BulkPut(id) if failure.is_cancellation() => {
            Command::BulkPut(BulkCommand::Cancel { id })
        }
        Cancellation::BulkPut(id) => Command::BulkPut(BulkCommand::Abort { id, failure }),
        Cancellation::Rewind(id) => Command::Rewind(RewindCommand::Abort { id, failure }),
        Cancellation::RestoreJob(number) => Command::RestoreJob {
            number,
            change: RestoreJobChange::Abort { now_ms: at_ms, outcome },
        },
        Cancellation::TableSplit { table, number } => {
            Command::TableSplit { table, number, change: TableSplitChange::End { at_ms, outcome } }
        }
    };
    match node.context.control.region(&command).await.map_err(unavailable_error)? {
        Ok(_) => Ok(String::new()),
        Err(refusal) => Err(AdminError::Refused(format!(
            "{} has just ended or passed its point of no return ({refusal}); see `meridian admin operations`",
            operation.id
        ))),
    }
}

async fn propose_globally(node: &Node, command: &global::Command) -> Result<(), AdminError> {
    match node.context.control.global(command).await {
        // The operation has ended or has another executor, or its table has changed.
        Ok(Err(Refusal::StaleOperation | Refusal::StaleVersion { .. })) => {
            Err(unavailable_error("the operation changed during the command; repeat it"))
        }
        result => admin_result(result).map(drop),
    }
}

/// Succeeds also if the command took effect although its outcome is unknown. A repeated cancellation
/// could not record the end, because it would no longer find the operation.
async fn remove_replica(
    node: &Node,
    table: &str,
    region: &str,
    command: &global::Command,
) -> Result<(), AdminError> {
    let result = propose_globally(node, command).await;
    if !matches!(result, Err(AdminError::Unavailable(_))) {
        return result;
    }
    node.replication.confirm_global().await;
    let state = node.context.control.global_state();
    match state.tables().get(table).and_then(|it| it.status_in(region)) {
        None | Some(ReplicaStatus::Deleting) => Ok(()),
        Some(_) => result,
    }
}

async fn delete_index(node: &Node, table: &str, index: String) -> Result<(), AdminError> {
    let settings =
        TableSettings { indexes: vec![IndexChange::Delete(index)], ..TableSettings::default() };
    match Backend::update_table(node, table, settings).await {
        Ok(_) => Ok(()),
        Err(ChangeError::Backend(error)) => Err(unavailable_error(error)),
        Err(error) => Err(AdminError::Refused(format!("cannot delete the index yet: {error}"))),
    }
}
