//! Executes the procedures that restore tables and compare them with their sources: the jobs of operators, and the
//! restore tests of backup plans.
//!
//! # Invariants
//!
//! - A procedure derives each step from the region's state, so the next leader can continue it.
//! - A transient error fails a procedure only after no step has succeeded for its `RETRY_TIMEOUT`.
//! - An outage of an object store never fails a procedure that has a deadline.
//!
//! Tested below, and by `cluster_tests/backup/restore_jobs.rs` and `cluster_tests/backup/plans.rs`.

use crate::restore::error::RestoreError;
use crate::restore::restores::Restores;
use crate::restore::sources::ResolvedSource;
use crate::restore::tables::{Requester, drop_command};
use async_trait::async_trait;
use meridian_admin::backend::RestoreKind;
use meridian_admin::types::Comparison;
use meridian_control::region::TableRecord;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) enum Step {
    Create {
        source: ResolvedSource,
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
        reference: ResolvedSource,
        with_live: bool,
        part_index: usize,
    },
    Finish,
    Drop(Arc<TableRecord>),
}

/// Chooses the steps, and records their results.
#[async_trait]
pub(crate) trait Procedure: Send {
    const RETRY_TIMEOUT: Duration;

    /// Whether the deadline of operations ends it when it makes no progress.
    fn has_deadline(&self) -> bool {
        false
    }

    async fn next_step(&mut self) -> Result<Step, RestoreError>;

    /// Records the comparison of one of `partitions`.
    async fn record_comparison(
        &mut self,
        result: Comparison,
        partitions: usize,
    ) -> Result<(), RestoreError>;

    async fn finish(&mut self) -> Result<(), RestoreError>;

    /// Records that the last step has failed permanently. Returns false if the step must be retried instead.
    async fn fail(&mut self, error: &RestoreError) -> Result<bool, RestoreError>;
}

/// The errors since the last step that succeeded.
#[derive(Default)]
struct Retries {
    failing_since: Option<rt::Instant>,
}

impl Retries {
    fn allow(&mut self, error: &RestoreError, timeout: Duration, has_deadline: bool) -> bool {
        if has_deadline && error.is_store_outage() {
            self.failing_since = None;
            return true;
        }
        let failing_for = self.failing_since.get_or_insert_with(rt::now).elapsed();
        error.is_transient() && failing_for < timeout
    }
}

pub(crate) struct Driver<P> {
    restores: Arc<Restores>,
    term: u64,
    procedure: P,
    retries: Retries,
}

impl<P: Procedure> Driver<P> {
    pub fn new(restores: Arc<Restores>, term: u64, procedure: P) -> Self {
        Driver { restores, term, procedure, retries: Retries::default() }
    }

    /// Takes one step, and returns whether the next one is due immediately. After an error, the caller backs off.
    pub async fn advance(&mut self) -> Result<bool, RestoreError> {
        let result = match self.execute().await {
            Ok(is_due) => is_due,
            Err(error) => {
                let has_deadline = self.procedure.has_deadline();
                let is_retried = self.retries.allow(&error, P::RETRY_TIMEOUT, has_deadline);
                if is_retried || !self.procedure.fail(&error).await? {
                    return Err(error);
                }
                false
            }
        };
        self.retries = Retries::default();
        Ok(result)
    }

    async fn execute(&mut self) -> Result<bool, RestoreError> {
        let restores = &self.restores;
        match self.procedure.next_step().await? {
            Step::Create { source, name, at_ms, kind, requester } => {
                restores.restore_from_source(source, &name, at_ms, kind, requester).await?;
            }
            Step::Wait => return Ok(false),
            Step::Compare { table, reference, with_live, part_index } => {
                let (result, partitions) =
                    restores.compare_at(table, &reference, with_live, part_index).await?;
                self.procedure.record_comparison(result, partitions).await?;
            }
            Step::Finish => {
                self.procedure.finish().await?;
                return Ok(false);
            }
            Step::Drop(table) => {
                restores.archive.node.propose_in_term(self.term, &drop_command(&table)).await?
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::ObjectError;
    use crate::restore::error::unavailable_error;
    use object_store::Error;

    const TIMEOUT: Duration = Duration::from_secs(120);

    fn of_store(text: &'static str) -> RestoreError {
        ObjectError::Store(Error::Generic { store: "S3", source: text.into() }).into()
    }

    async fn outlasts_timeout(error: RestoreError, has_deadline: bool) -> bool {
        let mut retries = Retries::default();
        assert!(retries.allow(&error, TIMEOUT, has_deadline));
        rt::sleep(TIMEOUT).await;
        retries.allow(&error, TIMEOUT, has_deadline)
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_outage_of_the_store_is_left_to_the_deadline() {
        for has_deadline in [false, true] {
            for outage in [of_store("503 Slow Down"), ObjectError::Unresponsive.into()] {
                assert_eq!(outlasts_timeout(outage, has_deadline).await, has_deadline);
            }
        }
        let denied = Error::PermissionDenied { path: "p".to_owned(), source: "403".into() };
        let denied = ObjectError::Store(denied).into();
        for other in [denied, of_store("InvalidObjectState"), unavailable_error("no leader")] {
            assert!(!outlasts_timeout(other, true).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_does_not_count_towards_the_timeout_of_other_errors() {
        let mut retries = Retries::default();
        for error in
            [unavailable_error("no leader"), of_store("503"), unavailable_error("no leader")]
        {
            assert!(retries.allow(&error, TIMEOUT, true));
            rt::sleep(TIMEOUT).await;
        }
    }
}
