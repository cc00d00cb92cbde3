//! What the other nodes of this region have received from origin partitions that have fallen silent here.
//!
//! A sender can switch to another receiving node. A node with a replica of the range learns that from the replica. Any
//! other node has to ask, or it would report a growing lag.
//!
//! Tested by `cluster_tests/faults/paused_replication.rs` of `meridian-node`.

use crate::context::Replication;
use crate::progress::{ALL_TABLES, Heard, MOVED_AFTER};
use meridian_base::{Hlc, Received, TableId};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a longer silence, a node without a replica stops asking, and no longer knows the lag.
pub const HEARD_AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct OtherReceivers(Mutex<BTreeMap<TableId, Vec<Received>>>);

impl OtherReceivers {
    fn received(&self) -> MutexGuard<'_, BTreeMap<TableId, Vec<Received>>> {
        self.0.lock().expect("no holder panics")
    }

    /// Runs until the node stops. It sends nothing unless such a partition is silent.
    pub async fn poll(&self, node: &Replication) {
        loop {
            rt::sleep(POLL_INTERVAL).await;
            let is_in_doubt = |heard: &Heard| {
                (MOVED_AFTER..=HEARD_AGE_MAX).contains(&heard.silent)
                    && node.marks_to_notify(heard).is_empty()
            };
            let heard = node.regions.replication_progress.heard(&ALL_TABLES).into_iter();
            let tables: BTreeSet<TableId> = heard.filter(is_in_doubt).map(|it| it.table).collect();
            let Some((first, last)) = tables.first().zip(tables.last()) else {
                self.received().clear();
                continue;
            };
            let status = node.standing_in(node.regions.own(), *first..=*last).await;
            *self.received() = tables.iter().map(|id| (*id, status.received_of(*id))).collect();
            rt::sleep(status.extra_delay()).await;
        }
    }

    /// The newest closed timestamp that any node had of an origin partition.
    pub fn closed(&self, heard: &Heard) -> Option<Hlc> {
        let Received { region, partition, .. } = heard.received;
        let all = self.received();
        let mut of_table = all.get(&heard.table)?.iter();
        of_table.find(|it| (it.region, it.partition) == (region, partition)).map(|it| it.closed)
    }

    /// Whether any node has heard a descendant of an origin partition.
    pub fn has_superseded(&self, heard: &Heard) -> bool {
        let all = self.received();
        all.get(&heard.table).into_iter().flatten().any(|it| it.supersedes(&heard.received))
    }
}
