//! Garbage collection of what no region needs any more: change records, tombstones, and the readers
//! of regions that have left the table.
//!
//! # Invariants
//!
//! - A reader is dropped only based on a global state that was confirmed as current.
//! - Each round is bounded.

use crate::context::Replication;
use crate::regions::has_generations;
use meridian_base::{Hlc, JobToken, Position, Received, TableId, Version, is_ahead_of_clock};
use meridian_control::feature_level::Feature;
use meridian_control::region::STREAM_KEPT_MS;
use meridian_geo::{ReceivedTimestamps, TombstoneRule};
use meridian_model::KeyRange;
use meridian_partition::logs::findings;
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a round may take, of each kind of work: at any rate of writes it has to keep up with them.
const ROUND: Duration = Duration::from_secs(1);
/// Maximum tombstones examined in one pass.
const TOMBSTONES_MAX: usize = 512;

/// Cleans one partition.
pub struct Cleaner {
    node: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    next: rt::Instant,
    /// The last tombstone examined.
    after: Option<Vec<u8>>,
    /// Whether there may be tombstones.
    has_tombstones: bool,
}

impl Cleaner {
    /// A cleaner of a partition.
    pub fn new(node: Arc<Replication>, hosted: Arc<HostedPartition>) -> Self {
        Cleaner { node, hosted, next: rt::now() + INTERVAL, after: None, has_tombstones: true }
    }

    /// Has the next round begin at once.
    pub fn schedule_now(&mut self) {
        self.next = rt::now();
    }

    /// Whether there will be something to clean without a change of the region's or the cluster's state.
    pub fn is_needed(&self) -> bool {
        let (header, marks) = self.hosted.replica.state();
        self.has_tombstones || marks.is_followed() || header.trimmed < header.position
    }

    /// Does a round, if it is time for one. Only the leader succeeds.
    pub async fn clean(&mut self) {
        if rt::now() < self.next {
            return;
        }
        self.next = rt::now() + INTERVAL;
        let (header, marks) = self.hosted.replica.state();
        // The batches of a removed replica must be fenced before the tombstones that supersede them can go.
        let is_current =
            has_generations(&self.node.control.global_state(), self.hosted.spec.table, &marks);
        if is_current {
            self.drop_consumers(&marks).await;
        }
        self.trim(marks.slowest().unwrap_or(header.position), rt::now() + ROUND).await;
        let (until, mut confirmed) = (rt::now() + ROUND, None);
        loop {
            match self.drop_tombstones(&marks, &mut confirmed).await {
                Ok(more) if more && rt::now() < until => {}
                Ok(_) => return,
                Err(error) => {
                    let table = self.node.table_name(self.hosted.spec.table);
                    tracing::warn!(table, partition = %self.hosted.spec.partition, %error, "tombstones stay");
                    return;
                }
            }
        }
    }

    /// Removes change records that every reader has read, `until` it is time to end; each order removes some
    /// thousands.
    pub async fn trim(&self, read: Position, until: rt::Instant) {
        let mut trimmed = self.hosted.replica.header().trimmed;
        while trimmed < read && rt::now() < until {
            if self.hosted.order(Order::Trim(read)).await.is_err() {
                return;
            }
            let now = self.hosted.replica.header().trimmed;
            if now == trimmed {
                return;
            }
            trimmed = now;
        }
    }

    async fn drop_consumers(&self, marks: &Marks) {
        let wanted = || -> BTreeSet<u16> {
            let targets = self.node.regions.targets(self.hosted.spec.table);
            targets.into_iter().map(|target| target.number).collect()
        };
        let of = |reader: &Consumer| match reader {
            Consumer::Region(number) | Consumer::Copy(number) => Some(*number),
            Consumer::Stream
            | Consumer::Index(_)
            | Consumer::Archive
            | Consumer::Backup
            | Consumer::Foreign(..) => None,
        };
        // A region that is on its way out is sent nothing more, and is still heard.
        let heard = || -> BTreeSet<u16> {
            self.node.regions.members(self.hosted.spec.table).into_iter().collect()
        };
        let read: BTreeSet<u16> = marks.cursors.keys().filter_map(of).collect();
        let told: BTreeSet<u16> = marks.received.keys().map(|(region, _)| region.number).collect();
        // A region that has left the table cannot end its job any more.
        let abandoned = || {
            let (spec, global) = (&self.hosted.spec, self.node.control.global_state());
            let has_replica = |number: u16| {
                let strong = || {
                    global.strong_tables().map(|(_, it, _)| it).find(|it| it.table == spec.table)
                };
                let known = global
                    .table_by_id(spec.table)
                    .or_else(strong)
                    .zip(global.region_numbered(number));
                number == spec.region.number
                    || known.is_some_and(|(table, (name, _))| table.replicas.contains_key(name))
            };
            let fences =
                marks.job_fences.iter().map(|(&region, &number)| JobToken { region, number });
            Vec::from_iter(
                fences.filter(|it| it.needs_tombstones() && !has_replica(it.region.number)),
            )
        };
        if read.is_subset(&wanted())
            && told.is_subset(&heard())
            && (marks.job_fences.is_empty() || abandoned().is_empty())
        {
            return;
        }
        if !self.node.confirm_global().await {
            return;
        }
        for fence in abandoned() {
            let _ = self.hosted.order(Order::FenceJobs(fence.next())).await;
        }
        for number in read.difference(&wanted()).copied() {
            for reader in [Consumer::Copy(number), Consumer::Region(number)] {
                let _ = self.hosted.order(Order::DropConsumer(reader)).await;
            }
        }
        for number in told.difference(&heard()).copied() {
            let _ = self.hosted.order(Order::ForgetRegion(number)).await;
        }
    }

    /// Examines the next tombstones. Returns true if some were dropped and there may be more. `confirmed` keeps
    /// the rule of a round, so that the global state is confirmed only once.
    async fn drop_tombstones(
        &mut self,
        marks: &Marks,
        confirmed: &mut Option<TombstoneRule>,
    ) -> Result<bool, String> {
        let spec = &self.hosted.spec;
        let view = self.hosted.engine.view().map_err(|e| e.to_string())?;
        if !self.hosted.replica.owns_items() {
            self.has_tombstones = false;
            return Ok(false);
        }
        let after = self.after.take();
        let found = findings::tombstones(view.as_ref(), spec, after.as_deref(), TOMBSTONES_MAX);
        let found = found.map_err(|e| e.to_string())?;
        drop(view);
        self.has_tombstones = !found.is_empty() || after.is_some();
        if found.len() == TOMBSTONES_MAX {
            self.after = found.last().map(|(key, _)| key.clone());
        }
        let others = self.node.regions.members(spec.table);
        if others.is_empty() && marks.is_global() {
            // The cluster's state is not known yet, or the readers are still to be dropped.
            return Ok(false);
        }
        if self.node.expects_old_changes(self.hosted.spec.table)
            || !has_generations(&self.node.control.global_state(), spec.table, marks)
        {
            return Ok(false);
        }
        let heard = self.node.regions.received_of(spec.table);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let range = (spec.range.start.as_slice(), spec.range.end.as_deref());
        let stable = self.node.stable(spec);
        let rule = TombstoneRule::new(spec.region.number, stable, &others, &received, range);
        let rule = confirmed.unwrap_or(rule);
        let undelivered = self
            .node
            .control
            .global_state()
            .undelivered_after_ms(spec.table, self.node.regions.own());
        let expired_ms = self.node.options.clock.now_ms().saturating_sub(STREAM_KEPT_MS);
        let is_delivered =
            |version: Version| undelivered.is_none_or(|ms| version.hlc.ms() <= ms.max(expired_ms));
        // These marks are newer than the tombstones. Another region may be lost before it ends its job.
        let jobs = Vec::from_iter(self.hosted.replica.marks().jobs_with_tombstones());
        let is_needed_by_job = |version: Version| {
            jobs.contains(&spec.region) || !jobs.is_empty() && version.hlc.ms() > expired_ms
        };
        let may_go = |version| {
            rule.may_go(version) && is_delivered(version) && !is_needed_by_job(version)
                || rt::is_planted(rt::Planted::EarlyTombstoneDrop)
        };
        let going: Vec<(Vec<u8>, Version)> = found
            .into_iter()
            .filter(|(_, stone)| may_go(stone.version))
            .map(|(key, stone)| (key, stone.version))
            .collect();
        if going.is_empty() || confirmed.is_none() && !self.excludes_old_changes().await {
            return Ok(false);
        }
        if confirmed.is_none() {
            // The evaluator recognizes a resent change only if its origin has a stored announcement.
            let is_news = |one: &Received| {
                others.contains(&one.region.number)
                    && spec
                        .range
                        .overlaps(&KeyRange { start: one.start.clone(), end: one.end.clone() })
                    && !marks.received.contains_key(&(one.region, one.partition))
            };
            for one in heard.iter().filter(|one| is_news(one)) {
                if self.hosted.order(Order::Received(one.clone())).await.is_err() {
                    return Ok(false);
                }
            }
        }
        *confirmed = Some(rule);
        let stores_limits = self.node.feature_level().allows(Feature::ResendLimits);
        let order = Order::DropTombstones { stones: going, stores_limits };
        let dropped = self.hosted.order(order).await.is_ok();
        Ok(dropped && self.after.is_some())
    }

    /// Whether no relay or backfill has begun, which another region may learn of first. Every region has the deletes
    /// that the rule allows to drop, so one that begins later sends nothing older.
    async fn excludes_old_changes(&self) -> bool {
        self.node.regions.members(self.hosted.spec.table).is_empty()
            || self.node.confirm_global().await
                && !self.node.expects_old_changes(self.hosted.spec.table)
    }
}

impl Replication {
    /// The timestamp up to which a partition has the writes of all [writers](crate::regions::Regions::writers), if it is known.
    pub fn received_upto(&self, spec: &PartitionSpec, marks: &Marks) -> Option<Hlc> {
        if self.regions.members(spec.table).is_empty() && marks.is_global() {
            // The global state is not loaded yet, or the consumers are still to be dropped.
            return None;
        }
        let heard = self.regions.received_of(spec.table);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let (start, end) = (spec.range.start.as_slice(), spec.range.end.as_deref());
        let now_ms = self.options.clock.now_ms();
        self.regions.writers(spec.table).into_iter().try_fold(Hlc(u64::MAX), |upto, writer| {
            let closed = received.closed(writer, start, end)?;
            // The writer's current writes have later versions, and are parked.
            if is_ahead_of_clock(closed.ms(), now_ms) {
                return None;
            }
            Some(upto.min(closed))
        })
    }

    /// A time up to which the change log of a partition has the writes of all regions, if this node leads or publishes it.
    pub fn complete_upto_ms(&self, spec: &PartitionSpec, marks: &Marks) -> Option<u64> {
        let own = match self.hosting.partition(spec.partition) {
            Some(_) => {
                let progress = self.regions.replication_progress.progress_of(spec.partition);
                progress.values().map(|progress| progress.closed).max()?
            }
            None => {
                let round = self.liveness_round.borrow();
                round.has(spec.partition).then(|| Hlc::from_ms(round.closed_ms))?
            }
        };
        let (members, heard) =
            (self.regions.members(spec.table), self.regions.received_of(spec.table));
        if members.is_empty() || self.expects_old_changes(spec.table) {
            return None;
        }
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let (start, end) = (spec.range.start.as_slice(), spec.range.end.as_deref());
        let upto = members
            .into_iter()
            .try_fold(own, |upto, it| Some(upto.min(received.closed(it, start, end)?)))?;
        // Later versions of the same millisecond are not closed.
        upto.ms().checked_sub(1)
    }

    /// Whether changes below the announced timestamps can arrive: from a relay, or from a backfill, during which an
    /// announcement may have been meant for a former replica in this region.
    fn expects_old_changes(&self, table: TableId) -> bool {
        self.regions.may_be_relayed(table) || self.regions.is_backfilling(table)
    }

    /// The version up to which every replica region has everything of a partition that sends from
    /// here, and below which none is sent anything again.
    pub fn stable(&self, spec: &PartitionSpec) -> Hlc {
        if self.regions.can_relay(spec.table) && !self.regions.lost(spec.table).is_empty() {
            // This region relays old changes for as long as it has their origin as Lost, even after a failback.
            return Hlc(0);
        }
        let progress = self.regions.replication_progress.progress_of(spec.partition);
        let targets = self.regions.targets(spec.table);
        let reached = |number: u16| progress.get(&number).map_or(Hlc(0), |p| p.saved_closed);
        targets.iter().map(|target| reached(target.number)).min().unwrap_or(Hlc(u64::MAX))
    }
}
