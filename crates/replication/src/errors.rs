//! The errors of replication and of the proofs that depend on it.
//!
//! Peers receive some of these errors as text, and operators see them in the responses of the admin API.

use meridian_admin::backend::AdminError;
use meridian_base::codec::DecodeError;
use meridian_base::{NodeId, PartitionId};
use meridian_control::table_route::RouteRefusal;
use meridian_partition::{ChangeLogGap, PartitionError};
use meridian_replica::partitions::change_reads::ReadError;
use meridian_storage::StorageError;
use meridian_transport::CallError;
use thiserror::Error;
use tokio::sync::AcquireError;

/// The sender is a node of a region that has since been rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("region {region} was rebuilt, and this node belongs to an earlier incarnation")]
pub struct StaleIncarnation {
    pub region: u16,
}

/// A batch cannot be committed because an earlier batch of its chain failed. The sender must begin a new chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ChainError {
    #[error("the preceding batch did not arrive")]
    MissingBatch,
    #[error("the token records of an earlier batch were not committed")]
    UncommittedTokens,
}

/// The reason why this node does not acknowledge a batch. Some of its changes may have been merged.
#[derive(Debug, Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("table {table} does not exist in this region")]
    UnknownTable { table: String },
    #[error(transparent)]
    StaleIncarnation(#[from] StaleIncarnation),
    #[error("region {region} has no replica of table {table}")]
    NotReplica { region: String, table: String },
    #[error("replication of table {table} is paused")]
    Paused { table: String },
    #[error("the replica generations of table {table} differ in this region")]
    OtherGeneration { table: String },
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("the changes are {ahead_ms} ms ahead of the receiver's clock")]
    AheadOfReceiver { ahead_ms: u64 },
    #[error("the changes are ahead of a leader's clock")]
    AheadOfLeader,
    #[error(transparent)]
    NoPermit(#[from] AcquireError),
    #[error("{0}")]
    StoreTokens(String),
    #[error("{0}")]
    Merge(String),
}

/// The reason why a batch that was sent has no acknowledgement.
#[derive(Debug, Error)]
pub enum SendError {
    #[error("node {node}: {source}")]
    Call { node: NodeId, source: CallError },
    #[error("node {node}: {source}")]
    InvalidAck { node: NodeId, source: DecodeError },
    #[error("node {0}: no response to an announcement")]
    AnnouncementLost(NodeId),
    #[error("node {0} rejected an announcement")]
    AnnouncementRejected(NodeId),
}

/// The reason why a replicator or a relay must restart from its cursor.
#[derive(Debug, Error)]
pub enum ReplicatorError {
    /// Changes that were not sent have been trimmed.
    #[error(transparent)]
    Gap(#[from] ChangeLogGap),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the replica is closed")]
    ReplicaClosed,
    #[error("the partition was split")]
    Split,
    #[error("the partition is not in the catalog")]
    NotInCatalog,
    #[error("the consumer has not started yet")]
    ConsumerNotStarted,
    #[error("no node of {region} is connected")]
    Disconnected { region: String },
    #[error("cannot read the token records of partition {ancestor}: {reason}")]
    InheritedTokens { ancestor: PartitionId, reason: String },
    #[error("{0}")]
    UnexpectedResponse(String),
    #[error("{0}")]
    AwaitParent(String),
    #[error("{0}")]
    ConfirmLeadership(String),
    #[error("{0}")]
    UpdateCursor(String),
}

impl From<ReadError> for ReplicatorError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Gap(gap) => ReplicatorError::Gap(gap),
            ReadError::Partition(error) => ReplicatorError::Partition(error),
        }
    }
}

/// The evidence that a handover, a drain, a table move or a takeover still lacks.
#[derive(Debug, Error)]
pub enum ProofError {
    #[error(transparent)]
    UnknownRegion(AdminError),
    #[error(transparent)]
    Route(#[from] RouteRefusal),
    #[error(
        "no node of {region} responds: start its nodes, or mark it Lost with `region fail {region}`"
    )]
    RegionSilent { region: String },
    #[error("{region} has no quorum")]
    NoQuorum { region: String },
    #[error("partition {partition} of table {table} in {region} {reason}")]
    Unreported { partition: PartitionId, table: String, region: String, reason: &'static str },
    #[error("of the writes of {origin}, {missing}")]
    Undelivered { origin: String, missing: String },
    #[error("{survivor} has not relayed the last writes of {lost} to table {table} yet")]
    Unrelayed { survivor: String, lost: String, table: String },
    #[error("{other} is still being drained to {region}")]
    DrainInProgress { other: String, region: String },
}

/// The reason why a `RegionsRequest` has no response.
#[derive(Debug, Error)]
pub enum RegionsError {
    /// The request went to another node, which was unreachable or returned an error.
    #[error("{0}")]
    Call(String),
    #[error("the region is unknown")]
    UnknownRegion,
    #[error(transparent)]
    StaleIncarnation(#[from] StaleIncarnation),
    #[error("the region group has no quorum")]
    NoQuorum,
    #[error("the catalog does not show the fence yet")]
    FenceNotApplied,
    #[error("the catalog does not show the new epoch yet")]
    EpochNotApplied,
    #[error("the preceding update did not arrive")]
    MissingRosterUpdate,
    #[error("its replica cannot catch up with the leader")]
    ReplicaBehind,
    #[error(transparent)]
    Fill(AdminError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("{0}")]
    ConfirmLeadership(String),
    #[error("{0}")]
    ProposeFence(String),
    #[error("{0}")]
    StoreAnnouncement(String),
}

/// The reason why the conflicts, stranded writes or missed writes of a partition cannot be listed.
#[derive(Debug, Error)]
pub enum FindingsError {
    #[error("partition {0} has no replica")]
    NoReplica(PartitionId),
    #[error("no replica of partition {0} responds")]
    NoResponse(PartitionId),
    #[error("node {node}: {source}")]
    Node { node: NodeId, source: RegionsError },
}
