//! The replication work of a partition's leader: its replicators, its closed timestamps and its freeze.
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
use crate::regions::{FreezeChange, Target, predates_table_move, required_freeze_change};
use crate::replicator::Replicator;
use crate::replicator::closing::ClosedTimestamps;
use async_trait::async_trait;
use meridian_base::Hlc;
use meridian_control::global::RegionStatus;
use meridian_control::table::ReplicaStatus;
use meridian_partition::{Consumer, Generations};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::partitions::rpo_gate;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a failed internal request is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between attempts to confirm the global state.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// The polling interval while idle. Consumers that are to be dropped wait for the next poll.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The leader task that replicates one partition to the other regions.
pub struct Source {
    replication: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    /// The term in which the replicators were started.
    term: Option<u64>,
    replicators: BTreeMap<u16, Task>,
    /// The relays, by the numbers of the lost region and of the target region.
    relays: BTreeMap<(u16, u16), Task>,
    closed: Arc<ClosedTimestamps>,
    closer: Option<Task>,
    cleaner: housekeeping::Cleaner,
    /// When the acknowledgements of the RPO gate may next be stored.
    store_at: rt::Instant,
}

impl Source {
    pub fn new(replication: &Arc<Replication>, hosted: &Arc<HostedPartition>) -> Self {
        Source {
            cleaner: housekeeping::Cleaner::new(Arc::clone(replication), Arc::clone(hosted)),
            replication: Arc::clone(replication),
            hosted: Arc::clone(hosted),
            term: None,
            replicators: BTreeMap::new(),
            relays: BTreeMap::new(),
            closed: Arc::default(),
            closer: None,
            store_at: rt::now(),
        }
    }

    /// Tells the RPO gate whose acknowledgements count. Returns true if the table's limit would be waived once the
    /// global state is confirmed.
    fn update_rpo_gate(&self) -> bool {
        let state = self.replication.node.control.region_state();
        let Some(table) = state.table_by_id(self.hosted.spec.table) else { return false };
        let Some(cataloged) = &table.global else { return false };
        let (peers, is_withheld) = self.replication.regions.rpo_peers(table.id, cataloged);
        self.hosted.rpo_gate.set_peers(peers);
        for (region, closed) in &self.hosted.replica.marks().acknowledged {
            self.hosted.rpo_gate.acknowledge(*region, *closed);
        }
        if cataloged.rpo_limit.is_some() {
            // Prometheus detects an increase only in a series that it has read before.
            rpo_gate::refusal_counter(&table.name).increment(0);
        }
        is_withheld && cataloged.rpo_limit.is_some()
    }

    /// Stores the acknowledgements of the RPO gate if that is due. Returns the time until the next check.
    async fn store_acknowledgements(&mut self) -> Option<Duration> {
        let interval = rpo_gate::store_interval(self.hosted.settings.borrow().rpo_limit?);
        let marks = self.hosted.replica.marks();
        if marks.seal.is_some() {
            return None;
        }
        if rt::now() >= self.store_at && !self.hosted.sleep_state.is_falling_asleep() {
            for (region, closed) in self.hosted.rpo_gate.acknowledged() {
                if marks.acknowledged.get(&region) < Some(&closed) {
                    self.store_at = rt::now() + interval;
                    // The next round repeats a request that failed.
                    let _ = self
                        .hosted
                        .execute_internal(InternalRequest::Acknowledge(region, closed))
                        .await;
                }
            }
        }
        Some(interval.min(IDLE_INTERVAL))
    }

    /// Keeps deletes for the consumers of other regions, also after the table has lost its other replicas. Returns false
    /// if that must be retried.
    async fn follow_deliveries(&self) -> bool {
        let marks = self.hosted.replica.marks();
        let keeps = self.replication.undelivered_after_ms(self.hosted.spec.table).is_some();
        if keeps == marks.keeps_tombstones || marks.seal.is_some() {
            return true;
        }
        if !keeps && self.may_gain_consumers(marks.generations.revision).await {
            return true;
        }
        self.hosted.execute_internal(InternalRequest::KeepTombstones(keeps)).await.is_ok()
    }

    /// Whether the table may need its tombstones for consumers that this node does not attribute to it yet. `revision`
    /// is the latest revision of the global state that the partition has followed.
    async fn may_gain_consumers(&self, revision: u64) -> bool {
        let global = self.replication.node.control.global_state();
        if global.revision() < revision {
            return true;
        }
        // A swap makes a regional table keep its tombstones before the catalog shows that swap.
        let is_regional = global.table_by_id(self.hosted.spec.table).is_none();
        is_regional
            && (self.has_swappable_consumers()
                || !self.replication.confirm_global().await
                || self.has_swappable_consumers())
    }

    /// Whether a regional table of this region has consumers in other regions, which a swap can pass to another table.
    fn has_swappable_consumers(&self) -> bool {
        let global = self.replication.node.control.global_state();
        let state = self.replication.node.control.region_state();
        global.deliveries().any(|(table, it)| {
            it.version_ms.is_some()
                && it.region != state.name()
                && global.table_by_id(table).is_none()
                && state.table_by_id(table).is_some()
        })
    }

    /// Copies the generations of the table's replicas from the catalog, which, unlike the global state, is known to
    /// concern this partition. Returns false if that must be retried.
    async fn follow_generations(&mut self) -> bool {
        let state = self.replication.node.control.region_state();
        let spec = &self.hosted.spec;
        let table =
            state.partitions().get(&spec.partition).and_then(|it| state.table_by_id(it.table));
        let Some(table) = table else { return true };
        let marks = self.hosted.replica.marks();
        let of = table.global.as_ref().map(|it| it.generations.clone()).unwrap_or_default();
        let known = &marks.generations;
        let next = Generations { revision: table.sharing.revision, of };
        let has_unfenced = known.revision == 0 && marks.is_global()
            || table.write_region().is_some_and(|it| it.epoch > known.revision);
        if next.revision <= known.revision || next.of == known.of && !has_unfenced {
            return true;
        }
        let is_unchanged = |region: &u16| {
            [*region, spec.region.number].iter().all(|it| known.get(*it) == next.get(*it))
        };
        let progress = &self.replication.regions.replication_progress;
        self.replicators.retain(|region, _| is_unchanged(region));
        self.relays.retain(|(_, region), _| is_unchanged(region));
        progress.retain_relays(spec.partition, |(_, region)| is_unchanged(region));
        let replaced =
            progress.progress_of(spec.partition).into_keys().filter(|it| !is_unchanged(it));
        replaced.for_each(|region| progress.forget_region(spec.partition, region));
        self.hosted.execute_internal(InternalRequest::Generations(next)).await.is_ok()
    }

    /// Starts and stops replicators and relays to match the table's replicas.
    fn update_replicators(&mut self) {
        let mut targets = self.replication.regions.targets(self.hosted.spec.table);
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
        let removed: Vec<u16> =
            self.replicators.keys().copied().filter(|one| !is_wanted(one)).collect();
        for region in removed {
            self.replicators.remove(&region);
            self.replication
                .regions
                .replication_progress
                .forget_region(self.hosted.spec.partition, region);
            // A region that is added again needs a backfill, so its old cursor must be dropped first.
            self.cleaner.schedule_now();
        }
        self.update_relays(if is_sealed { &[] } else { &targets });
        for target in targets {
            if !self.replicators.contains_key(&target.number) {
                self.replicators.insert(target.number, self.start_replicator(target));
            }
        }
        match (&self.closer, self.replicators.is_empty() || is_sealed) {
            (None, false) => {
                let clock = Arc::clone(&self.replication.node.options.clock);
                let closing = Arc::clone(&self.closed).run(clock, Arc::clone(&self.hosted));
                self.closer = Some(Task::start(closing));
            }
            (Some(_), true) => self.closer = None,
            (None, true) | (Some(_), false) => {}
        }
    }

    /// Starts and stops relays. No relay targets a Lost region, which receives what it has missed when it returns.
    fn update_relays(&mut self, targets: &[Target]) {
        let lost = self.replication.regions.lost_regions(self.hosted.spec.table);
        let surviving =
            |target: &&Target| !target.own_writes_only && !lost.contains(&target.number);
        let surviving: Vec<&Target> = targets.iter().filter(surviving).collect();
        let is_wanted = |(from, to): &(u16, u16)| {
            lost.contains(from) && surviving.iter().any(|target| target.number == *to)
        };
        self.relays.retain(|relay, _| is_wanted(relay));
        let progress = &self.replication.regions.replication_progress;
        progress.retain_relays(self.hosted.spec.partition, is_wanted);
        for (lost, target) in
            lost.iter().flat_map(|lost| surviving.iter().map(move |to| (*lost, *to)))
        {
            if !self.relays.contains_key(&(lost, target.number)) {
                let relay = Relay { replicator: self.replicator(target.clone()), lost };
                self.relays.insert((lost, target.number), Task::start(relay.run()));
            }
        }
    }

    fn start_replicator(&self, target: Target) -> Task {
        rt::planted!(RpoOpenAtStart, {
            let now = Hlc::from_ms(self.replication.node.options.clock.now_ms());
            self.hosted.rpo_gate.acknowledge(target.number, now);
        });
        Task::start(self.replicator(target).run())
    }

    fn replicator(&self, target: Target) -> Replicator {
        debug_assert!(self.term.is_some(), "a follower starts a replicator");
        debug_assert_ne!(
            target.name,
            self.replication.regions.own_name(),
            "a region replicates to itself"
        );
        Replicator {
            replication: Arc::clone(&self.replication),
            hosted: Arc::clone(&self.hosted),
            target,
            closed: Arc::clone(&self.closed),
            rounds: self.closed.watch_rounds(),
        }
    }

    /// Freezes or thaws the partition according to the region's status. Returns true if nothing is left to do.
    async fn follow_status(&self) -> bool {
        let global = self.replication.node.control.global_state();
        let Some(own) = global.regions().get(self.replication.regions.own_name()) else {
            return true;
        };
        let marks = self.hosted.replica.marks();
        let frozen = marks.freeze;
        if let Some(target) = self.replication.regions.successor(self.hosted.spec.table) {
            let freeze = InternalRequest::Freeze { epoch: own.epoch, target };
            return frozen.is_some_and(|frozen| frozen.epoch >= own.epoch)
                || self.hosted.execute_internal(freeze).await.is_ok_and(|changed| changed);
        }
        let order = match (&own.status, frozen) {
            (RegionStatus::Draining { target }, frozen) => {
                // A table without a complete replica there stays in service here.
                let table = global.table_by_id(self.hosted.spec.table);
                let moves =
                    table.is_some_and(|it| it.status_in(target) == Some(ReplicaStatus::Active));
                let Some(target) = global.regions().get(target) else { return true };
                let is_new = frozen.is_none_or(|freeze| freeze.epoch < own.epoch);
                (moves && is_new)
                    .then_some(InternalRequest::Freeze { epoch: own.epoch, target: target.id })
            }
            (RegionStatus::Active, Some(freeze)) if freeze.epoch == own.epoch => {
                return self.thaw_if_removal_ended(freeze.epoch).await;
            }
            // The proof of a move omits an Evacuated region, because it is frozen.
            (RegionStatus::Active, Some(_))
                if predates_table_move(&global, self.hosted.spec.table, &marks) =>
            {
                return false;
            }
            (RegionStatus::Active, Some(_)) => Some(InternalRequest::Thaw { epoch: own.epoch }),
            (RegionStatus::Evacuated, _) => match self.freeze_change() {
                Some(FreezeChange::Freeze(target)) => {
                    Some(InternalRequest::Freeze { epoch: own.epoch, target })
                }
                Some(FreezeChange::Thaw) => return self.thaw_if_kept().await,
                None => None,
            },
            (RegionStatus::Active, None) | (RegionStatus::Lost | RegionStatus::Recovering, _) => {
                None
            }
        };
        let Some(order) = order else { return true };
        // A freeze that waits for transactions changes nothing yet.
        self.hosted.execute_internal(order).await.is_ok_and(|changed| changed)
    }

    fn freeze_change(&self) -> Option<FreezeChange> {
        let global = self.replication.node.control.global_state();
        let marks = self.hosted.replica.marks();
        required_freeze_change(
            &global,
            self.replication.regions.own_name(),
            self.hosted.spec.table,
            &marks,
        )
    }

    /// Thaws the partition of a kept table, after confirming the global state. A stale state could precede the replica
    /// for which the partition was frozen.
    async fn thaw_if_kept(&self) -> bool {
        let Some(freeze) = self.hosted.replica.marks().freeze else { return true };
        if !self.replication.confirm_global().await {
            rt::sleep(CONFIRM_INTERVAL).await;
            return false;
        }
        let thaw = InternalRequest::Thaw { epoch: freeze.epoch + 1 };
        self.freeze_change() != Some(FreezeChange::Thaw)
            || self.hosted.execute_internal(thaw).await.is_ok_and(|changed| changed)
    }

    /// Only the removal of a replica freezes a partition in an epoch in which its region is Active. If this node does not
    /// know of that removal, either its state lags, or the other replicas were deleted and the table is regional again.
    async fn thaw_if_removal_ended(&self, frozen_epoch: u64) -> bool {
        if !self.replication.confirm_global().await {
            rt::sleep(CONFIRM_INTERVAL).await;
            return false;
        }
        let global = self.replication.node.control.global_state();
        let own = self.replication.regions.own_name();
        let status = global.table_by_id(self.hosted.spec.table).and_then(|it| it.status_in(own));
        let has_ended = status != Some(ReplicaStatus::Deleting)
            && global.regions().get(own).is_some_and(|region| region.epoch == frozen_epoch);
        let thaw = InternalRequest::Thaw { epoch: frozen_epoch + 1 };
        !has_ended || self.hosted.execute_internal(thaw).await.is_ok_and(|changed| changed)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let progress = &self.replication.regions.replication_progress;
        let open = self.replication.node.hosting.partition(self.hosted.spec.partition);
        // The replica may have been opened again meanwhile.
        if open.is_none_or(|open| Arc::ptr_eq(&open, &self.hosted)) {
            progress.forget(self.hosted.spec.partition);
        }
    }
}

#[async_trait]
impl LeaderTask for Source {
    /// The fences of the write region come from the catalog, and must not wait.
    fn needs_global_state(&self) -> bool {
        false
    }

    fn name(&self) -> &'static str {
        "replication"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        if term != self.term {
            self.replicators.clear();
            self.relays.clear();
            self.closer = None;
            self.term = term;
            self.hosted.rpo_gate.end_term();
            let partition = self.hosted.spec.partition;
            let progress = &self.replication.regions.replication_progress;
            progress.forget(partition);
            if let Some(term) = term {
                progress.begin(partition, term);
            }
        }
        if term.is_none() {
            return Ok(None);
        }
        let needs_confirmation = self.update_rpo_gate();
        if !self.follow_deliveries().await || !self.follow_generations().await {
            return Ok(Some(RETRY_INTERVAL));
        }
        self.update_replicators();
        if self.hosted.replica.marks().seal.is_none() && !self.follow_status().await {
            return Ok(Some(RETRY_INTERVAL));
        }
        if needs_confirmation {
            let is_confirmed = self.replication.confirm_global().await;
            return Ok(Some(if is_confirmed { Duration::ZERO } else { CONFIRM_INTERVAL }));
        }
        // Cleaning is slow, so it comes last and does not delay the freeze of a draining region.
        self.cleaner.clean().await;
        let next = self.store_acknowledgements().await;
        Ok(next.or(self.cleaner.is_needed().then_some(IDLE_INTERVAL)))
    }
}
