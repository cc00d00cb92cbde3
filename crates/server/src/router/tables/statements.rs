//! Statements of a `BatchExecuteStatement` whose table was not found.
//!
//! Other statements of the batch may have been applied, so the request is not forwarded again. A statement whose table
//! may exist elsewhere gets the code by which nodes report one that was not applied and can be retried.
//!
//! Tested by `router/tests/unavailable_tables.rs` and `router/tests/stale_tables.rs`.

use super::{Lookup, TableUnavailable, await_checks, changing, replace_body};
use bytes::Bytes;
use http::Response;
use serde_json::{Value, json};
use tokio::time::Instant;

pub(super) async fn rewrite_errors(
    lookup: &Lookup<'_>,
    response: &mut Response<Bytes>,
    deadline: Instant,
) {
    if !str::from_utf8(response.body()).is_ok_and(|it| it.contains("\"ResourceNotFound\"")) {
        return;
    }
    let Ok(mut body) = serde_json::from_slice::<Value>(response.body()) else { return };
    let Some(results) = body.get_mut("Responses").and_then(Value::as_array_mut) else { return };
    let is_listed = |table: &str| lookup.shared.tables().has(lookup.serving, table);
    let is_contradicted = results.iter().filter_map(missing_table).any(is_listed);
    let is_mixed = results.iter().any(|it| it["TableName"] != results[0]["TableName"]);
    let checked = await_checks(lookup.shared, lookup.since(is_contradicted), deadline).await;
    let mut is_changed = false;
    for result in results {
        if let Some(table) = missing_table(result)
            && let Err(TableUnavailable(message)) =
                check(lookup, table, is_mixed).and(checked.clone())
        {
            result["Error"] = json!({"Code": "ThrottlingError", "Message": message});
            is_changed = true;
        }
    }
    if is_changed {
        replace_body(response, &body);
    }
}

fn missing_table(result: &Value) -> Option<&str> {
    result["TableName"].as_str().filter(|_| result["Error"]["Code"] == "ResourceNotFound")
}

/// `is_mixed` means that the batch names other tables too.
fn check(lookup: &Lookup<'_>, table: &str, is_mixed: bool) -> Result<(), TableUnavailable> {
    let Lookup { shared, serving, .. } = *lookup;
    let homes = shared.choice().homes(serving, shared.since_begin());
    let tables = shared.tables();
    if tables.has(serving, table) {
        return if lookup.may_be_replicated(&tables, table) {
            Err(changing(table))
        } else {
            Ok(())
        };
    }
    match tables.holders(table).next() {
        Some(holder) if homes.contains(&holder) && !is_mixed => Err(changing(table)),
        Some(holder) => Err(lookup.unavailable(table, holder, homes.contains(&holder))),
        None => Ok(()),
    }
}
