//! Reads a whole table or global index by a parallel Scan.
//!
//! # Invariants
//!
//! - No item is skipped, whatever its content.
//!
//! The check that an item is complete is tested below.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::judge::ScannedItem;
use crate::workload::items;
use meridian_client::dynamo::Client;

/// The number of segments that are read concurrently.
const SEGMENTS: usize = 6;
/// Longest wait for one page.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Table {
    /// Its items, by the text of their keys.
    pub items: BTreeMap<String, ScannedItem>,
    /// Their bytes, as DynamoDB counts them.
    pub bytes: u64,
    /// Descriptions of duplicate items, and of items without a string key.
    pub anomalies: Vec<String>,
}

/// Reads all of a table, with strong consistency.
///
/// # Errors
///
/// If the request for a page keeps failing.
pub async fn read(endpoints: &[String], name: &str, item_bytes: usize) -> anyhow::Result<Table> {
    let request = json!({ "TableName": name, "ConsistentRead": true });
    scan(endpoints, &request, Some(item_bytes)).await
}

/// Reads all of a table from the region of the endpoints, even if another one is its write region.
pub async fn read_local(
    endpoints: &[String],
    name: &str,
    item_bytes: usize,
) -> anyhow::Result<Table> {
    scan(endpoints, &json!({ "TableName": name }), Some(item_bytes)).await
}

/// Reads all entries of a global index that projects only the keys.
pub async fn read_index(endpoints: &[String], table: &str, index: &str) -> anyhow::Result<Table> {
    scan(endpoints, &json!({ "TableName": table, "IndexName": index }), None).await
}

async fn scan(
    endpoints: &[String],
    request: &Value,
    item_bytes: Option<usize>,
) -> anyhow::Result<Table> {
    let mut segments = JoinSet::new();
    for (segment, url) in (0..SEGMENTS).zip(endpoints.iter().cycle()) {
        let client = Arc::new(Client::with_timeout(url, RESPONSE_TIMEOUT)?);
        segments.spawn(read_segment(client, request.clone(), segment, item_bytes));
    }
    let mut table = Table::default();
    while let Some(read) = segments.join_next().await {
        let (items, bytes, anomalies) = read??;
        table.bytes += bytes;
        table.anomalies.extend(anomalies);
        for (key, scanned) in items {
            if let Some(twice) = table.items.insert(key.clone(), scanned) {
                table.anomalies.push(format!("{key} twice: {twice:?} and {scanned:?}"));
            }
        }
    }
    Ok(table)
}

type Segment = (Vec<(String, ScannedItem)>, u64, Vec<String>);

async fn read_segment(
    client: Arc<Client>,
    mut body: Value,
    segment: usize,
    item_bytes: Option<usize>,
) -> anyhow::Result<Segment> {
    body["Segment"] = json!(segment);
    body["TotalSegments"] = json!(SEGMENTS);
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut anomalies = Vec::new();
    loop {
        let page = items::scan_page(&client, &body).await?;
        for item in
            page.get("Items").and_then(Value::as_array).context("the scan response has no Items")?
        {
            bytes += bytes_of(item);
            match item.get("pk").and_then(text) {
                Some(key) => found.push((
                    key.to_owned(),
                    item_bytes.map_or_else(
                        || scanned_index_entry(item),
                        |bytes| scanned_item(item, bytes),
                    ),
                )),
                None => anomalies.push(item.to_string()),
            }
        }
        match page.get("LastEvaluatedKey") {
            Some(last) if !last.is_null() => body["ExclusiveStartKey"] = last.clone(),
            Some(_) | None => return Ok((found, bytes, anomalies)),
        }
    }
}

fn text(value: &Value) -> Option<&str> {
    value.get("S").and_then(Value::as_str)
}

/// Identifies the write that an item holds, and checks that the item is complete.
fn scanned_item(item: &Value, item_bytes: usize) -> ScannedItem {
    let padded = item.get("pad").and_then(text);
    let padded =
        padded.is_some_and(|pad| pad.len() == item_bytes && pad.bytes().all(|b| b == b'x'));
    let attributes = item.as_object().map_or(0, serde_json::Map::len);
    ScannedItem { write: items::write_of(item), is_complete: padded && attributes == 3 }
}

fn scanned_index_entry(item: &Value) -> ScannedItem {
    ScannedItem {
        write: items::write_of(item),
        is_complete: item.as_object().is_some_and(|all| all.len() == 2),
    }
}

/// The size of an item with only string attributes, which is the sum of the lengths of their names and values.
fn bytes_of(item: &Value) -> u64 {
    let attributes = item.as_object().into_iter().flatten();
    let sizes = attributes.map(|(name, value)| name.len() + text(value).map_or(0, str::len));
    sizes.sum::<usize>() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{Key, Write};

    #[test]
    fn an_item_is_whole_with_its_three_attributes_only() {
        let write = Write { client: 1, sequence: 2 };
        let item = items::item(Key::Pool(7), write, 4);
        assert_eq!(scanned_item(&item, 4), ScannedItem { write: Some(write), is_complete: true });
        assert_eq!(bytes_of(&item), 2 + 2 + 1 + 3 + 3 + 4);
        let changed = |change: fn(&mut Value)| {
            let mut item = item.clone();
            change(&mut item);
            scanned_item(&item, 4)
        };
        let parts: [fn(&mut Value); 4] = [
            |item| item["pad"] = json!({ "S": "xxx" }),
            |item| item["pad"] = json!({ "S": "xxxy" }),
            |item| item["more"] = json!({ "S": "" }),
            |item| drop(item.as_object_mut().unwrap().remove("pad")),
        ];
        for part in parts {
            assert_eq!(changed(part), ScannedItem { write: Some(write), is_complete: false });
        }
        assert_eq!(changed(|item| item["v"] = json!({ "N": "1" })).write, None);
    }
}
