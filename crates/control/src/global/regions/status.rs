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
//! Tested by the table of all transitions in `global/tests.rs`.

use crate::table::ReplicaStatus;
use serde::{Deserialize, Serialize};

/// Whether a region takes traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionStatus {
    Active,
    /// The region is handing its traffic over, and its partitions are being frozen.
    Draining {
        /// The region that takes over.
        target: String,
    },
    /// The other regions have all writes that the region acknowledged. It takes no traffic.
    Evacuated,
    /// The region is silent, or an operator has declared it lost. Its unreplicated writes are stranded.
    Lost,
    /// The region is catching up and sending its stranded writes. It takes no traffic yet.
    Recovering,
}

/// The part that another region's replica plays in a table's RPO limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RpoRole {
    /// Whether the replica's acknowledgements count towards the limit.
    pub counts: bool,
    /// Whether the replica is expected to acknowledge writes. If no replica is, the limit is waived.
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

    /// Whether a region may write regardless of a table's RPO limit, given the roles of the table's other replicas.
    pub fn is_limit_waived(takes_traffic: bool, others: &[RpoRole]) -> bool {
        takes_traffic && !others.iter().any(|role| role.is_expected)
    }
}

impl RegionStatus {
    /// Whether the transition from `self` to `to` is legal.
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
