//! Routes item requests to the replica that can serve them, on this node or another.
//!
//! # Invariants
//!
//! - A write is retried only if it was certainly not applied: it was never sent, was rejected
//!   before it entered a log, or was fenced. Every other failure is `Unknown`.
//! - A request ends within [`REQUEST_TIMEOUT`], plus the [`allowance`] of its transaction.
//! - An eventually consistent read reflects earlier writes through the same node, unless the local
//!   replica keeps lagging.
//! - No request waits for a control group, because the catalog is a local replica. The exception is the first one
//!   with fencing tokens in a leader's term, whose wait is bounded.

pub mod allowance;
mod backfill;
mod forward;
mod job_fences;
mod not_leader_retry;
mod pages;
mod relay;
mod routing;
mod serve;
mod strong;
mod write_region;
pub mod written;

use crate::control::control_client::ControlClient;
use crate::currency::CurrencyGate;
use crate::health::disk_space::DiskSpace;
use crate::health::replica_health::ReplicaHealth;
use crate::idempotency_tokens::TokensInUse;
use crate::messages::items::{
    DecodedResponse, Destination, ItemRequest, ItemResponse, decode_response, encode_request,
    with_tokens,
};
use crate::messages::timing::{Envelope, split_phases};
use crate::notices::NoticeStore;
use crate::options::Options;
use crate::partitions::guard::Guard;
use crate::partitions::hosting::{HostedPartition, Hosting};
use crate::partitions::pipeline::InternalRequest;
use crate::refused::{ItemError, Refused};
use crate::throughput_buckets::Buckets;
use bytes::Bytes;
use meridian_api::backend::Consistency;
use meridian_api::memory::RequestMemory;
use meridian_api::timing::{self, Part};
use meridian_base::codec::DecodeError;
use meridian_base::limits::is_long_work;
use meridian_base::{Clock, GroupId, NodeId, PartitionId, Position, TableId, boxed};
use meridian_control::region::{Catalog, PartitionRecord};
use meridian_derive::ThreadSafe;
use meridian_partition::transact::Transact;
use meridian_partition::{Get, Returns};
use meridian_routing::fencing::{Hold, Tokens};
use meridian_runtime as rt;
use meridian_transport::{CallError, Kind, Payload, Peers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

pub use forward::RegionGate;
pub use routing::Rerouting;

/// How long a request may search for a leader. This is longer than an election and shorter than the timeout of the AWS
/// SDKs.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one node may take to respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial backoff before a retry. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// Maximum backoff before a retry.
const BACKOFF_MAX: Duration = Duration::from_millis(80);

/// Routes and serves the item requests of a node.
#[derive(ThreadSafe)]
pub struct Items {
    node: NodeId,
    clock: Arc<dyn Clock>,
    hosting: Arc<Hosting>,
    peers: Peers,
    control: ControlClient,
    catalog: watch::Receiver<Arc<Catalog>>,
    hints: Mutex<BTreeMap<PartitionId, NodeId>>,
    /// For each partition, the end of the leader's change log after the last write that went through this node.
    written: Mutex<BTreeMap<PartitionId, Position>>,
    /// Partitions that are known to be sealed, and that the catalog still routes to.
    sealed: Mutex<BTreeSet<PartitionId>>,
    pub notices: Arc<NoticeStore>,
    pub currency: Arc<CurrencyGate>,
    gate: Arc<dyn RegionGate>,
    fenced_forwarding: forward::FencedSince,
    disk_space: Arc<DiskSpace>,
    replica_health: Arc<ReplicaHealth>,
    idempotency_tokens: TokensInUse,
    buckets: Buckets,
    memory: RequestMemory,
}

/// The result of sending a request to one replica.
enum Attempt {
    Responded(ItemResponse),
    /// The request was certainly not applied. Contains the leader, if the refusing replica knew it.
    Retry(Option<NodeId>),
    /// The request was certainly not applied, because the partition map has changed.
    Moved,
    Failed(ItemError),
}

impl Items {
    pub fn new(
        options: &Options,
        hosting: Arc<Hosting>,
        peers: Peers,
        control: ControlClient,
        gate: Arc<dyn RegionGate>,
        disk_space: Arc<DiskSpace>,
        replica_health: Arc<ReplicaHealth>,
    ) -> Self {
        let buckets = Buckets::default();
        let hints = Mutex::default();
        let written = Mutex::default();
        Items {
            node: options.node,
            clock: Arc::clone(&options.clock),
            notices: Arc::new(NoticeStore::new(options.region.clone(), control.watch_global())),
            currency: Arc::new(CurrencyGate::new(options.region.clone(), control.watch_global())),
            hosting,
            peers,
            catalog: control.watch_catalog(),
            control,
            fenced_forwarding: forward::FencedSince::default(),
            hints,
            written,
            sealed: Mutex::default(),
            gate,
            disk_space,
            replica_health,
            idempotency_tokens: TokensInUse::default(),
            buckets,
            memory: options.request_memory.clone(),
        }
    }

    /// The catalog as this node knows it.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Sends a request about one key to the leader of its partition.
    #[boxed]
    pub async fn send_by_key(
        &self,
        table: TableId,
        key: &[u8],
        request: &ItemRequest,
    ) -> Result<ItemResponse, ItemError> {
        self.send_by_key_with_tokens(table, key, request, None).await
    }

    #[boxed]
    async fn send_by_key_with_tokens(
        &self,
        table: TableId,
        key: &[u8],
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        let mut rerouting = Rerouting::default();
        let arrived = rt::now();
        loop {
            let find = |catalog: &Catalog| {
                self.route(catalog, table, key).cloned().ok_or(ItemError::NoTable)
            };
            match self.send_to_leader(find, request, arrived, tokens).await {
                Err(ItemError::Moved) => rerouting.wait().await?,
                response => return response,
            }
        }
    }

    /// Sends a request to the leader of a partition. [`ItemError::Moved`] tells the caller to route it again.
    #[boxed]
    pub async fn send_to_partition(
        &self,
        table: TableId,
        partition: PartitionId,
        request: &ItemRequest,
    ) -> Result<ItemResponse, ItemError> {
        self.send_to_partition_with_tokens(table, partition, request, None).await
    }

    /// As [`Items::send_to_partition`], for a part of a client's request.
    #[boxed]
    pub async fn send_to_partition_with_tokens(
        &self,
        table: TableId,
        partition: PartitionId,
        request: &ItemRequest,
        tokens: Option<&Tokens>,
    ) -> Result<ItemResponse, ItemError> {
        self.send_to_leader(
            |catalog| record_of(catalog, table, partition),
            request,
            rt::now(),
            tokens,
        )
        .await
    }

    /// As [`Items::send_to_partition`], for ids that do not come from this node's catalog. [`ItemError::NoTable`] and
    /// [`ItemError::Moved`] are final, and never the effect of a catalog that lags.
    #[boxed]
    pub async fn send_to_partition_confirmed(
        &self,
        table: TableId,
        partition: PartitionId,
        request: &ItemRequest,
    ) -> Result<ItemResponse, ItemError> {
        let response = self.send_to_partition(table, partition, request).await;
        if !matches!(response, Err(ItemError::NoTable | ItemError::Moved)) {
            return response;
        }
        if !self.control.confirm_catalog().await {
            return Err(ItemError::Unavailable);
        }
        self.send_to_partition(table, partition, request).await
    }

    /// `waited` is the time that the request has already spent searching for a leader.
    async fn attempt(
        &self,
        target: NodeId,
        partition: &PartitionRecord,
        request: &ItemRequest,
        waited: Duration,
        tokens: Option<&Tokens>,
    ) -> Attempt {
        let sent = std::pin::pin!(async {
            if target != self.node {
                // Boxed because this future is large, a local replica does not need it, and each request copies its
                // future.
                return Box::pin(self.attempt_remote(
                    target,
                    partition.id,
                    request,
                    waited,
                    tokens,
                ))
                .await;
            }
            classify_attempt(self.serve_on_partition(partition.id, request, tokens).await.0)
        });
        let (attempt, mut phases) = timing::measure(sent).await;
        phases.raft += waited;
        timing::record_part(Part { partition: partition.id, node: target, phases });
        attempt
    }

    async fn attempt_remote(
        &self,
        target: NodeId,
        partition: PartitionId,
        request: &ItemRequest,
        waited: Duration,
        tokens: Option<&Tokens>,
    ) -> Attempt {
        let message = Bytes::from(encode_request(Destination::Partition(partition), request));
        let has_small_response =
            matches!(request, ItemRequest::Write(write) if write.returns == Returns::default());
        let payload = Payload { bytes: message, has_small_response };
        let tokens = applicable_tokens(request, tokens);
        // A write cannot be retried, and an overloaded leader would complete it after it has failed here.
        let extended = self
            .hosting
            .latency
            .scale(CALL_TIMEOUT, |peer| peer == target && !request.is_retryable());
        let timeout = extended.min(REQUEST_TIMEOUT.saturating_sub(waited)).max(CALL_TIMEOUT);
        let extra = allowance::remaining(request, self.clock.now_ms());
        let call = self.call_with(target, payload, tokens, timeout + extra);
        let response = if extra.is_zero() {
            call.await
        } else {
            let is_responsive =
                || self.peers.link(target).silent.is_some_and(|silent| silent < CALL_TIMEOUT);
            let response = Box::pin(allowance::while_responsive(timeout, is_responsive, call));
            response.await.unwrap_or(Err(CallError::Unknown))
        };
        match response {
            Ok(bytes) => match decode(request, &bytes).await {
                Ok(DecodedResponse { position, response }) => {
                    if !request.is_retryable() {
                        self.note_written(partition, position);
                    }
                    classify_attempt(response)
                }
                Err(_) if request.is_retryable() => Attempt::Retry(None),
                Err(_) => Attempt::Failed(ItemError::Unknown),
            },
            Err(CallError::NotSent) => Attempt::Retry(None),
            Err(CallError::Unknown) if request.is_retryable() => Attempt::Retry(None),
            Err(CallError::Unknown) => Attempt::Failed(ItemError::Unknown),
            Err(CallError::Refused(_)) => Attempt::Retry(None),
        }
    }

    /// Sends an encoded request to another node, with its fencing tokens and trace context.
    async fn call(
        &self,
        node: NodeId,
        bytes: Bytes,
        tokens: Option<&Tokens>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_with(node, Payload::from(bytes), tokens, timeout).await
    }

    async fn call_with(
        &self,
        node: NodeId,
        mut message: Payload,
        tokens: Option<&Tokens>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        if let Some(tokens) = tokens {
            message.bytes = Bytes::from(with_tokens(tokens, &message.bytes));
        }
        let envelope = Envelope { trace: timing::current_trace() };
        message.bytes = Bytes::from(envelope.wrap(&message.bytes));
        let began = rt::now();
        let response = self.peers.call(node, Kind::Item, message, timeout).await;
        // The caller reports a response that cannot be decoded.
        let split = response.as_ref().ok().and_then(|it| Some((it, split_phases(it).ok()?)));
        let remote = split.map(|(_, (phases, _))| phases).unwrap_or_default();
        timing::add(|phases| {
            phases.add(remote);
            phases.forwarded += began.elapsed().saturating_sub(remote.total());
        });
        match split {
            Some((whole, (_, rest))) => Ok(whole.slice_ref(rest)),
            None => response,
        }
    }

    /// Whether a leader on this node refuses a request for lack of disk space.
    fn lacks_disk_for(&self, request: &ItemRequest) -> bool {
        self.disk_space.refuses_writes()
            && request.needs_disk_space()
            && (self.disk_space.refuses_deletes() || !request.only_deletes())
    }

    /// Reads an item from any replica, and prefers the local one.
    #[boxed]
    pub async fn read_anywhere(
        &self,
        table: TableId,
        key: &[u8],
        get: Get,
    ) -> Result<ItemResponse, ItemError> {
        let request = ItemRequest::Get(get, Consistency::Eventual);
        let mut rerouting = Rerouting::default();
        loop {
            let partition =
                self.route(&self.catalog(), table, key).cloned().ok_or(ItemError::NoTable)?;
            match self.send_to_any_replica(partition, &request).await {
                Err(ItemError::Moved) => rerouting.wait().await?,
                response => return response,
            }
        }
    }

    pub(crate) async fn send_to_any_replica(
        &self,
        mut partition: Arc<PartitionRecord>,
        request: &ItemRequest,
    ) -> Result<ItemResponse, ItemError> {
        let deadline = rt::now() + REQUEST_TIMEOUT;
        let local_index = partition.replicas.voters.iter().position(|node| *node == self.node);
        let mut index = local_index.unwrap_or(0);
        let mut overloaded = 0;
        if local_index.is_some() && self.replica_health.is_lagging(GroupId::Partition(partition.id))
        {
            index += 1;
        } else if local_index.is_some() {
            self.catch_up(partition.id).await;
        }
        loop {
            let voters = &partition.replicas.voters;
            let Some(target) = voters.get(index % voters.len().max(1)) else {
                return Err(ItemError::Unavailable);
            };
            match self.attempt(*target, &partition, request, Duration::ZERO, None).await {
                Attempt::Responded(response) => return Ok(response),
                Attempt::Moved => return Err(self.moved_error(partition.id)),
                Attempt::Failed(error @ ItemError::NoTable) => return Err(error),
                // Try only one other replica, which may have spare capacity. Asking all of them would multiply the
                // overload.
                Attempt::Failed(ItemError::Overloaded) if overloaded > 0 || voters.len() == 1 => {
                    return Err(ItemError::Overloaded);
                }
                Attempt::Failed(ItemError::Overloaded) => overloaded += 1,
                Attempt::Failed(_) | Attempt::Retry(_) => {}
            }
            if rt::now() >= deadline {
                return Err(ItemError::Unavailable);
            }
            index += 1;
            if index % voters.len().max(1) == 0 {
                rt::sleep(BACKOFF_MIN).await;
                partition = record_of(&self.catalog(), partition.table, partition.id)?;
            }
        }
    }

    fn moved_error(&self, partition: PartitionId) -> ItemError {
        self.note_sealed(partition);
        ItemError::Moved
    }
}

/// The record of a partition, or the error that explains its absence from the catalog.
fn record_of(
    catalog: &Catalog,
    table: TableId,
    id: PartitionId,
) -> Result<Arc<PartitionRecord>, ItemError> {
    match catalog.partition(id) {
        Some(record) => Ok(Arc::clone(record)),
        None if catalog.table_by_id(table).is_none() => Err(ItemError::NoTable),
        None if catalog.state().is_not_yet_created(id) => Err(ItemError::Unavailable),
        None => Err(ItemError::Moved),
    }
}

async fn decode(request: &ItemRequest, response: &[u8]) -> Result<DecodedResponse, DecodeError> {
    match request {
        ItemRequest::Page(..) | ItemRequest::Search(_) if is_long_work(0, response.len()) => {
            rt::long_work::run(|| decode_response(response)).await
        }
        _ => decode_response(response),
    }
}

/// The fencing tokens of a client's request, if they apply to this part of it.
fn applicable_tokens<'t>(request: &ItemRequest, tokens: Option<&'t Tokens>) -> Option<&'t Tokens> {
    if request.is_fenceable() { tokens } else { None }
}

fn classify_attempt(response: Result<ItemResponse, Refused>) -> Attempt {
    match response {
        Ok(response) => Attempt::Responded(response),
        Err(Refused::NotLeader { hint }) => Attempt::Retry(hint),
        Err(Refused::Retry | Refused::Frozen(_)) => Attempt::Retry(None),
        Err(Refused::WrongPartition) => Attempt::Moved,
        Err(Refused::ShortOfDisk) => Attempt::Failed(ItemError::ShortOfDisk),
        Err(Refused::Overloaded) => Attempt::Failed(ItemError::Overloaded),
        Err(Refused::RpoLimit) => Attempt::Failed(ItemError::RpoLimit),
        Err(Refused::NoQuorum) => Attempt::Failed(ItemError::NoQuorum),
        Err(Refused::Moving(Hold::Table)) => Attempt::Failed(ItemError::WriteRegion),
        Err(Refused::Moving(hold)) => Attempt::Failed(ItemError::Hold(hold)),
        Err(Refused::Unknown) => Attempt::Failed(ItemError::Unknown),
        Err(Refused::Broken(error)) => Attempt::Failed(ItemError::Broken(error)),
    }
}

/// Runs a request on a replica of this node.
async fn run_on_replica(
    hosted: &HostedPartition,
    request: &ItemRequest,
    guard: Option<Guard>,
) -> Result<ItemResponse, Refused> {
    let checked = |response: Result<ItemResponse, Refused>| match (&guard, &response) {
        // A held read is forwarded to a region that may lack this region's fences.
        (Some(guard), Ok(_) | Err(Refused::Frozen(_))) => {
            guard.check(hosted.group.leader_term(), &hosted.replica.marks()).and(response)
        }
        _ => response,
    };
    match request {
        ItemRequest::Write(write) => {
            hosted.write_guarded(Arc::clone(write), guard).await.map(ItemResponse::Write)
        }
        ItemRequest::Get(get, consistency) => {
            checked(hosted.get(get, *consistency).await.map(ItemResponse::Get))
        }
        ItemRequest::Page(page, consistency) => {
            checked(hosted.page(page, *consistency).await.map(ItemResponse::Page))
        }
        ItemRequest::Replicate(changes, late, link) => {
            Box::pin(hosted.replicate(changes.clone(), *late, *link))
                .await
                .map(ItemResponse::Replicate)
        }
        ItemRequest::Transact(step) => {
            let step = Transact::clone(step);
            Box::pin(hosted.transact_guarded(step, guard)).await.map(ItemResponse::Transact)
        }
        ItemRequest::Stamped(keys) => {
            checked(hosted.read_stamped(keys).await.map(ItemResponse::Stamped))
        }
        ItemRequest::Changes(after, limit) => {
            hosted.changes(*after, *limit).await.map(ItemResponse::Changes)
        }
        ItemRequest::CloseShard(end_ms) => {
            hosted.close_shard(*end_ms).await.map(ItemResponse::ShardClosed)
        }
        ItemRequest::FenceJobs(fence, key) => {
            if !hosted.spec.range.contains(key) {
                return Err(Refused::WrongPartition);
            }
            hosted.execute_internal(InternalRequest::FenceJobs(*fence)).await?;
            Ok(ItemResponse::JobsFenced(hosted.spec.range.end.clone()))
        }
        ItemRequest::KeepTombstones => {
            hosted.execute_internal(InternalRequest::KeepTombstones(true)).await?;
            Ok(ItemResponse::TombstonesKept)
        }
        // `Items::serve_here` serves these requests itself.
        ItemRequest::Search(_)
        | ItemRequest::IndexBatch(_)
        | ItemRequest::Token(_)
        | ItemRequest::Lease(_) => Err(Refused::Retry),
    }
}
