//! Runs a bulk put: writes the rows of a bucket's objects to an existing table.
//!
//! The input is processed in batches. After each batch, the loader uploads its reports and then commits a checkpoint
//! to the region group. Every attempt starts at the last checkpoint.
//!
//! # Invariants
//!
//! - A checkpoint holds a position together with the counts and report files before it, so every row is counted once.
//! - At most one batch is written beyond the checkpoint. Its boundaries depend only on the input, so a repeated batch
//!   replaces its own report files.
//! - No item is written before the input is listed and the output bucket has accepted an object.
//!
//! Tested by `cluster_tests/backup/bulk_puts`.

mod input;
mod loader;
mod operation;
mod output;
mod writer;

pub use operation::{Authorizer, Operation};

use crate::archive::Archive;
use crate::jobs::{Attempts, JobError};
use loader::Loader;
use meridian_api::backend::{BackendError, ChangeError};
use meridian_base::boxed;
use meridian_control::region::{BulkCaller, BulkCommand, BulkRecord, BulkRequest, Command};
use meridian_runtime as rt;
use std::time::Duration;

/// How long an operation that has stopped early tries to write its remaining output.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn run(operation: Operation) {
    let id = operation.record.id;
    let mut attempts = Attempts::new(id);
    let mut loader = Loader::new(&operation);
    let failure = loop {
        let processed_before = loader.checkpoint.processed_items;
        let job_error = match loader.load().await {
            Ok(failure) => break failure,
            Err(job_error) => job_error,
        };
        if loader.checkpoint.processed_items > processed_before {
            attempts = Attempts::new(id);
        }
        let failure = match job_error {
            JobError::Failed(failure) => Some(failure),
            again @ JobError::Transient(_) => attempts.back_off_or_fail(again).await,
        };
        if failure.is_some() {
            let written = rt::timeout(LAST_OUTPUT_TIMEOUT, loader.finish_output()).await;
            if let Err(error) = written.unwrap_or_else(|_| Err(JobError::transient("timed out"))) {
                tracing::warn!(%id, %error, "cannot write the output of a bulk put");
            }
            break failure;
        }
    };
    operation.archive.fence_ending_job(operation.record.table, operation.term).await;
    tracing::info!(%id, items = loader.progress.processed_items, ?failure, "a bulk put has ended");
    loader.progress.uncounted_items_max = loader.uncounted_items_max();
    let at_ms = operation.archive.node.options.clock.now_ms();
    let progress = Box::new(loader.progress);
    operation.commit(BulkCommand::End { id, at_ms, progress, failure }).await;
}

impl Archive {
    /// Starts a bulk put, or finds the one that its token started.
    #[boxed]
    pub async fn start_bulk_put(
        &self,
        request: BulkRequest,
        caller: Option<BulkCaller>,
    ) -> Result<BulkRecord, ChangeError> {
        let new = self.new_job_id();
        let start = BulkCommand::Start { id: new, request: Box::new(request), caller };
        let id = self.begin_job(&Command::BulkPut(start)).await?;
        let state = self.node.control.region_state();
        let record = BulkRecord::clone(state.bulk_puts().get(&id).ok_or(BackendError::Internal)?);
        // A new operation is described in its initial state, although it may have ended already.
        Ok(if id == new {
            BulkRecord::new(id, record.table, record.request, record.caller)
        } else {
            record
        })
    }
}
