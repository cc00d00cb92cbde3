//! The UpdateTable requests that convert a regional table to a strong table, and back.
//!
//! Tested by `tests/operations/regions/test_strong.py`.

use serde_json::{Value, json};

pub fn is_strong(description: &Value) -> bool {
    description["MultiRegionConsistency"] == "STRONG"
}

/// The request that makes a table strong. `replicas` omits the region that receives the request.
pub fn conversion(table: &str, replicas: &[&str], witness: Option<&str>) -> Value {
    let mut body = update(table, "Create", replicas, witness);
    body["MultiRegionConsistency"] = json!("STRONG");
    body
}

pub fn reversal(table: &str, replicas: &[&str], witness: Option<&str>) -> Value {
    update(table, "Delete", replicas, witness)
}

fn update(table: &str, action: &str, replicas: &[&str], witness: Option<&str>) -> Value {
    let change = |region: &str| json!({ action: { "RegionName": region } });
    let replicas: Value = replicas.iter().copied().map(change).collect();
    let mut body = json!({ "TableName": table, "ReplicaUpdates": replicas });
    if let Some(witness) = witness {
        body["GlobalTableWitnessUpdates"] = json!([change(witness)]);
    }
    body
}
