//! Bootstrapping a cluster from the nodes that have discovered each other, and joining a cluster
//! later.
//!
//! # Invariants
//!
//! - An operator bootstraps a cluster once. Every initial member stores the same [`Bootstrap`].
//! - `bootstrap::init` decides which nodes receive the record, and completes an attempt that was interrupted.

use bytes::Bytes;
use meridian_base::{LogIndex, NodeId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Claim, Command, GlobalState};
use meridian_control::planner::{Limits, global_members};
use meridian_replica::identity::{Bootstrap, BootstrapNode, Members};
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, ExpectingMember, decode, encode,
};
use meridian_runtime as rt;
use meridian_transport::{Kind, Peers};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an initial member may take to respond.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of voters in a region group.
const REGION_VOTERS_MAX: usize = 5;

/// A node's description of itself, in response to `Hello`.
pub struct NodeInfo {
    pub node: u64,
    pub founder: BootstrapNode,
    /// The bootstrap record of its cluster; `None` if it belongs to no cluster.
    pub founding: Option<Box<Bootstrap>>,
    /// The nodes without a cluster that have called it.
    pub callers: Members,
    /// The members of its cluster.
    pub members: Members,
    /// The id of its data directory.
    pub directory: Option<u64>,
    /// The peer addresses of the nodes of its cluster whose addresses differ from the member list.
    pub moved: BTreeMap<u64, String>,
    /// The tag of the process, if it has `auto_join` and no cluster.
    pub claimant: Option<u64>,
    /// A node that considers it a member of a cluster, although it has no cluster.
    pub expected_by: Option<ExpectingMember>,
}

impl NodeInfo {
    pub fn cluster(&self) -> Option<u64> {
        self.founding.as_ref().map(|founding| founding.cluster)
    }
}

/// Asks the node at `addr` to describe itself. `node`, `founder` and `cluster` describe the caller.
pub async fn hello(
    peers: &Peers,
    addr: &str,
    node: NodeId,
    founder: &BootstrapNode,
    cluster: Option<u64>,
) -> Result<NodeInfo, String> {
    let founder = founder.clone();
    let request = ControlRequest::Hello { node: node.0, founder, cluster };
    let message = Bytes::from(encode(&request));
    let response = peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
    let response = response.map_err(|e| format!("{addr}: {e}"))?;
    match decode(&response) {
        Ok(ControlResponse::Hello {
            node,
            founder,
            founding,
            callers,
            moved,
            members,
            directory,
            claimant,
            expected_by,
            ..
        }) => Ok(NodeInfo {
            node,
            founder,
            founding,
            callers,
            members,
            directory,
            moved,
            claimant,
            expected_by,
        }),
        Ok(_) | Err(_) => Err(format!("{addr}: not a Meridian node")),
    }
}

/// The highest feature level that the node at `addr` supports.
pub async fn supported_level(peers: &Peers, addr: &str) -> Result<FeatureLevel, String> {
    let message = Bytes::from(encode(&ControlRequest::Version));
    let response = peers.call_addr(addr, Kind::Control, message, CALL_TIMEOUT).await;
    let response = response.map_err(|e| format!("{addr}: {e}"))?;
    match decode(&response) {
        Ok(ControlResponse::Version(version)) => Ok(version.feature_level_max),
        Ok(_) | Err(_) => Err(format!("{addr}: an unexpected response")),
    }
}

/// Creates the bootstrap record for a cluster of these nodes, at the highest feature level.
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
    // Four voters tolerate no more failures than three.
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

/// The command that registers a node in the global group.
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
/// Names the first node that did not confirm the record. The nodes before it have joined the cluster, and it may have
/// joined too.
pub async fn send_bootstrap_record(
    peers: &Peers,
    founding: &Bootstrap,
    nodes: &Members,
) -> Result<(), String> {
    let message = Bytes::from(encode(&ControlRequest::Found(Box::new(founding.clone()))));
    for (id, founder) in nodes {
        let addr = &founder.addresses.peer;
        let response = peers.call_addr(addr, Kind::Control, message.clone(), CALL_TIMEOUT).await;
        let confirmed =
            response.map_err(|e| e.to_string()).and_then(|bytes| match decode(&bytes) {
                Ok(ControlResponse::Done) => Ok(()),
                Ok(_) | Err(_) => Err("an unexpected response".to_owned()),
            });
        confirmed.map_err(|reason| format!("node {id} at {addr}: {reason}"))?;
    }
    Ok(())
}
