//! Monitors free disk space, and transfers leaderships away and frees trimmed change records when it is low. Also
//! decides whether an unreadable engine is rebuilt.
//!
//! Tested by `cluster_tests/recovery/full_disk.rs` and `cluster_tests/recovery/damage.rs` of `meridian-node`.

use futures_util::future::join_all;
use meridian_base::{NodeId, PartitionId, Position};
use meridian_partition::{Consumer, layout};
use meridian_replica::context::NodeContext;
use meridian_replica::health::leaderships::hand_over;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::ControlAnswer;
use meridian_replica::tasks::task_board::Report;
use meridian_runtime as rt;
use meridian_storage::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the free disk space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each reclamation flushes the memtable and discards the compactions that it overlaps.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two checks of a read that has failed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops; at once for a node in memory.
pub async fn watch(node: Arc<NodeContext>, report: Arc<Report>) {
    let Some(volume) = node.options.data.volume() else { return };
    let least = node.options.disk_free_bytes_min;
    let (mut reclaimed, mut reclaim_at) = (BTreeMap::new(), rt::now());
    let mut recheck_at = rt::now();
    loop {
        let (free_bytes, place) = (Arc::clone(&node.options.free_bytes), volume.path().to_owned());
        match rt::blocking(move || free_bytes(&place)).await {
            Ok(free) => {
                report.works(true);
                node.disk_space.note(free, least);
                metrics::gauge!("meridian_disk_free_bytes").set(free as f64);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the free disk space");
                report.fails(format!("cannot read the free disk space: {error}"));
            }
        }
        if rt::now() >= recheck_at
            && let Some(error) = node.engine.read_failure()
        {
            recheck_read(&node, error).await;
            recheck_at = rt::now() + RECHECK_INTERVAL;
        }
        let waited = node.engine.longest_wait();
        metrics::histogram!("meridian_engine_wait_seconds").record(waited.as_secs_f64());
        let short = node.disk_space.is_short();
        metrics::gauge!("meridian_disk_short").set(if short { 1.0 } else { 0.0 });
        if short {
            hand_over(&node).await;
            node.disk_space.refuse();
            if rt::now() >= reclaim_at {
                reclaim_change_logs(&node, &mut reclaimed).await;
                reclaim_at = rt::now() + RECLAIM_INTERVAL;
            }
        }
        rt::tick(POLL_INTERVAL).await;
    }
}

/// If the engine records damage, the node stops and rebuilds it at its next start.
async fn recheck_read(node: &NodeContext, error: String) {
    let (engine, can_rebuild) = (Arc::clone(&node.engine), can_rebuild(node).await);
    tracing::error!(
        error,
        can_rebuild,
        "a file of the engine is unreadable; check the disk: see docs/operations/damaged-data.md"
    );
    rt::blocking(move || engine.recheck_read_failure(can_rebuild)).await;
}

/// Whether every replica here has other voters, and all of them are intact. Otherwise the readable part of the engine
/// is worth more than a rebuild. A node reports its own failed read before it asks, so two never rebuild together.
async fn can_rebuild(node: &NodeContext) -> bool {
    let state = node.control.region_state();
    let regional = state.partitions().values().filter(|record| !state.is_strong(record.id));
    let mut groups: Vec<Vec<NodeId>> =
        regional.map(|record| record.replicas.voters.clone()).collect();
    // The catalog lacks the voters that a strong partition has in other regions.
    let strong = node.hosting.partitions().into_iter().filter(|one| one.strong.is_some());
    groups.extend(strong.map(|one| one.group.status().voters));
    groups.retain(|voters| voters.contains(&node.id()));

    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let members: BTreeSet<NodeId> = members.map(|(id, _)| *id).collect();
    let mut others = members.clone();
    others.extend(groups.iter().flatten());
    others.remove(&node.id());
    let answers = join_all(others.into_iter().map(|id| async move {
        let answer = observe::ask(node, id, &Scope::Some(Vec::new())).await?;
        matches!(answer, ControlAnswer::Observed { is_intact: true, .. }).then_some(id)
    }));
    let mut intact: BTreeSet<NodeId> = answers.await.into_iter().flatten().collect();
    intact.retain(|id| state.nodes().get(id).is_none_or(|it| it.state.loss().is_none()));

    let has_copies = |voters: &Vec<NodeId>| {
        voters.len() > 1 && voters.iter().all(|id| *id == node.id() || intact.contains(id))
    };
    !intact.is_disjoint(&members) && groups.iter().all(has_copies)
}

/// Frees the files of trimmed stream records. Trimming only marks records as deleted, and the compaction that would
/// drop them waits for further writes. `reclaimed` holds the position that each partition has reached.
async fn reclaim_change_logs(node: &NodeContext, reclaimed: &mut BTreeMap<PartitionId, Position>) {
    let mut hosted = node.hosting.partitions();
    hosted.retain(|one| one.cursor(Consumer::Stream).is_some());
    let trimmed: BTreeMap<PartitionId, Position> =
        hosted.iter().map(|one| (one.spec.partition, one.replica.header().trimmed)).collect();
    let advanced = trimmed.iter().filter(|(id, upto)| reclaimed.get(id) != Some(upto));
    let range = |(id, upto): (&PartitionId, &Position)| Range {
        end: Bound::Excluded(layout::change_key(*id, upto.next())),
        ..layout::changes_from(*id, Position(0))
    };
    let ranges: Vec<Range> = advanced.map(range).collect();
    if ranges.is_empty() {
        return;
    }
    let Some(mut load) = node.engine.load(&ranges) else { return };
    match rt::blocking(move || load.finish(None)).await {
        Ok(()) => *reclaimed = trimmed,
        Err(error) => tracing::debug!(%error, "trimmed change records are not freed yet"),
    }
}
