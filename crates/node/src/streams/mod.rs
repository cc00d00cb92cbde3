//! DynamoDB Streams: reads of the changes that [`crate::streams::retention`] retains.
//!
//! Tested by `cluster_tests/tables/streams.rs`.

pub mod retention;

use async_trait::async_trait;
use bytes::Bytes;
use meridian_api::backend::BackendError;
use meridian_api::streams::{StreamChange, StreamPage, StreamRead};
use meridian_base::limits::is_long_work;
use meridian_base::{PartitionId, Position, TableId};
use meridian_control::region::{Command, Rollover};
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::messages::items::{ItemRequest, ItemResponse};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The lifetime of a shard, which is about the same as in DynamoDB.
const SHARD_INTERVAL_MS: u64 = 4 * 3600 * 1000;

/// Repeats [`enable_rollover`] until it has succeeded.
pub(crate) struct EnableRollover {
    node: Arc<NodeContext>,
}

impl EnableRollover {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        EnableRollover { node }
    }
}

#[async_trait]
impl RegionTask for EnableRollover {
    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        enable_rollover(&self.node).await;
        Ok((!self.node.control.region_state().has_shard_rollover())
            .then_some(Duration::from_secs(1)))
    }
}

/// Enables shard rollover in the region. The region's leader calls this every
/// second. A request that enables a stream also calls it, so that it need not wait for the leader.
pub async fn enable_rollover(node: &NodeContext) {
    if node.control.region_state().has_shard_rollover()
        || !node.control.global_state().is_supported()
        || node.clock.is_wrong()
    {
        return;
    }
    let interval_ms = rt::knobs().shard_interval_ms.unwrap_or(SHARD_INTERVAL_MS);
    let rollover = Rollover { from_ms: node.options.clock.now_ms(), interval_ms };
    match node.propose_to_region(&Command::RollShards(rollover)).await {
        Ok(()) => {
            tracing::info!(event = "shard_rollover_enabled", "stream shards roll over from now on")
        }
        Err(error) => tracing::debug!(%error, "the rollover of shards is not enabled yet"),
    }
}

pub async fn close_shard(
    node: &NodeContext,
    table: TableId,
    partition: PartitionId,
    end_ms: u64,
) -> Result<Option<Position>, BackendError> {
    match node
        .items
        .send_to_partition(table, partition, &ItemRequest::CloseShard(end_ms))
        .await
        .map_err(item_error)?
    {
        ItemResponse::ShardClosed(last) => Ok(last),
        other => Err(item_error(other.unexpected_response_error())),
    }
}

/// Reads a partition's changes for a stream.
pub async fn page(
    node: &NodeContext,
    table: TableId,
    partition: PartitionId,
    read: StreamRead,
) -> Result<StreamPage, BackendError> {
    let request = ItemRequest::Changes(read.after, read.limit);
    let response = node.items.send_to_partition(table, partition, &request).await;
    let ItemResponse::Changes(response) = response.map_err(item_error)? else {
        return Err(BackendError::Internal);
    };
    let images = response.records.iter().flat_map(|record| record.old.iter().chain(&record.new));
    let bytes = images.map(Bytes::len).sum();
    let decode = || {
        response
            .records
            .iter()
            .map(StreamChange::decode)
            .collect::<Option<_>>()
            .ok_or(BackendError::Internal)
    };
    let is_long = is_long_work(response.records.len(), bytes);
    let changes = if is_long { rt::long_work::run(decode).await } else { decode() }?;
    Ok(StreamPage { kept_after: response.kept_after, end: response.end, changes, bytes })
}
