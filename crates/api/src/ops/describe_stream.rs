//! DescribeStream.
//!
//! Tested by `streams.txt`.

use futures_util::future::join_all;
use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::invalid_parameter_error;
use crate::request::context::RequestContext;
use crate::streams::{Shard, Stream, no_such_shard_error, parse_shard_id};
use crate::tables::describe::{view_name, write_key_schema};

/// The maximum number of shards in a response (AWS: DescribeStream).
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
            let parent = stream
                .find_shard(&parent, now_ms)
                .ok_or_else(|| no_such_shard_error(&parent, &arn))?;
            let children = stream.children(parent, now_ms);
            shards.retain(|shard| children.contains(shard));
        }
        Some(_) => {
            return Err(invalid_parameter_error("ShardFilter needs both Type and ShardId"));
        }
    }
    if let Some(after) = after {
        // A shard id from an earlier stream yields an empty page. A shard of this stream need not exist, because it may
        // have expired since the last page.
        let after = parse_shard_id(&after).filter(|(ms, _)| *ms >= stream.record.on_ms);
        shards.retain(|shard| {
            after.is_some_and(|after| (stream.created_ms(*shard), shard.partition) > after)
        });
    }
    let more = shards.len() > limit;
    shards.truncate(limit);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    let mut json = Object::open(response.key("StreamDescription"));
    json.seconds("CreationRequestDateTime", stream.record.on_ms);
    write_key_schema(&mut json, &(&stream.table.definition.key).into());
    if let Some(last) = shards.last().filter(|_| more) {
        json.text("LastEvaluatedShardId", &stream.shard_id(*last));
    }
    let mut list = Array::open(json.key("Shards"));
    let ends = async |shard: &Shard| match stream.record.off_ms {
        _ if stream.has_rolled_over(*shard, now_ms) => Some(Shard::POSITION_MAX),
        // If the last position cannot be read, use a position above every change.
        Some(_) => Some(stream.last(backend, shard.partition).await.unwrap_or(Shard::POSITION_MAX)),
        None => stream.closed_at(shard.partition),
    };
    let ends = join_all(shards.iter().map(ends)).await;
    for (shard, end) in shards.into_iter().zip(ends) {
        let mut entry = Object::open(list.element());
        let start = stream.start(shard);
        if let Some(parent) = stream.parent(shard, now_ms) {
            entry.text("ParentShardId", &stream.shard_id(parent));
        }
        let mut range = Object::open(entry.key("SequenceNumberRange"));
        if let Some(end) = end {
            range.text("EndingSequenceNumber", &shard.sequence_number(end.max(start)));
        }
        range.text("StartingSequenceNumber", &shard.sequence_number(start));
        range.close();
        entry.text("ShardId", &stream.shard_id(shard));
        entry.close();
    }
    list.close();
    json.text("StreamArn", &arn).text("StreamLabel", &stream.record.label());
    let on = stream.record.off_ms.is_none();
    let status = match (on, stream.table.streamless.is_empty()) {
        (true, true) => "ENABLED",
        (true, false) => "ENABLING",
        (false, _) => "DISABLED",
    };
    json.text("StreamStatus", status).text("StreamViewType", view_name(stream.record.view));
    json.text("TableName", &stream.table.name);
    json.close();
    response.close();
    Ok(out)
}
