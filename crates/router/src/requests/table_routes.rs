//! Keeps the routes of single tables, and applies them to requests as [`table_routes`] decides.
//!
//! # Invariants
//!
//! - While no table has a route, no body is parsed.
//!
//! Tested by `tests/table_routes.rs`.

use super::reads::is_eventual_read;
use crate::Shared;
use http::request::Parts;
use meridian_admin::types::TableRoute;
use meridian_api::named_tables;
use meridian_routing::fencing::{Redirect, Tokens};
use meridian_routing::forwarding::Detour;
use meridian_routing::table_routes::{self, Consistency, ReadShare};
use meridian_server::http::FENCING;
use meridian_wire::Operation;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};

/// The routes of the newest global state that a node has reported.
#[derive(Default)]
pub(crate) struct TableRoutes {
    revision: u64,
    by_table: Arc<BTreeMap<String, CountedRoute>>,
}

struct CountedRoute {
    route: TableRoute,
    /// The number of eventually consistent reads that have named this table first.
    reads: AtomicU64,
}

fn lock_routes(shared: &Shared) -> MutexGuard<'_, TableRoutes> {
    shared.table_routes.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the routes from a response of `/admin/regions`.
pub(crate) fn apply_response(shared: &Shared, response: &Value) {
    let mut known = lock_routes(shared);
    let Some(revision) = response["applied"].as_u64().filter(|it| *it > known.revision) else {
        return;
    };
    let listed = Vec::<TableRoute>::deserialize(&response["table_routes"]).unwrap_or_default();
    let entries = listed
        .into_iter()
        .map(|route| (route.table.clone(), CountedRoute { route, reads: AtomicU64::new(0) }));
    *known = TableRoutes { revision, by_table: Arc::new(entries.collect()) };
}

/// The detour of a request to the write region or the read share of its tables.
pub(crate) fn detour(shared: &Shared, operation: Operation, body: &[u8]) -> Option<Detour> {
    let known = Arc::clone(&lock_routes(shared).by_table);
    if known.is_empty() || !operation.is_data_plane() {
        return None;
    }
    let names = named_tables(operation, body);
    let first = known.get(names.first()?)?;
    let routes = names.iter().map(|name| Some(borrow_route(&known.get(name)?.route)));
    let routes: Vec<_> = routes.collect::<Option<_>>()?;
    let consistency =
        if is_eventual_read(operation, body) { Consistency::Eventual } else { Consistency::Strong };
    let count_read = || first.reads.fetch_add(1, Ordering::Relaxed);
    table_routes::detour(&routes, consistency, count_read, |name| {
        let region = reachable_region(shared, name)?;
        Some(shared.selector().view(region, shared.uptime()))
    })
}

fn borrow_route(route: &TableRoute) -> table_routes::TableRoute<'_> {
    let share = route.read_share.as_ref();
    table_routes::TableRoute {
        table: &route.table,
        write_region: route.write_region.as_deref(),
        is_moving: route.is_moving,
        epoch: route.epoch,
        read_share: share.map(|it| ReadShare { region: &it.region, percent: it.percent }),
    }
}

fn reachable_region(shared: &Shared, name: &str) -> Option<usize> {
    shared.position(name).filter(|region| shared.has_healthy_node(*region))
}

/// The detour of a request that a replica could not forward during its backfill. It keeps the request's tokens.
pub(crate) fn redirect(shared: &Shared, request: &Parts, redirect: &Redirect) -> Option<Detour> {
    let region = reachable_region(shared, &redirect.region)?;
    let own: Tokens = request.headers.get(&FENCING)?.to_str().ok()?.parse().ok()?;
    Some(Detour { region, tokens: Some(own.merged(&redirect.tokens)) })
}
