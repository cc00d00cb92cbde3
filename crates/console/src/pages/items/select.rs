//! Fills a page with the items that a PartiQL `SELECT` matches.
//!
//! `Limit` counts the items that a call examines, not those that match. The limit therefore grows while the
//! matches fit on the page. A response with too many is discarded, because a token cannot point into it.
//!
//! Tested by `tests/console/test_console_items.py`.

use super::results::ITEMS_PER_PAGE;
use crate::api::{Api, RequestError};
use meridian_client::dynamo::Operation;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Each call reads at most 1 MB.
const CALLS_MAX: usize = 64;
/// No further call begins after this time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
const ITEMS_PER_CALL_MAX: usize = 100_000;

/// Returns the combined response. It has a `NextToken` without a full page only if the search reached its limits.
pub async fn page(api: &Api<'_>, mut request: Value) -> Result<Value, RequestError> {
    let started = Instant::now();
    let mut items = Vec::new();
    let mut limit = ITEMS_PER_PAGE;
    for _ in 0..CALLS_MAX {
        request["Limit"] = json!(limit);
        let response = api.call(Operation::ExecuteStatement, &request).await?;
        let matches = response["Items"].as_array().map(Vec::as_slice).unwrap_or_default();
        let room = ITEMS_PER_PAGE - items.len();
        if matches.len() > room && limit > room {
            limit = (limit * room / matches.len()).max(room);
        } else {
            items.extend_from_slice(matches);
            request["NextToken"] = response["NextToken"].clone();
            limit = (limit * 2).min(ITEMS_PER_CALL_MAX);
        }
        let is_complete = items.len() >= ITEMS_PER_PAGE || request["NextToken"].is_null();
        if is_complete || started.elapsed() >= SEARCH_TIMEOUT {
            break;
        }
    }
    Ok(json!({"Items": items, "NextToken": request["NextToken"]}))
}
