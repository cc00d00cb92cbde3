//! Items of [`REGISTERS`] that never change, and the property `reads`: a paginated Scan returns each of them once,
//! and no replica that was created by a split lacks them.

use crate::cluster::workload::client::Client;
use crate::cluster::workload::tables::{self, REGISTERS, key_of};
use meridian_wire::Operation;
use serde_json::{Value, json};

const COUNT: u64 = 6;
const PAGE_ITEMS: u64 = 2;

fn key(number: u64) -> String {
    format!("fixed{number}")
}

/// The body of the TransactWriteItems that creates the items.
pub fn create() -> Value {
    let put = |n| json!({"Put": {"TableName": REGISTERS, "Item": tables::item(&key(n), 0)}});
    json!({"TransactItems": (0..COUNT).map(put).collect::<Vec<_>>()})
}

pub async fn read(mut client: Client) {
    let world = std::sync::Arc::clone(&client.world);
    let partitions = || world.table(world.plan.home, REGISTERS).map(|one| one.partitions.clone());
    let initial = partitions();
    while client.think(300).await {
        if client.random.chance(100) {
            scan(&mut client).await;
        }
        // A replica of an initial partition may be replaying its log from before the items were written.
        let is_split = partitions()
            .zip(initial.as_ref())
            .is_some_and(|(now, initial)| !now.iter().any(|id| initial.contains(id)));
        if is_split {
            get(&mut client).await;
        }
    }
}

async fn get(client: &mut Client) {
    let key = key(client.random.below(COUNT));
    let body = json!({"TableName": REGISTERS, "Key": tables::key(&key)});
    let response = client.attempt(Operation::GetItem, &body).await;
    if response.is_ok_and(|response| response["Item"].is_null()) {
        client.world.journal.violation("reads", format!("GetItem does not find {key}"));
    }
}

async fn scan(client: &mut Client) {
    let mut body = json!({"TableName": REGISTERS, "ConsistentRead": true, "Limit": PAGE_ITEMS});
    let mut keys = Vec::new();
    loop {
        let Ok(mut page) = client.send(Operation::Scan, &body).await else { return };
        keys.extend(page["Items"].as_array().into_iter().flatten().map(key_of));
        body["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
        if body["ExclusiveStartKey"].is_null() || !client.think(200).await {
            break;
        }
    }
    keys.retain(|key| key.starts_with("fixed"));
    keys.sort();
    if body["ExclusiveStartKey"].is_null() && !keys.iter().cloned().eq((0..COUNT).map(key)) {
        client.world.journal.violation("reads", format!("a Scan returns {keys:?}"));
    }
}
