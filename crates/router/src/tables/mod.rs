//! Tables that the serving region lacks.
//!
//! That region reports such a table as not found, and frameworks react by creating it. The router instead forwards the
//! request to a region that can serve the table, and otherwise reports the table as unavailable, which clients retry.
//!
//! # Invariants
//!
//! - A name means the same table for every operation: that of the serving region, or else that of the best-ranked
//!   region that has the table (its *home*).
//! - `DeleteTable` removes one replica, so a retry of that request must not reach another region's replica.
//! - While the serving region has every table, no body is parsed except those of requests that create or delete a table,
//!   and of requests that were not found.
//! - Only a request that changed nothing is forwarded again or gets the 503.
//! - No write or strong read of a table that the serving region has goes to another region.
//! - A table is reported as not found only by lists that are recent enough (`checks`).
//!
//! Tested by `tests/unavailable_tables.rs`, `tests/owners.rs`, `tests/table_names.rs` and `tests/stale_tables.rs`.

mod checks;
mod inventory;
mod listing;
mod names;
mod poll;
mod statements;

pub(crate) use checks::Checks;
pub(crate) use inventory::Inventory;
pub(crate) use poll::poll;

use crate::Shared;
use crate::requests::reads::is_eventual_read;
use bytes::Bytes;
use checks::await_checks;
use http::{Response, StatusCode};
use meridian_server::http::set_checksum;
use meridian_wire::{ApiError, Operation};
use names::{new_table, used_tables};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The errors by which a node reports a missing table.
const NOT_FOUND: [&str; 3] =
    ["#ResourceNotFoundException", "#TableNotFoundException", "#GlobalTableNotFoundException"];

/// The message for a client whose table is unavailable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableUnavailable(pub(crate) String);

/// What becomes of a request for a table that the serving region lacks.
pub(crate) enum MissingTableAction {
    /// The request goes to the region with this index.
    Home(usize),
    Unavailable(TableUnavailable),
    /// The request is refused, because it would hide or delete a table that the client may not have intended.
    Refused(ApiError),
}

/// Waits until the lists are recent enough for a request that creates a table. If another region still listed a deleted
/// table of that name, the new one would be created there.
pub(crate) async fn prepare_creation(
    shared: &Shared,
    operation: Option<Operation>,
    body: &[u8],
    deadline: Instant,
) -> Result<(), TableUnavailable> {
    let Some(table) = operation.and_then(|operation| new_table(operation, body)) else {
        return Ok(());
    };
    await_checks(shared, Duration::ZERO, deadline).await?;
    let serving = shared.routing_state.borrow().region;
    if shared.tables().is_only_in_other_regions(serving, &table) {
        await_checks(shared, shared.uptime(), deadline).await?;
    }
    Ok(())
}

/// Checks a request before it is sent to `region`: it must not create a second table of the same name.
pub(crate) fn check_request(
    shared: &Shared,
    region: usize,
    operation: Option<Operation>,
    body: &[u8],
) -> Result<(), MissingTableAction> {
    let lookup = Lookup { shared, serving: region, is_not_found: false, lacking: &[] };
    let check =
        |operation| lookup.check_named_tables(operation, body, &used_tables(operation, body));
    match operation {
        Some(Operation::CreateTable) => check(Operation::CreateTable),
        Some(
            operation @ (Operation::ImportTable
            | Operation::RestoreTableFromBackup
            | Operation::RestoreTableToPointInTime),
        ) => names::check_target(shared, region, operation, body),
        // These are checked in advance. When a batch responds, some of its statements may have been applied. A list
        // operation returns an empty list instead of an error for a missing table.
        Some(
            operation @ (Operation::BatchExecuteStatement
            | Operation::ListBackups
            | Operation::ListBulkOperations
            | Operation::ListContributorInsights
            | Operation::ListExports
            | Operation::ListImports
            | Operation::ListStreams),
        ) if shared.tables().lacks_tables_of_others(region)
            && shared.tables().is_listed(region) =>
        {
            match check(operation) {
                Err(home @ MissingTableAction::Home(_)) => Err(home),
                Err(_) | Ok(()) => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Records the table that a request created or deleted in `region`.
pub(crate) fn record(
    shared: &Shared,
    region: usize,
    operation: Option<Operation>,
    body: &[u8],
    status: StatusCode,
) {
    let Some(operation) = operation.filter(|_| status == StatusCode::OK) else { return };
    if operation == Operation::DeleteTable {
        for table in used_tables(operation, body) {
            shared.tables().record_change(region, &table, false, shared.uptime());
        }
    } else if let Some(table) = new_table(operation, body) {
        shared.tables().record_change(region, &table, true, shared.uptime());
    }
}

/// The request to which a checked response belongs.
pub(crate) struct CheckedRequest<'r> {
    pub(crate) operation: Operation,
    pub(crate) body: &'r [u8],
    pub(crate) deadline: Instant,
}

/// Checks the response of `region` to a request. The regions in `lacking` have not found its table either.
pub(crate) async fn check_response(
    shared: &Shared,
    region: usize,
    lacking: &[usize],
    request: CheckedRequest<'_>,
    response: &mut Response<Bytes>,
) -> Result<(), MissingTableAction> {
    let CheckedRequest { operation, body, deadline } = request;
    let lookup = Lookup { shared, serving: region, is_not_found: true, lacking };
    match operation {
        Operation::BatchExecuteStatement if response.status() == StatusCode::OK => {
            Box::pin(statements::rewrite_errors(&lookup, response, deadline)).await;
            Ok(())
        }
        Operation::ListTables if response.status() == StatusCode::OK => {
            let completed = Box::pin(listing::complete(shared, region, body, response, deadline));
            completed.await.map_err(MissingTableAction::Unavailable)
        }
        _ if error_type(response).ends_with(b"NotFoundException") => {
            if let Some(owner) = names::owner(&lookup, operation, body) {
                return lookup.forward_to(owner, operation, body);
            }
            if !is_not_found(response) {
                return Ok(());
            }
            Box::pin(lookup.confirm_missing(operation, body, deadline)).await
        }
        _ => Ok(()),
    }
}

fn table_changing_error(table: &str) -> TableUnavailable {
    TableUnavailable(format!(
        "The router cannot yet tell which region serves table {table}. Retry the request."
    ))
}

/// The type is the first member of an error, so that the rest, which may hold an item, need not be read.
pub(crate) fn error_type(response: &Response<Bytes>) -> &[u8] {
    if response.status() != StatusCode::BAD_REQUEST {
        return &[];
    }
    response.body().split(|byte| *byte == b'"').nth(3).unwrap_or_default()
}

pub(crate) fn is_not_found(response: &Response<Bytes>) -> bool {
    NOT_FOUND.iter().any(|name| error_type(response).ends_with(name.as_bytes()))
}

fn replace_body(response: &mut Response<Bytes>, body: &Value) {
    let body = Bytes::from(body.to_string());
    set_checksum(response.headers_mut(), crc32fast::hash(&body));
    *response.body_mut() = body;
}

/// The search for the tables of one request in the other regions.
struct Lookup<'s> {
    shared: &'s Shared,
    serving: usize,
    /// Whether the serving region has reported one of the request's tables as missing.
    is_not_found: bool,
    /// The other regions that have also reported it as missing.
    lacking: &'s [usize],
}

impl Lookup<'_> {
    /// Succeeds if the client may be told that a table was not found.
    async fn confirm_missing(
        &self,
        operation: Operation,
        body: &[u8],
        deadline: Instant,
    ) -> Result<(), MissingTableAction> {
        let named = used_tables(operation, body);
        if named.is_empty() {
            return Ok(());
        }
        if named.len() > 1 && !self.shared.tables().is_listed(self.serving) {
            let checked = await_checks(self.shared, Duration::ZERO, deadline).await;
            checked.map_err(MissingTableAction::Unavailable)?;
        }
        self.check_named_tables(operation, body, &named)?;
        let is_listed = |table: &String| self.shared.tables().has(self.serving, table);
        let is_contradicted =
            operation.is_data_plane() && (!self.lacking.is_empty() || named.iter().all(is_listed));
        let checked = await_checks(self.shared, self.since(is_contradicted), deadline).await;
        self.check_named_tables(operation, body, &named)?;
        checked.map_err(MissingTableAction::Unavailable)?;
        match self.possibly_removed_table(&named).filter(|_| operation.is_data_plane()) {
            Some(table) => Err(MissingTableAction::Unavailable(table_changing_error(table))),
            None => Ok(()),
        }
    }

    /// The time after which the lists must have been checked. If a response contradicts a list, a replica was removed,
    /// and others may have been added.
    fn since(&self, is_contradicted: bool) -> Duration {
        if is_contradicted { self.shared.uptime() } else { Duration::ZERO }
    }

    /// A table whose replica the serving region may have lost although it is still listed. `None` if another missing
    /// table explains the response.
    fn possibly_removed_table<'n>(&self, named: &'n BTreeSet<String>) -> Option<&'n String> {
        let tables = self.shared.tables();
        let is_missing = |table: &String| {
            !tables.has(self.serving, table)
                || tables.is_creating(self.serving, table)
                    && !self.may_be_replicated(&tables, table)
        };
        let replicated = named.iter().find(|table| self.may_be_replicated(&tables, table));
        replicated.filter(|_| !named.iter().any(is_missing))
    }

    /// Whether another region lists a table of this name that is not known to be an unrelated table.
    fn may_be_replicated(&self, tables: &Inventory, table: &str) -> bool {
        tables.holders(table).any(|holder| {
            holder != self.serving
                && !self.lacking.contains(&holder)
                && tables.are_replicas([self.serving, holder], table) != Some(false)
        })
    }

    fn check_named_tables(
        &self,
        operation: Operation,
        body: &[u8],
        named: &BTreeSet<String>,
    ) -> Result<(), MissingTableAction> {
        let now = self.shared.uptime();
        let homes = self.shared.selector().homes(self.serving, now);
        let tables = self.shared.tables();
        let is_reported_missing = self.is_not_found && named.len() == 1;
        // The list of the serving region lags behind the removal of its replica. Other operations also report resources
        // other than tables as not found, and must not go to another replica in that case.
        let was_removed = |table: &str, holder: usize| {
            is_reported_missing
                && (operation.is_data_plane() || operation == Operation::DescribeTable)
                && tables.are_replicas([self.serving, holder], table) == Some(true)
        };
        let holder = |table: &str| {
            tables.holders(table).find(|holder| {
                *holder != self.serving
                    && !self.lacking.contains(holder)
                    && (!tables.has(self.serving, table) || was_removed(table, *holder))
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
            (Some(home), _) if is_eventual_read(operation, body) => {
                return Err(MissingTableAction::Home(home));
            }
            // Until its first list arrives, the serving region may have any table that it has not reported as missing.
            _ if !is_reported_missing && !tables.is_listed(self.serving) => {
                TableUnavailable(format!(
                    "The router has no list of the tables in region {}, so it cannot tell which region serves table \
                 {table}. Retry the request. If this persists, check that region's admin_endpoints.",
                    self.shared.name(self.serving)
                ))
            }
            (Some(home), None) => {
                drop(tables);
                return self.forward_to(home, operation, body);
            }
            // Another table of the request exists nowhere.
            (None, _)
                if named.iter().any(|it| tables.holders(it).next().is_none())
                    && homes.contains(&holder) =>
            {
                return Ok(());
            }
            _ => self.unavailable_error(table, holder, homes.contains(&holder)),
        };
        Err(MissingTableAction::Unavailable(error))
    }

    /// Always returns an error: either [`Elsewhere::Home`], or the reason why the request must not go to `home`.
    fn forward_to(
        &self,
        home: usize,
        operation: Operation,
        body: &[u8],
    ) -> Result<(), MissingTableAction> {
        names::check_forwarding(self, home, operation, body)
            .map_err(MissingTableAction::Refused)?;
        Err(MissingTableAction::Home(home))
    }

    /// `is_reachable` means that `holder` could serve the table alone, but not the request's other tables.
    fn unavailable_error(
        &self,
        table: &str,
        holder: usize,
        is_reachable: bool,
    ) -> TableUnavailable {
        let holder = self.shared.name(holder);
        let serving = self.shared.name(self.serving);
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
}
