//! Scans and batch reads of one table, and whether it is throttled.
//!
//! # Invariants
//!
//! - Every read is strongly consistent, and is charged to the table's read limit.
//! - A batch call returns only when nothing is left unprocessed.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::decode::{item, items, read_at_path, visit_members};
use crate::read_limit::{ReadLimit, UNIT_BYTES, read_units};
use crate::service::{AttemptFailure, Backoff, Service};
use anyhow::{Context, anyhow};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_client::dynamo::Operation;
use meridian_client::stderr;
use meridian_model::{Item, item_bytes};
use meridian_wire::json::{Object, Reader};
use meridian_wire::write_item;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const READ_BATCH_ITEMS: usize = 100;
/// The batch requests that one page has in flight.
pub const BATCHES_AT_ONCE: usize = 4;
/// Bounds the memory of a page of very small items.
const PAGE_ITEMS_MAX: usize = 2000;
/// A table counts as throttled for this long after a throttled request.
const THROTTLED_PERIOD: Duration = Duration::from_secs(5);

/// How many items to read at a time if each may have the maximum size. Their JSON fits into the client's 64 MiB.
pub const MAX_SIZE_ITEMS_PER_READ: usize = 16;

/// The primary key of an item, as canonical DynamoDB JSON.
pub type Key = String;

/// One of the equal parts of a table, and the position in it.
pub struct Segment {
    pub number: usize,
    pub total: usize,
    /// The key after which the scan continues; `None` before the first page and after the last.
    pub after: Option<Key>,
    /// The number of items to request in the next page if there is a read limit.
    page_items: usize,
}

impl Segment {
    pub fn new(number: usize, total: usize, after: Option<Key>) -> Self {
        Segment { number, total, after, page_items: 1 }
    }
}

pub struct Table {
    pub service: Arc<Service>,
    pub name: String,
    pub key_names: Vec<String>,
    pub read_limit: ReadLimit,
    pub last_throttled: Mutex<Option<Instant>>,
}

impl Table {
    /// Prints a warning the first time.
    pub fn record_throttling(&self) {
        if self
            .last_throttled
            .lock()
            .expect("the lock is not poisoned")
            .replace(Instant::now())
            .is_none()
        {
            stderr::line(format_args!(
                "warning: the {} is throttling requests for table {}; they will be retried, and more \
                 capacity would make the migration faster",
                self.service.side, self.name
            ));
        }
    }

    pub fn is_throttled(&self) -> bool {
        let last = *self.last_throttled.lock().expect("the lock is not poisoned");
        last.is_some_and(|last| last.elapsed() < THROTTLED_PERIOD)
    }

    async fn read(&self, operation: Operation, body: Vec<u8>) -> anyhow::Result<Bytes> {
        let observe = |failure| {
            if matches!(failure, AttemptFailure::Throttled) {
                self.record_throttling();
            }
        };
        self.service.call_observed(operation, body, &observe).await
    }

    pub fn key_of(&self, item: &Item) -> Key {
        let key = item.iter().filter(|(name, _)| self.key_names.contains(name));
        let mut out = Vec::new();
        write_item(&mut out, &key.map(|(name, value)| (name.clone(), value.clone())).collect());
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    /// Reads the next page of a segment, and advances the segment.
    pub async fn scan(&self, segment: &mut Segment) -> anyhow::Result<Vec<Item>> {
        let units_per_s = self.read_limit.units_per_s();
        let mut body = Vec::new();
        let mut request = Object::open(&mut body);
        request.text("TableName", &self.name).flag("ConsistentRead", true);
        request.number("Segment", segment.number as u64);
        request.number("TotalSegments", segment.total as u64);
        request.number("Limit", units_per_s.map_or(PAGE_ITEMS_MAX, |_| segment.page_items) as u64);
        if let Some(after) = &segment.after {
            request.key("ExclusiveStartKey").extend_from_slice(after.as_bytes());
        }
        request.close();
        let mut page = None;
        let mut last = None;
        let response = self.read(Operation::Scan, body).await?;
        visit_members(&mut Reader::new(&response)?, |name, reader| {
            match name {
                "Items" => page = Some(items(reader, &self.key_names)?),
                "LastEvaluatedKey" => last = Some(item(reader)?),
                _ => return Ok(false),
            }
            Ok(true)
        })
        .with_context(|| self.service.malformed_response_message(Operation::Scan))?;
        drop(response);
        let page =
            page.with_context(|| self.service.malformed_response_message(Operation::Scan))?;
        segment.after = last.filter(|key| !key.is_empty()).map(|key| self.key_of(&key));
        let bytes: usize = page.iter().map(item_bytes).sum();
        if let Some((units_per_s, mean_bytes)) = units_per_s.zip(bytes.checked_div(page.len())) {
            // One page of every segment together costs about one second of the limit.
            let page_bytes = (units_per_s / segment.total).max(1) * UNIT_BYTES;
            segment.page_items = (page_bytes / mean_bytes.max(1)).clamp(1, PAGE_ITEMS_MAX);
        }
        self.read_limit.charge_scan(read_units(bytes)).await;
        Ok(page)
    }

    /// The items that exist among those with the given distinct keys.
    pub async fn get(&self, keys: &[Key]) -> anyhow::Result<BTreeMap<Key, Item>> {
        let size = self.read_limit.units_per_s().unwrap_or(usize::MAX).min(READ_BATCH_ITEMS);
        let batches = Vec::from_iter(keys.chunks(size).map(|batch| self.get_batch(batch.to_vec())));
        let found: Vec<Item> =
            stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_concat().await?;
        Ok(found.into_iter().map(|item| (self.key_of(&item), item)).collect())
    }

    async fn get_batch(&self, mut keys: Vec<Key>) -> anyhow::Result<Vec<Item>> {
        let mut found = Vec::new();
        let mut backoff = Backoff::default();
        loop {
            let body = self.batch_request(|out| {
                let text = format!(r#"{{"ConsistentRead":true,"Keys":[{}]}}"#, keys.join(","));
                out.extend_from_slice(text.as_bytes());
            });
            let response = self.read(Operation::BatchGetItem, body).await?;
            let read = |path: &[&str]| {
                let found = read_at_path(&mut Reader::new(&response)?, path, &|it| {
                    items(it, &self.key_names)
                });
                let found = found.with_context(|| {
                    self.service.malformed_response_message(Operation::BatchGetItem)
                })?;
                anyhow::Ok(found.unwrap_or_default())
            };
            let page = read(&["Responses", &self.name])?;
            let rest = read(&["UnprocessedKeys", &self.name, "Keys"])?;
            let absent = keys.len().saturating_sub(page.len() + rest.len());
            let cost: usize = page.iter().map(|item| read_units(item_bytes(item))).sum();
            self.read_limit.charge_get(cost + absent).await;
            found.extend(page);
            if rest.is_empty() {
                return Ok(found);
            }
            keys = rest.iter().map(|key| self.key_of(key)).collect();
            self.record_throttling();
            backoff.wait(anyhow!("the {} is throttling reads", self.service.side)).await?;
        }
    }

    pub fn batch_request(&self, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut body = Vec::new();
        let mut request = Object::open(&mut body);
        let mut tables = Object::open(request.key("RequestItems"));
        write(tables.key(&self.name));
        tables.close();
        request.close();
        body
    }

    pub async fn is_empty(&self) -> anyhow::Result<bool> {
        let mut segment = Segment::new(0, 1, None);
        while self.scan(&mut segment).await?.is_empty() {
            if segment.after.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
