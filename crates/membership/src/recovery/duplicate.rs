//! Detects a second process with the same node id, usually a clone of a machine or of a volume.
//!
//! To its peers, a copy of a running node looks like that node after a rollback of its disk, and they would remove the
//! original's replicas. A process therefore first asks them which process responds under its id.
//!
//! # Invariants
//!
//! - The process to which the peers are connected keeps running, and the other one exits.
//! - A process checks before it reports a start, a lost log or a new address, so a copy changes nothing in the
//!   cluster.
//! - Only a response from another process counts as evidence. A connection that has not timed out yet does not, so a
//!   node can always restart immediately.
//!
//! Tested by `cluster_tests/membership/duplicates.rs` of `meridian-node`.

use crate::recovery::start_counter::StartCounter;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use meridian_base::NodeId;
use meridian_raft::Group;
use meridian_replica::context::NodeContext;
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::{
    ControlRequest, ControlResponse, Process, decode, encode,
};
use meridian_replica::options::Options;
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind, Peers};
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;

/// How long the process itself may take to respond. This is longer than a silent link within a region stays connected.
const PROCESS_TIMEOUT: Duration = Duration::from_millis(2500);
/// How long a peer that queries the process may take to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval between checks of a running node.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Another process runs as this node.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "node {node} is already running at {address}, so this process must not run as that node. To add a node, give it \
     a new node_id and an empty data directory; to move node {node}, stop the other process first"
)]
pub struct Duplicate {
    node: NodeId,
    address: String,
}

/// If this node has a new address, checks that it no longer runs at the one in its member list. This needs no other
/// node, and works with a process of any version.
///
/// Call it only before this process serves its peer listener: the old address may be another name for it.
pub async fn check_listed_address(
    peers: &Peers,
    options: &Options,
    identity: &IdentityFile,
) -> Result<(), Duplicate> {
    let listed = identity.members().remove(&options.node.0).map(|own| own.addresses.peer);
    // A copy of the directory of `meridian dev` is a database of its own.
    match listed.filter(|listed| *listed != options.addresses.peer && !options.alone) {
        Some(address) if peers.has_same_node_id(&address, PROCESS_TIMEOUT).await => {
            Err(Duplicate { node: options.node, address })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks with the peer at an address that no process but the one with `tag` runs as `node`.
pub async fn check_at(
    peers: &Peers,
    address: &str,
    node: NodeId,
    tag: u64,
) -> Result<(), Duplicate> {
    let response = peers.call_addr(address, Kind::Control, request(node), PEER_TIMEOUT).await;
    check_process_response(response, node, tag).map(drop)
}

fn request(node: NodeId) -> Bytes {
    Bytes::from(encode(&ControlRequest::FindProcess { node: node.0 }))
}

/// True if the response names the process with `tag`, false if it names none.
fn check_process_response(
    response: Result<Bytes, CallError>,
    node: NodeId,
    tag: u64,
) -> Result<bool, Duplicate> {
    match response.map(|bytes| decode(&bytes)) {
        Ok(Ok(ControlResponse::Process(Some(process)))) if process.tag != Some(tag) => {
            Err(Duplicate { node, address: process.address })
        }
        Ok(Ok(ControlResponse::Process(Some(_)))) => Ok(true),
        _ => Ok(false),
    }
}

/// Periodically checks with one peer at a time, to detect a copy that started while it could reach no peer.
pub async fn watch(guard: Arc<ProcessGuard>) {
    for turn in 0_usize.. {
        rt::sleep(CHECK_INTERVAL).await;
        let peers = guard.responders();
        let peer = turn.checked_rem(peers.len()).and_then(|index| peers.get(index));
        if let Some(peer) = peer {
            guard.is_known_to(*peer).await;
        }
    }
}

/// Ensures that this process is the only one that runs as its node, and that its data is the newest.
pub struct ProcessGuard {
    pub(super) node: Arc<NodeContext>,
    /// The start counters of this node and its region peers.
    pub starts: Arc<StartCounter>,
    /// The reason to exit, once another process turns out to run as this node, or this data directory turns out to be
    /// outdated.
    pub duplicate: OnceLock<String>,
}

impl ProcessGuard {
    pub fn new(node: Arc<NodeContext>, starts: Arc<StartCounter>) -> Self {
        ProcessGuard { node, starts, duplicate: OnceLock::new() }
    }

    /// The reason why this process must exit in favor of another process with its id, if there is one.
    pub fn exit_reason(&self) -> Option<String> {
        let superseded =
            self.node.peers.identity().check_incarnation().err().map(|error| error.to_string());
        superseded.or_else(|| self.duplicate.get().cloned())
    }

    /// The process that responds to this node's calls to `node`.
    pub async fn find_process(&self, node: NodeId) -> Option<Process> {
        if node == self.node.id() {
            let address = self.node.options.addresses.peer.clone();
            return Some(Process { tag: Some(self.starts.tag()), address });
        }
        let address =
            self.node.peers.address(node).filter(|_| self.node.peers.link(node).connected)?.addr;
        match self.node.peers.call(node, Kind::Control, request(node), PROCESS_TIMEOUT).await {
            Ok(bytes) => match decode(&bytes) {
                Ok(ControlResponse::Process(process)) => process,
                Ok(_) | Err(_) => None,
            },
            // The process is converting its data.
            Err(CallError::Refused(_)) => Some(Process { tag: None, address }),
            Err(CallError::NotSent | CallError::Unknown) => None,
        }
    }

    /// The address of a process, other than the one with `tag`, that responds as `node` to this node or its peers.
    pub(crate) async fn find_other_process(&self, node: NodeId, tag: u64) -> Option<String> {
        let ask = |peer| self.node.peers.call(peer, Kind::Control, request(node), PEER_TIMEOUT);
        let asked = join_all(self.responders().into_iter().map(ask));
        let (own, responses) = tokio::join!(self.find_process(node), asked);
        let mut others =
            responses.into_iter().filter_map(|one| check_process_response(one, node, tag).err());
        let own = own.filter(|process| process.tag != Some(tag)).map(|process| process.address);
        own.or_else(|| others.next().map(|duplicate| duplicate.address))
    }

    /// The peers with which this node has completed a handshake.
    fn responders(&self) -> Vec<NodeId> {
        let is_known = |peer: &NodeId| self.node.peers.protocol(*peer).is_some();
        self.node.peers.links().into_keys().filter(is_known).collect()
    }

    async fn check_with(&self, peer: NodeId) -> Result<bool, Duplicate> {
        let response =
            self.node.peers.call(peer, Kind::Control, request(self.node.id()), PEER_TIMEOUT).await;
        check_process_response(response, self.node.id(), self.starts.tag())
    }

    /// Takes the node out of service if a check failed; the process then exits.
    pub(crate) fn stop_if_duplicate<T>(&self, check: Result<T, Duplicate>) -> Option<T> {
        let passed = check.map_err(|duplicate| self.duplicate.set(duplicate.to_string()));
        passed.ok().filter(|_| self.duplicate.get().is_none())
    }

    /// Whether `peer` confirms that this process is the one to which it is connected.
    pub(crate) async fn is_known_to(&self, peer: NodeId) -> bool {
        self.stop_if_duplicate(self.check_with(peer).await) == Some(true)
    }

    /// Whether this process may change its node's record in a control group. While it reaches no voter, it cannot
    /// tell whether it is a copy.
    pub(crate) async fn may_change_record(&self, group: Option<Group>) -> bool {
        let Some(status) = group.map(|group| group.status()) else { return false };
        let reaches_voter =
            status.voters.iter().any(|id| *id != self.node.id() && self.node.is_alive(*id));
        if status.leader_term.is_none() && !reaches_voter {
            return false;
        }
        let check = try_join_all(self.responders().into_iter().map(|peer| self.check_with(peer)));
        self.stop_if_duplicate(check.await).is_some()
    }
}
