//! Decides which part of a group's log is purged, and when.
//!
//! A member that receives a snapshot needs every entry after it. On a slow link those entries could
//! be purged before the transfer ends, and the member would need one snapshot after another.
//! Automatic purging in openraft is therefore disabled. This module purges instead, and retains the
//! entries that follow a snapshot in transit.
//!
//! A leader also keeps the entries that a member is not known to have, up to [`RETAINED_ENTRIES_MAX`], so that
//! a restart costs no snapshot and a dead member does not let the log grow without bound.
//!
//! Tested below and by every simulation seed.

use crate::types::Config;
use meridian_base::{LogIndex, NodeId};
use openraft::async_runtime::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// The number of entries kept before the engine's durable position, so that a member needs no snapshot after a short
/// absence.
const KEPT_ENTRIES: u64 = 8192;
/// The most entries that a leader keeps for a lagging member. The node's limit on the size of the log applies too.
const RETAINED_ENTRIES_MAX: u64 = 65_536;

#[derive(Default)]
struct SnapshotsInTransit {
    next: u64,
    /// By ticket, the receiver of each snapshot in transit and the last entry that the snapshot covers.
    covered: BTreeMap<u64, (NodeId, u64)>,
}

/// The purge limits that one group's snapshots in transit impose.
#[derive(Default)]
pub(crate) struct PurgeHolds(Mutex<SnapshotsInTransit>);

/// Retains the entries after a snapshot until this guard is dropped.
pub(crate) struct PurgeHold {
    holds: Arc<PurgeHolds>,
    ticket: u64,
}

impl PurgeHolds {
    fn snapshots(&self) -> MutexGuard<'_, SnapshotsInTransit> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Retains the entries after `covered` for the receiver of a snapshot.
    pub(crate) fn retain_after(self: &Arc<Self>, receiver: NodeId, covered: u64) -> PurgeHold {
        let mut snapshots = self.snapshots();
        snapshots.next += 1;
        let ticket = snapshots.next;
        snapshots.covered.insert(ticket, (receiver, covered));
        PurgeHold { holds: Arc::clone(self), ticket }
    }

    /// The last log index, at most `upto`, that can be purged without affecting a snapshot in transit.
    pub(crate) fn purge_limit(&self, upto: u64) -> u64 {
        self.snapshots().covered.values().map(|(_, covered)| *covered).fold(upto, u64::min)
    }

    /// The members that are receiving a snapshot, or have just installed one.
    pub(crate) fn receivers(&self) -> BTreeSet<NodeId> {
        self.snapshots().covered.values().map(|(receiver, _)| *receiver).collect()
    }
}

impl Drop for PurgeHold {
    fn drop(&mut self) {
        self.holds.snapshots().covered.remove(&self.ticket);
    }
}

/// The last entry that may be purged, given the last durable one and the last one that each member is known to have.
/// Only a leader knows its members' positions; `matched` is empty on the others.
fn purge_point(durable: u64, matched: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    let everywhere = matched.fold(durable.checked_sub(KEPT_ENTRIES), Option::min);
    everywhere.max(durable.checked_sub(RETAINED_ENTRIES_MAX))
}

/// Purges the log whenever the engine's durable position advances, until the replica stops.
pub(crate) async fn run_purger(
    raft: openraft::Raft<Config, crate::machine::Machine>,
    mut durable: watch::Receiver<Option<LogIndex>>,
    holds: Arc<PurgeHolds>,
) {
    while durable.changed().await.is_ok() {
        let Some(LogIndex(covered)) = *durable.borrow_and_update() else { continue };
        let members = raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let matched = members.into_values().map(|id| id.map(|id| id.index));
        let Some(upto) = purge_point(covered, matched) else { continue };
        if raft.trigger().purge_log(holds.purge_limit(upto)).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_retains_what_a_member_lacks_up_to_a_bound() {
        let point =
            |durable, matched: &[Option<u64>]| purge_point(durable, matched.iter().copied());
        let usual = Some(20_000 - KEPT_ENTRIES);
        assert_eq!(point(20_000, &[]), usual, "a follower");
        assert_eq!(point(20_000, &[Some(20_000), Some(19_000)]), usual);
        assert_eq!(point(20_000, &[Some(20_000), Some(500)]), Some(500));
        assert_eq!(point(20_000, &[Some(20_000), None]), None, "a new leader does not know yet");
        for dead in [Some(500), None] {
            let bounded = Some(100_000 - RETAINED_ENTRIES_MAX);
            assert_eq!(point(100_000, &[Some(100_000), dead]), bounded);
        }
    }

    #[test]
    fn what_follows_a_snapshot_on_its_way_stays() {
        let holds = Arc::new(PurgeHolds::default());
        assert_eq!(holds.purge_limit(100), 100);
        let first = holds.retain_after(NodeId(2), 40);
        let second = holds.retain_after(NodeId(3), 70);
        assert_eq!(holds.purge_limit(100), 40);
        assert_eq!(holds.purge_limit(30), 30);
        drop(first);
        assert_eq!(holds.receivers(), BTreeSet::from([NodeId(3)]));
        assert_eq!(holds.purge_limit(100), 70);
        drop(second);
        assert_eq!(holds.purge_limit(100), 100);
    }
}
