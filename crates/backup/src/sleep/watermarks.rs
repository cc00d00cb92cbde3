//! Advances the watermarks of the sleeping partitions that this node represents, and of the idle
//! ones that it leads. It writes them all in one object after each liveness round.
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
use crate::idle_watermarks::Watermarks;
use crate::objects::{ObjectError, Objects, as_put, extent, note_damaged};
use futures_util::future::try_join_all;
use meridian_archive::{ObjectName, SleepingWatermarks, Subject, TableMeta, Watermark};
use meridian_base::{PartitionId, TableId, boxed};
use meridian_control::region::TableRecord;
use meridian_partition::Consumer;
use meridian_raft::rt;
use meridian_replica::sleep::closed_replicas::{LivenessRound, SleepingPartition};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Partitions that are compared with the archive at a time.
const CHECKS_MAX: usize = 256;
/// How long the list waits for the checks. A slower check takes effect in a later liveness round.
const CHECKS_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a watermark stays listed that does not move any more, ms: a reader may have got the partition's own just
/// before that passed it.
const KEPT_MS: u64 = 60_000;

/// How long the list waits for idle partitions, which close a commit time when a liveness round ends.
const BATCHING_DELAY: Duration = Duration::from_millis(100);

/// Runs until it is dropped.
#[boxed]
pub async fn run(node: Arc<Archive>) {
    let (mut rounds, mut watermark_list, mut report) =
        (node.liveness_round.subscribe(), None, None);
    let mut has_idle = false;
    while node.is_kept() && rounds.changed().await.is_ok() {
        let round = Arc::clone(&rounds.borrow_and_update());
        if has_idle {
            rt::sleep(BATCHING_DELAY).await;
        }
        let idle = node.idle_watermarks.take();
        has_idle = !idle.is_empty();
        if watermark_list.is_none() && (has_idle || archived(&round).next().is_some()) {
            watermark_list =
                node.objects_of(Subject::REGION).map(|objects| WatermarkList::new(&node, objects));
        }
        let Some(watermark_list) = &mut watermark_list else { continue };
        let report =
            report.get_or_insert_with(|| node.tasks.begin("archive", "sleeping partitions"));
        watermark_list.measure(&round);
        match watermark_list.follow(&round, idle).await {
            Ok(()) => report.works(true),
            Err(why) => {
                tracing::warn!(%why, "archiving sleeping partitions failed and will be retried");
                metrics::counter!("meridian_archive_failures_total").increment(1);
                report.fails(why);
            }
        }
    }
}

fn archived(round: &LivenessRound) -> impl Iterator<Item = &Arc<SleepingPartition>> {
    round.partitions.iter().filter(|one| one.has(Consumer::Archive))
}

type Check = rt::JoinHandle<Result<Option<Watermark>, ObjectError>>;

/// Keeps this node's list.
struct WatermarkList {
    node: Arc<Archive>,
    objects: Arc<Objects>,
    listed: SleepingWatermarks,
    /// Whether `listed` has what an earlier process of this node stored.
    is_loaded: bool,
    /// What the table of a listed partition was when the two were compared with the archive.
    checked: BTreeMap<PartitionId, Arc<TableRecord>>,
    checking: BTreeMap<PartitionId, (Arc<TableRecord>, Check)>,
    /// For each partition in the last liveness round: its stored time, or when it was first seen,
    /// in ms.
    stored_ms: BTreeMap<PartitionId, u64>,
    tidy_at: rt::Instant,
}

impl WatermarkList {
    fn new(node: &Arc<Archive>, objects: Arc<Objects>) -> WatermarkList {
        WatermarkList {
            node: Arc::clone(node),
            objects,
            listed: SleepingWatermarks::default(),
            is_loaded: false,
            checked: BTreeMap::new(),
            checking: BTreeMap::new(),
            stored_ms: BTreeMap::new(),
            tidy_at: rt::now() + node.check_every(),
        }
    }

    async fn follow(&mut self, round: &LivenessRound, idle: Watermarks) -> Result<(), ObjectError> {
        let node = self.node.id();
        let [spare, name] = [true, false].map(|is_spare| ObjectName::Sleeping { node, is_spare });
        if !self.is_loaded {
            for name in [spare, name] {
                self.listed.0.extend(self.objects.sleeping_list(name).await?.0);
            }
            self.is_loaded = true;
        }
        self.begin_checks(round);
        // What is wrong with one table holds back no other.
        let admitted = self.admit().await;
        let mut moved = Vec::new();
        for one in archived(round) {
            if let Some((_, mark)) = self.listed.0.get_mut(&one.spec.partition)
                && mark.position == one.position
            {
                mark.commit_ms = mark.commit_ms.max(round.closed_ms);
                moved.push((mark.partition, mark.commit_ms));
            }
        }
        for (id, (table, new)) in &idle {
            let (_, mark) = self.listed.0.entry(*id).or_insert((*table, *new));
            *mark = std::cmp::max_by_key(*mark, *new, extent);
        }
        if !moved.is_empty() || !idle.is_empty() {
            self.objects.put(&name, self.listed.encode()).await?;
            self.node.idle_watermarks.uploaded();
            self.stored_ms.extend(moved);
        }
        if rt::now() >= self.tidy_at && !self.listed.0.is_empty() {
            self.tidy_at = rt::now() + self.node.check_every();
            self.objects.keep_keys().await?.inspect(note_damaged);
            self.objects.put(&spare, self.listed.encode()).await?;
            self.forget(round).await?;
        }
        admitted
    }

    /// Has partitions compared with the archive that are new to the list, or whose table has changed.
    fn begin_checks(&mut self, round: &LivenessRound) {
        let catalog = self.node.catalog();
        for one in archived(round) {
            let Some(table) = catalog.table_by_id(one.spec.table) else { continue };
            let id = one.spec.partition;
            let is_known = self.checked.get(&id).is_some_and(|then| Arc::ptr_eq(then, table))
                && self.listed.0.get(&id).is_some_and(|(_, mark)| mark.position == one.position);
            if !is_known && self.checking.len() < CHECKS_MAX {
                let check =
                    own_watermark(Arc::clone(&self.node), Arc::clone(one), Arc::clone(table));
                self.checking.entry(id).or_insert_with(|| (Arc::clone(table), rt::spawn(check)));
            }
        }
    }

    /// Lists the partitions that were found whole, and wakes the others.
    async fn admit(&mut self) -> Result<(), ObjectError> {
        let (deadline, mut done) = (rt::now() + CHECKS_TIMEOUT, Ok(()));
        for (id, (table, mut check)) in std::mem::take(&mut self.checking) {
            let left = deadline.saturating_duration_since(rt::now());
            let Ok(found) = rt::timeout(left, &mut check).await else {
                self.checking.insert(id, (table, check));
                continue;
            };
            match as_put(found.unwrap_or(Ok(None))) {
                Ok(Ok(Some(own))) => {
                    let (_, mark) = self.listed.0.entry(id).or_insert((table.id, own));
                    if mark.position != own.position {
                        *mark = own;
                    }
                    self.checked.insert(id, table);
                }
                Ok(Ok(None) | Err(_)) => self.node.hosting.want(id, true),
                Err(why) => done = Err(why),
            }
        }
        done
    }

    /// Takes watermarks off the list that readers find without it.
    async fn forget(&mut self, round: &LivenessRound) -> Result<(), ObjectError> {
        let mut checks = Vec::new();
        for (id, (table, mark)) in &self.listed.0 {
            // Then another node speaks for it, and its own watermark stands still.
            let sleeps_on = |one: Arc<SleepingPartition>| {
                one.position == mark.position && one.has(Consumer::Archive)
            };
            if mark.commit_ms.saturating_add(KEPT_MS) < round.closed_ms
                && !self.node.hosting.sleeping_partition(*id).is_some_and(sleeps_on)
                && checks.len() < CHECKS_MAX
            {
                checks.push(passed(Arc::clone(&self.node), *table, *mark));
            }
        }
        for id in try_join_all(checks).await?.into_iter().flatten() {
            self.listed.0.remove(&id);
            self.checked.remove(&id);
        }
        Ok(())
    }

    /// Shows how far behind the archive of each table is, just before the list is stored.
    fn measure(&mut self, round: &LivenessRound) {
        self.stored_ms.retain(|id, _| round.has(*id));
        let (now_ms, mut lags) = (self.node.options.clock.now_ms(), BTreeMap::new());
        for one in archived(round) {
            let stored_ms = *self.stored_ms.entry(one.spec.partition).or_insert(round.closed_ms);
            let lag_ms: &mut u64 = lags.entry(one.spec.table).or_default();
            *lag_ms = now_ms.saturating_sub(stored_ms).max(*lag_ms);
        }
        for (table, lag_ms) in lags {
            self.node.show_lag(table, Duration::from_millis(lag_ms));
        }
    }
}

/// The watermark that a partition stored itself, if the archive has all of it and describes its table as it is.
async fn own_watermark(
    node: Arc<Archive>,
    sleeping: Arc<SleepingPartition>,
    table: Arc<TableRecord>,
) -> Result<Option<Watermark>, ObjectError> {
    let id = sleeping.spec.partition;
    let Some(objects) = node.objects_of(Subject::Table(table.id)) else { return Ok(None) };
    if table.partitions.first() == Some(&id) {
        let now = node.table_meta(&node.control.region_state(), &table);
        let is_true = |meta: TableMeta| meta == TableMeta { at_ms: meta.at_ms, ..now };
        if !objects.meta(u64::MAX).await?.is_some_and(is_true) {
            return Ok(None);
        }
    }
    Ok(objects.own_watermark(id).await?.filter(|mark| mark.position == sleeping.position))
}

/// The partition of a listed watermark, once its own is as far. Where no archiver will ever store one, the listed
/// one becomes its own.
async fn passed(
    node: Arc<Archive>,
    table: TableId,
    listed: Watermark,
) -> Result<Option<PartitionId>, ObjectError> {
    let partition = listed.partition;
    let Some(objects) = node.objects_of(Subject::Table(table)) else { return Ok(None) };
    let is_archived = node
        .catalog()
        .table_by_id(table)
        .is_some_and(|one| one.own.recovery.is_some() && one.family().any(|id| id == partition));
    match as_put(objects.own_watermark(partition).await)? {
        Ok(Some(own)) if extent(&own) >= extent(&listed) => {}
        _ if is_archived => return Ok(None),
        // Its history was deleted.
        Ok(None) => {}
        Ok(Some(_)) | Err(_) => {
            objects.put(&ObjectName::Watermark { partition }, listed.encode()).await?;
        }
    }
    Ok(Some(partition))
}
