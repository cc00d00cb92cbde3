//! A running bulk put, and the conditions under which it may continue.

use crate::archive::Archive;
use crate::jobs::JobError;
use crate::jobs::steps::StepCounter;
use async_trait::async_trait;
use meridian_api::BulkAccess;
use meridian_api::import_export::bulk_puts::CANCELLED;
use meridian_control::region::{
    BulkCaller, BulkCommand, BulkRecord, BulkRequest, Command, RegionState, TableRecord,
};
use meridian_control::shared::Shared;
use std::sync::Arc;

/// Checks the caller of a bulk put against the current access keys and policies.
#[async_trait]
pub trait Authorizer: Send + Sync {
    async fn authorize(
        &self,
        request: &BulkRequest,
        caller: &BulkCaller,
        access: BulkAccess,
    ) -> Result<(), JobError>;
}

pub struct Operation {
    pub archive: Arc<Archive>,
    pub authorizer: Arc<dyn Authorizer>,
    /// The term in which this node leads the region group.
    pub term: u64,
    /// The state in which this node found the operation.
    pub record: Shared<BulkRecord>,
    pub steps: StepCounter,
}

impl Operation {
    /// Returns the table if the operation may continue to write to it.
    pub(super) async fn check_may_continue(&self) -> Result<Arc<TableRecord>, JobError> {
        let table = self.target_table(&self.archive.node.control.region_state())?;
        self.authorize(BulkAccess::Load).await?;
        Ok(table)
    }

    pub(super) async fn authorize(&self, access: BulkAccess) -> Result<(), JobError> {
        let term = self.archive.node.region_term();
        if term != Some(self.term) {
            return Err(JobError::transient("this node no longer leads the region group"));
        }
        let Some(caller) = &self.record.caller else { return Ok(()) };
        self.authorizer.authorize(&self.record.request, caller, access).await
    }

    fn target_table(&self, state: &RegionState) -> Result<Arc<TableRecord>, JobError> {
        let record = state.bulk_puts().get(&self.record.id);
        if record.is_some_and(|record| record.is_cancelled) {
            return Err(JobError::failed(CANCELLED.0, CANCELLED.1));
        }
        if let Some(failure) = record.and_then(|record| record.failure.clone()) {
            return Err(JobError::Failed(failure));
        }
        let table = state.tables().get(&self.record.request.table_name);
        let table = table.filter(|table| table.id == self.record.table && table.serves());
        table.map(Shared::arc).ok_or_else(|| {
            JobError::failed("TableNotFound", "The table was deleted during the operation")
        })
    }

    /// Drops `work` if the operation is cancelled or aborted, or its table is deleted.
    pub(super) async fn interruptible<T>(
        &self,
        work: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        self.archive.interruptible(|state| self.target_table(state), work).await
    }

    /// Does not return if another node has taken over.
    pub(super) async fn commit(&self, command: BulkCommand) {
        self.archive.commit_job_command(self.term, &Command::BulkPut(command)).await;
    }
}
