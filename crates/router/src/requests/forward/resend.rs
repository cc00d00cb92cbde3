//! Resends a request to another region if one refused it because of a table's RPO limit, or because it reaches no
//! quorum of a strong table. [`Resending`] chooses the regions.
//!
//! # Invariants
//!
//! - Only a request that a node has marked as having had no effect is resent.
//! - The router keeps no state about the refusal, so all other requests stay in their region.
//!
//! Tested by `tests/resend.rs`.

use super::attempts::{Attempt, Outgoing};
use super::{ForwardError, Forwarded};
use crate::Shared;
use crate::tables::is_not_found;
use bytes::Bytes;
use http::Response;
use meridian_routing::forwarding::Route;
use meridian_routing::resending::Resending;
use meridian_server::http::RESEND_TO;
use metrics::Counter;
use tokio::time::Instant;

pub(crate) fn counter() -> Counter {
    metrics::counter!("meridian_router_resends_total")
}

/// Returns the response of the last region that responded and has the request's tables.
pub(super) async fn resend_elsewhere(
    outgoing: Outgoing<'_>,
    refusal: Forwarded,
) -> Result<Forwarded, ForwardError> {
    let shared = outgoing.shared;
    let mut resending = Resending::after_refusal_by(refusal.region);
    let mut latest = refusal;
    let mut tried = Vec::new();
    while Instant::now() < outgoing.deadline {
        let mut regions = candidates(shared, &resending, &latest.response).into_iter();
        let Some(node) = regions.find_map(|region| shared.pick(region, &tried)) else { break };
        // Pinned, because an earlier failover from that region does not concern this request.
        let route = Route::Pinned(node.region);
        let chosen_in = shared.routing_state.subscribe();
        let resent = Outgoing { route, chosen_in: &chosen_in, ..outgoing };
        match resent.write(&node).await {
            Attempt::Response(response) => {
                counter().increment(1);
                resending.record_response(node.region);
                // The list can name a region whose replica has just been removed.
                if !is_not_found(&response) {
                    latest = Forwarded { region: node.region, response };
                }
            }
            Attempt::NotSent => tried.push(node),
            Attempt::Rerouted => {}
            Attempt::Throttled => return Err(ForwardError::Throttled),
            Attempt::ClientLeft => return Err(ForwardError::ClientLeft),
            Attempt::NoResponse => return Err(ForwardError::Unknown),
        }
    }
    Ok(latest)
}

/// Empty unless `response` is a refusal that lists other regions.
fn candidates(shared: &Shared, resending: &Resending, response: &Response<Bytes>) -> Vec<usize> {
    let listed = response.headers().get(&RESEND_TO).and_then(|list| list.to_str().ok());
    let Some(listed) = listed else { return Vec::new() };
    let selector = shared.selector();
    let now = shared.uptime();
    let regions = listed.split(',').filter_map(|name| shared.position(name));
    resending.candidates(regions.map(|region| selector.view(region, now)))
}
