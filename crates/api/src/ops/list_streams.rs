//! ListStreams.
//!
//! Tested by `streams.txt`.

use meridian_wire::json::{Array, Object};
use meridian_wire::{ApiError, Fields};

use crate::backend::Backend;
use crate::request::context::RequestContext;
use crate::streams::{Stream, check_arn, take_limit};

/// The maximum number of streams in a response (AWS: ListStreams).
const PAGE_MAX: usize = 100;

/// Lists streams in the order of their ARNs.
pub fn run(
    backend: &dyn Backend,
    context: &RequestContext,
    mut fields: Fields,
) -> Result<Vec<u8>, ApiError> {
    let table = fields.take_text("TableName");
    let limit = take_limit(&mut fields, PAGE_MAX)?;
    let after = fields.take_text("ExclusiveStartStreamArn");
    after.as_deref().map_or(Ok(""), check_arn)?;
    let after = after.unwrap_or_default();
    let names = match table {
        Some(name) => vec![meridian_wire::table_name(&name).to_owned()],
        None => backend.table_names(None, usize::MAX),
    };
    let tables = names.iter().filter_map(|name| backend.table(name));
    let mut streams: Vec<(String, Stream)> = tables
        .flat_map(|table| Stream::all_of(&table).collect::<Vec<_>>())
        .map(|stream| (stream.arn(context), stream))
        .filter(|(arn, _)| *arn > after)
        .collect();
    streams.sort_by(|entry, right| entry.0.cmp(&right.0));
    let more = streams.len() > limit;
    streams.truncate(limit);
    let mut out = Vec::new();
    let mut response = Object::open(&mut out);
    if let Some((last, _)) = streams.last().filter(|_| more) {
        response.text("LastEvaluatedStreamArn", last);
    }
    let mut list = Array::open(response.key("Streams"));
    for (arn, stream) in &streams {
        let mut entry = Object::open(list.element());
        entry.text("StreamArn", arn).text("StreamLabel", &stream.record.label());
        entry.text("TableName", &stream.table.name);
        entry.close();
    }
    list.close();
    response.close();
    Ok(out)
}
