//! DynamoDB Streams: reads of the changes that [`crate::stream_retention`] retains.
//!
//! Tested by `cluster_tests/tables/streams.rs`.

use bytes::Bytes;
use meridian_api::backend::BackendError;
use meridian_api::streams::{StreamChange, StreamPage, StreamRead};
use meridian_base::limits::is_long_work;
use meridian_base::{PartitionId, TableId};
use meridian_partition::ChangeRecord;
use meridian_partition::record::item_of;
use meridian_raft::rt;
use meridian_replica::context::NodeContext;
use meridian_replica::errors::item_error;
use meridian_replica::messages::items::{ItemAnswer, ItemRequest};

/// Reads a partition's changes for a stream.
pub async fn page(
    node: &NodeContext,
    table: TableId,
    partition: PartitionId,
    read: StreamRead,
) -> Result<StreamPage, BackendError> {
    let request = ItemRequest::Changes(read.after, read.limit);
    let answer = node.items.at_partition(table, partition, &request).await;
    let ItemAnswer::Changes(answer) = answer.map_err(item_error)? else {
        return Err(BackendError::Internal);
    };
    let item = |image: Option<&Bytes>| {
        image.map(|image| item_of(image)).transpose().map_err(|_| BackendError::Internal)
    };
    let change = |record: &ChangeRecord| {
        Ok(StreamChange {
            position: record.position,
            commit_ms: record.commit_ms,
            cause: record.cause,
            old: item(record.old.as_ref())?,
            new: item(record.new.as_ref())?,
        })
    };
    let images = answer.records.iter().flat_map(|record| record.old.iter().chain(&record.new));
    let bytes = images.map(Bytes::len).sum();
    let decode = || answer.records.iter().map(change).collect::<Result<_, BackendError>>();
    let is_long = is_long_work(answer.records.len(), bytes);
    let changes = if is_long { rt::long_work::run(decode).await } else { decode() }?;
    Ok(StreamPage { kept_after: answer.kept_after, end: answer.end, changes, bytes })
}
