//! Background maintenance of a partition's archive: deletes objects that the retention window no
//! longer needs, and compacts small segments.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::archive::Archive;
use crate::archiving::compaction::merge;
use crate::bundles::pace::Turn;
use crate::objects::{BaseBackups, First, ObjectError, Objects};
use meridian_archive::{ArchiveError, ArchivedPartition, expired, expiry_marker, serves};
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
/// The listings of a round.
const REQUESTS: u32 = 3;
/// How much longer than it is offered a history is kept, ms: a restore may just have been requested, or may be reading
/// it in another region.
const KEPT_LONGER_MS: u64 = 3600 * 1000;
pub(crate) const DAY_MS: u64 = 24 * 3600 * 1000;

/// What a round has to leave.
#[derive(Debug, Clone)]
pub struct Kept {
    /// Everything from this time on can be asked for, ms since the Unix epoch.
    pub from_ms: u64,
    /// A restore or an export of this region reads the history now, and has chosen its segments.
    pub is_read: bool,
    /// For the table's first partition, which also expires the parents of splits: all partitions.
    pub partitions: Vec<ArchivedPartition>,
}

/// When the next round is, and the one that is under way.
pub struct Maintenance {
    /// When the last round began, or else the archiver.
    since: rt::Instant,
    is_urgent: bool,
    turn: Option<Turn>,
    has_begun: bool,
    under_way: Option<rt::JoinHandle<Result<Option<ArchiveError>, ObjectError>>>,
}

impl Default for Maintenance {
    fn default() -> Self {
        Maintenance {
            since: rt::now(),
            is_urgent: false,
            turn: None,
            has_begun: false,
            under_way: None,
        }
    }
}

/// A round that waits for memory must not start after another node has become the leader.
impl Drop for Maintenance {
    fn drop(&mut self) {
        self.under_way.iter().for_each(rt::JoinHandle::abort);
    }
}

impl Maintenance {
    /// Schedules the first round for the next tick, because a partition might never stay awake for
    /// a whole interval.
    pub fn schedule_now(&mut self) {
        self.is_urgent = !self.has_begun;
    }

    fn is_due(&mut self, node: &Archive) -> bool {
        let elapsed = self.since.elapsed();
        match node.tail_age() {
            _ if self.is_urgent => true,
            None => elapsed >= INTERVAL,
            Some(age) => {
                elapsed >= INTERVAL.max(age * INTERVAL_TAIL_AGES)
                    && self.turn.get_or_insert_with(|| node.pace.turn(REQUESTS)).is_granted()
            }
        }
    }

    /// Whether there was a round, and none is under way.
    pub fn is_done(&self) -> bool {
        self.has_begun && self.under_way.is_none()
    }

    /// Begins a round if it is time: merges up to a position. One that fails, where nothing may be deleted,
    /// say, holds up nothing else.
    pub async fn tick(
        &mut self,
        (node, objects): (&Archive, &Arc<Objects>),
        of: PartitionId,
        upto: Position,
        kept: impl FnOnce() -> Kept,
    ) {
        if let Some(done) = self.under_way.take_if(|task| task.is_finished())
            && let Ok(outcome) = done.await
        {
            match outcome {
                Ok(None) => {}
                Ok(Some(damage)) => node.report_damage(&damage).await,
                Err(why) => {
                    tracing::warn!(partition = of.0, %why, "archive maintenance failed and will be retried");
                }
            }
        }
        if self.under_way.is_none() && self.is_due(node) {
            (self.since, self.has_begun, self.is_urgent, self.turn) =
                (rt::now(), true, false, None);
            let (objects, kept) = (Arc::clone(objects), kept());
            self.under_way = Some(rt::spawn_background(async move {
                expire(&objects, of, kept.from_ms).await?;
                let damage = merge(&objects, of, upto, kept.is_read).await?;
                expire_parents(&objects, &kept.partitions, kept.from_ms).await.map(|_| damage)
            }));
        }
    }
}

/// The earliest time that a history must keep, if `offered_ms` is the earliest that can be requested now.
pub(crate) fn keep_from_ms(offered_ms: u64, reads: &[HistoryRead]) -> u64 {
    let needed_ms = reads.iter().map(|read| read.from_ms).fold(offered_ms, u64::min);
    needed_ms.saturating_sub(KEPT_LONGER_MS)
}

/// The earliest time that a recovery period offers.
pub(crate) fn offered_ms(recovery: Recovery, now_ms: u64) -> u64 {
    now_ms.saturating_sub(u64::from(recovery.days) * DAY_MS).max(recovery.since_ms)
}

/// Deletes what is needed for no time from this one on, ms since the Unix epoch, and for no backup. Returns false if a
/// pending backup has prevented that.
pub async fn expire(
    objects: &Objects,
    of: PartitionId,
    keep_from_ms: u64,
) -> Result<bool, ObjectError> {
    let BaseBackups { mut names, ends, .. } = bases_up_to(objects, of, keep_from_ms).await?;
    names.extend(objects.segments(of, Position(0)).await?);
    let expired = expired(of, &names, &ends, keep_from_ms);
    let marker = expiry_marker(of, &names, &ends, keep_from_ms);
    // The marker also keeps new backups from choosing an older base backup.
    if let Some(marker) = marker.filter(|marker| !expired.is_empty() && !names.contains(marker)) {
        objects.put(&marker, Vec::new()).await?;
    }
    objects.delete_unpinned(of, expired).await
}

async fn bases_up_to(
    objects: &Objects,
    of: PartitionId,
    at_ms: u64,
) -> Result<BaseBackups, ObjectError> {
    let past = |bases: &BaseBackups| bases.ends.last().is_some_and(|end| end.commit_ms > at_ms);
    objects.bases(of, First::Oldest, past).await
}

/// Expires the objects of the ancestors of all of a table's partitions, which have no leader that would. Returns false
/// if a pending backup has prevented that.
pub async fn expire_parents(
    objects: &Objects,
    partitions: &[ArchivedPartition],
    keep_from_ms: u64,
) -> Result<bool, ObjectError> {
    if partitions.is_empty() {
        return Ok(true);
    }
    // Behind a split that cannot be read, there may be descendants that still need an ancestor.
    let Some(lineage) = objects.whole_lineage(partitions).await? else { return Ok(true) };
    let mut based = BTreeSet::new();
    for child in Vec::from_iter(lineage.born_before(keep_from_ms)) {
        let BaseBackups { names, ends, .. } = bases_up_to(objects, child, keep_from_ms).await?;
        based.extend(serves(child, &names, &ends, keep_from_ms).then_some(child));
    }
    let gone = lineage.expired_parents(&based);
    for parent in Vec::from_iter(lineage.parents()) {
        let is_done = match gone.contains(&parent) {
            true => objects.delete_partition(parent).await?,
            false => expire(objects, parent, keep_from_ms).await?,
        };
        if !is_done {
            return Ok(false);
        }
    }
    // Readers start from the newest meta object, which a former leader may have written from an older catalog.
    let listed = objects.meta(u64::MAX).await?.map(|meta| meta.partitions).unwrap_or_default();
    if listed.iter().all(|one| !gone.contains(&one.partition)) {
        for split in lineage.expired_splits(&gone) {
            objects.delete(&[split.name()]).await?;
        }
    }
    Ok(true)
}
