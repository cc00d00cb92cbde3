//! Tables that the serving region lacks.
//!
//! That region reports such a table as not found, and frameworks react by creating it. The router instead forwards the
//! request to a region that can serve the table, and otherwise reports the table as unavailable, which clients retry.
//!
//! # Invariants
//!
//! - Only item requests are forwarded while all regions of their table are available. `DeleteTable` removes one replica,
//!   so a repeated one must not reach the next.
//! - While the serving region has every table, no body is parsed except those of `CreateTable`, of `DeleteTable`, and of
//!   requests that were not found.
//! - Only a request that changed nothing is forwarded again or gets the 503.
//! - No write or strong read of a table that the serving region has goes to another region.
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
    let lookup = Lookup { shared, serving: region, is_not_found: false, lacking: &[] };
    match operation {
        Some(Operation::CreateTable) => lookup.check_named(Operation::CreateTable, body),
        // Its response comes too late, because other statements may have been applied by then.
        Some(operation @ Operation::BatchExecuteStatement)
            if shared.tables().has_others(region) =>
        {
            match lookup.check_named(operation, body) {
                Err(home @ Elsewhere::Home(_)) => Err(home),
                Err(Elsewhere::Unavailable(_)) | Ok(()) => Ok(()),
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

/// Checks the response of `region` to a request. The regions in `lacking` have not found its table either.
pub(super) fn check_response(
    shared: &Shared,
    (region, lacking): (usize, &[usize]),
    operation: Option<Operation>,
    body: &[u8],
    response: &mut Response<Bytes>,
) -> Result<(), Elsewhere> {
    let Some(operation) = operation else { return Ok(()) };
    let lookup = |is_not_found| Lookup { shared, serving: region, is_not_found, lacking };
    match (response.status(), operation) {
        (StatusCode::OK, Operation::BatchExecuteStatement)
            if shared.tables().has_others(region) =>
        {
            lookup(false).rewrite_statement_errors(response);
            Ok(())
        }
        _ if is_not_found(response) => lookup(true).check_named(operation, body),
        _ => Ok(()),
    }
}

/// The type is the first member of an error, so that the rest, which may hold an item, need not be read.
pub(super) fn is_not_found(response: &Response<Bytes>) -> bool {
    let kind = || response.body().split(|byte| *byte == b'"').nth(3).unwrap_or_default();
    response.status() == StatusCode::BAD_REQUEST
        && NOT_FOUND.iter().any(|name| kind().ends_with(name.as_bytes()))
}

/// The search for the tables of one request in the other regions.
struct Lookup<'s> {
    shared: &'s Shared,
    serving: usize,
    /// Whether the serving region has reported one of them as missing.
    is_not_found: bool,
    /// The other regions that have reported the same.
    lacking: &'s [usize],
}

impl Lookup<'_> {
    fn check_named(&self, operation: Operation, body: &[u8]) -> Result<(), Elsewhere> {
        let (named, now) = (named_tables(operation, body), self.shared.since_begin());
        let (homes, unavailable) = {
            let choice = self.shared.choice();
            (choice.homes(self.serving, now), choice.unavailable(self.serving, now))
        };
        let tables = self.shared.tables();
        // The list of the serving region lags behind the removal of its replica.
        let was_removed = |table: &str, holder: usize| {
            self.is_not_found
                && operation.is_about_items()
                && named.len() == 1
                && tables.are_replicas([self.serving, holder], table)
        };
        let holder = |table: &str| {
            tables.holders(table).find(|holder| {
                *holder != self.serving
                    && !self.lacking.contains(holder)
                    && (!tables.has(self.serving, table) || was_removed(table, *holder))
                    && (operation.is_about_items() || unavailable.contains(holder))
            })
        };
        let Some((table, holder)) = named.iter().find_map(|it| Some((it, holder(it)?))) else {
            return Ok(());
        };
        let has_all = |home: &usize| named.iter().all(|table| tables.has(*home, table));
        let is_served =
            named.iter().find(|other| *other != table && tables.has(self.serving, other));
        let home = homes.iter().copied().filter(|it| !self.lacking.contains(it)).find(has_all);
        let error = match (home, is_served) {
            (Some(home), None) => return Err(Elsewhere::Home(home)),
            (Some(home), Some(_)) if is_eventual_read(operation, body) => {
                return Err(Elsewhere::Home(home));
            }
            // Another table of the request exists nowhere.
            (None, _)
                if named.iter().any(|it| tables.holders(it).next().is_none())
                    && homes.contains(&holder) =>
            {
                return Ok(());
            }
            _ => self.unavailable(table, holder, homes.contains(&holder)),
        };
        Err(Elsewhere::Unavailable(error))
    }

    /// `is_reachable` means that `holder` could serve the table alone, but not the request's other tables.
    fn unavailable(&self, table: &str, holder: usize, is_reachable: bool) -> TableUnavailable {
        let (holder, serving) = (self.shared.name(holder), self.shared.name(self.serving));
        TableUnavailable(match is_reachable {
            true => format!(
                "Table {table} exists in region {holder} and has no replica in {serving}, and another table of the \
                 request is served elsewhere. Send a separate request for each."
            ),
            false => format!(
                "Table {table} exists in region {holder}, which is unavailable, and has no replica in {serving}. \
                 Retry when {holder} is back in service."
            ),
        })
    }

    fn check(&self, table: &str) -> Result<(), TableUnavailable> {
        let homes = self.shared.choice().homes(self.serving, self.shared.since_begin());
        let tables = self.shared.tables();
        match tables.holders(table).next().filter(|_| !tables.has(self.serving, table)) {
            Some(holder) => Err(self.unavailable(table, holder, homes.contains(&holder))),
            None => Ok(()),
        }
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
