//! Item requests to a strong table. They go to any voter in the client's region, which serves reads itself and
//! forwards writes to the leader.
//!
//! # Invariants
//!
//! - A write is forwarded at most once, and is not sent to a node that is known to be silent.
//! - A node that reaches no majority of the voters refuses writes and strong reads before it attempts them.
//! - The bytes that wait to cross a link are bounded, so that a write that was sent is answered in time.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use super::{CALL_TIMEOUT, Items, allowance, run_on_replica};
use crate::admission::Class;
use crate::messages::items::{
    Destination, ItemRequest, ItemResponse, decode_response, encode_request, put_bytes_of,
};
use crate::partitions::guard::Guard;
use crate::partitions::hosting::HostedPartition;
use crate::partitions::strong::StrongReplica;
use crate::refused::Refused;
use bytes::Bytes;
use meridian_api::backend::Consistency;
use meridian_base::{NodeId, PartitionId, Position};
use meridian_control::region::PartitionRecord;
use meridian_partition::transact::{Transact, TransactResponse};
use meridian_partition::{Action, Done, Write, WriteOutcome};
use meridian_routing::fencing::Tokens;
use meridian_transport::CallError;

/// The size of a write in a log entry, without its item.
const ENTRY_BYTES: usize = 128;

type Response = Result<ItemResponse, Refused>;

/// Whether a request is meant for a table that is not strong. Its sender has an outdated catalog.
fn is_unsupported(request: &ItemRequest) -> bool {
    match request {
        ItemRequest::Transact(step) => {
            matches!(**step, Transact::Prepare(..) | Transact::PrepareRecorded(..))
        }
        ItemRequest::Replicate(..) | ItemRequest::IndexBatch(_) | ItemRequest::KeepTombstones => {
            true
        }
        ItemRequest::Write(_)
        | ItemRequest::Get(..)
        | ItemRequest::Page(..)
        | ItemRequest::Stamped(_)
        | ItemRequest::Search(_)
        | ItemRequest::CloseShard(_)
        | ItemRequest::FenceJobs(..)
        | ItemRequest::Changes(..)
        | ItemRequest::Token(_)
        | ItemRequest::Lease(_) => false,
    }
}

fn is_update(write: &Write) -> bool {
    matches!(write.action, Action::Update(_) | Action::UpdateExisting(_))
}

/// The client's writes that a request evaluates.
fn writes_of(request: &ItemRequest) -> &[Write] {
    match request {
        ItemRequest::Write(write) => std::slice::from_ref(&**write),
        ItemRequest::Transact(step) => step.writes().unwrap_or_default(),
        _ => &[],
    }
}

fn results_of(response: &ItemResponse) -> &[Done] {
    match response {
        ItemResponse::Write(WriteOutcome::Done(done)) => std::slice::from_ref(done),
        ItemResponse::Transact(
            TransactResponse::Done(done) | TransactResponse::Prepared(done, _),
        ) => done,
        _ => &[],
    }
}

/// The bytes that a client's writes will probably add to the log; `None` for other requests. A prepare also pays for
/// the step that resolves it, which logs the items again and must not be refused.
fn log_bytes_of(request: &ItemRequest, strong: &StrongReplica) -> Option<usize> {
    let entry_bytes = |write: &Write| {
        ENTRY_BYTES + if is_update(write) { strong.update_bytes() } else { put_bytes_of(write) }
    };
    let bytes = writes_of(request).iter().map(entry_bytes).reduce(|sum, bytes| sum + bytes)?;
    let is_prepare = matches!(request, ItemRequest::Transact(step) if matches!(**step, Transact::PrepareShared(..)));
    Some(if is_prepare { 2 * bytes } else { bytes })
}

impl Items {
    /// Selects a voter of this region: first this node if it is one, and another voter after each failed attempt.
    pub(super) fn local_voter(&self, partition: &PartitionRecord, attempts: usize) -> NodeId {
        let voters = &partition.replicas.voters;
        let leader = self.hosting.partition(partition.id).and_then(|hosted| hosted.group.leader());
        let own = voters.iter().position(|voter| *voter == self.node);
        let first = own.or_else(|| voters.iter().position(|voter| Some(*voter) == leader));
        let first = first.unwrap_or(usize::from(self.node.0.to_le_bytes()[0]));
        voters.get((first + attempts) % voters.len().max(1)).copied().unwrap_or(self.node)
    }

    /// The position that a sender's later reads must reflect. A replica that forwarded a write may not have it yet.
    pub(super) fn position_of(&self, hosted: &HostedPartition) -> Position {
        let forwarded = hosted.strong.as_ref().and_then(|_| {
            self.written
                .lock()
                .expect("the lock is not poisoned")
                .get(&hosted.spec.partition)
                .copied()
        });
        hosted.replica.end().max(forwarded.unwrap_or_default())
    }

    pub(super) async fn serve_strong(
        &self,
        hosted: &HostedPartition,
        strong: &StrongReplica,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Response {
        let id = hosted.spec.partition;
        match request {
            _ if is_unsupported(request) => Err(Refused::Retry),
            ItemRequest::Get(_, Consistency::Eventual)
            | ItemRequest::Page(_, Consistency::Eventual) => {
                run_on_replica(hosted, request, None).await
            }
            ItemRequest::Lease(_) if !self.owns_buckets(id, strong) => Err(Refused::Retry),
            ItemRequest::Lease(lease) => Ok(ItemResponse::Leased(self.buckets.grant(id, *lease))),
            _ if !strong.reaches_quorum() => Err(Refused::NoQuorum),
            ItemRequest::Token(_) => {
                match self.write_strong(hosted, strong, request, tokens).await {
                    Err(Refused::NotLeader { .. } | Refused::Unknown) => Err(Refused::Retry),
                    response => response,
                }
            }
            _ if request.is_retryable() => {
                let read = strong
                    .run_unless(|| !strong.reaches_quorum(), run_on_replica(hosted, request, None));
                read.await.unwrap_or(Err(Refused::Retry))
            }
            _ => match self.write_strong(hosted, strong, request, tokens).await {
                // A hint would name a node of another region.
                Err(Refused::NotLeader { .. }) => Err(Refused::Retry),
                response => response,
            },
        }
    }

    /// Whether this node keeps the throughput buckets. Limits are regional, so the first live voter of each region
    /// keeps them.
    fn owns_buckets(&self, id: PartitionId, strong: &StrongReplica) -> bool {
        let catalog = self.catalog();
        let mut voters = catalog.partition(id).into_iter().flat_map(|it| &it.replicas.voters);
        voters.find(|voter| strong.is_responsive(**voter)).is_none_or(|first| *first == self.node)
    }

    async fn write_strong(
        &self,
        hosted: &HostedPartition,
        strong: &StrongReplica,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Response {
        let id = hosted.spec.partition;
        let region = hosted.spec.region.number;
        let leader = strong.live_leader().ok_or(Refused::Retry)?;
        if leader == self.node {
            return self.serve_as_leader(id, region, request, tokens).await.0;
        }
        let message = Bytes::from(encode_request(Destination::Leader(id, region), request));
        let global = self.control.global_state();
        let leader_region =
            global.nodes().get(&leader).and_then(|node| global.regions().get(&node.region));
        let _permit = match leader_region
            .map(|it| it.id.number)
            .filter(|leader_region| *leader_region != region)
        {
            Some(leader_region) => {
                let class = Class::StrongForward(leader_region);
                let bytes = message.len() as u64;
                Some(
                    hosted
                        .admission
                        .admit(class, hosted.spec.table, bytes)
                        .await?
                        .with_round_trip(strong.round_trip),
                )
            }
            None => None,
        };
        let tokens =
            tokens.and_then(Tokens::job_token).map(|token| Tokens::default().with_job(token));
        let extra = allowance::remaining(request, self.clock.now_ms());
        let timeout = CALL_TIMEOUT + 2 * strong.round_trip + extra;
        let call = self.call(leader, message, tokens.as_ref(), timeout);
        match strong.run_longer_unless(extra, || !strong.is_responsive(leader), call).await {
            Some(Ok(bytes)) => {
                let decoded = decode_response(&bytes).map_err(|_| Refused::Unknown)?;
                self.note_written(id, decoded.position);
                decoded.response
            }
            Some(Err(CallError::NotSent | CallError::Refused(_))) => Err(Refused::Retry),
            Some(Err(CallError::Unknown)) | None => Err(Refused::Unknown),
        }
    }

    /// Runs a write from the region with the given number, if this node leads the partition.
    pub(super) async fn serve_as_leader(
        &self,
        id: PartitionId,
        region: u16,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> (Response, Position) {
        let hosted =
            self.hosting.partition(id).filter(|hosted| hosted.group.leader_term().is_some());
        let strong = hosted.as_ref().and_then(|hosted| Some((hosted, hosted.strong.as_ref()?)));
        let Some((hosted, strong)) = strong.filter(|(_, it)| it.reaches_quorum()) else {
            return (Err(Refused::Retry), Position(0));
        };
        if self.lacks_disk_for(request) {
            return (Err(Refused::ShortOfDisk), Position(0));
        }
        let _permit = match log_bytes_of(request, strong) {
            Some(bytes) => {
                let admitted =
                    hosted.admission.admit(Class::StrongCommit, hosted.spec.table, bytes as u64);
                match admitted.await {
                    Ok(permit) => Some(permit.with_round_trip(strong.round_trip)),
                    Err(overloaded) => return (Err(overloaded.into()), Position(0)),
                }
            }
            None => None,
        };
        hosted.load.note(request);
        if !request.is_probe() {
            strong.note_write(region);
        }
        if let ItemRequest::Token(used) = request {
            return (self.note_token(hosted, used).await.map(ItemResponse::Token), Position(0));
        }
        let guard = Some(Guard { job: tokens.and_then(Tokens::job_token), ..Guard::default() });
        let extra = allowance::remaining(request, self.clock.now_ms());
        let write = run_on_replica(hosted, request, guard);
        let written = strong.run_longer_unless(extra, || !strong.reaches_quorum(), write).await;
        if let Some(Ok(response)) = &written {
            for (write, done) in writes_of(request).iter().zip(results_of(response)) {
                if is_update(write) {
                    strong.note_update(done.old_bytes + done.new_bytes);
                }
            }
        }
        (written.unwrap_or(Err(Refused::Unknown)), hosted.replica.end())
    }
}
