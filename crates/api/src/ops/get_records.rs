//! GetRecords.
//!
//! Tested by `streams.txt`.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::errors::backend_error;
use crate::memory::items::overhead_bytes;
use crate::request::context::RequestContext;
use crate::request::long_work::{self, ResponseSize};
use crate::streams::records::Record;
use crate::streams::{
    ShardIterator, Stream, StreamChange, StreamRead, no_such_shard_error, take_limit,
    trimmed_data_error,
};

/// The maximum number of records in a response (AWS: GetRecords).
const LIMIT_MAX: usize = 1000;

pub async fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let now_ms = backend.now_ms();
    let limit = take_limit(&mut fields, LIMIT_MAX)?;
    let text = fields.take_text("ShardIterator").unwrap_or_default();
    let iterator = ShardIterator::parse(&text, now_ms)?;
    let shard = iterator.shard;
    let partition = iterator.shard.partition;
    let stream =
        Stream::find_for_shard(backend, context, &iterator.stream, Some(partition)).await?;
    if !stream.has_shard(shard, now_ms) {
        return Err(no_such_shard_error(&stream.shard_id(shard), &iterator.stream));
    }
    let read = StreamRead { after: iterator.after, limit };
    let page = backend.stream_page(&stream.table, partition, read).await;
    let page = page.map_err(backend_error)?;
    if iterator.after < page.kept_after {
        return Err(trimmed_data_error());
    }
    let next = page.changes.last().map_or(iterator.after, |last| last.position);
    let is_in_shard = |change: &&StreamChange| {
        stream.includes(change) && stream.shard_at(partition, change.commit_ms) == shard
    };
    let changes: Vec<&StreamChange> = page.changes.iter().filter(is_in_shard).collect();
    let has_passed = |end_ms| page.changes.last().is_some_and(|last| last.commit_ms >= end_ms);
    // A disabled stream ends with its last change.
    let is_over =
        stream.record.end_ms().is_some_and(|end_ms| has_passed(end_ms) || next >= page.end)
            || stream.closed_at(partition).is_some_and(|last| next >= last)
            || match stream.due_end_ms(shard, now_ms) {
                Some(end_ms) if has_passed(end_ms) => true,
                // A write of this period may still be in flight.
                Some(end_ms) if next >= page.end => {
                    let closed = backend.close_shard(&stream.table, partition, end_ms).await;
                    closed.map_err(backend_error)?.is_some_and(|last| next >= last)
                }
                Some(_) | None => false,
            };
    let mut size = ResponseSize { items: changes.len(), bytes: page.bytes, overhead_bytes: 0 };
    for change in &page.changes {
        size.overhead_bytes +=
            change.old.iter().chain(&change.new).map(overhead_bytes).sum::<usize>();
    }
    long_work::encode(backend, size, || {
        let mut out = Vec::with_capacity(512);
        let mut response = Object::open(&mut out);
        if !is_over {
            let next = ShardIterator { after: next, issued_ms: now_ms, ..iterator };
            response.text("NextShardIterator", &next.encode());
        }
        let mut records = Array::open(response.key("Records"));
        for change in changes {
            Record { region: &context.region, partition, change }.write(records.element(), &stream);
        }
        records.close();
        response.close();
        Ok(out)
    })
    .await
}
