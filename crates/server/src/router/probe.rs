//! Probes the nodes and the cluster's records, and passes the results to `region_selector`.

use super::liveness::{self, Liveness};
use super::membership::Membership;
use super::node::Node;
use super::node_admin::NodeAdmin;
use super::region_selector::{Record, RegionSelector, Status};
use super::rotation::Rotation;
use super::{Course, Shared, handover, startup, table_routes};
use crate::config::RouterConfig;
use crate::http::NODE;
use crate::shutdown_notice;
use crate::write_expiry::ProbedClock;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use meridian_admin::notice::Notices;
use meridian_client::http::NoAnswer;
use meridian_control::global::Handover;
use meridian_control::health::{HEALTH_HEADER, ProbeHealth};
use serde::Deserialize;
use serde_json::Value;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, timeout};

/// How often the cluster's records of its regions are asked for.
const LEARN_INTERVAL: Duration = Duration::from_millis(250);
/// How long their answer is waited for, beyond the delay.
const LEARN_TIMEOUT: Duration = Duration::from_millis(500);
/// A decision that comes so much too late means that the router itself stood still.
const LATE: Duration = Duration::from_millis(100);
/// Shortest time that a probe is given, beyond the delay.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// Interval of the probes of a node that has just stopped responding, to confirm a crash or see a restart soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How much longer a lease is than the probes need to find a closed port, for a busy router.
const LEASE_MARGIN: Duration = Duration::from_millis(300);
/// The longest wait for the only node of a region after it has announced its shutdown.
const RESTART_GRACE_MAX: Duration = Duration::from_secs(5);
/// The part of the request timeout that this wait leaves, so that another region can still serve the held requests.
const FAILOVER_RESERVE: Duration = Duration::from_secs(1);

/// Probes a node for ever, by the path that its clients use.
pub(super) async fn probe(shared: Arc<Shared>, node: Arc<Node>) {
    let config = &shared.config;
    let mut last_round_trip = Duration::ZERO;
    loop {
        let begin = Instant::now();
        let has_responded = probe_once(&shared, &node, last_round_trip).await;
        node.mark_probed();
        last_round_trip = if has_responded { begin.elapsed() } else { Duration::ZERO };
        let last = node.liveness().last_response();
        let is_recent = last.is_some_and(|last| shared.since_begin() < last + config.leave_after);
        let interval = if !has_responded && is_recent {
            config.probe_interval.min(RETRY_INTERVAL)
        } else {
            config.probe_interval
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(begin + interval) => {}
            // A request could not connect.
            () = node.fell.notified(), if has_responded => {}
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
    let sent = shared.since_begin();
    let mut response = pin!(node.probe(request(config, node)));
    let mut outcome = timeout(expected, &mut response).await;
    if outcome.is_err() {
        node.liveness().inconclusive();
        node.fail("probe timed out");
        outcome = timeout(limit - expected, response).await;
    }
    match outcome {
        Ok(Ok(response)) => {
            responded(shared, node, sent, &response);
            return true;
        }
        Ok(Err(NoAnswer::NotSent(error))) if error.kind() == ErrorKind::ConnectionRefused => {
            node.liveness().refused(sent, shared.since_begin());
            node.fail("connection refused");
        }
        failed => {
            node.liveness().inconclusive();
            node.fail(if failed.is_ok() { "probe failed" } else { "probe timed out" });
        }
    }
    false
}

fn request(config: &RouterConfig, node: &Node) -> Request<Full<Bytes>> {
    let request = Request::get("/health/ready").header(header::HOST, node.address.as_str());
    let mut request =
        request.body(Full::default()).expect("an address has no character that a header lacks");
    if config.leave_refused_after.is_some() {
        // This probe, the next one whose connection breaks, and the one that is refused.
        let lease = config.probe_interval * 2 + node.round_trip() * 3 + LEASE_MARGIN;
        shutdown_notice::set_lease(request.headers_mut(), lease);
    }
    request
}

pub(super) fn responded(shared: &Shared, node: &Node, sent: Duration, response: &Response<Bytes>) {
    let round_trip = shared.since_begin().saturating_sub(sent);
    node.record_round_trip(round_trip);
    *node.clock() = ProbedClock::of(response.headers(), sent);
    node.set_id(response.headers().get(&NODE).and_then(|id| id.to_str().ok()?.parse().ok()));
    let health = response.headers().get(HEALTH_HEADER).and_then(|text| text.to_str().ok());
    let health: Option<ProbeHealth> = health.and_then(|text| text.parse().ok());
    node.path().responded(round_trip, health.as_ref().map(|health| health.verdict));
    node.set_currency(health.as_ref().and_then(|it| it.currency.clone()).unwrap_or_default());
    let leased_until = node.liveness().leased_until();
    node.liveness().responded(sent, shutdown_notice::lease(response.headers()));
    if response.status() != StatusCode::OK {
        return node.fail("not ready");
    }
    // Silence must not count from the start of a slow probe, because the next one begins only now.
    let excess = round_trip.saturating_sub(shared.config.probe_interval);
    shared.choice().answered(node.region, sent + excess);
    if let Some(health) = health {
        shared.choice().reported(node.region, sent, health);
    }
    let is_stopping = response.headers().contains_key(&shutdown_notice::STOPPING);
    let grace = is_stopping.then(|| restart_grace(shared, node.region)).flatten();
    shared.choice().set_restart_grace(node.region, grace);
    if is_stopping {
        node.drain(leased_until);
    } else if !node.is_healthy() {
        node.mark_reachable();
        shared.risen.send_modify(|n| *n = n.wrapping_add(1));
    }
}

/// A region with several nodes is restarted one node at a time, so the shutdown of all of them is an outage.
fn restart_grace(shared: &Shared, region: usize) -> Option<Duration> {
    let is_alone = shared.nodes().iter().filter(|node| node.region == region).count() == 1;
    is_alone.then_some(grace(&shared.config))
}

/// How long requests may be held for a region that is expected to serve again soon.
pub(super) fn grace(config: &RouterConfig) -> Duration {
    config.request_timeout.saturating_sub(FAILOVER_RESERVE).min(RESTART_GRACE_MAX)
}

/// Passes to the selector what the nodes of a region have reported, and whether they were sent a write.
pub(super) fn report_currency(
    choice: &mut RegionSelector,
    region: usize,
    nodes: &[Arc<Node>],
    now: Duration,
) {
    let mut reports = Vec::new();
    for node in nodes.iter().filter(|node| node.region == region) {
        if node.take_was_written() {
            choice.wrote(region, now);
        }
        if node.is_healthy() {
            reports.push(node.currency());
        }
    }
    choice.currency_reported(region, now, &reports);
}

/// Whether the region has definitely failed, and for as long as the configuration requires.
fn has_crashed(shared: &Shared, region: usize) -> bool {
    let Some(required) = shared.config.leave_refused_after else { return false };
    let nodes = shared.nodes();
    let of_region = nodes.iter().filter(|node| node.region == region);
    let probed: Vec<Liveness> = of_region.map(|node| *node.liveness()).collect();
    liveness::refused_for(&probed).is_some_and(|time| time >= required)
}

pub(super) async fn decide(shared: Arc<Shared>) {
    let period = (shared.config.probe_interval / 4).max(Duration::from_millis(5));
    startup::ask_regions(&shared).await;
    shared.records_read.notify_one();
    let mut last = Instant::now();
    loop {
        let _ = timeout(period, shared.records_read.notified()).await;
        let pause = last.elapsed().saturating_sub(period);
        last = Instant::now();
        let regions = 0..shared.config.regions.len();
        let crashed: Vec<bool> = regions.map(|region| has_crashed(&shared, region)).collect();
        let nodes = shared.nodes().clone();
        let (step, held_for, tokens) = {
            let mut choice = shared.choice();
            if pause > LATE {
                choice.discount_stall(pause, shared.since_begin());
            }
            crashed.into_iter().enumerate().for_each(|(at, is)| choice.set_crashed(at, is));
            let now = shared.since_begin();
            for region in 0..shared.config.regions.len() {
                report_currency(&mut choice, region, &nodes, now);
            }
            (choice.decide(now), choice.held_for(now), handover::header(&shared.config, &choice))
        };
        match step {
            Some(step) => shared.steer(step, held_for, tokens),
            None => {
                if held_for.is_none() {
                    shared.end_hold();
                }
                let renew = |course: &mut Course| {
                    std::mem::replace(&mut course.tokens, tokens) != course.tokens
                };
                if shared.course.send_if_modified(renew) {
                    shared.remember();
                }
            }
        }
        shared.has_decided.send_if_modified(|has_decided| !std::mem::replace(has_decided, true));
    }
}

/// Asks nodes for the cluster's records of its regions, for ever.
pub(super) async fn learn(shared: Arc<Shared>) {
    let config = &shared.config;
    let mut ticks = tokio::time::interval(LEARN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut turn = 0;
    let mut membership = Membership::default();
    let mut rotations = Vec::from_iter(config.regions.iter().map(|_| Rotation::default()));
    loop {
        ticks.tick().await;
        turn += 1;
        let Course { region, .. } = *shared.course.borrow();
        // In turn the current region's nodes and those of the others: each may be cut off.
        let at = if turn % 2 == 0 { region } else { turn / 2 % config.regions.len() };
        let endpoints = shared.admin_endpoints(at);
        let Some(endpoint) = rotations[at].pick(&endpoints) else { continue };
        let client = NodeAdmin::new(&shared, endpoint, LEARN_TIMEOUT + config.latency);
        let response = client.get("/admin/regions").await;
        rotations[at].record(endpoint, response.is_ok());
        // The probes report a node that does not respond.
        let Ok(answer) = response else { continue };
        membership.follow(&shared, &answer);
        absorb(&shared, &answer);
    }
}

/// Passes the records and notices in a response of `/admin/regions` to the selector.
pub(super) fn absorb(shared: &Shared, response: &Value) {
    table_routes::absorb(shared, response);
    let records = records(response);
    shared.cluster_regions().extend(records.iter().map(|(name, _)| name.clone()));
    // A node of an earlier release lists no notices.
    let notices = Notices::deserialize(response).unwrap_or_default().notices;
    let is_changed = {
        let mut choice = shared.choice();
        let before = (choice.abandoned(), choice.notices());
        records.into_iter().for_each(|(name, record)| choice.recorded(&name, record));
        numbers(response).for_each(|(name, number)| choice.numbered(name, number));
        completed_rebuilds(response)
            .for_each(|(name, incarnation)| choice.rebuild_completed(name, incarnation));
        handovers(response).for_each(|(name, record)| choice.handover_recorded(name, record));
        notices.into_iter().for_each(|notice| choice.noticed(notice));
        (choice.abandoned(), choice.notices()) != before
    };
    shared.records_read.notify_one();
    if is_changed {
        shared.announce();
    }
}

/// Reads the answer of `/admin/regions`; what makes no sense is passed over.
fn records(answer: &Value) -> Vec<(String, Record)> {
    let regions = answer.get("regions").and_then(Value::as_array).into_iter().flatten();
    let record = |r: &Value| {
        let text = |name: &str| r.get(name).and_then(Value::as_str);
        let status = Status::parse(text("state")?)?;
        let epoch = r.get("epoch")?.as_u64()?;
        let restored_ms = r.get("restored_ms").and_then(Value::as_u64).unwrap_or(0);
        let incarnation = r.get("incarnation").and_then(Value::as_u64).unwrap_or(0);
        let target = text("target").or(r["handover"]["evacuated_to"].as_str()).map(str::to_owned);
        let is_automatic = r["lost_automatically"] == true;
        let record = Record { status, epoch, restored_ms, incarnation, target, is_automatic };
        Some((text("name")?.to_owned(), record))
    };
    regions.filter_map(record).collect()
}

fn numbers(response: &Value) -> impl Iterator<Item = (&str, u64)> {
    let regions = response["regions"].as_array().into_iter().flatten();
    regions.filter_map(|it| Some((it["name"].as_str()?, it["number"].as_u64()?)))
}

fn completed_rebuilds(response: &Value) -> impl Iterator<Item = (&str, u64)> {
    let regions = response["regions"].as_array().into_iter().flatten();
    let rebuilt = regions.filter(|it| it["rebuild_completed"] == true);
    rebuilt.filter_map(|it| Some((it["name"].as_str()?, it["incarnation"].as_u64()?)))
}

fn handovers(response: &Value) -> impl Iterator<Item = (&str, Handover)> {
    let regions = response["regions"].as_array().into_iter().flatten();
    regions
        .filter_map(|it| Some((it["name"].as_str()?, Handover::deserialize(&it["handover"]).ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_admin::types::{self, RegionState};

    #[test]
    fn the_target_of_a_completed_evacuation_is_read() {
        let handover = Handover { evacuated_to: Some("c".into()), ..Handover::default() };
        let region = types::Region {
            state: RegionState::Evacuated,
            handover: Some((&handover).into()),
            ..Default::default()
        };
        let response = serde_json::json!({"regions": [region]});
        assert_eq!(records(&response)[0].1.target, handover.evacuated_to);
        assert_eq!(handovers(&response).next().unwrap().1, handover);
    }
}
