//! Begins, ends and awaits the recorded operations on regions.

use crate::context::Replication;
use crate::executions::Execution;
use meridian_admin::backend::AdminError;
use meridian_control::global::operations::{Executor, Operation, OperationCommand, Outcome, Work};
use meridian_control::global::{Command, GlobalState};
use meridian_replica::errors::unavailable_error;
use meridian_runtime as rt;
use std::time::Duration;

/// Interval between checks that a waiting node still learns the global group's decisions.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
/// The number of consecutive failed checks after which the node stops waiting.
const UNCONFIRMED_MAX: u32 = 4;

/// The operation that an execution is responsible for, unless it has ended or was taken over.
pub fn operation_executed_by(global: &GlobalState, executor: Executor) -> Option<&Operation> {
    global.operations().iter().find(|it| it.executor == executor && it.is_running())
}

/// Transfers an operation to an execution, and optionally changes its work.
pub fn take_over(operation: &Operation, to: &Execution, work: Option<Work>) -> Command {
    Command::Operation(OperationCommand::Update { from: operation.executor, to: to.executor, work })
}

impl Replication {
    pub fn start_execution(&self) -> Execution {
        self.regions.executions.start(self.node.id())
    }

    pub fn begin_command(&self, execution: &Execution, region: &str, work: Work) -> Command {
        let region = region.to_owned();
        let executor = execution.executor;
        let at_ms = self.node.options.clock.now_ms();
        Command::Operation(OperationCommand::Begin { region, work, executor, at_ms })
    }

    pub fn end_command(&self, executor: Executor, outcome: Outcome) -> Command {
        Command::Operation(OperationCommand::End {
            executor,
            outcome,
            at_ms: self.node.options.clock.now_ms(),
        })
    }

    /// Records the outcome of an execution. If that fails, the operation is resumed.
    pub async fn end_operation(&self, execution: &Execution, outcome: Outcome) {
        if operation_executed_by(&self.node.control.global_state(), execution.executor).is_some() {
            let _ = self.node.control.global(&self.end_command(execution.executor, outcome)).await;
        }
    }

    /// The operation that an execution is responsible for now.
    pub(crate) fn operation_of(&self, execution: &Execution) -> Option<Operation> {
        operation_executed_by(&self.node.control.global_state(), execution.executor).cloned()
    }

    /// Waits for an operation whose execution here has failed, if another executor has taken it over or it has been
    /// completed nevertheless. Otherwise returns the failure.
    pub(crate) async fn await_successor(
        &self,
        begun: Option<Operation>,
        failure: AdminError,
    ) -> Result<Operation, AdminError> {
        let global = self.node.control.global_state();
        let continues = |begun: &Operation| {
            let current = global.operation(&begun.region, begun.work.kind());
            current.is_some_and(|it| {
                it.id == begun.id && (it.executor != begun.executor || it.is_completed())
            })
        };
        self.await_completion(&begun.filter(continues).ok_or(failure)?).await
    }

    /// Waits for an operation that is executed elsewhere, and returns its record if it completes.
    pub(crate) async fn await_completion(
        &self,
        operation: &Operation,
    ) -> Result<Operation, AdminError> {
        let mut states = self.node.control.watch_global();
        let mut unconfirmed = 0;
        while unconfirmed < UNCONFIRMED_MAX {
            let current = states
                .borrow_and_update()
                .operation(&operation.region, operation.work.kind())
                .cloned();
            let Some(current) = current.filter(|it| it.id == operation.id) else { break };
            match &current.ended {
                Some((_, Outcome::Completed)) => return Ok(current),
                Some((_, Outcome::Failed(reason))) => return Err(unavailable_error(reason)),
                Some((_, Outcome::Cancelled)) => {
                    return Err(AdminError::Refused("the operation was cancelled".into()));
                }
                None => {}
            }
            if !matches!(rt::timeout(CONFIRM_INTERVAL, states.changed()).await, Ok(Ok(()))) {
                unconfirmed = if self.confirm_global().await { 0 } else { unconfirmed + 1 };
            }
        }
        Err(unavailable_error(format!(
            "node {} does not know the outcome of the operation: see `meridian admin operations`",
            self.node.id()
        )))
    }
}
