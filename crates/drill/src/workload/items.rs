//! The items of a drill: how keys and writes are encoded in DynamoDB's JSON, and how they are read
//! back.
//!
//! # Invariants
//!
//! - Reads here are strongly consistent.
//! - Each batch of keys, and each page of a scan, is read or has failed by a deadline.
//!
//! Tested below and through `load.rs`, against a scripted endpoint.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::measure::rpo_rto::Contents;
use crate::workload::record::{CallResult, CallStatus, ItemRequest, Key, ReportedContent, Write};
use meridian_client::dynamo::{Client, Operation, Outcome};

/// Keys of one BatchGetItem; DynamoDB's limit.
const BATCH_KEYS_MAX: usize = 100;
/// A read fails after this many attempts.
const READ_ATTEMPTS: u32 = 100;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A read also fails after this time, unless the client's own timeout is longer.
const READ_TIME_MAX: Duration = Duration::from_mins(1);
/// The number of concurrent batches.
const BATCHES_PARALLEL: usize = 8;

/// The item that a call addresses.
pub struct Call<'a> {
    pub table: &'a str,
    pub key: Key,
    /// Padding of a written item, in bytes.
    pub item_bytes: usize,
}

/// Performs one call. `regions` has the names of the cluster's regions, in the order of the cluster file.
pub async fn perform(
    client: &Client,
    call: &Call<'_>,
    request: ItemRequest,
    regions: &[String],
) -> CallResult {
    let (operation, body) = match request {
        ItemRequest::Get => (Operation::GetItem, get(call)),
        ItemRequest::Put(new) => (Operation::PutItem, put(call, new)),
        ItemRequest::Delete => (Operation::DeleteItem, delete(call)),
        ItemRequest::PutIf { expected, new } => {
            (Operation::PutItem, with_expected_content(put(call, new), expected))
        }
    };
    let (outcome, region) = client.call_with_region(operation, &body).await;
    let (status, seen) = match outcome {
        Outcome::Ok(response) => (CallStatus::Ok, reported_content(call.key, request, &response)),
        Outcome::Failed { code, body } if code == "ConditionalCheckFailedException" => {
            let content = body.get("Item").map(|item| ReportedContent::Content(write_of(item)));
            (CallStatus::Refused, content.unwrap_or(ReportedContent::Unreported))
        }
        Outcome::NotSent(_) | Outcome::Failed { .. } => {
            (CallStatus::Failed, ReportedContent::Unreported)
        }
        Outcome::Unknown(_) => (CallStatus::Unknown, ReportedContent::Unreported),
    };
    let region = regions.iter().position(|name| Some(name) == region.as_ref());
    CallResult { status, seen, region: region.and_then(|index| u8::try_from(index).ok()) }
}

pub fn get(call: &Call<'_>) -> Value {
    json!({
        "TableName": call.table,
        "Key": { "pk": { "S": call.key.to_string() } },
        "ConsistentRead": true,
    })
}

pub fn delete(call: &Call<'_>) -> Value {
    json!({ "TableName": call.table, "Key": { "pk": { "S": call.key.to_string() } } })
}

/// The item that a put stores.
pub fn item(key: Key, new: Write, item_bytes: usize) -> Value {
    json!({
        "pk": { "S": key.to_string() },
        "v": { "S": new.to_string() },
        "pad": { "S": "x".repeat(item_bytes) },
    })
}

pub fn put(call: &Call<'_>, new: Write) -> Value {
    let item = item(call.key, new, call.item_bytes);
    let mut body = json!({ "TableName": call.table, "Item": item });
    // The old item of a hot key shows which earlier write the region had received.
    if matches!(call.key, Key::Hot { .. }) {
        body["ReturnValues"] = json!("ALL_OLD");
    }
    body
}

/// Makes a write conditional on the item's content.
pub fn with_expected_content(mut body: Value, expected: Option<Write>) -> Value {
    body["ReturnValuesOnConditionCheckFailure"] = json!("ALL_OLD");
    match expected {
        Some(expected) => {
            body["ConditionExpression"] = json!("v = :expected");
            body["ExpressionAttributeValues"] =
                json!({ ":expected": { "S": expected.to_string() } });
        }
        None => body["ConditionExpression"] = json!("attribute_not_exists(pk)"),
    }
    body
}

fn reported_content(key: Key, request: ItemRequest, response: &Value) -> ReportedContent {
    match (request, key) {
        (ItemRequest::Get, _) => ReportedContent::Content(response.get("Item").and_then(write_of)),
        (ItemRequest::Put(_), Key::Hot { .. }) => {
            ReportedContent::Content(response.get("Attributes").and_then(write_of))
        }
        (ItemRequest::Put(_) | ItemRequest::Delete | ItemRequest::PutIf { .. }, _) => {
            ReportedContent::Unreported
        }
    }
}

/// The write that an item holds.
pub fn write_of(item: &Value) -> Option<Write> {
    item.get("v")?.get("S")?.as_str()?.parse().ok()
}

/// The drill's key that an item has.
pub fn key_of(item: &Value) -> Option<Key> {
    item.get("pk")?.get("S")?.as_str()?.parse().ok()
}

/// Reads all these keys through one endpoint; every key is in the result.
pub async fn read(
    client: &std::sync::Arc<Client>,
    table: &str,
    keys: &BTreeSet<Key>,
) -> anyhow::Result<Contents> {
    let mut contents: Contents = keys.iter().map(|key| (*key, None)).collect();
    let keys: Vec<Key> = keys.iter().copied().collect();
    let mut tasks = tokio::task::JoinSet::new();
    for batch in keys.chunks(BATCH_KEYS_MAX) {
        if tasks.len() >= BATCHES_PARALLEL {
            collect_next_batch(&mut tasks, &mut contents).await?;
        }
        tasks.spawn(read_batch(client.clone(), table.to_owned(), batch.to_vec()));
    }
    while !tasks.is_empty() {
        collect_next_batch(&mut tasks, &mut contents).await?;
    }
    Ok(contents)
}

type BatchResult = anyhow::Result<Vec<(Key, Write)>>;

async fn collect_next_batch(
    tasks: &mut tokio::task::JoinSet<BatchResult>,
    contents: &mut Contents,
) -> anyhow::Result<()> {
    if let Some(found) = tasks.join_next().await {
        contents.extend(found??.into_iter().map(|(key, write)| (key, Some(write))));
    }
    Ok(())
}

async fn read_batch(client: std::sync::Arc<Client>, table: String, keys: Vec<Key>) -> BatchResult {
    let texts: Vec<Value> = keys.iter().map(|key| json!({"pk": {"S": key.to_string()}})).collect();
    let mut request = json!({ table.as_str(): { "Keys": texts, "ConsistentRead": true } });
    let mut found = Vec::new();
    let deadline = read_deadline(&client);
    for _ in 0..READ_ATTEMPTS {
        let body = json!({ "RequestItems": request });
        let response = read_with_retries(&client, Operation::BatchGetItem, &body, deadline)
            .await
            .with_context(|| format!("cannot read {} keys of {table}", keys.len()))?;
        let items = response.get("Responses").and_then(|tables| tables.get(&table));
        let items = items.and_then(Value::as_array).into_iter().flatten();
        found.extend(items.filter_map(|item| Some((key_of(item)?, write_of(item)?))));
        match response.get("UnprocessedKeys") {
            Some(Value::Object(rest)) if !rest.is_empty() => request = Value::Object(rest.clone()),
            Some(_) | None => return Ok(found),
        }
        if Instant::now() + RETRY_INTERVAL >= deadline {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    anyhow::bail!("cannot read {} keys of {table}: some remain unprocessed", keys.len())
}

fn read_deadline(client: &Client) -> Instant {
    Instant::now() + READ_TIME_MAX.max(client.timeout())
}

/// Repeats a read until it succeeds or `deadline` has passed. Each attempt that times out doubles the timeout;
/// otherwise the abandoned attempts would keep an overloaded cluster too slow to complete any.
async fn read_with_retries(
    client: &Client,
    operation: Operation,
    body: &Value,
    deadline: Instant,
) -> anyhow::Result<Value> {
    let mut timeout = client.timeout();
    let mut attempts = 0;
    loop {
        let began = Instant::now();
        let remaining = deadline.saturating_duration_since(began);
        let reply = client.call_within(operation, body, timeout.min(remaining)).await;
        attempts += 1;
        // A longer backoff would understate the RPO, because missing writes may arrive meanwhile.
        let pause = reply.retry_after.unwrap_or_default().max(RETRY_INTERVAL);
        let error = match reply.outcome {
            Outcome::Ok(response) => return Ok(response),
            Outcome::Failed { code, body } => format!("{code}: {body}"),
            Outcome::NotSent(error) => format!("NotSent: {error:?}"),
            Outcome::Unknown(reason) => reason,
        };
        if began.elapsed() >= timeout {
            timeout *= 2;
        }
        anyhow::ensure!(
            attempts < READ_ATTEMPTS && Instant::now() + pause < deadline,
            "{}: {error}",
            operation.name()
        );
        sleep(pause).await;
    }
}

/// Reads the whole table by strongly consistent Scan; other items than the drill's are skipped.
pub async fn scan(client: &Client, table: &str) -> anyhow::Result<Contents> {
    let mut contents = Contents::new();
    let mut from = Value::Null;
    loop {
        let mut body = json!({ "TableName": table, "ConsistentRead": true });
        if !from.is_null() {
            body["ExclusiveStartKey"] = from;
        }
        let page = scan_page(client, &body).await?;
        let items = page.get("Items").and_then(Value::as_array).into_iter().flatten();
        contents.extend(items.filter_map(|item| Some((key_of(item)?, write_of(item)))));
        from = page.get("LastEvaluatedKey").cloned().unwrap_or(Value::Null);
        if from.is_null() {
            return Ok(contents);
        }
    }
}

/// Reads one page of a Scan, with retries.
pub async fn scan_page(client: &Client, body: &Value) -> anyhow::Result<Value> {
    read_with_retries(client, Operation::Scan, body, read_deadline(client)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::scripted::{RETRY_AFTER, Script, serve};
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_read_from_a_silent_endpoint_fails_at_its_deadline() {
        let client = Client::new(&serve(Script::Silent).await).unwrap();
        let began = Instant::now();
        read(&client.into(), "t", &[Key::Pool(1)].into()).await.unwrap_err();
        assert!(began.elapsed() <= READ_TIME_MAX + RETRY_INTERVAL, "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn a_throttled_read_is_repeated_when_the_server_allows_it() {
        let url = serve(Script::ThrottlesFirstRequest).await;
        let client = Client::with_timeout(&url, Duration::from_secs(30)).unwrap();
        let began = Instant::now();
        read(&client.into(), "t", &[Key::Pool(1)].into()).await.unwrap();
        assert!(began.elapsed() >= RETRY_AFTER, "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn a_throttled_write_has_certainly_failed() {
        let url = serve(Script::ThrottlesFirstRequest).await;
        let client = Client::with_timeout(&url, Duration::from_secs(30)).unwrap();
        let call = Call { table: "t", key: Key::Pool(1), item_bytes: 0 };
        let put = ItemRequest::Put(Write { client: 0, sequence: 1 });
        assert_eq!(perform(&client, &call, put, &[]).await.status, CallStatus::Failed);
    }

    #[tokio::test]
    async fn keys_are_read_from_an_endpoint_that_is_slower_than_the_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(300)).await;
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await?;
                    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
                });
            }
        });
        let client = Client::with_timeout(&url, Duration::from_millis(50)).unwrap();
        assert_eq!(scan(&client, "t").await.unwrap(), Contents::new());
        let contents = read(&client.into(), "t", &[Key::Pool(1)].into()).await.unwrap();
        assert_eq!(contents, Contents::from([(Key::Pool(1), None)]));
    }
}
