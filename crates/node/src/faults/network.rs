//! Turns the faults `isolate`, `delay` and `pause-replication` into rules for the transport and for replication.
//!
//! # Invariants
//!
//! - A peer's zone is looked up whenever a rule is applied, so faults can be set before the cluster is known. A peer
//!   whose zone is unknown is outside every zone.
//! - Overlapping faults compose: traffic is dropped if any of them drops it, and delays add up.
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
use meridian_transport::{FaultRules, Impairment, Kind};
use std::sync::{Arc, Weak};
use std::time::Duration;

impl Faults {
    /// Enforces the network faults among `faults`, and ends all others.
    pub fn set_network_faults(&self, faults: &[Fault]) {
        let (region, zone) = (self.options.region.clone(), self.options.zone.clone());
        let own = Location { node: self.id().0, region, zone };
        let is_enforced = |fault: &&Fault| {
            matches!(fault.kind, FaultKind::Isolate { .. } | FaultKind::Delay { .. })
                && fault.target.contains(&own)
        };
        let enforced: Vec<Fault> = faults.iter().filter(is_enforced).cloned().collect();
        let rules = (!enforced.is_empty()).then(|| {
            Arc::new(Rules { faults: enforced, node: Arc::downgrade(&self.replication.node) }) as _
        });
        self.options.switch.set_rules(rules);
        self.replication.regions.pauses.set(faults.iter().filter_map(pause).collect());
    }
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

/// The isolations and delays whose targets contain this node.
struct Rules {
    faults: Vec<Fault>,
    /// Weak, because the node owns the switch that owns the rules.
    node: Weak<NodeContext>,
}

impl Rules {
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

impl FaultRules for Rules {
    fn peer(&self, node: NodeId, region: &str) -> Impairment {
        let mut sum = Impairment::default();
        for fault in self.faults.iter().filter(|it| !self.is_inside(&it.target, node, region)) {
            if let FaultKind::Isolate { traffic } = fault.kind {
                sum.inbound.is_cut |= matches!(traffic, Traffic::Both | Traffic::Inbound);
                sum.outbound.is_cut |= matches!(traffic, Traffic::Both | Traffic::Outbound);
            }
            sum.inbound.delay += round_trip(fault) / 2;
            sum.outbound.delay += round_trip(fault) / 2;
        }
        sum
    }

    fn client_delay(&self) -> Duration {
        self.faults.iter().map(round_trip).sum()
    }

    fn drops(&self, kind: Kind, payload: &[u8]) -> bool {
        let control = FaultKind::Isolate { traffic: Traffic::Control };
        self.faults.iter().any(|fault| fault.kind == control) && is_control(kind, payload)
    }
}

/// What a fault adds to a round trip.
fn round_trip(fault: &Fault) -> Duration {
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
