//! DescribeStream.
//!
//! Tested by `streams.txt`.

use futures_util::future::join_all;
use meridian_base::{PartitionId, Position};
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::invalid_parameter;
use crate::request::context::RequestContext;
use crate::streams::{Stream, no_shard, sequence_number};
use crate::tables::describe::{key_schema, view_name};

/// Most shards of a page (AWS: DescribeStream).
const PAGE_MAX: usize = 100;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let arn = fields.take_text("StreamArn").unwrap_or_default();
    let limit = fields.take_number("Limit").and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    let after = fields.take_text("ExclusiveStartShardId");
    let children_of = fields
        .take_fields("ShardFilter")
        .map(|mut filter| (filter.take_text("Type"), filter.take_text("ShardId")));
    let parent = |stream: &Stream| stream.named(children_of.as_ref()?.1.as_ref()?);
    let stream = Stream::find_for_shard(backend, context, &arn, parent).await?;
    let mut shards = stream.shards();
    match children_of {
        None => {}
        Some((Some(_), Some(parent))) => {
            let parent = stream.partition(&parent).ok_or_else(|| no_shard(&parent, &arn))?;
            let children = stream.table.splits.get(&parent).map(|split| split.children);
            shards.retain(|shard| children.is_some_and(|both| both.contains(shard)));
        }
        Some(_) => {
            return Err(invalid_parameter("ShardFilter needs both Type and ShardId"));
        }
    }
    if let Some(after) = after {
        // No shard follows one of another stream. One of this stream may have expired since the last page.
        let after = stream.named(&after);
        shards.retain(|shard| after.is_some_and(|after| *shard > after));
    }
    let more = shards.len() > limit;
    shards.truncate(limit);
    let mut out = Vec::new();
    let mut answer = Object::open(&mut out);
    let mut shown = Object::open(answer.key("StreamDescription"));
    shown.seconds("CreationRequestDateTime", stream.record.on_ms);
    key_schema(&mut shown, &(&stream.table.definition.key).into());
    if let Some(last) = shards.last().filter(|_| more) {
        shown.text("LastEvaluatedShardId", &stream.shard_id(*last));
    }
    let mut list = Array::open(shown.key("Shards"));
    let ends = async |partition: &PartitionId| match stream.record.off_ms {
        // Where it cannot be read, the end is above every change.
        Some(_) => Some(stream.last(backend, *partition).await.unwrap_or(Position(u64::MAX))),
        None => stream.closed_at(*partition),
    };
    let ends = join_all(shards.iter().map(ends)).await;
    for (partition, end) in shards.into_iter().zip(ends) {
        let (mut one, start) = (Object::open(list.element()), stream.start(partition));
        if let Some(parent) = stream.parent(partition) {
            one.text("ParentShardId", &stream.shard_id(parent));
        }
        let mut range = Object::open(one.key("SequenceNumberRange"));
        if let Some(end) = end {
            range.text("EndingSequenceNumber", &sequence_number(partition, end.max(start)));
        }
        range.text("StartingSequenceNumber", &sequence_number(partition, start));
        range.close();
        one.text("ShardId", &stream.shard_id(partition));
        one.close();
    }
    list.close();
    shown.text("StreamArn", &arn).text("StreamLabel", &stream.record.label());
    let on = stream.record.off_ms.is_none();
    let status = match (on, stream.table.streamless.is_empty()) {
        (true, true) => "ENABLED",
        (true, false) => "ENABLING",
        (false, _) => "DISABLED",
    };
    shown.text("StreamStatus", status).text("StreamViewType", view_name(stream.record.view));
    shown.text("TableName", &stream.table.name);
    shown.close();
    answer.close();
    Ok(out)
}
