//! Polls the cluster's records of its regions, and passes them to the region selector.
//!
//! Tested below.

use super::membership::Membership;
use super::rotation::Rotation;
use crate::nodes::node_admin::NodeAdmin;
use crate::requests::table_routes;
use crate::{RoutingState, Shared};
use meridian_admin::notice::Notices;
use meridian_control::global::Handover;
use meridian_routing::region_selector::{Record, Status};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a poll, in addition to the injected latency.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Polls the nodes for the cluster's records of its regions, forever.
pub(crate) async fn poll(shared: Arc<Shared>) {
    let config = &shared.config;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut turn = 0;
    let mut membership = Membership::default();
    let mut rotations = Vec::from_iter(config.regions.iter().map(|_| Rotation::default()));
    loop {
        ticks.tick().await;
        turn += 1;
        let RoutingState { region, .. } = *shared.routing_state.borrow();
        // Alternates between the current region and the others, because any region may be cut off.
        let index = if turn % 2 == 0 { region } else { turn / 2 % config.regions.len() };
        let endpoints = shared.admin_endpoints(index);
        let Some(endpoint) = rotations[index].pick(&endpoints) else { continue };
        let client = NodeAdmin::new(&shared, endpoint, POLL_TIMEOUT + config.latency);
        let response = client.get("/admin/regions").await;
        rotations[index].record(endpoint, response.is_ok());
        // The probes report a node that does not respond.
        let Ok(response) = response else { continue };
        membership.update(&shared, &response);
        apply_response(&shared, &response);
    }
}

/// Passes the records and notices in a response of `/admin/regions` to the selector.
pub(crate) fn apply_response(shared: &Shared, response: &Value) {
    table_routes::apply_response(shared, response);
    if response["records_outages"] == true {
        shared.records_outages.store(true, Ordering::Relaxed);
    }
    let records = parse_records(response);
    shared.cluster_regions().extend(records.iter().map(|(name, _)| name.clone()));
    let notices = Notices::deserialize(response).unwrap_or_default().notices;
    let is_changed = {
        let mut selector = shared.selector();
        let before = (selector.abandoned_regions(), selector.notices());
        records.into_iter().for_each(|(name, record)| selector.apply_record(&name, record));
        region_numbers(response).for_each(|(name, number)| selector.set_number(name, number));
        completed_rebuilds(response)
            .for_each(|(name, incarnation)| selector.record_completed_rebuild(name, incarnation));
        handovers(response).for_each(|(name, record)| selector.apply_handover(name, record));
        notices.into_iter().for_each(|notice| selector.apply_notice(notice));
        (selector.abandoned_regions(), selector.notices()) != before
    };
    shared.records_read.notify_one();
    if is_changed {
        shared.announce();
    }
}

/// Parses a response of `/admin/regions`, skipping malformed entries.
fn parse_records(response: &Value) -> Vec<(String, Record)> {
    let regions = response.get("regions").and_then(Value::as_array).into_iter().flatten();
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

fn region_numbers(response: &Value) -> impl Iterator<Item = (&str, u64)> {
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
        assert_eq!(parse_records(&response)[0].1.target, handover.evacuated_to);
        assert_eq!(handovers(&response).next().unwrap().1, handover);
    }
}
