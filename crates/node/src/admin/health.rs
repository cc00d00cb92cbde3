//! The health of this node's region, for load balancers and for other regions.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs`.

use crate::node::Node;
use meridian_admin::types::RegionCurrency;
use meridian_control::global::RegionStatus;
use meridian_control::health::{ProbeHealth, RegionHealth};
use meridian_replication::currency::view::is_lost_automatically;

/// The response of `/health/region`: `Ok` while load balancers should send clients here, and otherwise the reason.
pub fn region_ready(node: &Node) -> Result<(), String> {
    node.readiness.ready()?;
    let global = node.control.global_state();
    if global.is_witness(&node.options.region) {
        return Err("the region is a witness".to_owned());
    }
    let assessment = node.items.currency.assessment();
    if let Some(record) = global.regions().get(&node.options.region) {
        // The other regions lack its latest writes, and it fails back by itself.
        let keeps_traffic =
            assessment.reported.has_kept_serving && is_lost_automatically(node, &global, record);
        if !record.takes_traffic() && !keeps_traffic {
            return Err(format!("the region is {}", record.status.name()));
        }
    }
    if !assessment.reported.currency.serves() {
        return Err("the region is catching up with the writes of the other regions".to_owned());
    }
    let Some(region) = node.performance.own_region().filter(|it| it.is_withdrawn) else {
        return Ok(());
    };
    Err(match region.degraded_ms.and(region.cause) {
        Some(cause) => format!("the region is degraded by {cause}"),
        None => "a router has left the region, or it has not yet recovered from a fault".to_owned(),
    })
}

/// The health that is reported to other regions. A node that hears too few of its peers cannot speak for them.
pub(crate) fn region_health(node: &Node) -> Option<RegionHealth> {
    let state = node.control.region_state();
    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let (heard, silent): (Vec<_>, Vec<_>) = members.partition(|(id, _)| node.answers(**id));
    node.performance.own_region().filter(|_| heard.len() >= silent.len())
}

/// The header of `/health/ready`, which routers read.
pub(crate) fn probe(node: &Node) -> ProbeHealth {
    let currency = Some(node.items.currency.assessment().reported.clone());
    ProbeHealth { currency, ..node.performance.probe() }
}

/// The region's entry in `admin status`, unless it is current and its background writers run.
pub(crate) fn currency(node: &Node) -> Option<RegionCurrency> {
    let global = node.control.global_state();
    let assessment = node.items.currency.assessment();
    let tables = global.tables_of(&node.options.region);
    let paused =
        tables.filter(|(_, it, _)| node.items.currency.check_background(it.table).is_err());
    let paused_tables: Vec<String> = paused.map(|(name, ..)| name.clone()).collect();
    if paused_tables.is_empty() {
        return None;
    }
    let lacks = if assessment.awaited.is_empty() {
        assessment.open_gaps().cloned().collect()
    } else {
        Vec::from_iter(assessment.awaited.iter().cloned())
    };
    let is_unreachable = |name: &&String| !node.region_answers(name);
    let is_lost = |name: &&String| {
        global.regions().get(*name).is_some_and(|it| it.status == RegionStatus::Lost)
    };
    Some(RegionCurrency {
        region: node.options.region.clone(),
        state: assessment.reported.currency.into(),
        unreachable: lacks.iter().filter(is_unreachable).cloned().collect(),
        unconfirmed_losses: assessment.open_gaps().filter(is_lost).cloned().collect(),
        lacks,
        lacks_for_ms: u64::try_from(assessment.gap_age.as_millis()).unwrap_or(u64::MAX),
        paused_tables,
    })
}
