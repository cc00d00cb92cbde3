//! Background maintenance of a partition's archive: deletes objects that the retention window no
//! longer needs, and compacts small segments.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::archive::Archive;
use crate::archiving::compaction::merge;
use crate::bundles::pace::Turn;
use crate::objects::{BaseBackups, ObjectError, Objects, ReadFirst};
use meridian_archive::{
    ArchiveError, ArchivedPartition, expired_objects, expiry_marker, has_base_for,
};
use meridian_base::{PartitionId, Position};
use meridian_control::region::{HistoryRead, Recovery};
use meridian_runtime as rt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between maintenance rounds.
const INTERVAL: Duration = Duration::from_secs(600);
/// With bundles, small segments are rare, and rounds are at least this many tail ages apart.
const INTERVAL_TAIL_AGES: u32 = 12;
/// The number of LIST requests in a round.
const REQUESTS: u32 = 3;
/// How long a history is retained beyond its recovery period: a restore may just have been requested, or may be reading
/// it in another region.
const RETENTION_MARGIN_MS: u64 = 3600 * 1000;
pub(crate) const DAY_MS: u64 = 24 * 3600 * 1000;

/// The history that a maintenance round must retain.
#[derive(Debug, Clone)]
pub struct Retention {
    /// The earliest time that must stay restorable, in ms since the Unix epoch.
    pub from_ms: u64,
    /// A restore or an export of this region reads the history now, and has chosen its segments.
    pub has_readers: bool,
    /// For the table's first partition, which also expires the parents of splits: all partitions.
    pub partitions: Vec<ArchivedPartition>,
}

/// The maintenance schedule of a partition, and its running round.
pub struct Maintenance {
    /// When the last round began or, before the first round, when the archiver started.
    since: rt::Instant,
    is_urgent: bool,
    turn: Option<Turn>,
    has_begun: bool,
    running_round: Option<rt::JoinHandle<Result<Option<ArchiveError>, ObjectError>>>,
}

impl Default for Maintenance {
    fn default() -> Self {
        Maintenance {
            since: rt::now(),
            is_urgent: false,
            turn: None,
            has_begun: false,
            running_round: None,
        }
    }
}

/// A round that waits for memory must not start after another node has become the leader.
impl Drop for Maintenance {
    fn drop(&mut self) {
        self.running_round.iter().for_each(rt::JoinHandle::abort);
    }
}

impl Maintenance {
    /// Schedules the first round for the next tick, because a partition might never stay awake for
    /// a whole interval.
    pub fn schedule_now(&mut self) {
        self.is_urgent = !self.has_begun;
    }

    fn is_due(&mut self, archive: &Archive) -> bool {
        let elapsed = self.since.elapsed();
        match archive.tail_age() {
            _ if self.is_urgent => true,
            None => elapsed >= INTERVAL,
            Some(age) => {
                elapsed >= INTERVAL.max(age * INTERVAL_TAIL_AGES)
                    && self
                        .turn
                        .get_or_insert_with(|| archive.pace.request_turn(REQUESTS))
                        .is_granted()
            }
        }
    }

    /// Whether there was a round, and none is under way.
    pub fn is_done(&self) -> bool {
        self.has_begun && self.running_round.is_none()
    }

    /// Starts a round if one is due, which compacts the segments up to `upto`. A failed round, for example in a store
    /// that denies deletion, does not delay archiving.
    pub async fn tick(
        &mut self,
        archive: &Archive,
        objects: &Arc<Objects>,
        partition_id: PartitionId,
        upto: Position,
        retention: impl FnOnce() -> Retention,
    ) {
        if let Some(done) = self.running_round.take_if(|task| task.is_finished())
            && let Ok(outcome) = done.await
        {
            match outcome {
                Ok(None) => {}
                Ok(Some(damage)) => archive.report_damage(&damage).await,
                Err(error) => {
                    tracing::warn!(partition = partition_id.0, why = %error, "archive maintenance failed and will be retried");
                }
            }
        }
        if self.running_round.is_none() && self.is_due(archive) {
            self.since = rt::now();
            self.has_begun = true;
            self.is_urgent = false;
            self.turn = None;
            let objects = Arc::clone(objects);
            let retention = retention();
            self.running_round = Some(rt::spawn_background(async move {
                expire(&objects, partition_id, retention.from_ms).await?;
                let damage = merge(&objects, partition_id, upto, retention.has_readers).await?;
                expire_parents(&objects, &retention.partitions, retention.from_ms)
                    .await
                    .map(|_| damage)
            }));
        }
    }
}

/// The earliest time that a history must keep, if `earliest_offered_ms` is the earliest that can be requested now.
pub(crate) fn keep_from_ms(earliest_offered_ms: u64, reads: &[HistoryRead]) -> u64 {
    let needed_ms = reads.iter().map(|read| read.from_ms).fold(earliest_offered_ms, u64::min);
    needed_ms.saturating_sub(RETENTION_MARGIN_MS)
}

/// The earliest time that a recovery period offers.
pub(crate) fn earliest_offered_ms(recovery: Recovery, now_ms: u64) -> u64 {
    now_ms.saturating_sub(u64::from(recovery.days) * DAY_MS).max(recovery.since_ms)
}

/// Deletes the objects that neither a backup nor a restore to `keep_from_ms` or later needs. Returns false if a pending
/// backup has prevented that.
pub async fn expire(
    objects: &Objects,
    partition_id: PartitionId,
    keep_from_ms: u64,
) -> Result<bool, ObjectError> {
    let BaseBackups { mut names, ends, .. } =
        bases_up_to(objects, partition_id, keep_from_ms).await?;
    names.extend(objects.segments(partition_id, Position(0)).await?);
    let expired = expired_objects(partition_id, &names, &ends, keep_from_ms);
    let marker = expiry_marker(partition_id, &names, &ends, keep_from_ms);
    // The marker also keeps new backups from choosing an older base backup.
    if let Some(marker) = marker.filter(|marker| !expired.is_empty() && !names.contains(marker)) {
        objects.put(&marker, Vec::new()).await?;
    }
    objects.delete_unpinned(partition_id, expired).await
}

async fn bases_up_to(
    objects: &Objects,
    partition_id: PartitionId,
    at_ms: u64,
) -> Result<BaseBackups, ObjectError> {
    let past = |bases: &BaseBackups| bases.ends.last().is_some_and(|end| end.commit_ms > at_ms);
    objects.bases(partition_id, ReadFirst::Oldest, past).await
}

/// Expires the objects of the ancestors of all of a table's partitions, because split partitions have no leader that
/// would expire them. Returns false if a pending backup has prevented that.
pub async fn expire_parents(
    objects: &Objects,
    partitions: &[ArchivedPartition],
    keep_from_ms: u64,
) -> Result<bool, ObjectError> {
    if partitions.is_empty() {
        return Ok(true);
    }
    // If a split cannot be read, unknown descendants may still need an ancestor.
    let Some(lineage) = objects.whole_lineage(partitions).await? else { return Ok(true) };
    let mut based = BTreeSet::new();
    for child in Vec::from_iter(lineage.children_created_before(keep_from_ms)) {
        let BaseBackups { names, ends, .. } = bases_up_to(objects, child, keep_from_ms).await?;
        based.extend(has_base_for(child, &names, &ends, keep_from_ms).then_some(child));
    }
    let expired_ids = lineage.expired_parents(&based);
    for parent in Vec::from_iter(lineage.parents()) {
        let is_done = match expired_ids.contains(&parent) {
            true => objects.delete_partition(parent).await?,
            false => expire(objects, parent, keep_from_ms).await?,
        };
        if !is_done {
            return Ok(false);
        }
    }
    // Readers start from the newest meta object, which a former leader may have written from an older catalog.
    let listed = objects.meta(u64::MAX).await?.map(|meta| meta.partitions).unwrap_or_default();
    if listed.iter().all(|one| !expired_ids.contains(&one.partition)) {
        for split in lineage.expired_splits(&expired_ids) {
            objects.delete(&[split.name()]).await?;
        }
    }
    Ok(true)
}
