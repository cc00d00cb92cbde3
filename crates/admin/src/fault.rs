//! Injected faults, as the admin API exchanges them.
//!
//! `POST /admin/faults/start` takes a [`StartFault`], `POST /admin/faults/stop` a [`StopFault`]. Both respond,
//! like `GET /admin/faults`, with [`NodeFaults`]. A node acts only on its own faults, so the caller sends the same
//! request to every node that [`Fault::involves`] names.
//!
//! Tested below.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::body::{InvalidBody, decode_request, impl_body, requests, responses};

impl_body!(StartFault, decode_start);
requests!(StopFault);
responses!(NodeFaults, Vec<Member>);

/// Longest duration of a fault, ms.
pub const DURATION_MS_MAX: u64 = 12 * 60 * 60 * 1000;
/// Largest offset of a clock fault, ms.
pub const CLOCK_OFFSET_MS_MAX: i64 = 10 * 60 * 1000;
/// The longest duration of a full or slow disk. Memtables cannot be flushed and the log cannot be purged, so both grow
/// meanwhile.
pub const DISK_FAULT_MS_MAX: u64 = 10 * 60 * 1000;
/// Largest delay that a fault adds to a round trip or a sync, ms.
pub const DELAY_MS_MAX: u64 = 10_000;
/// The lowest bandwidth limit of a link. A lower one would not carry the link's keepalives and heartbeats.
pub const BANDWIDTH_BYTES_PER_S_MIN: u64 = 10_000;

/// What a fault does to its target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum FaultKind {
    /// The process re-executes itself without cleanup, and opens only its admin port until the fault ends.
    Crash,
    /// Client and peer connections stall without being closed.
    Blackhole,
    /// Peer traffic between the target and all other nodes is dropped. Clients are still served.
    Isolate {
        #[serde(default)]
        traffic: Traffic,
    },
    /// Peer traffic between the target and all other nodes, and the target's client traffic, is delayed.
    Delay {
        /// The delay that is added to each round trip.
        delay_ms: u64,
    },
    /// Peer traffic between the target region and one other region is dropped.
    Cut {
        /// The region at the other end of the link.
        peer_region: String,
    },
    /// Peer traffic between the target region and one other region is limited.
    Bandwidth {
        /// The region at the other end of the link.
        peer_region: String,
        /// The limit of each direction. Each node of the target gets an equal share.
        bytes_per_s: u64,
    },
    /// Replication to and from the target region stops.
    PauseReplication {
        /// Names of the tables; all tables if empty.
        #[serde(default)]
        tables: Vec<String>,
    },
    /// The wall clock is wrong.
    Clock {
        /// Positive if the clock is ahead.
        offset_ms: i64,
    },
    /// Writes to the data directory fail as on a full disk.
    FullDisk,
    /// Syncs of the Raft log and the engine are delayed, or block until the fault ends. Exactly one field is set.
    SlowDisk {
        /// The delay that is added to each sync.
        #[serde(default)]
        delay_ms: u64,
        #[serde(default)]
        hang: bool,
    },
}

impl FaultKind {
    /// The name on the command line, in scenario files and in metrics.
    pub fn name(&self) -> &'static str {
        match self {
            FaultKind::Crash => "crash",
            FaultKind::Blackhole => "blackhole",
            FaultKind::Isolate { .. } => "isolate",
            FaultKind::Delay { .. } => "delay",
            FaultKind::Cut { .. } => "cut",
            FaultKind::Bandwidth { .. } => "bandwidth",
            FaultKind::PauseReplication { .. } => "pause-replication",
            FaultKind::Clock { .. } => "clock",
            FaultKind::FullDisk => "full-disk",
            FaultKind::SlowDisk { .. } => "slow-disk",
        }
    }

    /// The other end of the link, if this is the fault of a link between two regions.
    pub fn peer_region(&self) -> Option<&str> {
        match self {
            FaultKind::Cut { peer_region } | FaultKind::Bandwidth { peer_region, .. } => {
                Some(peer_region.as_str())
            }
            _ => None,
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match self {
            FaultKind::Isolate { traffic: Traffic::Inbound } => f.write_str(" (inbound)"),
            FaultKind::Isolate { traffic: Traffic::Outbound } => f.write_str(" (outbound)"),
            FaultKind::Isolate { traffic: Traffic::Control } => f.write_str(" (control groups)"),
            FaultKind::SlowDisk { hang: true, .. } => f.write_str(" (hung)"),
            FaultKind::Delay { delay_ms } | FaultKind::SlowDisk { delay_ms, .. } => {
                write!(f, " ({delay_ms} ms)")
            }
            FaultKind::Cut { peer_region } => write!(f, " (link to {peer_region})"),
            FaultKind::Bandwidth { peer_region, bytes_per_s } => {
                write!(f, " ({bytes_per_s} bytes/s on the link to {peer_region})")
            }
            FaultKind::PauseReplication { tables } if !tables.is_empty() => {
                write!(f, " ({})", tables.join(", "))
            }
            FaultKind::Clock { offset_ms } => write!(f, " ({:+} s)", *offset_ms as f64 / 1000.0),
            _ => Ok(()),
        }
    }
}

/// Which peer traffic an isolation drops.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Traffic {
    /// Everything, in both directions.
    #[default]
    Both,
    /// Everything that other nodes send to the target.
    Inbound,
    /// Everything that the target sends to other nodes.
    Outbound,
    /// The messages of the global and region groups, also between the nodes of the target, in both directions.
    Control,
}

/// The nodes that a fault affects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Target {
    Node { node: u64 },
    Zone { region: String, zone: String },
    Region { region: String },
}

/// The id, region and zone of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Location {
    pub node: u64,
    pub region: String,
    pub zone: String,
}

impl Target {
    pub fn contains(&self, location: &Location) -> bool {
        match self {
            Target::Node { node } => *node == location.node,
            Target::Zone { region, zone } => *region == location.region && *zone == location.zone,
            Target::Region { region } => *region == location.region,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node { node } => write!(f, "node {node}"),
            Target::Zone { region, zone } => write!(f, "zone {zone} of {region}"),
            Target::Region { region } => f.write_str(region),
        }
    }
}

/// A fault, identical on every node that it involves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Fault {
    /// Chosen by the caller: up to 64 letters, digits and dashes.
    pub id: String,
    #[serde(flatten)]
    pub kind: FaultKind,
    pub target: Target,
}

impl Fault {
    /// Whether a node must be sent this fault. Paused replication is enforced on both sides.
    pub fn involves(&self, location: &Location) -> bool {
        matches!(self.kind, FaultKind::PauseReplication { .. }) || self.target.contains(location)
    }
}

/// The body of `POST /admin/faults/start`. Repeating an id changes nothing, so the request can be retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StartFault {
    #[serde(flatten)]
    pub fault: Fault,
    pub duration_ms: u64,
    /// Only check that the node would accept the fault.
    #[serde(default)]
    pub dry_run: bool,
}

/// Serde cannot name a wrongly typed field of a flattened struct, so those fields are checked on their own first.
fn decode_start(json: &serde_json::Value) -> Result<StartFault, InvalidBody> {
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the types of the fields are checked")]
    struct Flattened {
        id: Option<String>,
        kind: Option<String>,
        target: Option<TargetFields>,
        traffic: Option<Traffic>,
        delay_ms: Option<u64>,
        peer_region: Option<String>,
        bytes_per_s: Option<u64>,
        tables: Option<Vec<String>>,
        offset_ms: Option<i64>,
        hang: Option<bool>,
    }

    // The untagged `Target` would read a wrongly typed zone as the whole region.
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the types of the fields are checked")]
    struct TargetFields {
        node: Option<u64>,
        region: Option<String>,
        zone: Option<String>,
    }
    decode_request::<Flattened>(json)?;
    decode_request(json)
}

/// The body of `POST /admin/faults/stop`. Stopping a fault that has ended is not an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StopFault {
    /// The fault to stop. If absent, every fault of the node is stopped.
    #[serde(default)]
    pub id: Option<String>,
}

/// A fault that is in effect on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ActiveFault {
    #[serde(flatten)]
    pub fault: Fault,
    /// Absent for the faults of `/admin/blackhole` and `/admin/fault`, which have no deadline.
    pub remaining_ms: Option<u64>,
}

/// A node and its faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeFaults {
    #[serde(flatten)]
    pub location: Location,
    /// The id of the node's process on its host.
    pub pid: u32,
    pub allow_faults: bool,
    /// Whether the node's configuration states `allow_faults`.
    pub is_allow_faults_set: bool,
    pub faults: Vec<ActiveFault>,
}

/// A node of the cluster. `GET /admin/faults/nodes` responds with a list of these, also while the node is crashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Member {
    #[serde(flatten)]
    pub location: Location,
    /// `host:port` of its admin listener.
    pub admin: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_request_is_one_flat_object() {
        let body = json!({
            "id": "f1", "kind": "isolate", "traffic": "outbound",
            "target": {"region": "eu-west-1", "zone": "a"}, "duration_ms": 30_000, "dry_run": false,
        });
        let request: StartFault = serde_json::from_value(body.clone()).unwrap();
        assert_eq!(request.fault.kind, FaultKind::Isolate { traffic: Traffic::Outbound });
        assert_eq!(request.fault.target.to_string(), "zone a of eu-west-1");
        assert_eq!(serde_json::to_value(&request).unwrap(), body);
    }

    #[test]
    fn the_faults_of_a_link_are_kinds_of_their_own() {
        let cut = FaultKind::Cut { peer_region: "b".into() };
        assert_eq!(json!(cut), json!({"kind": "cut", "peer_region": "b"}));
        let limit = FaultKind::Bandwidth { peer_region: "b".into(), bytes_per_s: 7 };
        assert_eq!(
            json!(limit),
            json!({"kind": "bandwidth", "peer_region": "b", "bytes_per_s": 7})
        );
    }

    #[test]
    fn only_paused_replication_involves_nodes_outside_the_target() {
        let outside = Location { node: 4, region: "eu-west-1".into(), zone: "a".into() };
        let target = Target::Region { region: "us-east-1".into() };
        let fault = |kind| Fault { id: "f1".into(), kind, target: target.clone() };
        assert!(!fault(FaultKind::Crash).involves(&outside));
        assert!(fault(FaultKind::PauseReplication { tables: Vec::new() }).involves(&outside));
    }
}
