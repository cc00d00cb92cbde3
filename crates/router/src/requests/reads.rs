//! Classifies requests by what they need of a region.

use meridian_wire::Operation;
use serde_json::Value;

/// Whether an operation changes nothing, so that it may be sent twice.
pub(crate) fn is_read(target: &str) -> bool {
    let operation = target.rsplit_once('.').map_or("", |(_, operation)| operation);
    ["Get", "BatchGet", "TransactGet", "Query", "Scan", "Search", "Describe", "List"]
        .iter()
        .any(|prefix| operation.starts_with(prefix))
}

/// Whether a request neither writes nor needs the latest writes. PartiQL statements are not inspected.
pub(crate) fn is_eventual_read(operation: Operation, body: &[u8]) -> bool {
    let is_strong = |part: &Value| part["ConsistentRead"] == true;
    let request = || serde_json::from_slice::<Value>(body).unwrap_or_default();
    match operation {
        Operation::GetItem | Operation::Query | Operation::Scan => !is_strong(&request()),
        Operation::BatchGetItem => {
            !request()["RequestItems"].as_object().is_some_and(|all| all.values().any(is_strong))
        }
        Operation::TransactGetItems => false,
        _ => is_read(&operation.target()),
    }
}
