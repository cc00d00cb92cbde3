//! Reads this node's bundles back, and deletes those that no reader needs.
//!
//! The leader of the region group does the deleting for nodes that do not respond.
//!
//! # Invariants
//!
//! - A bundle is deleted one sweep after it became redundant, so that readers which have listed it can finish.
//! - A node's newest bundle stays, because it has the watermarks of sleeping partitions. If it also has segments, it
//!   is first succeeded by one without them.
//!
//! Tested by `cluster_tests/backup/bundles.rs`.

use crate::archive::Archive;
use crate::bundles::queue::fingerprint;
use crate::objects::{ObjectError, Objects, as_put, note_damaged};
use futures_util::{StreamExt, stream};
use meridian_archive::{ArchiveError, ObjectName, Subject, Watermark};
use meridian_base::{NodeId, PartitionId, Position, TableId, boxed};
use meridian_control::feature_level::Feature;
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const READS_AT_ONCE: usize = 8;

/// What the last sweep of one node's bundles left.
#[derive(Default)]
struct Swept {
    redundant: BTreeSet<ObjectName>,
    newest: Option<ObjectName>,
    /// Nothing more is to be deleted until the node uploads again.
    is_finished: bool,
}

/// Runs until the node stops.
#[boxed]
pub async fn run(node: Arc<Archive>, report: Arc<Report>) {
    let (mut swept, mut sweep_at) = (BTreeMap::new(), rt::now() + node.sweep_interval());
    while node.is_kept() {
        rt::sleep(node.check_every().min(node.sweep_interval())).await;
        let region = node.objects_of(Subject::REGION);
        let Some(region) = region.filter(|_| node.feature_level().allows(Feature::Bundles)) else {
            continue;
        };
        let mut outcome = read_back(&node, &region).await;
        if rt::now() >= sweep_at {
            outcome = outcome.and(sweep_all(&node, &region, &mut swept).await);
            sweep_at = rt::now() + node.sweep_interval();
        }
        if let Err(why) = &outcome {
            tracing::warn!(%why, "the maintenance of bundles failed and will be retried");
        }
        report.outcome(outcome);
    }
}

async fn read_back(node: &Archive, region: &Objects) -> Result<(), ObjectError> {
    let read = stream::iter(node.uploads.unverified(node.check_every()))
        .map(|one| async move { (one, region.stored_bytes(&one.name).await) });
    let mut read = read.buffer_unordered(READS_AT_ONCE).boxed();
    while let Some((one, stored)) = read.next().await {
        let is_intact = stored?.is_some_and(|bytes| fingerprint(&bytes) == one.fingerprint);
        if !is_intact {
            let (object, what) =
                (region.name_of(&one.name), "it differs from the upload".to_owned());
            note_damaged(&ArchiveError::Damaged { object, offset: 0, what });
        }
        node.uploads.verified(one.name, is_intact);
    }
    Ok(())
}

async fn sweep_all(
    node: &Archive,
    region: &Objects,
    swept: &mut BTreeMap<NodeId, Swept>,
) -> Result<(), ObjectError> {
    region.workspace().bundles.evict_unused();
    let leads = node.region_term().is_some();
    let state = node.control.region_state();
    let is_mine = |id: &NodeId| *id == node.id() || leads && !node.answers(*id);
    swept.retain(|id, _| is_mine(id));
    for id in Vec::from_iter(state.nodes().keys().copied().filter(is_mine)) {
        let last = swept.entry(id).or_default();
        if id == node.id() || !last.is_finished {
            *last = sweep(node, region, id, last).await?;
        }
    }
    Ok(())
}

async fn sweep(
    node: &Archive,
    region: &Objects,
    writer: NodeId,
    last: &Swept,
) -> Result<Swept, ObjectError> {
    let names = region.bundle_names(Some(writer)).await?;
    let newest = names.last().map(|(name, _)| *name);
    // Otherwise its deletion would look like a loss.
    let unverified = node.uploads.unverified(Default::default());
    let mut next = Swept { redundant: BTreeSet::new(), newest, is_finished: names.len() <= 1 };
    let (mut own, mut deleted) = (BTreeMap::new(), Vec::new());
    for bundle in region.bundles(&names).await? {
        let mut is_redundant = unverified.iter().all(|one| one.name != bundle.name);
        for segment in bundle.segments() {
            let Watermark { partition, position, .. } = segment.watermark;
            if is_redundant && !own.contains_key(&partition) {
                own.insert(partition, own_position(node, segment.table, partition).await?);
            }
            is_redundant &= own.get(&partition).is_some_and(|own| *own >= position);
        }
        if Some(bundle.name) == newest {
            let has_segments = bundle.segments().next().is_some();
            next.is_finished &= !has_segments;
            if is_redundant && has_segments && newest == last.newest {
                region.succeed_bundle(bundle.name).await?;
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
async fn own_position(
    node: &Archive,
    table: TableId,
    partition: PartitionId,
) -> Result<Position, ObjectError> {
    let Some(objects) = node.objects_of(Subject::Table(table)) else { return Ok(Position(0)) };
    if !node.is_archived(table, partition) {
        objects.adopt_tail(partition).await?;
        return Ok(Position(u64::MAX));
    }
    let own = as_put(objects.own_watermark(partition).await)?.ok().flatten();
    Ok(own.map(|own| own.position).unwrap_or_default())
}
