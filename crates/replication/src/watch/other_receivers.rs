//! Tracks what the other nodes of this region have received from origin partitions that no longer send to this node.
//!
//! A sender can switch to another receiving node. A node with a replica of the key range learns that from the replica.
//! Any other node must ask, or it would report a growing lag.
//!
//! Tested by `cluster_tests/faults/paused_replication.rs` of `meridian-node`.

use crate::context::Replication;
use crate::progress::{ALL_TABLES, LastAnnouncement, MOVED_AFTER};
use meridian_base::{Announcement, Hlc, TableId};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// If an origin partition is silent for longer than this, a node without a replica stops asking, and its lag becomes
/// unknown.
pub const HEARD_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct OtherReceivers(Mutex<BTreeMap<TableId, Vec<Announcement>>>);

impl OtherReceivers {
    fn received(&self) -> MutexGuard<'_, BTreeMap<TableId, Vec<Announcement>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Runs until the node stops. It sends requests only while an origin partition without a local replica is silent.
    pub async fn poll(&self, replication: &Replication) {
        loop {
            rt::sleep(POLL_INTERVAL).await;
            let is_in_doubt = |heard: &LastAnnouncement| {
                (MOVED_AFTER..=HEARD_AGE_MAX).contains(&heard.silent)
                    && replication.overlapping_marks(heard).is_empty()
            };
            let heard = replication
                .regions
                .replication_progress
                .last_announcements(&ALL_TABLES)
                .into_iter();
            let tables: BTreeSet<TableId> = heard.filter(is_in_doubt).map(|it| it.table).collect();
            let Some((first, last)) = tables.first().zip(tables.last()) else {
                self.received().clear();
                continue;
            };
            let status =
                replication.status_of_tables(replication.regions.own_name(), *first..=*last).await;
            *self.received() = tables.iter().map(|id| (*id, status.received_of(*id))).collect();
            rt::sleep(status.extra_delay()).await;
        }
    }

    /// The newest closed timestamp that any node had of an origin partition.
    pub fn closed(&self, heard: &LastAnnouncement) -> Option<Hlc> {
        let Announcement { region, partition, .. } = heard.received;
        let all = self.received();
        let mut of_table = all.get(&heard.table)?.iter();
        of_table.find(|it| (it.region, it.partition) == (region, partition)).map(|it| it.closed)
    }

    /// Whether any node has received an announcement from a descendant of an origin partition.
    pub fn has_superseded(&self, heard: &LastAnnouncement) -> bool {
        let all = self.received();
        all.get(&heard.table).into_iter().flatten().any(|it| it.supersedes(&heard.received))
    }
}
