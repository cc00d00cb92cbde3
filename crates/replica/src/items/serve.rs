//! Serves item requests from other nodes, and requests that must be forwarded to another region.
//!
//! # Invariants
//!
//! - A request held by a frozen partition is forwarded only once the target region has everything
//!   that was written here, so no condition is evaluated on stale state.

use crate::items::{BACKOFF_MAX, CALL_TIMEOUT, Items, REQUEST_TIMEOUT, on_replica, pages};
use crate::messages::items::{
    Destination, ItemAnswer, ItemRequest, decode_answer, decode_request, encode_answer,
    encode_request,
};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::rpo_gate;
use crate::refused::{ItemError, Refused};
use async_trait::async_trait;
use bytes::Bytes;
use meridian_base::{NodeId, PartitionId, Position};
use meridian_partition::PageRequest;
use meridian_partition::header::Freeze;
use meridian_raft::rt;
use meridian_transport::{CallError, Kind};

/// What item requests ask of the region's evacuation.
#[async_trait]
pub trait RegionGate: Send + Sync {
    /// Returns when the target region has everything that the frozen partition wrote.
    async fn drained(&self, partition: PartitionId, freeze: &Freeze);

    /// Whether the region serves again since a freeze, so that the partition is about to be thawed.
    fn is_over(&self, table: meridian_base::TableId, freeze: &Freeze) -> bool;

    /// Nodes of the target region, the preferred one first.
    fn nodes_of(&self, freeze: &Freeze) -> Vec<NodeId>;
}

impl Items {
    /// Answers an item message of another node.
    pub async fn serve(&self, message: &[u8]) -> Result<Bytes, String> {
        let (to, request) = decode_request(message).map_err(|e| e.to_string())?;
        let (answer, position) = match to {
            Destination::Partition(id) => self.on_partition(id, &request).await,
            Destination::Leader(id, region) => {
                Box::pin(self.serve_as_leader(id, region, &request)).await
            }
            Destination::Table(table) => {
                (Box::pin(self.serve_table(table, request)).await, Position(0))
            }
        };
        Ok(Bytes::from(encode_answer(&answer, position)))
    }

    /// Runs a request on the replica of a partition here, which is opened first where it sleeps and a leader is
    /// asked for. Gives the end of its change log too.
    pub(super) async fn on_partition(
        &self,
        id: PartitionId,
        request: &ItemRequest,
    ) -> (Result<ItemAnswer, Refused>, Position) {
        let mut hosted = self.hosting.partition(id);
        if hosted.is_none() {
            let sleeping = self.hosting.sleeping_partition(id);
            let answer = sleeping.as_ref().and_then(|sleeping| sleeping.answer(request));
            if let (Some(answer), Some(sleeping)) = (answer, sleeping) {
                return (answer, sleeping.position);
            }
            hosted = self.hosting.wake(id).await;
        }
        let Some(hosted) = hosted else {
            return (Err(Refused::NotLeader { hint: None }), Position(0));
        };
        let answer = self.serve_here(&hosted, request).await;
        (answer, self.position_of(&hosted))
    }

    /// Runs a request that another region forwarded, wherever this region holds the key.
    async fn serve_table(
        &self,
        table: meridian_base::TableId,
        request: ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        let done = match &request {
            ItemRequest::Write(write) => {
                let key = write.key.encode().into_bytes();
                self.at_key(table, &key, &request).await
            }
            ItemRequest::Get(get, _) => {
                let key = get.key.encode().into_bytes();
                self.at_key(table, &key, &request).await
            }
            ItemRequest::Page(page, strong) => {
                self.page(table, PageRequest::clone(page), *strong).await.map(ItemAnswer::Page)
            }
            ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::Transact(_)
            | ItemRequest::Stamped(_)
            | ItemRequest::Token(_)
            | ItemRequest::Lease(_)
            | ItemRequest::Changes(..) => return Err(Refused::Elsewhere),
        };
        done.map_err(|error| match error {
            ItemError::Unavailable | ItemError::NoTable | ItemError::Moved => Refused::Retry,
            ItemError::ShortOfDisk => Refused::ShortOfDisk,
            ItemError::RpoLimit => Refused::RpoLimit,
            ItemError::NoQuorum => Refused::NoQuorum,
            ItemError::Unknown => Refused::Unknown,
            ItemError::Broken(why) => Refused::Broken(why),
        })
    }

    /// Runs a request on a replica of this node; what a freeze holds goes to the target region.
    pub async fn serve_here(
        &self,
        hosted: &HostedPartition,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        hosted.used();
        if let Some(strong) = &hosted.strong {
            return Box::pin(self.serve_strong(hosted, strong, request)).await;
        }
        hosted.load.note(request);
        if !request.reads() && self.disk_space.refuses() && hosted.group.leading().is_some() {
            return Err(Refused::ShortOfDisk);
        }
        // Of what is kept in memory only the leader's counts.
        let leads = || match hosted.group.leading() {
            Some(_) => Ok(()),
            None => Err(Refused::NotLeader { hint: hosted.group.leader() }),
        };
        if let ItemRequest::Token(used) = request {
            leads()?;
            return Ok(ItemAnswer::Token(self.tokens.note(hosted.spec.partition, used)));
        }
        if let ItemRequest::Lease(lease) = request {
            leads()?;
            return Ok(ItemAnswer::Leased(self.buckets.give(hosted.spec.partition, *lease)));
        }
        match on_replica(hosted, request).await {
            Err(Refused::Held(freeze)) => Box::pin(self.forward(hosted, freeze, request)).await,
            Err(Refused::RpoLimit) => Err(self.rpo_refusal(hosted)),
            answer => answer,
        }
    }

    /// A leader that has had no chance to be acknowledged makes the sender wait instead. One that is falling asleep
    /// has stopped announcing closed timestamps.
    fn rpo_refusal(&self, hosted: &HostedPartition) -> Refused {
        if hosted.rpo_gate.is_in_grace_period() || hosted.sleep_state.is_falling_asleep() {
            return Refused::Retry;
        }
        if let Some(table) = self.catalog().table_by_id(hosted.spec.table) {
            rpo_gate::refusals(&table.name).increment(1);
        }
        Refused::RpoLimit
    }

    async fn forward(
        &self,
        hosted: &HostedPartition,
        freeze: Freeze,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, Refused> {
        match request {
            ItemRequest::Write(_) | ItemRequest::Get(..) | ItemRequest::Page(..) => {}
            // A transaction is not moved to another region: its client asks again there.
            ItemRequest::Replicate(..)
            | ItemRequest::IndexBatch(_)
            | ItemRequest::Transact(_)
            | ItemRequest::Stamped(_)
            | ItemRequest::Token(_)
            | ItemRequest::Lease(_)
            | ItemRequest::Changes(..) => return Err(Refused::Retry),
        }
        if self.gate.is_over(hosted.spec.table, &freeze) {
            return Err(Refused::Retry);
        }
        let drained = self.gate.drained(hosted.spec.partition, &freeze);
        if rt::timeout(REQUEST_TIMEOUT, drained).await.is_err() {
            return Err(Refused::Retry);
        }
        let to = Destination::Table(hosted.spec.table);
        let message = match request {
            // The sender reads the other partitions itself.
            ItemRequest::Page(page, strong) => encode_request(
                to,
                &ItemRequest::Page(Box::new(pages::within(page, &hosted.spec.range)), *strong),
            ),
            _ => encode_request(to, request),
        };
        let message = Bytes::from(message);
        for node in self.gate.nodes_of(&freeze) {
            match self.peers.call(node, Kind::Item, message.clone(), CALL_TIMEOUT).await {
                Ok(bytes) => {
                    return decode_answer(&bytes).map_or(Err(Refused::Unknown), |a| a.answer);
                }
                Err(CallError::NotSent | CallError::Refused(_)) => {}
                Err(CallError::Unknown) if request.reads() => {}
                Err(CallError::Unknown) => return Err(Refused::Unknown),
            }
        }
        rt::sleep(BACKOFF_MAX).await;
        Err(Refused::Retry)
    }
}
