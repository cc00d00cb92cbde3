//! Writes many items with BatchWriteItem, and records each put or delete as a call of the history.
//!
//! # Invariants
//!
//! - A write with an unknown outcome is never resent. The item gets a new write instead.
//! - Unprocessed writes were certainly not applied.
//!
//! Tested below against a scripted endpoint.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::workload::load::Writers;
use crate::workload::record::{CallStatus, Clock, ItemRequest, Key, PendingCall, Record};
use crate::workload::{backoff, items};
use meridian_client::dynamo::{Client, Operation, Outcome, Reply};

/// Items of one BatchWriteItem; DynamoDB's limit.
const BATCH_ITEMS_MAX: usize = 25;
/// Maximum attempts to write one batch, and the backoff between attempts.
const ATTEMPTS: u32 = 200;
const BACKOFF: Duration = Duration::from_millis(100);
/// No attempt to write a batch begins after this time.
const BATCH_TIME_MAX: Duration = Duration::from_mins(2);
/// The timeout of one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The write to apply to an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Puts a new, unique content.
    Put,
    Delete,
}

/// A client that writes in batches.
#[derive(Clone)]
pub struct BatchWriter {
    endpoints: Vec<Arc<Client>>,
    table: String,
    item_bytes: usize,
    writers: Arc<Writers>,
    client: u16,
    clock: Clock,
    batches_parallel: usize,
}

impl BatchWriter {
    /// Creates the client with the number `client`. It sends one batch at a time, to the endpoints in turn.
    pub fn new(
        endpoints: &[String],
        table: String,
        item_bytes: usize,
        writers: Arc<Writers>,
        client: u16,
        clock: Clock,
    ) -> anyhow::Result<BatchWriter> {
        let with_timeout = |url: &String| Client::with_timeout(url, RESPONSE_TIMEOUT).map(Arc::new);
        let endpoints = endpoints.iter().map(with_timeout).collect::<anyhow::Result<_>>()?;
        Ok(BatchWriter {
            endpoints,
            table,
            item_bytes,
            writers,
            client,
            clock,
            batches_parallel: 1,
        })
    }

    /// Sets the number of concurrent batches.
    pub fn parallel(self, batches_parallel: usize) -> BatchWriter {
        BatchWriter { batches_parallel, ..self }
    }

    /// Applies the actions, repeating each until one of its calls is acknowledged. Returns all calls.
    ///
    /// # Errors
    ///
    /// If no call for some item is acknowledged within `ATTEMPTS` attempts.
    pub async fn perform(&self, actions: Vec<(Key, Action)>) -> anyhow::Result<Vec<Record>> {
        let mut records = Vec::with_capacity(actions.len());
        let mut batches: JoinSet<anyhow::Result<Vec<Record>>> = JoinSet::new();
        let turns = self.endpoints.iter().cycle();
        for (batch, endpoint) in actions.chunks(BATCH_ITEMS_MAX).zip(turns) {
            if batches.len() >= self.batches_parallel
                && let Some(done) = batches.join_next().await
            {
                records.extend(done??);
            }
            let bulk = self.clone();
            let batch = batch.to_vec();
            let endpoint = Arc::clone(endpoint);
            batches.spawn(async move { bulk.perform_batch(&endpoint, batch).await });
        }
        while let Some(done) = batches.join_next().await {
            records.extend(done??);
        }
        Ok(records)
    }

    async fn perform_batch(
        &self,
        endpoint: &Client,
        mut actions: Vec<(Key, Action)>,
    ) -> anyhow::Result<Vec<Record>> {
        let mut records = Vec::new();
        let deadline = Instant::now() + BATCH_TIME_MAX;
        for attempt in 1..=ATTEMPTS {
            let (calls, reply) = self.send(endpoint, &actions).await;
            let done: BTreeSet<Key> = calls
                .iter()
                .filter(|call| call.status == CallStatus::Ok)
                .map(|call| call.key)
                .collect();
            records.extend(calls);
            actions.retain(|(key, _)| !done.contains(key));
            if actions.is_empty() {
                return Ok(records);
            }
            let pause = backoff::after_throttling(&reply, attempt).unwrap_or(BACKOFF);
            if Instant::now() + pause >= deadline {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        anyhow::bail!("{} items of table {} cannot be written", actions.len(), self.table)
    }

    /// Sends one batch; each item's write is a call of its own.
    async fn send(&self, endpoint: &Client, actions: &[(Key, Action)]) -> (Vec<Record>, Reply) {
        let request: Vec<(Key, ItemRequest)> = actions
            .iter()
            .map(|(key, action)| match action {
                Action::Put => (*key, ItemRequest::Put(self.writers.next(self.client))),
                Action::Delete => (*key, ItemRequest::Delete),
            })
            .collect();
        let requests: Vec<Value> =
            request.iter().map(|&(key, request)| self.request(key, request)).collect();
        let body = json!({ "RequestItems": { self.table.as_str(): requests } });
        let started = self.clock.now();
        let reply =
            endpoint.call_within(Operation::BatchWriteItem, &body, endpoint.timeout()).await;
        let ended = self.clock.now();
        let status = |key: Key| match &reply.outcome {
            Outcome::Ok(response) if unprocessed_keys(response).contains(&key) => {
                CallStatus::Failed
            }
            Outcome::Ok(_) => CallStatus::Ok,
            Outcome::NotSent(_) | Outcome::Failed { .. } => CallStatus::Failed,
            Outcome::Unknown(_) => CallStatus::Unknown,
        };
        let call = |(key, request): (Key, ItemRequest)| {
            PendingCall::unscheduled(self.client, key, request, started)
                .complete(status(key).into(), ended)
        };
        let calls = request.into_iter().map(call).collect();
        (calls, reply)
    }

    fn request(&self, key: Key, request: ItemRequest) -> Value {
        match request {
            ItemRequest::Put(new) | ItemRequest::PutIf { new, .. } => {
                json!({ "PutRequest": { "Item": items::item(key, new, self.item_bytes) } })
            }
            ItemRequest::Delete | ItemRequest::Get => {
                json!({ "DeleteRequest": { "Key": { "pk": { "S": key.to_string() } } } })
            }
        }
    }
}

/// The keys of a response's unprocessed writes.
fn unprocessed_keys(response: &Value) -> BTreeSet<Key> {
    let tables = response.get("UnprocessedItems").and_then(Value::as_object);
    let requests = tables.into_iter().flat_map(|tables| tables.values());
    let requests = requests.filter_map(Value::as_array).flatten();
    let key_of = |request: &Value| {
        let put = request.get("PutRequest").and_then(|put| put.get("Item"));
        put.or_else(|| request.get("DeleteRequest")?.get("Key")).and_then(items::key_of)
    };
    requests.filter_map(key_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::scripted::{Script, serve};

    fn bulk(url: String) -> BatchWriter {
        let writers = Arc::new(Writers::new(2, 0));
        BatchWriter::new(&[url], "t".to_owned(), 10, writers, 1, Clock::start()).unwrap()
    }

    #[tokio::test]
    async fn every_item_is_written_once_though_some_are_unprocessed() {
        let bulk = bulk(serve(Script::InMemoryStore).await).parallel(4);
        let actions: Vec<(Key, Action)> =
            (0..60).map(|request| (Key::Pool(request), Action::Put)).collect();
        let records = bulk.perform(actions).await.unwrap();
        let done = |status| records.iter().filter(move |request| request.status == status);
        let keys: BTreeSet<Key> = done(CallStatus::Ok).map(|request| request.key).collect();
        assert_eq!((done(CallStatus::Ok).count(), keys.len()), (60, 60));
        // The endpoint leaves the last item of each full batch for the next time.
        assert_eq!(done(CallStatus::Failed).count(), 2);
        assert!(
            records
                .iter()
                .all(|request| request.started < request.ended && request.write().is_some())
        );
        let read: BTreeSet<Key> = keys;
        let found = items::read(&bulk.endpoints[0], "t", &read).await.unwrap();
        for record in done(CallStatus::Ok) {
            assert_eq!(found[&record.key], record.write());
        }
    }

    #[tokio::test]
    async fn deletes_are_distinguished() {
        let bulk = bulk(serve(Script::InMemoryStore).await);
        let keys = || (0..4).map(Key::Pool);
        bulk.perform(keys().map(|key| (key, Action::Put)).collect()).await.unwrap();
        let gone: Vec<(Key, Action)> = keys().take(2).map(|key| (key, Action::Delete)).collect();
        let records = bulk.perform(gone).await.unwrap();
        assert!(
            records.iter().all(|request| request.request == ItemRequest::Delete
                && request.status == CallStatus::Ok)
        );
        let found = items::read(&bulk.endpoints[0], "t", &keys().collect()).await.unwrap();
        assert_eq!(found.values().filter(|request| request.is_some()).count(), 2);
    }
}
