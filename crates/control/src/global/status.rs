//! The status of a region and the legal transitions.
//!
//! Planned: `Active → Draining → Evacuated → Recovering → Active`; a drain can be aborted back to
//! Active. Unplanned: any status `→ Lost → Recovering → Active`: a region may also die while it is
//! drained, evacuated or recovering, and must then stop blocking the others.
//!
//! # Invariants
//!
//! - The only transitions to Active are from Recovering and from an aborted drain.
//!
//! Tested by the table of all moves in `global/tests.rs`.

use crate::table::ReplicaStatus;
use serde::{Deserialize, Serialize};

/// Whether a region takes traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionStatus {
    Active,
    /// Hands its traffic over; its partitions are being frozen.
    Draining {
        /// The region that takes over.
        target: String,
    },
    /// Everything that it acknowledged is in the other regions; takes no traffic.
    Evacuated,
    /// Silent, or said to be by an operator; what only it has is stranded.
    Lost,
    /// Catches up and sends what only it had; takes no traffic yet.
    Recovering,
}

/// The part that another region's replica plays in a table's RPO limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RpoRole {
    /// Its acknowledgements count.
    pub counts: bool,
    /// It is expected to acknowledge, so the limit is not waived.
    pub is_expected: bool,
}

impl RpoRole {
    /// `region` is `None` if the global state does not list the replica's region.
    pub fn of(replica: ReplicaStatus, region: Option<&RegionStatus>) -> RpoRole {
        let (counts, is_expected) = match (replica, region) {
            // Only an Active replica relays what it holds if the writing region is lost.
            (
                ReplicaStatus::Creating | ReplicaStatus::CreationFailed | ReplicaStatus::Deleting,
                _,
            )
            | (_, Some(RegionStatus::Lost)) => (false, false),
            // Waiting for a failback would stop the only region that serves the table.
            (_, Some(RegionStatus::Recovering)) => (true, false),
            (ReplicaStatus::Active, _) => (true, true),
        };
        RpoRole { counts, is_expected }
    }
}

impl RegionStatus {
    /// Tells whether a region may go from `self` to `to`.
    pub fn may_become(&self, to: &RegionStatus) -> bool {
        use RegionStatus::{Active, Draining, Evacuated, Lost, Recovering};
        match (self, to) {
            (Active, Draining { .. } | Lost)
            | (Draining { .. }, Active | Evacuated | Lost)
            | (Evacuated, Recovering | Lost)
            | (Lost, Recovering)
            | (Recovering, Active | Lost) => true,
            (Active, Active | Evacuated | Recovering)
            | (Draining { .. }, Draining { .. } | Recovering)
            | (Evacuated, Active | Draining { .. } | Evacuated)
            | (Lost, Active | Draining { .. } | Evacuated | Lost)
            | (Recovering, Draining { .. } | Evacuated | Recovering) => false,
        }
    }

    /// True for `Active`.
    pub fn is_active(&self) -> bool {
        *self == RegionStatus::Active
    }

    /// The status as commands print it.
    pub fn name(&self) -> &'static str {
        match self {
            RegionStatus::Active => "Active",
            RegionStatus::Draining { .. } => "Draining",
            RegionStatus::Evacuated => "Evacuated",
            RegionStatus::Lost => "Lost",
            RegionStatus::Recovering => "Recovering",
        }
    }
}
