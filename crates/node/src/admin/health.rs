//! The health of this node's region, for load balancers and for other regions.
//!
//! Tested by `cluster_tests/faults/slow_disks.rs`.

use crate::node::Node;
use meridian_admin::types::{DiskCondition, DiskFinding, RegionCurrency};
use meridian_base::NodeId;
use meridian_control::global::RegionStatus;
use meridian_control::health::{ProbeHealth, RegionHealth};
use meridian_replica::health::disk_space::DiskFault;
use std::collections::BTreeMap;

/// The response of `/health/region`: `Ok` while load balancers should send clients here, and otherwise the reason.
pub fn region_ready(node: &Node) -> Result<(), String> {
    node.readiness.ready()?;
    let global = node.context.control.global_state();
    if global.is_witness(&node.context.options.region) {
        return Err("the region is a witness".to_owned());
    }
    let assessment = node.context.items.currency.assessment();
    if let Some(record) = global.regions().get(&node.context.options.region) {
        // The other regions lack this region's latest writes, and this region fails back automatically.
        let keeps_traffic = assessment.reported.has_kept_serving && record.automatic_loss.is_some();
        if !record.takes_traffic() && !keeps_traffic {
            return Err(format!("the region is {}", record.status.name()));
        }
    }
    if !assessment.reported.currency.serves() {
        return Err("the region is catching up with the writes of the other regions".to_owned());
    }
    let Some(region) = node.context.performance.own_region().filter(|it| it.is_withdrawn) else {
        return Ok(());
    };
    Err(match region.degraded_ms.and(region.cause) {
        Some(cause) => format!("the region is degraded by {cause}"),
        None => "a router has left the region, or it has not yet recovered from a fault".to_owned(),
    })
}

/// The health that is reported to other regions. A node that reaches too few of its peers reports none.
pub(crate) fn region_health(node: &Node) -> Option<RegionHealth> {
    let state = node.context.control.region_state();
    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let (heard, silent): (Vec<_>, Vec<_>) =
        members.partition(|(id, _)| node.context.is_alive(**id));
    node.context.performance.own_region().filter(|_| heard.len() >= silent.len())
}

/// The header of `/health/ready`, which routers read.
pub(crate) fn probe(node: &Node) -> ProbeHealth {
    let currency = Some(node.context.items.currency.assessment().reported.clone());
    ProbeHealth { currency, ..node.context.performance.probe() }
}

/// The region's entry in `admin status`, unless it is current and its background writers run.
pub(crate) fn currency(node: &Node) -> Option<RegionCurrency> {
    let global = node.context.control.global_state();
    let assessment = node.context.items.currency.assessment();
    let tables = global.tables_of(&node.context.options.region);
    let paused = tables.filter(|(_, it, _)| {
        node.context.items.currency.check_background_writes(it.table).is_err()
    });
    let paused_tables: Vec<String> = paused.map(|(name, ..)| name.clone()).collect();
    if paused_tables.is_empty() {
        return None;
    }
    let lacks = if assessment.awaited.is_empty() {
        assessment.open_gaps().cloned().collect()
    } else {
        Vec::from_iter(assessment.awaited.iter().cloned())
    };
    let is_unreachable = |name: &&String| !node.context.is_region_alive(name);
    let is_lost = |name: &&String| {
        global.regions().get(*name).is_some_and(|it| it.status == RegionStatus::Lost)
    };
    Some(RegionCurrency {
        region: node.context.options.region.clone(),
        state: assessment.reported.currency.into(),
        unreachable: lacks.iter().filter(is_unreachable).cloned().collect(),
        unconfirmed_losses: assessment.open_gaps().filter(is_lost).cloned().collect(),
        lacks,
        lacks_for_ms: u64::try_from(assessment.gap_age.as_millis()).unwrap_or(u64::MAX),
        paused_tables,
    })
}

/// The faults of the region's data directories, as `admin status` lists them.
pub(crate) fn disk_findings(node: &Node, faults: BTreeMap<NodeId, DiskFault>) -> Vec<DiskFinding> {
    let mut findings = Vec::new();
    for (id, fault) in faults {
        let (condition, error) = match fault {
            DiskFault::Lost => (DiskCondition::Lost, None),
            DiskFault::ShortOfInodes => (DiskCondition::ShortOfInodes, None),
            DiskFault::Unchecked(error) => (DiskCondition::Unchecked, Some(error)),
        };
        let region = node.context.options.region.clone();
        findings.push(DiskFinding { region, node: id.0, condition, error });
    }
    findings
}
