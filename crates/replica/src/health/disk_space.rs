//! Low disk space: a node that is short of space gives up its leaderships and rejects writes until
//! space is freed.
//!
//! Below `disk_free_bytes_min`, the node transfers every leadership to a voter that has space. If
//! there is no such voter, it keeps the leadership, rejects writes except deletes, and serves reads. It continues
//! to store entries as a follower, using the space below the threshold as a reserve.
//!
//! # Invariants
//!
//! - A write that is rejected for lack of space was not proposed.
//! - Leadership is never transferred to a node that also reports low space.
//!
//! Tested by `cluster_tests/recovery/full_disk.rs`, and on a small file system by `tests/operations`.

use meridian_base::{NodeId, TableId};
use meridian_runtime as rt;
use meridian_storage::StorageError;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long an early trim of a stream is reported.
const EARLY_TRIM_REPORTED: Duration = Duration::from_secs(3600);

/// Returns the free bytes of the file system that contains a directory.
pub type FreeBytes = Arc<dyn Fn(&Path) -> Result<u64, StorageError> + Send + Sync>;

/// What is wrong with a node's data directory, apart from a lack of free bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFault {
    /// It was deleted, replaced or unmounted. The node acts as if it had no space.
    Lost,
    /// The node is short of disk because few inodes remain.
    ShortOfInodes,
    /// The last check failed with this error.
    Unchecked(String),
}

/// The free disk space of a node, and the nodes that are short of it.
#[derive(Debug, Default)]
pub struct DiskSpace {
    short: AtomicBool,
    refusing: AtomicBool,
    /// Less than half of the reserve is left.
    is_nearly_full: AtomicBool,
    spare_bytes: Mutex<Option<u64>>,
    fault: Mutex<Option<DiskFault>>,
    /// The nodes of the region that were short at the last health check, including this one.
    short_nodes: Mutex<BTreeSet<NodeId>>,
    /// The same set for the nodes of other regions that share a strong table's stream with this node.
    short_remote_nodes: Mutex<BTreeSet<NodeId>>,
    /// When this node last trimmed the stream of each table early.
    early_trims: Mutex<BTreeMap<TableId, rt::Instant>>,
}

impl DiskSpace {
    /// Whether the free space is below the minimum.
    pub fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Whether this node refuses writes as a leader, because it is short of disk and has tried to transfer its
    /// leaderships.
    pub fn refuses_writes(&self) -> bool {
        self.refusing.load(Ordering::Relaxed)
    }

    /// Deletes are accepted for as long as half of the reserve is left, because they are how users free space.
    pub fn refuses_deletes(&self) -> bool {
        self.refuses_writes() && self.is_nearly_full.load(Ordering::Relaxed)
    }

    /// The free space above the minimum; none before the first reading.
    pub fn spare_bytes(&self) -> Option<u64> {
        *self.spare_bytes.lock().expect("the lock is not poisoned")
    }

    pub fn fault(&self) -> Option<DiskFault> {
        self.fault.lock().expect("the lock is not poisoned").clone()
    }

    /// Records the outcome of a check. Returns true if it differs from the previous one.
    pub fn record_fault(&self, fault: Option<DiskFault>) -> bool {
        let mut known = self.fault.lock().expect("the lock is not poisoned");
        let has_changed = *known != fault;
        *known = fault;
        has_changed
    }

    /// Refuses writes until there is enough free space again.
    pub fn start_refusing_writes(&self) {
        self.refusing.store(true, Ordering::Relaxed);
    }

    pub fn note_short_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.short_nodes.lock().expect("the lock is not poisoned") = nodes;
    }

    pub fn note_short_remote_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.short_remote_nodes.lock().expect("the lock is not poisoned") = nodes;
    }

    pub fn is_short_on_any(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        let short = self.short_nodes.lock().expect("the lock is not poisoned");
        let remote = self.short_remote_nodes.lock().expect("the lock is not poisoned");
        nodes.any(|node| short.contains(&node) || remote.contains(&node))
    }

    /// Records that a stream lost records for lack of space. Returns true unless that is being reported already.
    pub fn note_early_trim(&self, table: TableId) -> bool {
        self.early_trims
            .lock()
            .expect("the lock is not poisoned")
            .insert(table, rt::now())
            .is_none()
    }

    /// The tables whose streams this node has recently trimmed before their retention ended, for lack of space.
    pub fn early_trims(&self) -> Vec<TableId> {
        let mut trims = self.early_trims.lock().expect("the lock is not poisoned");
        trims.retain(|_, at| at.elapsed() < EARLY_TRIM_REPORTED);
        trims.keys().copied().collect()
    }

    /// Records a reading. Writes resume only at a quarter above the minimum, so that a node near
    /// the threshold does not flap.
    pub fn record_free_bytes(&self, free: u64, least: u64) {
        *self.spare_bytes.lock().expect("the lock is not poisoned") =
            Some(free.saturating_sub(least));
        self.is_nearly_full.store(free < least / 2, Ordering::Relaxed);
        let short =
            if self.is_short() { free < resume_threshold_bytes(least) } else { free < least };
        if short == self.short.swap(short, Ordering::Relaxed) {
            return;
        }
        if short {
            tracing::warn!(
                free,
                least,
                "low disk space: this node transferred its leaderships or refuses writes"
            );
        } else {
            self.refusing.store(false, Ordering::Relaxed);
            tracing::info!(free, "disk space is sufficient again: this node accepts writes");
        }
    }
}

/// The free space at which a node is no longer short of disk.
fn resume_threshold_bytes(least: u64) -> u64 {
    least.saturating_add(least / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_at_the_edge_does_not_go_to_and_fro() {
        let disk_space = DiskSpace::default();
        let readings =
            [(100, false), (99, true), (100, true), (124, true), (125, false), (100, false)];
        for (free, short) in readings {
            disk_space.record_free_bytes(free, 100);
            assert_eq!(disk_space.is_short(), short, "{free}");
        }
        disk_space.record_free_bytes(0, 0);
        assert!(!disk_space.is_short(), "0 turns it off");
    }
}
