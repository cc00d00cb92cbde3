//! The reasons why a request has no result.

use crate::admission::Overloaded;
use meridian_api::fencing::Hold;
use meridian_base::NodeId;
use meridian_partition::header::Freeze;

/// Why a partition did not answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Nothing was done: another replica leads, perhaps this one.
    #[error("not the leader")]
    NotLeader {
        /// Who leads, where it is known.
        hint: Option<NodeId>,
    },
    /// Nothing was done, and nothing will be: ask again.
    #[error("not applied; retry the request")]
    Retry,
    /// The partition is frozen: the request belongs to another region.
    #[error("frozen for an evacuation")]
    Held(Freeze),
    /// The key is not in the partition's range, or the partition is sealed.
    #[error("the key is in another partition")]
    Elsewhere,
    /// The leader is short of disk, and nobody else can lead: nothing was done.
    #[error("short of disk")]
    ShortOfDisk,
    /// Admission control refused it, or it expired in a queue: nothing was done.
    #[error("overloaded")]
    Overloaded,
    /// Replication is behind by more than the table's RPO limit: nothing was done.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This node reaches no majority of the voters of a strong partition: nothing was done.
    #[error("no majority of the voters is reachable")]
    NoQuorum,
    /// Traffic is moving to another region: nothing was done.
    #[error("traffic is moving to another region")]
    Moving(Hold),
    /// The write may be applied, now or later, or never.
    #[error("the outcome is unknown")]
    Unknown,
    /// The replica cannot serve: its engine failed, is damaged, or the disk is full.
    #[error("the replica cannot serve: {0}")]
    Broken(String),
}

/// The reasons why a request has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// Nobody could serve it in time; it was surely not applied.
    #[error("no replica could serve the request")]
    Unavailable,
    /// It may have been applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The partition that was named has been split or removed; it was surely not applied.
    #[error("the partition was split")]
    Moved,
    /// The table is gone.
    #[error("no such table")]
    NoTable,
    /// The leader is short of disk; it was surely not applied.
    #[error("the leader is short of disk")]
    ShortOfDisk,
    /// Admission control refused it, or it expired in a queue; it was surely not applied.
    #[error("the node is overloaded")]
    Overloaded,
    /// Replication is behind by more than the table's RPO limit; it was surely not applied.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This region reaches no majority of the voters of a strong partition; it was surely not applied.
    #[error("no majority of the voters is reachable")]
    NoQuorum,
    /// This region does not serve the table's writes now; it was surely not applied.
    #[error("the table has another write region, or is being moved")]
    WriteRegion,
    /// This region's replica is being backfilled, and cannot forward to a complete one; it was surely not applied.
    #[error("the replica is being backfilled")]
    Incomplete,
    /// A replica is broken.
    #[error("{0}")]
    Broken(String),
}

impl From<Overloaded> for Refused {
    fn from(_: Overloaded) -> Self {
        Refused::Overloaded
    }
}
