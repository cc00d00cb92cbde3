//! Monitors the data directory. When it is lost or short of bytes or inodes, the node transfers its leaderships away
//! and frees trimmed change records. Also decides whether an unreadable engine is rebuilt.
//!
//! Tested below, and by `cluster_tests/recovery/full_disk.rs` and `cluster_tests/recovery/damage.rs` of `meridian-node`.

use futures_util::future::join_all;
use meridian_base::{NodeId, PartitionId, Position};
use meridian_partition::{Consumer, layout};
use meridian_replica::context::NodeContext;
use meridian_replica::health::disk_space::{DiskFault, FreeBytes};
use meridian_replica::health::leaderships::transfer_all_leaderships;
use meridian_replica::health::observe::{self, Scope};
use meridian_replica::messages::control::ControlResponse;
use meridian_replica::options::DataDir;
use meridian_replica::tasks::task_board::TaskReporter;
use meridian_runtime as rt;
use meridian_storage::{Inodes, OpenDataDir, Range, StorageError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Interval between checks of the free disk space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each reclamation flushes the memtable and discards the compactions that it overlaps.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two checks of a read that has failed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The counterpart of `disk_free_bytes_min`. On a small file system, it is a tenth of all inodes.
const FREE_INODES_MIN: u64 = 1000;

struct DiskCheck {
    path: PathBuf,
    free_bytes: FreeBytes,
    /// A simulated volume has only free bytes.
    is_real: bool,
    identified: OnceLock<OpenDataDir>,
}

enum Reading {
    Lost,
    Present { free_bytes: u64, inodes: Option<Inodes> },
}

impl DiskCheck {
    fn read(&self) -> Result<Reading, StorageError> {
        let mut inodes = None;
        if self.is_real {
            let directory = self.directory()?;
            if !directory.is_in_place()? {
                return Ok(Reading::Lost);
            }
            inodes = directory.inodes()?;
        }
        Ok(Reading::Present { free_bytes: (self.free_bytes)(&self.path)?, inodes })
    }

    fn directory(&self) -> Result<&OpenDataDir, StorageError> {
        if let Some(directory) = self.identified.get() {
            return Ok(directory);
        }
        let directory = OpenDataDir::identify(&self.path)?;
        Ok(self.identified.get_or_init(|| directory))
    }
}

/// Runs until the node stops. Returns immediately for a node that stores its data in memory.
pub async fn watch(node: Arc<NodeContext>, report: Arc<TaskReporter>) {
    let Some(volume) = node.options.data.volume() else { return };
    let check = Arc::new(DiskCheck {
        path: volume.path().to_owned(),
        free_bytes: Arc::clone(&node.options.free_bytes),
        is_real: matches!(node.options.data, DataDir::Path(_)),
        identified: OnceLock::new(),
    });
    let mut reclaimed = BTreeMap::new();
    let mut reclaim_at = rt::now();
    let mut recheck_at = rt::now();
    loop {
        let checked = Arc::clone(&check);
        record_reading(&node, &report, rt::blocking(move || checked.read()).await);
        if rt::now() >= recheck_at
            && let Some(error) = node.engine.read_failure()
        {
            recheck_read(&node, error).await;
            recheck_at = rt::now() + RECHECK_INTERVAL;
        }
        let waited = node.engine.longest_wait();
        metrics::histogram!("meridian_engine_wait_seconds").record(waited.as_secs_f64());
        let is_short = node.disk_space.is_short();
        if is_short {
            transfer_all_leaderships(&node).await;
            node.disk_space.start_refusing_writes();
            if rt::now() >= reclaim_at {
                reclaim_change_logs(&node, &mut reclaimed).await;
                reclaim_at = rt::now() + RECLAIM_INTERVAL;
            }
        }
        rt::tick(POLL_INTERVAL).await;
    }
}

fn record_reading(
    node: &NodeContext,
    report: &TaskReporter,
    reading: Result<Reading, StorageError>,
) {
    let free_bytes_min = node.options.disk_free_bytes_min;
    let disk_space = &node.disk_space;
    match reading {
        Ok(Reading::Present { free_bytes, inodes }) => {
            report.record_success(true);
            let usable =
                inodes.map_or(free_bytes, |it| usable_bytes(free_bytes, free_bytes_min, it));
            disk_space.record_free_bytes(usable, free_bytes_min);
            let lacks_inodes = disk_space.is_short() && usable < free_bytes;
            disk_space.record_fault(lacks_inodes.then_some(DiskFault::ShortOfInodes));
            metrics::gauge!("meridian_disk_free_bytes").set(free_bytes as f64);
            if let Some(inodes) = inodes {
                metrics::gauge!("meridian_disk_free_inodes").set(inodes.free as f64);
            }
        }
        Ok(Reading::Lost) => {
            report.record_failure("the data directory was deleted, replaced or unmounted");
            if disk_space.record_fault(Some(DiskFault::Lost)) {
                tracing::error!(
                    "the data directory was deleted, replaced or unmounted, so this node refuses writes; \
                     read docs/operations/damaged-data.md before restarting it"
                );
            }
            // This applies even where a minimum of zero turns the check of free space off.
            disk_space.record_free_bytes(0, free_bytes_min.max(2));
        }
        Err(error) => {
            report.record_failure(format!("cannot read the free disk space: {error}"));
            // A failed check is no evidence that a lost directory is back.
            if disk_space.fault() != Some(DiskFault::Lost)
                && disk_space.record_fault(Some(DiskFault::Unchecked(error.to_string())))
            {
                tracing::warn!(%error, "cannot read the free disk space");
            }
        }
    }
    let fault = disk_space.fault();
    let is_unchecked = matches!(fault, Some(DiskFault::Unchecked(_)));
    let is_lost = fault == Some(DiskFault::Lost);
    metrics::gauge!("meridian_disk_short").set(f64::from(disk_space.is_short() && !is_lost));
    metrics::gauge!("meridian_disk_lost").set(f64::from(is_lost));
    metrics::gauge!("meridian_disk_check_failed").set(f64::from(is_unchecked));
}

/// The free bytes, reduced when inodes are scarce so that both reach their minimum together.
fn usable_bytes(free_bytes: u64, free_bytes_min: u64, inodes: Inodes) -> u64 {
    let inodes_min = FREE_INODES_MIN.min(inodes.total / 10);
    if free_bytes_min == 0 || inodes.free >= 2 * inodes_min {
        return free_bytes;
    }
    free_bytes.min(free_bytes_min.saturating_mul(inodes.free) / inodes_min)
}

/// Repeats a failed read. If the engine then records damage, the node stops and rebuilds the engine at its next start.
async fn recheck_read(node: &NodeContext, error: String) {
    let engine = Arc::clone(&node.engine);
    let can_rebuild = can_rebuild(node).await;
    tracing::error!(
        error,
        can_rebuild,
        "a file of the engine is unreadable; check the disk: see docs/operations/damaged-data.md"
    );
    rt::blocking(move || engine.recheck_read_failure(can_rebuild)).await;
}

/// Whether every replica on this node has other voters, and all of them are intact. Otherwise a rebuild could discard
/// readable data that no other node has. A node reports its own failed read before it queries the others, so two nodes
/// never rebuild together.
async fn can_rebuild(node: &NodeContext) -> bool {
    let state = node.control.region_state();
    let regional = state.partitions().values().filter(|record| !state.is_strong(record.id));
    let mut groups: Vec<Vec<NodeId>> =
        regional.map(|record| record.replicas.voters.clone()).collect();
    // The catalog lacks the voters that a strong partition has in other regions.
    let strong =
        node.hosting.partitions().into_iter().filter(|partition| partition.strong.is_some());
    groups.extend(strong.map(|partition| partition.group.status().voters));
    groups.retain(|voters| voters.contains(&node.id()));

    let members = state.nodes().iter().filter(|(_, known)| !known.state.is_removed());
    let members: BTreeSet<NodeId> = members.map(|(id, _)| *id).collect();
    let mut others = members.clone();
    others.extend(groups.iter().flatten());
    others.remove(&node.id());
    let responses = join_all(others.into_iter().map(|id| async move {
        let response = observe::request_report(node, id, &Scope::Some(Vec::new())).await?;
        matches!(response, ControlResponse::Observed { is_intact: true, .. }).then_some(id)
    }));
    let mut intact: BTreeSet<NodeId> = responses.await.into_iter().flatten().collect();
    intact.retain(|id| state.nodes().get(id).is_none_or(|it| it.state.log_loss_id().is_none()));

    let has_copies = |voters: &Vec<NodeId>| {
        voters.len() > 1 && voters.iter().all(|id| *id == node.id() || intact.contains(id))
    };
    !intact.is_disjoint(&members) && groups.iter().all(has_copies)
}

/// Frees the files of trimmed stream records. Trimming only marks records as deleted, and the compaction that would
/// drop them waits for further writes. `reclaimed` holds the position that each partition has reached.
async fn reclaim_change_logs(node: &NodeContext, reclaimed: &mut BTreeMap<PartitionId, Position>) {
    let mut hosted = node.hosting.partitions();
    hosted.retain(|partition| partition.cursor(Consumer::Stream).is_some());
    let trimmed: BTreeMap<PartitionId, Position> = hosted
        .iter()
        .map(|partition| (partition.spec.partition, partition.replica.header().trimmed))
        .collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scarce_inodes_count_like_scarce_bytes() {
        let usable = |free, total| usable_bytes(1_000_000, 5_000, Inodes { free, total });
        assert_eq!([0, 999, 1_000].map(|free| usable(free, 1 << 20)), [0, 4_995, 5_000]);
        assert_eq!(usable(2_000, 1 << 20), 1_000_000);
        assert_eq!([usable(15, 300), usable(200, 300)], [2_500, 1_000_000]);
        let scarce = Inodes { free: 1_500, total: 1 << 20 };
        assert_eq!(usable_bytes(10, 5_000, scarce), 10);
        assert_eq!(usable_bytes(10, 0, scarce), 10, "a minimum of zero turns the check off");
    }
}
