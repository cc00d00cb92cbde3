//! DescribeStream.
//!
//! Tested by `streams.txt`.

use futures_util::future::join_all;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::invalid_parameter;
use crate::request::context::RequestContext;
use crate::streams::{Shard, Stream, no_shard, parse_shard_id};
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
    let parent = children_of.as_ref().and_then(|(_, id)| Some(parse_shard_id(id.as_ref()?)?.1));
    let stream = Stream::find_for_shard(backend, context, &arn, parent).await?;
    let now_ms = backend.now_ms();
    let mut shards = stream.shards(now_ms);
    match children_of {
        None => {}
        Some((Some(_), Some(parent))) => {
            let parent =
                stream.find_shard(&parent, now_ms).ok_or_else(|| no_shard(&parent, &arn))?;
            let children = stream.children(parent, now_ms);
            shards.retain(|shard| children.contains(shard));
        }
        Some(_) => {
            return Err(invalid_parameter("ShardFilter needs both Type and ShardId"));
        }
    }
    if let Some(after) = after {
        // No shard follows one of an earlier stream. One of this stream may have expired since the last page.
        let after = parse_shard_id(&after).filter(|(ms, _)| *ms >= stream.record.on_ms);
        shards.retain(|shard| {
            after.is_some_and(|after| (stream.created_ms(*shard), shard.partition) > after)
        });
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
    let ends = async |shard: &Shard| match stream.record.off_ms {
        _ if stream.has_rolled_over(*shard, now_ms) => Some(Shard::POSITION_MAX),
        // Where it cannot be read, the end is above every change.
        Some(_) => Some(stream.last(backend, shard.partition).await.unwrap_or(Shard::POSITION_MAX)),
        None => stream.closed_at(shard.partition),
    };
    let ends = join_all(shards.iter().map(ends)).await;
    for (shard, end) in shards.into_iter().zip(ends) {
        let (mut one, start) = (Object::open(list.element()), stream.start(shard));
        if let Some(parent) = stream.parent(shard, now_ms) {
            one.text("ParentShardId", &stream.shard_id(parent));
        }
        let mut range = Object::open(one.key("SequenceNumberRange"));
        if let Some(end) = end {
            range.text("EndingSequenceNumber", &shard.sequence_number(end.max(start)));
        }
        range.text("StartingSequenceNumber", &shard.sequence_number(start));
        range.close();
        one.text("ShardId", &stream.shard_id(shard));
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
