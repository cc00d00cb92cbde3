//! The groups of which this node holds a replica.
//!
//! # Invariants
//!
//! - A group is registered here once, and only while it is open.
//! - A partition is registered as long as this node has a replica of it, open or asleep.

use crate::admission::Admission;
use crate::messages::control::StewardOrder;
use crate::messages::items::ChangesResponse;
use crate::messages::regions::Contents;
use crate::partitions::barrier::Barrier;
use crate::partitions::guard::CatalogConfirmation;
use crate::partitions::load::Load;
use crate::partitions::pacing::{Pacing, TableActivities};
use crate::partitions::parked_hold::ParkedHold;
use crate::partitions::partition_machine::SharedReplica;
use crate::partitions::pipeline::{InternalRequest, TableSettings, Work};
use crate::partitions::range_reads::RangeReads;
use crate::partitions::rpo_gate::RpoGate;
use crate::partitions::strong::StrongReplica;
use crate::partitions::vector_caches::{Source, VectorCaches};
use crate::rebuild::arrivals::Rebuilds;
use crate::refused::Refused;
use crate::sleep::closed_replicas::SleepingPartition;
use crate::sleep::sleep_state::SleepState;
use crate::tasks::task_board::TaskBoard;
use meridian_base::{GroupId, LogIndex, PartitionId, Position, TableId, boxed};
use meridian_control::region::Catalog;
use meridian_derive::ThreadSafe;
use meridian_partition::transact::{Abandoned, Transact, TransactResponse};
use meridian_partition::{
    ClosedCommitTime, ClosedTimestamp, Consumer, IndexBatch, Marks, PartitionSpec, Replicated,
    Write, WriteOutcome,
};
use meridian_raft::{Group, GroupStatus};
use meridian_runtime as rt;
use meridian_storage::Engine;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// A replica of a partition, with its pipeline.
#[derive(ThreadSafe)]
pub struct HostedPartition {
    pub spec: PartitionSpec,
    pub group: Group,
    pub engine: Arc<dyn Engine>,
    /// The header and marks as of the last applied entry.
    pub replica: SharedReplica,
    /// The group's read rounds.
    pub barrier: Barrier,
    pub queue: mpsc::Sender<Work>,
    /// The state of the leader tasks.
    pub tasks: Arc<TaskBoard>,
    /// The position up to which each global index, by the id of its index table, has processed the change log.
    pub indexed: watch::Sender<BTreeMap<TableId, Position>>,
    /// Changes with each step of a transaction that this replica receives.
    pub transactions: watch::Sender<u64>,
    /// The settings that were last sent to the pipeline's queue.
    pub settings: SettingsSender,
    /// The number of requests that the replica has received.
    pub uses: AtomicU64,
    pub load: Load,
    pub range_reads: RangeReads,
    /// Shared by the whole node.
    pub admission: Arc<Admission>,
    /// Shared with the pipeline.
    pub rpo_gate: Arc<RpoGate>,
    /// Shared with the pipeline.
    pub parked_hold: Arc<ParkedHold>,
    /// Shared with the pipeline.
    pub pacing: Arc<Pacing>,
    pub sleep_state: SleepState,
    pub catalog_confirmation: CatalogConfirmation,
    /// Whether the replica may lack the items with which its table began to serve.
    pub may_lack_initial_load: AtomicBool,
    /// Set while the group may have members in other regions.
    pub strong: Option<StrongReplica>,
}

/// Publishes the settings that were last sent to a pipeline.
pub type SettingsSender = watch::Sender<TableSettings>;

/// How long a sleeping replica may take to open.
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the local creation of a replica that another member already knows. This is less than an
/// election timeout.
const CREATE_TIMEOUT: Duration = Duration::from_millis(250);

impl HostedPartition {
    pub(super) async fn ask<T>(
        &self,
        create_work: impl FnOnce(oneshot::Sender<Result<T, Refused>>) -> Work,
    ) -> Result<T, Refused> {
        // Reserving first keeps the work out of this future, which every write allocates.
        let slot = self.queue.reserve().await.map_err(|_| Refused::NotLeader { hint: None })?;
        let (reply, response) = oneshot::channel();
        self.enqueue(slot, create_work(reply));
        // A pipeline that has ended may have proposed the work, so the outcome is unknown.
        response.await.unwrap_or(Err(Refused::Unknown))
    }

    /// A witness evaluates no change to an item, because it does not know the table's indexes.
    fn enqueue(&self, slot: mpsc::Permit<'_, Work>, work: Work) {
        if self.strong.as_ref().is_some_and(|it| it.is_witness) && work.changes_items() {
            return work.refuse(Refused::Retry);
        }
        slot.send(work);
    }

    /// Sends the pipeline the settings with which it evaluates all later writes.
    pub async fn update_settings(&self, settings: &TableSettings) {
        // A pipeline that has ended needs no settings.
        let _ = self.queue.send(Work::Settings(settings.clone())).await;
        self.settings.send_replace(settings.clone());
    }

    /// Counts a request, which postpones the replica's sleep.
    pub fn record_request(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    /// Stops the pipeline if it is idle, and returns whether it has stopped. Later requests are refused, and their
    /// senders retry them.
    pub async fn stop_if_idle(&self) -> bool {
        let (reply, response) = oneshot::channel();
        self.queue.send(Work::Sleep(reply)).await.is_ok() && response.await.unwrap_or(false)
    }

    /// Writes one item, if this replica leads.
    pub async fn write(&self, write: Arc<Write>) -> Result<WriteOutcome, Refused> {
        self.ask(|reply| Work::Write(write, reply)).await
    }

    /// Merges changes of another region, if this replica leads.
    pub async fn replicate(
        &self,
        changes: Vec<meridian_base::Change>,
        late: bool,
        link: Option<meridian_partition::Link>,
    ) -> Result<Vec<Replicated>, Refused> {
        self.ask(|reply| Work::Replicated(changes, late, link, reply)).await
    }

    /// Executes a step of a transaction, if this replica leads.
    pub async fn transact(&self, step: Transact) -> Result<TransactResponse, Refused> {
        self.note_transaction_step();
        let began = rt::now();
        let response = self.ask(|reply| Work::Transact(Box::new(step), reply)).await;
        self.time_commit(began.elapsed());
        response
    }

    pub(super) fn note_transaction_step(&self) {
        self.transactions.send_modify(|steps| *steps = steps.wrapping_add(1));
    }

    /// The unfinished transactions from before `before_ms`, if this replica leads.
    pub async fn abandoned_transactions(&self, before_ms: u64) -> Result<Abandoned, Refused> {
        self.ask(|reply| Work::Abandoned(before_ms, reply)).await
    }

    /// Writes entries of a global index, if this replica leads.
    pub async fn write_index_batch(
        &self,
        batch: IndexBatch,
        catalog: Arc<Catalog>,
    ) -> Result<(), Refused> {
        self.ask(|reply| Work::IndexBatch(batch, catalog, reply)).await
    }

    /// Reads the change log for a stream, if this replica leads.
    #[boxed]
    pub async fn changes(&self, after: Position, limit: usize) -> Result<ChangesResponse, Refused> {
        self.barrier.pass().await?;
        self.applied_changes(after, limit).await
    }

    /// As [`HostedPartition::changes`], on any replica, which may lack the newest changes.
    #[boxed]
    pub async fn applied_changes(
        &self,
        after: Position,
        limit: usize,
    ) -> Result<ChangesResponse, Refused> {
        let (header, marks) = self.replica.state();
        let end = header.position;
        let kept = marks.cursors.get(&Consumer::Stream).copied();
        let kept_after = kept.unwrap_or(end);
        if limit == 0 || after >= end || after < kept_after {
            return Ok(ChangesResponse { kept_after, end, records: Vec::new() });
        }
        let engine = self.engine.as_ref();
        let records = self
            .range_reads
            .changes(&self.admission, engine, &self.spec, after, end, limit)
            .await?;
        // The log may have been trimmed while the read was waiting, which must not look like a gap.
        let kept_after = self.cursor(Consumer::Stream).unwrap_or(end);
        let records = if after < kept_after { Vec::new() } else { records };
        Ok(ChangesResponse { kept_after, end, records })
    }

    /// Returns a position after which no change has a commit time before `end_ms`; none while the leader's clock is earlier.
    #[boxed]
    pub async fn close_shard(&self, end_ms: u64) -> Result<Option<Position>, Refused> {
        if self.replica.header().committed_ms < end_ms {
            self.execute_internal(InternalRequest::LogCommitTime).await.map_err(|refused| {
                match refused {
                    Refused::NotLeader { .. } if self.strong.is_none() => refused,
                    _ => Refused::Retry,
                }
            })?;
        }
        let header = self.replica.header();
        Ok((header.committed_ms >= end_ms).then_some(header.position))
    }

    /// The cursor of a consumer of the change log; `None` if it is not registered.
    pub fn cursor(&self, consumer: Consumer) -> Option<Position> {
        self.replica.marks().cursors.get(&consumer).copied()
    }

    /// Registers a consumer of the change log if necessary, which requires the leader, and returns its cursor.
    #[boxed]
    pub async fn ensure_consumer(&self, consumer: Consumer) -> Result<Position, Refused> {
        if let Some(cursor) = self.cursor(consumer) {
            return Ok(cursor);
        }
        self.execute_internal(InternalRequest::StartConsumer(consumer)).await?;
        self.cursor(consumer).ok_or(Refused::Retry)
    }

    /// Returns a new closed timestamp, if this replica leads.
    pub async fn close(&self) -> Result<ClosedTimestamp, Refused> {
        self.ask(Work::Close).await
    }

    /// Returns a new closed commit time, if this replica leads.
    pub async fn close_commit_time(&self) -> Result<ClosedCommitTime, Refused> {
        if self.strong.is_some() {
            return Box::pin(self.send_as_steward(StewardOrder::CloseCommitTime)).await?.closed();
        }
        self.ask(Work::CloseCommits).await
    }

    /// Watches the end of the change log.
    pub fn position(&self) -> watch::Receiver<Position> {
        self.replica.position()
    }
}

/// A registered replica.
#[derive(Clone)]
enum Slot {
    Open(Arc<HostedPartition>),
    Asleep(Arc<SleepingPartition>),
}

/// The sleeping replicas that are to be woken. The value is true if a request needs a leader.
pub type WakeRequests = BTreeMap<PartitionId, bool>;

/// All groups of a node.
#[derive(Default, ThreadSafe)]
pub struct Hosting {
    groups: RwLock<BTreeMap<GroupId, Group>>,
    partitions: RwLock<BTreeMap<PartitionId, Slot>>,
    wanted: watch::Sender<WakeRequests>,
    /// Changes whenever a replica is opened, falls asleep or is removed, before any reader can observe that.
    edition: watch::Sender<u64>,
    /// Notified when a replica becomes sealed, so that its children can be opened.
    pub seals: watch::Sender<()>,
    pub admission: Arc<Admission>,
    /// The round trip of the node's batched heartbeats.
    pub latency: Arc<meridian_raft::network::PeakLatency>,
    pub vector_caches: VectorCaches,
    pub table_activities: TableActivities,
    /// The replicas that await a snapshot which they have requested.
    pub rebuilds: Rebuilds,
}

impl Hosting {
    fn slots(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, Slot>> {
        self.partitions.read().expect("the lock is not poisoned")
    }

    /// The replica of a group, if it is open.
    pub fn group(&self, id: GroupId) -> Option<Group> {
        self.groups.read().expect("the lock is not poisoned").get(&id).cloned()
    }

    /// The replica of the node's global group, if it is open.
    pub fn global(&self) -> Option<Group> {
        let groups = self.groups.read().expect("the lock is not poisoned");
        // Global groups sort first, and at most one is registered.
        let (id, group) = groups.first_key_value()?;
        matches!(id, GroupId::Global(_)).then(|| group.clone())
    }

    /// Unregisters the replica of the global group, which another is to replace. It runs until it is shut down.
    pub fn take_global(&self) -> Option<Group> {
        let global = self.global()?;
        self.groups.write().expect("the lock is not poisoned").remove(&global.id())
    }

    /// The groups that are open.
    pub fn groups(&self) -> Vec<Group> {
        self.groups.read().expect("the lock is not poisoned").values().cloned().collect()
    }

    /// Inspects the open groups without cloning them. `inspect` must not open or close one.
    pub fn map_groups<T>(&self, inspect: impl FnMut(&Group) -> Option<T>) -> Vec<T> {
        self.groups.read().expect("the lock is not poisoned").values().filter_map(inspect).collect()
    }

    /// The replica of a partition, if it is open.
    pub fn partition(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        match self.slots().get(&id)? {
            Slot::Open(hosted) => Some(Arc::clone(hosted)),
            Slot::Asleep(_) => None,
        }
    }

    /// The replicas of partitions that are open.
    pub fn partitions(&self) -> Vec<Arc<HostedPartition>> {
        let slots = self.slots();
        let open = slots.values().filter_map(|slot| match slot {
            Slot::Open(hosted) => Some(Arc::clone(hosted)),
            Slot::Asleep(_) => None,
        });
        open.collect()
    }

    /// The replica of a partition, if it is sleeping.
    pub fn sleeping_partition(&self, id: PartitionId) -> Option<Arc<SleepingPartition>> {
        match self.slots().get(&id)? {
            Slot::Open(_) => None,
            Slot::Asleep(sleeping) => Some(Arc::clone(sleeping)),
        }
    }

    /// The replicas of partitions that are sleeping.
    pub fn sleeping_partitions(&self) -> Vec<Arc<SleepingPartition>> {
        let slots = self.slots();
        let sleeping = slots.values().filter_map(|slot| match slot {
            Slot::Open(_) => None,
            Slot::Asleep(sleeping) => Some(Arc::clone(sleeping)),
        });
        sleeping.collect()
    }

    /// The partitions of the selected tables that have a local replica, open or sleeping.
    pub fn partition_ids_of(&self, is_selected: impl Fn(TableId) -> bool) -> Vec<PartitionId> {
        let slots = self.slots();
        let selected = slots.iter().filter(|(_, slot)| match slot {
            Slot::Open(hosted) => is_selected(hosted.spec.table),
            Slot::Asleep(sleeping) => is_selected(sleeping.spec.table),
        });
        selected.map(|(id, _)| *id).collect()
    }

    /// Whether the partition has a local replica, open or sleeping.
    pub fn has_replica(&self, id: PartitionId) -> bool {
        self.slots().contains_key(&id)
    }

    /// The status of a group's local replica, open or sleeping.
    pub fn status(&self, id: GroupId) -> Option<GroupStatus> {
        match (self.group(id), id) {
            (Some(group), _) => Some(group.status()),
            (None, GroupId::Partition(id)) => Some(self.sleeping_partition(id)?.status.clone()),
            (None, GroupId::Region | GroupId::Global(_)) => None,
        }
    }

    /// The last log index of a group that is applied here.
    pub fn applied(&self, id: GroupId) -> Option<LogIndex> {
        match (self.group(id), id) {
            (Some(group), _) => group.applied(),
            (None, GroupId::Partition(id)) => self.sleeping_partition(id)?.status.applied,
            (None, GroupId::Region | GroupId::Global(_)) => None,
        }
    }

    /// The status of the open groups that this node leads.
    pub fn led_awake_groups(&self) -> Vec<(GroupId, GroupStatus)> {
        self.map_groups(|group| group.leader_term().map(|_| (group.id(), group.status())))
    }

    /// The status of all groups that this node leads, including the sleeping ones.
    pub fn led_groups(&self) -> Vec<(GroupId, GroupStatus)> {
        let sleeping = self.sleeping_partitions().into_iter();
        let sleeping = sleeping.filter(|sleeping| sleeping.status.leader_term.is_some());
        let status = |one: Arc<SleepingPartition>| {
            (GroupId::Partition(one.spec.partition), one.status.clone())
        };
        self.led_awake_groups().into_iter().chain(sleeping.map(status)).collect()
    }

    /// The specification of a partition's local replica, open or sleeping.
    pub fn spec(&self, id: PartitionId) -> Option<PartitionSpec> {
        Some(match self.slots().get(&id)? {
            Slot::Open(hosted) => hosted.spec.clone(),
            Slot::Asleep(sleeping) => sleeping.spec.clone(),
        })
    }

    /// None unless the replica owns its items.
    pub(crate) fn vector_source(&self, id: PartitionId) -> Option<Source> {
        match self.slots().get(&id)? {
            Slot::Open(hosted) => hosted.replica.owns_items().then(|| hosted.vector_source()),
            Slot::Asleep(sleeping) => sleeping.vector_source(),
        }
    }

    /// The marks of a partition's local replica, open or sleeping.
    pub fn marks(&self, id: PartitionId) -> Option<Arc<Marks>> {
        Some(match self.slots().get(&id)? {
            Slot::Open(hosted) => hosted.replica.marks(),
            Slot::Asleep(sleeping) => sleeping.marks(),
        })
    }

    /// The contents of a partition's local replica, open or sleeping.
    pub fn contents(&self, id: PartitionId) -> Option<Contents> {
        Some(match self.slots().get(&id)? {
            Slot::Open(hosted) => {
                let (header, marks) = hosted.replica.state();
                Contents::of(&header, &marks)
            }
            Slot::Asleep(sleeping) => sleeping.contents.clone(),
        })
    }

    /// As [`Hosting::contents`], including the commits whose notice the leader has deferred.
    pub async fn current_contents(&self, id: PartitionId) -> Option<Contents> {
        if let Some(hosted) = self.partition(id) {
            hosted.group.refresh_for_read().await;
        }
        self.contents(id)
    }

    /// The replica of a partition, for a request that needs a leader. A sleeping replica is woken first. Returns `None`
    /// if there is no replica, or if waking it times out.
    pub async fn wake(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        self.open(id, true).await
    }

    /// The replica of a group, for a message from another member. A sleeping replica is woken first.
    pub async fn wake_group(&self, id: GroupId) -> Option<Group> {
        match id {
            GroupId::Partition(id) => Some(self.open(id, false).await?.group.clone()),
            GroupId::Region | GroupId::Global(_) => self.group(id),
        }
    }

    async fn open(&self, id: PartitionId, needs_leader: bool) -> Option<Arc<HostedPartition>> {
        let is_coming = || {
            let sleeps = self.sleeping_partition(id).is_some();
            if sleeps {
                self.request_wake(id, needs_leader);
            }
            sleeps
        };
        self.await_open(id, WAKE_TIMEOUT, is_coming).await
    }

    /// Waits for a replica that is being created.
    pub async fn await_partition(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        self.await_open(id, CREATE_TIMEOUT, || true).await
    }

    /// Waits until a replica is open, for as long as `is_coming` returns true.
    async fn await_open(
        &self,
        id: PartitionId,
        timeout: Duration,
        is_coming: impl Fn() -> bool,
    ) -> Option<Arc<HostedPartition>> {
        if let Some(hosted) = self.partition(id) {
            return Some(hosted);
        }
        let mut edition = self.edition.subscribe();
        let opened = async {
            loop {
                match self.partition(id) {
                    None if is_coming() => edition.changed().await.ok()?,
                    slot => return slot,
                }
            }
        };
        Box::pin(rt::timeout(timeout, opened)).await.ok().flatten()
    }

    /// Requests that a sleeping replica be woken, without waiting for it.
    pub fn request_wake(&self, id: PartitionId, needs_leader: bool) {
        self.wanted.send_if_modified(|wanted| {
            let known = wanted.get(&id).copied();
            wanted.insert(id, needs_leader || known.unwrap_or(false));
            known.is_none()
        });
    }

    /// Watches the requests to wake replicas.
    pub fn watch_wake_requests(&self) -> watch::Receiver<WakeRequests> {
        self.wanted.subscribe()
    }

    /// Removes the pending requests to wake replicas. The caller must open those replicas.
    pub fn take_wake_requests(&self) -> WakeRequests {
        let mut taken = WakeRequests::new();
        self.wanted.send_if_modified(|wanted| {
            taken = std::mem::take(wanted);
            false
        });
        taken
    }

    pub fn add_group(&self, group: Group) {
        self.groups.write().expect("the lock is not poisoned").insert(group.id(), group);
    }

    fn put(&self, id: PartitionId, slot: Slot) {
        let mut slots = self.partitions.write().expect("the lock is not poisoned");
        slots.insert(id, slot);
        self.advance_edition();
    }

    /// Records a change to the information that liveness rounds report.
    pub fn advance_edition(&self) {
        self.edition.send_replace(rt::random());
    }

    /// A random number that changes whenever a replica is opened, falls asleep or is removed. It differs between
    /// processes.
    pub fn edition(&self) -> u64 {
        *self.edition.borrow()
    }

    /// Adds a partition and its group.
    pub fn add_partition(&self, partition: Arc<HostedPartition>) {
        self.add_group(partition.group.clone());
        self.put(partition.spec.partition, Slot::Open(partition));
    }

    /// Unregisters the group of a partition that is about to fall asleep, so that no further message reaches it.
    pub fn close_group(&self, id: PartitionId) {
        self.groups.write().expect("the lock is not poisoned").remove(&GroupId::Partition(id));
    }

    /// Registers a sleeping replica, which replaces the open one, if any.
    pub fn add_sleeping(&self, sleeping: SleepingPartition) {
        self.put(sleeping.spec.partition, Slot::Asleep(Arc::new(sleeping)));
    }

    /// Unregisters a partition and its group. They run until they are shut down.
    pub fn take_partition(&self, id: PartitionId) {
        self.close_group(id);
        let mut slots = self.partitions.write().expect("the lock is not poisoned");
        slots.remove(&id);
        self.vector_caches.remove(id);
        self.advance_edition();
    }
}
