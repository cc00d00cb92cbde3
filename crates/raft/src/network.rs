//! The interface between groups and the network that carries their messages.
//!
//! # Invariants
//!
//! - Heartbeats and votes time out within an election timeout, so a hung peer does not cause an election. Every
//!   timeout grows with the node's round trips, so an overloaded node does not discard responses and ask again.
//! - Appending entries may take as long as it needs. A slow link or disk delays entries but never
//!   stops them.
//!
//! Tested by `network/tests.rs`, `group/tests.rs` and every simulation seed.

mod adaptive_timeout;
mod campaign_delay;
mod commit_notice;
mod local_acks;
mod peak_latency;
mod pipelined;
#[cfg(test)]
mod tests;

pub(crate) use campaign_delay::CampaignDelay;
pub(crate) use commit_notice::CommitNotices;
pub use commit_notice::Deferral;
pub(crate) use local_acks::LocalAcks;
pub use peak_latency::PeakLatency;

use crate::Timing;
use crate::codec::{
    AppendResponse, Request, Response, decode_response, decode_snapshot_response, encode_request,
    encode_snapshot_header,
};
use crate::floor::Floor;
use crate::lazy_wakeups::{LazyWakeups, ResponseWaker};
use crate::purge::PurgeHolds;
use crate::read_lease::ReadLease;
use crate::snapshot::{Chunks, GroupSnapshot, SnapshotData};
use crate::types::{Config, LogId, Vote, VoteKind};
use adaptive_timeout::AdaptiveTimeout;
use bytes::Bytes;
use futures_util::Stream;
use meridian_base::{GroupId, NodeId};
use meridian_runtime as rt;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use pipelined::Pipeline;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long the entries after a snapshot are retained once it is installed. By then the leader has sent them.
const HOLD_AFTER: Duration = Duration::from_secs(30);
/// openraft allows a heartbeat one interval, but accepts a later response. Without this minimum, a leader whose round
/// trips exceed the interval could confirm no read and would lose its lease.
/// Round trips this long impair the region anyway.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_millis(Timing::REGIONAL.election_ms_min);

/// A timeout grows by this many of the node's round trips.
const ROUND_TRIPS_ALLOWED: u32 = 4;

/// The future of a [`Network`] call.
pub type NetworkFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, SendError>> + Send + 'a>>;

/// The reason why a message got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// There is no connection. The call is retried with increasing backoff.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The message was sent, or may have been, and no response arrived.
    #[error("no response: {0}")]
    NoResponse(String),
}

/// Carries messages of groups between nodes.
pub trait Network: Send + Sync + 'static {
    /// Sends one message ([`Request`]) and waits for its [`Response`], for at most `timeout`.
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        message: Bytes,
        timeout: Duration,
    ) -> NetworkFuture<'_, Bytes>;

    /// Sends a snapshot's header and chunks, and waits until the snapshot is installed.
    fn transfer(
        &self,
        to: NodeId,
        group: GroupId,
        header: Bytes,
        chunks: Chunks,
    ) -> NetworkFuture<'_, Bytes>;

    /// Whether this node's replicas give the other voters a head start in elections.
    fn delays_campaigns(&self) -> bool {
        false
    }
}

/// Set once the replica takes part in batched heartbeats.
pub(crate) type NodeLatency = Arc<OnceLock<Arc<PeakLatency>>>;

/// Creates a group's connections.
pub(crate) struct Links {
    pub(crate) group: GroupId,
    pub(crate) floor: Arc<Floor>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) holds: Arc<PurgeHolds>,
    pub(crate) commit_notices: Arc<CommitNotices>,
    pub(crate) local_acks: Arc<LocalAcks>,
    pub(crate) read_lease: Arc<ReadLease>,
    pub(crate) campaign_delay: Arc<CampaignDelay>,
    pub(crate) latency: NodeLatency,
    pub(crate) timing: Timing,
    pub(crate) wakeups: Arc<LazyWakeups>,
}

/// One group's connection to one member.
pub(crate) struct Link {
    group: GroupId,
    floor: Arc<Floor>,
    to: NodeId,
    network: Arc<dyn Network>,
    holds: Arc<PurgeHolds>,
    commit_notices: Arc<CommitNotices>,
    local_acks: Arc<LocalAcks>,
    read_lease: Arc<ReadLease>,
    campaign_delay: Arc<CampaignDelay>,
    latency: NodeLatency,
    is_for_heartbeats: bool,
    adaptive_timeout: AdaptiveTimeout,
    response_waker: Arc<ResponseWaker>,
    /// Replaces sequential appends in a group that spans regions.
    pipeline: Option<Arc<Pipeline>>,
}

impl RaftNetworkFactory<Config> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Link {
        self.link(NodeId(target), false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Link {
        self.link(NodeId(target), true)
    }
}

impl Links {
    fn link(&self, to: NodeId, is_for_heartbeats: bool) -> Link {
        let notices = Arc::clone(&self.commit_notices);
        let withholds_commits = Box::new(move || notices.current_deferral() == Deferral::Heartbeat);
        Link {
            group: self.group,
            floor: Arc::clone(&self.floor),
            to,
            network: Arc::clone(&self.network),
            holds: Arc::clone(&self.holds),
            commit_notices: Arc::clone(&self.commit_notices),
            local_acks: Arc::clone(&self.local_acks),
            read_lease: Arc::clone(&self.read_lease),
            campaign_delay: Arc::clone(&self.campaign_delay),
            latency: Arc::clone(&self.latency),
            is_for_heartbeats,
            adaptive_timeout: AdaptiveTimeout::default(),
            response_waker: ResponseWaker::new(Arc::clone(&self.wakeups), withholds_commits),
            pipeline: self.timing.round_trip_ms.map(|_| Pipeline::new(self, to, is_for_heartbeats)),
        }
    }
}

fn rpc_error(error: SendError) -> RPCError<Config> {
    match error {
        SendError::Unreachable(_) => {
            RPCError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        }
        SendError::NoResponse(_) => {
            RPCError::Network(NetworkError::new(&AnyError::error(error.to_string())))
        }
    }
}

/// Sends one encoded request and decodes the response.
pub(crate) async fn call(
    network: &dyn Network,
    to: NodeId,
    group: GroupId,
    message: Bytes,
    timeout: Duration,
) -> Result<Response, SendError> {
    let response = network.call(to, group, message, timeout).await?;
    decode_response(&response).map_err(|e| SendError::NoResponse(e.to_string()))
}

/// Enforces the timeout of [`Network::call`], for a network that has no timers of its own.
pub fn with_timeout<'a>(
    timeout: Duration,
    call: impl Future<Output = Result<Bytes, SendError>> + Send + 'a,
) -> NetworkFuture<'a, Bytes> {
    Box::pin(async move {
        rt::timeout(timeout, call).await.map_err(|late| SendError::NoResponse(late.to_string()))?
    })
}

fn mismatched_response_error() -> RPCError<Config> {
    rpc_error(SendError::NoResponse("the response does not match the request".into()))
}

/// The log ids of a request, which its response does not repeat.
#[derive(Clone, Copy)]
struct SentRange {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl SentRange {
    fn of(request: &AppendEntriesRequest<Config>) -> Self {
        let previous = request.prev_log_id;
        SentRange { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }

    fn result(self, response: Response) -> Result<AppendResult<Config>, RPCError<Config>> {
        let Response::Append(response) = response else { return Err(mismatched_response_error()) };
        Ok(match response {
            AppendResponse::Success => Ok(self.last),
            AppendResponse::PartialSuccess(last) => Ok(last),
            AppendResponse::Conflict => {
                let log_id = self.previous.ok_or_else(mismatched_response_error)?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl Link {
    async fn request(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, RPCError<Config>> {
        self.send(Bytes::from(encode_request(&request)), timeout + self.latency_allowance()).await
    }

    fn latency_allowance(&self) -> Duration {
        self.latency.get().map_or(Duration::ZERO, |it| ROUND_TRIPS_ALLOWED * it.get())
    }

    /// Requests a vote or a pre-vote, unless this replica is below its floor or bound by a promise.
    async fn request_vote(
        &self,
        rpc: VoteRequest<Config>,
        kind: VoteKind,
        timeout: Duration,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        self.floor
            .check_candidate(&rpc)
            .map_err(|error| rpc_error(SendError::NoResponse(error.to_string())))?;
        if !self.read_lease.permits(&rpc, kind) {
            return Err(rpc_error(SendError::NoResponse("the leader may hold a lease".into())));
        }
        let request =
            if kind == VoteKind::Binding { Request::Vote(rpc) } else { Request::PreVote(rpc) };
        match self.request(request, timeout).await? {
            Response::Vote(response) => Ok(response),
            Response::Append(_) | Response::Transfer(_) | Response::ReadIndex(..) => {
                Err(mismatched_response_error())
            }
        }
    }

    async fn send(&self, message: Bytes, timeout: Duration) -> Result<Response, RPCError<Config>> {
        call(self.network.as_ref(), self.to, self.group, message, timeout).await.map_err(rpc_error)
    }
}

/// A member's responses to a stream of append requests, in order.
type Appended<'s> = BoxStream<'s, Result<AppendResult<Config>, RPCError<Config>>>;

impl RaftNetworkV2<Config> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendResult<Config>, RPCError<Config>> {
        let range = SentRange::of(&rpc);
        if rpc.entries.is_empty()
            && self.is_for_heartbeats
            && let Some(has_confirmed) = self.local_acks.take(self.to, rpc.vote)
        {
            let unconfirmed_error =
                || rpc_error(SendError::NoResponse("it has confirmed no batch".into()));
            return if has_confirmed { Ok(Ok(range.last)) } else { Err(unconfirmed_error()) };
        }
        self.read_lease.report_commit(rpc.leader_commit);
        let response = if let Some(last) = rpc.entries.last().map(|entry| entry.log_id.index) {
            let message = Bytes::from(encode_request(&Request::Append(rpc)));
            let bytes = message.len();
            let began = rt::now();
            let timeout = self.adaptive_timeout.timeout(bytes) + self.latency_allowance();
            let response = self.response_waker.wait(last, pin!(self.send(message, timeout))).await;
            self.adaptive_timeout.learn(bytes, began.elapsed(), response.is_ok());
            response
        } else {
            self.request(Request::Append(rpc), option.hard_ttl().max(HEARTBEAT_TIMEOUT_MIN)).await
        };
        range.result(response?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Appended<'s>, RPCError<Config>>>
    where
        S: Stream<Item = AppendEntriesRequest<Config>> + OptionalSend + Unpin + 'static,
    {
        let requests = commit_notice::merged(requests, Arc::clone(&self.commit_notices));
        if let Some(pipeline) = self.pipeline.clone() {
            return Box::pin(std::future::ready(Ok(pipeline.append(requests))));
        }
        stream_append_sequential(self, Box::pin(requests), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        metrics::counter!("meridian_vote_requests_total").increment(1);
        self.request_vote(rpc, VoteKind::Binding, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Config>,
        option: RPCOption,
    ) -> Result<VoteResponse<Config>, RPCError<Config>> {
        if self.network.delays_campaigns()
            && self.campaign_delay.withholds_pre_vote(rpc.vote.leader_id.term)
        {
            return Err(rpc_error(SendError::NoResponse("the campaign is delayed".into())));
        }
        self.request_vote(rpc, VoteKind::PreVote, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: GroupSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Config>, StreamingError<Config>> {
        let covered = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let hold = self.holds.retain_after(self.to, covered);
        let header = Bytes::from(encode_snapshot_header(&vote, &snapshot.meta));
        let transfer = self.network.transfer(self.to, self.group, header, snapshot.snapshot.take());
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = transfer => {
                let response = response.map_err(|e| StreamingError::from(rpc_error(e)))?;
                rt::spawn(async move {
                    rt::sleep(HOLD_AFTER).await;
                    drop(hold);
                });
                decode_snapshot_response(&response)
                    .map_err(|e| rpc_error(SendError::NoResponse(e.to_string())).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Config>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Config>, RPCError<Config>> {
        // openraft also begins transfers by itself.
        self.read_lease.end_term(rpc.from_leader().leader_id.term);
        match self.request(Request::Transfer(rpc), option.soft_ttl()).await? {
            Response::Transfer(true) => Ok(Ok(())),
            Response::Transfer(false)
            | Response::ReadIndex(..)
            | Response::Append(_)
            | Response::Vote(_) => Err(mismatched_response_error()),
        }
    }

    /// The backoff is short so that a returning node does not wait a second to be contacted.
    fn backoff(&self) -> Option<Backoff> {
        let pauses = [50, 100, 200].into_iter().chain(std::iter::repeat(400));
        Some(Backoff::new(pauses.map(Duration::from_millis)))
    }
}
