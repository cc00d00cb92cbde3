//! Resends a request to another region if one refused it because of a table's RPO limit, or because it reaches no
//! quorum of a strong table.
//!
//! # Invariants
//!
//! - Only a request that a node has marked as having had no effect is resent, at most once to each region.
//! - It goes only to a region that the node lists, and that could take the router's traffic.
//! - The router keeps no state about it, so all other requests stay in their region.
//!
//! Tested by `router/tests/resend.rs`.

use super::attempts::{Attempt, Outgoing};
use super::{NoAnswer, Route, Shared};
use crate::http::RESEND_TO;
use crate::router::tables::is_not_found;
use bytes::Bytes;
use http::Response;
use http::request::Parts;
use metrics::Counter;
use tokio::time::Instant;

pub(in crate::router) fn counter() -> Counter {
    metrics::counter!("meridian_router_resends_total")
}

/// Takes the position of a region and its response. Returns those of the last region that responded and has the
/// request's tables.
pub(super) async fn elsewhere(
    shared: &Shared,
    (mut region, mut response): (usize, Response<Bytes>),
    head: &Parts,
    body: &Bytes,
    deadline: Instant,
) -> Result<(usize, Response<Bytes>), NoAnswer> {
    let mut refused = vec![region];
    let mut tried = Vec::new();
    while Instant::now() < deadline {
        let regions = candidates(shared, &response);
        let mut regions = regions.into_iter().filter(|region| !refused.contains(region));
        let Some(node) = regions.find_map(|region| shared.pick(region, &tried)) else { break };
        // Pinned, because an earlier failover from that region does not concern this request.
        let route = Route::Pinned(node.region);
        let outgoing = Outgoing { shared, route, head, body, deadline };
        match outgoing.write(&node).await {
            Attempt::Answer(next) => {
                counter().increment(1);
                refused.push(node.region);
                // The list can name a region whose replica has just been removed.
                if !is_not_found(&next) {
                    (region, response) = (node.region, next);
                }
            }
            Attempt::NotSent => tried.push(node),
            Attempt::Silent => return Err(NoAnswer::Unknown),
        }
    }
    Ok((region, response))
}

/// The usable regions that a response lists, in order of preference.
fn candidates(shared: &Shared, response: &Response<Bytes>) -> Vec<usize> {
    let listed = response.headers().get(&RESEND_TO).and_then(|list| list.to_str().ok());
    let Some(listed) = listed else { return Vec::new() };
    let (choice, now) = (shared.choice(), shared.since_begin());
    let is_listed = |region: usize| listed.split(',').any(|name| name == shared.name(region));
    let regions = 0..shared.config.regions.len();
    let can_serve = |region: usize| choice.is_usable(region, now) && !choice.is_behind(region);
    regions.filter(|region| is_listed(*region) && can_serve(*region)).collect()
}
