//! Sleeping replicas: those of long-idle partitions, which are closed and keep only a few KB in
//! memory each.
//!
//! # Invariants
//!
//! - A request for a sleeping replica opens it, and never gets stale information about it.
//!
//! Tested by `cluster_tests/sleep/idle.rs`.

use crate::admission::Admission;
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::messages::regions::{Contents, Sleeper};
use crate::partitions::pipeline::TableSettings;
use crate::partitions::range_reads::RangeReads;
use crate::partitions::rpo_gate::Acknowledged;
use crate::partitions::vector_caches::{Source, VectorCaches};
use crate::refused::Refused;
use meridian_api::backend::Consistency;
use meridian_base::{Announcement, GroupId, Hlc, LogIndex, NodeId, PartitionId, Position, TableId};
use meridian_control::region::{STREAM_KEPT_MS, TableRecord};
use meridian_partition::evaluator::next_expiry_s;
use meridian_partition::{
    Consumer, ConsumerView, Marks, PartitionError, PartitionReplica, PartitionSpec, ReadLimits,
    layout, read, read_changes,
};
use meridian_raft::log::NodeLog;
use meridian_raft::machine::Applied;
use meridian_raft::{GroupStatus, closed};
use meridian_storage::{Control, Engine, Range};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

/// Interval at which a partition is woken for archive maintenance, in ms.
const MAINTENANCE_INTERVAL_MS: u64 = 24 * 3600 * 1000;

/// The result of a liveness round.
#[derive(Default)]
pub struct LivenessRound {
    /// None of the partitions has or will have a write at or before this time, in ms, that its consumers lack.
    pub closed_ms: u64,
    /// The partitions whose closed timestamp this node publishes, in the order of their ids.
    pub partitions: Vec<Arc<SleepingPartition>>,
}

impl LivenessRound {
    pub fn has(&self, id: PartitionId) -> bool {
        self.partitions.binary_search_by_key(&id, |one| one.spec.partition).is_ok()
    }
}

/// The state that a sleeping replica keeps in memory.
pub struct SleepingPartition {
    pub spec: PartitionSpec,
    /// The status when the replica was closed. The leader of that time is still reported as the leader.
    pub status: GroupStatus,
    pub contents: Contents,
    /// The end of the change log.
    pub position: Position,
    /// The table's settings when the replica fell asleep.
    pub settings: TableSettings,
    /// An upper bound of the versions of the replica's items.
    pub newest: Hlc,
    /// When the leader put the replica to sleep, in ms since the Unix epoch; `None` if it was already sleeping on disk.
    pub since_ms: Option<u64>,
    /// The entry that every voter had when the leader closed the group. `None` if it was already sleeping on disk: a
    /// purged log looks the same, although a member may be far behind.
    pub agreed: Option<LogIndex>,
    /// Whether all members of the group were seen asleep at its last entry.
    pub all_slept: AtomicBool,
    /// The consumers that have processed all changes.
    caught_up: Vec<Consumer>,
    /// The stored marks, with the announcements that have arrived since and are kept only in memory.
    marks: Mutex<Arc<Marks>>,
    /// The acknowledgements with which the RPO gate starts when the replica wakes.
    acknowledged: Mutex<Acknowledged>,
    is_sealed: bool,
    due: Due,
    range_reads: RangeReads,
    engine: Arc<dyn Engine>,
}

/// The deadlines for which a sleeping partition must be woken.
struct Due {
    /// When the first item expires, if the table has time to live.
    expires_s: Option<u64>,
    keeps_stream: bool,
    /// The commit time of the oldest change that is kept for a stream.
    oldest_change_ms: Option<u64>,
    /// When the archive is maintained next, if the partition has one.
    maintenance_ms: Option<u64>,
}

/// The marks as this region sees them, which matters if another region converted the table.
fn regional_marks(replica: &PartitionReplica) -> Arc<Marks> {
    let spec = replica.spec();
    let stored = replica.marks();
    let view =
        |native| ConsumerView { own: spec.region, native, had_parent: native == spec.region };
    spec.partition
        .assigned_by()
        .map_or_else(|| Arc::clone(stored), |it| view(it).to_local_marks(stored).into())
}

impl Due {
    fn of(replica: &PartitionReplica, marks: &Marks, now_ms: u64) -> Result<Due, PartitionError> {
        let engine = replica.engine().as_ref();
        let partition = replica.spec().partition;
        let stream = marks.cursors.get(&Consumer::Stream).copied();
        let oldest = |cursor| {
            let first = ReadLimits { records: 1, bytes: usize::MAX };
            let page = read_changes(engine, partition, cursor, first)?;
            Ok::<_, PartitionError>(page.records.first().map(|change| change.commit_ms))
        };
        // Each partition has its own time of day, regardless of when its node was started.
        let own_ms = partition.0.wrapping_mul(0x9e37_79b9) % MAINTENANCE_INTERVAL_MS;
        let next_ms = (now_ms + own_ms + 1).next_multiple_of(MAINTENANCE_INTERVAL_MS) - own_ms;
        Ok(Due {
            maintenance_ms: marks.cursors.get(&Consumer::Archive).map(|_| next_ms),
            expires_s: next_expiry_s(engine, partition)?.filter(|_| replica.owns_items()),
            keeps_stream: stream.is_some(),
            oldest_change_ms: stream.map(oldest).transpose()?.flatten(),
        })
    }
}

impl SleepingPartition {
    /// Captures the state of a replica whose group is closed.
    ///
    /// # Errors
    ///
    /// A stored vote, membership or change that cannot be read.
    pub fn of(
        log: &NodeLog,
        node: NodeId,
        replica: &PartitionReplica,
        settings: TableSettings,
        now_ms: u64,
    ) -> std::io::Result<Self> {
        let spec = replica.spec().clone();
        let applied = Applied {
            at: replica.applied().map(|at| (at.term, at.index)),
            members: replica.membership().unwrap_or_default().to_vec(),
        };
        let status = closed::status(log, node, GroupId::Partition(spec.partition), &applied)?;
        let contents = Contents::of(replica.header(), replica.marks());
        let position = replica.header().position;
        let engine = Arc::clone(replica.engine());
        let marks = regional_marks(replica);
        let due = Due::of(replica, &marks, now_ms).map_err(std::io::Error::other)?;
        // A transaction's prepare can commit while the group closes. No timestamp or commit time later than that of the
        // prepare may then be closed.
        let is_resolved =
            is_empty(replica, [layout::intents(spec.partition)]).map_err(std::io::Error::other)?;
        let caught_up =
            marks.cursors.iter().filter(|(_, cursor)| is_resolved && **cursor == position);
        Ok(SleepingPartition {
            spec,
            status,
            contents,
            position,
            settings,
            newest: replica.header().last,
            since_ms: None,
            agreed: None,
            all_slept: AtomicBool::new(false),
            caught_up: caught_up.map(|(consumer, _)| *consumer).collect(),
            marks: Mutex::new(Arc::clone(&marks)),
            acknowledged: Mutex::default(),
            is_sealed: !replica.owns_items(),
            due,
            range_reads: RangeReads::default(),
            engine,
        })
    }

    pub fn marks(&self) -> Arc<Marks> {
        Arc::clone(&self.marks.lock().expect("the lock is not poisoned"))
    }

    /// Records that a region has acknowledged a closed timestamp of this partition.
    pub fn acknowledge(&self, region: u16, closed: Hlc) {
        let mut acknowledged = self.acknowledged.lock().expect("the lock is not poisoned");
        let known = acknowledged.entry(region).or_default();
        *known = closed.max(*known);
    }

    pub fn acknowledged(&self) -> Acknowledged {
        self.acknowledged.lock().expect("the lock is not poisoned").clone()
    }

    /// Records the announcement of an origin partition in memory.
    pub fn record_announcement(&self, received: Announcement) {
        let mut marks = self.marks.lock().expect("the lock is not poisoned");
        let origin = (received.region, received.partition);
        let is_newer =
            marks.received.get(&origin).is_none_or(|known| known.closed < received.closed);
        if is_newer && !self.is_sealed && !marks.has_superseded(&received) {
            Arc::make_mut(&mut marks).receive(received);
        }
    }

    /// Whether the consumer is registered and has processed all changes.
    pub fn has(&self, consumer: Consumer) -> bool {
        self.caught_up.contains(&consumer)
    }

    /// Whether a consumer needs regular confirmation that nothing was written.
    pub fn is_followed(&self) -> bool {
        self.caught_up.iter().any(needs_liveness_rounds)
    }

    /// The replica's entry in a liveness round.
    pub fn sleeper(&self) -> Sleeper {
        (self.spec.partition.0, self.status.term, self.status.last.map_or(0, |last| last.0))
    }

    /// Whether the leader must be woken: an item expires, a stream's oldest change expires, or the archive is due for
    /// maintenance.
    pub fn is_due(&self, table: &TableRecord, now_ms: u64) -> bool {
        let Due { expires_s, keeps_stream, oldest_change_ms, maintenance_ms } = self.due;
        let expires = self.settings.ttl.is_some()
            && expires_s.is_some_and(|due| due.saturating_mul(1000) <= now_ms);
        let is_old = |at: u64| at.saturating_add(STREAM_KEPT_MS) <= now_ms;
        expires
            || maintenance_ms.is_some_and(|due| due <= now_ms)
            || keeps_stream
                && (!table.keeps_changes(now_ms) || oldest_change_ms.is_some_and(is_old))
    }

    /// `None` if the items belong to the partition's children.
    pub(crate) fn vector_source(&self) -> Option<Source> {
        let spec = self.spec.clone();
        let engine = Arc::clone(&self.engine);
        (!self.is_sealed).then_some(Source { spec, engine, open: None, position: self.position })
    }

    /// Serves a request that needs no leader. Returns `None` for any other request.
    pub async fn serve(
        &self,
        admission: &Admission,
        caches: &VectorCaches,
        request: &ItemRequest,
    ) -> Option<Result<ItemResponse, Refused>> {
        let response = match request {
            ItemRequest::Get(..) | ItemRequest::Page(..) | ItemRequest::Write(_)
                if self.is_sealed =>
            {
                return Some(Err(Refused::WrongPartition));
            }
            ItemRequest::Get(get, Consistency::Eventual) => {
                read::get(self.engine.as_ref(), &self.spec, get).map(ItemResponse::Get)
            }
            ItemRequest::Page(page, Consistency::Eventual) => {
                let open = || self.engine.view().map_err(|e| Refused::Broken(e.to_string()));
                return Some(
                    self.range_reads
                        .page(admission, open, &self.spec, page)
                        .await
                        .map(ItemResponse::Page),
                );
            }
            ItemRequest::Search(search) => {
                let Some(source) = self.vector_source() else {
                    return Some(Err(Refused::WrongPartition));
                };
                return Some(
                    caches.search(admission, source, search).await.map(ItemResponse::Search),
                );
            }
            _ => return None,
        };
        Some(response.map_err(|error| Refused::Broken(error.to_string())))
    }
}

/// Whether a consumer needs regular confirmation that a partition is still sleeping.
fn needs_liveness_rounds(consumer: &Consumer) -> bool {
    matches!(consumer, Consumer::Region(_) | Consumer::Archive)
}

/// Whether a replica has no pending work for its leader: every consumer except a stream has processed all changes, and
/// no records of transactions or replication remain.
pub fn can_sleep(
    replica: &PartitionReplica,
    settings: &TableSettings,
) -> Result<bool, PartitionError> {
    let marks = regional_marks(replica);
    let end = replica.header().position;
    let has_all = |index: u64| marks.cursors.get(&Consumer::Index(index)) == Some(&end);
    let is_known = |consumer: &Consumer| match consumer {
        Consumer::Stream => true,
        Consumer::Index(id) => settings.indexes.iter().any(|(index, _)| *index == TableId(*id)),
        Consumer::Region(_) | Consumer::Archive => marks.cursors.get(consumer) == Some(&end),
        Consumer::Backup | Consumer::Foreign(..) | Consumer::Copy(_) => false,
    };
    let is_delivered = match replica.owns_items() {
        true => {
            settings.indexes.iter().all(|(index, _)| has_all(index.0))
                && marks.cursors.keys().all(is_known)
        }
        false => marks.seal.is_some() && !marks.is_draining(),
    };
    if !is_delivered {
        return Ok(false);
    }
    let PartitionSpec { table, partition, range, .. } = replica.spec();
    let pending = [layout::decisions, layout::token_records, layout::intents, layout::parked];
    let pending = pending.map(|of| of(*partition));
    let tombstones = marks.is_global().then(|| layout::tombstones(*table, range));
    is_empty(replica, pending.into_iter().chain(tombstones))
}

fn is_empty(
    replica: &PartitionReplica,
    ranges: impl IntoIterator<Item = Range>,
) -> Result<bool, PartitionError> {
    let mut is_empty = true;
    for range in ranges {
        replica.engine().scan(range, &mut |_, _| {
            is_empty = false;
            Control::Break(())
        })?;
    }
    Ok(is_empty)
}
