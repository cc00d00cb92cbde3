//! The replication work of a partition's leader: its replicators, its closed versions and its
//! freeze.
//!
//! # Invariants
//!
//! - Replicators run only while the replica is the leader, one for each region that has the table.
//! - A partition is frozen while its region is Draining or Evacuated and the target has a complete replica. It accepts
//!   writes again once the region is Active, or no other region has the table. It is frozen permanently
//!   when its region's replica of the table is removed.

use crate::context::Replication;
use crate::failover::relay::Relay;
use crate::housekeeping;
use crate::regions::{KeptChange, Target, kept_change, misses_move};
use crate::replicator::Replicator;
use async_trait::async_trait;
use meridian_base::{Clock, Hlc};
use meridian_control::feature_level::Feature;
use meridian_control::global::RegionStatus;
use meridian_control::table::ReplicaStatus;
use meridian_partition::{ClosedTimestamp, Consumer, Generations};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::partitions::rpo_gate;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between closed versions of a partition that receives no writes.
const CLOSE_INTERVAL: Duration = Duration::from_millis(200);
/// The same when it took none for [`IDLE_AFTER`].
const CLOSE_INTERVAL_IDLE: Duration = Duration::from_millis(500);
/// Partitions close versions at multiples of this wall time, so that they share messages; ms.
const CLOSE_ALIGNMENT_MS: u64 = 100;
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Before an order that failed is given again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between attempts to confirm the global state.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// Polling interval while idle. Readers that are to be dropped wait for the next poll.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// What one partition does for the other regions.
pub struct Source {
    node: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    /// The term in which the feeds were started.
    term: Option<u64>,
    feeds: BTreeMap<u16, Task>,
    /// What was received of lost regions, by their number and that of the region that gets it.
    relays: BTreeMap<(u16, u16), Task>,
    closed: watch::Sender<Option<ClosedTimestamp>>,
    closer: Option<Task>,
    cleaner: housekeeping::Cleaner,
    /// When the acknowledgements of the RPO gate may next be stored.
    store_at: rt::Instant,
}

impl Source {
    /// What a partition does for the other regions.
    pub fn new(node: &Arc<Replication>, hosted: &Arc<HostedPartition>) -> Self {
        Source {
            cleaner: housekeeping::Cleaner::new(Arc::clone(node), Arc::clone(hosted)),
            node: Arc::clone(node),
            hosted: Arc::clone(hosted),
            term: None,
            feeds: BTreeMap::new(),
            relays: BTreeMap::new(),
            closed: watch::Sender::new(None),
            closer: None,
            store_at: rt::now(),
        }
    }

    /// Tells the RPO gate whose acknowledgements count. Returns true if the table's limit would be waived once the
    /// global state is confirmed.
    fn adjust_rpo_gate(&self) -> bool {
        let state = self.node.control.region_state();
        let Some(table) = state.table_by_id(self.hosted.spec.table) else { return false };
        let Some(cataloged) = &table.global else { return false };
        let (peers, is_withheld) = self.node.regions.rpo_peers(table.id, cataloged);
        self.hosted.rpo_gate.set_peers(peers);
        for (region, closed) in &self.hosted.replica.marks().acknowledged {
            self.hosted.rpo_gate.acknowledge(*region, *closed);
        }
        if cataloged.rpo_limit.is_some() {
            // Prometheus sees an increase only of what it has read before.
            rpo_gate::refusals(&table.name).increment(0);
        }
        is_withheld && cataloged.rpo_limit.is_some()
    }

    /// Stores the acknowledgements of the RPO gate if that is due. Returns the time until the next check.
    async fn store_acknowledgements(&mut self) -> Option<Duration> {
        let interval = rpo_gate::store_interval(self.hosted.settings.borrow().rpo_limit?);
        let marks = self.hosted.replica.marks();
        if marks.seal.is_some()
            || !self.node.feature_level().allows(Feature::StoredAcknowledgements)
        {
            return None;
        }
        if rt::now() >= self.store_at && !self.hosted.sleep_state.is_falling_asleep() {
            for (region, closed) in self.hosted.rpo_gate.acknowledged() {
                if marks.acknowledged.get(&region) < Some(&closed) {
                    self.store_at = rt::now() + interval;
                    // The next round repeats an order that failed.
                    let _ = self.hosted.order(Order::Acknowledge(region, closed)).await;
                }
            }
        }
        Some(interval.min(IDLE_INTERVAL))
    }

    /// Keeps deletes for the consumers of other regions, also after the table has lost its other replicas. Returns false
    /// if that must be retried.
    async fn follow_deliveries(&self) -> bool {
        let (global, marks) = (self.node.control.global_state(), self.hosted.replica.marks());
        let keeps =
            global.undelivered_after_ms(self.hosted.spec.table, self.node.regions.own()).is_some();
        // A global state that lags behind the partition may lack the consumer.
        let is_current = keeps || global.revision() >= marks.generations.revision;
        keeps == marks.keeps_tombstones
            || !is_current
            || marks.seal.is_some()
            || self.hosted.order(Order::KeepTombstones(keeps)).await.is_ok()
    }

    /// Copies the generations of the table's replicas from the catalog, which, unlike the global state, is known to
    /// concern this partition. Returns false if that must be retried.
    async fn follow_generations(&mut self) -> bool {
        let (state, spec) = (self.node.control.region_state(), &self.hosted.spec);
        let table =
            state.partitions().get(&spec.partition).and_then(|it| state.table_by_id(it.table));
        let Some(table) = table else { return true };
        let marks = self.hosted.replica.marks();
        let of = table.global.as_ref().map(|it| it.generations.clone()).unwrap_or_default();
        let (known, next) =
            (&marks.generations, Generations { revision: table.sharing.revision, of });
        let has_unfenced = known.revision == 0 && marks.is_global()
            || table.write_region().is_some_and(|it| it.epoch > known.revision);
        if next.revision <= known.revision || next.of == known.of && !has_unfenced {
            return true;
        }
        let stays = |region: &u16| {
            [*region, spec.region.number].iter().all(|it| known.get(*it) == next.get(*it))
        };
        let progress = &self.node.regions.replication_progress;
        self.feeds.retain(|region, _| stays(region));
        self.relays.retain(|(_, region), _| stays(region));
        progress.keep_relayed(spec.partition, |(_, region)| stays(region));
        let replaced = progress.progress_of(spec.partition).into_keys().filter(|it| !stays(it));
        replaced.for_each(|region| progress.forget_region(spec.partition, region));
        self.hosted.order(Order::Generations(next)).await.is_ok()
    }

    /// Starts and ends feeds.
    fn adjust(&mut self) {
        let mut targets = self.node.regions.targets(self.hosted.spec.table);
        let marks = self.hosted.replica.marks();
        targets.retain(|target| match target.link {
            Some(link) => marks.generations.admits(link),
            None => marks.generations.get(target.number) == Some(0),
        });
        let is_sealed = marks.seal.is_some();
        // A sealed partition only drains its log. Its children relay, and close timestamps for its keys.
        targets.retain(|target| {
            !is_sealed || marks.cursors.contains_key(&Consumer::Region(target.number))
        });
        let is_wanted = |number: &u16| targets.iter().any(|target| target.number == *number);
        let gone: Vec<u16> = self.feeds.keys().copied().filter(|one| !is_wanted(one)).collect();
        for region in gone {
            self.feeds.remove(&region);
            self.node
                .regions
                .replication_progress
                .forget_region(self.hosted.spec.partition, region);
            // A region that comes back is new: until it is forgotten, it cannot.
            self.cleaner.schedule_now();
        }
        self.adjust_relays(if is_sealed { &[] } else { &targets });
        for target in targets {
            if !self.feeds.contains_key(&target.number) {
                self.feeds.insert(target.number, self.feed(target));
            }
        }
        match (&self.closer, self.feeds.is_empty() || is_sealed) {
            (None, false) => {
                let clock = Arc::clone(&self.node.options.clock);
                let closing = close(clock, Arc::clone(&self.hosted), self.closed.clone());
                self.closer = Some(Task::start(closing));
            }
            (Some(_), true) => self.closer = None,
            (None, true) | (Some(_), false) => {}
        }
    }

    /// The lost regions are nobody's target: what they miss they read themselves when they return.
    fn adjust_relays(&mut self, targets: &[Target]) {
        let lost = self.node.regions.lost(self.hosted.spec.table);
        let living = |target: &&Target| !target.own_writes_only && !lost.contains(&target.number);
        let living: Vec<&Target> = targets.iter().filter(living).collect();
        let is_wanted = |(from, to): &(u16, u16)| {
            lost.contains(from) && living.iter().any(|target| target.number == *to)
        };
        self.relays.retain(|relay, _| is_wanted(relay));
        let progress = &self.node.regions.replication_progress;
        progress.keep_relayed(self.hosted.spec.partition, is_wanted);
        for (lost, target) in lost.iter().flat_map(|lost| living.iter().map(move |to| (*lost, *to)))
        {
            if !self.relays.contains_key(&(lost, target.number)) {
                let relay = Relay { feed: self.replicator(target.clone()), lost };
                self.relays.insert((lost, target.number), Task::start(relay.run()));
            }
        }
    }

    fn feed(&self, target: Target) -> Task {
        if rt::is_planted(rt::Planted::RpoOpenAtStart) {
            let now = Hlc::from_ms(self.node.options.clock.now_ms());
            self.hosted.rpo_gate.acknowledge(target.number, now);
        }
        Task::start(self.replicator(target).run())
    }

    fn replicator(&self, target: Target) -> Replicator {
        Replicator {
            node: Arc::clone(&self.node),
            hosted: Arc::clone(&self.hosted),
            target,
            closed: self.closed.subscribe(),
        }
    }

    /// Freezes or thaws the partition as the region's status says; true when nothing is left to do.
    async fn follow_status(&self) -> bool {
        let global = self.node.control.global_state();
        let Some(own) = global.regions().get(self.node.regions.own()) else { return true };
        let marks = self.hosted.replica.marks();
        let frozen = marks.freeze;
        if let Some(target) = self.node.regions.successor(self.hosted.spec.table) {
            let freeze = Order::Freeze { epoch: own.epoch, target };
            return frozen.is_some_and(|frozen| frozen.epoch >= own.epoch)
                || self.hosted.order(freeze).await.is_ok_and(|changed| changed);
        }
        let order = match (&own.status, frozen) {
            (RegionStatus::Draining { target }, frozen) => {
                // A table without a complete replica there stays in service here.
                let table = global.table_by_id(self.hosted.spec.table);
                let moves =
                    table.is_some_and(|it| it.status_in(target) == Some(ReplicaStatus::Active));
                let Some(target) = global.regions().get(target) else { return true };
                let is_new = frozen.is_none_or(|freeze| freeze.epoch < own.epoch);
                (moves && is_new).then_some(Order::Freeze { epoch: own.epoch, target: target.id })
            }
            (RegionStatus::Active, Some(freeze)) if freeze.epoch == own.epoch => {
                return self.thaw_if_removal_ended(freeze.epoch).await;
            }
            // The proof of a move omits an Evacuated region, because it is frozen.
            (RegionStatus::Active, Some(_))
                if misses_move(&global, self.hosted.spec.table, &marks) =>
            {
                return false;
            }
            (RegionStatus::Active, Some(_)) => Some(Order::Thaw { epoch: own.epoch }),
            (RegionStatus::Evacuated, _) => match self.kept_change() {
                Some(KeptChange::Freeze(target)) => {
                    Some(Order::Freeze { epoch: own.epoch, target })
                }
                Some(KeptChange::Thaw) => return self.thaw_if_kept().await,
                None => None,
            },
            (RegionStatus::Active, None) | (RegionStatus::Lost | RegionStatus::Recovering, _) => {
                None
            }
        };
        let Some(order) = order else { return true };
        // A freeze that waits for transactions changes nothing yet.
        self.hosted.order(order).await.is_ok_and(|changed| changed)
    }

    fn kept_change(&self) -> Option<KeptChange> {
        let (global, marks) = (self.node.control.global_state(), self.hosted.replica.marks());
        kept_change(&global, self.node.regions.own(), self.hosted.spec.table, &marks)
    }

    /// A state that lags could precede the replica for which the partition was frozen.
    async fn thaw_if_kept(&self) -> bool {
        let Some(freeze) = self.hosted.replica.marks().freeze else { return true };
        if !self.node.confirm_global().await {
            rt::sleep(CONFIRM_INTERVAL).await;
            return false;
        }
        let thaw = Order::Thaw { epoch: freeze.epoch + 1 };
        self.kept_change() != Some(KeptChange::Thaw)
            || self.hosted.order(thaw).await.is_ok_and(|changed| changed)
    }

    /// Only the removal of a replica freezes a partition in an epoch in which its region is Active. If this node does not
    /// know of that removal, either its state lags, or the other replicas were deleted and the table is regional again.
    async fn thaw_if_removal_ended(&self, frozen_epoch: u64) -> bool {
        if !self.node.confirm_global().await {
            rt::sleep(CONFIRM_INTERVAL).await;
            return false;
        }
        let (global, own) = (self.node.control.global_state(), self.node.regions.own());
        let status = global.table_by_id(self.hosted.spec.table).and_then(|it| it.status_in(own));
        let has_ended = status != Some(ReplicaStatus::Deleting)
            && global.regions().get(own).is_some_and(|region| region.epoch == frozen_epoch);
        let thaw = Order::Thaw { epoch: frozen_epoch + 1 };
        !has_ended || self.hosted.order(thaw).await.is_ok_and(|changed| changed)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let progress = &self.node.regions.replication_progress;
        let open = self.node.hosting.partition(self.hosted.spec.partition);
        // The replica may have been opened again meanwhile.
        if open.is_none_or(|open| Arc::ptr_eq(&open, &self.hosted)) {
            progress.forget(self.hosted.spec.partition);
        }
    }
}

#[async_trait]
impl LeaderTask for Source {
    fn name(&self) -> &'static str {
        "replication"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        if term != self.term {
            self.feeds.clear();
            self.relays.clear();
            self.closer = None;
            self.term = term;
            self.hosted.rpo_gate.end_term();
            let (partition, progress) =
                (self.hosted.spec.partition, &self.node.regions.replication_progress);
            progress.forget(partition);
            if let Some(term) = term {
                progress.begin(partition, term);
            }
        }
        if term.is_none() {
            return Ok(None);
        }
        let needs_confirmation = self.adjust_rpo_gate();
        if !self.follow_deliveries().await || !self.follow_generations().await {
            return Ok(Some(RETRY_INTERVAL));
        }
        self.adjust();
        if self.hosted.replica.marks().seal.is_none() && !self.follow_status().await {
            return Ok(Some(RETRY_INTERVAL));
        }
        if needs_confirmation {
            let is_confirmed = self.node.confirm_global().await;
            return Ok(Some(if is_confirmed { Duration::ZERO } else { CONFIRM_INTERVAL }));
        }
        // It takes its time, which a region that drains does not have.
        self.cleaner.clean().await;
        let next = self.store_acknowledgements().await;
        Ok(next.or(self.cleaner.is_needed().then_some(IDLE_INTERVAL)))
    }
}

/// Closes versions of a partition that takes no writes; those that it takes close themselves.
async fn close(
    clock: Arc<dyn Clock>,
    hosted: Arc<HostedPartition>,
    told: watch::Sender<Option<ClosedTimestamp>>,
) {
    let mut own = None;
    let mut busy_at = rt::now();
    // With an RPO limit, writes wait until the first timestamp is acknowledged.
    let mut is_awaited = hosted.rpo_gate.version_limit().is_some();
    loop {
        let interval =
            if busy_at.elapsed() < IDLE_AFTER { CLOSE_INTERVAL } else { CLOSE_INTERVAL_IDLE };
        if !std::mem::take(&mut is_awaited) {
            rt::sleep(interval - Duration::from_millis(clock.now_ms() % CLOSE_ALIGNMENT_MS)).await;
        }
        hosted.sleep_state.awake().await;
        let Ok(closed) = hosted.close().await else { continue };
        if own.replace(closed.position) != Some(closed.position) {
            busy_at = rt::now();
        }
        told.send_replace(Some(closed));
    }
}
