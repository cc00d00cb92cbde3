//! Advances the watermarks of the sleeping partitions that this node represents, and of the awake
//! ones that it leads. It writes them all in one object after each liveness round, a [bundle](crate::bundles).
//!
//! # Invariants
//!
//! - A sleeping partition is listed only after its own watermark has been read and found at the end of its
//!   change log. If the archive lacks that watermark or the table's description, the partition is
//!   woken.
//! - A watermark stays listed, even across restarts, until the partition's own watermark is newer,
//!   so the latest restorable time never moves backwards when a partition wakes.
//!
//! Tested by `cluster_tests/sleep/followed.rs` of `meridian-node`.

use crate::archive::Archive;
use crate::bundles::queue::SealedSegment;
use crate::objects::{ObjectError, Objects, log_damage, separate_damage, watermark_order};
use futures_util::future::try_join_all;
use meridian_archive::{ObjectName, SleepingWatermarks, Subject, TableMeta, Watermark};
use meridian_base::{PartitionId, TableId, boxed, is_ahead_of_clock};
use meridian_control::region::TableRecord;
use meridian_partition::Consumer;
use meridian_replica::sleep::closed_replicas::{LivenessRound, SleepingPartition};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Partitions that are compared with the archive at a time.
const CHECKS_MAX: usize = 256;
/// How long the list waits for the checks. A slower check takes effect in a later liveness round.
const CHECKS_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a watermark stays listed after it stops advancing: a reader may have fetched the partition's own watermark
/// just before that overtook the listed one.
const RETENTION_MS: u64 = 60_000;

/// Awake partitions close a commit time when a liveness round ends. The upload waits for them in steps of this length.
const BATCHING_DELAY: Duration = Duration::from_millis(100);
const BATCHING_STEPS_MAX: usize = 5;
/// Liveness rounds are a second apart, so an upload may be this early, in the round that is nearest to the end of the
/// upload interval.
const INTERVAL_TOLERANCE: Duration = Duration::from_millis(700);
/// The lists that preceded bundles are deleted after this many bundles have repeated their watermarks.
const BUNDLES_BEFORE_CLEANUP: u64 = 10;
/// A bundle of this size does not wait for the end of the upload interval.
const BUNDLE_BYTES: usize = 4 * 1024 * 1024;

/// Runs until it is dropped.
#[boxed]
pub async fn run(archive: Arc<Archive>) {
    let mut rounds = archive.node.liveness_round.subscribe();
    let mut watermark_list = None;
    let mut report = None;
    let mut expected = 0;
    while archive.is_configured() && rounds.changed().await.is_ok() {
        let round = Arc::clone(&rounds.borrow_and_update());
        for step in 0..BATCHING_STEPS_MAX {
            if expected > 0 && step == 0 || archive.uploads.partitions() < expected {
                rt::sleep(BATCHING_DELAY).await;
            }
        }
        expected = archive.uploads.partitions();
        if watermark_list.is_none()
            && (expected > 0 || archived_partitions(&round).next().is_some())
        {
            watermark_list = archive
                .objects_of(Subject::REGION)
                .map(|objects| WatermarkList::new(&archive, objects));
        }
        let Some(watermark_list) = &mut watermark_list else { continue };
        let report =
            report.get_or_insert_with(|| archive.node.tasks.begin("archive", "watermarks"));
        watermark_list.record_lags(&round);
        match watermark_list.advance_and_upload(&round).await {
            Ok(()) => report.record_success(true),
            Err(error) => {
                tracing::warn!(why = %error, "uploading the watermarks of this node failed and will be retried");
                metrics::counter!("meridian_archive_failures_total").increment(1);
                report.record_failure(error);
            }
        }
    }
}

fn archived_partitions(round: &LivenessRound) -> impl Iterator<Item = &Arc<SleepingPartition>> {
    round.partitions.iter().filter(|one| one.has(Consumer::Archive))
}

type Check = rt::JoinHandle<Result<Option<Watermark>, ObjectError>>;

/// Maintains this node's list of watermarks.
struct WatermarkList {
    archive: Arc<Archive>,
    objects: Arc<Objects>,
    listed: SleepingWatermarks,
    /// Whether `listed` has what an earlier process of this node stored.
    is_loaded: bool,
    /// The table record of each listed partition at the time of its comparison with the archive.
    checked: BTreeMap<PartitionId, Arc<TableRecord>>,
    checking: BTreeMap<PartitionId, (Arc<TableRecord>, Check)>,
    /// For each partition in the last liveness round: its stored time, or when it was first seen,
    /// in ms.
    stored_ms: BTreeMap<PartitionId, u64>,
    cleanup_at: rt::Instant,
    /// The segments that were taken from the queue and are not stored yet.
    segments: Vec<SealedSegment>,
    has_changed: bool,
    upload_at: rt::Instant,
    /// The sequence number of the last bundle.
    sequence: u64,
    /// Whether the store may have lists of this node from before it wrote bundles.
    has_old_lists: bool,
    bundles_stored: u64,
}

impl WatermarkList {
    fn new(archive: &Arc<Archive>, objects: Arc<Objects>) -> WatermarkList {
        WatermarkList {
            archive: Arc::clone(archive),
            objects,
            listed: SleepingWatermarks::default(),
            is_loaded: false,
            checked: BTreeMap::new(),
            checking: BTreeMap::new(),
            stored_ms: BTreeMap::new(),
            cleanup_at: rt::now() + archive.readback_interval(),
            segments: Vec::new(),
            has_changed: false,
            upload_at: rt::now(),
            sequence: 0,
            has_old_lists: false,
            bundles_stored: 0,
        }
    }

    /// The spare copy of the list, and the list.
    fn list_names(&self) -> [ObjectName; 2] {
        [true, false]
            .map(|is_spare| ObjectName::Sleeping { node: self.archive.node.id(), is_spare })
    }

    async fn load(&mut self) -> Result<(), ObjectError> {
        for name in self.list_names() {
            self.listed.0.extend(self.objects.sleeping_list(name).await?.0);
        }
        self.has_old_lists = !self.listed.0.is_empty();
        let bundles = self.objects.bundle_names(Some(self.archive.node.id())).await?;
        self.listed.0.extend(self.objects.newest_watermarks(&bundles).await?.0);
        if let Some((ObjectName::Bundle { sequence, .. }, _)) = bundles.last() {
            self.sequence = *sequence;
        }
        self.is_loaded = true;
        Ok(())
    }

    async fn advance_and_upload(&mut self, round: &LivenessRound) -> Result<(), ObjectError> {
        if !self.is_loaded {
            self.load().await?;
        }
        self.begin_checks(round);
        // An error of one table does not delay the others.
        let admitted = self.collect_checks().await;
        let mut moved = Vec::new();
        for one in archived_partitions(round) {
            if is_ahead_of_clock(one.newest.ms(), round.closed_ms) {
                // Its archiver must record that the clocks were set back.
                self.archive.node.hosting.request_wake(one.spec.partition, true);
            } else if let Some((_, mark)) = self.listed.0.get_mut(&one.spec.partition)
                && mark.position == one.position
            {
                mark.commit_ms = mark.commit_ms.max(round.closed_ms);
                moved.push((mark.partition, mark.commit_ms));
            }
        }
        // While uploads fail, the queue becomes overdue and accepts nothing more.
        let (offered, segments) = self.archive.uploads.take();
        self.segments.extend(segments);
        self.has_changed |= !moved.is_empty() || !offered.is_empty();
        for (id, (table, new)) in offered {
            let (_, mark) = self.listed.0.entry(id).or_insert((table, new));
            *mark = std::cmp::max_by_key(*mark, new, watermark_order);
        }
        let bytes: usize = self.segments.iter().map(|(_, sealed)| sealed.len()).sum();
        if self.has_changed && (rt::now() >= self.upload_at || bytes >= BUNDLE_BYTES) {
            self.put_bundle().await?;
            self.archive.uploads.record_uploaded();
            self.stored_ms.extend(moved);
            self.has_changed = false;
        }
        if rt::now() >= self.cleanup_at && !self.listed.0.is_empty() {
            self.cleanup_at = rt::now() + self.archive.readback_interval();
            self.objects.verify_and_repair_keys().await?.inspect(log_damage);
            if self.has_old_lists && self.bundles_stored >= BUNDLES_BEFORE_CLEANUP {
                self.has_old_lists = self.objects.delete(&self.list_names()).await.is_err();
            }
            self.remove_superseded(round).await?;
        }
        admitted
    }

    async fn put_bundle(&mut self) -> Result<(), ObjectError> {
        let began = rt::now();
        // A retry gets a new name, because the failed upload may still arrive.
        let now_ms = self.archive.node.options.clock.now_ms();
        self.sequence = (self.sequence.max(now_ms) | 1).saturating_add(1);
        let name = ObjectName::Bundle { node: self.archive.node.id(), sequence: self.sequence };
        let fingerprint =
            self.objects.put_bundle(name, self.listed.clone(), &self.segments).await?;
        if !self.segments.is_empty() {
            self.archive.uploads.verify_later(name, fingerprint);
        }
        let bytes = self.segments.drain(..).map(|(segment, _)| segment.bytes).sum();
        metrics::counter!("meridian_archive_bytes_total").increment(bytes);
        self.bundles_stored += 1;
        self.upload_at = began + self.archive.upload_interval().saturating_sub(INTERVAL_TOLERANCE);
        Ok(())
    }

    /// Starts a comparison with the archive for each partition that is new to the list, or whose table has changed.
    fn begin_checks(&mut self, round: &LivenessRound) {
        let catalog = self.archive.node.catalog();
        for one in archived_partitions(round) {
            let Some(table) = catalog.table_by_id(one.spec.table) else { continue };
            let id = one.spec.partition;
            let is_known = self
                .checked
                .get(&id)
                .is_some_and(|checked_table| Arc::ptr_eq(checked_table, table))
                && self.listed.0.get(&id).is_some_and(|(_, mark)| mark.position == one.position);
            if !is_known && self.checking.len() < CHECKS_MAX {
                let check = verified_watermark(
                    Arc::clone(&self.archive),
                    Arc::clone(one),
                    Arc::clone(table),
                );
                self.checking.entry(id).or_insert_with(|| (Arc::clone(table), rt::spawn(check)));
            }
        }
    }

    /// Lists the partitions that were found to be fully archived, and wakes the others.
    async fn collect_checks(&mut self) -> Result<(), ObjectError> {
        let deadline = rt::now() + CHECKS_TIMEOUT;
        let mut done = Ok(());
        for (id, (table, mut check)) in std::mem::take(&mut self.checking) {
            let left = deadline.saturating_duration_since(rt::now());
            let Ok(found) = rt::timeout(left, &mut check).await else {
                self.checking.insert(id, (table, check));
                continue;
            };
            match separate_damage(found.unwrap_or(Ok(None))) {
                Ok(Ok(Some(own))) => {
                    let (_, mark) = self.listed.0.entry(id).or_insert((table.id, own));
                    if mark.position != own.position {
                        *mark = own;
                    }
                    self.checked.insert(id, table);
                }
                Ok(Ok(None) | Err(_)) => self.archive.node.hosting.request_wake(id, true),
                Err(error) => done = Err(error),
            }
        }
        done
    }

    /// Removes the watermarks that readers can find without the list.
    async fn remove_superseded(&mut self, round: &LivenessRound) -> Result<(), ObjectError> {
        let mut checks = Vec::new();
        for (id, (table, mark)) in &self.listed.0 {
            // If the partition still sleeps, another node represents it, and its own watermark does not advance.
            let still_sleeps = |one: Arc<SleepingPartition>| {
                one.position == mark.position && one.has(Consumer::Archive)
            };
            if mark.commit_ms.saturating_add(RETENTION_MS) < round.closed_ms
                && !self.archive.node.hosting.sleeping_partition(*id).is_some_and(still_sleeps)
                && checks.len() < CHECKS_MAX
            {
                checks.push(superseded_partition(Arc::clone(&self.archive), *table, *mark));
            }
        }
        for id in try_join_all(checks).await?.into_iter().flatten() {
            self.listed.0.remove(&id);
            self.checked.remove(&id);
        }
        Ok(())
    }

    /// Records the archive lag of each table, just before the list is stored.
    fn record_lags(&mut self, round: &LivenessRound) {
        self.stored_ms.retain(|id, _| round.has(*id));
        let now_ms = self.archive.node.options.clock.now_ms();
        let mut lags = BTreeMap::new();
        for one in archived_partitions(round) {
            let stored_ms = *self.stored_ms.entry(one.spec.partition).or_insert(round.closed_ms);
            let lag_ms: &mut u64 = lags.entry(one.spec.table).or_default();
            *lag_ms = now_ms.saturating_sub(stored_ms).max(*lag_ms);
        }
        for (table, lag_ms) in lags {
            self.archive.record_lag(table, Duration::from_millis(lag_ms));
        }
    }
}

/// A partition's own watermark, if the partition is fully archived and the table's description is current.
async fn verified_watermark(
    archive: Arc<Archive>,
    sleeping: Arc<SleepingPartition>,
    table: Arc<TableRecord>,
) -> Result<Option<Watermark>, ObjectError> {
    let id = sleeping.spec.partition;
    let Some(objects) = archive.objects_of(Subject::Table(table.id)) else { return Ok(None) };
    if table.partitions.first() == Some(&id) {
        let now = archive.table_meta(&archive.node.control.region_state(), &table);
        let is_current = |meta: TableMeta| meta == TableMeta { at_ms: meta.at_ms, ..now };
        if !objects.meta(u64::MAX).await?.is_some_and(is_current) {
            return Ok(None);
        }
    }
    Ok(objects.partition_watermark(id).await?.filter(|mark| mark.position == sleeping.position))
}

/// Returns the partition of a listed watermark once its own watermark has caught up. If the partition has no archiver
/// any more, the listed watermark is stored as its own.
async fn superseded_partition(
    archive: Arc<Archive>,
    table: TableId,
    listed: Watermark,
) -> Result<Option<PartitionId>, ObjectError> {
    let partition = listed.partition;
    let Some(objects) = archive.objects_of(Subject::Table(table)) else { return Ok(None) };
    match separate_damage(objects.partition_watermark(partition).await)? {
        Ok(Some(own)) if watermark_order(&own) >= watermark_order(&listed) => {}
        _ if archive.is_archived(table, partition) => return Ok(None),
        _ => objects.adopt_tail(partition).await?,
    }
    Ok(Some(partition))
}
