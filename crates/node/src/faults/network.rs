//! Turns the network faults and `pause-replication` into rules for the transport and for replication.
//!
//! # Invariants
//!
//! - A peer's zone is looked up whenever a rule is applied, so faults can be set before the cluster is known. A peer
//!   whose zone is unknown is outside every zone.
//! - Overlapping faults compose: traffic is dropped if any of them drops it, delays add up, and the lowest limit
//!   of a link applies.
//!
//! Tested by `cluster_tests/faults/network_faults.rs` and `cluster_tests/faults/paused_replication.rs`.

use super::Faults;
use meridian_admin::fault::{Fault, FaultKind, Location, Target, Traffic};
use meridian_base::codec::Reader;
use meridian_base::{GroupId, NodeId};
use meridian_replica::context::NodeContext;
use meridian_replica::messages::control::{ControlRequest, GroupStep, decode};
use meridian_replica::messages::regions::RegionsRequest;
use meridian_replication::paused::ReplicationPause;
use meridian_transport::{Bandwidth, FaultRules, Impairment, Kind};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

impl Faults {
    /// Enforces the network faults among `faults`, and ends all others.
    pub fn set_network_faults(&self, faults: &[Fault]) {
        let region = self.context.options.region.clone();
        let zone = self.context.options.zone.clone();
        let own = Location { node: self.context.id().0, region, zone };
        let is_enforced = |fault: &&Fault| {
            (matches!(fault.kind, FaultKind::Isolate { .. } | FaultKind::Delay { .. })
                || fault.kind.peer_region().is_some())
                && fault.target.contains(&own)
        };
        let enforced: Vec<Fault> = faults.iter().filter(is_enforced).cloned().collect();
        let rules = (!enforced.is_empty()).then(|| {
            let nodes =
                self.members().iter().filter(|member| member.location.region == own.region).count();
            let limits = bandwidth_shares(&enforced, nodes).into_iter();
            let limits =
                limits.map(|(peer, share)| (peer, Arc::new(Bandwidth::new(share)))).collect();
            let node = Arc::downgrade(&self.context);
            Arc::new(NetworkFaultRules { faults: enforced, limits, node }) as _
        });
        self.context.options.switch.set_rules(rules);
        self.replication.regions.pauses.set(faults.iter().filter_map(pause).collect());
    }
}

/// The bytes per second that each of a region's `nodes` may use, by the region at the other end of a limited link.
fn bandwidth_shares(faults: &[Fault], nodes: usize) -> BTreeMap<String, u64> {
    let mut shares: BTreeMap<String, u64> = BTreeMap::new();
    for fault in faults {
        if let FaultKind::Bandwidth { peer_region, bytes_per_s } = &fault.kind {
            let lowest = shares.entry(peer_region.clone()).or_insert(u64::MAX);
            *lowest = (*lowest).min(*bytes_per_s / nodes.max(1) as u64);
        }
    }
    shares
}

fn pause(fault: &Fault) -> Option<ReplicationPause> {
    match (&fault.kind, &fault.target) {
        (FaultKind::PauseReplication { tables }, Target::Region { region }) => {
            Some(ReplicationPause {
                fault: fault.id.clone(),
                region: region.clone(),
                tables: tables.clone(),
            })
        }
        _ => None,
    }
}

/// The network faults whose targets contain this node.
struct NetworkFaultRules {
    faults: Vec<Fault>,
    /// The bandwidth limits, keyed by the region at the other end of the link.
    limits: BTreeMap<String, Arc<Bandwidth>>,
    /// Weak, because the node owns the switch that owns the rules.
    node: Weak<NodeContext>,
}

impl NetworkFaultRules {
    fn is_inside(&self, target: &Target, peer: NodeId, peer_region: &str) -> bool {
        match target {
            Target::Node { node } => *node == peer.0,
            Target::Region { region } => region == peer_region,
            Target::Zone { region, zone } => {
                region == peer_region && self.zone_of(peer).as_ref() == Some(zone)
            }
        }
    }

    fn zone_of(&self, peer: NodeId) -> Option<String> {
        let node = self.node.upgrade()?;
        let listed = node.control.global_state().nodes().get(&peer).map(|known| known.zone.clone());
        listed.or_else(|| Some(node.identity_file.members().remove(&peer.0)?.zone))
    }
}

impl FaultRules for NetworkFaultRules {
    fn peer(&self, node: NodeId, region: &str) -> Impairment {
        let mut impairment = Impairment::default();
        for fault in self.faults.iter().filter(|fault| !self.is_inside(&fault.target, node, region))
        {
            if let FaultKind::Isolate { traffic } = fault.kind {
                impairment.inbound.is_cut |= matches!(traffic, Traffic::Both | Traffic::Inbound);
                impairment.outbound.is_cut |= matches!(traffic, Traffic::Both | Traffic::Outbound);
            }
            if matches!(&fault.kind, FaultKind::Cut { peer_region } if peer_region == region) {
                (impairment.inbound.is_cut, impairment.outbound.is_cut) = (true, true);
            }
            impairment.inbound.delay += round_trip_delay(fault) / 2;
            impairment.outbound.delay += round_trip_delay(fault) / 2;
        }
        impairment
    }

    fn bandwidth(&self, region: &str) -> Option<Arc<Bandwidth>> {
        self.limits.get(region).cloned()
    }

    fn client_delay(&self) -> Duration {
        self.faults.iter().map(round_trip_delay).sum()
    }

    fn drops(&self, kind: Kind, payload: &[u8]) -> bool {
        let control = FaultKind::Isolate { traffic: Traffic::Control };
        self.faults.iter().any(|fault| fault.kind == control) && is_control(kind, payload)
    }
}

/// The delay that a fault adds to a round trip.
fn round_trip_delay(fault: &Fault) -> Duration {
    match fault.kind {
        FaultKind::Delay { delay_ms } => Duration::from_millis(delay_ms),
        _ => Duration::ZERO,
    }
}

/// Whether a request is addressed to the global group or a region group.
fn is_control(kind: Kind, payload: &[u8]) -> bool {
    let is_control_group = |group| !matches!(GroupId::from_u64(group), GroupId::Partition(_));
    match kind {
        Kind::Item | Kind::Replicate => false,
        Kind::Raft => Reader::new(payload).u64().is_ok_and(is_control_group),
        Kind::Control => match decode(payload) {
            Ok(
                ControlRequest::Propose { group, .. }
                | ControlRequest::Step(GroupStep { group, .. })
                | ControlRequest::SendSnapshot { group },
            ) => is_control_group(group),
            Ok(
                ControlRequest::Regions(RegionsRequest::GlobalIndex | RegionsRequest::RegionIndex)
                | ControlRequest::GlobalGroup
                | ControlRequest::EnterGlobalGroup(_),
            ) => true,
            Ok(_) | Err(_) => false,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_a_region_share_the_lowest_limit_of_each_link() {
        let limit = |(peer, bytes_per_s): (&str, u64)| Fault {
            id: "f".into(),
            kind: FaultKind::Bandwidth { peer_region: peer.into(), bytes_per_s },
            target: Target::Region { region: "a".into() },
        };
        let faults = [("b", 900), ("b", 300), ("b", 600), ("c", 900)].map(limit);
        let expected = BTreeMap::from([("b".to_owned(), 100), ("c".to_owned(), 300)]);
        assert_eq!(bandwidth_shares(&faults, 3), expected);
    }
}
