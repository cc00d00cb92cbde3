//! The health of this node's region, for load balancers and for other regions.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs`.

use crate::node::Node;
use meridian_control::global::RegionStatus;
use meridian_control::health::RegionHealth;

/// The response of `/health/region`: `Ok` while load balancers should send clients here, and otherwise the reason.
pub fn region_ready(node: &Node) -> Result<(), String> {
    node.readiness.ready()?;
    let global = node.control.global_state();
    if global.is_witness(&node.options.region) {
        return Err("the region is a witness".to_owned());
    }
    let status = global.regions().get(&node.options.region).map(|record| &record.status);
    if let Some(
        status @ (RegionStatus::Evacuated | RegionStatus::Lost | RegionStatus::Recovering),
    ) = status
    {
        return Err(format!("the region is {}", status.name()));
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
