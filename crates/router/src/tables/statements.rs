//! Statements of a `BatchExecuteStatement` whose table was not found.
//!
//! Other statements of the batch may have been applied, so the request is not forwarded again. A statement whose table
//! may exist elsewhere gets the error code that means "not applied, and can be retried".
//!
//! Tested by `tests/unavailable_tables.rs` and `tests/stale_tables.rs`.

use super::{Lookup, TableUnavailable, await_checks, replace_body, table_changing_error};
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
    let homes = shared.selector().homes(serving, shared.uptime());
    let tables = shared.tables();
    if tables.has(serving, table) {
        return if lookup.may_be_replicated(&tables, table) {
            Err(table_changing_error(table))
        } else {
            Ok(())
        };
    }
    match tables.holders(table).next() {
        Some(holder) if homes.contains(&holder) && !is_mixed => Err(table_changing_error(table)),
        Some(holder) => Err(lookup.unavailable_error(table, holder, homes.contains(&holder))),
        None => Ok(()),
    }
}
