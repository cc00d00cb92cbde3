//! Executes the procedures that restore tables and compare them with their sources: the jobs of operators, and the
//! restore tests of backup plans.
//!
//! # Invariants
//!
//! - A procedure derives each step from the region's state, so the next leader can continue it.
//! - A transient error fails a procedure only after no step has succeeded for its `RETRY_TIMEOUT`.
//!
//! Tested by `cluster_tests/backup/restore_jobs.rs` and `cluster_tests/backup/plans.rs`.

use crate::restore::error::RestoreError;
use crate::restore::restores::Restores;
use crate::restore::sources::Found;
use crate::restore::tables::Requester;
use async_trait::async_trait;
use meridian_admin::backend::RestoreKind;
use meridian_admin::types::Comparison;
use meridian_control::region::TableRecord;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) enum Step {
    Create {
        source: Found,
        name: String,
        at_ms: Option<u64>,
        kind: RestoreKind,
        requester: Requester,
    },
    /// A table is being filled or deleted, or nothing is due.
    Wait,
    /// Compares one partition of `reference` with a restored table, and optionally with the live table.
    Compare {
        table: Arc<TableRecord>,
        reference: Found,
        with_live: bool,
        position: usize,
    },
    Finish,
    Drop(Arc<TableRecord>),
}

/// Chooses the steps, and records their results.
#[async_trait]
pub(crate) trait Procedure: Send {
    const RETRY_TIMEOUT: Duration;

    async fn next_step(&mut self) -> Result<Step, RestoreError>;

    /// Records the comparison of one of `partitions`.
    async fn compared(&mut self, result: Comparison, partitions: usize)
    -> Result<(), RestoreError>;

    async fn finish(&mut self) -> Result<(), RestoreError>;

    /// Records that the last step has failed permanently. Returns false if the step must be retried instead.
    async fn fail(&mut self, error: &RestoreError) -> Result<bool, RestoreError>;
}

pub(crate) struct Driver<P> {
    node: Arc<Restores>,
    term: u64,
    procedure: P,
    failing_since: Option<rt::Instant>,
}

impl<P: Procedure> Driver<P> {
    pub fn new(node: Arc<Restores>, term: u64, procedure: P) -> Self {
        Driver { node, term, procedure, failing_since: None }
    }

    /// Takes one step, and returns whether the next one is due at once. After an error, the caller backs off.
    pub async fn advance(&mut self) -> Result<bool, RestoreError> {
        let result = match self.execute().await {
            Ok(is_due) => is_due,
            Err(error) => {
                let failing_for = self.failing_since.get_or_insert_with(rt::now).elapsed();
                let is_retried = error.is_transient() && failing_for < P::RETRY_TIMEOUT;
                if is_retried || !self.procedure.fail(&error).await? {
                    return Err(error);
                }
                false
            }
        };
        self.failing_since = None;
        Ok(result)
    }

    async fn execute(&mut self) -> Result<bool, RestoreError> {
        let node = &self.node;
        match self.procedure.next_step().await? {
            Step::Create { source, name, at_ms, kind, requester } => {
                node.restore_found(source, &name, at_ms, kind, requester).await?;
            }
            Step::Wait => return Ok(false),
            Step::Compare { table, reference, with_live, position } => {
                let (result, partitions) =
                    node.compare_at(table, (&reference, with_live), position).await?;
                self.procedure.compared(result, partitions).await?;
            }
            Step::Finish => {
                self.procedure.finish().await?;
                return Ok(false);
            }
            Step::Drop(table) => {
                node.propose_in_term(self.term, &node.drop_command(&table)).await?
            }
        }
        Ok(true)
    }
}
