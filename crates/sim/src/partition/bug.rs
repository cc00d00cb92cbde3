//! Bugs planted in the product to show that the simulation finds them.

use meridian_runtime as rt;
use meridian_storage::engine::lsm::Planted;

/// A planted bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A leader treats entries as replicated before a follower has them.
    AckBeforeQuorum,
    /// A disk acknowledges a sync without performing it.
    AckBeforeFsync,
    /// A replica accepts any sequence of the current incarnation.
    FenceByTerm,
    /// A pipeline reports a failed condition without confirming its leadership or awaiting the writes on which the
    /// failure depends.
    AnswersAtOnce,
    /// A tree does not sync its manifest.
    ListNotSynced,
    /// A compaction keeps the oldest value of a key.
    OldestWins,
    /// A tree removes a file that is still being read.
    RemovedWhileRead,
    /// A tree exposes bulk-loaded data before the data is durable.
    ShownTooEarly,
    /// See [`rt::Planted`] for the bugs of read leases.
    LeaseWithoutQuorum,
    LeaseSurvivesTransfer,
    LeaseIgnoresPause,
}

impl Bug {
    pub const ALL: [Bug; 11] = [
        Bug::AckBeforeQuorum,
        Bug::AckBeforeFsync,
        Bug::FenceByTerm,
        Bug::AnswersAtOnce,
        Bug::ListNotSynced,
        Bug::OldestWins,
        Bug::RemovedWhileRead,
        Bug::ShownTooEarly,
        Bug::LeaseWithoutQuorum,
        Bug::LeaseSurvivesTransfer,
        Bug::LeaseIgnoresPause,
    ];

    /// The bug that is planted through the runtime.
    pub fn of_runtime(self) -> Option<rt::Planted> {
        match self {
            Bug::AnswersAtOnce => Some(rt::Planted::AnswersAtOnce),
            Bug::LeaseWithoutQuorum => Some(rt::Planted::LeaseWithoutQuorum),
            Bug::LeaseSurvivesTransfer => Some(rt::Planted::LeaseSurvivesTransfer),
            Bug::LeaseIgnoresPause => Some(rt::Planted::LeaseIgnoresPause),
            _ => None,
        }
    }

    /// The fault that is planted into the tree itself.
    pub fn of_tree(self) -> Option<Planted> {
        match self {
            Bug::OldestWins => Some(Planted::OldestWins),
            Bug::RemovedWhileRead => Some(Planted::RemovedWhileRead),
            Bug::ShownTooEarly => Some(Planted::ShownTooEarly),
            _ => None,
        }
    }

    /// The bug's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Bug::AckBeforeQuorum => "ack-before-quorum",
            Bug::AckBeforeFsync => "ack-before-fsync",
            Bug::FenceByTerm => "fence-by-term",
            Bug::AnswersAtOnce => "answers-at-once",
            Bug::ListNotSynced => "list-not-synced",
            Bug::OldestWins => "oldest-wins",
            Bug::RemovedWhileRead => "removed-while-read",
            Bug::ShownTooEarly => "shown-too-early",
            Bug::LeaseWithoutQuorum => "lease-without-quorum",
            Bug::LeaseSurvivesTransfer => "lease-survives-transfer",
            Bug::LeaseIgnoresPause => "lease-ignores-pause",
        }
    }

    pub fn from_name(name: &str) -> Option<Bug> {
        Bug::ALL.into_iter().find(|bug| bug.name() == name)
    }
}
