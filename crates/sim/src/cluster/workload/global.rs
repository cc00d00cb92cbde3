//! Clients of the global tables, and the property `acknowledged-writes`: every acknowledged write
//! was committed, and no write was committed whose client was told that it had no effect.
//!
//! `properties::contents` checks what becomes of committed writes.

use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Failure};
use crate::cluster::workload::tables::{self, COLD, ITEMS, SCRATCH, SESSIONS, STRONG, value_of};
use crate::cluster::world::World;
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Clients write a window of this many keys, so that regions conflict.
const WINDOW_KEYS: u64 = 6;
/// The window moves on by one key this often. A lost or resurrected write therefore stays visible.
const WINDOW_STEP_MS: u64 = 400;

/// The outcome of a write, as reported to its client.
#[derive(Clone)]
pub enum WriteResult {
    Put(u64),
    NotPut(u64),
    /// The item of this key, which had this value, was deleted.
    Deleted(String, u64),
}

/// Puts and deletes items of [`ITEMS`] or [`STRONG`], which have no key in common.
pub async fn write_items(mut client: Client, table: &str) -> Vec<WriteResult> {
    let mut outcomes = Vec::new();
    let (prefix, pause_ms_max) = if table == STRONG { ('t', 600) } else { ('k', 300) };
    while client.think(pause_ms_max).await {
        let first = client.world.journal.elapsed_ms() / WINDOW_STEP_MS;
        let key = format!("{prefix}{}", first + client.random.below(WINDOW_KEYS));
        if table == ITEMS && client.random.chance(100) {
            let other = format!("{prefix}{}", first + WINDOW_KEYS);
            outcomes.extend(put_together(&mut client, [key, other]).await);
            continue;
        }
        if client.random.chance(700) {
            outcomes.extend(put(&mut client, table, &key).await);
            continue;
        }
        let body = json!({"TableName": table, "Key": tables::key(&key), "ReturnValues": "ALL_OLD"});
        if let Ok(response) = client.send(Operation::DeleteItem, &body).await {
            client.world.journal.count(Event::WriteAcknowledged);
            outcomes.extend(
                value_of(&response["Attributes"]).map(|old| WriteResult::Deleted(key, old)),
            );
        }
    }
    outcomes
}

/// Puts items into [`COLD`], with pauses in which it falls asleep.
pub async fn write_rarely(mut client: Client) -> Vec<WriteResult> {
    let mut outcomes = Vec::new();
    while client.think(30_000).await {
        outcomes.extend(wake(&mut client).await);
    }
    outcomes
}

/// Puts a new item into [`COLD`].
pub async fn wake(client: &mut Client) -> Option<WriteResult> {
    put_new(client, COLD).await
}

pub async fn put_new(client: &mut Client, table: &str) -> Option<WriteResult> {
    let key = format!("k{}", client.world.next_number());
    put(client, table, &key).await
}

/// Puts items into [`SCRATCH`], where it exists. It does not retry, since the retry could reach the
/// next table of that name.
pub async fn write_scratch(mut client: Client) {
    while client.think(600).await {
        let value = client.world.next_number();
        let item = client.world.plan.sized_item(&format!("s{value}"), value);
        let body = json!({"TableName": SCRATCH, "Item": item});
        if client.attempt(Operation::PutItem, &body).await.is_ok() {
            client.world.journal.count(Event::WriteAcknowledged);
        }
    }
}

async fn put(client: &mut Client, table: &str, key: &str) -> Option<WriteResult> {
    let value = client.world.next_number();
    let item = client.world.plan.sized_item(key, value);
    let body = json!({"TableName": table, "Item": item});
    send_puts(client, Operation::PutItem, &body).await.map(|outcome| outcome(value))
}

/// Puts items into [`ITEMS`] in one transaction.
async fn put_together(client: &mut Client, keys: [String; 2]) -> Vec<WriteResult> {
    let items = keys.map(|key| (key, client.world.next_number()));
    let puts = items.each_ref().map(|(key, value)| {
        let item = client.world.plan.sized_item(key, *value);
        json!({"Put": {"TableName": ITEMS, "Item": item}})
    });
    let outcome =
        send_puts(client, Operation::TransactWriteItems, &json!({"TransactItems": puts})).await;
    items.into_iter().filter_map(|(_, value)| Some(outcome?(value))).collect()
}

/// Returns what the client was told about each value, unless the outcome is unknown.
pub async fn send_puts(
    client: &mut Client,
    operation: Operation,
    body: &Value,
) -> Option<fn(u64) -> WriteResult> {
    let result = client.send(operation, body).await;
    match &result {
        // A region lacks the table while it is being rebuilt, or while the strong table is regional.
        Err(Failure::Rejected(ApiError::ResourceNotFound(_))) => {}
        Err(Failure::Rejected(ApiError::TransactionCanceled(_))) => {}
        _ => client.expect_no_rejection(&operation.target(), &result),
    }
    match result {
        Ok(_) => {
            client.world.journal.count(Event::WriteAcknowledged);
            Some(WriteResult::Put)
        }
        Err(Failure::Unknown) => None,
        Err(Failure::NotApplied | Failure::Rejected(_)) => Some(WriteResult::NotPut),
    }
}

pub fn check(world: &World, outcomes: &[WriteResult]) {
    let ids = [ITEMS, COLD, SESSIONS, STRONG]
        .into_iter()
        .filter_map(|name| world.table(world.plan.home, name));
    let changes: Vec<_> = ids.flat_map(|table| world.changes.of(table.id)).collect();
    let committed: BTreeSet<u64> = changes.iter().filter_map(|change| change.value).collect();
    let is_deleted = |key: &str, old: u64| {
        let of_key = || changes.iter().filter(|change| change.key == key);
        let put = of_key().filter(|change| change.value == Some(old)).map(|c| c.version).min();
        of_key().any(|change| change.value.is_none() && Some(change.version) > put)
    };
    for outcome in outcomes {
        let detail = match outcome {
            WriteResult::Put(value) if !committed.contains(value) => {
                format!("the put of {value} was acknowledged but not committed")
            }
            WriteResult::NotPut(value) if committed.contains(value) => {
                format!("the put of {value} was committed, but reported to have no effect")
            }
            WriteResult::Deleted(key, old) if !is_deleted(key, *old) => {
                format!("the delete of {key}={old} was acknowledged but not committed")
            }
            _ => continue,
        };
        world.journal.violation("acknowledged-writes", detail);
    }
}
