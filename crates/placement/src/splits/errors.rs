//! The reasons why a partition does not split.

use meridian_partition::PartitionError;
use meridian_replication::global_tables::partition_maps::CatalogError;
use thiserror::Error;

/// The reason why a partition cannot begin to split.
///
/// The messages are part of the peer protocol, because a leader sends its refusal as text. Do not reword them.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Obstacle {
    #[error(
        "the table is being created, deleted, filled or backed up, or one of its indexes is being built"
    )]
    TableBusy,
    #[error("the partition is being copied to another region or to a backup")]
    Copying,
    #[error("a replica of the partition is being moved")]
    ReplicaMoving,
    #[error("the region is not Active, or its replica of the table is being removed")]
    RegionNotActive,
    #[error("a region of the strong table is unreachable, not Active, joining or leaving")]
    RegionsNotReady,
    #[error("the partition is being split, or has already been split")]
    PartitionNotActive,
    #[error("the partition is being split already")]
    InProgress,
    #[error("the partition holds a single item or item collection that cannot be divided")]
    Indivisible,
}

impl Obstacle {
    /// The obstacles that end without an operator.
    const TEMPORARY: [Obstacle; 4] =
        [Obstacle::TableBusy, Obstacle::Copying, Obstacle::ReplicaMoving, Obstacle::InProgress];

    pub(super) fn is_temporary(&self) -> bool {
        Self::TEMPORARY.contains(self)
    }

    /// Decodes the refusal of another node, if it is an obstacle that callers distinguish.
    pub(super) fn decode(refusal: &str) -> Option<Obstacle> {
        let mut distinguished = Self::TEMPORARY.into_iter().chain([Obstacle::Indivisible]);
        distinguished.find(|obstacle| refusal.contains(&obstacle.to_string()))
    }
}

/// The reason why one step of a split failed.
#[derive(Debug, Error)]
pub enum StepError {
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("the partition no longer exists")]
    NoPartition,
    #[error("the partition has no leader that responds")]
    NoLeader,
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error("the split was aborted")]
    Aborted,
    #[error("timed out waiting for transactions or parked changes")]
    SealTimeout,
    #[error("the new partitions have no leaders yet")]
    ChildrenWithoutLeaders,
    #[error("the parent is not drained yet")]
    ParentNotDrained,
    #[error("a member has not received the seal yet")]
    MemberBehind,
    #[error(transparent)]
    Scan(#[from] PartitionError),
    /// The partition's group did not commit an internal request.
    #[error("{0}")]
    InternalRequest(String),
    /// The region group did not apply a command.
    #[error("{0}")]
    Proposal(String),
}
