//! The commands of the global group and their results.
//!
//! # Invariants
//!
//! - A command carries every time that it needs: applying it reads only the state.
//!
//! Tested by `global/tests.rs`; sample bytes in `samples/`.

use super::{Claim, GlobalState, RegionStatus};
use crate::feature_level::FeatureLevel;
use crate::identities;
use crate::node::{Lifecycle, NodeAddresses};
use crate::stored;
use crate::table::{DefinitionError, ReplicaStatus, TableDefinition};
use crate::table_settings::rpo_limit::RpoLimit;
use crate::table_settings::table_route::{ReadShare, RetainedRoute, RouteRefusal};
use meridian_base::{NodeId, RegionId, TableId};
use serde::{Deserialize, Serialize};

/// A change of the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Names the cluster and its regions; the first command of the group.
    InitCluster {
        cluster: String,
        /// Names of the regions; they are numbered from 1 in this order.
        regions: Vec<String>,
        at_ms: u64,
    },
    /// Installs the state of the group that this group replaces. It is the first command of a replacement group.
    Refound {
        state: Box<GlobalState>,
    },
    /// Adds a region, Active and without nodes.
    AddRegion {
        region: String,
        at_ms: u64,
    },
    /// Starts a new incarnation of a region whose data is abandoned. The region will be backfilled.
    RebuildRegion {
        /// The region, which must be Lost or Recovering.
        region: String,
        /// The epoch that the proposer has seen.
        expected_epoch: u64,
    },
    /// Adds a node, or updates its zone and addresses.
    UpsertNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        region: String,
        /// Its failure domain within the region.
        zone: String,
        addresses: NodeAddresses,
    },
    /// Begins or cancels the drain of a node.
    DrainNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        /// False cancels the drain.
        drain: bool,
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
    /// Removes a node permanently.
    RemoveNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        /// The node that replaces it.
        #[serde(with = "stored::id_option", default)]
        replaced_by: Option<NodeId>,
    },
    /// Makes a region's table global, with that region as its one replica.
    CreateGlobalTable {
        name: String,
        #[serde(with = "stored::id")]
        table: TableId,
        /// The definition from which the other regions create their replicas.
        definition: TableDefinition,
        /// The region that has the table.
        region: String,
        at_ms: u64,
    },
    /// Adds a replica with the status Creating.
    AddReplica {
        name: String,
        region: String,
        at_ms: u64,
    },
    /// The replica has been created and backfilled.
    ReplicaActive {
        name: String,
        region: String,
        at_ms: u64,
    },
    /// The replica cannot be created, because the region has another table of that name.
    ReplicaFailed {
        name: String,
        region: String,
        at_ms: u64,
    },
    /// Begins to delete a replica.
    RemoveReplica {
        name: String,
        region: String,
        at_ms: u64,
    },
    /// The replica has been deleted. A table with one remaining replica is no longer global. A region that knows of
    /// no other replica deletes its own without marking it Deleting.
    ReplicaRemoved {
        name: String,
        region: String,
        /// Protects a later table of that name from a delayed command. See [`GlobalState::replica_removal_command`].
        #[serde(with = "stored::id_option", default, skip_serializing_if = "Option::is_none")]
        table: Option<TableId>,
        /// Protects a later replica of that table in the region in the same way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since_ms: Option<u64>,
    },
    /// Changes the settings that all replicas share.
    UpdateTableDefinition {
        name: String,
        /// The version that the proposer has seen.
        expected_version: u64,
        /// The complete new definition, whose key schema must be unchanged.
        definition: TableDefinition,
    },
    /// Changes a region's status.
    SetRegionState {
        region: String,
        to: RegionStatus,
        /// The epoch that the proposer has seen.
        expected_epoch: u64,
        at_ms: u64,
    },
    /// Reports that a region cannot reach another, or reaches it again. Reports expire, so the reporter repeats them
    /// while the silence lasts, at most every second.
    ReportSilence {
        /// The region that reports.
        by: String,
        /// The region that is silent.
        about: String,
        /// When `by` last heard from `about`; `None` once the silence has ended.
        since_ms: Option<u64>,
        /// The time of the report, by the same clock.
        at_ms: u64,
    },
    /// Changes users, groups, roles, policies or access keys.
    ChangeIdentities(identities::Change),
    /// Raises the feature level; a lower level changes nothing.
    RaiseFeatureLevel {
        level: FeatureLevel,
        /// The nodes that have stored the level. Refused unless every member is among them.
        #[serde(with = "stored::id_list")]
        confirmed: Vec<NodeId>,
    },
    /// Grants a node id to a process with an empty data directory: a new id, or a later incarnation of a known one.
    ClaimNode {
        #[serde(with = "stored::id")]
        node: NodeId,
        claim: Claim,
        region: String,
        zone: String,
        addresses: NodeAddresses,
    },
    /// Sets or removes the RPO limit of a global table.
    SetRpoLimit {
        name: String,
        /// Protects a later table of that name from a delayed command.
        #[serde(with = "stored::id")]
        table: TableId,
        limit: Option<RpoLimit>,
    },
    Strong {
        name: String,
        #[serde(with = "stored::id")]
        table: TableId,
        /// Protects a later conversion from a delayed command.
        since_ms: u64,
        change: super::StrongChange,
    },
    CompleteHandover(super::Completion),
    /// Ends an attempt without moving traffic, unless it was completed.
    CancelHandover {
        region: String,
        handover_epoch: u64,
    },
    /// Advances the epoch of a Draining region, so that its evacuation cannot complete during the handover of an
    /// abort.
    InterruptDrain {
        region: String,
        expected_epoch: u64,
    },
    /// Removes the replicas and nodes of a Lost region, and advances its epoch.
    RetireRegion {
        region: String,
        expected_epoch: u64,
        at_ms: u64,
    },
    StartDrain(super::DrainStart),
    /// Applies all commands or none, and returns the result of the first.
    If {
        expected: Vec<super::Expected>,
        commands: Vec<Command>,
    },
    /// Records that the other replicas have every write of this Deleting replica, so that its region may delete it.
    ReplicaDrained {
        name: String,
        region: String,
    },
    /// Decides the pending requests of a region to share its tables.
    Share(super::Shares),
    /// Returns the ownership of a table to `region`, which has the only replica that is not being deleted.
    Release {
        name: String,
        region: String,
    },
    /// Copies a node's lifecycle from its region group.
    CopyLifecycle {
        #[serde(with = "stored::id")]
        node: NodeId,
        lifecycle: Lifecycle,
    },
    Operation(super::operations::OperationCommand),
    /// Sets the new write region of the tables that this executor is moving.
    CompleteMove {
        executor: super::operations::Executor,
        at_ms: u64,
    },
    ShareReads {
        name: String,
        share: Option<ReadShare>,
    },
    Drill(Box<super::DrillCommand>),
    BackupPlan(super::PlanCommand),
    /// Sets or removes a recovery objective.
    Objective {
        name: String,
        objective: Option<Box<super::RecoveryObjective>>,
    },
    /// Creates an objective, or adds its tables to the one of that name.
    ExtendObjective {
        name: String,
        objective: Box<super::RecoveryObjective>,
    },
    Trigger {
        name: String,
        change: Box<super::TriggerChange>,
    },
    /// Copies the route that a table has retained in `region` to its new global record.
    RestoreRoute {
        name: String,
        region: String,
        route: RetainedRoute,
    },
    Settings(super::SettingsCommand),
    Deliveries(super::DeliveryReport),
    InheritProgress(super::ProgressInheritance),
    /// Marks a region Lost under the `auto` policy.
    MarkLostAutomatically {
        region: String,
        expected_epoch: u64,
        decided_by: super::AutomaticLoss,
        at_ms: u64,
    },
    /// Records that an operator has marked a region Lost which the `auto` policy had marked before.
    ConfirmLoss {
        region: String,
        expected_epoch: u64,
    },
    /// Makes a region a witness, or a data region again.
    SetWitness {
        region: String,
        is_witness: bool,
    },
    Outage(Box<super::OutageCommand>),
    /// Ends the hold of [`GlobalState::keeps_old_backups`]. It is refused below level 6.
    ReleaseOldBackups,
}

stored::stored!(Command);

/// The result of a successfully applied command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The command returns no value.
    Changed,
    /// The region that was added or rebuilt.
    Region(#[serde(with = "stored::id")] RegionId),
    /// The region's new epoch.
    Epoch(u64),
    /// The global table's new version.
    Version(u64),
}

/// Why a command changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Any command before `InitCluster`.
    #[error("the cluster is not initialised")]
    NotInitialised,
    /// `InitCluster` names another cluster than the existing one, no region, or the same region twice.
    #[error("the cluster is already initialised, or its region names are not distinct")]
    InitialisedOtherwise,
    /// The log index was applied before.
    #[error("the command was already applied")]
    Replayed,
    /// A region of that name exists.
    #[error("the region exists")]
    RegionExists,
    #[error("no such region")]
    RegionNotFound,
    /// A limit has been reached, such as the number of regions or of a region's incarnations.
    #[error("a limit is reached")]
    LimitExceeded,
    /// The region has changed since the proposer read it.
    #[error("the region is at epoch {current}")]
    StaleEpoch { current: u64 },
    /// The region's status does not allow the command.
    #[error("the region is {}", from.name())]
    IllegalMove {
        /// The region's current status.
        from: RegionStatus,
    },
    /// The target of a drain is the region itself, unknown or not Active.
    #[error("the target region is not Active")]
    BadTarget,
    /// No other region would take traffic.
    #[error("no other region takes traffic")]
    LastRegion,
    /// A region's report about itself.
    #[error("a region cannot report itself")]
    SelfReport,
    #[error("no such node")]
    NodeNotFound,
    /// The node was removed; its id is not used again.
    #[error("the node was removed")]
    NodeRemoved,
    /// The node has lost its log. It is being removed from its groups, and then rejoins automatically.
    #[error("the node lost its log and is rejoining: it can only be removed")]
    NodeLostLog,
    /// The node id belongs to another region.
    #[error("the node belongs to region {region}")]
    NodeElsewhere { region: String },
    /// A global table of that name, or of that id, exists.
    #[error("global table {table} exists")]
    TableExists {
        /// The existing table.
        #[serde(with = "stored::id")]
        table: TableId,
    },
    #[error("no such global table")]
    TableNotFound,
    /// The definition contradicts itself.
    #[error("the definition cannot be stored")]
    Definition(#[source] DefinitionError),
    /// The new definition has a different key schema.
    #[error("the key schema of a table cannot be changed")]
    KeysChanged,
    /// The global table has changed since the proposer read it.
    #[error("the global table is at version {current}")]
    StaleVersion { current: u64 },
    /// The region has a replica, or its status does not allow the change.
    #[error("the replica is {status:?}")]
    ReplicaInUse { status: ReplicaStatus },
    /// The region has no replica of the table.
    #[error("the region has no replica of the table")]
    ReplicaNotFound,
    /// No other replica is Active.
    #[error("no other replica is Active")]
    LastReplica,
    #[error(transparent)]
    Identities(identities::Refusal),
    /// A node joined while the feature level was being raised.
    #[error("node {node} has not confirmed the feature level")]
    Unconfirmed {
        #[serde(with = "stored::id")]
        node: NodeId,
    },
    /// The incarnation was granted to another process.
    #[error("another process has this node id")]
    NodeTaken,
    /// The command is above the cluster's feature level.
    #[error("the cluster's feature level is too low: run `meridian admin upgrade finalize`")]
    NotFinalized,
    /// The change does not apply to a strong table, or the table cannot become one.
    #[error("not possible for a table with multi-region strong consistency")]
    Strong,
    #[error("the handover was cancelled, or another region entered service during it")]
    StaleHandover,
    #[error("the upgrade was finalized during the command; repeat it")]
    Unconditional,
    /// Another operation of that kind is running, or this one has ended or has another executor.
    #[error("another command is changing the region; see `meridian admin operations`")]
    StaleOperation,
    #[error(transparent)]
    Route(#[from] RouteRefusal),
    #[error("the plan was changed or removed during the command; repeat it")]
    StalePlan,
    #[error("the trigger was created, changed or deleted during the command; repeat it")]
    StaleTrigger,
    #[error(
        "the table has lost its last complete replica; delete it, or accept what is left with `meridian admin table promote`"
    )]
    Partial,
    #[error("{region} is a witness, which has no tables and takes no traffic")]
    Witness { region: String },
    /// A reversal has only some tables of an unfinished conversion, or has others too.
    #[error(
        "the conversion of {} has not finished, and can be reverted only as a whole and without other tables; wait for \
         it, or run `meridian admin table revert {} --in {keeper}`",
        tables.join(", "),
        tables.join(",")
    )]
    UnfinishedConversion { tables: Vec<String>, keeper: String },
}

pub type CommandResult = Result<Done, Refusal>;

stored::stored!(CommandResult);
