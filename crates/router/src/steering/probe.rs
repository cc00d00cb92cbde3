//! Probes the nodes, and passes the results to the region selector.

use crate::Shared;
use crate::nodes::node::Node;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use meridian_client::http::NoResponse;
use meridian_config::RouterConfig;
use meridian_control::health::{HEALTH_HEADER, ProbeHealth};
use meridian_routing::region_selector::RegionSelector;
use meridian_server::http::NODE;
use meridian_server::shutdown_notice;
use meridian_server::write_expiry::ProbedClock;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The minimum timeout of a probe, in addition to the injected latency.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The probe interval for a node that has just stopped responding, so that a crash or a restart is detected quickly.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Added to the time that the probes need to detect a closed port, because a busy router probes late.
const LEASE_MARGIN: Duration = Duration::from_millis(300);
/// The longest wait for the only node of a region after it has announced its shutdown.
const RESTART_GRACE_MAX: Duration = Duration::from_secs(5);
/// The part of the request timeout that is kept in reserve, so that another region can still serve the held requests.
const FAILOVER_RESERVE: Duration = Duration::from_secs(1);

/// Probes a node's client port forever.
pub(crate) async fn probe(shared: Arc<Shared>, node: Arc<Node>) {
    let config = &shared.config;
    let mut last_round_trip = Duration::ZERO;
    loop {
        let begin = Instant::now();
        let has_responded = probe_once(&shared, &node, last_round_trip).await;
        node.mark_probed();
        last_round_trip = if has_responded { begin.elapsed() } else { Duration::ZERO };
        let last = node.liveness().last_response();
        let is_recent = last.is_some_and(|last| shared.uptime() < last + config.leave_after);
        let interval = if !has_responded && is_recent {
            config.probe_interval.min(RETRY_INTERVAL)
        } else {
            config.probe_interval
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(begin + interval) => {}
            // A request could not connect.
            () = node.node_failed.notified(), if has_responded => {}
        }
    }
}

/// Returns whether the node responded, ready or not.
///
/// A node that is suddenly late gets no requests, but its probe continues. Abandoning the probe would close the
/// connection, and an overloaded node would have to complete a TLS handshake before it could respond again.
async fn probe_once(shared: &Shared, node: &Arc<Node>, last_round_trip: Duration) -> bool {
    let config = &shared.config;
    let allow = |time: Duration| time.max(PROBE_TIMEOUT_MIN) + config.latency;
    let limit = allow(config.leave_after);
    let expected = (last_round_trip * 2).clamp(allow(config.leave_after / 2), limit);
    let sent = shared.uptime();
    let mut response = pin!(node.probe(request(config, node)));
    let mut outcome = timeout(expected, &mut response).await;
    if outcome.is_err() {
        node.liveness().record_inconclusive();
        node.suspend("probe timed out");
        outcome = timeout(limit - expected, response).await;
    }
    match outcome {
        Ok(Ok(response)) => {
            record_response(shared, node, sent, &response);
            return true;
        }
        Ok(Err(NoResponse::NotSent(error))) if error.kind() == ErrorKind::ConnectionRefused => {
            node.liveness().record_refusal(sent, shared.uptime());
            node.fail("connection refused");
        }
        failed => {
            node.liveness().record_inconclusive();
            node.fail(if failed.is_ok() { "probe failed" } else { "probe timed out" });
        }
    }
    false
}

fn request(config: &RouterConfig, node: &Node) -> Request<Full<Bytes>> {
    let mut request = node.readiness_request();
    if config.leave_refused_after.is_some() {
        // The shutdown lease must last for three probes: this one, one whose connection breaks, and one that is
        // refused.
        let lease = config.probe_interval * 2 + node.round_trip() * 3 + LEASE_MARGIN;
        shutdown_notice::set_lease(request.headers_mut(), lease);
    }
    request
}

pub(crate) fn record_response(
    shared: &Shared,
    node: &Node,
    sent: Duration,
    response: &Response<Bytes>,
) {
    let round_trip = shared.uptime().saturating_sub(sent);
    node.record_round_trip(round_trip);
    node.admission.record_probe(round_trip);
    *node.clock() = ProbedClock::of(response.headers(), sent);
    node.set_id(response.headers().get(&NODE).and_then(|id| id.to_str().ok()?.parse().ok()));
    let health = response.headers().get(HEALTH_HEADER).and_then(|text| text.to_str().ok());
    let health: Option<ProbeHealth> = health.and_then(|text| text.parse().ok());
    // A node is not ejected for the queue of its own requests: the others would forward them to it, at a higher cost.
    let is_loaded = node.admission.is_saturated() || node.admission.has_waiters();
    let path_time = if is_loaded { node.admission.round_trip() } else { round_trip };
    node.path().record_response(path_time, health.as_ref().map(|health| health.verdict));
    node.set_currency(health.as_ref().and_then(|it| it.currency.clone()).unwrap_or_default());
    let leased_until = node.liveness().leased_until();
    node.liveness().record_response(sent, shutdown_notice::lease(response.headers()));
    if response.status() != StatusCode::OK {
        return node.suspend("not ready");
    }
    // The time without a response must not count from the start of a slow probe, because the next probe begins only
    // now.
    let excess = round_trip.saturating_sub(shared.config.probe_interval);
    let usual_pause = shared.config.probe_interval.max(node.round_trip());
    shared.selector().set_usual_pause(node.region, usual_pause);
    shared.selector().record_response(node.region, sent + excess);
    if let Some(health) = health {
        shared.selector().record_health(node.region, sent, health);
    }
    let is_stopping = response.headers().contains_key(&shutdown_notice::STOPPING);
    let grace = is_stopping.then(|| restart_grace(shared, node.region)).flatten();
    shared.selector().set_restart_grace(node.region, grace);
    if is_stopping {
        node.drain(leased_until);
    } else if !node.is_healthy() {
        node.mark_reachable();
        shared.node_recovered.send_modify(|n| *n = n.wrapping_add(1));
    }
}

/// A region with several nodes is restarted one node at a time, so the shutdown of all of them is an outage.
fn restart_grace(shared: &Shared, region: usize) -> Option<Duration> {
    let is_alone = shared.nodes().iter().filter(|node| node.region == region).count() == 1;
    is_alone.then_some(hold_time_max(&shared.config))
}

/// How long requests may be held for a region that is expected to serve again soon.
pub(crate) fn hold_time_max(config: &RouterConfig) -> Duration {
    config.request_timeout.saturating_sub(FAILOVER_RESERVE).min(RESTART_GRACE_MAX)
}

/// Passes to the selector what the nodes of a region have reported, and whether they were sent a write.
pub(crate) fn report_currency(
    selector: &mut RegionSelector,
    region: usize,
    nodes: &[Arc<Node>],
    now: Duration,
) {
    let mut reports = Vec::new();
    for node in nodes.iter().filter(|node| node.region == region) {
        if node.take_was_written() {
            selector.record_write(region, now);
        }
        if node.is_healthy() {
            reports.push(node.currency());
        }
    }
    meridian_runtime::planted!(StaleRegionServes, return);
    selector.record_currency(region, now, &reports);
}
