//! Holds requests during a move between regions, and requests the handovers that return this router's traffic.
//!
//! Tested by `tests/handover.rs`.

use crate::Shared;
use crate::nodes::node_admin::NodeAdmin;
use crate::steering::records;
use http::HeaderValue;
use meridian_admin::client::CallError;
use meridian_config::RouterConfig;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_routing::forwarding::{self, RESEND_INTERVAL_MAX};
use meridian_routing::region_selector::RegionSelector;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between polls of a region's records while requests are held.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of such a poll, in addition to the injected latency.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks whether a handover is wanted.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than a node takes for one attempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Backoff after a handover has failed, because each attempt can hold traffic.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(crate) fn overrides() -> metrics::Counter {
    metrics::counter!("meridian_router_handover_overrides_total")
}

/// The fencing header of requests to the current region, which also marks them as routed. A router that cannot read the
/// records sends an empty header.
pub(crate) fn header(config: &RouterConfig, selector: &RegionSelector) -> Option<HeaderValue> {
    let tokens = if reads_records(config) { selector.tokens() } else { Tokens::default() };
    tokens.to_string().parse().ok()
}

/// The fencing header of requests for a table that the current region lacks.
pub(crate) fn home_header(shared: &Shared) -> Option<HeaderValue> {
    shared.selector().home_tokens().to_string().parse().ok()
}

pub(crate) fn reads_records(config: &RouterConfig) -> bool {
    config.regions.iter().any(|region| !region.admin_endpoints.is_empty())
}

/// Records that a node has asked the router to hold a request, which starts the fast polling of the records.
pub(crate) fn record_hold(shared: &Shared, hold: Hold) {
    shared.last_held.send_replace(Some(Instant::now()));
    if hold == Hold::Fence && shared.selector().record_fence_refusal(shared.uptime()) {
        overrides().increment(1);
        shared.simulation.iter().for_each(|it| it.overrode_fence());
        tracing::warn!(
            "cannot read the outcome of a handover; the traffic continues without its protection, as in a failover"
        );
    }
}

/// The time after which a held request is resent if the route does not change.
pub(crate) fn resend_interval(shared: &Shared, hold: Hold) -> Duration {
    let moved_at = shared.selector().last_move_at();
    let move_age = moved_at.map(|time| shared.uptime().saturating_sub(time));
    forwarding::resend_interval(hold, shared.has_node_catching_up(), move_age)
}

/// Polls one region's records quickly while requests are held, because the regular poll would lengthen the pause.
pub(crate) async fn poll_while_held(shared: Arc<Shared>, region: usize) {
    let mut last_held = shared.last_held.subscribe();
    let is_holding =
        |last: &Option<Instant>| last.is_some_and(|it| it.elapsed() < 2 * RESEND_INTERVAL_MAX);
    for turn in 0.. {
        // The sender lives as long as `shared`.
        let _ = last_held.wait_for(is_holding).await;
        let endpoints = shared.admin_endpoints(region);
        if let Some(endpoint) = endpoints.get(turn % endpoints.len().max(1)) {
            let client = NodeAdmin::new(&shared, endpoint, POLL_TIMEOUT + shared.config.latency);
            let routing_state = shared.routing_state.borrow().clone();
            while let Ok(response) = client.get("/admin/regions").await {
                records::apply_response(&shared, &response);
                tokio::time::sleep(POLL_INTERVAL).await;
                if *shared.routing_state.borrow() != routing_state {
                    // The change has released the held requests. A request that is held again restarts the polling.
                    shared.last_held.send_replace(None);
                }
                if !is_holding(&last_held.borrow()) {
                    break;
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Requests a handover whenever the router prefers another region, unless a failback already returns the traffic there.
pub(crate) async fn request(shared: Arc<Shared>) {
    let mut backoff = BACKOFF_MIN;
    let mut turn = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some((region, token)) = shared.selector().wanted_handover(shared.uptime()) else {
            backoff = BACKOFF_MIN;
            continue;
        };
        let current = shared.routing_state.borrow().region;
        let endpoints = [current, region].map(|index| shared.admin_endpoints(index)).concat();
        let Some(endpoint) = endpoints.get(turn % endpoints.len().max(1)) else { continue };
        turn += 1;
        let client = NodeAdmin::new(&shared, endpoint, REQUEST_TIMEOUT);
        let name = shared.name(region);
        match client.post(&format!("/admin/region/{name}/handover"), &json!({"token": token})).await
        {
            Ok(_) => _ = shared.last_held.send_replace(Some(Instant::now())),
            // The request was not sent and held no traffic, so the remaining nodes are tried at once.
            Err(CallError::Unreachable { .. }) if !turn.is_multiple_of(endpoints.len()) => {}
            Err(error) => {
                tracing::warn!(region = name, %error, "cannot return to the preferred region yet");
                await_handover_backoff(&shared, backoff).await;
                if !shared.selector().is_rejoining() {
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
            }
        }
    }
}

/// Waits until no handover attempt has ended for `backoff`. Every router's attempt holds the traffic of all routers, so
/// they back off together. A router that must rejoin its group is held anyway, and does not wait.
async fn await_handover_backoff(shared: &Shared, backoff: Duration) {
    let wanted = || shared.selector().wanted_handover(shared.uptime());
    let mut seen = wanted();
    let mut until = Instant::now() + backoff;
    while seen.is_some() && Instant::now() < until && !shared.selector().is_rejoining() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if std::mem::replace(&mut seen, wanted()) != seen {
            until = Instant::now() + backoff;
        }
    }
}
