//! Holds requests during a move between regions, and requests the handovers that return this router's traffic.
//!
//! # Invariants
//!
//! - A request is resent only if a node has marked it as having had no effect.
//!
//! Tested by `router/tests/handover.rs`.

use super::node_admin::NodeAdmin;
use super::region_selector::RegionSelector;
use super::{Shared, probe};
use crate::config::RouterConfig;
use crate::http::HOLD;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use meridian_api::fencing::{Hold, Tokens};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest interval at which a held request is resent while nothing changes.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest such interval.
const RESEND_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The interval for a request whose table has another route than this router assumed, or whose region is catching up.
const SHORT_RESEND_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between polls of a region's records while requests are held.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of such a poll, beyond the delay.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks whether a handover is wanted.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than a node takes for one attempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Backoff after a handover has failed, because each attempt can hold traffic.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(super) fn overrides() -> metrics::Counter {
    metrics::counter!("meridian_router_handover_overrides_total")
}

/// The header of requests to the current region, which also marks them as routed. A router that cannot read the records
/// sends no tokens in it.
pub(super) fn header(config: &RouterConfig, choice: &RegionSelector) -> Option<HeaderValue> {
    let tokens = if reads_records(config) { choice.tokens() } else { Tokens::default() };
    tokens.to_string().parse().ok()
}

/// The header of requests for a table that the current region lacks.
pub(super) fn home_header(shared: &Shared) -> Option<HeaderValue> {
    shared.choice().home_tokens().to_string().parse().ok()
}

pub(super) fn reads_records(config: &RouterConfig) -> bool {
    config.regions.iter().any(|region| !region.admin_endpoints.is_empty())
}

fn hold_of(response: &Response<Bytes>) -> Option<Hold> {
    let hold = Hold::from_name(response.headers().get(&HOLD)?.as_bytes());
    hold.filter(|_| response.status() == StatusCode::SERVICE_UNAVAILABLE)
}

/// Returns true if a response asks the router to hold its request.
pub(super) fn holds(shared: &Shared, response: &Response<Bytes>) -> bool {
    let Some(hold) = hold_of(response) else { return false };
    // Without the records, the router would never learn the table's route.
    if hold == Hold::Table && !reads_records(&shared.config) {
        return false;
    }
    shared.last_held.send_replace(Some(Instant::now()));
    if hold == Hold::Fence && shared.choice().fenced(shared.since_begin()) {
        overrides().increment(1);
        shared.simulation.iter().for_each(|it| it.overrode_fence());
        tracing::warn!(
            "cannot read the outcome of a handover; the traffic continues without its protection, as in a failover"
        );
    }
    true
}

/// When a held request is resent. Just after a move, the target's nodes may not have applied the record that this
/// router has read. No further change would release the request then, so the interval grows with the move's age.
pub(super) fn resend_interval(shared: &Shared, response: &Response<Bytes>) -> Duration {
    if hold_of(response) == Some(Hold::Table) {
        return SHORT_RESEND_INTERVAL;
    }
    // The region may be catching up, and its nodes end that without a change of the records.
    if hold_of(response) == Some(Hold::Drain) && shared.has_node_behind() {
        return SHORT_RESEND_INTERVAL;
    }
    let moved_at = shared.choice().last_move_at();
    let age = moved_at.map_or(Duration::MAX, |at| shared.since_begin().saturating_sub(at));
    (age / 2).clamp(RESEND_INTERVAL_MIN, RESEND_INTERVAL)
}

/// Polls one region's records quickly while requests are held, because the regular poll would lengthen the pause.
pub(super) async fn poll_while_held(shared: Arc<Shared>, region: usize) {
    let mut last_held = shared.last_held.subscribe();
    let is_holding =
        |last: &Option<Instant>| last.is_some_and(|it| it.elapsed() < 2 * RESEND_INTERVAL);
    for turn in 0.. {
        // The sender lives as long as `shared`.
        let _ = last_held.wait_for(is_holding).await;
        let endpoints = shared.admin_endpoints(region);
        if let Some(endpoint) = endpoints.get(turn % endpoints.len().max(1)) {
            let client = NodeAdmin::new(&shared, endpoint, POLL_TIMEOUT + shared.config.latency);
            let course = shared.course.borrow().clone();
            while let Ok(response) = client.get("/admin/regions").await {
                probe::absorb(&shared, &response);
                tokio::time::sleep(POLL_INTERVAL).await;
                if *shared.course.borrow() != course {
                    // That has released the requests. Those that are held again renew the polling.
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

/// Requests a handover whenever the router prefers a region that no failback is returning its traffic to.
pub(super) async fn request(shared: Arc<Shared>) {
    let (mut backoff, mut turn) = (BACKOFF_MIN, 0);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some((region, token)) = shared.choice().wanted_handover(shared.since_begin()) else {
            backoff = BACKOFF_MIN;
            continue;
        };
        let current = shared.course.borrow().region;
        let endpoints = [current, region].map(|at| shared.admin_endpoints(at)).concat();
        let Some(endpoint) = endpoints.get(turn % endpoints.len().max(1)) else { continue };
        turn += 1;
        let (client, name) =
            (NodeAdmin::new(&shared, endpoint, REQUEST_TIMEOUT), shared.name(region));
        match client.post(&format!("/admin/region/{name}/handover"), &json!({"token": token})).await
        {
            Ok(_) => _ = shared.last_held.send_replace(Some(Instant::now())),
            Err(error) => {
                tracing::warn!(region = name, %error, "cannot return to the preferred region yet");
                await_quiet(&shared, backoff).await;
                if !shared.choice().is_rejoining() {
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
            }
        }
    }
}

/// Waits until no attempt has ended for `backoff`. Every router's attempt holds the traffic of all, so all back off
/// together. A router that must rejoin its group is held anyway, and does not wait.
async fn await_quiet(shared: &Shared, backoff: Duration) {
    let wanted = || shared.choice().wanted_handover(shared.since_begin());
    let (mut seen, mut until) = (wanted(), Instant::now() + backoff);
    while seen.is_some() && Instant::now() < until && !shared.choice().is_rejoining() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if std::mem::replace(&mut seen, wanted()) != seen {
            until = Instant::now() + backoff;
        }
    }
}
