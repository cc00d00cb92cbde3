//! GetShardIterator.
//!
//! Tested by `streams.txt`.

use meridian_base::Position;
use meridian_wire::json::Object;
use meridian_wire::{ApiError, Fields, Node};

use crate::backend::Backend;
use crate::errors::{backend_error, invalid_parameter_error, validation_error};
use crate::request::context::RequestContext;
use crate::streams::{
    Shard, ShardIterator, Stream, no_such_shard_error, parse_shard_id, trimmed_data_error,
};

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let now_ms = backend.now_ms();
    let arn = fields.take_text("StreamArn").unwrap_or_default();
    let shard = fields.take_text("ShardId").unwrap_or_default();
    let kind = fields.take_text("ShardIteratorType").unwrap_or_default();
    let number = fields.take_text("SequenceNumber");
    let timestamp = match fields.take("Timestamp") {
        Some(Node::Decimal(seconds)) => Some(seconds),
        _ => None,
    };
    let named = parse_shard_id(&shard).map(|(_, partition)| partition);
    let stream = Stream::find_for_shard(backend, context, &arn, named).await?;
    let shard =
        stream.find_shard(&shard, now_ms).ok_or_else(|| no_such_shard_error(&shard, &arn))?;
    let numbered = matches!(kind.as_str(), "AT_SEQUENCE_NUMBER" | "AFTER_SEQUENCE_NUMBER");
    if !numbered && number.is_some() {
        return Err(invalid_parameter_error(format!(
            "SequenceNumber cannot be specified with ShardIteratorType {kind}"
        )));
    }
    if (kind == "AT_TIMESTAMP") != timestamp.is_some() {
        return Err(invalid_parameter_error(
            "Timestamp must be specified with ShardIteratorType AT_TIMESTAMP, and only with it",
        ));
    }
    let bounds = stream.bounds(backend, shard.partition).await.map_err(backend_error)?;
    let start_ms = stream.period_start_ms(shard).max(if stream.has_predecessor {
        stream.record.on_ms
    } else {
        0
    });
    let before = |ms: u64| stream.last_before(backend, shard.partition, &bounds, ms.max(start_ms));
    let after = match (kind.as_str(), number) {
        ("LATEST", _) => bounds.end,
        ("TRIM_HORIZON" | "AT_TIMESTAMP", _) => {
            // The conversion saturates.
            let from_ms = (timestamp.unwrap_or_default() * 1000.0).ceil() as u64;
            before(from_ms).await.map_err(backend_error)?
        }
        (_, None) => {
            return Err(invalid_parameter_error(format!(
                "SequenceNumber must be specified with ShardIteratorType {kind}"
            )));
        }
        (kind, Some(number)) => match shard.position_of(&number) {
            Some(Shard::POSITION_MAX) => bounds.end,
            Some(position) if position == Position(0) || position == stream.start(shard) => {
                before(0).await.map_err(backend_error)?
            }
            Some(position) if position <= bounds.end => {
                Position(position.0 - u64::from(kind == "AT_SEQUENCE_NUMBER"))
            }
            Some(_) | None => {
                return Err(validation_error(format!("Invalid SequenceNumber: {number}")));
            }
        },
    };
    if after < bounds.kept_after {
        return Err(trimmed_data_error());
    }
    let iterator = ShardIterator { stream: arn, shard, after, issued_ms: now_ms };
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    response.text("ShardIterator", &iterator.encode());
    response.close();
    Ok(out)
}
