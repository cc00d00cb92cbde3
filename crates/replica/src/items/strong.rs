//! Item requests to a strong table. They go to any voter in the client's region, which serves reads itself and
//! forwards writes to the leader.
//!
//! # Invariants
//!
//! - A write is forwarded at most once, and is not sent to a node that is known to be silent.
//! - A node that reaches no majority of the voters refuses writes and strong reads before it attempts them.
//! - The bytes that wait to cross a link are bounded, so that a write that was sent is answered in time.
//! - A witness evaluates no write, because it does not know the table's indexes.
//!
//! Tested by `cluster_tests/strong` of `meridian-node`.

use super::{CALL_TIMEOUT, Items, on_replica};
use crate::admission::Class;
use crate::messages::items::{
    Destination, ItemAnswer, ItemRequest, decode_answer, encode_request, put_bytes_of,
};
use crate::partitions::guard::Guard;
use crate::partitions::hosting::HostedPartition;
use crate::partitions::strong::StrongReplica;
use crate::refused::Refused;
use bytes::Bytes;
use meridian_api::fencing::{self, Tokens};
use meridian_base::{NodeId, PartitionId, Position};
use meridian_control::region::PartitionRecord;
use meridian_partition::transact::Transact;
use meridian_partition::{Action, Write, WriteOutcome};
use meridian_transport::CallError;

/// The size of a write in a log entry, without its item.
const ENTRY_BYTES: usize = 128;

type Answer = Result<ItemAnswer, Refused>;

/// Whether a request belongs to a feature that strong tables lack. Its sender has an outdated catalog. A transaction
/// that such a refusal has cancelled must still be able to record its abort.
fn is_unsupported(request: &ItemRequest) -> bool {
    match request {
        ItemRequest::Transact(step) => matches!(
            **step,
            Transact::Single(..)
                | Transact::SingleRecorded(..)
                | Transact::Prepare(..)
                | Transact::PrepareRecorded(..)
        ),
        ItemRequest::Replicate(..) | ItemRequest::IndexBatch(_) | ItemRequest::Stamped(_) => true,
        ItemRequest::Write(_)
        | ItemRequest::Get(..)
        | ItemRequest::Page(..)
        | ItemRequest::Search(_)
        | ItemRequest::CloseShard(_)
        | ItemRequest::FenceJobs(..)
        | ItemRequest::Changes(..)
        | ItemRequest::Token(_)
        | ItemRequest::Lease(_) => false,
    }
}

impl Items {
    /// This node first if it is a voter, and another voter of the region with each failed attempt.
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
            self.written.lock().expect("no holder panics").get(&hosted.spec.partition).copied()
        });
        hosted.replica.end().max(forwarded.unwrap_or_default())
    }

    pub(super) async fn serve_strong(
        &self,
        hosted: &HostedPartition,
        strong: &StrongReplica,
        request: &ItemRequest,
    ) -> Answer {
        let id = hosted.spec.partition;
        match request {
            _ if is_unsupported(request) => Err(Refused::Retry),
            ItemRequest::Get(_, false) | ItemRequest::Page(_, false) => {
                on_replica(hosted, request, None).await
            }
            ItemRequest::Token(_) | ItemRequest::Lease(_) if !self.keeps_buckets(id, strong) => {
                Err(Refused::Retry)
            }
            ItemRequest::Token(used) => Ok(ItemAnswer::Token(self.tokens.note(id, used))),
            ItemRequest::Lease(lease) => Ok(ItemAnswer::Leased(self.buckets.give(id, *lease))),
            _ if !strong.reaches_quorum() => Err(Refused::NoQuorum),
            _ if request.reads() => {
                let read =
                    strong.unless(|| !strong.reaches_quorum(), on_replica(hosted, request, None));
                read.await.unwrap_or(Err(Refused::Retry))
            }
            _ => match self.write_strong(hosted, strong, request).await {
                // A hint would name a node of another region.
                Err(Refused::NotLeader { .. }) => Err(Refused::Retry),
                answer => answer,
            },
        }
    }

    /// Throughput limits are regional, so the first live voter of each region keeps their buckets.
    fn keeps_buckets(&self, id: PartitionId, strong: &StrongReplica) -> bool {
        let catalog = self.catalog();
        let mut voters = catalog.partition(id).into_iter().flat_map(|it| &it.replicas.voters);
        voters.find(|voter| strong.hears(**voter)).is_none_or(|first| *first == self.node)
    }

    async fn write_strong(
        &self,
        hosted: &HostedPartition,
        strong: &StrongReplica,
        request: &ItemRequest,
    ) -> Answer {
        let (id, region) = (hosted.spec.partition, hosted.spec.region.number);
        let leader = strong.live_leader().ok_or(Refused::Retry)?;
        if leader == self.node {
            return self.serve_as_leader(id, region, request).await.0;
        }
        let message = Bytes::from(encode_request(Destination::Leader(id, region), request));
        let global = self.control.global_state();
        let there = global.nodes().get(&leader).and_then(|node| global.regions().get(&node.region));
        let _permit = match there.map(|it| it.id.number).filter(|there| *there != region) {
            Some(there) => {
                let (class, bytes) = (Class::StrongForward(there), message.len() as u64);
                Some(
                    hosted
                        .admission
                        .admit(class, hosted.spec.table, bytes)
                        .await?
                        .over(strong.round_trip),
                )
            }
            None => None,
        };
        let tokens = fencing::job_token().map(|token| Tokens::default().with_job(token));
        let call =
            self.call(leader, message, tokens.as_ref(), CALL_TIMEOUT + 2 * strong.round_trip);
        match strong.unless(|| !strong.hears(leader), call).await {
            Some(Ok(bytes)) => {
                let answered = decode_answer(&bytes).map_err(|_| Refused::Unknown)?;
                self.note_written(id, answered.position);
                answered.answer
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
    ) -> (Answer, Position) {
        let hosted = self.hosting.partition(id).filter(|hosted| hosted.group.leading().is_some());
        let strong = hosted.as_ref().and_then(|hosted| Some((hosted, hosted.strong.as_ref()?)));
        let Some((hosted, strong)) = strong.filter(|(_, it)| !it.is_witness && it.reaches_quorum())
        else {
            return (Err(Refused::Retry), Position(0));
        };
        if self.lacks_disk_for(request) {
            return (Err(Refused::ShortOfDisk), Position(0));
        }
        let is_update =
            |write: &Write| matches!(write.action, Action::Update(_) | Action::UpdateExisting(_));
        let (_permit, is_update) = match request {
            ItemRequest::Write(write) => {
                let item_bytes =
                    if is_update(write) { strong.update_bytes() } else { put_bytes_of(write) };
                let bytes = (ENTRY_BYTES + item_bytes) as u64;
                match hosted.admission.admit(Class::StrongCommit, hosted.spec.table, bytes).await {
                    Ok(permit) => (Some(permit.over(strong.round_trip)), is_update(write)),
                    Err(overloaded) => return (Err(overloaded.into()), Position(0)),
                }
            }
            _ => (None, false),
        };
        hosted.load.note(request);
        if !request.is_probe() {
            strong.note_write(region);
        }
        let guard = Some(Guard { job: fencing::job_token(), ..Guard::default() });
        let written =
            strong.unless(|| !strong.reaches_quorum(), on_replica(hosted, request, guard)).await;
        if let Some(Ok(ItemAnswer::Write(WriteOutcome::Done(done)))) = &written
            && is_update
        {
            strong.note_update(done.old_bytes + done.new_bytes);
        }
        (written.unwrap_or(Err(Refused::Unknown)), hosted.replica.end())
    }
}
