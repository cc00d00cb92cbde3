//! Reads this node's bundles back, and deletes those that no reader needs.
//!
//! The leader of the region group does the deleting for nodes that do not respond.
//!
//! # Invariants
//!
//! - A bundle is deleted one sweep after it became redundant, so that readers which have listed it can finish.
//! - A node's newest bundle stays, because it has the watermarks of sleeping partitions. If it also has segments, a
//!   newer bundle without segments is stored first.
//!
//! Tested by `cluster_tests/backup/bundles.rs`.

use crate::archive::Archive;
use crate::bundles::queue::fingerprint;
use crate::objects::{ObjectError, Objects, log_damage, separate_damage};
use futures_util::{StreamExt, stream};
use meridian_archive::{ArchiveError, ObjectName, Subject, Watermark};
use meridian_base::{NodeId, PartitionId, Position, TableId, boxed};
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const READS_AT_ONCE: usize = 8;

/// The result of the last sweep of one node's bundles.
#[derive(Default)]
struct SweepState {
    redundant: BTreeSet<ObjectName>,
    newest: Option<ObjectName>,
    /// Nothing more is to be deleted until the node uploads again.
    is_finished: bool,
}

/// Runs until the node stops.
#[boxed]
pub async fn run(archive: Arc<Archive>, report: Arc<TaskReporter>) {
    let mut swept = BTreeMap::new();
    let mut sweep_at = rt::now() + archive.sweep_interval();
    while archive.is_configured() {
        rt::sleep(archive.readback_interval().min(archive.sweep_interval())).await;
        if !archive.node.control.global_state().is_supported() {
            continue;
        }
        let Some(region) = archive.objects_of(Subject::REGION) else { continue };
        let mut outcome = read_back(&archive, &region).await;
        if rt::now() >= sweep_at {
            outcome = outcome.and(sweep_all(&archive, &region, &mut swept).await);
            sweep_at = rt::now() + archive.sweep_interval();
        }
        if let Err(error) = &outcome {
            tracing::warn!(why = %error, "the maintenance of bundles failed and will be retried");
        }
        report.record_outcome(outcome);
    }
}

async fn read_back(archive: &Archive, region: &Objects) -> Result<(), ObjectError> {
    let read = stream::iter(archive.uploads.unverified_bundles(archive.readback_interval()))
        .map(|one| async move { (one, region.read_confirmed(&one.name).await) });
    let mut read = read.buffer_unordered(READS_AT_ONCE).boxed();
    while let Some((one, stored)) = read.next().await {
        let is_intact = stored?.is_some_and(|bytes| fingerprint(&bytes) == one.fingerprint);
        if !is_intact {
            let object = region.name_of(&one.name);
            let what = "it differs from the upload".to_owned();
            log_damage(&ArchiveError::Damaged { object, offset: 0, what });
        }
        archive.uploads.record_verification(one.name, is_intact);
    }
    Ok(())
}

async fn sweep_all(
    archive: &Archive,
    region: &Objects,
    swept: &mut BTreeMap<NodeId, SweepState>,
) -> Result<(), ObjectError> {
    let node = &archive.node;
    region.workspace().bundles.evict_unused();
    let leads = node.region_term().is_some();
    let state = node.control.region_state();
    let is_swept_here = |id: &NodeId| *id == node.id() || leads && !node.is_alive(*id);
    swept.retain(|id, _| is_swept_here(id));
    for id in Vec::from_iter(state.nodes().keys().copied().filter(is_swept_here)) {
        let last = swept.entry(id).or_default();
        if id == node.id() || !last.is_finished {
            *last = sweep(archive, region, id, last).await?;
        }
    }
    Ok(())
}

async fn sweep(
    archive: &Archive,
    region: &Objects,
    writer: NodeId,
    last: &SweepState,
) -> Result<SweepState, ObjectError> {
    let names = region.bundle_names(Some(writer)).await?;
    let newest = names.last().map(|(name, _)| *name);
    // A bundle is kept until it has been read back, because the read-back would report a deleted one as lost.
    let unverified = archive.uploads.unverified_bundles(Default::default());
    let mut next = SweepState { redundant: BTreeSet::new(), newest, is_finished: names.len() <= 1 };
    let mut own = BTreeMap::new();
    let mut deleted = Vec::new();
    for bundle in region.bundles(&names).await? {
        let mut is_redundant = unverified.iter().all(|one| one.name != bundle.name);
        for segment in bundle.segments() {
            let Watermark { partition, position, .. } = segment.watermark;
            if is_redundant && !own.contains_key(&partition) {
                own.insert(partition, redundant_position(archive, segment.table, partition).await?);
            }
            is_redundant &= own.get(&partition).is_some_and(|own| *own >= position);
        }
        if Some(bundle.name) == newest {
            let has_segments = bundle.segments().next().is_some();
            next.is_finished &= !has_segments;
            if is_redundant && has_segments && newest == last.newest {
                region.put_successor_bundle(bundle.name).await?;
            }
        } else if is_redundant && last.redundant.contains(&bundle.name) {
            deleted.push(bundle.name);
        } else if is_redundant {
            next.redundant.insert(bundle.name);
        }
    }
    region.delete(&deleted).await?;
    Ok(next)
}

/// The position up to which no reader needs a partition's bundled segments.
async fn redundant_position(
    archive: &Archive,
    table: TableId,
    partition: PartitionId,
) -> Result<Position, ObjectError> {
    let Some(objects) = archive.objects_of(Subject::Table(table)) else { return Ok(Position(0)) };
    if !archive.is_archived(table, partition) {
        objects.adopt_tail(partition).await?;
        return Ok(Position(u64::MAX));
    }
    let own = separate_damage(objects.partition_watermark(partition).await)?.ok().flatten();
    Ok(own.map(|own| own.position).unwrap_or_default())
}
