//! The errors of opening, closing and removing replicas, and of changing the members of a group.

use meridian_base::NodeId;
use meridian_partition::PartitionError;
use meridian_transport::CallError;
use thiserror::Error;

/// The reason why a replica on this node cannot be opened, put to sleep or removed now.
#[derive(Debug, Error)]
pub enum ReplicaError {
    #[error("the region has no id yet")]
    NoRegionId,
    #[error("cannot confirm the region's current state")]
    UnconfirmedState,
    #[error("a replica that is no longer assigned is still being rebuilt")]
    UnassignedInUse,
    #[error("a replica of a removed partition is still being rebuilt")]
    RemovedInUse,
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error(transparent)]
    ReadLog(#[from] std::io::Error),
    #[error("{0}")]
    Rebuild(String),
    #[error("{0}")]
    OpenGroup(String),
    #[error("{0}")]
    InitializeGroup(String),
    #[error("{0}")]
    CloseGroup(String),
    #[error("{0}")]
    DeleteLog(String),
    #[error("{0}")]
    SyncLog(String),
}

/// The reason why a leader refuses to change the members of its group.
#[derive(Debug, Error)]
pub enum MemberError {
    #[error("the sender is unknown")]
    UnknownSender,
    #[error("a voter is unknown")]
    UnknownVoter,
    #[error("the catalog is not confirmed")]
    UnconfirmedCatalog,
    #[error("the partition does not admit that region")]
    RegionNotAdmitted,
    #[error("the step concerns another region")]
    OtherRegion,
    #[error("the partition takes part in an unfinished split")]
    InSplit,
    #[error("a third voter has not caught up yet")]
    NoThirdVoter,
    #[error("{region} would have half of the voters or more")]
    RegionMajority { region: String },
    #[error("no majority of the new voters can vote")]
    NoQuorum,
    #[error("node {0} is not a recorded learner")]
    UnrecordedLearner(NodeId),
    #[error("node {0} has not confirmed that it is a learner")]
    UnconfirmedLearner(NodeId),
    #[error(transparent)]
    Call(#[from] CallError),
    /// The voters have changed since the step was planned.
    #[error("{0}")]
    StaleStep(String),
    /// The region group did not advance the epoch of the partition's record.
    #[error("{0}")]
    AdvanceEpoch(String),
}
