//! Sends the writes of imports and bulk puts with a fencing token, and raises the fence that refuses earlier tokens.
//!
//! # Invariants
//!
//! - The fence is raised in this region, and wherever this region forwards writes now. The epoch of a write region or of a
//!   handover refuses a delayed write to any earlier destination, because a job's write is never routed twice.
//!
//! Tested by `cluster_tests/backup/job_fences.rs` of `meridian-node`, and by the simulation's `job-writes`.

use super::{Items, run_on_replica};
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::partitions::hosting::HostedPartition;
use crate::refused::{ItemError, Refused};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_base::{JobToken, TableId, boxed};
use meridian_model::KeyRange;
use meridian_routing::fencing::Tokens;

/// Partitions that are fenced at a time. Each may have to be woken.
const PARALLEL_PARTITIONS_MAX: usize = 16;

impl Items {
    /// One attempt of a job's write.
    #[boxed]
    pub async fn write_for_job(
        &self,
        table: TableId,
        request: &ItemRequest,
        token: Option<JobToken>,
    ) -> Result<ItemResponse, ItemError> {
        let tokens = token.map(|token| Tokens::default().with_job(token));
        self.attempt_routed(table, request, tokens.as_ref()).await
    }

    /// Returns once no write with a lower token can take effect in a table.
    #[boxed]
    pub async fn fence_jobs(&self, table: TableId, fence: JobToken) -> Result<(), ItemError> {
        let catalog = self.catalog();
        let ranges: Vec<_> = catalog.partitions_of(table).map(|it| it.range.clone()).collect();
        let record = catalog.table_by_id(table).ok_or(ItemError::NoTable)?;
        let writer = record.write_region().and_then(|it| it.region.as_deref());
        let is_routed = writer.is_some_and(|region| region != catalog.region_name());
        let fenced = stream::iter(ranges).map(|range| async move {
            self.fence_range(table, fence, &range, false).await?;
            if is_routed { self.fence_range(table, fence, &range, true).await } else { Ok(()) }
        });
        fenced.buffer_unordered(PARALLEL_PARTITIONS_MAX).boxed().try_collect().await
    }

    /// Fences every partition of a range. The range may have been split, and other regions divide it differently.
    async fn fence_range(
        &self,
        table: TableId,
        fence: JobToken,
        range: &KeyRange,
        is_routed: bool,
    ) -> Result<(), ItemError> {
        let mut next = Some(range.start.clone());
        while let Some(key) = next.filter(|key| range.contains(key)) {
            let request = ItemRequest::FenceJobs(fence, key.clone());
            let response = match is_routed {
                true => self.attempt_routed(table, &request, None).await?,
                false => self.send_by_key(table, &key, &request).await?,
            };
            let ItemResponse::JobsFenced(end) = response else {
                return Err(response.unexpected_response_error());
            };
            next = end;
        }
        Ok(())
    }

    /// A frozen partition may have forwarded a write that is still in flight, so it forwards the fence too.
    pub(super) async fn fence_jobs_here(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
    ) -> Result<ItemResponse, Refused> {
        let own = run_on_replica(hosted, request, None).await?;
        let Some(freeze) = hosted.replica.marks().freeze else { return Ok(own) };
        match (self.forward(hosted, freeze, request, None).await?, &hosted.spec.range.end) {
            (ItemResponse::JobsFenced(Some(remote_end)), local_end)
                if local_end.as_ref().is_none_or(|local_end| remote_end < *local_end) =>
            {
                Ok(ItemResponse::JobsFenced(Some(remote_end)))
            }
            _ => Ok(own),
        }
    }
}
