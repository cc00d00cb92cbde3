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
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long an early trim of a stream is reported.
const EARLY_TRIM_REPORTED: Duration = Duration::from_secs(3600);

/// Tells how many bytes are free where a directory is.
pub type FreeBytes = Arc<dyn Fn(&Path) -> Result<u64, StorageError> + Send + Sync>;

/// What a node knows of its free disk.
#[derive(Debug, Default)]
pub struct DiskSpace {
    short: AtomicBool,
    refusing: AtomicBool,
    /// Less than half of the reserve is left.
    is_nearly_full: AtomicBool,
    room_bytes: Mutex<Option<u64>>,
    /// The nodes of the region that were short at the last health check, including this one.
    short_nodes: Mutex<BTreeSet<NodeId>>,
    /// The same for the nodes of other regions that share a strong table's stream with this one.
    short_remote_nodes: Mutex<BTreeSet<NodeId>>,
    /// When this node last trimmed the stream of each table early.
    early_trims: Mutex<BTreeMap<TableId, rt::Instant>>,
}

impl DiskSpace {
    /// True while less is free than there should be.
    pub fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// True while writes are refused where this node leads: it is short, and has tried to hand over.
    pub fn refuses(&self) -> bool {
        self.refusing.load(Ordering::Relaxed)
    }

    /// Deletes are accepted for as long as half of the reserve is left, because they are how users free space.
    pub fn refuses_deletes(&self) -> bool {
        self.refuses() && self.is_nearly_full.load(Ordering::Relaxed)
    }

    /// The free space above the minimum; none before the first reading.
    pub fn room_bytes(&self) -> Option<u64> {
        *self.room_bytes.lock().expect("no holder panics")
    }

    /// Refuses writes until there is room again.
    pub fn refuse(&self) {
        self.refusing.store(true, Ordering::Relaxed);
    }

    pub fn note_short_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.short_nodes.lock().expect("no holder panics") = nodes;
    }

    pub fn note_short_remote_nodes(&self, nodes: BTreeSet<NodeId>) {
        *self.short_remote_nodes.lock().expect("no holder panics") = nodes;
    }

    pub fn is_short_on_any(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        let short = self.short_nodes.lock().expect("no holder panics");
        let remote = self.short_remote_nodes.lock().expect("no holder panics");
        nodes.any(|node| short.contains(&node) || remote.contains(&node))
    }

    /// Records that a stream lost records for lack of space. Returns true unless that is being reported already.
    pub fn note_early_trim(&self, table: TableId) -> bool {
        self.early_trims.lock().expect("no holder panics").insert(table, rt::now()).is_none()
    }

    /// The tables whose streams this node has recently trimmed early.
    pub fn early_trims(&self) -> Vec<TableId> {
        let mut trims = self.early_trims.lock().expect("no holder panics");
        trims.retain(|_, at| at.elapsed() < EARLY_TRIM_REPORTED);
        trims.keys().copied().collect()
    }

    /// Records a reading. Writes resume only at a quarter above the minimum, so that a node near
    /// the threshold does not flap.
    pub fn note(&self, free: u64, least: u64) {
        *self.room_bytes.lock().expect("no holder panics") = Some(free.saturating_sub(least));
        self.is_nearly_full.store(free < least / 2, Ordering::Relaxed);
        let short = if self.is_short() { free < resume_at(least) } else { free < least };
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

/// Free bytes from which on a node that was short has room again.
fn resume_at(least: u64) -> u64 {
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
            disk_space.note(free, 100);
            assert_eq!(disk_space.is_short(), short, "{free}");
        }
        disk_space.note(0, 0);
        assert!(!disk_space.is_short(), "0 turns it off");
    }
}
