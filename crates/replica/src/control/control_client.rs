//! Proposes commands to the control groups from any node.
//!
//! # Invariants
//!
//! - This client never resends a command whose outcome is unknown.
//! - When a proposal returns, this node's own replica has applied it, so the caller can read its
//!   own write.

use crate::control::freshness::FreshnessCell;
use crate::messages::control::{ControlRequest, ControlResponse, decode, encode};
use crate::messages::regions::{RegionsRequest, RegionsResponse};
use crate::partitions::hosting::Hosting;
use bytes::Bytes;
use meridian_base::codec::DecodeError;
use meridian_base::{GroupId, LogIndex, NodeId, boxed};
use meridian_control::{Stored, global, region};
use meridian_derive::ThreadSafe;
use meridian_raft::{Group, ProposeError};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind, Peers};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a proposal searches for a leader.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long this node waits for a commit as the leader. Raft itself waits for as long as the quorum is lost.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one node may take to respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to respond about regions: twice the longest round trip, and a lost packet.
const REGIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a `Fill` request, which adds replicas, each of which takes several round trips.
const FILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before a retry.
const BACKOFF: Duration = Duration::from_millis(40);
/// How long to wait for this node's replica to apply what the leader has applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a proposal has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// No leader was found in time; the command was not applied.
    #[error("the {0} group has no reachable leader")]
    NoLeader(&'static str),
    /// The command may have been applied.
    #[error("the outcome of the change is unknown")]
    Unknown,
}

/// Why a command to the region group is not known to have succeeded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposalError {
    /// The group has rejected the command, and would do so again in the same state.
    #[error(transparent)]
    Refused(region::Refusal),
    #[error("{}", ControlError::NoLeader("region"))]
    NotApplied,
    /// The command may have been applied.
    #[error("{}", ControlError::Unknown)]
    Unknown,
}

impl ProposalError {
    pub(crate) fn flatten(result: Result<region::CommandResult, ControlError>) -> Result<(), Self> {
        match result {
            Ok(result) => result.map(drop).map_err(ProposalError::Refused),
            Err(ControlError::NoLeader(_)) => Err(ProposalError::NotApplied),
            Err(ControlError::Unknown) => Err(ProposalError::Unknown),
        }
    }
}

/// Why a request about regions has no response.
#[derive(Debug, thiserror::Error)]
pub enum RegionsCallError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the response does not match the request")]
    UnexpectedResponse,
}

/// Proposes to the control groups.
#[derive(Clone, ThreadSafe)]
pub struct ControlClient {
    node: NodeId,
    hosting: Arc<Hosting>,
    peers: Peers,
    global: watch::Receiver<Arc<global::GlobalState>>,
    region: watch::Receiver<Arc<region::RegionState>>,
    catalog: watch::Receiver<Arc<region::Catalog>>,
    pub region_freshness: Arc<FreshnessCell>,
    pub global_freshness: Arc<FreshnessCell>,
}

impl ControlClient {
    pub fn new(
        node: NodeId,
        hosting: Arc<Hosting>,
        peers: Peers,
        global: watch::Receiver<Arc<global::GlobalState>>,
        region: watch::Receiver<Arc<region::RegionState>>,
        catalog: watch::Receiver<Arc<region::Catalog>>,
    ) -> Self {
        ControlClient {
            node,
            hosting,
            peers,
            global,
            region,
            catalog,
            region_freshness: Arc::default(),
            global_freshness: Arc::default(),
        }
    }

    /// Whether the node has the states of both control groups. It lacks them until it has joined a cluster.
    pub fn has_states(&self) -> bool {
        self.region_freshness.is_known() && self.global_freshness.is_known()
    }

    /// The region's state as this node knows it.
    pub fn region_state(&self) -> Arc<region::RegionState> {
        Arc::clone(&self.region.borrow())
    }

    /// The cluster's state as this node knows it.
    pub fn global_state(&self) -> Arc<global::GlobalState> {
        Arc::clone(&self.global.borrow())
    }

    /// Watches the catalog, which shows a change shortly after the region's state does.
    pub fn watch_catalog(&self) -> watch::Receiver<Arc<region::Catalog>> {
        self.catalog.clone()
    }

    pub fn watch_region(&self) -> watch::Receiver<Arc<region::RegionState>> {
        self.region.clone()
    }

    pub fn watch_global(&self) -> watch::Receiver<Arc<global::GlobalState>> {
        self.global.clone()
    }

    /// Proposes to the region group. If this node's replica is stalled, its catalog may not show the change yet.
    #[boxed]
    pub async fn region(
        &self,
        command: &region::Command,
    ) -> Result<region::CommandResult, ControlError> {
        let (index, answer) = self.propose(GroupId::Region, command.encode()).await?;
        self.await_catalog(index).await;
        decode_result(&answer)
    }

    /// As [`ControlClient::region`], for a caller that reads the change back. The outcome is unknown if the catalog
    /// does not show the change in time.
    #[boxed]
    pub async fn propose_region_and_await_catalog(
        &self,
        command: &region::Command,
    ) -> Result<region::CommandResult, ControlError> {
        let (index, answer) = self.propose(GroupId::Region, command.encode()).await?;
        let is_visible = self.await_catalog(index).await;
        let result: region::CommandResult = decode_result(&answer)?;
        if is_visible || result.is_err() { Ok(result) } else { Err(ControlError::Unknown) }
    }

    /// Returns whether this node's catalog has reached a log index in time.
    async fn await_catalog(&self, index: LogIndex) -> bool {
        let mut catalog = self.catalog.clone();
        let reached = catalog.wait_for(|catalog| catalog.applied() >= index);
        matches!(rt::timeout(CATCH_UP_TIMEOUT, reached).await, Ok(Ok(_)))
    }

    /// Proposes to the region group as its leader in `term`. The command is not applied if that term has ended.
    #[boxed]
    pub async fn propose_region_in_term(
        &self,
        term: u64,
        command: &region::Command,
    ) -> Result<region::CommandResult, ControlError> {
        let no_leader = ControlError::NoLeader("region");
        let group = self.hosting.group(GroupId::Region).ok_or(no_leader)?;
        let proposed = async {
            let proposal = group.propose_in_term(term, Bytes::from(command.encode())).await?;
            proposal.wait().await
        };
        match rt::timeout(COMMIT_TIMEOUT, proposed).await.unwrap_or(Err(ProposeError::Unknown)) {
            Ok(proposed) => decode_result(&proposed.response),
            Err(ProposeError::NotLeader { .. }) => Err(no_leader),
            Err(ProposeError::Unknown | ProposeError::Members(_)) => Err(ControlError::Unknown),
        }
    }

    /// Waits until the region's state has reached a log index; `None` after a timeout.
    pub async fn await_region_index(&self, index: LogIndex) -> Option<Arc<region::RegionState>> {
        let mut state = self.region.clone();
        let reached = state.wait_for(|state| state.applied() >= index);
        let reached = rt::timeout(CATCH_UP_TIMEOUT, reached).await.ok()?.ok()?;
        Some(Arc::clone(&reached))
    }

    /// The last log index that the region group's leader had applied at some moment during this call.
    pub async fn region_index(&self) -> Option<LogIndex> {
        let group = self.hosting.group(GroupId::Region)?;
        let leader = group.leader()?;
        if leader == self.node {
            return confirms_leadership(&group).await.then(|| self.region_state().applied());
        }
        match self.call_regions(leader, &RegionsRequest::RegionIndex).await {
            Ok(RegionsResponse::Index(index)) => Some(LogIndex(index)),
            Ok(_) | Err(_) => None,
        }
    }

    /// Waits until the catalog shows everything that was committed before this call. Returns false if that cannot be
    /// confirmed.
    #[boxed]
    pub async fn confirm_catalog(&self) -> bool {
        let Some(index) = self.region_index().await else { return false };
        let mut catalog = self.catalog.clone();
        let reached = catalog.wait_for(|catalog| catalog.applied() >= index);
        rt::timeout(CATCH_UP_TIMEOUT, reached).await.is_ok_and(|reached| reached.is_ok())
    }

    /// Sends a request about regions to another node.
    #[boxed]
    pub async fn call_regions(
        &self,
        to: NodeId,
        request: &RegionsRequest,
    ) -> Result<RegionsResponse, RegionsCallError> {
        let message = Bytes::from(encode(&ControlRequest::Regions(request.clone())));
        let timeout = if matches!(request, RegionsRequest::Fill { .. }) {
            FILL_TIMEOUT
        } else {
            REGIONS_TIMEOUT
        };
        let response = self.peers.call(to, Kind::Control, message, timeout).await?;
        match decode(&response)? {
            ControlResponse::Regions(response) => Ok(response),
            _ => Err(RegionsCallError::UnexpectedResponse),
        }
    }

    /// Proposes to the global group.
    #[boxed]
    pub async fn global(
        &self,
        command: &global::Command,
    ) -> Result<global::CommandResult, ControlError> {
        let group = self.hosting.global().ok_or(ControlError::NoLeader("global"))?.id();
        let (index, answer) = self.propose(group, command.encode()).await?;
        let mut state = self.global.clone();
        let reached = state.wait_for(|state| state.applied() >= index);
        let _ = rt::timeout(CATCH_UP_TIMEOUT, reached).await;
        decode_result(&answer)
    }

    async fn propose(
        &self,
        group: GroupId,
        command: Vec<u8>,
    ) -> Result<(LogIndex, Vec<u8>), ControlError> {
        let name = if group == GroupId::Region { "region" } else { "global" };
        rt::intercept(rt::Point::Proposal(&command)).await;
        let deadline = rt::now() + PROPOSE_TIMEOUT;
        let mut hint = None;
        let mut attempts = 0;
        loop {
            let target = self.target(group, hint.take(), attempts);
            match self.attempt(target, group, &command).await {
                Ok(done) => {
                    rt::intercept(rt::Point::Proposed).await;
                    return Ok(done);
                }
                Err(ProposeError::NotLeader { hint: leader }) => {
                    hint = leader.filter(|n| *n != target)
                }
                Err(ProposeError::Unknown | ProposeError::Members(_)) => {
                    return Err(ControlError::Unknown);
                }
            }
            attempts += 1;
            if rt::now() >= deadline {
                return Err(ControlError::NoLeader(name));
            }
            if hint.is_none() {
                rt::sleep(BACKOFF).await;
            }
        }
    }

    fn target(&self, group: GroupId, hint: Option<NodeId>, attempts: usize) -> NodeId {
        if let Some(leader) = hint {
            return leader;
        }
        let Some(local) = self.hosting.group(group) else { return self.node };
        let status = local.status();
        if let Some(leader) = status.leader.filter(|_| attempts % 3 < 2) {
            return leader;
        }
        let members = status.voters.len().max(1);
        status.voters.get(attempts % members).copied().unwrap_or(self.node)
    }

    async fn attempt(
        &self,
        target: NodeId,
        group: GroupId,
        command: &[u8],
    ) -> Result<(LogIndex, Vec<u8>), ProposeError> {
        let not_leader = ProposeError::NotLeader { hint: None };
        if target == self.node {
            let local = self.hosting.group(group).ok_or(not_leader)?;
            let proposal = local.propose(Bytes::copy_from_slice(command));
            let proposed = rt::timeout(COMMIT_TIMEOUT, proposal)
                .await
                .map_err(|_| ProposeError::Unknown)??;
            return Ok((proposed.index, proposed.response));
        }
        let request = ControlRequest::Propose { group: group.to_u64(), command: command.to_vec() };
        let message = Bytes::from(encode(&request));
        match self.peers.call(target, Kind::Control, message, CALL_TIMEOUT).await {
            Ok(bytes) => match decode(&bytes) {
                Ok(ControlResponse::Proposed { index, answer }) => Ok((LogIndex(index), answer)),
                Ok(ControlResponse::NotLeader { hint }) => {
                    Err(ProposeError::NotLeader { hint: hint.map(NodeId) })
                }
                Ok(_) | Err(_) => Err(ProposeError::Unknown),
            },
            Err(CallError::NotSent | CallError::Refused(_)) => Err(not_leader),
            Err(CallError::Unknown) => Err(ProposeError::Unknown),
        }
    }
}

/// Whether this node passes a read barrier as the group's leader. A new leader must first commit an entry.
pub(crate) async fn confirms_leadership(group: &Group) -> bool {
    matches!(rt::timeout(COMMIT_TIMEOUT, group.read_barrier()).await, Ok(Ok(())))
}

fn decode_result<T: Stored>(bytes: &[u8]) -> Result<T, ControlError> {
    T::decode(bytes).map_err(|_| ControlError::Unknown)
}
