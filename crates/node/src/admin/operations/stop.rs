//! Ends an operation early, for an operator or because it has missed its deadline.

use super::entry::Cancellation;
use crate::node::Node;
use meridian_admin::backend::AdminError;
use meridian_admin::types::Operation;
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::feature_level::Feature;
use meridian_control::global::operations::Outcome;
use meridian_control::global::{self, Refusal};
use meridian_control::node::Intent;
use meridian_control::region::{
    BackupCommand, BulkCommand, Command, EarlyEnd, ExportCommand, Failure, ImportCommand,
    IndexChange, OperationNote, RestoreJobChange, RewindCommand, RunCommand, TableSettings,
    TableSplitChange,
};
use meridian_replica::errors::{refused, unavailable};

/// The `FailureCode` of a job that has missed its deadline.
const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";

/// Returns warnings for the operator.
pub(super) async fn stop(
    node: &Node,
    operation: &Operation,
    how: Cancellation,
    outcome: Outcome,
) -> Result<String, AdminError> {
    let at_ms = node.options.clock.now_ms();
    let is_reversal = match &how {
        Cancellation::Conversion(table) => table.strong().is_some_and(|it| !it.is_converting),
        _ => false,
    };
    let warnings = execute(node, operation, how, outcome.clone(), at_ms).await?;
    if node.feature_level().allows(Feature::Cancellation) {
        let Operation { id, region, started_ms, .. } = operation.clone();
        let note = OperationNote::Ended {
            id,
            end: EarlyEnd { region, started_ms, at_ms, outcome, is_reversal },
        };
        // Without the note, the operation only disappears from the list earlier.
        let _ = node.control.region(&Command::Note(note)).await;
    }
    Ok(warnings)
}

async fn execute(
    node: &Node,
    operation: &Operation,
    how: Cancellation,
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
    let command = match how {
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
        Cancellation::RemoveReplica(command) | Cancellation::Drill(command) => {
            return propose_globally(node, &command).await.map(done);
        }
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
    match node.control.region(&command).await.map_err(unavailable)? {
        Ok(_) => Ok(String::new()),
        Err(refusal) => Err(AdminError::Refused(format!(
            "{} has just ended or passed its point of no return ({refusal}); see `meridian admin operations`",
            operation.id
        ))),
    }
}

async fn propose_globally(node: &Node, command: &global::Command) -> Result<(), AdminError> {
    match node.control.global(command).await {
        // It has ended or has another executor, or its table has changed.
        Ok(Err(Refusal::StaleOperation | Refusal::StaleVersion { .. })) => {
            Err(unavailable("the operation changed during the command; repeat it"))
        }
        result => refused(result).map(drop),
    }
}

async fn delete_index(node: &Node, table: &str, index: String) -> Result<(), AdminError> {
    let settings =
        TableSettings { indexes: vec![IndexChange::Delete(index)], ..TableSettings::default() };
    match Backend::update_table(node, table, settings).await {
        Ok(_) => Ok(()),
        Err(ChangeError::Backend(error)) => Err(unavailable(error)),
        Err(error) => Err(AdminError::Refused(format!("cannot delete the index yet: {error}"))),
    }
}
