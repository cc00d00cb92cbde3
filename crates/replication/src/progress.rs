//! The progress of replication as this node knows it: how far its own partitions have replicated to
//! other regions, and what it has received from theirs.
//!
//! # Invariants
//!
//! - A lane's closed version advances only once every batch before the one that announced it is
//!   committed here. A batch is accepted only if it is the next in its chain or the first of a new
//!   chain.
//!
//! Tested below.

use crate::batch::SequencedBatch;
use crate::token_order::{TokenOrder, TokenTurn};
use meridian_base::{Hlc, PartitionId, Position, Received, RegionId, TableId};
use meridian_geo::Receiver;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};

pub const ALL_TABLES: RangeInclusive<TableId> = TableId(0)..=TableId(u64::MAX);

/// Batches that are committed at a time, on behalf of all other regions.
const RECEIVING_MAX: usize = 64;
/// A lane that was silent for longer may bring what was stranded.
const SILENCE_MIN: Duration = Duration::from_millis(1500);
/// A change that is younger on arrival was not stranded, ms.
const LATE_MS_MIN: u64 = 500;
/// The same on a lane that this node sees for the first time, ms.
const LATE_UNKNOWN_MS_MIN: u64 = 2000;
/// What was not heard for longer may come through another node of the region now.
pub const MOVED_AFTER: Duration = Duration::from_secs(2);
/// The same for a backlog: on a slow link its next batch waits behind those of other partitions.
const BACKLOG_MOVED_AFTER: Duration = Duration::from_secs(300);
/// Interval between saves of a lane's progress: for a lane that delivered changes, and for one that
/// only announced.
const STORE_BUSY: Duration = Duration::from_secs(1);
const STORE_IDLE: Duration = Duration::from_secs(5);
/// Announcements that are saved at a time. Each costs a Raft entry, so with many partitions the intervals grow instead
/// of the load.
const STORES_MAX: usize = 32;

/// How far a partition got towards a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Everything up to here is committed there.
    pub acked: Position,
    /// The closed version that is known there.
    pub closed: Hlc,
    /// The closed version below which nothing is ever sent there again.
    pub saved_closed: Hlc,
}

/// An origin partition, as its announcements name it.
pub type OriginId = (TableId, RegionId, PartitionId);

/// What came from one origin partition through this node.
#[derive(Debug)]
struct OriginProgress {
    chain: u64,
    /// The number of the batch that is taken next; none when the chain broke.
    next: Option<u64>,
    receiver: Receiver,
    token_order: TokenOrder,
    received: Received,
    heard: rt::Instant,
    /// Changes committed before this are late.
    late_before_ms: u64,
    stored: Hlc,
    stored_at: Option<rt::Instant>,
    has_brought: bool,
    /// True when the last batch had changes that were older than [`MOVED_AFTER`].
    has_backlog: bool,
}

/// What this node heard of an origin partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heard {
    pub table: TableId,
    /// The announcement that holds.
    pub received: Received,
    /// How long ago it was heard.
    pub silent: Duration,
}

/// What the region knows of an origin partition beyond what this node heard.
#[derive(Debug, Clone, Copy)]
pub enum Elsewhere {
    /// Its table or its region's replica is gone, or it was split.
    Gone,
    /// Also covers what was received here within [`MOVED_AFTER`]. That is kept even if something
    /// newer exists, so no check is made.
    NothingNewer,
    /// A newer closed timestamp: another node hears it now, or it sends again what was heard before.
    Newer,
    /// A closed timestamp from after it was last heard here, so another node hears it now.
    Moved,
    /// It has fallen asleep since.
    Asleep,
}

/// The numbers of a lost region and of the region to which its changes are relayed.
pub type RelayId = (u16, u16);

/// Both ends of this node's streams.
pub struct ReplicationProgress {
    progress: Mutex<BTreeMap<(PartitionId, u16), Progress>>,
    /// Dropped when that progress is next noted, which wakes its receivers.
    awaited: Mutex<BTreeMap<(PartitionId, u16), watch::Sender<()>>>,
    /// The position in the change log up to which each relay has delivered.
    relayed: Mutex<BTreeMap<(PartitionId, RelayId), Position>>,
    origins: Mutex<BTreeMap<OriginId, OriginProgress>>,
    /// The term in which a partition that leads here has applied all that was before it.
    begun: Mutex<BTreeMap<PartitionId, u64>>,
    /// For each region a token, of which every partition with changes on their way there has a clone.
    busy: Mutex<BTreeMap<u16, Arc<()>>>,
    arrived: Notify,
    /// Bounds what is committed at a time.
    pub room: Semaphore,
}

impl Default for ReplicationProgress {
    fn default() -> Self {
        ReplicationProgress {
            progress: Mutex::default(),
            awaited: Mutex::default(),
            relayed: Mutex::default(),
            origins: Mutex::default(),
            begun: Mutex::default(),
            busy: Mutex::default(),
            arrived: Notify::new(),
            room: Semaphore::new(RECEIVING_MAX),
        }
    }
}

fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

impl ReplicationProgress {
    /// Notes how far a partition got.
    pub fn note(&self, partition: PartitionId, region: u16, progress: Progress) {
        held(&self.progress).insert((partition, region), progress);
        held(&self.awaited).remove(&(partition, region));
    }

    /// Completes at the first [`Self::note`] for the partition and region after this call.
    pub fn next_note(
        &self,
        partition: PartitionId,
        region: u16,
    ) -> impl Future<Output = ()> + use<> {
        let mut noted = held(&self.awaited).entry((partition, region)).or_default().subscribe();
        async move { _ = noted.changed().await }
    }

    /// How far a partition got towards a region; none when it does not send from here.
    pub fn progress(&self, partition: PartitionId, region: u16) -> Option<Progress> {
        held(&self.progress).get(&(partition, region)).copied()
    }

    /// How far a partition got towards all regions.
    pub fn progress_of(&self, partition: PartitionId) -> BTreeMap<u16, Progress> {
        let all = held(&self.progress);
        let own = all.range((partition, 0)..=(partition, u16::MAX));
        own.map(|((_, region), progress)| (*region, *progress)).collect()
    }

    /// Records that a relay has delivered a partition's changes up to a position.
    pub fn relayed(&self, partition: PartitionId, relay: RelayId, upto: Position) {
        held(&self.relayed).insert((partition, relay), upto);
    }

    /// The relays of a partition that have caught up at least once, with their positions.
    pub fn relays_of(&self, partition: PartitionId) -> BTreeMap<RelayId, Position> {
        let all = held(&self.relayed);
        let own = all.range((partition, (0, 0))..=(partition, (u16::MAX, u16::MAX)));
        own.map(|((_, relay), upto)| (*relay, *upto)).collect()
    }

    /// Forgets those of a partition that are not wanted.
    pub fn keep_relayed(&self, partition: PartitionId, is_wanted: impl Fn(&RelayId) -> bool) {
        held(&self.relayed).retain(|(known, relay), _| *known != partition || is_wanted(relay));
    }

    /// Notes that a partition leads here and shows all that was acknowledged before this term.
    pub fn begin(&self, partition: PartitionId, term: u64) {
        held(&self.begun).insert(partition, term);
    }

    /// The term in which it does; none while it does not lead here.
    pub fn begun(&self, partition: PartitionId) -> Option<u64> {
        held(&self.begun).get(&partition).copied()
    }

    /// Forgets a partition that sends no more from here.
    pub fn forget(&self, partition: PartitionId) {
        held(&self.begun).remove(&partition);
        held(&self.progress).retain(|(known, _), _| *known != partition);
        held(&self.awaited).retain(|(known, _), _| *known != partition);
        self.keep_relayed(partition, |_| false);
    }

    /// Forgets how far a partition got towards a region that it sends nothing to any more.
    pub fn forget_region(&self, partition: PartitionId, region: u16) {
        held(&self.progress).remove(&(partition, region));
    }

    /// Counts a partition to those with changes on their way to a region, until the token is dropped.
    pub fn busy(&self, region: u16) -> Arc<()> {
        Arc::clone(held(&self.busy).entry(region).or_default())
    }

    /// Takes a batch in its turn; waits for those before it as long as `timeout`.
    ///
    /// # Errors
    ///
    /// The batch follows one that never came: its sender has to go back.
    pub async fn arrive(
        self: &Arc<Self>,
        sequenced: &SequencedBatch,
        now_ms: u64,
        timeout: Duration,
    ) -> Result<Arrival, String> {
        let deadline = rt::now() + timeout;
        loop {
            let news = self.arrived.notified();
            if let Some(arrival) = self.place(sequenced, now_ms) {
                self.arrived.notify_waiters();
                return Ok(arrival);
            }
            let left = deadline.saturating_duration_since(rt::now());
            if rt::timeout(left, news).await.is_err() {
                return Err("the preceding batch did not arrive".into());
            }
        }
    }

    /// Takes a batch if its turn has come.
    fn place(self: &Arc<Self>, sequenced: &SequencedBatch, now_ms: u64) -> Option<Arrival> {
        let batch = &sequenced.batch;
        let id = (batch.table, batch.region, batch.partition);
        let mut origins = held(&self.origins);
        let is_next = |origin: &OriginProgress| {
            origin.chain == sequenced.chain && origin.next == Some(sequenced.number)
        };
        if sequenced.number != 0 && !origins.get(&id).is_some_and(is_next) {
            return None;
        }
        let is_known = origins.contains_key(&id);
        if !is_known {
            let mut new = OriginProgress::new(batch.region, batch.partition, now_ms);
            (new.received.start, new.received.end) = (batch.start.clone(), batch.end.clone());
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
            origin.receiver = Receiver::default();
            origin.token_order = TokenOrder::default();
        }
        origin.next = Some(sequenced.number + 1);
        origin.heard = rt::now();
        origin.has_brought |= !batch.changes.is_empty();
        let age = |commit_ms| Duration::from_millis(now_ms.saturating_sub(commit_ms));
        origin.has_backlog = batch.changes.iter().any(|change| age(change.commit_ms) > MOVED_AFTER);
        origin.receiver.arrived(batch.upto, batch.closed, [PartitionId(sequenced.number)]);
        origin.received.start.clone_from(&batch.start);
        origin.received.end.clone_from(&batch.end);
        let is_late = |commit_ms: u64| {
            commit_ms < origin.late_before_ms && commit_ms.saturating_add(LATE_MS_MIN) < now_ms
        };
        let late = batch.changes.iter().any(|change| is_late(change.commit_ms));
        Some(Arrival {
            replication_progress: Arc::clone(self),
            origin: id,
            chain: sequenced.chain,
            number: sequenced.number,
            upto: batch.upto,
            stable: batch.stable,
            token_turn: origin.token_order.next_turn(!sequenced.tokens.is_empty()),
            late,
            open: true,
        })
    }

    /// What was heard of the origin partitions of some tables through this node.
    pub fn heard(&self, tables: &RangeInclusive<TableId>) -> Vec<Heard> {
        let origins = held(&self.origins);
        let heard = |((table, ..), origin): (&OriginId, &OriginProgress)| Heard {
            table: *table,
            received: origin.received.clone(),
            silent: origin.heard.elapsed(),
        };
        let from = origins.range((*tables.start(), RegionId::default(), PartitionId(0))..);
        from.take_while(|((table, ..), _)| tables.contains(table)).map(heard).collect()
    }

    /// Keeps the last that was heard of a partition while it slept, so that its lag grows if nothing follows.
    pub fn remember(&self, heard: Heard, now_ms: u64) {
        let Heard { table, received, silent } = heard;
        let mut origins = held(&self.origins);
        let origin = origins.entry((table, received.region, received.partition));
        let origin = origin.or_insert_with(|| OriginProgress {
            heard: rt::now().checked_sub(silent).unwrap_or_else(rt::now),
            ..OriginProgress::new(received.region, received.partition, now_ms)
        });
        if origin.received.closed < received.closed {
            (origin.stored, origin.received) = (received.closed, received);
        }
    }

    /// The announcements to store now: of those that are due, the ones that have waited longest.
    pub fn to_store(&self) -> Vec<(TableId, Received)> {
        let is_due = |origin: &OriginProgress| {
            let interval = if origin.has_brought { STORE_BUSY } else { STORE_IDLE };
            origin.received.closed > origin.stored
                && origin.stored_at.is_none_or(|at| at.elapsed() >= interval)
        };
        let mut origins = held(&self.origins);
        let mut due: Vec<_> = origins.iter_mut().filter(|(_, origin)| is_due(origin)).collect();
        due.sort_by_key(|(_, origin)| origin.stored_at);
        let stored = due.into_iter().take(STORES_MAX).map(|((table, ..), origin)| {
            (origin.stored, origin.stored_at) = (origin.received.closed, Some(rt::now()));
            origin.has_brought = false;
            (*table, origin.received.clone())
        });
        stored.collect()
    }

    /// Forgets the origin partitions that nothing more is expected of through this node, which breaks their chains.
    pub fn forget_origins(&self, elsewhere: impl Fn(&Heard) -> Elsewhere) {
        let mut origins = held(&self.origins);
        let split = superseded(&origins);
        origins.retain(|id @ (table, ..), origin| {
            let silent = origin.heard.elapsed();
            if split.contains(id) {
                return false;
            }
            match elsewhere(&Heard { table: *table, received: origin.received.clone(), silent }) {
                Elsewhere::Gone => false,
                Elsewhere::NothingNewer => true,
                Elsewhere::Newer if origin.has_backlog => silent < BACKLOG_MOVED_AFTER,
                Elsewhere::Newer | Elsewhere::Moved | Elsewhere::Asleep => silent < MOVED_AFTER,
            }
        });
    }
}

/// The silent origin partitions of which a descendant has been heard.
fn superseded(origins: &BTreeMap<OriginId, OriginProgress>) -> BTreeSet<OriginId> {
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
            received: Received {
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
            has_brought: false,
            has_backlog: false,
        }
    }
}

/// A batch that is being committed. Dropped unfinished, it breaks its chain.
pub struct Arrival {
    replication_progress: Arc<ReplicationProgress>,
    origin: OriginId,
    chain: u64,
    number: u64,
    upto: Position,
    stable: Hlc,
    token_turn: TokenTurn,
    /// True when the changes were committed long before they came.
    pub late: bool,
    open: bool,
}

impl Arrival {
    /// Notes that the batch's token records are committed, and waits for those of the earlier batches.
    pub async fn tokens_committed(&mut self) -> Result<(), String> {
        std::mem::take(&mut self.token_turn).pass().await
    }

    /// Notes that the batch is committed; gives the closed version that holds now.
    pub fn committed(mut self) -> Hlc {
        self.open = false;
        let mut origins = held(&self.replication_progress.origins);
        let Some(origin) = origins.get_mut(&self.origin) else { return Hlc(0) };
        if origin.chain == self.chain && origin.next.is_some() {
            origin.receiver.committed(self.upto, PartitionId(self.number));
            if let Some(closed) = origin.receiver.receipt().and_then(|receipt| receipt.closed) {
                origin.received.closed = origin.received.closed.max(closed);
                origin.received.stable = origin.received.stable.max(self.stable);
            }
        }
        origin.received.closed
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if !self.open {
            return;
        }
        if let Some(origin) = held(&self.replication_progress.origins).get_mut(&self.origin)
            && origin.chain == self.chain
        {
            origin.next = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchAck;
    use meridian_base::{Cause, Change, Incarnation, NodeId, Origin, Version, VersionVector};
    use meridian_geo::{Ack, ReplicationBatch};

    fn sequenced(chain: u64, number: u64, upto: u64, closed: Option<u64>) -> SequencedBatch {
        let batch = ReplicationBatch {
            table: TableId(1),
            region: RegionId::new(2),
            partition: PartitionId(16),
            incarnation: Incarnation(1),
            start: Vec::new(),
            end: None,
            after: Position(upto),
            upto: Position(upto),
            changes: Vec::new(),
            closed: closed.map(Hlc),
            stable: Hlc(0),
            late: false,
            sent_ms: 0,
        };
        SequencedBatch { chain, number, tokens: Vec::new(), batch, link: None }
    }

    async fn arrive(
        replication_progress: &Arc<ReplicationProgress>,
        sequenced: SequencedBatch,
    ) -> Result<Arrival, String> {
        replication_progress.arrive(&sequenced, 10_000, Duration::ZERO).await
    }

    #[test]
    fn a_sequenced_batch_round_trips() {
        let sent = sequenced(7, 3, 9, Some(90));
        assert_eq!(SequencedBatch::decode(&sent.encode()), Ok(sent));
        assert!(sequenced(7, 0, 0, None).is_copy());
        for better in [None, Some(NodeId(5))] {
            let (table, partition) = (TableId(1), PartitionId(16));
            let ack = Ack { table, partition, upto: Position(9), closed: Hlc(90) };
            let told = BatchAck { ack, better, origin_is_lost: false };
            assert_eq!(BatchAck::decode(&told.encode()), Ok(told));
        }
    }

    #[tokio::test]
    async fn a_closed_version_waits_for_the_batches_before_it() {
        let replication_progress = Arc::new(ReplicationProgress::default());
        let first = arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap();
        let second = arrive(&replication_progress, sequenced(7, 1, 7, Some(90))).await.unwrap();
        assert_eq!(second.committed(), Hlc(0));
        assert_eq!(first.committed(), Hlc(90));
    }

    #[tokio::test(start_paused = true)]
    async fn many_announcements_are_stored_in_turn() {
        let replication_progress = Arc::new(ReplicationProgress::default());
        let mut stored = BTreeSet::new();
        for round in 0..3 {
            for partition in 0..3 * STORES_MAX as u64 {
                let mut sent = sequenced(7, round, 7, Some(90 + round));
                sent.batch.partition = PartitionId(partition);
                arrive(&replication_progress, sent).await.unwrap().committed();
            }
            let due = replication_progress.to_store();
            assert_eq!(due.len(), STORES_MAX);
            stored.extend(due.into_iter().map(|(_, received)| received.partition));
            tokio::time::advance(STORE_IDLE).await;
        }
        assert_eq!(stored.len(), 3 * STORES_MAX);
    }

    #[tokio::test]
    async fn a_batch_waits_for_the_one_before_it() {
        let replication_progress = Arc::new(ReplicationProgress::default());
        let late = sequenced(7, 1, 9, Some(90));
        let second = replication_progress.arrive(&late, 10_000, Duration::from_secs(10));
        let first = async {
            arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap().committed()
        };
        let (second, _) = futures_util::future::join(second, first).await;
        assert_eq!(second.unwrap().committed(), Hlc(90));
    }

    #[tokio::test]
    async fn a_batch_after_one_that_failed_is_sent_back() {
        let replication_progress = Arc::new(ReplicationProgress::default());
        assert!(arrive(&replication_progress, sequenced(7, 1, 9, Some(90))).await.is_err());
        let first = arrive(&replication_progress, sequenced(7, 0, 7, None)).await.unwrap();
        let second = arrive(&replication_progress, sequenced(7, 1, 8, Some(80))).await.unwrap();
        drop(first);
        assert_eq!(second.committed(), Hlc(0));
        assert!(arrive(&replication_progress, sequenced(7, 2, 9, Some(90))).await.is_err());
        let again = arrive(&replication_progress, sequenced(8, 0, 7, Some(70))).await.unwrap();
        assert_eq!(again.committed(), Hlc(70));
        assert_eq!(replication_progress.heard(&ALL_TABLES)[0].received.closed, Hlc(70));
        assert_eq!(replication_progress.to_store().len(), 1);
        assert_eq!(replication_progress.to_store().len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_batch_of_a_backlog_is_expected_for_long() {
        for (ages_ms, silent_s, elsewhere, is_taken) in [
            ([100, 100], 1, Elsewhere::Newer, true),
            ([9_000, 100], 3, Elsewhere::Newer, false),
            ([9_000, 9_000], 90, Elsewhere::Newer, true),
            ([9_000, 9_000], 301, Elsewhere::Newer, false),
            ([9_000, 9_000], 301, Elsewhere::NothingNewer, true),
            ([9_000, 9_000], 3, Elsewhere::Moved, false),
            ([9_000, 9_000], 3, Elsewhere::Asleep, false),
            ([9_000, 9_000], 0, Elsewhere::Gone, false),
        ] {
            let replication_progress = Arc::new(ReplicationProgress::default());
            for (number, age_ms) in (0..).zip(ages_ms) {
                let mut sent = sequenced(7, number, 7 + number, None);
                let ReplicationBatch { region, partition, incarnation, upto, .. } = sent.batch;
                sent.batch.changes.push(Change {
                    key: vec![1],
                    image: None,
                    version: Version { hlc: Hlc(1), region },
                    base: VersionVector::default(),
                    origin: Origin { region, partition, incarnation, position: upto },
                    cause: Cause::Write,
                    commit_ms: 10_000 - age_ms,
                });
                arrive(&replication_progress, sent).await.unwrap().committed();
            }
            tokio::time::advance(Duration::from_secs(silent_s)).await;
            replication_progress.forget_origins(|_| elsewhere);
            let next = arrive(&replication_progress, sequenced(7, 2, 9, None)).await;
            assert_eq!(next.is_ok(), is_taken, "{ages_ms:?}, {silent_s} s, {elsewhere:?}");
        }
    }
}
