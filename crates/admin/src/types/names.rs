//! The names of states in responses. Scripts depend on these exact words.
//!
//! Pinned by the OpenAPI description.

use super::OperationState;
use crate::open_enum::open_enum;
use meridian_control::global::RegionStatus;
use meridian_control::global::operations::Outcome;
use meridian_control::health;
use meridian_control::region::Stage;
use meridian_control::table::{ReplicaStatus, TableStatus};

open_enum! {
    pub enum RegionState {
        Active = "Active",
        Draining = "Draining",
        Evacuated = "Evacuated",
        Lost = "Lost",
        Recovering = "Recovering",
        Removed = "Removed",
    }
}

impl From<&RegionStatus> for RegionState {
    fn from(value: &RegionStatus) -> Self {
        match value {
            RegionStatus::Active => Self::Active,
            RegionStatus::Draining { .. } => Self::Draining,
            RegionStatus::Evacuated => Self::Evacuated,
            RegionStatus::Lost => Self::Lost,
            RegionStatus::Recovering => Self::Recovering,
        }
    }
}

open_enum! {
    pub enum NodeState {
        Active = "Active",
        Joining = "Joining",
        Draining = "Draining",
        LostLog = "LostLog",
        Removed = "Removed",
    }
}

impl From<meridian_control::NodeState> for NodeState {
    fn from(value: meridian_control::NodeState) -> Self {
        match value {
            meridian_control::NodeState::Joining => Self::Joining,
            meridian_control::NodeState::Active => Self::Active,
            meridian_control::NodeState::Draining => Self::Draining,
            meridian_control::NodeState::LostLog { .. } => Self::LostLog,
            meridian_control::NodeState::Removed { .. } => Self::Removed,
        }
    }
}

open_enum! {
    pub enum PartitionState {
        Active = "Active",
        Splitting = "Splitting",
        Pending = "Pending",
        Retired = "Retired",
    }
}

impl From<Stage> for PartitionState {
    fn from(value: Stage) -> Self {
        match value {
            Stage::Active => Self::Active,
            Stage::Splitting => Self::Splitting,
            Stage::Pending => Self::Pending,
            Stage::Retired => Self::Retired,
        }
    }
}

open_enum! {
    pub enum TableState {
        Creating = "Creating",
        Active = "Active",
        Updating = "Updating",
        Deleting = "Deleting",
    }
}

impl OperationState {
    /// The state of a recorded operation, and its error if it has failed.
    pub fn of(ended: Option<&(u64, Outcome)>) -> (OperationState, Option<String>) {
        match ended {
            None => (OperationState::Running, None),
            Some((_, Outcome::Completed)) => (OperationState::Completed, None),
            Some((_, Outcome::Cancelled)) => (OperationState::Cancelled, None),
            Some((_, Outcome::Failed(reason))) => (OperationState::Failed, Some(reason.clone())),
        }
    }
}

impl From<TableStatus> for TableState {
    fn from(value: TableStatus) -> Self {
        match value {
            TableStatus::Creating => Self::Creating,
            TableStatus::Active => Self::Active,
            TableStatus::Updating => Self::Updating,
            TableStatus::Deleting => Self::Deleting,
        }
    }
}

open_enum! {
    pub enum ReplicaState {
        Creating = "Creating",
        CreationFailed = "CreationFailed",
        Active = "Active",
        Deleting = "Deleting",
    }
}

impl From<ReplicaStatus> for ReplicaState {
    fn from(value: ReplicaStatus) -> Self {
        match value {
            ReplicaStatus::Creating => Self::Creating,
            ReplicaStatus::CreationFailed => Self::CreationFailed,
            ReplicaStatus::Active => Self::Active,
            ReplicaStatus::Deleting => Self::Deleting,
        }
    }
}

open_enum! {
    pub enum Condition {
        Healthy = "healthy",
        Overloaded = "overloaded",
        Damaged = "damaged",
        Degraded = "degraded",
    }
}

impl From<health::Condition> for Condition {
    fn from(value: health::Condition) -> Self {
        match value {
            health::Condition::Healthy => Self::Healthy,
            health::Condition::Overloaded => Self::Overloaded,
            health::Condition::Damaged => Self::Damaged,
            health::Condition::Degraded => Self::Degraded,
        }
    }
}

open_enum! {
    pub enum Verdict {
        Healthy = "healthy",
        SlowNetwork = "slow-network",
        SlowDisk = "slow-disk",
        Stalled = "stalled",
    }
}

impl From<health::Verdict> for Verdict {
    fn from(value: health::Verdict) -> Self {
        match value {
            health::Verdict::Healthy => Self::Healthy,
            health::Verdict::SlowNetwork => Self::SlowNetwork,
            health::Verdict::SlowDisk => Self::SlowDisk,
            health::Verdict::Stalled => Self::Stalled,
        }
    }
}

open_enum! {
    pub enum Currency {
        Current = "current",
        MayBeStale = "may-be-stale",
        CatchingUp = "catching-up",
    }
}

impl From<health::Currency> for Currency {
    fn from(value: health::Currency) -> Self {
        match value {
            health::Currency::Current => Self::Current,
            health::Currency::MayBeStale => Self::MayBeStale,
            health::Currency::CatchingUp => Self::CatchingUp,
        }
    }
}

open_enum! {
    pub enum Cause {
        SlowDisks = "slow-disks",
        SlowNetwork = "slow-network",
        FullDisks = "full-disks",
        SilentNodes = "silent-nodes",
    }
}

impl From<health::Cause> for Cause {
    fn from(value: health::Cause) -> Self {
        match value {
            health::Cause::SlowDisks => Self::SlowDisks,
            health::Cause::SlowNetwork => Self::SlowNetwork,
            health::Cause::FullDisks => Self::FullDisks,
            health::Cause::SilentNodes => Self::SilentNodes,
        }
    }
}

open_enum! {
    pub enum Consistency {
        Eventual = "eventual",
        Strong = "strong",
    }
}

open_enum! {
    pub enum FailurePolicy {
        Manual = "manual",
        Auto = "auto",
    }
}

open_enum! {
    pub enum HandoverOutcome {
        Proven = "proven",
        Unproven = "unproven",
    }
}

open_enum! {
    pub enum StrandedOutcome {
        Merged = "merged",
        Overwritten = "overwritten",
    }
}

open_enum! {
    pub enum ArchivedKind {
        Table = "table",
        Backup = "backup",
    }
}
