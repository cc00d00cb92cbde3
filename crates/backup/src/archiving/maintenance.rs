//! Background maintenance of a partition's archive: deletes objects that the retention window no
//! longer needs, and compacts small segments.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::archive::Archive;
use crate::archiving::compaction::merge;
use crate::bundles::pace::Turn;
use crate::objects::{BaseBackups, First, ObjectError, Objects};
use meridian_archive::{ArchivedPartition, expired, expiry_marker, serves};
use meridian_base::{PartitionId, Position};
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
    under_way: Option<rt::JoinHandle<Result<(), ObjectError>>>,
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
            && let Ok(Err(why)) = done.await
        {
            tracing::warn!(partition = of.0, %why, "archive maintenance failed and will be retried");
        }
        if self.under_way.is_none() && self.is_due(node) {
            (self.since, self.has_begun, self.is_urgent, self.turn) =
                (rt::now(), true, false, None);
            let (objects, kept) = (Arc::clone(objects), kept());
            self.under_way = Some(rt::spawn_background(async move {
                expire(&objects, of, kept.from_ms).await?;
                merge(&objects, of, upto, kept.is_read).await?;
                expire_parents(&objects, &kept.partitions, kept.from_ms).await
            }));
        }
    }
}

/// Deletes what is needed for no time from this one on, ms since the Unix epoch.
pub async fn expire(
    objects: &Objects,
    of: PartitionId,
    keep_from_ms: u64,
) -> Result<(), ObjectError> {
    let BaseBackups { mut names, ends, .. } = bases_up_to(objects, of, keep_from_ms).await?;
    names.extend(objects.segments(of, Position(0)).await?);
    let expired = expired(of, &names, &ends, keep_from_ms);
    let marker = expiry_marker(of, &names, &ends, keep_from_ms);
    if let Some(marker) = marker.filter(|marker| !expired.is_empty() && !names.contains(marker)) {
        objects.put(&marker, Vec::new()).await?;
    }
    objects.delete(&expired).await
}

async fn bases_up_to(
    objects: &Objects,
    of: PartitionId,
    at_ms: u64,
) -> Result<BaseBackups, ObjectError> {
    let past = |bases: &BaseBackups| bases.ends.last().is_some_and(|end| end.commit_ms > at_ms);
    objects.bases(of, First::Oldest, past).await
}

/// Expires the objects of the ancestors of all of a table's partitions, which have no leader that would.
pub async fn expire_parents(
    objects: &Objects,
    partitions: &[ArchivedPartition],
    keep_from_ms: u64,
) -> Result<(), ObjectError> {
    if partitions.is_empty() {
        return Ok(());
    }
    // Behind a split that cannot be read, there may be descendants that still need an ancestor.
    let Some(lineage) = objects.whole_lineage(partitions).await? else { return Ok(()) };
    let mut based = BTreeSet::new();
    for child in Vec::from_iter(lineage.born_before(keep_from_ms)) {
        let BaseBackups { names, ends, .. } = bases_up_to(objects, child, keep_from_ms).await?;
        based.extend(serves(child, &names, &ends, keep_from_ms).then_some(child));
    }
    let gone = lineage.expired_parents(&based);
    for parent in Vec::from_iter(lineage.parents()) {
        if gone.contains(&parent) {
            objects.delete_partition(parent).await?;
        } else {
            expire(objects, parent, keep_from_ms).await?;
        }
    }
    // Readers start from the newest meta object, which a former leader may have written from an older catalog.
    let listed = objects.meta(u64::MAX).await?.map(|meta| meta.partitions).unwrap_or_default();
    if listed.iter().all(|one| !gone.contains(&one.partition)) {
        for split in lineage.expired_splits(&gone) {
            objects.delete(&[split.name()]).await?;
        }
    }
    Ok(())
}
