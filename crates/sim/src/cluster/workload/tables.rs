//! The tables of a run, and the form of their items.
//!
//! Every table has the string key `pk`. The attribute `v` holds a number that is unique to the
//! request that wrote it, and `g` is the key of the global index.

use serde_json::{Value, json};

/// A busy global table with an index, a stream and point-in-time recovery.
pub const ITEMS: &str = "items";
/// A global table that is written so rarely that its partitions sleep.
pub const COLD: &str = "cold";
/// A regional table of linearizable registers.
pub const REGISTERS: &str = "registers";
/// A regional or strong table that is written only by transactions.
pub const ACCOUNTS: &str = "accounts";
/// If [`ACCOUNTS`] can be strong, a second table to which each transfer makes the same changes.
pub const LEDGER: &str = "ledger";
/// A regional or strong table with a sort key and a local index. `workload::orders` describes its items.
pub const ORDERS: &str = "orders";
/// A table that the operator creates, changes and deletes during the faults.
pub const SCRATCH: &str = "scratch";
/// In some seeds, a strong table with registers and items, an index, a stream and point-in-time recovery.
pub const STRONG: &str = "strong";
/// In some seeds, a regional or strong table whose items expire, as some of [`ITEMS`] then do.
pub const SESSIONS: &str = "sessions";
/// In some seeds, a global table of counters whose write region the operator moves.
pub const MOVED: &str = "moved";
/// In some seeds, a table of old items whose replicas outside the home region the operator adds and removes.
pub const ROAMING: &str = "roaming";
/// In some seeds, a regional table that an evacuation leaves behind, and that then gets a replica in the target.
pub const KEPT: &str = "kept";
/// In some seeds, a global table that is written only while the routers' region fails and returns.
pub const RETURNING: &str = "returning";
pub const INDEX: &str = "by-g";
/// In some seeds, an index of [`ITEMS`] on `e`, whose only component is the value.
pub const VECTOR_INDEX: &str = "by-e";

pub fn key(key: &str) -> Value {
    json!({"pk": {"S": key}})
}

/// One item in four is not in the index.
pub fn item(key: &str, value: u64) -> Value {
    let mut item = json!({"pk": {"S": key}, "v": {"S": value.to_string()}});
    if !value.is_multiple_of(4) {
        item["g"] = json!({"S": (value % 7).to_string()});
        item["e"] = json!({"L": [{"N": value.to_string()}]});
    }
    item
}

/// The attribute `v`; none if there is no item.
pub fn value_of(item: &Value) -> Option<u64> {
    item["v"]["S"].as_str()?.parse().ok()
}

pub fn key_of(item: &Value) -> String {
    item["pk"]["S"].as_str().unwrap_or_default().to_owned()
}

fn attribute(name: &str) -> Value {
    json!({"AttributeName": name, "AttributeType": "S"})
}

fn key_schema(name: &str) -> Value {
    json!([{"AttributeName": name, "KeyType": "HASH"}])
}

fn index() -> Value {
    json!({"IndexName": INDEX, "KeySchema": key_schema("g"), "Projection": {"ProjectionType": "ALL"}})
}

pub fn vector_index() -> Value {
    json!({"IndexName": VECTOR_INDEX, "VectorAttribute": {"AttributeName": "e"}, "Dimensions": 1,
        "DistanceFunction": "DOT_PRODUCT", "Projection": {"ProjectionType": "ALL"}})
}

/// The body of CreateTable.
pub fn create(table: &str) -> Value {
    let mut body = json!({
        "TableName": table,
        "AttributeDefinitions": [attribute("pk")],
        "KeySchema": key_schema("pk"),
        "BillingMode": "PAY_PER_REQUEST",
    });
    if [ITEMS, STRONG].contains(&table) {
        body["AttributeDefinitions"] = json!([attribute("pk"), attribute("g")]);
        body["GlobalSecondaryIndexes"] = json!([index()]);
    }
    if [ITEMS, ROAMING, SCRATCH, SESSIONS, STRONG].contains(&table) {
        body["StreamSpecification"] =
            json!({"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"});
    }
    body
}

/// The body of the UpdateTable that adds or removes the index.
pub fn change_index(table: &str, adds: bool) -> Value {
    if adds {
        json!({
            "TableName": table,
            "AttributeDefinitions": [attribute("g")],
            "GlobalSecondaryIndexUpdates": [{"Create": index()}],
        })
    } else {
        json!({"TableName": table, "GlobalSecondaryIndexUpdates": [{"Delete": {"IndexName": INDEX}}]})
    }
}

/// The body of the UpdateTable that adds or removes a replica.
pub fn change_replica(table: &str, region: &str, adds: bool) -> Value {
    let change = if adds { "Create" } else { "Delete" };
    json!({"TableName": table, "ReplicaUpdates": [{change: {"RegionName": region}}]})
}

/// The body of the UpdateTable that makes a table strong.
pub fn make_strong(table: &str, replicas: &[String], witness: Option<&str>) -> Value {
    let create = |region: &str| json!({"Create": {"RegionName": region}});
    let replicas: Value = replicas.iter().map(|region| create(region)).collect();
    let mut body =
        json!({"TableName": table, "MultiRegionConsistency": "STRONG", "ReplicaUpdates": replicas});
    if let Some(witness) = witness {
        body["GlobalTableWitnessUpdates"] = json!([create(witness)]);
    }
    body
}
