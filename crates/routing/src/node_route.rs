//! Whether a node serves the writes and strong reads of a table in its own region, or forwards them.
//!
//! Each node decides from its own catalog. The leader that serves a request checks the route again, so a stale catalog
//! costs only a retry.
//!
//! # Invariants
//!
//! - A forwarded request carries its table's fencing token, and a request with that token is not forwarded again.
//! - A transaction is served only by a region that serves all of its tables.
//!
//! Tested by `property_tests.rs`.

use crate::fencing::{Redirect, Tokens};
use meridian_base::JobToken;
use meridian_control::table_route::WriteRegion;
use std::collections::BTreeSet;

/// Where a table's writes and strong reads are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    Here,
    /// In the table's write region, with these tokens.
    WriteRegion(String, Tokens),
    /// In a region with a complete replica, because the local one is being backfilled.
    Source(String, Tokens),
    /// Nowhere, because the local replica is being backfilled and cannot forward.
    Incomplete,
    /// Nowhere yet, because the table is being moved or the request's token is not current.
    Held,
}

/// What a node's catalog says about its region's replica of a global table.
#[derive(Debug, Clone, Copy)]
pub struct LocalReplica<'a> {
    pub table: &'a str,
    pub region: &'a str,
    pub write_region: &'a WriteRegion,
    /// The replica is being backfilled.
    pub is_incomplete: bool,
    /// The table names a write region in which it has no replica, as a partial table does after the loss of that region.
    pub is_write_region_gone: bool,
}

impl LocalReplica<'_> {
    /// The route of a request that carries these tokens for the table and for its job. `backfill_source` returns the
    /// reachable region with the best [`HomeRank`](crate::homes::HomeRank).
    pub fn route(
        &self,
        table_token: Option<u64>,
        job_token: impl FnOnce() -> Option<JobToken>,
        backfill_source: impl FnOnce() -> Option<String>,
    ) -> Route {
        let writer = self.write_region;
        if writer.admits(self.region, table_token) && !self.is_incomplete {
            return Route::Here;
        }
        if writer.is_moving || table_token.is_some() {
            return Route::Held;
        }
        let tokens = Tokens::default().with_table(self.table, writer.epoch);
        let tokens = job_token().into_iter().fold(tokens, Tokens::with_job);
        match &writer.region {
            Some(_) if self.is_write_region_gone => Route::Incomplete,
            Some(region) => Route::WriteRegion(region.clone(), tokens),
            None => backfill_source().map_or(Route::Incomplete, |it| Route::Source(it, tokens)),
        }
    }
}

/// What a node does with a transaction, which it cannot forward.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionRoute {
    Here,
    /// The node must wait, and then decide again.
    Held,
    /// A table is being backfilled, and no single region is known to serve all tables.
    Incomplete,
    /// A table is being backfilled, and the sender must resend the transaction to its source.
    Redirect(Redirect),
    /// `table` is written in `region`. If `is_divided`, other tables are written elsewhere, so no region can serve the
    /// transaction.
    WriteRegion {
        table: String,
        region: String,
        is_divided: bool,
    },
}

/// Combines the routes of a transaction's tables, each with the table's name. `is_catalog_behind` tells whether the
/// catalog lacks a change of the write region of one of these tables.
pub fn transaction_route<'a>(
    routes: impl Iterator<Item = (&'a str, Route)>,
    is_catalog_behind: impl FnOnce() -> bool,
) -> TransactionRoute {
    // `None` stands for the local region.
    let mut regions = BTreeSet::new();
    let mut forwarded = None;
    let mut source = None;
    let mut all_tokens = Tokens::default();
    for (table, route) in routes {
        match route {
            Route::Held => return TransactionRoute::Held,
            Route::Incomplete => return TransactionRoute::Incomplete,
            Route::Here => regions.insert(None),
            Route::WriteRegion(region, tokens) => {
                all_tokens = all_tokens.merged(&tokens);
                forwarded = Some((table, region.clone()));
                regions.insert(Some(region))
            }
            Route::Source(region, tokens) => {
                all_tokens = all_tokens.merged(&tokens);
                source = Some(region.clone());
                regions.insert(Some(region))
            }
        };
    }
    let is_divided = regions.len() > 1;
    match (source, forwarded) {
        (Some(_), _) if is_divided => TransactionRoute::Incomplete,
        (Some(region), _) => TransactionRoute::Redirect(Redirect { region, tokens: all_tokens }),
        (None, None) => TransactionRoute::Here,
        // The catalog applies a change of several tables one table at a time, so the routes may differ only
        // temporarily.
        (None, Some(_)) if is_divided && is_catalog_behind() => TransactionRoute::Held,
        (None, Some((table, region))) => {
            TransactionRoute::WriteRegion { table: table.to_owned(), region, is_divided }
        }
    }
}
