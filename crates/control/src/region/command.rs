//! The commands of a region group and their results.
//!
//! # Invariants
//!
//! - A command carries every time and every placement that it needs: applying it reads only the
//!   state. Ids are allocated by the state, in log order.
//!
//! Tested by `region/tests.rs`; sample bytes in `samples/`.

use super::backup::backups::{BackupCommand, LastBackup};
use super::backup::jobs::{ExportCommand, ImportCommand, JobId};
use super::local_settings::LocalChange;
use super::settings::TableSettings;
use super::{Replicas, RestoreSource, Restored};
use crate::node::{Intent, NodeAddresses};
use crate::regional_settings::RegionalSettings;
use crate::stored;
use crate::table::{DefinitionError, GlobalSnapshot, TableDefinition, TableStatus};
use crate::table_route::RetainedRoute;
use meridian_base::{BackupId, NodeId, PartitionId, RegionId, TableId};
use meridian_model::KeyRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Where a partition of a new table goes; made by the planner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPlacement {
    /// The encoded keys that it holds.
    #[serde(with = "stored::range")]
    pub range: KeyRange,
    #[serde(with = "stored::id_list")]
    pub voters: Vec<NodeId>,
    /// The one of them that starts the group and should lead first.
    #[serde(with = "stored::id")]
    pub first_leader: NodeId,
}

/// A change of the region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the region; the first command of its group. Again with a higher incarnation after the
    /// region was rebuilt from nothing.
    InitRegion {
        /// Its id in the cluster.
        #[serde(with = "stored::id")]
        region: RegionId,
        name: String,
    },
    /// Makes a table, CREATING.
    CreateTable {
        name: String,
        definition: Box<TableDefinition>,
        /// Its partitions, in the order of their ranges.
        partitions: Vec<PartitionPlacement>,
        /// The id, for a replica of a global table; a new one otherwise.
        #[serde(with = "stored::id_option", default)]
        forced: Option<TableId>,
        /// The replicas, for a replica of a global table.
        #[serde(default)]
        global: Option<GlobalSnapshot>,
        /// What belongs to this region's copy alone.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        own: Vec<LocalChange>,
        /// What to fill it from before it is ACTIVE.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<Box<RestoreSource>>,
        created_ms: u64,
    },
    /// Applies a command that creates a restored table, whose replicas then load their items themselves. Requires
    /// `Feature::BulkLoads`.
    LoadInBulk(Box<Command>),
    /// Every partition has a leader, or a change of settings is done: ACTIVE.
    TableActive {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Changes settings of an ACTIVE table, which becomes UPDATING.
    UpdateTable {
        name: String,
        settings: Box<TableSettings>,
        at_ms: u64,
    },
    /// Makes a global index that the table is to have, CREATING.
    MakeIndex {
        #[serde(with = "stored::id")]
        table: TableId,
        index: String,
        /// Its partitions, in the order of their ranges.
        partitions: Vec<PartitionPlacement>,
    },
    /// A partition keeps its changes for the table's stream.
    StreamStarted {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
    },
    /// A partition of a table that is being restored is filled.
    PartitionRestored {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        at_ms: u64,
    },
    /// How far a partition of a table is restored.
    RestoreProgress {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// How far it is.
        restored: Restored,
    },
    /// A partition of a table cannot be restored from what the archive holds; it is tried again.
    RestoreFailed {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// What is missing or damaged.
        why: String,
        /// The node that cannot load its replica. Requires `Feature::BulkLoads`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        voter: Option<u64>,
    },
    /// Begins to delete a table that is still being restored: DELETING.
    DropRestoring {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Two tables change their names with each other.
    SwapTables {
        /// The name of one.
        first: String,
        /// The name of the other.
        second: String,
    },
    Backup(BackupCommand),
    /// Requires `Feature::Splits`.
    Split(super::SplitCommand),
    /// Requires `Feature::StrongTables`.
    Strong(super::StrongCommand),
    /// Requires `Feature::BackupPlans`.
    Run(super::RunCommand),
    /// Makes the shards of all enabled and future streams roll over. Requires `Feature::ShardRollover`.
    RollShards(super::Rollover),
    /// Requires `Feature::Fencing`.
    TableSplit {
        #[serde(with = "stored::id")]
        table: TableId,
        number: u64,
        change: super::TableSplitChange,
    },
    /// Requires `Feature::Fencing`.
    RestoreJob {
        number: u64,
        change: super::RestoreJobChange,
    },
    /// Requires `Feature::Delivery`.
    Kinesis {
        #[serde(with = "stored::id")]
        table: TableId,
        change: super::KinesisChange,
    },
    Export(ExportCommand),
    Import(ImportCommand),
    /// Requires `Feature::BulkPut`.
    BulkPut(super::BulkCommand),
    /// Requires `Feature::Rewind`.
    Rewind(super::RewindCommand),
    /// This and the next command require `Feature::Cancellation`.
    Note(super::OperationNote),
    /// Begins to delete an index of a regional table, provided that it is still CREATING.
    AbortIndex {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        index: TableId,
        at_ms: u64,
    },
    /// All items of a table's partition are in an index.
    IndexFilled {
        /// The table that keeps the index's entries.
        #[serde(with = "stored::id")]
        index: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
    },
    /// Changes what belongs to this region's copy alone. Changes no status.
    ChangeOwn {
        name: String,
        change: LocalChange,
        at_ms: u64,
    },
    /// Takes over what the global group says about the table's replicas. Changes no status.
    SetGlobal {
        #[serde(with = "stored::id")]
        table: TableId,
        /// The replicas; none when the table is global no more.
        global: Option<GlobalSnapshot>,
    },
    /// Begins to delete a table: DELETING.
    DeleteTable {
        name: String,
        /// Deletes in spite of deletion protection and status: for replicas that the global group
        /// takes away.
        #[serde(default)]
        force: bool,
        /// The backup that it leaves, if it has recovery.
        #[serde(flatten)]
        backup: Option<LastBackup>,
    },
    /// The nodes have deleted the replicas of a DELETING table: its name is free.
    TableGone {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Records who holds a partition, or should.
    PartitionReplicas {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// The epoch that the proposer has seen.
        expected_epoch: u64,
        replicas: Replicas,
    },
    /// Raises [`super::PartitionRecord::floor`]. Requires `Feature::Floors`.
    PartitionFloor {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        floor: (u64, u64),
    },
    /// Replaces [`super::TableRecord::failed_sources`]. Requires `Feature::Takeovers`.
    SetFailedSources {
        #[serde(with = "stored::id")]
        table: TableId,
        regions: BTreeSet<String>,
    },
    /// Raises the handover fence for another region. Requires `Feature::Handovers`.
    FenceHandover {
        region: String,
        epoch: u64,
    },
    /// Adds a node, or takes over its new addresses.
    JoinNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        zone: String,
        /// Where it is reached.
        addresses: NodeAddresses,
    },
    /// Has a node give away its replicas.
    DrainNode {
        #[serde(with = "stored::id")]
        node: NodeId,
    },
    /// Takes back `DrainNode`.
    ActivateNode {
        #[serde(with = "stored::id")]
        node: NodeId,
    },
    /// A node lost its Raft log: it leaves every group of which it is a member.
    LoseNodeLog {
        #[serde(with = "stored::id")]
        node: NodeId,
        loss: u64,
    },
    /// A node that lost its log is a member of no group any more, and takes replicas again.
    ReturnNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        loss: u64,
    },
    /// Takes a node away for good, whether it lives or not.
    RemoveNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        /// The node that takes over its replicas.
        #[serde(with = "stored::id_option", default)]
        replaced_by: Option<NodeId>,
    },
    /// A command that was derived from this revision of the global state. It is refused once one of a later revision
    /// has been applied. This and the following commands require `Feature::Fencing`.
    AtRevision {
        revision: u64,
        command: Box<Command>,
    },
    /// Changes nothing. Within `AtRevision`, it fences the commands of earlier revisions.
    Fence,
    /// Decides that this generation of a replica is never created, provided that another table has its name.
    DeclineReplica {
        name: String,
        #[serde(with = "stored::id")]
        table: TableId,
        generation: u64,
    },
    /// Applies a command only while the name belongs to this table.
    IfTable {
        name: String,
        #[serde(with = "stored::id")]
        table: TableId,
        command: Box<Command>,
    },
    /// Gives up the ownership of a table, and records the commands that the global group is to apply. Returns the
    /// attempt as an epoch.
    Share {
        #[serde(with = "stored::id")]
        table: TableId,
        /// The last attempt that the global group has decided, in case the region was restored to an earlier state.
        decided: u64,
        commands: Vec<crate::global::Command>,
    },
    /// Ends an attempt with the record that the global group has; without one, the region owns the table again.
    ShareDecided {
        #[serde(with = "stored::id")]
        table: TableId,
        attempt: u64,
        global: Option<GlobalSnapshot>,
    },
    /// Adds a node as Joining. A known node is left as it is.
    AddNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        zone: String,
        addresses: NodeAddresses,
        at_ms: u64,
    },
    SetIntent {
        #[serde(with = "stored::id")]
        node: NodeId,
        /// The version of its lifecycle that the proposer has seen.
        expected_version: u64,
        intent: Intent,
        at_ms: u64,
    },
    /// As `SetGlobal` without a record, but the table retains its route. This and the next command require
    /// `Feature::RetainedRoutes`.
    Unshare {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Changes what a regional table retains.
    Retain {
        #[serde(with = "stored::id")]
        table: TableId,
        expected: RetainedRoute,
        route: RetainedRoute,
    },
    /// Applies a command that creates a table, and makes that the successor of an earlier one. This and the following
    /// commands require `Feature::Succession`.
    Succeed {
        command: Box<Command>,
        settings: Option<Box<RegionalSettings>>,
    },
    /// As `SwapTables`, and the consumers follow the names.
    Swap(super::Swap),
    /// Extends the backlog that ends at `end_ms` over the time that its swap took.
    CloseBacklog {
        #[serde(with = "stored::id")]
        table: TableId,
        end_ms: u64,
        at_ms: u64,
    },
    /// A trigger, or else the Kinesis destination, has delivered the backlog that ends at `end_ms`.
    FinishBacklog {
        #[serde(with = "stored::id")]
        table: TableId,
        end_ms: u64,
        trigger: Option<u64>,
    },
}

stored::stored!(Command);

/// What a command that was carried out answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// Nothing more to say.
    Changed,
    /// The table that was made or meant.
    Table(#[serde(with = "stored::id")] TableId),
    /// The partition's epoch from now on.
    Epoch(u64),
    /// The backup that was made or meant.
    Backup(#[serde(with = "stored::id")] BackupId),
    /// The export or import that was begun or meant.
    Job(JobId),
}

/// Why a command changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Any command before `InitRegion`.
    #[error("the region is not initialised")]
    NotInitialised,
    /// `InitRegion` with another number or name.
    #[error("the region is already initialised with another number or name")]
    InitialisedOtherwise,
    /// The log index was applied before.
    #[error("the command was already applied")]
    Replayed,
    /// A table of that name, or of the forced id, exists.
    #[error("table {table} exists")]
    TableExists {
        /// The one that exists.
        #[serde(with = "stored::id")]
        table: TableId,
    },
    #[error("no such table")]
    TableNotFound,
    /// The table's status does not allow it.
    #[error("the table is {status:?}")]
    InUse { status: TableStatus },
    /// The region has as many tables, or the table as many partitions, as there may be.
    #[error("a limit is reached")]
    LimitExceeded,
    #[error("no such backup")]
    BackupNotFound,
    /// The backup is being taken, or restored from.
    #[error("the backup is being taken or restored from")]
    BackupInUse,
    /// Another index of the table is being made or deleted, or this one is.
    #[error("an index of the table is being created or deleted")]
    IndexBusy,
    /// The index is UPDATING.
    #[error("the index is being updated")]
    IndexUpdating,
    #[error("no such index")]
    IndexNotFound,
    /// More tags than a table may have.
    #[error("the table has too many tags")]
    TooManyTags,
    /// The table has another policy than the change expects, or none.
    #[error("the table's policy is not the expected one")]
    OtherPolicy,
    /// A job that the same token began was asked for otherwise.
    #[error("the token was already used with different parameters")]
    OtherParameters,
    /// No such export or import, or it is over.
    #[error("no such export or import")]
    JobNotFound,
    #[error("a bulk operation on the table is in progress")]
    BulkPutRunning,
    /// A table was to change names with itself.
    #[error("the two tables are the same")]
    SameTable,
    /// A table has replicas in other regions, which know it by its name.
    #[error("the table has replicas in other regions")]
    Replicated,
    /// Deletion protection is on.
    #[error("the table is protected against deletion")]
    DeletionProtected,
    /// The definition contradicts itself, perhaps only together with what is stored.
    #[error("the definition cannot be stored")]
    Definition(#[source] DefinitionError),
    /// The ranges do not tile the key space, or a node is unknown, doubled or takes no replicas:
    /// place again.
    #[error("the placement does not fit the region's nodes or the key space")]
    StalePlacement,
    #[error("no such partition")]
    PartitionNotFound,
    /// The partition changed since.
    #[error("the partition is at epoch {current}")]
    StaleEpoch {
        /// The epoch that it has.
        current: u64,
    },
    #[error("no such node")]
    NodeNotFound,
    /// The node was removed; its id is not used again.
    #[error("the node was removed")]
    NodeRemoved,
    /// The node lost its log: it is on its way out of its groups, and comes back by itself.
    #[error("the node lost its log and is rejoining: it can only be removed")]
    NodeLostLog,
    /// No other node takes replicas.
    #[error("no other node of the region accepts replicas")]
    LastNode,
    #[error("the partition is being split or moved, or its table is being filled or backed up")]
    SplitBusy,
    /// The command was derived from an outdated state, or lacks a precondition.
    #[error("the state changed during the command; repeat it")]
    Stale,
}

/// The answer to a command.
pub type CommandResult = Result<Done, Refusal>;

stored::stored!(CommandResult);
