//! Clock faults, and the rules that keep them from moving the cluster's agreed time outside a playground.
//!
//! A node follows the median of the wall clocks that it can reach (`clocks.rs`), so which clocks form a majority
//! depends on which nodes fail next. The rules hold for any such failure; `docs/internals/faults.md` has the argument.
//!
//! # Invariants
//!
//! - The cluster has one clock fault at a time. It affects one node or all nodes of one region, and always a minority.
//! - A node does not adjust its time while it has a clock fault, nor shortly afterwards.
//!
//! Tested below, and with real nodes by `cluster_tests/faults/clocks.rs`.

use super::Faults;
use futures_util::future::join_all;
use meridian_admin::backend::AdminError;
use meridian_admin::fault::{Fault, FaultKind, Location, Target};
use meridian_base::{CLOCK_SKEW_MS_MAX, NodeId};
use meridian_monitors::clocks;
use std::collections::BTreeSet;

/// The smallest number of clocks, or regions, among which a single one is a minority.
const VOTES_MIN: usize = 3;

impl Faults {
    pub(super) fn set_clock_faults(&self, faults: &[Fault]) {
        let offsets = faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::Clock { offset_ms } => Some(offset_ms),
            _ => None,
        });
        let offset_ms = offsets.fold(0, i64::saturating_add);
        self.clock_hold.set(offset_ms != 0 && !self.context.options.rehearses);
        self.context.clock.set_fault(offset_ms);
    }

    /// Accepts a target that is a minority, if every other node's wall clock is known to be
    /// correct.
    pub(super) async fn check_clock_fault(&self, target: &Target) -> Result<(), AdminError> {
        let refused = |reason: String| {
            AdminError::Refused(format!("the fault could move the cluster's agreed time: {reason}"))
        };
        let nodes: Vec<Location> =
            self.members().into_iter().map(|member| member.location).collect();
        check_minority(target, &nodes).map_err(refused)?;
        let others = nodes.iter().filter(|location| !target.contains(location));
        let checks: Vec<_> = others.map(|location| self.check_wall_clock(location.node)).collect();
        join_all(checks).await.into_iter().collect::<Result<(), String>>().map_err(refused)
    }

    async fn check_wall_clock(&self, node: u64) -> Result<(), String> {
        let reading = clocks::measure_offset(&self.context, NodeId(node)).await;
        match reading.filter(|reading| reading.uncertainty_ms < CLOCK_SKEW_MS_MAX) {
            Some(reading) if reading.is_within(CLOCK_SKEW_MS_MAX) => Ok(()),
            Some(_) => Err(format!(
                "the clock of node {node} is already wrong; see `meridian admin fault list`"
            )),
            None => Err(format!(
                "node {node} does not respond in time, so its clock may be wrong too; retry when it does"
            )),
        }
    }
}

fn check_minority(target: &Target, nodes: &[Location]) -> Result<(), String> {
    let targets: Vec<&Location> =
        nodes.iter().filter(|location| target.contains(location)).collect();
    let first = targets.first().ok_or_else(|| format!("the cluster has no node in {target}"))?;
    let in_region = nodes.iter().filter(|location| location.region == first.region).count();
    let regions = nodes.iter().map(|location| &location.region).collect::<BTreeSet<_>>().len();
    if targets.len() > 1 && targets.len() < in_region {
        return Err(format!(
            "{target} has several nodes, which the rest of the region could follow; choose one node or the whole \
             region"
        ));
    }
    if regions >= VOTES_MIN || (targets.len() == 1 && in_region >= VOTES_MIN) {
        return Ok(());
    }
    Err(format!(
        "{target} is not a minority; choose one node of a region with at least {VOTES_MIN} nodes, or one of at least \
         {VOTES_MIN} regions"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regions `0`, `1`, … of these sizes. Nodes are numbered from 1 and alternate between zones `0` and `1`.
    fn cluster(sizes: &[u64]) -> Vec<Location> {
        let places = sizes.iter().enumerate().flat_map(|(r, size)| (0..*size).map(move |n| (r, n)));
        let location = |((region, n), node): ((usize, u64), u64)| Location {
            node,
            region: region.to_string(),
            zone: (n % 2).to_string(),
        };
        places.zip(1..).map(location).collect()
    }

    #[test]
    fn only_one_node_or_one_region_that_is_a_minority_is_accepted() {
        let accepts = |target: &Target, sizes| check_minority(target, &cluster(sizes)).is_ok();
        let node = Target::Node { node: 1 };
        let region = Target::Region { region: "0".into() };
        let zone = |zone: &str| Target::Zone { region: "0".into(), zone: zone.into() };
        assert!(accepts(&node, &[3]) && accepts(&node, &[1, 1, 1]));
        assert!(!accepts(&node, &[1]) && !accepts(&node, &[2]) && !accepts(&node, &[1, 3]));
        assert!(accepts(&region, &[3, 3, 3]));
        assert!(!accepts(&region, &[3]) && !accepts(&region, &[3, 3]));
        assert!(accepts(&zone("1"), &[3, 3, 3]), "one node");
        assert!(!accepts(&zone("0"), &[3, 3, 3]), "two of three nodes");
        assert!(!accepts(&node, &[]), "the cluster is not initialized");
    }
}
