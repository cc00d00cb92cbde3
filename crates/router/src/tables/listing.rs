//! Adds the tables that other regions serve to a response of `ListTables`.
//!
//! The serving region has validated and authorized the request. The tables of a region that cannot serve them are
//! omitted, so that a client which describes every listed table works during an outage.
//!
//! Tested below, and by `tests/table_names.rs`.

use super::{TableUnavailable, await_checks, replace_body};
use crate::Shared;
use bytes::Bytes;
use http::Response;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of names in one response (AWS: ListTables).
const NAMES_MAX: usize = 100;
/// How long a response waits for new lists of the other regions.
const REFRESH_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) async fn complete(
    shared: &Shared,
    serving: usize,
    request: &[u8],
    response: &mut Response<Bytes>,
    deadline: Instant,
) -> Result<(), TableUnavailable> {
    await_checks(shared, Duration::ZERO, deadline).await?;
    if tables_served_elsewhere(shared, serving).is_empty() {
        return Ok(());
    }
    // A table that the client has just deleted should not be listed, but the last list of a slow region must suffice.
    let deadline = deadline.min(Instant::now() + REFRESH_TIME_MAX);
    drop(await_checks(shared, shared.uptime(), deadline).await);
    let request = serde_json::from_slice(request).unwrap_or_default();
    let Ok(page) = serde_json::from_slice(response.body()) else { return Ok(()) };
    replace_body(response, &merge_page(&request, &page, &tables_served_elsewhere(shared, serving)));
    Ok(())
}

fn tables_served_elsewhere(shared: &Shared, serving: usize) -> BTreeSet<String> {
    let homes = shared.selector().homes(serving, shared.uptime());
    let tables = shared.tables();
    homes.into_iter().flat_map(|home| tables.tables_missing_from(home, &[serving])).collect()
}

fn merge_page(request: &Value, page: &Value, others: &BTreeSet<String>) -> Value {
    let after = request["ExclusiveStartTableName"].as_str().unwrap_or_default();
    let limit = request["Limit"].as_u64().and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(NAMES_MAX).min(NAMES_MAX);
    let own = page["TableNames"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let others = others.iter().map(String::as_str).filter(|name| *name > after);
    let all: BTreeSet<&str> = own.chain(others).collect();
    // If the serving region has more tables, its page is full, so no name beyond that page is included.
    let has_more = all.len() > limit || page["LastEvaluatedTableName"].is_string();
    let names: Vec<&str> = all.into_iter().take(limit).collect();
    match names.last() {
        Some(last) if has_more => json!({"LastEvaluatedTableName": last, "TableNames": names}),
        _ => json!({ "TableNames": names }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_every_size_list_each_table_once_and_in_order() {
        let own = BTreeSet::from(["b", "c", "d", "g"].map(str::to_owned));
        let others = BTreeSet::from(["a", "d", "e", "h", "i"].map(str::to_owned));
        for limit in 1..10 {
            let mut request = json!({ "Limit": limit });
            let mut listed = String::new();
            loop {
                let page = merge_page(&request, &merge_page(&request, &Value::Null, &own), &others);
                let names = page["TableNames"].as_array().unwrap();
                assert!(names.len() <= limit);
                listed.extend(names.iter().filter_map(Value::as_str));
                let Some(last) = page.get("LastEvaluatedTableName") else { break };
                request["ExclusiveStartTableName"] = last.clone();
            }
            assert_eq!(listed, "abcdeghi", "limit {limit}");
        }
    }
}
