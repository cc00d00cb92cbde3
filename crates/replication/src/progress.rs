//! The progress of replication as this node knows it: how far its own partitions have replicated to
//! other regions, and what it has received from theirs.
//!
//! # Invariants
//!
//! - An origin partition's closed timestamp advances only once every batch before the one that announced it is
//!   committed here. A batch is accepted only if it is the next in its chain or the first of a new chain.
//!
//! Tested by `progress/tests.rs`.

mod token_order;

use crate::batch::SequencedBatch;
use crate::errors::ChainError;
use meridian_base::{Announcement, Change, Hlc, PartitionId, Position, RegionId, TableId};
use meridian_geo::Receiver;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use token_order::{TokenOrder, TokenTurn};
use tokio::sync::{Notify, Semaphore, watch};

pub const ALL_TABLES: RangeInclusive<TableId> = TableId(0)..=TableId(u64::MAX);

/// The maximum number of batches from all other regions that are committed concurrently.
const RECEIVING_MAX: usize = 64;
/// After a longer silence, the changes of an origin partition may be stranded writes.
const SILENCE_MIN: Duration = Duration::from_millis(1500);
/// A change that is younger than this on arrival is not a stranded write.
const LATE_MS_MIN: u64 = 500;
/// As [`LATE_MS_MIN`], for an origin partition that this node has not seen before.
const LATE_UNKNOWN_MS_MIN: u64 = 2000;
/// An origin partition that has been silent for longer may now be sending to another node of the region.
pub const MOVED_AFTER: Duration = Duration::from_secs(2);
/// As [`MOVED_AFTER`], for a partition with a backlog. On a slow link, its next batch waits behind those of other
/// partitions.
const BACKLOG_MOVED_AFTER: Duration = Duration::from_secs(300);
/// The intervals between saves of an origin partition's announcement, if it has delivered changes and if it has not.
const STORE_INTERVAL_BUSY: Duration = Duration::from_secs(1);
const STORE_INTERVAL_IDLE: Duration = Duration::from_secs(5);
/// The maximum number of announcements that are saved concurrently. Each may cost a Raft entry, so with many partitions
/// the intervals grow instead of the load.
const STORES_MAX: usize = 32;

/// The progress of a partition's replication to one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The position up to which the region has committed the changes.
    pub acked: Position,
    /// The closed timestamp that the region has acknowledged.
    pub closed: Hlc,
    /// The closed timestamp below which no change is ever resent to the region.
    pub saved_closed: Hlc,
}

/// An origin partition, as its announcements name it.
pub type OriginId = (TableId, RegionId, PartitionId);

/// What this node has received from one origin partition.
#[derive(Debug)]
struct OriginProgress {
    chain: u64,
    /// The number of the next batch to accept, or `None` if the chain is broken.
    next: Option<u64>,
    receiver: Receiver,
    token_order: TokenOrder,
    received: Announcement,
    heard: rt::Instant,
    /// Changes committed before this are late.
    late_before_ms: u64,
    stored: Hlc,
    stored_at: Option<rt::Instant>,
    /// Whether an announcement was stored since the chain began.
    is_chain_stored: bool,
    /// Whether the leaders were allowed to hold the announcement that was last stored.
    may_be_held: bool,
    has_new_changes: bool,
    /// True when the last batch had changes that were older than [`MOVED_AFTER`].
    has_backlog: bool,
}

/// The latest announcement that this node has received from an origin partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastAnnouncement {
    pub table: TableId,
    pub received: Announcement,
    /// The time since the partition's last message.
    pub silent: Duration,
}

/// An announcement that the overlapping local partitions are to store.
pub struct DueAnnouncement {
    pub table: TableId,
    pub received: Announcement,
    /// Whether it may wait for a partition's next entry. The first of a chain may not, because it tells the previous
    /// receiver that the sender has moved. Nor may the last before a silence, because no other would replace it if it
    /// were lost, and it shows which writes of a failed region have arrived.
    pub may_wait: bool,
}

/// What the region knows about an origin partition, beyond what this node has received.
#[derive(Debug, Clone, Copy)]
pub enum OriginStatus {
    /// Its table or its region's replica is gone, or it was split.
    Gone,
    /// No newer announcement is known. An announcement that arrived within [`MOVED_AFTER`] also gets this value without
    /// a check, because it is kept in any case.
    NothingNewer,
    /// A newer closed timestamp is known: the partition now sends to another node, or is resending earlier batches.
    Newer,
    /// A closed timestamp is later than the partition's last message to this node, so it now sends to another node.
    Moved,
    /// The partition has fallen asleep since its last message.
    Asleep,
}

/// The numbers of a lost region and of the region to which its changes are relayed.
pub type RelayId = (u16, u16);

/// The progress of the changes that this node sends and receives.
pub struct ReplicationProgress {
    progress: Mutex<BTreeMap<(PartitionId, u16), Progress>>,
    /// A sender is dropped when the corresponding progress is next recorded, which wakes its receivers.
    awaited: Mutex<BTreeMap<(PartitionId, u16), watch::Sender<()>>>,
    /// The position in the change log up to which each relay has delivered.
    relayed: Mutex<BTreeMap<(PartitionId, RelayId), Position>>,
    origins: Mutex<BTreeMap<OriginId, OriginProgress>>,
    /// The term in which each partition that this node leads has applied the entries of all earlier terms.
    leader_term: Mutex<BTreeMap<PartitionId, u64>>,
    /// A reference count for each region. Every partition with unacknowledged changes for that region holds a clone.
    busy: Mutex<BTreeMap<u16, Arc<()>>>,
    arrived: Notify,
    /// Limits the batches that are committed concurrently.
    pub commit_permits: Semaphore,
}

impl Default for ReplicationProgress {
    fn default() -> Self {
        ReplicationProgress {
            progress: Mutex::default(),
            awaited: Mutex::default(),
            relayed: Mutex::default(),
            origins: Mutex::default(),
            leader_term: Mutex::default(),
            busy: Mutex::default(),
            arrived: Notify::new(),
            commit_permits: Semaphore::new(RECEIVING_MAX),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

impl ReplicationProgress {
    /// Records the progress of a partition's replication to a region.
    pub fn record(&self, partition: PartitionId, region: u16, progress: Progress) {
        lock(&self.progress).insert((partition, region), progress);
        lock(&self.awaited).remove(&(partition, region));
    }

    /// Completes at the first [`Self::record`] for the partition and region after this call.
    pub fn next_update(
        &self,
        partition: PartitionId,
        region: u16,
    ) -> impl Future<Output = ()> + use<> {
        let mut updates = lock(&self.awaited).entry((partition, region)).or_default().subscribe();
        async move { _ = updates.changed().await }
    }

    /// The progress of a partition's replication to a region, or `None` if this node does not send it.
    pub fn progress(&self, partition: PartitionId, region: u16) -> Option<Progress> {
        lock(&self.progress).get(&(partition, region)).copied()
    }

    /// The progress of a partition's replication to each region.
    pub fn progress_of(&self, partition: PartitionId) -> BTreeMap<u16, Progress> {
        let all = lock(&self.progress);
        let own = all.range((partition, 0)..=(partition, u16::MAX));
        own.map(|((_, region), progress)| (*region, *progress)).collect()
    }

    /// Records that a relay has delivered a partition's changes up to a position.
    pub fn record_relayed(&self, partition: PartitionId, relay: RelayId, upto: Position) {
        lock(&self.relayed).insert((partition, relay), upto);
    }

    /// The relays of a partition that have caught up at least once, with their positions.
    pub fn relays_of(&self, partition: PartitionId) -> BTreeMap<RelayId, Position> {
        let all = lock(&self.relayed);
        let own = all.range((partition, (0, 0))..=(partition, (u16::MAX, u16::MAX)));
        own.map(|((_, relay), upto)| (*relay, *upto)).collect()
    }

    /// Forgets the relays of a partition that are no longer wanted.
    pub fn retain_relays(&self, partition: PartitionId, is_wanted: impl Fn(&RelayId) -> bool) {
        lock(&self.relayed).retain(|(known, relay), _| *known != partition || is_wanted(relay));
    }

    /// Records that this node leads a partition, and has applied everything that was acknowledged before `term`.
    pub fn begin(&self, partition: PartitionId, term: u64) {
        lock(&self.leader_term).insert(partition, term);
    }

    /// The term of the last call of [`Self::begin`], or `None` while this node does not lead the partition.
    pub fn leader_term(&self, partition: PartitionId) -> Option<u64> {
        lock(&self.leader_term).get(&partition).copied()
    }

    /// Forgets a partition that this node no longer replicates.
    pub fn forget(&self, partition: PartitionId) {
        lock(&self.leader_term).remove(&partition);
        lock(&self.progress).retain(|(known, _), _| *known != partition);
        lock(&self.awaited).retain(|(known, _), _| *known != partition);
        self.retain_relays(partition, |_| false);
    }

    /// Forgets the progress of a partition's replication to a region that is no longer a target.
    pub fn forget_region(&self, partition: PartitionId, region: u16) {
        lock(&self.progress).remove(&(partition, region));
    }

    /// Counts a partition as having unacknowledged changes for a region, until the result is dropped.
    pub fn mark_busy(&self, region: u16) -> Arc<()> {
        Arc::clone(lock(&self.busy).entry(region).or_default())
    }

    /// Accepts a batch in the order of its chain. Waits up to `timeout` for the preceding batches.
    ///
    /// # Errors
    ///
    /// A preceding batch did not arrive, so the sender must resend from its last acknowledged position.
    pub async fn arrive(
        self: &Arc<Self>,
        sequenced: &SequencedBatch,
        now_ms: u64,
        timeout: Duration,
    ) -> Result<Arrival, ChainError> {
        let deadline = rt::now() + timeout;
        loop {
            let next_arrival = self.arrived.notified();
            if let Some(arrival) = self.try_accept(sequenced, now_ms) {
                self.arrived.notify_waiters();
                return Ok(arrival);
            }
            let left = deadline.saturating_duration_since(rt::now());
            if rt::timeout(left, next_arrival).await.is_err() {
                return Err(ChainError::MissingBatch);
            }
        }
    }

    /// Accepts a batch if it is the next of its chain or begins a new chain.
    fn try_accept(self: &Arc<Self>, sequenced: &SequencedBatch, now_ms: u64) -> Option<Arrival> {
        let batch = &sequenced.batch;
        let id = (batch.table, batch.region, batch.partition);
        let mut origins = lock(&self.origins);
        let is_next = |origin: &OriginProgress| {
            origin.chain == sequenced.chain && origin.next == Some(sequenced.number)
        };
        if sequenced.number != 0 && !origins.get(&id).is_some_and(is_next) {
            return None;
        }
        let is_known = origins.contains_key(&id);
        if !is_known {
            let mut new = OriginProgress::new(batch.region, batch.partition, now_ms);
            new.received.start = batch.start.clone();
            new.received.end = batch.end.clone();
            // A child's changes waited for those of its parent, which does not make them late.
            let earlier =
                origins.range((batch.table, batch.region, PartitionId(0))..id).map(|(_, one)| one);
            let mut recent = earlier.filter(|one| one.heard.elapsed() < SILENCE_MIN);
            if let Some(parent) = recent.rfind(|one| new.received.supersedes(&one.received)) {
                new.late_before_ms = parent.late_before_ms;
            }
            origins.insert(id, new);
        }
        let origin = origins.get_mut(&id)?;
        if is_known && origin.heard.elapsed() >= SILENCE_MIN {
            origin.late_before_ms = now_ms;
        }
        if sequenced.number == 0 {
            origin.chain = sequenced.chain;
            origin.is_chain_stored = false;
            origin.receiver = Receiver::default();
            origin.token_order = TokenOrder::default();
        }
        origin.next = Some(sequenced.number + 1);
        origin.heard = rt::now();
        origin.has_new_changes |= !batch.changes.is_empty();
        let age = |commit_ms| Duration::from_millis(now_ms.saturating_sub(commit_ms));
        origin.has_backlog = batch.changes.iter().any(|change| age(change.commit_ms) > MOVED_AFTER);
        origin.receiver.record_arrival(batch.upto, batch.closed, [PartitionId(sequenced.number)]);
        origin.received.start.clone_from(&batch.start);
        origin.received.end.clone_from(&batch.end);
        Some(Arrival {
            replication_progress: Arc::clone(self),
            origin: id,
            chain: sequenced.chain,
            number: sequenced.number,
            upto: batch.upto,
            stable: batch.stable,
            token_turn: origin.token_order.next_turn(!sequenced.tokens.is_empty()),
            late_before_ms: origin.late_before_ms.min(now_ms.saturating_sub(LATE_MS_MIN)),
            is_pending: true,
        })
    }

    /// The latest announcements that this node has received from the origin partitions of some tables.
    pub fn last_announcements(&self, tables: &RangeInclusive<TableId>) -> Vec<LastAnnouncement> {
        let origins = lock(&self.origins);
        let heard = |((table, ..), origin): (&OriginId, &OriginProgress)| LastAnnouncement {
            table: *table,
            received: origin.received.clone(),
            silent: origin.heard.elapsed(),
        };
        let from = origins.range((*tables.start(), RegionId::default(), PartitionId(0))..);
        from.take_while(|((table, ..), _)| tables.contains(table)).map(heard).collect()
    }

    /// Keeps the last announcement of a partition that was asleep, so that its lag grows if no further announcement
    /// arrives.
    pub fn keep_announcement(&self, heard: LastAnnouncement, now_ms: u64) {
        let LastAnnouncement { table, received, silent } = heard;
        let mut origins = lock(&self.origins);
        let origin = origins.entry((table, received.region, received.partition));
        let origin = origin.or_insert_with(|| OriginProgress {
            heard: rt::now().checked_sub(silent).unwrap_or_else(rt::now),
            ..OriginProgress::new(received.region, received.partition, now_ms)
        });
        if origin.received.closed < received.closed {
            origin.stored = received.closed;
            origin.received = received;
        }
    }

    /// The announcements to store now: those that are due and have waited longest.
    pub fn announcements_to_store(&self) -> Vec<DueAnnouncement> {
        let mut origins = lock(&self.origins);
        let mut due: Vec<_> = origins.iter_mut().filter(|(_, origin)| origin.is_due()).collect();
        due.sort_by_key(|(_, origin)| origin.stored_at);
        let stored = due.into_iter().take(STORES_MAX).map(|((table, ..), origin)| {
            let may_wait = origin.is_chain_stored && !origin.is_silent();
            origin.stored = origin.received.closed;
            origin.stored_at = Some(rt::now());
            origin.is_chain_stored = true;
            origin.may_be_held = may_wait;
            origin.has_new_changes = false;
            DueAnnouncement { table: *table, received: origin.received.clone(), may_wait }
        });
        stored.collect()
    }

    /// Forgets the origin partitions that are not expected to send to this node again, which breaks their chains.
    pub fn forget_origins(&self, origin_status: impl Fn(&LastAnnouncement) -> OriginStatus) {
        let mut origins = lock(&self.origins);
        let split = superseded_origins(&origins);
        origins.retain(|id @ (table, ..), origin| {
            let silent = origin.heard.elapsed();
            if split.contains(id) {
                return false;
            }
            match origin_status(&LastAnnouncement {
                table: *table,
                received: origin.received.clone(),
                silent,
            }) {
                OriginStatus::Gone => false,
                OriginStatus::NothingNewer => true,
                OriginStatus::Newer if origin.has_backlog => silent < BACKLOG_MOVED_AFTER,
                OriginStatus::Newer | OriginStatus::Moved | OriginStatus::Asleep => {
                    silent < MOVED_AFTER
                }
            }
        });
    }
}

/// The silent origin partitions that have a descendant which sends to this node.
fn superseded_origins(origins: &BTreeMap<OriginId, OriginProgress>) -> BTreeSet<OriginId> {
    let silent = origins.iter().filter(|(_, origin)| origin.heard.elapsed() >= MOVED_AFTER);
    let is_split = |(id, origin): &(&OriginId, &OriginProgress)| {
        let mut later = origins.range(**id..=(id.0, id.1, PartitionId(u64::MAX)));
        later.any(|(_, other)| other.received.supersedes(&origin.received))
    };
    silent.filter(is_split).map(|(id, _)| *id).collect()
}

impl OriginProgress {
    fn new(region: RegionId, partition: PartitionId, now_ms: u64) -> Self {
        OriginProgress {
            chain: 0,
            next: None,
            receiver: Receiver::default(),
            token_order: TokenOrder::default(),
            received: Announcement {
                region,
                partition,
                start: Vec::new(),
                end: None,
                closed: Hlc(0),
                stable: Hlc(0),
            },
            heard: rt::now(),
            late_before_ms: now_ms.saturating_sub(LATE_UNKNOWN_MS_MIN),
            stored: Hlc(0),
            stored_at: None,
            is_chain_stored: false,
            may_be_held: false,
            has_new_changes: false,
            has_backlog: false,
        }
    }

    fn is_silent(&self) -> bool {
        self.heard.elapsed() >= SILENCE_MIN
    }

    fn is_due(&self) -> bool {
        let interval = if self.has_new_changes { STORE_INTERVAL_BUSY } else { STORE_INTERVAL_IDLE };
        let is_new = self.received.closed > self.stored
            && self.stored_at.is_none_or(|at| at.elapsed() >= interval);
        is_new || self.may_be_held && self.is_silent()
    }
}

/// A batch that is being committed. Dropping it before [`Arrival::committed`] breaks its chain.
pub struct Arrival {
    replication_progress: Arc<ReplicationProgress>,
    origin: OriginId,
    chain: u64,
    number: u64,
    upto: Position,
    stable: Hlc,
    token_turn: TokenTurn,
    late_before_ms: u64,
    is_pending: bool,
}

impl Arrival {
    /// Whether any of the batch's changes was committed at its origin long before it arrived.
    pub fn is_late(&self, changes: &[Change]) -> bool {
        changes.iter().any(|change| change.commit_ms < self.late_before_ms)
    }

    /// Records that the batch's token records are committed, and waits for those of the earlier batches.
    pub async fn tokens_committed(&mut self) -> Result<(), ChainError> {
        std::mem::take(&mut self.token_turn).pass().await
    }

    /// Records that the batch is committed, and returns the origin partition's current closed timestamp.
    pub fn committed(mut self) -> Hlc {
        debug_assert!(
            self.token_turn.has_passed(),
            "a batch was committed before the token records that it depends on"
        );
        self.is_pending = false;
        let mut origins = lock(&self.replication_progress.origins);
        let Some(origin) = origins.get_mut(&self.origin) else { return Hlc(0) };
        if origin.chain == self.chain && origin.next.is_some() {
            origin.receiver.record_commit(self.upto, PartitionId(self.number));
            if let Some(closed) = origin.receiver.take_receipt().and_then(|receipt| receipt.closed)
            {
                origin.received.closed = origin.received.closed.max(closed);
                origin.received.stable = origin.received.stable.max(self.stable);
            }
        }
        origin.received.closed
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if !self.is_pending {
            return;
        }
        if let Some(origin) = lock(&self.replication_progress.origins).get_mut(&self.origin)
            && origin.chain == self.chain
        {
            origin.next = None;
        }
    }
}

#[cfg(test)]
mod tests;
