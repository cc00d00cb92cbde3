//! Sends one partition's changes to one other region, while this replica is the leader.
//!
//! # Invariants
//!
//! - Only changes that are applied here are sent, so a quorum has them.
//! - The stored cursor never passes what was acknowledged.
//! - The replicator keeps using the same node of the target region as long as that node responds.

pub mod closing;
pub mod copy;
pub mod idempotency_tokens;
mod pace;

use crate::batch::{BatchAck, SequencedBatch};
use crate::context::Replication;
use crate::errors::{ReplicatorError, SendError};
use crate::progress::Progress;
use crate::regions::Target;
use bytes::Bytes;
use closing::ClosedTimestamps;
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use meridian_base::{Change, Hlc, NodeId, Position};
use meridian_geo::{ReplicationBatch, Sender, SenderLimits};
use meridian_replica::context::NodeContext;

use meridian_partition::transact::TokenRecord;
use meridian_partition::{ChangeRecord, ClosedTimestamp, Consumer, Link, ReadLimits, outgoing};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::cursor_saver::CursorSaver;
use meridian_runtime as rt;
use meridian_transport::Kind;
use pace::{BATCH_INTERVAL, Pace};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The maximum part of the change log that one batch covers.
pub const READ: ReadLimits = ReadLimits { records: 512, bytes: 256 * 1024 };
/// The bytes in flight from this node to a region, shared by the partitions that have changes to send. This sustains 50
/// Mbit/s over round trips of 600 ms, and is 2 s of a link of 20 Mbit/s.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// The minimum share of the window for one partition.
const SHARE_BYTES_MIN: usize = 16 * 1024;
/// The maximum number of batches in flight for one partition.
const BATCHES_MAX: usize = 64;
/// How long a batch may wait while the responses to earlier calls make no progress. The transport detects a failed node
/// sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum backoff after a failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);
pub const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Sends the changes of one partition to one region.
pub struct Replicator {
    pub replication: Arc<Replication>,
    pub hosted: Arc<HostedPartition>,
    pub target: Target,
    pub closed: Arc<ClosedTimestamps>,
    /// Watches the rounds of `closed` since the replicator was created.
    pub rounds: watch::Receiver<Option<ClosedTimestamp>>,
}

/// Selects the node of the target region that receives the batches.
#[derive(Debug, Clone, Copy, Default)]
pub struct Route {
    last: Option<NodeId>,
    failures: usize,
}

impl Route {
    /// Makes the next batch go to another node.
    pub fn fail(&mut self) {
        self.last = None;
        self.failures += 1;
    }
}

/// Sends a batch to a node.
pub async fn call(node: &NodeContext, to: NodeId, payload: Bytes) -> Result<BatchAck, SendError> {
    let response = node.peers.call(to, Kind::Replicate, payload, CALL_TIMEOUT).await;
    let response = response.map_err(|source| SendError::Call { node: to, source })?;
    BatchAck::decode(&response).map_err(|source| SendError::InvalidAck { node: to, source })
}

impl Replicator {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let report = self.hosted.tasks.begin("replicate to", &self.target.name);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(error) = retries.attempt(self.attempt()).await;
            tracing::debug!(partition = %self.hosted.spec.partition, region = self.target.name,
                why = %error, "replication failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(&self) -> Result<!, ReplicatorError> {
        let region = Consumer::Region(self.target.number);
        if self.hosted.replica.marks().seal.is_some() && self.hosted.cursor(region).is_none() {
            return std::future::pending().await;
        }
        self.start_consumer().await?;
        let cursor = self.await_parent().await?;
        let is_new = self.hosted.cursor(Consumer::Copy(self.target.number)).is_some();
        if is_new {
            let own = self.hosted.spec.region.number;
            let is_whole = copy::await_needs_full_copy(self).await;
            let is_wanted = |change: &Change| is_whole || change.version.region.number == own;
            copy::copy(self, copy::CopyPriority::Background, is_wanted).await?;
            let done = InternalRequest::DropConsumer(Consumer::Copy(self.target.number));
            self.update_cursors(done).await?;
            tracing::info!(partition = %self.hosted.spec.partition, region = self.target.name,
                event = "backfill_finished", "finished backfilling a partition in another region");
        }
        match Stream::new(self, cursor).run().await {
            Ok(end) => {
                // Token records that were received after the last change are logged behind it.
                idempotency_tokens::deliver_between(self, end, end.next()).await?;
                self.update_cursors(InternalRequest::DropConsumer(region)).await?;
                std::future::pending().await
            }
            // A gap behind the stored cursor loses nothing: a note of an earlier attempt has moved the cursor there.
            Err(ReplicatorError::Gap(gap)) if self.hosted.cursor(region) <= Some(gap.after) => {
                // The cursor should prevent this. Without the consumer, the next attempt copies the whole partition.
                self.update_cursors(InternalRequest::DropConsumer(region)).await?;
                Err(gap.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until the partition's parent has delivered its changes to the target region, and returns the cursor.
    pub(crate) async fn await_parent(&self) -> Result<Position, ReplicatorError> {
        let cursor = self
            .replication
            .node
            .await_parent(&self.hosted, Consumer::Region(self.target.number))
            .await;
        cursor.map_err(|error| ReplicatorError::AwaitParent(error.to_string()))
    }

    /// Changes the target's cursors, unless they belong to another generation by now.
    async fn update_cursors(&self, order: InternalRequest) -> Result<(), ReplicatorError> {
        self.hosted
            .execute_internal(over_link(self.target.link, order))
            .await
            .map(drop)
            .map_err(|error| ReplicatorError::UpdateCursor(error.to_string()))
    }

    /// Starts the target region's consumer if it does not exist, and returns its cursor.
    async fn start_consumer(&self) -> Result<Position, ReplicatorError> {
        let region = Consumer::Region(self.target.number);
        if let Some(cursor) = self.hosted.cursor(region) {
            return Ok(cursor);
        }
        for consumer in [Consumer::Copy(self.target.number), region] {
            self.update_cursors(InternalRequest::StartConsumer(consumer)).await?;
        }
        self.hosted.cursor(region).ok_or(ReplicatorError::ConsumerNotStarted)
    }

    /// The node to send to: the one that worked last, or the next one that is connected.
    pub fn route(&self, route: &mut Route) -> Option<NodeId> {
        let connected = |id: &NodeId| self.replication.node.peers.link(*id).connected;
        if let Some(last) = route.last.filter(connected) {
            return Some(last);
        }
        let global = self.replication.node.control.global_state();
        let nodes: Vec<NodeId> =
            global.nodes_of(&self.target.name).map(|(id, _)| id).filter(connected).collect();
        let spread = usize::try_from(self.hosted.spec.partition.0).unwrap_or(0);
        let index = spread.wrapping_add(route.failures).checked_rem(nodes.len())?;
        route.last = nodes.get(index).copied();
        route.last
    }

    /// Whether the target region archives the table. It then needs every write, because a rewind may return to any of
    /// them.
    fn is_target_archived(&self) -> bool {
        self.replication
            .node
            .control
            .global_state()
            .has_recovery(self.hosted.spec.table, &self.target.name)
    }

    fn is_paused(&self) -> bool {
        self.replication.regions.pauses.is_paused(self.hosted.spec.table, self.target.number)
    }

    /// Waits while an injected fault pauses the replication to the target region.
    pub async fn wait_while_paused(&self) {
        let pauses = &self.replication.regions.pauses;
        pauses.wait_while_paused(self.hosted.spec.table, self.target.number).await;
    }

    pub fn batch(
        &self,
        after: Position,
        upto: Position,
        changes: Vec<Change>,
        closed: Option<Hlc>,
        stable: Hlc,
    ) -> ReplicationBatch {
        debug_assert!(after <= upto, "a batch ends before it begins");
        let spec = &self.hosted.spec;
        ReplicationBatch {
            table: spec.table,
            region: spec.region,
            partition: spec.partition,
            incarnation: self.hosted.replica.header().incarnation,
            start: spec.range.start.clone(),
            end: spec.range.end.clone(),
            after,
            upto,
            changes,
            closed,
            stable,
            late: false,
            sent_ms: self.replication.node.options.clock.now_ms(),
        }
    }
}

fn over_link(link: Option<Link>, order: InternalRequest) -> InternalRequest {
    match link {
        Some(link) => InternalRequest::OverLink(Box::new((link, order))),
        None => order,
    }
}

fn limits(bytes: usize) -> SenderLimits {
    SenderLimits { batches: rt::batch_size(BATCHES_MAX), bytes }
}

type PendingAck<'f> = Pin<Box<dyn Future<Output = Result<BatchAck, SendError>> + Send + 'f>>;

/// The event that wakes a stream.
enum Event {
    Response(Result<BatchAck, SendError>),
    Saved(Position),
    Committed,
    ClosedTimestamp,
    Timer,
}

/// The state of a replicator while it follows the change log.
struct Stream<'f> {
    replicator: &'f Replicator,
    sender: Sender,
    route: Route,
    chain: u64,
    next: u64,
    /// True until the first response of a chain. Until then, a single batch probes whether the region is reachable.
    is_probing: bool,
    /// The end of the last probe with changes. A repeated probe does not grow: the receiver rejects a batch until its
    /// newest version is due, so new writes could otherwise postpone the older ones indefinitely.
    probe_end: Position,
    in_flight: FuturesOrdered<PendingAck<'f>>,
    saver: CursorSaver,
    /// Held while the partition has unacknowledged changes.
    busy: Option<Arc<()>>,
    /// Whether the window ended the last attempt to send everything. The rest is a backlog.
    is_behind: bool,
    pace: Pace,
    position: watch::Receiver<Position>,
    closed: watch::Receiver<Option<ClosedTimestamp>>,
}

impl<'f> Stream<'f> {
    fn new(replicator: &'f Replicator, cursor: Position) -> Self {
        let link = replicator.target.link;
        let consumer = Consumer::Region(replicator.target.number);
        let note = move |position| over_link(link, InternalRequest::Cursor(consumer, position));
        Stream {
            replicator,
            sender: Sender::new(cursor, limits(WINDOW_BYTES)),
            route: Route::default(),
            chain: rt::random(),
            next: 0,
            is_probing: true,
            probe_end: cursor,
            in_flight: FuturesOrdered::new(),
            saver: CursorSaver::start(Arc::clone(&replicator.hosted), cursor, note),
            busy: None,
            is_behind: false,
            pace: Pace::default(),
            position: replicator.hosted.position(),
            closed: replicator.rounds.clone(),
        }
    }

    /// Returns the end of the change log once the partition is sealed and the region has all of its changes.
    async fn run(mut self) -> Result<Position, ReplicatorError> {
        loop {
            self.replicator.wait_while_paused().await;
            self.fill().await?;
            let (header, marks) = self.replicator.hosted.replica.state();
            if marks.seal.is_some() && self.sender.acked_position() >= header.position {
                return Ok(header.position);
            }
            if let Some(position) = self.sender.unsaved_cursor() {
                self.saver.advance(position);
            }
            self.publish();
            match self.next_event().await? {
                Event::Response(response) => self.handle_response(response).await,
                Event::Saved(position) => self.sender.record_saved_cursor(position),
                Event::Committed | Event::Timer => {}
                Event::ClosedTimestamp => {
                    let closed = *self.closed.borrow_and_update();
                    if let Some(ClosedTimestamp { version, position }) = closed {
                        self.sender.record_closed_timestamp(version, position);
                    }
                }
            }
            // Handle the responses that have already arrived, without another iteration for each.
            while let Some(Some(response)) = self.in_flight.next().now_or_never() {
                self.handle_response(response).await;
            }
        }
    }

    async fn next_event(&mut self) -> Result<Event, ReplicatorError> {
        let closed_error = |_| ReplicatorError::ReplicaClosed;
        let is_waiting = self.pace.is_waiting();
        let sent = self.sender.sent_position();
        Ok(tokio::select! {
            biased;
            Some(response) = self.in_flight.next() => Event::Response(response),
            saved = self.saver.saved() => Event::Saved(saved),
            changed = self.position.changed(), if !is_waiting => changed.map(|()| Event::Committed).map_err(closed_error)?,
            changed = self.closed.changed() => changed.map(|()| Event::ClosedTimestamp).map_err(closed_error)?,
            () = self.replicator.hosted.pacing.replicators.hurried(sent), if is_waiting => Event::Timer,
            () = self.pace.elapsed() => Event::Timer,
        })
    }

    async fn handle_response(&mut self, response: Result<BatchAck, SendError>) {
        match response {
            Ok(BatchAck { ack, leader_hint, origin_is_lost }) => {
                self.is_probing = false;
                self.sender.record_ack(ack.upto, ack.closed);
                let mut counts_for_rpo = !origin_is_lost;
                rt::planted!(RpoRenewedWhileLost, counts_for_rpo = true);
                if counts_for_rpo {
                    let Replicator { hosted, target, .. } = self.replicator;
                    hosted
                        .rpo_gate
                        .acknowledge(target.number, self.sender.acked_closed_timestamp());
                }
                let moves = leader_hint.is_some_and(|node| self.route.last != Some(node));
                if moves && self.in_flight.is_empty() {
                    self.route.last = leader_hint;
                    self.begin_chain();
                }
            }
            Err(error) => {
                tracing::debug!(partition = %self.replicator.hosted.spec.partition,
                    region = self.replicator.target.name, why = %error, "sending a replication batch failed; retrying");
                self.in_flight.clear();
                self.sender.rewind();
                self.route.fail();
                self.begin_chain();
                let backoff =
                    BACKOFF_MIN * u32::try_from(self.route.failures.min(12)).unwrap_or(12);
                rt::sleep(backoff).await;
            }
        }
    }

    fn begin_chain(&mut self) {
        debug_assert!(
            self.in_flight.is_empty(),
            "a chain begins while batches of the previous one are in flight"
        );
        self.chain = rt::random();
        self.next = 0;
        self.is_probing = true;
    }

    /// A backlog, the first batch of a chain and a mere announcement wait for no tick. Hurried changes do not wait at all.
    fn may_send(&mut self, end: Position) -> bool {
        let Replicator { replication, hosted, .. } = self.replicator;
        let sent = self.sender.sent_position();
        if hosted.pacing.replicators.is_hurried(sent) {
            self.pace = Pace::default();
            return true;
        }
        let unsent = usize::try_from(end.0.saturating_sub(sent.0)).unwrap_or(usize::MAX);
        if self.is_behind || self.is_probing || !(1..READ.records).contains(&unsent) {
            return self.pace.may_send(|| None);
        }
        let clock = &replication.node.options.clock;
        self.pace.may_send(|| hosted.pacing.next_tick(BATCH_INTERVAL, clock.now_ms()))
    }

    /// Reads and sends changes until the window is full.
    async fn fill(&mut self) -> Result<(), ReplicatorError> {
        let end = *self.position.borrow_and_update();
        if !self.may_send(end) {
            return Ok(());
        }
        let share = self.share(end);
        self.sender.set_limits(limits(share));
        let read =
            ReadLimits { records: rt::batch_size(READ.records), bytes: READ.bytes.min(share) };
        loop {
            self.is_behind = self.sender.sent_position() < end;
            if self.is_probing && !self.in_flight.is_empty() {
                return Ok(());
            }
            let Some(after) = self.sender.next_read_position() else { return Ok(()) };
            if after >= end {
                break;
            }
            self.route()?;
            if self.is_probing {
                // A deposed leader must not resend changes whose tombstones the receiver may have dropped since.
                self.replicator
                    .hosted
                    .barrier
                    .pass()
                    .await
                    .map_err(|error| ReplicatorError::ConfirmLeadership(error.to_string()))?;
            }
            let page = self.replicator.hosted.read_after(after, self.limit_probe(after, read));
            // The page may hold changes that were committed after a pause began.
            if self.replicator.is_paused() {
                self.replicator.wait_while_paused().await;
                continue;
            }
            let page = page?;
            if page.records.is_empty() {
                break;
            }
            let upto = page.upto;
            let is_behind = page.records.len() >= READ.records;
            let closed = page.records.iter().filter_map(ChangeRecord::closed_timestamp).max();
            let changes =
                outgoing(page.records, is_behind && !self.replicator.is_target_archived());
            let tokens = idempotency_tokens::for_batch(self.replicator, after, upto).await?;
            if let Some(closed) = closed {
                self.sender.record_closed_timestamp(closed, upto);
                self.replicator.closed.record_write(closed.ms());
            } else if tokens.is_empty() {
                self.sender.record_skipped(upto);
                continue;
            }
            if self.is_probing {
                self.probe_end = upto;
            }
            self.send(after, upto, changes, tokens)?;
            debug_assert!(
                self.sender.acked_position() < upto,
                "a batch counts as acknowledged before its response has arrived"
            );
        }
        // An announcement that cannot be sent is not an error, so the partition may sleep while the region is
        // unreachable.
        if self.sender.has_announcement()
            && self.route().is_ok()
            && let Some(sent) = self.sender.next_read_position()
        {
            self.send(sent, sent, Vec::new(), Vec::new())?;
        }
        Ok(())
    }

    fn limit_probe(&self, after: Position, read: ReadLimits) -> ReadLimits {
        if !self.is_probing || self.probe_end <= after {
            return read;
        }
        let records = usize::try_from(self.probe_end.0 - after.0).unwrap_or(usize::MAX);
        ReadLimits { records: records.min(read.records), ..read }
    }

    /// This partition's share of the node's window for the region, in bytes.
    fn share(&mut self, end: Position) -> usize {
        if self.sender.acked_position() >= end {
            self.busy = None;
            return WINDOW_BYTES;
        }
        let region = self.replicator.target.number;
        let busy = self.busy.get_or_insert_with(|| {
            self.replicator.replication.regions.replication_progress.mark_busy(region)
        });
        // `ReplicationProgress` holds one reference itself.
        let partitions = Arc::strong_count(busy).saturating_sub(1).max(1);
        (WINDOW_BYTES / partitions).max(SHARE_BYTES_MIN)
    }

    fn route(&mut self) -> Result<NodeId, ReplicatorError> {
        let to = self.replicator.route(&mut self.route);
        to.ok_or_else(|| ReplicatorError::Disconnected {
            region: self.replicator.target.name.clone(),
        })
    }

    fn send(
        &mut self,
        after: Position,
        upto: Position,
        changes: Vec<Change>,
        tokens: Vec<TokenRecord>,
    ) -> Result<(), ReplicatorError> {
        debug_assert_eq!(
            Some(after),
            self.sender.next_read_position(),
            "a batch does not follow the previous one, or exceeds the window"
        );
        debug_assert!(
            !self.is_probing || self.in_flight.is_empty(),
            "a second batch is sent before the probe is acknowledged"
        );
        let replicator = self.replicator;
        let to = self.route()?;
        let closed = self.sender.announceable_closed_timestamp(upto);
        // An announcement that follows unacknowledged changes could delay the whole bundle.
        let is_bundled = !self.is_probing && self.sender.acked_position() >= upto;
        let stable = replicator.replication.stable_timestamp(&replicator.hosted.spec);
        let batch = replicator.batch(after, upto, changes, closed, stable);
        let payload = SequencedBatch {
            chain: self.chain,
            number: self.next,
            tokens,
            batch,
            link: replicator.target.link,
        }
        .encode();
        self.next += 1;
        // A mere announcement causes no commit, so the next change need not wait.
        if after < upto {
            self.pace.sent();
        }
        self.sender.record_sent(upto, payload.len(), closed);
        rt::planted!(EarlyCursor, self.sender.record_ack(upto, closed.unwrap_or_default()));
        self.in_flight.push_back(if is_bundled {
            let announcements = &replicator.replication.regions.announcements;
            let peers = &replicator.replication.node.peers;
            Box::pin(announcements.call(peers, to, payload, CALL_TIMEOUT))
        } else {
            Box::pin(call(&replicator.replication.node, to, payload))
        });
        Ok(())
    }

    fn publish(&self) {
        let progress = Progress {
            acked: self.sender.acked_position(),
            closed: self.sender.acked_closed_timestamp(),
            saved_closed: self.sender.saved_closed_timestamp(),
        };
        let partition = self.replicator.hosted.spec.partition;
        self.replicator.replication.regions.replication_progress.record(
            partition,
            self.replicator.target.number,
            progress,
        );
    }
}
