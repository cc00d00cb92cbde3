//! Sends one partition's changes to one other region, while this replica is the leader.
//!
//! # Invariants
//!
//! - Only changes that are applied here are sent, so a quorum has them.
//! - The stored cursor never passes what was acknowledged.
//! - The replicator keeps using the same node of the target region as long as that node responds.

pub mod copy;
pub mod idempotency_tokens;
mod pace;

use crate::batch::{BatchAck, SequencedBatch};
use crate::context::Replication;
use crate::progress::Progress;
use crate::regions::Target;
use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use meridian_base::{Change, Hlc, NodeId, Position};
use meridian_geo::{ReplicationBatch, Sender, SenderLimits};
use meridian_partition::Gap;
use meridian_partition::transact::TokenRecord;
use meridian_partition::{ChangeRecord, ClosedTimestamp, Consumer, ReadLimits, outgoing};
use meridian_replica::partitions::change_reads::ReadError;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::tasks::attempts::Retries;
use meridian_runtime as rt;
use meridian_transport::{Kind, NODE_BATCHES};
use pace::Pace;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How much of the change log one batch covers at most.
pub const READ: ReadLimits = ReadLimits { records: 512, bytes: 256 * 1024 };
/// Bytes on their way from this node to a region, shared by the partitions that have any: 50 Mbit/s over
/// round trips of 600 ms, and 2 s of a link of 20 Mbit/s.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
/// The least of a share.
const SHARE_BYTES_MIN: usize = 16 * 1024;
/// Batches of one partition on their way.
const BATCHES_MAX: usize = 64;
/// How long a batch may take while the answers come no nearer to it. That a node is gone is known before.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum backoff after a failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);
pub const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Interval between saves of the cursor. A new leader resends what was acknowledged since the last
/// save.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// What a feed is made of.
pub struct Replicator {
    pub node: Arc<Replication>,
    /// The partition that it sends.
    pub hosted: Arc<HostedPartition>,
    /// The region that it sends to.
    pub target: Target,
    /// The partition's newest closed version that needed no write.
    pub closed: watch::Receiver<Option<ClosedTimestamp>>,
}

/// Which node of the target region is asked.
#[derive(Debug, Clone, Copy, Default)]
pub struct Route {
    last: Option<NodeId>,
    failures: usize,
}

impl Route {
    /// Turns to another node.
    pub fn fail(&mut self) {
        self.last = None;
        self.failures += 1;
    }
}

/// Sends a batch to a node.
pub async fn call(node: &Replication, to: NodeId, payload: Bytes) -> Result<BatchAck, String> {
    let answer = node.peers.call(to, Kind::Replicate, payload, CALL_TIMEOUT).await;
    let answer = answer.map_err(|e| format!("node {to}: {e}"))?;
    BatchAck::decode(&answer).map_err(|e| format!("node {to}: {e}"))
}

impl Replicator {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let report = self.hosted.tasks.begin("replicate to", &self.target.name);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(why) = retries.attempt(self.attempt()).await;
            tracing::debug!(partition = %self.hosted.spec.partition, region = self.target.name,
                %why, "replication failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(&self) -> Result<std::convert::Infallible, String> {
        let region = Consumer::Region(self.target.number);
        if self.hosted.replica.marks().seal.is_some() && self.hosted.cursor(region).is_none() {
            return std::future::pending().await;
        }
        self.reader().await?;
        let cursor = self.node.await_parent(&self.hosted, region).await?;
        let is_new = self.hosted.cursor(Consumer::Copy(self.target.number)).is_some();
        if is_new {
            let own = self.hosted.spec.region.number;
            let is_whole = copy::await_scope(self).await;
            copy::copy(self, true, |change| is_whole || change.version.region.number == own)
                .await?;
            let done = Order::DropConsumer(Consumer::Copy(self.target.number));
            self.order(done).await?;
            tracing::info!(partition = %self.hosted.spec.partition, region = self.target.name,
                event = "backfill_finished", "finished backfilling a partition in another region");
        }
        match Stream::new(self, cursor).run().await {
            Broken::Other(why) => Err(why),
            Broken::Drained(end) => {
                // Token records that were received after the last change are logged behind it.
                idempotency_tokens::deliver_between(self, end, end.next()).await?;
                self.order(Order::DropConsumer(region)).await?;
                std::future::pending().await
            }
            Broken::Gap(gap) => {
                // Never trimmed before it was read; but if it was, everything is copied again.
                let again = Order::DropConsumer(region);
                self.order(again).await?;
                Err(gap.to_string())
            }
        }
    }

    /// Changes the target's cursors, unless they belong to another generation by now.
    async fn order(&self, order: Order) -> Result<(), String> {
        let order = match self.target.link {
            Some(link) => Order::OverLink(Box::new((link, order))),
            None => order,
        };
        self.hosted.order(order).await.map(drop).map_err(|error| error.to_string())
    }

    /// Makes sure that the region reads the change log; gives its cursor.
    async fn reader(&self) -> Result<Position, String> {
        let region = Consumer::Region(self.target.number);
        if let Some(cursor) = self.hosted.cursor(region) {
            return Ok(cursor);
        }
        for reader in [Consumer::Copy(self.target.number), region] {
            self.order(Order::StartConsumer(reader)).await?;
        }
        self.hosted.cursor(region).ok_or_else(|| "the consumer has not started yet".to_owned())
    }

    /// The node to send to: the one that worked last, or the next one that is connected.
    pub fn route(&self, route: &mut Route) -> Option<NodeId> {
        let connected = |id: &NodeId| self.node.peers.link(*id).connected;
        if let Some(last) = route.last.filter(connected) {
            return Some(last);
        }
        let global = self.node.control.global_state();
        let nodes: Vec<NodeId> =
            global.nodes_of(&self.target.name).map(|(id, _)| id).filter(connected).collect();
        let spread = usize::try_from(self.hosted.spec.partition.0).unwrap_or(0);
        let at = spread.wrapping_add(route.failures).checked_rem(nodes.len())?;
        route.last = nodes.get(at).copied();
        route.last
    }

    /// Such a region needs every write, because a rewind may return to it.
    fn is_target_archived(&self) -> bool {
        self.node.control.global_state().has_recovery(self.hosted.spec.table, &self.target.name)
    }

    fn is_paused(&self) -> bool {
        self.node.regions.pauses.is_paused(self.hosted.spec.table, self.target.number)
    }

    /// Waits as long as an operator wants nothing to be sent.
    pub async fn wait_while_paused(&self) {
        let pauses = &self.node.regions.pauses;
        pauses.wait_while_paused(self.hosted.spec.table, self.target.number).await;
    }

    /// A batch of this partition.
    pub fn batch(
        &self,
        (after, upto): (Position, Position),
        changes: Vec<Change>,
        closed: Option<Hlc>,
        stable: Hlc,
    ) -> ReplicationBatch {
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
            sent_ms: self.node.options.clock.now_ms(),
        }
    }
}

fn limits(bytes: usize) -> SenderLimits {
    SenderLimits { batches: rt::batch_size(BATCHES_MAX), bytes }
}

type Sent<'f> = Pin<Box<dyn Future<Output = Result<BatchAck, String>> + Send + 'f>>;
type Saved<'f> = Pin<Box<dyn Future<Output = Option<Position>> + Send + 'f>>;

/// Why a stream ended.
enum Broken {
    /// Changes that were not sent have been trimmed.
    Gap(Gap),
    /// The partition is sealed, and the region has all of its changes.
    Drained(Position),
    Other(String),
}

impl From<ReadError> for Broken {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Gap(gap) => Broken::Gap(gap),
            ReadError::Partition(error) => Broken::Other(error.to_string()),
        }
    }
}

impl From<String> for Broken {
    fn from(why: String) -> Self {
        Broken::Other(why)
    }
}

/// Why a stream goes on.
enum Woken {
    Answered(Result<BatchAck, String>),
    Saved(Option<Position>),
    Committed,
    ClosedTimestamp,
    Timer,
}

/// A feed that follows the change log.
struct Stream<'f> {
    feed: &'f Replicator,
    sender: Sender,
    route: Route,
    chain: u64,
    next: u64,
    /// True until the first answer of a chain: one batch finds out whether the region is there.
    is_probing: bool,
    /// The end of the last probe with changes. A repeated probe does not grow: the receiver rejects a batch until its
    /// newest version is due, so new writes could otherwise postpone the older ones indefinitely.
    probe_end: Position,
    in_flight: FuturesOrdered<Sent<'f>>,
    saving: FuturesUnordered<Saved<'f>>,
    /// Held while changes are on their way.
    busy: Option<Arc<()>>,
    save_at: rt::Instant,
    pace: Pace,
    position: watch::Receiver<Position>,
    closed: watch::Receiver<Option<ClosedTimestamp>>,
}

impl<'f> Stream<'f> {
    fn new(feed: &'f Replicator, cursor: Position) -> Self {
        Stream {
            feed,
            sender: Sender::new(cursor, limits(WINDOW_BYTES)),
            route: Route::default(),
            chain: rt::random(),
            next: 0,
            is_probing: true,
            probe_end: cursor,
            in_flight: FuturesOrdered::new(),
            saving: FuturesUnordered::new(),
            busy: None,
            save_at: rt::now(),
            pace: Pace::default(),
            position: feed.hosted.position(),
            closed: feed.closed.clone(),
        }
    }

    async fn run(mut self) -> Broken {
        loop {
            if let Err(broken) = self.step().await {
                return broken;
            }
        }
    }

    async fn step(&mut self) -> Result<(), Broken> {
        self.feed.wait_while_paused().await;
        self.fill().await?;
        let (header, marks) = self.feed.hosted.replica.state();
        if marks.seal.is_some() && self.sender.acked_position() >= header.position {
            return Err(Broken::Drained(header.position));
        }
        self.save();
        self.publish();
        match self.woken().await? {
            Woken::Answered(answer) => self.answered(answer).await,
            Woken::Saved(Some(position)) => self.sender.saved(position),
            Woken::Saved(None) | Woken::Committed | Woken::Timer => {}
            Woken::ClosedTimestamp => {
                let closed = *self.closed.borrow_and_update();
                if let Some(ClosedTimestamp { version, position }) = closed {
                    self.sender.close(version, position);
                }
            }
        }
        // What has arrived meanwhile needs no round of its own.
        while let Some(Some(answer)) = self.in_flight.next().now_or_never() {
            self.answered(answer).await;
        }
        Ok(())
    }

    async fn woken(&mut self) -> Result<Woken, String> {
        let gone = |_| "the replica is closed".to_owned();
        let saves = self.sender.unsaved().is_some() && self.saving.is_empty();
        Ok(tokio::select! {
            biased;
            Some(answer) = self.in_flight.next() => Woken::Answered(answer),
            Some(saved) = self.saving.next() => Woken::Saved(saved),
            changed = self.position.changed() => changed.map(|()| Woken::Committed).map_err(gone)?,
            changed = self.closed.changed() => changed.map(|()| Woken::ClosedTimestamp).map_err(gone)?,
            () = rt::sleep_until(self.save_at), if saves => Woken::Timer,
            () = self.pace.elapsed() => Woken::Timer,
        })
    }

    async fn answered(&mut self, answer: Result<BatchAck, String>) {
        match answer {
            Ok(BatchAck { ack, better, origin_is_lost }) => {
                self.is_probing = false;
                self.sender.acked(ack.upto, ack.closed);
                if !origin_is_lost || rt::is_planted(rt::Planted::RpoRenewedWhileLost) {
                    let Replicator { hosted, target, .. } = self.feed;
                    hosted.rpo_gate.acknowledge(target.number, self.sender.acked_closed());
                }
                let moves = better.is_some_and(|node| self.route.last != Some(node));
                if moves && self.in_flight.is_empty() {
                    self.route.last = better;
                    self.begin_chain();
                }
            }
            Err(why) => {
                tracing::debug!(partition = %self.feed.hosted.spec.partition,
                    region = self.feed.target.name, %why, "sending a replication batch failed; retrying");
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
        (self.chain, self.next, self.is_probing) = (rt::random(), 0, true);
    }

    /// Reads and sends as much as the window takes.
    async fn fill(&mut self) -> Result<(), Broken> {
        let end = *self.position.borrow_and_update();
        if !self.pace.may_send() {
            return Ok(());
        }
        let share = self.share(end);
        self.sender.limit(limits(share));
        let read =
            ReadLimits { records: rt::batch_size(READ.records), bytes: READ.bytes.min(share) };
        loop {
            if self.is_probing && !self.in_flight.is_empty() {
                return Ok(());
            }
            let Some(after) = self.sender.reads_after() else { return Ok(()) };
            if after >= end {
                break;
            }
            self.route()?;
            if self.is_probing {
                // A deposed leader must not resend changes whose tombstones the receiver may have dropped since.
                self.feed.hosted.barrier.pass().await.map_err(|e| e.to_string())?;
            }
            let page = self.feed.hosted.read_after(after, self.limit_probe(after, read));
            // The page may hold changes that were committed after a pause began.
            if self.feed.is_paused() {
                self.feed.wait_while_paused().await;
                continue;
            }
            let page = page?;
            if page.records.is_empty() {
                break;
            }
            let (upto, is_behind) = (page.upto, page.records.len() >= READ.records);
            let closed = page.records.iter().filter_map(ChangeRecord::closes).max();
            let changes = outgoing(page.records, is_behind && !self.feed.is_target_archived());
            let tokens = idempotency_tokens::for_batch(self.feed, after, upto).await?;
            if let Some(closed) = closed {
                self.sender.close(closed, upto);
            } else if tokens.is_empty() {
                self.sender.skipped(upto);
                continue;
            }
            if self.is_probing {
                self.probe_end = upto;
            }
            self.send(after, upto, changes, tokens)?;
        }
        // Nothing fails where only that cannot be told: the partition may sleep while the region is away.
        if self.sender.has_news()
            && self.route().is_ok()
            && let Some(sent) = self.sender.reads_after()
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

    /// This partition's part of what the node may have on its way to the region.
    fn share(&mut self, end: Position) -> usize {
        if self.sender.acked_position() >= end {
            self.busy = None;
            return WINDOW_BYTES;
        }
        let region = self.feed.target.number;
        let busy = self
            .busy
            .get_or_insert_with(|| self.feed.node.regions.replication_progress.busy(region));
        // One clone is the table's.
        let partitions = Arc::strong_count(busy).saturating_sub(1).max(1);
        (WINDOW_BYTES / partitions).max(SHARE_BYTES_MIN)
    }

    fn route(&mut self) -> Result<NodeId, String> {
        let to = self.feed.route(&mut self.route);
        to.ok_or_else(|| format!("no node of {} is connected", self.feed.target.name))
    }

    fn send(
        &mut self,
        after: Position,
        upto: Position,
        changes: Vec<Change>,
        tokens: Vec<TokenRecord>,
    ) -> Result<(), String> {
        let (feed, to) = (self.feed, self.route()?);
        let closed = self.sender.closed_with(upto);
        // Behind unacknowledged changes, it could delay the whole bundle.
        let is_bundled = !self.is_probing
            && self.sender.acked_position() >= upto
            && feed.node.peers.protocol(to) >= Some(NODE_BATCHES);
        let stable = feed.node.stable(&feed.hosted.spec);
        let batch = feed.batch((after, upto), changes, closed, stable);
        let payload = SequencedBatch {
            chain: self.chain,
            number: self.next,
            tokens,
            batch,
            link: feed.target.link,
        }
        .encode();
        self.next += 1;
        self.pace.sent();
        self.sender.sent(upto, payload.len(), closed);
        if rt::is_planted(rt::Planted::EarlyCursor) {
            self.sender.acked(upto, closed.unwrap_or_default());
        }
        self.in_flight.push_back(if is_bundled {
            let (announcements, peers) = (&feed.node.regions.announcements, &feed.node.peers);
            Box::pin(announcements.call(peers, to, payload, CALL_TIMEOUT))
        } else {
            Box::pin(call(&feed.node, to, payload))
        });
        Ok(())
    }

    /// Begins to store the cursor, when it is time.
    fn save(&mut self) {
        if rt::now() < self.save_at || !self.saving.is_empty() {
            return;
        }
        let Some(position) = self.sender.unsaved() else { return };
        self.save_at = rt::now() + SAVE_INTERVAL;
        let (feed, reader) = (self.feed, Consumer::Region(self.feed.target.number));
        self.saving.push(Box::pin(async move {
            feed.order(Order::Cursor(reader, position)).await.ok().map(|()| position)
        }));
    }

    fn publish(&self) {
        let progress = Progress {
            acked: self.sender.acked_position(),
            closed: self.sender.acked_closed(),
            saved_closed: self.sender.saved_closed(),
        };
        let partition = self.feed.hosted.spec.partition;
        self.feed.node.regions.replication_progress.note(
            partition,
            self.feed.target.number,
            progress,
        );
    }
}
