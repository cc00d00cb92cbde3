//! Sends the item requests of single tables to their write region, or a share of their reads to another region.
//!
//! # Invariants
//!
//! - While no table has a route, no body is parsed.
//! - A request that goes to a write region carries its tables' fencing tokens, so a stale route only causes a resend.
//! - A read share moves only eventually consistent reads, and only to a region that has caught up.
//!
//! Tested by `router/tests/table_routes.rs`.

use super::Shared;
use super::reads::is_eventual_read;
use crate::http::{FENCING, RESEND_TO};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use meridian_admin::types::TableRoute;
use meridian_api::fencing::{Redirect, Tokens};
use meridian_api::named_tables;
use meridian_wire::Operation;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};

/// Coprime with 100, so that consecutive reads visit every percentile, in an order without long runs.
const STRIDE: u64 = 61;

/// The routes of the newest global state that a node has reported.
#[derive(Default)]
pub(super) struct TableRoutes {
    revision: u64,
    /// With the number of eventually consistent reads that have named each table first.
    by_table: Arc<BTreeMap<String, (TableRoute, AtomicU64)>>,
}

/// Where a request goes instead of the current region.
pub(super) struct Detour {
    pub(super) region: usize,
    pub(super) tokens: Option<HeaderValue>,
}

fn known(shared: &Shared) -> MutexGuard<'_, TableRoutes> {
    shared.table_routes.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the routes from a response of `/admin/regions`.
pub(super) fn absorb(shared: &Shared, response: &Value) {
    let mut known = known(shared);
    let Some(revision) = response["applied"].as_u64().filter(|it| *it > known.revision) else {
        return;
    };
    let listed = Vec::<TableRoute>::deserialize(&response["table_routes"]).unwrap_or_default();
    let entries = listed.into_iter().map(|it| (it.table.clone(), (it, AtomicU64::new(0))));
    *known = TableRoutes { revision, by_table: Arc::new(entries.collect()) };
}

/// The detour of a request, if all of its tables have the same one and that region is usable.
pub(super) fn detour(shared: &Shared, operation: Option<Operation>, body: &[u8]) -> Option<Detour> {
    let known = Arc::clone(&known(shared).by_table);
    let operation = operation.filter(|it| !known.is_empty() && it.is_about_items())?;
    let names = named_tables(operation, body);
    let routes: Vec<_> = names.iter().map(|name| known.get(name)).collect::<Option<_>>()?;
    let (first, reads) = routes.first()?;
    let position = |name: &str| shared.position(name).filter(|it| shared.has_healthy_node(*it));
    let (now, is_eventual) = (shared.since_begin(), is_eventual_read(operation, body));
    if let Some(share) = &first.read_share
        && routes.iter().all(|(route, _)| route.read_share == first.read_share)
        && is_eventual
        && reads.fetch_add(1, Ordering::Relaxed) % 100 * STRIDE % 100 < u64::from(share.percent)
        && let Some(region) = position(&share.region)
        && shared.choice().can_share_reads(region, now)
    {
        return Some(Detour { region, tokens: None });
    }
    let region = position(first.write_region.as_deref()?)?;
    let is_common =
        |route: &TableRoute| route.write_region == first.write_region && !route.is_moving;
    if !routes.iter().all(|(route, _)| is_common(route)) {
        return None;
    }
    // A region that was left serves the table until it is moved or marked Lost, but others are better for reads.
    let is_reachable = match is_eventual {
        true => shared.choice().is_usable(region, now),
        false => shared.choice().serves_own_tables(region, now),
    };
    // The `auto` policy may have moved the write region away from the region that has the table's latest writes.
    if shared.choice().keeps_traffic_from(region, now) {
        return None;
    }
    let tokens = (routes.iter())
        .fold(Tokens::default(), |tokens, (route, _)| tokens.with_table(&route.table, route.epoch));
    let tokens = tokens.to_string().parse().ok().filter(|_| is_reachable)?;
    Some(Detour { region, tokens: Some(tokens) })
}

pub(super) fn redirect_of(response: &Response<Bytes>) -> Option<Redirect> {
    let header = response.headers().get(&RESEND_TO)?.to_str().ok()?;
    Redirect::parse(header).filter(|_| response.status() == StatusCode::SERVICE_UNAVAILABLE)
}

/// The detour of a request that a replica could not forward during its backfill. It keeps the request's tokens.
pub(super) fn redirect(
    shared: &Shared,
    request: &Parts,
    response: &Response<Bytes>,
) -> Option<Detour> {
    let Redirect { region, tokens } = redirect_of(response)?;
    let region = shared.position(&region).filter(|it| shared.has_healthy_node(*it))?;
    let own: Tokens = request.headers.get(&FENCING)?.to_str().ok()?.parse().ok()?;
    Some(Detour { region, tokens: Some(own.merged(&tokens).to_string().parse().ok()?) })
}
