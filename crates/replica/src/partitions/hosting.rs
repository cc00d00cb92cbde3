//! The groups of which this node holds a replica.
//!
//! # Invariants
//!
//! - A group is registered here once, and only while it is open.
//! - A partition is registered as long as this node has a replica of it, open or asleep.

use crate::admission::Admission;
use crate::messages::control::StewardOrder;
use crate::messages::items::ChangesAnswer;
use crate::messages::regions::Contents;
use crate::partitions::barrier::Barrier;
use crate::partitions::guard::CatalogConfirmation;
use crate::partitions::load::Load;
use crate::partitions::parked_hold::ParkedHold;
use crate::partitions::partition_machine::SharedReplica;
use crate::partitions::pipeline::{Order, TableSettings, Work};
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
use meridian_derive::ThreadSafe;
use meridian_partition::transact::{Abandoned, Transact, TransactAnswer};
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
    /// What the partition is.
    pub spec: PartitionSpec,
    pub group: Group,
    pub engine: Arc<dyn Engine>,
    /// Header and marks as applied here.
    pub replica: SharedReplica,
    /// The group's read rounds.
    pub barrier: Barrier,
    pub queue: mpsc::Sender<Work>,
    /// What its leader's tasks do.
    pub tasks: Arc<TaskBoard>,
    /// Up to where each global index, by the table that keeps it, has taken this partition's changes.
    pub indexed: watch::Sender<BTreeMap<TableId, Position>>,
    /// Changes with each step of a transaction that is asked of this replica.
    pub transactions: watch::Sender<u64>,
    /// Changes when there may be something new for the partition's tasks.
    pub news: watch::Sender<u64>,
    /// The settings that stand in the queue, or that the pipeline has taken from it.
    pub settings: SettingsSender,
    /// How many requests it had.
    pub uses: AtomicU64,
    pub load: Load,
    pub range_reads: RangeReads,
    /// That of the node.
    pub admission: Arc<Admission>,
    /// Shared with the pipeline.
    pub rpo_gate: Arc<RpoGate>,
    /// Shared with the pipeline.
    pub parked_hold: Arc<ParkedHold>,
    pub sleep_state: SleepState,
    pub catalog_confirmation: CatalogConfirmation,
    /// Whether it may lack the items with which its table began to serve.
    pub may_lack_initial_load: AtomicBool,
    /// Set while the group may have members in other regions.
    pub strong: Option<StrongReplica>,
}

/// What a pipeline was told.
pub type SettingsSender = watch::Sender<TableSettings>;

/// How long a replica that sleeps may take to open.
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a replica that another member knows already may take to be made here: less than an election timeout.
const CREATE_TIMEOUT: Duration = Duration::from_millis(250);

impl HostedPartition {
    pub(super) async fn ask<T>(
        &self,
        make: impl FnOnce(oneshot::Sender<Result<T, Refused>>) -> Work,
    ) -> Result<T, Refused> {
        // Reserving first keeps the work out of this future, which every write allocates.
        let slot = self.queue.reserve().await.map_err(|_| Refused::NotLeader { hint: None })?;
        let (reply, answer) = oneshot::channel();
        slot.send(make(reply));
        // A pipeline that is gone may have proposed: the outcome is not known.
        answer.await.unwrap_or(Err(Refused::Unknown))
    }

    /// Tells the pipeline which settings writes are evaluated with from now on.
    pub async fn update_settings(&self, settings: &TableSettings) {
        // A pipeline that is gone needs nothing.
        let _ = self.queue.send(Work::Settings(settings.clone())).await;
        self.settings.send_replace(settings.clone());
    }

    /// Notes that a request came.
    pub fn used(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    /// Has the pipeline end if it has nothing to do; true when it has. Whoever asks for something from then on
    /// is refused and asks again.
    pub async fn stop_if_idle(&self) -> bool {
        let (reply, answer) = oneshot::channel();
        self.queue.send(Work::Sleep(reply)).await.is_ok() && answer.await.unwrap_or(false)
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

    /// Takes a step of a transaction, if this replica leads.
    pub async fn transact(&self, step: Transact) -> Result<TransactAnswer, Refused> {
        self.note_transaction_step();
        let began = rt::now();
        let answer = self.ask(|reply| Work::Transact(Box::new(step), reply)).await;
        self.time_commit(began.elapsed());
        answer
    }

    pub(super) fn note_transaction_step(&self) {
        self.transactions.send_modify(|steps| *steps = steps.wrapping_add(1));
    }

    /// What transactions have left behind since before a time, ms, if this replica leads.
    pub async fn abandoned(&self, before_ms: u64) -> Result<Abandoned, Refused> {
        self.ask(|reply| Work::Abandoned(before_ms, reply)).await
    }

    /// Takes entries of an index, if this replica leads.
    pub async fn feed(&self, feed: IndexBatch) -> Result<(), Refused> {
        self.ask(|reply| Work::IndexBatch(feed, reply)).await
    }

    /// Triggers another tick of the partition's tasks.
    pub fn notify_tasks(&self) {
        self.news.send_modify(|news| *news = news.wrapping_add(1));
    }

    /// Takes a decision that no client asks for, if this replica leads; tells whether it changed
    /// anything. The steward of a strong partition sends its orders about consumers to the leader.
    #[boxed]
    pub async fn order(&self, order: Order) -> Result<bool, Refused> {
        let order = self.replica.stored_order(order);
        match self.strong.as_ref().and_then(|_| StewardOrder::of(&order)) {
            Some(order) => Ok(Box::pin(self.send_as_steward(order)).await?.is_changed),
            None => self.order_here(order).await,
        }
    }

    /// As [`HostedPartition::order`], only on the leader and with consumers in their stored form.
    pub async fn order_here(&self, order: Order) -> Result<bool, Refused> {
        let starts_consumer = matches!(order, Order::StartConsumer(_));
        let done = self.ask(|reply| Work::Order(order, reply)).await;
        if starts_consumer {
            // The change log is cleaned behind it from now on.
            self.notify_tasks();
        }
        done
    }

    /// Reads the change log for a stream, if this replica leads.
    #[boxed]
    pub async fn changes(&self, after: Position, limit: usize) -> Result<ChangesAnswer, Refused> {
        self.barrier.pass().await?;
        self.applied_changes(after, limit).await
    }

    /// The same on any replica, which may lack the newest changes.
    #[boxed]
    pub async fn applied_changes(
        &self,
        after: Position,
        limit: usize,
    ) -> Result<ChangesAnswer, Refused> {
        let (header, marks) = self.replica.state();
        let (end, kept) = (header.position, marks.cursors.get(&Consumer::Stream).copied());
        let kept_after = kept.unwrap_or(end);
        if limit == 0 || after >= end || after < kept_after {
            return Ok(ChangesAnswer { kept_after, end, records: Vec::new() });
        }
        let engine = self.engine.as_ref();
        let records = self
            .range_reads
            .changes(&self.admission, engine, &self.spec, (after, end), limit)
            .await?;
        // The log may have been trimmed while the read was waiting, which must not look like a gap.
        let kept_after = self.cursor(Consumer::Stream).unwrap_or(end);
        let records = if after < kept_after { Vec::new() } else { records };
        Ok(ChangesAnswer { kept_after, end, records })
    }

    /// Returns a position after which no change has a commit time before `end_ms`; none while the leader's clock is earlier.
    #[boxed]
    pub async fn close_shard(&self, end_ms: u64) -> Result<Option<Position>, Refused> {
        if self.replica.header().committed_ms < end_ms {
            self.order(Order::LogCommitTime).await.map_err(|refused| match refused {
                Refused::NotLeader { .. } if self.strong.is_none() => refused,
                _ => Refused::Retry,
            })?;
        }
        let header = self.replica.header();
        Ok((header.committed_ms >= end_ms).then_some(header.position))
    }

    /// How far a reader of the change log is done with it; none where it does not read.
    pub fn cursor(&self, reader: Consumer) -> Option<Position> {
        self.replica.marks().cursors.get(&reader).copied()
    }

    /// Makes sure that a reader reads the change log, if this replica leads; gives its cursor.
    #[boxed]
    pub async fn ensure_consumer(&self, reader: Consumer) -> Result<Position, Refused> {
        if let Some(cursor) = self.cursor(reader) {
            return Ok(cursor);
        }
        self.order(Order::StartConsumer(reader)).await?;
        self.cursor(reader).ok_or(Refused::Retry)
    }

    /// Closes a version, if this replica leads.
    pub async fn close(&self) -> Result<ClosedTimestamp, Refused> {
        self.ask(Work::Close).await
    }

    /// Closes a commit time, if this replica leads.
    pub async fn close_commit_time(&self) -> Result<ClosedCommitTime, Refused> {
        if self.strong.is_some() {
            return Box::pin(self.send_as_steward(StewardOrder::CloseCommitTime)).await?.closed();
        }
        self.ask(Work::CloseCommits).await
    }

    /// Follows the end of the change log.
    pub fn position(&self) -> watch::Receiver<Position> {
        self.replica.position()
    }
}

/// Where a replica is.
#[derive(Clone)]
enum Place {
    Open(Arc<HostedPartition>),
    Asleep(Arc<SleepingPartition>),
}

/// Replicas that sleep and are asked for; true where a request needs a leader.
pub type Wanted = BTreeMap<PartitionId, bool>;

/// All groups of a node.
#[derive(Default, ThreadSafe)]
pub struct Hosting {
    groups: RwLock<BTreeMap<GroupId, Group>>,
    partitions: RwLock<BTreeMap<PartitionId, Place>>,
    wanted: watch::Sender<Wanted>,
    /// Changes with each replica that is opened, falls asleep or goes, before anybody finds it so.
    moves: watch::Sender<u64>,
    /// Notified when a replica becomes sealed, so that its children can be opened.
    pub seals: watch::Sender<()>,
    pub admission: Arc<Admission>,
    /// The round trip of the node's batched heartbeats.
    pub latency: Arc<meridian_raft::network::PeakLatency>,
    pub vector_caches: VectorCaches,
    /// The replicas that await a snapshot which they have requested.
    pub rebuilds: Rebuilds,
}

impl Hosting {
    fn places(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, Place>> {
        self.partitions.read().expect("no holder panics")
    }

    /// The replica of a group, where it is open.
    pub fn group(&self, id: GroupId) -> Option<Group> {
        self.groups.read().expect("no holder panics").get(&id).cloned()
    }

    /// The replica of the global group that the node belongs to, where it is open.
    pub fn global(&self) -> Option<Group> {
        let groups = self.groups.read().expect("no holder panics");
        // Global groups come first, and there is one.
        let (id, group) = groups.first_key_value()?;
        matches!(id, GroupId::Global(_)).then(|| group.clone())
    }

    /// Takes the replica of the global group out, which another is to replace; it goes on until it is shut down.
    pub fn take_global(&self) -> Option<Group> {
        let global = self.global()?;
        self.groups.write().expect("no holder panics").remove(&global.id())
    }

    /// The groups that are open.
    pub fn groups(&self) -> Vec<Group> {
        self.groups.read().expect("no holder panics").values().cloned().collect()
    }

    /// Inspects the open groups without cloning them. `inspect` must not open or close one.
    pub fn map_groups<T>(&self, inspect: impl FnMut(&Group) -> Option<T>) -> Vec<T> {
        self.groups.read().expect("no holder panics").values().filter_map(inspect).collect()
    }

    /// The replica of a partition, where it is open.
    pub fn partition(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        match self.places().get(&id)? {
            Place::Open(hosted) => Some(Arc::clone(hosted)),
            Place::Asleep(_) => None,
        }
    }

    /// The replicas of partitions that are open.
    pub fn partitions(&self) -> Vec<Arc<HostedPartition>> {
        let places = self.places();
        let open = places.values().filter_map(|place| match place {
            Place::Open(hosted) => Some(Arc::clone(hosted)),
            Place::Asleep(_) => None,
        });
        open.collect()
    }

    /// The replica of a partition, where it sleeps.
    pub fn sleeping_partition(&self, id: PartitionId) -> Option<Arc<SleepingPartition>> {
        match self.places().get(&id)? {
            Place::Open(_) => None,
            Place::Asleep(sleeping) => Some(Arc::clone(sleeping)),
        }
    }

    /// The replicas of partitions that sleep.
    pub fn sleeping_partitions(&self) -> Vec<Arc<SleepingPartition>> {
        let places = self.places();
        let sleeping = places.values().filter_map(|place| match place {
            Place::Open(_) => None,
            Place::Asleep(sleeping) => Some(Arc::clone(sleeping)),
        });
        sleeping.collect()
    }

    /// The partitions of some tables of which there is a replica, open or not.
    pub fn ids_of(&self, is_meant: impl Fn(TableId) -> bool) -> Vec<PartitionId> {
        let places = self.places();
        let meant = places.iter().filter(|(_, place)| match place {
            Place::Open(hosted) => is_meant(hosted.spec.table),
            Place::Asleep(sleeping) => is_meant(sleeping.spec.table),
        });
        meant.map(|(id, _)| *id).collect()
    }

    /// Whether there is a replica of the partition, open or not.
    pub fn holds(&self, id: PartitionId) -> bool {
        self.places().contains_key(&id)
    }

    /// What the replica of a group knows of it, open or not.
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

    /// What the open replicas that lead know of their groups.
    pub fn led_awake(&self) -> Vec<(GroupId, GroupStatus)> {
        self.map_groups(|group| group.leading().map(|_| (group.id(), group.status())))
    }

    /// The same of all replicas, open or not.
    pub fn led(&self) -> Vec<(GroupId, GroupStatus)> {
        let sleeping = self.sleeping_partitions().into_iter();
        let sleeping = sleeping.filter(|sleeping| sleeping.status.leading.is_some());
        let status = |one: Arc<SleepingPartition>| {
            (GroupId::Partition(one.spec.partition), one.status.clone())
        };
        self.led_awake().into_iter().chain(sleeping.map(status)).collect()
    }

    /// What the replica of a partition is, open or not.
    pub fn spec(&self, id: PartitionId) -> Option<PartitionSpec> {
        Some(match self.places().get(&id)? {
            Place::Open(hosted) => hosted.spec.clone(),
            Place::Asleep(sleeping) => sleeping.spec.clone(),
        })
    }

    /// None unless the replica owns its items.
    pub(crate) fn vector_source(&self, id: PartitionId) -> Option<Source> {
        match self.places().get(&id)? {
            Place::Open(hosted) => hosted.replica.owns_items().then(|| hosted.vector_source()),
            Place::Asleep(sleeping) => sleeping.vector_source(),
        }
    }

    /// The marks of the replica of a partition, open or not.
    pub fn marks(&self, id: PartitionId) -> Option<Arc<Marks>> {
        Some(match self.places().get(&id)? {
            Place::Open(hosted) => hosted.replica.marks(),
            Place::Asleep(sleeping) => sleeping.marks(),
        })
    }

    /// What the replica of a partition holds.
    pub fn contents(&self, id: PartitionId) -> Option<Contents> {
        Some(match self.places().get(&id)? {
            Place::Open(hosted) => {
                let (header, marks) = hosted.replica.state();
                Contents::of(&header, &marks)
            }
            Place::Asleep(sleeping) => sleeping.contents.clone(),
        })
    }

    /// The same including the commits that its leader has deferred, for a client.
    pub async fn current_contents(&self, id: PartitionId) -> Option<Contents> {
        if let Some(hosted) = self.partition(id) {
            hosted.group.refresh_for_read().await;
        }
        self.contents(id)
    }

    /// The replica of a partition, opened first where it sleeps: for a request, which needs a leader too. None
    /// where there is none, or where it takes too long.
    pub async fn wake(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        self.open(id, true).await
    }

    /// The replica of a group, opened first where it sleeps: for a message of another member.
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
                self.want(id, needs_leader);
            }
            sleeps
        };
        self.opened(id, WAKE_TIMEOUT, is_coming).await
    }

    /// Waits for a replica that is being made.
    pub async fn await_partition(&self, id: PartitionId) -> Option<Arc<HostedPartition>> {
        self.opened(id, CREATE_TIMEOUT, || true).await
    }

    /// Waits until a replica is open, as long as it is still to come.
    async fn opened(
        &self,
        id: PartitionId,
        timeout: Duration,
        is_coming: impl Fn() -> bool,
    ) -> Option<Arc<HostedPartition>> {
        if let Some(hosted) = self.partition(id) {
            return Some(hosted);
        }
        let mut moves = self.moves.subscribe();
        let opened = async {
            loop {
                match self.partition(id) {
                    None if is_coming() => moves.changed().await.ok()?,
                    place => return place,
                }
            }
        };
        Box::pin(rt::timeout(timeout, opened)).await.ok().flatten()
    }

    /// Asks for a replica that sleeps, and does not wait for it.
    pub fn want(&self, id: PartitionId, needs_leader: bool) {
        self.wanted.send_if_modified(|wanted| {
            let known = wanted.get(&id).copied();
            wanted.insert(id, needs_leader || known.unwrap_or(false));
            known.is_none()
        });
    }

    /// Follows what is asked for.
    pub fn watch_wanted(&self) -> watch::Receiver<Wanted> {
        self.wanted.subscribe()
    }

    /// Takes what is asked for: whoever does opens it.
    pub fn take_wanted(&self) -> Wanted {
        let mut taken = Wanted::new();
        self.wanted.send_if_modified(|wanted| {
            taken = std::mem::take(wanted);
            false
        });
        taken
    }

    pub fn add_group(&self, group: Group) {
        self.groups.write().expect("no holder panics").insert(group.id(), group);
    }

    fn put(&self, id: PartitionId, place: Place) {
        let mut places = self.partitions.write().expect("no holder panics");
        places.insert(id, place);
        self.next_edition();
    }

    /// Records a change to the information that liveness rounds report.
    pub fn next_edition(&self) {
        self.moves.send_replace(rt::random());
    }

    /// Stays the same only as long as all replicas stay where they are, and is another in another process.
    pub fn edition(&self) -> u64 {
        *self.moves.borrow()
    }

    /// Adds a partition and its group.
    pub fn add_partition(&self, partition: Arc<HostedPartition>) {
        self.add_group(partition.group.clone());
        self.put(partition.spec.partition, Place::Open(partition));
    }

    /// Takes out the group of a partition that is about to fall asleep: no message reaches it any more.
    pub fn close_group(&self, id: PartitionId) {
        self.groups.write().expect("no holder panics").remove(&GroupId::Partition(id));
    }

    /// Keeps a replica that sleeps, in the place of the open one if there was one.
    pub fn lay_down(&self, sleeping: SleepingPartition) {
        self.put(sleeping.spec.partition, Place::Asleep(Arc::new(sleeping)));
    }

    /// Takes a partition and its group out; they go on until they are shut down.
    pub fn take_partition(&self, id: PartitionId) {
        self.close_group(id);
        let mut places = self.partitions.write().expect("no holder panics");
        places.remove(&id);
        self.vector_caches.remove(id);
        self.next_edition();
    }
}
