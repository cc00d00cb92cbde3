//! Writes to the target with BatchWriteItem.
//!
//! # Invariants
//!
//! - A call succeeds only when every write has been acknowledged or rejected individually.
//! - A request without a definite response is reported to the [`WriteOrder`], even if its future is dropped.
//!
//! Tested below, and by `tests/operations/migration/`.

use crate::decode::{item, read_at_path, read_elements, visit_members};
use crate::items::{BATCHES_AT_ONCE, Key, Table};
use crate::ordering::WriteOrder;
use crate::service::{AttemptFailure, Backoff, error_code_of};
use anyhow::{Context, anyhow, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_client::dynamo::Operation;
use meridian_model::Item;
use meridian_wire::json::{Array, Reader};
use meridian_wire::write_item;
use std::sync::atomic::{AtomicBool, Ordering};

const BATCH_ITEMS_MAX: usize = 25;
/// A request may have 16 MB of JSON, and an item's JSON can be nine times the item's size. A smaller request is less
/// likely to time out.
const BATCH_JSON_BYTES_MAX: usize = 4 << 20;
/// The errors that a single item can cause. The last is a proxy's response.
const ITEM_ERRORS: [&str; 4] = [
    "ItemCollectionSizeLimitExceededException",
    "SerializationException",
    "ValidationException",
    "413 Payload Too Large",
];

pub struct Write {
    pub key: Key,
    /// The write's element in a BatchWriteItem request.
    json: Vec<u8>,
}

impl Write {
    /// Puts the item, or deletes it if there is none.
    pub fn new(key: Key, item: Option<&Item>) -> Write {
        let mut json = Vec::new();
        if let Some(item) = item {
            json.extend_from_slice(br#"{"PutRequest":{"Item":"#);
            write_item(&mut json, item);
        } else {
            json.extend_from_slice(br#"{"DeleteRequest":{"Key":"#);
            json.extend_from_slice(key.as_bytes());
        }
        json.extend_from_slice(b"}}");
        Write { key, json }
    }
}

pub struct Rejection {
    pub key: Key,
    pub error: anyhow::Error,
}

/// Applies writes to distinct keys, in any order, and returns those that the target rejects.
pub async fn write(
    table: &Table,
    order: &WriteOrder,
    writes: &[Write],
) -> anyhow::Result<Vec<Rejection>> {
    let batches = Vec::from_iter(split(writes).into_iter().map(|it| write_batch(table, order, it)));
    stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_concat().await
}

fn split(mut writes: &[Write]) -> Vec<&[Write]> {
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let fitting = writes.iter().take(BATCH_ITEMS_MAX).take_while(|write| {
            bytes += write.json.len();
            bytes <= BATCH_JSON_BYTES_MAX
        });
        let (batch, rest) = writes.split_at(fitting.count().max(1));
        batches.push(batch);
        writes = rest;
    }
    batches
}

async fn write_batch(
    table: &Table,
    order: &WriteOrder,
    batch: &[Write],
) -> anyhow::Result<Vec<Rejection>> {
    let mut rejections = Vec::new();
    // The error of a batch does not identify the item.
    if batch.len() == 1 || write_all(table, order, batch).await?.is_some() {
        for write in batch {
            let error = write_all(table, order, std::slice::from_ref(write)).await?;
            rejections.extend(error.map(|error| Rejection { key: write.key.clone(), error }));
        }
    }
    Ok(rejections)
}

/// Returns the error if the target rejects an item.
async fn write_all(
    table: &Table,
    order: &WriteOrder,
    batch: &[Write],
) -> anyhow::Result<Option<anyhow::Error>> {
    let mut rest = Vec::from_iter(batch);
    let mut backoff = Backoff::default();
    loop {
        let unprocessed = match send(table, order, &rest).await {
            Ok(unprocessed) if unprocessed.is_empty() => return Ok(None),
            Ok(unprocessed) => unprocessed,
            Err(error) if error_code_of(&error).is_some_and(|code| ITEM_ERRORS.contains(&code)) => {
                return Ok(Some(error));
            }
            Err(error) => return Err(error),
        };
        if unprocessed.len() < rest.len() {
            backoff.restart_timeout();
        }
        rest.retain(|write| unprocessed.contains(&write.key));
        ensure!(
            rest.len() == unprocessed.len(),
            table.service.malformed_response_message(Operation::BatchWriteItem)
        );
        table.record_throttling();
        backoff.wait(anyhow!("the {} is throttling writes", table.service.side)).await?;
    }
}

/// Reports the writes when it is dropped, unless all attempts had a definite response.
struct InFlight<'a> {
    order: &'a WriteOrder,
    writes: &'a [&'a Write],
    has_returned: bool,
    had_unknown_outcome: AtomicBool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.has_returned || *self.had_unknown_outcome.get_mut() {
            self.order.record_unknown_outcome(self.writes.iter().map(|write| &write.key));
        }
    }
}

/// Returns the keys of the unprocessed writes.
async fn send(table: &Table, order: &WriteOrder, writes: &[&Write]) -> anyhow::Result<Vec<Key>> {
    let body = table.batch_request(|out| {
        let mut list = Array::open(out);
        writes.iter().for_each(|write| list.element().extend_from_slice(&write.json));
        list.close();
    });
    let mut in_flight =
        InFlight { order, writes, has_returned: false, had_unknown_outcome: false.into() };
    let observe = |failure| match failure {
        AttemptFailure::Throttled => table.record_throttling(),
        AttemptFailure::UnknownOutcome => {
            in_flight.had_unknown_outcome.store(true, Ordering::Relaxed)
        }
    };
    let response = table.service.call_observed(Operation::BatchWriteItem, body, &observe).await;
    in_flight.has_returned = true;
    let response = response?;
    let path = ["UnprocessedItems", &table.name];
    let rest =
        read_at_path(&mut Reader::new(&response)?, &path, &|it| read_elements(it, read_write))
            .with_context(|| table.service.malformed_response_message(Operation::BatchWriteItem))?;
    Ok(rest.iter().flatten().map(|item| table.key_of(item)).collect())
}

/// Returns the item of a put, or the key of a delete.
fn read_write(reader: &mut Reader<'_>) -> anyhow::Result<Item> {
    let mut found = None;
    visit_members(reader, |name, reader| {
        found = match name {
            "PutRequest" => read_at_path(reader, &["Item"], &item)?,
            "DeleteRequest" => read_at_path(reader, &["Key"], &item)?,
            _ => return Ok(false),
        };
        Ok(true)
    })?;
    found.context("an unprocessed write is neither a put nor a delete")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_by_its_items_and_by_the_size_of_its_json() {
        let sizes = |count: usize, bytes: usize| {
            let write = |_| Write { key: Key::new(), json: vec![0; bytes] };
            let writes = Vec::from_iter((0..count).map(write));
            Vec::from_iter(split(&writes).iter().map(|batch| batch.len()))
        };
        assert_eq!(sizes(51, 100), [25, 25, 1]);
        assert_eq!(sizes(9, BATCH_JSON_BYTES_MAX / 4), [4, 4, 1]);
        assert_eq!(sizes(2, BATCH_JSON_BYTES_MAX + 1), [1, 1]);
    }
}
