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
use crate::stored;
use crate::table::{DefinitionError, GlobalSnapshot, TableDefinition, TableStatus};
use crate::table_settings::regional_settings::RegionalSettings;
use crate::table_settings::table_route::RetainedRoute;
use meridian_base::{BackupId, NodeId, PartitionId, RegionId, TableId};
use meridian_model::KeyRange;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The planner's placement of one partition of a new table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPlacement {
    /// The encoded keys that the partition holds.
    #[serde(with = "stored::range")]
    pub range: KeyRange,
    #[serde(with = "stored::id_list")]
    pub voters: Vec<NodeId>,
    /// The voter that bootstraps the group and should lead first.
    #[serde(with = "stored::id")]
    pub first_leader: NodeId,
}

/// A change of the region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the region. It is the first command of the group, and is applied with a higher incarnation after the
    /// region has been rebuilt from empty disks.
    InitRegion {
        /// Its id in the cluster.
        #[serde(with = "stored::id")]
        region: RegionId,
        name: String,
    },
    /// Creates a table with the status CREATING.
    CreateTable {
        name: String,
        definition: Box<TableDefinition>,
        /// Its partitions, in the order of their ranges.
        partitions: Vec<PartitionPlacement>,
        /// The id to use, as for a replica of a global table; `None` allocates a new id.
        #[serde(with = "stored::id_option", default)]
        forced: Option<TableId>,
        /// The replicas, for a replica of a global table.
        #[serde(default)]
        global: Option<GlobalSnapshot>,
        /// The settings that apply only in this region.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        own: Vec<LocalChange>,
        /// The source from which the table is restored before it becomes ACTIVE.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore: Option<Box<RestoreSource>>,
        created_ms: u64,
    },
    /// Applies a command that creates a restored table, whose replicas then load their items themselves.
    LoadInBulk(Box<Command>),
    /// Marks a table ACTIVE, once every partition has a leader or a change of settings is complete.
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
    /// Creates a global index that the table's definition lists, with the status CREATING.
    MakeIndex {
        #[serde(with = "stored::id")]
        table: TableId,
        index: String,
        /// Its partitions, in the order of their ranges.
        partitions: Vec<PartitionPlacement>,
    },
    /// A partition has begun to retain its changes for the table's stream.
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
    /// Reports the progress of restoring a partition.
    RestoreProgress {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        restored: Restored,
    },
    /// A partition cannot be restored from the archive. The restore is retried.
    RestoreFailed {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// The error, which names the missing or damaged object.
        why: String,
        /// The node that cannot load its replica.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        voter: Option<u64>,
    },
    /// Begins to delete a table that is still being restored.
    DropRestoring {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Exchanges the names of two tables.
    SwapTables {
        first: String,
        second: String,
    },
    Backup(BackupCommand),
    Split(super::SplitCommand),
    Strong(super::StrongCommand),
    Run(super::RunCommand),
    /// Makes the shards of all enabled and future streams roll over.
    RollShards(super::Rollover),
    TableSplit {
        #[serde(with = "stored::id")]
        table: TableId,
        number: u64,
        change: super::TableSplitChange,
    },
    RestoreJob {
        number: u64,
        change: super::RestoreJobChange,
    },
    Kinesis {
        #[serde(with = "stored::id")]
        table: TableId,
        change: super::KinesisChange,
    },
    Export(ExportCommand),
    Import(ImportCommand),
    BulkPut(super::BulkCommand),
    Rewind(super::RewindCommand),
    Note(super::OperationNote),
    /// Begins to delete an index of a regional table, provided that it is still CREATING.
    AbortIndex {
        #[serde(with = "stored::id")]
        table: TableId,
        #[serde(with = "stored::id")]
        index: TableId,
        at_ms: u64,
    },
    /// A partition of the base table has finished backfilling an index.
    IndexFilled {
        /// The hidden table that stores the index's entries.
        #[serde(with = "stored::id")]
        index: TableId,
        #[serde(with = "stored::id")]
        partition: PartitionId,
    },
    /// Changes a setting that applies only in this region. The table's status does not change.
    ChangeOwn {
        name: String,
        change: LocalChange,
        at_ms: u64,
    },
    /// Updates the catalog's copy of the table's global record. The table's status does not change.
    SetGlobal {
        #[serde(with = "stored::id")]
        table: TableId,
        /// `None` if the table is no longer global.
        global: Option<GlobalSnapshot>,
    },
    /// Begins to delete a table, which becomes DELETING.
    DeleteTable {
        name: String,
        /// Ignores deletion protection and the table's status. It is set for replicas that the global group removes.
        #[serde(default)]
        force: bool,
        /// The system backup to create if the table has point-in-time recovery.
        #[serde(flatten)]
        backup: Option<LastBackup>,
    },
    /// The nodes have deleted the replicas of a DELETING table, so its record is removed and its name becomes free.
    TableGone {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Records the voters and learners of a partition.
    PartitionReplicas {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        /// The epoch that the proposer has seen.
        expected_epoch: u64,
        replicas: Replicas,
    },
    /// Raises [`super::PartitionRecord::floor`].
    PartitionFloor {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        floor: (u64, u64),
    },
    /// Replaces [`super::TableRecord::failed_sources`].
    SetFailedSources {
        #[serde(with = "stored::id")]
        table: TableId,
        regions: BTreeSet<String>,
    },
    /// Raises the handover fence for another region.
    FenceHandover {
        region: String,
        epoch: u64,
    },
    /// Adds a node, or updates its zone and addresses.
    JoinNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        zone: String,
        addresses: NodeAddresses,
    },
    /// Begins to move a node's replicas to other nodes.
    DrainNode {
        #[serde(with = "stored::id")]
        node: NodeId,
    },
    /// Cancels `DrainNode`.
    ActivateNode {
        #[serde(with = "stored::id")]
        node: NodeId,
    },
    /// Records that a node has lost its Raft log, so that it is removed from all its groups.
    LoseNodeLog {
        #[serde(with = "stored::id")]
        node: NodeId,
        loss: u64,
    },
    /// Records that a node without its log has left all its groups, and can accept replicas again.
    ReturnNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        loss: u64,
    },
    /// Removes a node permanently, whether or not it is running.
    RemoveNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        /// The node that takes over its replicas.
        #[serde(with = "stored::id_option", default)]
        replaced_by: Option<NodeId>,
    },
    /// A command that was derived from this revision of the global state. It is refused once one of a later revision
    /// has been applied.
    AtRevision {
        revision: u64,
        command: Box<Command>,
    },
    /// Changes nothing. Within `AtRevision`, it makes the region refuse later commands that carry an earlier revision.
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
    /// As `Share`, for all of these tables or none, in one attempt. It is refused if the commands have an outdated
    /// definition of a table.
    ShareTogether {
        #[serde(with = "stored::id_list")]
        tables: Vec<TableId>,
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
    /// As `SetGlobal` without a record, but the table retains its route.
    Unshare {
        #[serde(with = "stored::id")]
        table: TableId,
    },
    /// Changes the route that a regional table retains.
    Retain {
        #[serde(with = "stored::id")]
        table: TableId,
        expected: RetainedRoute,
        route: RetainedRoute,
    },
    /// Applies a command that creates a table, and makes the table the successor of an earlier one.
    Succeed {
        command: Box<Command>,
        settings: Option<Box<RegionalSettings>>,
    },
    /// As `SwapTables`, and the consumers follow the names.
    Swap(super::Swap),
    /// Extends the backlog that ends at `end_ms` by the time that its swap took to commit, and makes that end final.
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

/// The result of a successful command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The command returns no value.
    Changed,
    /// The table that the command created or referred to.
    Table(#[serde(with = "stored::id")] TableId),
    /// The partition's new epoch.
    Epoch(u64),
    /// The backup that the command created or referred to.
    Backup(#[serde(with = "stored::id")] BackupId),
    /// The job that the command started or referred to.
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
        /// The existing table.
        #[serde(with = "stored::id")]
        table: TableId,
    },
    #[error("no such table")]
    TableNotFound,
    /// The table's status does not allow the command.
    #[error("the table is {status:?}")]
    InUse { status: TableStatus },
    /// A limit has been reached, such as the number of tables, partitions or jobs.
    #[error("a limit is reached")]
    LimitExceeded,
    #[error("no such backup")]
    BackupNotFound,
    #[error("the backup is being taken or restored from")]
    BackupInUse,
    /// This or another index of the table is being created or deleted.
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
    /// The table's resource policy is missing, or differs from the one that the change expects.
    #[error("the table's policy is not the expected one")]
    OtherPolicy,
    /// The same token has already started a job with different parameters.
    #[error("the token was already used with different parameters")]
    OtherParameters,
    /// The job does not exist, or has ended.
    #[error("no such export or import")]
    JobNotFound,
    #[error("a bulk operation on the table is in progress")]
    BulkPutRunning,
    /// A swap names the same table twice.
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
    /// The ranges do not tile the key space, or a node is unknown, is listed twice or accepts no replicas. The proposer
    /// must compute a new placement.
    #[error("the placement does not fit the region's nodes or the key space")]
    StalePlacement,
    #[error("no such partition")]
    PartitionNotFound,
    /// The partition has changed since the proposer read it.
    #[error("the partition is at epoch {current}")]
    StaleEpoch { current: u64 },
    #[error("no such node")]
    NodeNotFound,
    /// The node was removed; its id is not used again.
    #[error("the node was removed")]
    NodeRemoved,
    /// The node has lost its log. It is being removed from its groups, and then rejoins automatically.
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

pub type CommandResult = Result<Done, Refusal>;

stored::stored!(CommandResult);
