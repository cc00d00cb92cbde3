//! Removes the change records and tombstones that no region needs any more, and the consumers of regions that have left
//! the table.
//!
//! # Invariants
//!
//! - A consumer is dropped only on the basis of a global state that was confirmed as current.
//! - Each round is bounded.

use crate::context::Replication;
use crate::regions::has_generations;
use meridian_base::{Announcement, Hlc, JobToken, Position, TableId, Version, is_ahead_of_clock};
use meridian_control::region::STREAM_KEPT_MS;
use meridian_geo::{ReceivedTimestamps, TombstoneRule};
use meridian_model::KeyRange;
use meridian_partition::PartitionError;
use meridian_partition::logs::findings;
use meridian_partition::{Consumer, Marks, PartitionSpec};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// The time limit for each kind of work in a round. A limit on the count could fall behind a high write rate.
const ROUND_DURATION_MAX: Duration = Duration::from_secs(1);
/// A trim of up to this many change records waits for the partition's next entry.
const NOTE_RECORDS_MAX: u64 = 1024;
/// Maximum tombstones examined in one pass.
const TOMBSTONES_MAX: usize = 512;

/// Cleans one partition.
pub struct Cleaner {
    replication: Arc<Replication>,
    hosted: Arc<HostedPartition>,
    next: rt::Instant,
    /// The last tombstone examined.
    after: Option<Vec<u8>>,
    /// Whether there may be tombstones.
    has_tombstones: bool,
}

impl Cleaner {
    pub fn new(replication: Arc<Replication>, hosted: Arc<HostedPartition>) -> Self {
        Cleaner {
            replication,
            hosted,
            next: rt::now() + INTERVAL,
            after: None,
            has_tombstones: true,
        }
    }

    /// Makes the next round due immediately.
    pub fn schedule_now(&mut self) {
        self.next = rt::now();
    }

    /// Whether a later round will have work even if the region's and the cluster's states do not change.
    pub fn is_needed(&self) -> bool {
        let (header, marks) = self.hosted.replica.state();
        self.has_tombstones || marks.is_followed() || header.trimmed < header.position
    }

    /// Runs a round if one is due. Only the leader succeeds.
    pub async fn clean(&mut self) {
        if rt::now() < self.next {
            return;
        }
        self.next = rt::now() + INTERVAL;
        let (header, marks) = self.hosted.replica.state();
        // The batches of a removed replica must be fenced before the tombstones that supersede them are dropped.
        let is_current = has_generations(
            &self.replication.node.control.global_state(),
            self.hosted.spec.table,
            &marks,
        );
        if is_current {
            self.drop_consumers(&marks).await;
        }
        let read = marks.slowest_cursor().unwrap_or(header.position);
        if (1..=NOTE_RECORDS_MAX).contains(&read.0.saturating_sub(header.trimmed.0)) {
            // The next round repeats a note that was lost.
            let _ = self.hosted.submit_note(InternalRequest::Trim(read)).await;
        } else {
            self.trim(read, rt::now() + ROUND_DURATION_MAX).await;
        }
        let until = rt::now() + ROUND_DURATION_MAX;
        let mut confirmed = None;
        loop {
            match self.drop_tombstones(&marks, &mut confirmed).await {
                Ok(more) if more && rt::now() < until => {}
                Ok(_) => return,
                Err(error) => {
                    let table = self.replication.node.table_name(self.hosted.spec.table);
                    tracing::warn!(table, partition = %self.hosted.spec.partition, %error, "tombstones stay");
                    return;
                }
            }
        }
    }

    /// Trims the change log up to `read`, which every consumer has passed, and stops at `until`. Each internal request
    /// removes a few thousand records.
    pub async fn trim(&self, read: Position, until: rt::Instant) {
        let mut trimmed = self.hosted.replica.header().trimmed;
        while trimmed < read && rt::now() < until {
            if self.hosted.execute_internal(InternalRequest::Trim(read)).await.is_err() {
                return;
            }
            let after = self.hosted.replica.header().trimmed;
            debug_assert!(
                after >= trimmed,
                "the trimmed position of the change log moved backwards"
            );
            if after == trimmed {
                return;
            }
            trimmed = after;
        }
    }

    async fn drop_consumers(&self, marks: &Marks) {
        let wanted = || -> BTreeSet<u16> {
            let targets = self.replication.regions.targets(self.hosted.spec.table);
            targets.into_iter().map(|target| target.number).collect()
        };
        let of = |consumer: &Consumer| match consumer {
            Consumer::Region(number) | Consumer::Copy(number) => Some(*number),
            Consumer::Stream
            | Consumer::Index(_)
            | Consumer::Archive
            | Consumer::Backup
            | Consumer::Foreign(..) => None,
        };
        // A region whose replica is being removed receives no more changes, but still sends its own.
        let heard = || -> BTreeSet<u16> {
            self.replication.regions.members(self.hosted.spec.table).into_iter().collect()
        };
        let read: BTreeSet<u16> = marks.cursors.keys().filter_map(of).collect();
        let announced: BTreeSet<u16> =
            marks.received.keys().map(|(region, _)| region.number).collect();
        // A region that has left the table cannot end its job any more.
        let abandoned = || {
            let spec = &self.hosted.spec;
            let global = self.replication.node.control.global_state();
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
            && announced.is_subset(&heard())
            && (marks.job_fences.is_empty() || abandoned().is_empty())
        {
            return;
        }
        if !self.replication.confirm_global().await {
            return;
        }
        for fence in abandoned() {
            let _ = self.hosted.execute_internal(InternalRequest::FenceJobs(fence.next())).await;
        }
        for number in read.difference(&wanted()).copied() {
            for consumer in [Consumer::Copy(number), Consumer::Region(number)] {
                let _ = self.hosted.execute_internal(InternalRequest::DropConsumer(consumer)).await;
            }
        }
        for number in announced.difference(&heard()).copied() {
            let _ = self.hosted.execute_internal(InternalRequest::ForgetRegion(number)).await;
        }
    }

    /// Examines the next tombstones. Returns true if some were dropped and there may be more. `confirmed` caches the
    /// rule for one round, so that the global state is confirmed only once.
    async fn drop_tombstones(
        &mut self,
        marks: &Marks,
        confirmed: &mut Option<TombstoneRule>,
    ) -> Result<bool, PartitionError> {
        let spec = &self.hosted.spec;
        let view = self.hosted.engine.view()?;
        if !self.hosted.replica.owns_items() {
            self.has_tombstones = false;
            return Ok(false);
        }
        let after = self.after.take();
        let found = findings::tombstones(view.as_ref(), spec, after.as_deref(), TOMBSTONES_MAX)?;
        drop(view);
        self.has_tombstones = !found.is_empty() || after.is_some();
        if found.len() == TOMBSTONES_MAX {
            self.after = found.last().map(|(key, _)| key.clone());
        }
        let others = self.replication.regions.members(spec.table);
        if others.is_empty() && marks.is_global() {
            // The global state is not loaded yet, or the consumers are still to be dropped.
            return Ok(false);
        }
        if self.replication.expects_old_changes(self.hosted.spec.table)
            || !has_generations(&self.replication.node.control.global_state(), spec.table, marks)
        {
            return Ok(false);
        }
        let heard = self.replication.unstored_announcements(spec);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let start = spec.range.start.as_slice();
        let end = spec.range.end.as_deref();
        let stable = self.replication.stable_timestamp(spec);
        let rule = TombstoneRule::new(spec.region.number, stable, &others, &received, start, end);
        let rule = confirmed.unwrap_or(rule);
        // This node may not know yet of the swap for which the partition keeps its tombstones.
        let before_swap = self.hosted.replica.marks().keeps_tombstones.then_some(0);
        let undelivered = self.replication.undelivered_after_ms(spec.table).or(before_swap);
        let expired_ms =
            self.replication.node.options.clock.now_ms().saturating_sub(STREAM_KEPT_MS);
        let is_delivered =
            |version: Version| undelivered.is_none_or(|ms| version.hlc.ms() <= ms.max(expired_ms));
        // These marks were read after the tombstones. Another region may be lost before it ends its job.
        let jobs = Vec::from_iter(self.hosted.replica.marks().jobs_with_tombstones());
        let is_needed_by_job = |version: Version| {
            jobs.contains(&spec.region) || !jobs.is_empty() && version.hlc.ms() > expired_ms
        };
        let may_drop = |version| {
            rt::planted!(EarlyTombstoneDrop, return true);
            rule.may_drop(version) && is_delivered(version) && !is_needed_by_job(version)
        };
        let droppable: Vec<(Vec<u8>, Version)> = found
            .into_iter()
            .filter(|(_, tombstone)| may_drop(tombstone.version))
            .map(|(key, tombstone)| (key, tombstone.version))
            .collect();
        if droppable.is_empty() || confirmed.is_none() && !self.confirm_no_relay_or_backfill().await
        {
            return Ok(false);
        }
        if confirmed.is_none() {
            // The evaluator recognizes a resent change only if its origin has a stored announcement.
            let is_unstored = |one: &Announcement| {
                others.contains(&one.region.number)
                    && spec
                        .range
                        .overlaps(&KeyRange { start: one.start.clone(), end: one.end.clone() })
                    && !marks.received.contains_key(&(one.region, one.partition))
            };
            for one in heard.iter().filter(|one| is_unstored(one)) {
                if self
                    .hosted
                    .execute_internal(InternalRequest::Received(one.clone()))
                    .await
                    .is_err()
                {
                    return Ok(false);
                }
            }
        }
        *confirmed = Some(rule);
        let order = InternalRequest::DropTombstones { stones: droppable };
        let dropped = self.hosted.execute_internal(order).await.is_ok();
        Ok(dropped && self.after.is_some())
    }

    /// Confirms that no relay or backfill has begun, because another region may learn of one first. Every region has
    /// the deletes whose tombstones the rule allows to drop, so a later relay or backfill sends no older version.
    async fn confirm_no_relay_or_backfill(&self) -> bool {
        self.replication.regions.members(self.hosted.spec.table).is_empty()
            || self.replication.confirm_global().await
                && !self.replication.expects_old_changes(self.hosted.spec.table)
    }
}

impl Replication {
    /// The announcements that a partition's marks may lack: those that this node has received, and those that it holds
    /// as the leader.
    pub(crate) fn unstored_announcements(&self, spec: &PartitionSpec) -> Vec<Announcement> {
        let mut heard = self.regions.received_of(spec.table);
        if let Some(hosted) = self.node.hosting.partition(spec.partition) {
            heard.extend(hosted.pacing.announcements());
        }
        heard
    }

    /// Whether this node's global state is older than the catalog's copy of a table's record, as on a node that has just
    /// joined. It may then lack some or all of the table's regions.
    pub(crate) fn has_outdated_record(&self, table: TableId) -> bool {
        let state = self.node.control.region_state();
        let copy = state.table_by_id(table).and_then(|local| local.global.as_ref());
        let Some(copy) = copy.filter(|copy| copy.strong.is_none()) else { return false };
        let global = self.node.control.global_state();
        global.table_by_id(table).is_none_or(|record| record.version < copy.version)
    }

    /// The timestamp up to which a partition has the writes of all [writers](crate::regions::Regions::writers), if it is known.
    pub fn received_upto(&self, spec: &PartitionSpec, marks: &Marks) -> Option<Hlc> {
        if self.has_outdated_record(spec.table) {
            return None;
        }
        if self.regions.members(spec.table).is_empty() && marks.is_global() {
            // The global state is not loaded yet, or the consumers are still to be dropped.
            return None;
        }
        let heard = self.unstored_announcements(spec);
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let start = spec.range.start.as_slice();
        let end = spec.range.end.as_deref();
        let now_ms = self.node.options.clock.now_ms();
        self.regions.writers(spec.table).into_iter().try_fold(Hlc(u64::MAX), |upto, writer| {
            let closed = received.closed_timestamp(writer, start, end)?;
            // The writer's current writes have later versions, and are parked.
            if is_ahead_of_clock(closed.ms(), now_ms) {
                return None;
            }
            Some(upto.min(closed))
        })
    }

    /// A time up to which the change log of a partition has the writes of all regions, if this node leads or publishes it.
    pub fn complete_upto_ms(&self, spec: &PartitionSpec, marks: &Marks) -> Option<u64> {
        let own = match self.node.hosting.partition(spec.partition) {
            Some(_) => {
                let progress = self.regions.replication_progress.progress_of(spec.partition);
                progress.values().map(|progress| progress.closed).max()?
            }
            None => {
                let round = self.node.liveness_round.borrow();
                round.has(spec.partition).then(|| Hlc::from_ms(round.closed_ms))?
            }
        };
        let members = self.regions.members(spec.table);
        let heard = self.unstored_announcements(spec);
        if members.is_empty()
            || self.has_outdated_record(spec.table)
            || self.expects_old_changes(spec.table)
        {
            return None;
        }
        let received = ReceivedTimestamps::new(marks.received.values().chain(&heard));
        let start = spec.range.start.as_slice();
        let end = spec.range.end.as_deref();
        let upto = members
            .into_iter()
            .try_fold(own, |upto, it| Some(upto.min(received.closed_timestamp(it, start, end)?)))?;
        // Later versions of the same millisecond are not closed.
        upto.ms().checked_sub(1)
    }

    /// The time after which a table's deletes may be unknown to a consumer in another region. The progress in its
    /// predecessor counts from the swap on, because the table inherits it only later.
    pub(crate) fn undelivered_after_ms(&self, table: TableId) -> Option<u64> {
        let global = self.node.control.global_state();
        let own = self.regions.own_name();
        global.undelivered_after_ms(table, own).or_else(|| {
            let predecessor = self.node.control.region_state().table_by_id(table)?.predecessor?;
            let delivered_ms = global.undelivered_after_ms(predecessor.table, own)?;
            // A predecessor that has replicas again makes progress under its new name.
            global.table_by_id(predecessor.table).is_none().then_some(delivered_ms)
        })
    }

    /// Whether changes below the announced timestamps can arrive: from a relay, or from a backfill, during which an
    /// announcement may have been meant for a former replica in this region.
    fn expects_old_changes(&self, table: TableId) -> bool {
        self.regions.may_be_relayed(table) || self.regions.is_backfilling(table)
    }

    /// The timestamp up to which every replica region has the changes of a partition that this node leads. No change
    /// below it is ever resent.
    pub fn stable_timestamp(&self, spec: &PartitionSpec) -> Hlc {
        if self.regions.can_relay(spec.table) && !self.regions.lost_regions(spec.table).is_empty() {
            // This region relays old changes for as long as its state shows their origin as Lost, even after a
            // failback.
            return Hlc(0);
        }
        let progress = self.regions.replication_progress.progress_of(spec.partition);
        let targets = self.regions.targets(spec.table);
        let reached = |number: u16| progress.get(&number).map_or(Hlc(0), |p| p.saved_closed);
        targets.iter().map(|target| reached(target.number)).min().unwrap_or(Hlc(u64::MAX))
    }
}
