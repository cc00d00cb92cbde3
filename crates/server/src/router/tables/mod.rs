//! Tables that exist only in an unavailable region.
//!
//! The region that serves the traffic reports such a table as not found, and frameworks react by creating it. The
//! router instead forwards the request to the table's region if that still serves it, and otherwise reports the table
//! as unavailable, which clients retry.
//!
//! # Invariants
//!
//! - While every region is available, no body is parsed except those of `CreateTable` and `DeleteTable`.
//! - Only a request that changed nothing is forwarded again or gets the 503.
//! - No write or strong read of a table that the serving region has goes to the region that was left.
//!
//! Tested by `router/tests/unavailable_tables.rs` and `router/tests/owners.rs`.

mod inventory;
mod poll;

pub(super) use inventory::Inventory;
pub(super) use poll::poll;

use super::Shared;
use super::reads::is_eventual_read;
use crate::http::set_checksum;
use bytes::Bytes;
use http::{Response, StatusCode};
use meridian_api::named_tables;
use meridian_wire::Operation;
use serde_json::{Value, json};

/// The errors by which a node reports a missing table.
const NOT_FOUND: [&str; 2] = ["#ResourceNotFoundException", "#TableNotFoundException"];

/// The message for a client whose table is unavailable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableUnavailable(pub(super) String);

/// What becomes of a request for a table that the serving region lacks.
pub(super) enum Elsewhere {
    /// It goes to the region at this position.
    Home(usize),
    Unavailable(TableUnavailable),
}

/// Checks a request before it is sent to `region`: it must not create a second table of the same name.
pub(super) fn check_request(
    shared: &Shared,
    region: usize,
    operation: Option<Operation>,
    body: &[u8],
) -> Result<(), Elsewhere> {
    match operation {
        Some(Operation::CreateTable) => Outage::seen_from(shared, region)
            .map_or(Ok(()), |outage| outage.check_named(Operation::CreateTable, body)),
        // Its response comes too late, because other statements may have been applied by then.
        Some(operation @ Operation::BatchExecuteStatement) => {
            match Outage::seen_from(shared, region).map(|it| it.check_named(operation, body)) {
                Some(Err(home @ Elsewhere::Home(_))) => Err(home),
                Some(Err(Elsewhere::Unavailable(_)) | Ok(())) | None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Records the table that a request created or deleted in `region`.
pub(super) fn record(
    shared: &Shared,
    region: usize,
    operation: Option<Operation>,
    body: &[u8],
    status: StatusCode,
) {
    if let Some(operation @ (Operation::CreateTable | Operation::DeleteTable)) = operation
        && status == StatusCode::OK
    {
        let exists = operation == Operation::CreateTable;
        for table in named_tables(operation, body) {
            shared.tables().observed(region, &table, exists, shared.since_begin());
        }
    }
}

/// Checks the response of `region` to a request.
pub(super) fn check_response(
    shared: &Shared,
    region: usize,
    operation: Option<Operation>,
    body: &[u8],
    response: &mut Response<Bytes>,
) -> Result<(), Elsewhere> {
    let Some(operation) = operation else { return Ok(()) };
    match (response.status(), operation) {
        (StatusCode::OK, Operation::BatchExecuteStatement) => {
            if let Some(outage) = Outage::seen_from(shared, region) {
                outage.rewrite_statement_errors(response);
            }
        }
        (StatusCode::BAD_REQUEST, _) if is_not_found(response.body()) => {
            if let Some(outage) = Outage::seen_from(shared, region) {
                return outage.check_named(operation, body);
            }
        }
        _ => {}
    }
    Ok(())
}

/// The type is the first member of an error, so that the rest, which may hold an item, need not be read.
fn is_not_found(error: &[u8]) -> bool {
    let kind = error.split(|byte| *byte == b'"').nth(3).unwrap_or_default();
    NOT_FOUND.iter().any(|name| kind.ends_with(name.as_bytes()))
}

/// The regions that are unavailable while another one serves a request.
struct Outage<'s> {
    shared: &'s Shared,
    serving: usize,
    unavailable: Vec<usize>,
}

impl<'s> Outage<'s> {
    fn seen_from(shared: &'s Shared, serving: usize) -> Option<Self> {
        let unavailable = shared.choice().unavailable(serving, shared.since_begin());
        (!unavailable.is_empty()).then_some(Outage { shared, serving, unavailable })
    }

    fn check_named(&self, operation: Operation, body: &[u8]) -> Result<(), Elsewhere> {
        let named = named_tables(operation, body);
        let Some((table, error)) = named.iter().find_map(|it| Some((it, self.check(it).err()?)))
        else {
            return Ok(());
        };
        let now = self.shared.since_begin();
        let mut homes = self.unavailable.clone();
        homes.retain(|region| self.shared.choice().serves_own_tables(*region, now));
        let tables = self.shared.tables();
        let has_all = |home: &usize| named.iter().all(|table| tables.has(*home, table));
        let Some(home) = homes.into_iter().find(has_all) else {
            return Err(Elsewhere::Unavailable(error));
        };
        match named.iter().find(|table| tables.has(self.serving, table)) {
            Some(global) if !is_eventual_read(operation, body) => {
                let (home, serving) = (self.shared.name(home), self.shared.name(self.serving));
                Err(Elsewhere::Unavailable(TableUnavailable(format!(
                    "Table {table} exists only in region {home}, and table {global} is served by {serving}. \
                     Send a separate request for each, or retry when traffic has returned to {home}."
                ))))
            }
            Some(_) | None => Err(Elsewhere::Home(home)),
        }
    }

    fn check(&self, table: &str) -> Result<(), TableUnavailable> {
        let tables = self.shared.tables();
        let holder = self.unavailable.iter().find(|region| tables.has(**region, table));
        let Some(holder) = holder.filter(|_| !tables.has(self.serving, table)) else {
            return Ok(());
        };
        let (holder, serving) = (self.shared.name(*holder), self.shared.name(self.serving));
        Err(TableUnavailable(format!(
            "Table {table} exists in region {holder}, which is unavailable, and has no replica in {serving}. \
             Retry when {holder} is back in service."
        )))
    }

    /// Other statements of the batch may have been applied, so each gets its own error: the code by which nodes
    /// report a statement that was not applied and can be retried.
    fn rewrite_statement_errors(&self, response: &mut Response<Bytes>) {
        let Ok(mut body) = serde_json::from_slice::<Value>(response.body()) else { return };
        let results = body.get_mut("Responses").and_then(Value::as_array_mut);
        let mut is_changed = false;
        for result in results.into_iter().flatten() {
            if result["Error"]["Code"] == "ResourceNotFound"
                && let Some(table) = result["TableName"].as_str()
                && let Err(TableUnavailable(message)) = self.check(table)
            {
                result["Error"] = json!({"Code": "ThrottlingError", "Message": message});
                is_changed = true;
            }
        }
        if is_changed {
            let body = Bytes::from(body.to_string());
            set_checksum(response.headers_mut(), crc32fast::hash(&body));
            *response.body_mut() = body;
        }
    }
}
