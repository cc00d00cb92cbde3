//! Routes item requests to the replica that can serve them, on this node or another.
//!
//! # Invariants
//!
//! - A write is retried only if it was certainly not applied: it was never sent, was rejected
//!   before it entered a log, or was fenced. Every other failure is `Unknown`.
//! - A request ends within [`REQUEST_TIMEOUT`].
//! - An eventually consistent read reflects earlier writes through the same node, unless the local
//!   replica keeps lagging.
//! - No request waits for a control group, because the catalog is a local replica. The exception is the first one
//!   with fencing tokens in a leader's term, whose wait is bounded.

mod backfill;
mod forward;
mod job_fences;
mod not_leader_retry;
mod pages;
mod routing;
mod serve;
mod strong;
mod write_region;
pub mod written;

use crate::control::control_client::ControlClient;
use crate::currency::CurrencyGate;
use crate::health::disk_space::DiskSpace;
use crate::health::replica_health::ReplicaHealth;
use crate::idempotency_tokens::Tokens;
use crate::messages::items::{
    Answered, Destination, ItemAnswer, ItemRequest, decode_answer, encode_request, with_tokens,
};
use crate::messages::timing::{Envelope, split_phases};
use crate::notices::NoticeStore;
use crate::options::Options;
use crate::partitions::guard::Guard;
use crate::partitions::hosting::{HostedPartition, Hosting};
use crate::partitions::pipeline::Order;
use crate::refused::{ItemError, Refused};
use crate::throughput_buckets::Buckets;
use bytes::Bytes;
use meridian_api::fencing::{self, Hold};
use meridian_api::timing::{self, Part};
use meridian_base::codec::DecodeError;
use meridian_base::limits::is_long_work;
use meridian_base::{Clock, GroupId, NodeId, PartitionId, Position, TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::region::{Catalog, PartitionRecord};
use meridian_derive::ThreadSafe;
use meridian_partition::transact::Transact;
use meridian_partition::{Get, Returns};
use meridian_runtime as rt;
use meridian_transport::{CallError, HANDOVERS, ItemPayload, Kind, Peers, REQUEST_TIMING};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

pub use forward::RegionGate;
pub use routing::Rerouting;

/// How long a request may search for a leader. This is longer than an election and shorter than the
/// timeout of the AWS SDKs.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one node may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial backoff before a retry. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// Maximum backoff before a retry.
const BACKOFF_MAX: Duration = Duration::from_millis(80);

/// Item requests of a node.
#[derive(ThreadSafe)]
pub struct Items {
    node: NodeId,
    clock: Arc<dyn Clock>,
    hosting: Arc<Hosting>,
    peers: Peers,
    control: ControlClient,
    catalog: watch::Receiver<Arc<Catalog>>,
    hints: Mutex<BTreeMap<PartitionId, NodeId>>,
    /// How far the leaders of partitions were when they answered writes that went through this node.
    written: Mutex<BTreeMap<PartitionId, Position>>,
    /// Partitions that are known to be sealed, and that the catalog still routes to.
    sealed: Mutex<BTreeSet<PartitionId>>,
    pub notices: Arc<NoticeStore>,
    pub currency: Arc<CurrencyGate>,
    gate: Arc<dyn RegionGate>,
    fenced_forwarding: forward::FencedSince,
    disk_space: Arc<DiskSpace>,
    replica_health: Arc<ReplicaHealth>,
    tokens: Tokens,
    buckets: Buckets,
}

/// What an attempt gave.
enum Attempt {
    Answered(ItemAnswer),
    /// Surely not applied; with who leads, where the refusing replica knew.
    Again(Option<NodeId>),
    /// Surely not applied, and the partition map has moved on.
    Moved,
    Failed(ItemError),
}

impl Items {
    /// Item requests over these groups and peers.
    pub fn new(
        options: &Options,
        hosting: Arc<Hosting>,
        peers: Peers,
        control: ControlClient,
        gate: Arc<dyn RegionGate>,
        disk_space: Arc<DiskSpace>,
        replica_health: Arc<ReplicaHealth>,
    ) -> Self {
        let (tokens, buckets) = (Tokens::default(), Buckets::default());
        let (hints, written) = (Mutex::default(), Mutex::default());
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
            tokens,
            buckets,
        }
    }

    /// The catalog as this node knows it.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Sends a request about one key to the leader of its partition.
    #[boxed]
    pub async fn at_key(
        &self,
        table: TableId,
        key: &[u8],
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let (mut rerouting, arrived) = (Rerouting::default(), rt::now());
        loop {
            let find = |catalog: &Catalog| {
                self.route(catalog, table, key).cloned().ok_or(ItemError::NoTable)
            };
            match self.to_leader(find, request, arrived).await {
                Err(ItemError::Moved) => rerouting.wait().await?,
                answer => return answer,
            }
        }
    }

    /// Sends a request to the leader of a partition. [`ItemError::Moved`] tells the caller to route it again.
    #[boxed]
    pub async fn at_partition(
        &self,
        table: TableId,
        partition: PartitionId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        self.to_leader(|catalog| record_of(catalog, table, partition), request, rt::now()).await
    }

    /// As [`Items::at_partition`], for ids that do not come from this node's catalog. [`ItemError::NoTable`] and
    /// [`ItemError::Moved`] are final, and never the effect of a catalog that lags.
    #[boxed]
    pub async fn at_partition_confirmed(
        &self,
        table: TableId,
        partition: PartitionId,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let answer = self.at_partition(table, partition, request).await;
        if !matches!(answer, Err(ItemError::NoTable | ItemError::Moved)) {
            return answer;
        }
        if !self.control.confirm_catalog().await {
            return Err(ItemError::Unavailable);
        }
        self.at_partition(table, partition, request).await
    }

    /// `waited` is the time that the request has spent in search of a leader.
    async fn attempt(
        &self,
        target: NodeId,
        partition: &PartitionRecord,
        request: &ItemRequest,
        waited: Duration,
    ) -> Attempt {
        let sent = std::pin::pin!(async {
            if target != self.node {
                // Boxed, as all that is large and not needed for a replica here: each request copies its future.
                return Box::pin(self.attempt_remote(target, partition.id, request, waited)).await;
            }
            attempt_of(self.on_partition(partition.id, request).await.0)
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
    ) -> Attempt {
        let message = Bytes::from(encode_request(Destination::Partition(partition), request));
        let has_small_response =
            matches!(request, ItemRequest::Write(write) if write.returns == Returns::default());
        let (payload, tokens) =
            (ItemPayload { bytes: message, has_small_response }, tokens_of(request));
        // A write cannot be retried, and an overloaded leader would complete it after it has failed here.
        let extended =
            self.hosting.latency.scale(CALL_TIMEOUT, |peer| peer == target && !request.reads());
        let timeout = extended.min(REQUEST_TIMEOUT.saturating_sub(waited)).max(CALL_TIMEOUT);
        match self.call_with(target, payload, tokens.as_ref(), timeout).await {
            Ok(bytes) => match decoded(request, &bytes).await {
                Ok(Answered { position, answer }) => {
                    if !request.reads() {
                        self.note_written(partition, position);
                    }
                    attempt_of(answer)
                }
                Err(_) if request.reads() => Attempt::Again(None),
                Err(_) => Attempt::Failed(ItemError::Unknown),
            },
            Err(CallError::NotSent) => Attempt::Again(None),
            Err(CallError::Unknown) if request.reads() => Attempt::Again(None),
            Err(CallError::Unknown) => Attempt::Failed(ItemError::Unknown),
            Err(CallError::Refused(_)) => Attempt::Again(None),
        }
    }

    /// Sends an encoded request to another node, with fencing tokens if that node supports them.
    async fn call(
        &self,
        node: NodeId,
        bytes: Bytes,
        tokens: Option<&fencing::Tokens>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_with(node, ItemPayload { bytes, has_small_response: false }, tokens, timeout)
            .await
    }

    async fn call_with(
        &self,
        node: NodeId,
        mut message: ItemPayload,
        tokens: Option<&fencing::Tokens>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        if let Some(tokens) = tokens.filter(|_| self.supports_tokens(node)) {
            message.bytes = Bytes::from(with_tokens(tokens, &message.bytes));
        }
        if self.peers.protocol(node) >= Some(REQUEST_TIMING) {
            let envelope = Envelope { trace: timing::current_trace() };
            message.bytes = Bytes::from(envelope.wrap(&message.bytes));
        }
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
        self.disk_space.refuses()
            && request.needs_disk_space()
            && (self.disk_space.refuses_deletes() || !request.only_deletes())
    }

    /// The feature level also covers a peer that is not connected yet.
    fn supports_tokens(&self, node: NodeId) -> bool {
        self.control.global_state().feature_level().allows(Feature::Handovers)
            || self.peers.protocol(node) >= Some(HANDOVERS)
    }

    /// Reads from any replica, this node's first.
    #[boxed]
    pub async fn read_anywhere(
        &self,
        table: TableId,
        key: &[u8],
        get: Get,
    ) -> Result<ItemAnswer, ItemError> {
        let (request, mut rerouting) = (ItemRequest::Get(get, false), Rerouting::default());
        loop {
            let partition =
                self.route(&self.catalog(), table, key).cloned().ok_or(ItemError::NoTable)?;
            match self.anywhere(partition, &request).await {
                Err(ItemError::Moved) => rerouting.wait().await?,
                answer => return answer,
            }
        }
    }

    pub(crate) async fn anywhere(
        &self,
        mut partition: Arc<PartitionRecord>,
        request: &ItemRequest,
    ) -> Result<ItemAnswer, ItemError> {
        let deadline = rt::now() + REQUEST_TIMEOUT;
        let here = partition.replicas.voters.iter().position(|node| *node == self.node);
        let (mut at, mut overloaded) = (here.unwrap_or(0), 0);
        if here.is_some() && self.replica_health.is_late(GroupId::Partition(partition.id)) {
            at += 1;
        } else if here.is_some() {
            self.catch_up(partition.id).await;
        }
        loop {
            let voters = &partition.replicas.voters;
            let Some(target) = voters.get(at % voters.len().max(1)) else {
                return Err(ItemError::Unavailable);
            };
            match self.attempt(*target, &partition, request, Duration::ZERO).await {
                Attempt::Answered(answer) => return Ok(answer),
                Attempt::Moved => return Err(self.moved(partition.id)),
                Attempt::Failed(error @ ItemError::NoTable) => return Err(error),
                // One other replica may have room. Asking all of them would multiply the overload.
                Attempt::Failed(ItemError::Overloaded) if overloaded > 0 || voters.len() == 1 => {
                    return Err(ItemError::Overloaded);
                }
                Attempt::Failed(ItemError::Overloaded) => overloaded += 1,
                Attempt::Failed(_) | Attempt::Again(_) => {}
            }
            if rt::now() >= deadline {
                return Err(ItemError::Unavailable);
            }
            at += 1;
            if at % voters.len().max(1) == 0 {
                rt::sleep(BACKOFF_MIN).await;
                partition = record_of(&self.catalog(), partition.table, partition.id)?;
            }
        }
    }

    fn moved(&self, partition: PartitionId) -> ItemError {
        self.note_sealed(partition);
        ItemError::Moved
    }
}

/// The record of a partition, or why the catalog has none.
fn record_of(
    catalog: &Catalog,
    table: TableId,
    id: PartitionId,
) -> Result<Arc<PartitionRecord>, ItemError> {
    match catalog.partition(id) {
        Some(record) => Ok(Arc::clone(record)),
        None if catalog.table_by_id(table).is_none() => Err(ItemError::NoTable),
        None if catalog.state().is_to_come(id) => Err(ItemError::Unavailable),
        None => Err(ItemError::Moved),
    }
}

async fn decoded(request: &ItemRequest, response: &[u8]) -> Result<Answered, DecodeError> {
    match request {
        ItemRequest::Page(..) | ItemRequest::Search(_) if is_long_work(0, response.len()) => {
            rt::long_work::run(|| decode_answer(response)).await
        }
        _ => decode_answer(response),
    }
}

/// The fencing tokens that apply to a part of the current request.
fn tokens_of(request: &ItemRequest) -> Option<fencing::Tokens> {
    request.is_fenceable().then(fencing::current).flatten()
}

fn attempt_of(answer: Result<ItemAnswer, Refused>) -> Attempt {
    match answer {
        Ok(answer) => Attempt::Answered(answer),
        Err(Refused::NotLeader { hint }) => Attempt::Again(hint),
        Err(Refused::Retry | Refused::Held(_)) => Attempt::Again(None),
        Err(Refused::Elsewhere) => Attempt::Moved,
        Err(Refused::ShortOfDisk) => Attempt::Failed(ItemError::ShortOfDisk),
        Err(Refused::Overloaded) => Attempt::Failed(ItemError::Overloaded),
        Err(Refused::RpoLimit) => Attempt::Failed(ItemError::RpoLimit),
        Err(Refused::NoQuorum) => Attempt::Failed(ItemError::NoQuorum),
        Err(Refused::Moving(Hold::Table)) => Attempt::Failed(ItemError::WriteRegion),
        Err(Refused::Moving(hold)) => {
            fencing::set_hold(hold);
            Attempt::Failed(ItemError::Unavailable)
        }
        Err(Refused::Unknown) => Attempt::Failed(ItemError::Unknown),
        Err(Refused::Broken(why)) => Attempt::Failed(ItemError::Broken(why)),
    }
}

/// Runs a request on a replica of this node.
async fn on_replica(
    hosted: &HostedPartition,
    request: &ItemRequest,
    guard: Option<Guard>,
) -> Result<ItemAnswer, Refused> {
    let checked = |answer: Result<ItemAnswer, Refused>| match (&guard, &answer) {
        // A held read is forwarded to a region that may lack this region's fences.
        (Some(guard), Ok(_) | Err(Refused::Held(_))) => {
            guard.check(hosted.group.leading(), &hosted.replica.marks()).and(answer)
        }
        _ => answer,
    };
    match request {
        ItemRequest::Write(write) => {
            hosted.write_guarded(Arc::clone(write), guard).await.map(ItemAnswer::Write)
        }
        ItemRequest::Get(get, strong) => {
            checked(hosted.get(get, *strong).await.map(ItemAnswer::Get))
        }
        ItemRequest::Page(page, strong) => {
            checked(hosted.page(page, *strong).await.map(ItemAnswer::Page))
        }
        ItemRequest::Replicate(changes, late, link) => {
            Box::pin(hosted.replicate(changes.clone(), *late, *link))
                .await
                .map(ItemAnswer::Replicate)
        }
        ItemRequest::IndexBatch(feed) => {
            Box::pin(hosted.feed(feed.clone())).await.map(|()| ItemAnswer::Indexed)
        }
        ItemRequest::Transact(step) => {
            let step = Transact::clone(step);
            Box::pin(hosted.transact_guarded(step, guard)).await.map(ItemAnswer::Transact)
        }
        ItemRequest::Stamped(keys) => checked(hosted.stamped(keys).await.map(ItemAnswer::Stamped)),
        ItemRequest::Changes(after, limit) => {
            hosted.changes(*after, *limit).await.map(ItemAnswer::Changes)
        }
        ItemRequest::CloseShard(end_ms) => {
            hosted.close_shard(*end_ms).await.map(ItemAnswer::ShardClosed)
        }
        ItemRequest::FenceJobs(fence, key) => {
            hosted.spec.range.contains(key).then_some(()).ok_or(Refused::Elsewhere)?;
            hosted.order(Order::FenceJobs(*fence)).await?;
            Ok(ItemAnswer::JobsFenced(hosted.spec.range.end.clone()))
        }
        // Answered before it comes here.
        ItemRequest::Search(_) | ItemRequest::Token(_) | ItemRequest::Lease(_) => {
            Err(Refused::Retry)
        }
    }
}
