//! The settings with which a simulation changes the behaviour of production code: planted bugs and reduced
//! limits.
//!
//! A build without debug assertions, such as a release, compiles every use of a knob away. Other
//! builds have knobs only on a thread that simulates.

use std::cell::Cell;
use std::time::Duration;

/// A deliberate bug, which shows that the simulation of a cluster detects its consequences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A region that is catching up serves routed writes, and routers treat it as current.
    StaleRegionServes,
    /// A router fails over from a region that still serves clients as soon as the `auto` policy marks it Lost.
    RouterFollowsAutomaticLoss,
    /// Jobs and TTL expiry write in a region that has not caught up.
    StaleBackgroundWrites,
    /// A replicator counts a batch as acknowledged when it sends it.
    EarlyCursor,
    /// A partition drops tombstones without waiting for the other regions.
    EarlyTombstoneDrop,
    /// A region becomes Evacuated without proof that the others have its writes.
    EvacuationWithoutProof,
    /// A node closes timestamps for a sleeping partition without hearing from a majority.
    EarlySleepingTimestamp,
    /// A new leader updates an index from the end of the change log instead of from the cursor.
    SkippedIndexUpdate,
    /// A node looks for its peers only among the nodes of its bootstrap record.
    OnlyInitialPeers,
    /// A sealed parent lets its children publish watermarks without archiving its last changes.
    UnarchivedParent,
    /// Expiry deletes objects of the archive that a backup still needs.
    PrematureDeletion,
    /// A restore reads the child of a split without the history of its parent.
    ForgottenParent,
    /// A child updates an index without waiting for its parent.
    EarlyIndexHandover,
    /// A child invokes a trigger without waiting for its parent.
    EarlyTriggerHandover,
    /// A new leader continues a trigger at the end of the change log.
    SkippedDelivery,
    /// A child is opened while its parent still owns the items.
    EarlyChild,
    /// A child without a Raft log is deleted as a leftover.
    NewbornDeleted,
    /// A new replica of a retired parent owns the items of its range.
    RetiredOwner,
    /// Removing a parent's replica deletes the items of its range.
    ParentDeletesItems,
    /// A retried transaction is not looked up in the ancestors of its partitions.
    ForgottenToken,
    /// A split whose children have no leaders yet is aborted although the parent is sealed.
    AbortAfterSeal,
    /// A retired parent is removed before it is drained.
    EarlyParentRemoval,
    /// An RPO limit blocks a region's writes only after that region has learned that it is Lost.
    RpoByStatus,
    /// A new or woken leader assumes that the other regions have just acknowledged.
    RpoOpenAtStart,
    /// Acknowledgements to a Lost region count towards its RPO limit.
    RpoRenewedWhileLost,
    /// A new or woken leader refuses writes instead of waiting for its first acknowledgement.
    RpoWithoutGrace,
    /// A strong read trusts a leader without asking a quorum for its term.
    StrongReadWithoutQuorum,
    /// A strong read does not wait until the local replica has applied the commit index.
    StrongReadBeforeApply,
    /// The first replica of a joining region bootstraps the group instead of waiting as a learner.
    StrongSecondGroup,
    /// A region's change of voters replaces the voters of all regions.
    StrongVotersReplaced,
    /// A conversion counts as undone before the groups have left the other regions.
    StrongEndedWithoutProof,
    /// A table returns to one region without draining its transactions with other strong tables.
    ReversalWithoutDrain,
    /// Time to live is shown as disabled while a leader of a strong partition can still follow the old definition.
    ExpiryUnderOldDefinition,
    /// The regions of a strong table share one cursor for their streams, and one for their archives.
    StrongSharedCursors,
    /// A strong partition is sealed although only two of its three catalogs have recorded the children.
    SealAfterTwoConfirmations,
    /// A starting node asks only its own region whether its data directory was rolled back.
    StrongRegionalRollbackCheck,
    /// Traffic returns to a region as soon as it has caught up, without a handover.
    ReturnWithoutHandover,
    /// An evacuated region forwards requests without its fencing token.
    ForwardWithoutToken,
    /// A table gets its new write region as soon as the move has begun.
    MoveWithoutProof,
    /// A replica that is being backfilled evaluates requests.
    IncompleteReplicaServes,
    /// A backfilled replica takes over without waiting for the writes that it has forwarded.
    TakeoverWithoutProof,
    /// A table that has its only replica in an Evacuated region is never frozen.
    KeptTableNeverFrozen,
    /// Partitions accept the writes of a job's earlier attempts.
    UnfencedJobWrites,
    /// An item expires without waiting for the renewals of other regions.
    EarlyExpiry,
    /// A change whose version is ahead of the clock is acknowledged before it is merged.
    ParkedChangeAcknowledged,
    /// The archive does not record the times that a step of the clocks has made ambiguous.
    ClockStepUnrecorded,
    /// A read lease is renewed when a heartbeat is sent.
    LeaseWithoutQuorum,
    /// A read lease lasts for its full time although its term has ended.
    LeaseSurvivesTransfer,
    /// The clock of read leases stops while its process is paused.
    LeaseIgnoresPause,
    /// A pipeline responds to a failed condition without confirming its leadership, or awaiting the writes that it read.
    AnswersAtOnce,
    /// All items that are due expire in one command, whatever their size.
    UnboundedExpiry,
}

/// The default changes nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Knobs {
    pub planted: Option<Planted>,
    /// Replaces the time for which a partition must be idle before it sleeps.
    pub idle_before_sleep: Option<Duration>,
    /// Replaces the minimum interval between the batches that a partition sends to a global index.
    pub index_batch_interval: Option<Duration>,
    /// Replaces the feature level of a new cluster.
    pub feature_level: Option<u32>,
    /// Fixes the cost of the point requests that a node admits at a time.
    pub point_cost_max: Option<u64>,
    /// Replaces the interval at which stream shards roll over.
    pub shard_interval_ms: Option<u64>,
    /// Bounds the results of [`batch_size`].
    pub batch_size_max: Option<usize>,
    /// Replaces the bytes of items at which a partition's command is full.
    pub step_bytes: Option<usize>,
}

thread_local! {
    static KNOBS: Cell<Knobs> = Cell::default();
}

/// Sets the knobs for the simulation of this thread.
pub fn set_knobs(knobs: Knobs) {
    KNOBS.set(knobs);
}

#[inline]
pub fn knobs() -> Knobs {
    if cfg!(debug_assertions) && super::simulating() { KNOBS.get() } else { Knobs::default() }
}

/// The size of a batch or window. A simulation reduces it, so that its small tables need many batches.
#[inline]
pub fn batch_size(default_size: usize) -> usize {
    knobs().batch_size_max.map_or(default_size, |max| default_size.min(max))
}

#[inline]
pub fn is_planted(bug: Planted) -> bool {
    knobs().planted == Some(bug)
}

/// Executes a statement only if a simulation has planted the bug, as in
/// `planted!(EarlyCursor, return)`. This keeps the bug out of the real conditions.
#[macro_export]
macro_rules! planted {
    ($bug:ident, $effect:expr $(,)?) => {
        if $crate::is_planted($crate::Planted::$bug) {
            $effect;
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{start_simulation, stop_simulation};

    #[test]
    fn a_bug_is_planted_only_during_a_simulation_with_debug_assertions() {
        set_knobs(Knobs { planted: Some(Planted::EarlyCursor), ..Knobs::default() });
        assert!(!is_planted(Planted::EarlyCursor));
        start_simulation(1);
        assert_eq!(is_planted(Planted::EarlyCursor), cfg!(debug_assertions));
        assert!(!is_planted(Planted::OnlyInitialPeers));
        stop_simulation();
    }
}
