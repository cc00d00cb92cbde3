//! Bootstrapping a cluster from the nodes that have discovered each other, and joining a cluster
//! later.
//!
//! # Invariants
//!
//! - An operator bootstraps a cluster once. Every initial member stores the same [`Bootstrap`].
//! - `admin::init` decides who gets the record, and completes an attempt that was interrupted.

use bytes::Bytes;
use meridian_base::{LogIndex, NodeId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Claim, Command, GlobalState};
use meridian_control::planner::{Limits, global_members};
use meridian_replica::identity::{Bootstrap, BootstrapNode, Members};
use meridian_replica::messages::control::{Contact, ControlAnswer, ControlRequest, decode, encode};
use meridian_runtime as rt;
use meridian_transport::{Kind, Peers};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an initial member may take to respond.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Most voters of a region's group.
const REGION_VOTERS_MAX: usize = 5;

/// What a node says of itself.
pub struct Heard {
    pub node: u64,
    pub founder: BootstrapNode,
    /// The bootstrap record of its cluster; `None` if it belongs to no cluster.
    pub founding: Option<Box<Bootstrap>>,
    /// The nodes without a cluster that have called it.
    pub callers: Members,
    /// The members of its cluster; empty from older versions.
    pub members: Members,
    /// The id of its data directory; none from older versions.
    pub directory: Option<u64>,
    /// The peer addresses of nodes of its cluster that are not where the cluster's list says.
    pub moved: BTreeMap<u64, String>,
    /// Whether its release supports rebuilt regions.
    pub rebuilds: bool,
    /// The version of the peer protocol that it speaks with this node.
    pub protocol: u32,
    /// The tag of the process, if it has `auto_join` and no cluster.
    pub claimant: Option<u64>,
    /// If it has no cluster: a node that takes it for a member of one.
    pub expected_by: Option<Contact>,
}

impl Heard {
    pub fn cluster(&self) -> Option<u64> {
        self.founding.as_ref().map(|founding| founding.cluster)
    }
}

/// Asks a node who it is, for one that may belong to a cluster.
pub async fn hello(
    peers: &Peers,
    addr: &str,
    node: NodeId,
    founder: &BootstrapNode,
    cluster: Option<u64>,
) -> Result<Heard, String> {
    let founder = founder.clone();
    let request = ControlRequest::Hello { node: node.0, founder, cluster };
    let mut protocol = 0;
    let message = |version: u32| {
        protocol = version;
        Bytes::from(encode(&request))
    };
    let answer = peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
    let answer = answer.map_err(|e| format!("{addr}: {e}"))?;
    match decode(&answer) {
        Ok(ControlAnswer::Hello {
            node,
            founder,
            founding,
            callers,
            moved,
            rebuilds,
            members,
            directory,
            claimant,
            expected_by,
        }) => Ok(Heard {
            node,
            founder,
            founding,
            callers,
            members,
            directory,
            moved,
            rebuilds,
            protocol,
            claimant,
            expected_by,
        }),
        Ok(_) | Err(_) => Err(format!("{addr}: not a Meridian node")),
    }
}

/// Decides how a cluster of these nodes begins, at the highest feature level.
pub fn plan(nodes: BTreeMap<u64, BootstrapNode>, cluster: u64, at_ms: u64) -> Bootstrap {
    let mut regions: Vec<String> = Vec::new();
    let mut region_voters: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (id, founder) in &nodes {
        if !regions.contains(&founder.region) {
            regions.push(founder.region.clone());
        }
        let voters = region_voters.entry(founder.region.clone()).or_default();
        if voters.len() < REGION_VOTERS_MAX {
            voters.push(*id);
        }
    }
    // Four voters stand no more losses than three.
    for voters in region_voters.values_mut().filter(|v| v.len() == 4) {
        voters.pop();
    }
    let global_voters = first_global_voters(&nodes, &regions, cluster, at_ms);
    Bootstrap {
        cluster,
        regions,
        nodes,
        global_voters,
        region_voters,
        at_ms,
        joined: false,
        founds_region: false,
        feature_level: rt::knobs().feature_level.map_or(FeatureLevel::LATEST, FeatureLevel),
        directories: BTreeMap::new(),
    }
}

fn first_global_voters(
    nodes: &BTreeMap<u64, BootstrapNode>,
    regions: &[String],
    cluster: u64,
    at_ms: u64,
) -> Vec<u64> {
    let mut state = GlobalState::new();
    let found = init_command(cluster, regions, at_ms);
    let upserts = nodes.iter().map(|(id, founder)| upsert_command(NodeId(*id), founder));
    for (index, command) in (1..).zip(std::iter::once(found).chain(upserts)) {
        let done = state.apply(LogIndex(index), &command);
        debug_assert!(done.is_ok(), "a fresh state accepts its initial members: {done:?}");
    }
    let silent = nodes.keys().map(|id| (NodeId(*id), 0)).collect();
    let members = global_members(&state, &BTreeSet::new(), &silent, &Limits::default());
    members.voters.iter().map(|n| n.0).collect()
}

/// The first command of the global group.
pub fn init_command(cluster: u64, regions: &[String], at_ms: u64) -> Command {
    Command::InitCluster { cluster: format!("{cluster:016x}"), regions: regions.to_vec(), at_ms }
}

/// Tells the global group of a node.
pub fn upsert_command(node: NodeId, founder: &BootstrapNode) -> Command {
    Command::UpsertNode {
        node,
        region: founder.region.clone(),
        zone: founder.zone.clone(),
        addresses: founder.addresses.clone(),
    }
}

/// Asks the global group for a node id on behalf of a process with an empty data directory.
pub fn claim_command(node: NodeId, founder: &BootstrapNode, claim: Claim) -> Command {
    let BootstrapNode { region, zone, addresses } = founder.clone();
    Command::ClaimNode { node, claim, region, zone, addresses }
}

/// Sends the bootstrap record to `nodes`, in the order of their ids.
///
/// # Errors
///
/// Names the first node that did not confirm it. Those before it belong to the cluster, and it may as well.
pub async fn spread(peers: &Peers, founding: &Bootstrap, nodes: &Members) -> Result<(), String> {
    let message = Bytes::from(encode(&ControlRequest::Found(Box::new(founding.clone()))));
    for (id, founder) in nodes {
        let addr = &founder.addresses.peer;
        let answer = peers.call_addr(addr, Kind::Control, message.clone(), CALL_TIMEOUT).await;
        let taken = answer.map_err(|e| e.to_string()).and_then(|bytes| match decode(&bytes) {
            Ok(ControlAnswer::Done) => Ok(()),
            Ok(_) | Err(_) => Err("an unexpected response".to_owned()),
        });
        taken.map_err(|why| format!("node {id} at {addr}: {why}"))?;
    }
    Ok(())
}
