//! The reasons why a request has no result.

use crate::admission::Overloaded;
use meridian_base::NodeId;
use meridian_partition::header::Freeze;
use meridian_routing::fencing::Hold;

/// Why a replica did not serve a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The request had no effect, because this replica is not the leader, or has only just become it.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if it is known.
        hint: Option<NodeId>,
    },
    /// The request had no effect and never will, so the sender can retry it.
    #[error("not applied; retry the request")]
    Retry,
    /// The partition is frozen: the request belongs to another region.
    #[error("frozen for an evacuation")]
    Frozen(Freeze),
    /// The key is not in the partition's range, or the partition is sealed.
    #[error("the key is in another partition")]
    WrongPartition,
    /// The leader is short of disk space, and no other voter can lead. The request had no effect.
    #[error("short of disk")]
    ShortOfDisk,
    /// Admission control refused the request, or it expired in a queue. It had no effect.
    #[error("overloaded")]
    Overloaded,
    /// Replication is behind by more than the table's RPO limit. The request had no effect.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This node reaches no majority of the voters of a strong partition. The request had no effect.
    #[error("no majority of the voters is reachable")]
    NoQuorum,
    /// Traffic is moving to another region. The request had no effect.
    #[error("traffic is moving to another region")]
    Moving(Hold),
    /// The write may have been applied, may be applied later, or may never be applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The replica cannot serve: its engine failed, is damaged, or the disk is full.
    #[error("the replica cannot serve: {0}")]
    Broken(String),
}

/// Why an item request failed after its retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// No replica could serve the request in time; it was certainly not applied.
    #[error("no replica could serve the request")]
    Unavailable,
    /// The request may have been applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The addressed partition has been split or removed; the request was certainly not applied.
    #[error("the partition was split")]
    Moved,
    /// The table does not exist.
    #[error("no such table")]
    NoTable,
    /// The leader is short of disk space; the request was certainly not applied.
    #[error("the leader is short of disk")]
    ShortOfDisk,
    /// Admission control refused the request, or it expired in a queue; it was certainly not applied.
    #[error("the node is overloaded")]
    Overloaded,
    /// Replication is behind by more than the table's RPO limit; the request was certainly not applied.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This region reaches no majority of the voters of a strong partition; the request was certainly not applied.
    #[error("no majority of the voters is reachable")]
    NoQuorum,
    /// This region does not serve the table's writes now; the request was certainly not applied.
    #[error("the table has another write region, or is being moved")]
    WriteRegion,
    /// This region's replica is being backfilled, and cannot forward to a complete one; the request was certainly not
    /// applied.
    #[error("the replica is being backfilled")]
    Incomplete,
    /// Traffic is moving to another region; the request was certainly not applied.
    #[error("traffic is moving to another region")]
    Hold(Hold),
    /// A replica is broken.
    #[error("{0}")]
    Broken(String),
}

impl ItemError {
    /// Why a router must hold the request and resend it later.
    pub fn hold(&self) -> Option<Hold> {
        match self {
            ItemError::Hold(hold) => Some(*hold),
            _ => None,
        }
    }
}

impl From<Overloaded> for Refused {
    fn from(_: Overloaded) -> Self {
        Refused::Overloaded
    }
}
