//! Scans, batch reads and batch writes of one table.
//!
//! # Invariants
//!
//! - Every read is strongly consistent, and is charged to the table's read limit.
//! - A batch call returns only when nothing is left unprocessed.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::decode::{at_path, elements, item, items, members};
use crate::read_limit::{ReadLimit, UNIT_BYTES, units};
use crate::service::{Backoff, Service};
use anyhow::{Context, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_client::dynamo::Operation;
use meridian_model::{Item, item_bytes};
use meridian_wire::json::{Array, Object, Reader};
use meridian_wire::write_item;
use std::collections::BTreeMap;
use std::sync::Arc;

const WRITE_BATCH_ITEMS: usize = 25;
const READ_BATCH_ITEMS: usize = 100;
/// The batch requests that one page has in flight.
const BATCHES_AT_ONCE: usize = 4;
/// Bounds the memory of a page of very small items.
const PAGE_ITEMS_MAX: usize = 2000;

/// How many items to hold at a time if each may have the maximum size.
pub const UNSIZED_ITEMS_AT_ONCE: usize = 25;

/// The primary key of an item, as canonical DynamoDB JSON.
pub type Key = String;

pub enum Write {
    Put(Item),
    Delete(Item),
}

/// One of the equal parts of a table, and the position in it.
pub struct Segment {
    pub number: usize,
    pub total: usize,
    /// None at the start, and again at the end.
    pub after: Option<Key>,
    /// The items to request next under a read limit.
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
}

impl Table {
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
        let (mut page, mut last) = (None, None);
        let response = self.service.call_bytes(Operation::Scan, body).await?;
        members(&mut Reader::new(&response)?, |name, reader| {
            match name {
                "Items" => page = Some(items(reader)?),
                "LastEvaluatedKey" => last = Some(item(reader)?),
                _ => return Ok(false),
            }
            Ok(true)
        })
        .with_context(|| self.service.malformed(Operation::Scan))?;
        drop(response);
        let page = page.with_context(|| self.service.malformed(Operation::Scan))?;
        segment.after = last.filter(|key| !key.is_empty()).map(|key| self.key_of(&key));
        let bytes: usize = page.iter().map(item_bytes).sum();
        if let Some((units_per_s, mean_bytes)) = units_per_s.zip(bytes.checked_div(page.len())) {
            // One page of every segment together costs about one second of the limit.
            let page_bytes = (units_per_s / segment.total).max(1) * UNIT_BYTES;
            segment.page_items = (page_bytes / mean_bytes.max(1)).clamp(1, PAGE_ITEMS_MAX);
        }
        self.read_limit.charge(units(bytes)).await;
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
        let (mut found, mut backoff) = (Vec::new(), Backoff::default());
        loop {
            let body = self.batch_request(|out| {
                let text = format!(r#"{{"ConsistentRead":true,"Keys":[{}]}}"#, keys.join(","));
                out.extend_from_slice(text.as_bytes());
            });
            let response = self.service.call_bytes(Operation::BatchGetItem, body).await?;
            let read = |path: &[&str]| {
                let found = at_path(&mut Reader::new(&response)?, path, &items);
                let found =
                    found.with_context(|| self.service.malformed(Operation::BatchGetItem))?;
                anyhow::Ok(found.unwrap_or_default())
            };
            let page = read(&["Responses", &self.name])?;
            let rest = read(&["UnprocessedKeys", &self.name, "Keys"])?;
            let absent = keys.len().saturating_sub(page.len() + rest.len());
            let cost: usize = page.iter().map(|item| units(item_bytes(item))).sum();
            self.read_limit.charge(cost + absent).await;
            found.extend(page);
            if rest.is_empty() {
                return Ok(found);
            }
            keys = rest.iter().map(|key| self.key_of(key)).collect();
            backoff.wait(anyhow!("the {} throttles reads", self.service.side)).await?;
        }
    }

    /// Applies writes to distinct keys, in any order.
    pub async fn write(&self, writes: &[Write]) -> anyhow::Result<()> {
        let batches =
            Vec::from_iter(writes.chunks(WRITE_BATCH_ITEMS).map(|batch| self.write_batch(batch)));
        stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_collect().await
    }

    async fn write_batch(&self, writes: &[Write]) -> anyhow::Result<()> {
        let (mut rest, mut backoff) = (self.try_write(writes).await?, Backoff::default());
        while !rest.is_empty() {
            backoff.wait(anyhow!("the {} throttles writes", self.service.side)).await?;
            rest = self.try_write(&rest).await?;
        }
        Ok(())
    }

    /// Returns the unprocessed writes.
    async fn try_write(&self, writes: &[Write]) -> anyhow::Result<Vec<Write>> {
        let body = self.batch_request(|out| {
            let mut list = Array::open(out);
            for write in writes {
                let (kind, member, item) = match write {
                    Write::Put(item) => ("PutRequest", "Item", item),
                    Write::Delete(key) => ("DeleteRequest", "Key", key),
                };
                let mut outer = Object::open(list.element());
                let mut inner = Object::open(outer.key(kind));
                write_item(inner.key(member), item);
                inner.close();
                outer.close();
            }
            list.close();
        });
        let response = self.service.call_bytes(Operation::BatchWriteItem, body).await?;
        let path = ["UnprocessedItems", &self.name];
        let rest = at_path(&mut Reader::new(&response)?, &path, &|it| elements(it, read_write));
        Ok(rest
            .with_context(|| self.service.malformed(Operation::BatchWriteItem))?
            .unwrap_or_default())
    }

    fn batch_request(&self, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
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

fn read_write(reader: &mut Reader<'_>) -> anyhow::Result<Write> {
    let mut write = None;
    members(reader, |name, reader| {
        write = match name {
            "PutRequest" => at_path(reader, &["Item"], &item)?.map(Write::Put),
            "DeleteRequest" => at_path(reader, &["Key"], &item)?.map(Write::Delete),
            _ => return Ok(false),
        };
        Ok(true)
    })?;
    write.context("an unprocessed write is neither a put nor a delete")
}
