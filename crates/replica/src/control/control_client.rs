//! Proposes commands to the control groups from any node.
//!
//! # Invariants
//!
//! - This client never resends a command whose outcome is unknown.
//! - When a proposal returns, this node's own replica has applied it, so the caller can read its
//!   own write.

use crate::control::freshness::FreshnessCell;
use crate::messages::control::{ControlAnswer, ControlRequest, decode, encode};
use crate::messages::regions::{RegionsAnswer, RegionsRequest};
use crate::partitions::hosting::Hosting;
use bytes::Bytes;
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
/// How long one node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to respond about regions: twice the longest round trip, and a lost packet.
const REGIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a request that adds replicas, each of which takes several round trips.
const FILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before a retry.
const BACKOFF: Duration = Duration::from_millis(40);
/// How long to wait for this node's replica after the leader's.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a proposal has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// There was no leader in time; it was not applied.
    #[error("the {0} group has no reachable leader")]
    NoLeader(&'static str),
    /// It may have been applied.
    #[error("the outcome of the change is unknown")]
    Unknown,
}

/// Why a command to the region group is not known to have succeeded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposalError {
    /// The group has rejected it, and would do so again in the same state.
    #[error(transparent)]
    Refused(region::Refusal),
    #[error("{}", ControlError::NoLeader("region"))]
    NotApplied,
    /// It may have been applied.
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
    /// A client over this node's replicas.
    pub fn new(
        node: NodeId,
        hosting: Arc<Hosting>,
        peers: Peers,
        global: watch::Receiver<Arc<global::GlobalState>>,
        region: watch::Receiver<Arc<region::RegionState>>,
        catalog: watch::Receiver<Arc<region::Catalog>>,
    ) -> Self {
        let (region_freshness, global_freshness) = Default::default();
        ControlClient {
            node,
            hosting,
            peers,
            global,
            region,
            catalog,
            region_freshness,
            global_freshness,
        }
    }

    /// The region's state as this node knows it.
    pub fn region_state(&self) -> Arc<region::RegionState> {
        Arc::clone(&self.region.borrow())
    }

    /// The cluster's state as this node knows it.
    pub fn global_state(&self) -> Arc<global::GlobalState> {
        Arc::clone(&self.global.borrow())
    }

    /// Follows the catalog, which shows a change a moment after the region's state does.
    pub fn watch_catalog(&self) -> watch::Receiver<Arc<region::Catalog>> {
        self.catalog.clone()
    }

    /// Follows the region's state.
    pub fn watch_region(&self) -> watch::Receiver<Arc<region::RegionState>> {
        self.region.clone()
    }

    /// Follows the cluster's state.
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
        read_answer(&answer)
    }

    /// The same for a caller that reads the change back. One that the catalog does not show in time has an unknown outcome.
    #[boxed]
    pub async fn region_visibly(
        &self,
        command: &region::Command,
    ) -> Result<region::CommandResult, ControlError> {
        let (index, answer) = self.propose(GroupId::Region, command.encode()).await?;
        let is_visible = self.await_catalog(index).await;
        let result: region::CommandResult = read_answer(&answer)?;
        if is_visible || result.is_err() { Ok(result) } else { Err(ControlError::Unknown) }
    }

    /// Returns whether this node's catalog has reached a log index in time.
    async fn await_catalog(&self, index: LogIndex) -> bool {
        let mut catalog = self.catalog.clone();
        let shown = catalog.wait_for(|catalog| catalog.applied() >= index);
        matches!(rt::timeout(CATCH_UP_TIMEOUT, shown).await, Ok(Ok(_)))
    }

    /// Proposes to the region group as its leader in a term; not applied when there is a later one.
    #[boxed]
    pub async fn region_in_term(
        &self,
        term: u64,
        command: &region::Command,
    ) -> Result<region::CommandResult, ControlError> {
        let none = ControlError::NoLeader("region");
        let group = self.hosting.group(GroupId::Region).ok_or(none)?;
        let proposed = async {
            let proposal = group.propose_in_term(term, Bytes::from(command.encode())).await?;
            proposal.wait().await
        };
        match rt::timeout(COMMIT_TIMEOUT, proposed).await.unwrap_or(Err(ProposeError::Unknown)) {
            Ok(proposed) => read_answer(&proposed.answer),
            Err(ProposeError::NotLeader { .. }) => Err(none),
            Err(ProposeError::Unknown | ProposeError::Members(_)) => Err(ControlError::Unknown),
        }
    }

    /// The region's state after a command; none as long as it cannot be had.
    pub async fn region_after(
        &self,
        command: &region::Command,
    ) -> Option<Arc<region::RegionState>> {
        let (index, _) = self.propose(GroupId::Region, command.encode()).await.ok()?;
        self.region_at(index).await
    }

    /// The region's state once it holds everything up to an index; none when that takes too long.
    pub async fn region_at(&self, index: LogIndex) -> Option<Arc<region::RegionState>> {
        let mut state = self.region.clone();
        let shown = state.wait_for(|state| state.applied() >= index);
        let shown = rt::timeout(CATCH_UP_TIMEOUT, shown).await.ok()?.ok()?;
        Some(Arc::clone(&shown))
    }

    /// The last log index that the region group's leader had applied at some moment during this call.
    pub async fn region_index(&self) -> Option<LogIndex> {
        let group = self.hosting.group(GroupId::Region)?;
        let leader = group.leader()?;
        if leader == self.node {
            return confirms_leadership(&group).await.then(|| self.region_state().applied());
        }
        match self.call_regions(leader, &RegionsRequest::RegionIndex).await {
            Ok(RegionsAnswer::Index(index)) => Some(LogIndex(index)),
            Ok(_) | Err(_) => None,
        }
    }

    /// Waits until the catalog shows everything that was decided before this call.
    #[boxed]
    pub async fn confirm_catalog(&self) -> bool {
        let Some(index) = self.region_index().await else { return false };
        let mut catalog = self.catalog.clone();
        let shown = catalog.wait_for(|catalog| catalog.applied() >= index);
        rt::timeout(CATCH_UP_TIMEOUT, shown).await.is_ok_and(|shown| shown.is_ok())
    }

    /// Asks another node about regions.
    #[boxed]
    pub async fn call_regions(
        &self,
        to: NodeId,
        request: &RegionsRequest,
    ) -> Result<RegionsAnswer, String> {
        let message = Bytes::from(encode(&ControlRequest::Regions(request.clone())));
        let timeout = if matches!(request, RegionsRequest::Fill { .. }) {
            FILL_TIMEOUT
        } else {
            REGIONS_TIMEOUT
        };
        let answer = self.peers.call(to, Kind::Control, message, timeout).await;
        match decode(&answer.map_err(|e| e.to_string())?) {
            Ok(ControlAnswer::Regions(answer)) => Ok(answer),
            Ok(_) => Err("the response does not match the request".into()),
            Err(error) => Err(error.to_string()),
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
        let shown = state.wait_for(|state| state.applied() >= index);
        let _ = rt::timeout(CATCH_UP_TIMEOUT, shown).await;
        read_answer(&answer)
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
                Err(ProposeError::NotLeader { hint: news }) => hint = news.filter(|n| *n != target),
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
            return Ok((proposed.index, proposed.answer));
        }
        let request = ControlRequest::Propose { group: group.to_u64(), command: command.to_vec() };
        let message = Bytes::from(encode(&request));
        match self.peers.call(target, Kind::Control, message, CALL_TIMEOUT).await {
            Ok(bytes) => match decode(&bytes) {
                Ok(ControlAnswer::Proposed { index, answer }) => Ok((LogIndex(index), answer)),
                Ok(ControlAnswer::NotLeader { hint }) => {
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

fn read_answer<T: Stored>(bytes: &[u8]) -> Result<T, ControlError> {
    T::decode(bytes).map_err(|_| ControlError::Unknown)
}
