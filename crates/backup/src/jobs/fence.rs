//! Keeps a deposed leader's import or bulk put from writing after its successor's.
//!
//! # Invariants
//!
//! - Tokens increase with the term of the region group, and within a term from one job on a table to the next.
//! - Before a job records its end, it makes the partitions reject its token, so that none of its delayed writes can
//!   overwrite a client's later write.

use crate::archive::Archive;
use meridian_base::{JobToken, TableId};
use meridian_replica::refused::ItemError;
use meridian_runtime as rt;
use std::time::Duration;

/// The low bits of a token's rank, which hold a log index of the region group. The term is above them.
const INDEX_BITS: u32 = 40;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Archive {
    /// The token of a job that begins or resumes now. There is none until the region has its id.
    pub(crate) fn job_token(&self, term: u64) -> Option<JobToken> {
        let state = self.node.control.region_state();
        let region = state.region()?;
        Some(JobToken::new(region, term << INDEX_BITS | state.applied().0))
    }

    /// Returns once a table rejects all job tokens below `fence`, or has been deleted.
    pub(crate) async fn fence_jobs(&self, table: TableId, fence: Option<JobToken>) {
        let Some(fence) = fence else { return };
        loop {
            match self.node.items.fence_jobs(table, fence).await {
                Ok(()) | Err(ItemError::NoTable) => return,
                Err(error) => {
                    tracing::debug!(table = table.0, %error, "cannot fence a job; retrying")
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Makes the table reject every further write of a job that is about to end in `term`.
    pub(crate) async fn fence_ending_job(&self, table: TableId, term: u64) {
        self.fence_jobs(table, self.job_token(term).map(JobToken::next)).await;
    }
}
