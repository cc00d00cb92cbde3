//! The admin API of a node: the interface between the admin listener and the node.
//!
//! # Invariants
//!
//! - This module does not know HTTP. `calls` turns requests into [`AdminCall`]s, and the listener turns
//!   [`AdminError`]s into status codes.
//! - A response is the JSON of the type that `calls` declares for its route.
//!
//! Tested by the admin listener's tests in `server`, which put a scripted backend behind it.

use crate::error::{ErrorCode, ErrorResponse};
use crate::notice::Notices;
use crate::outages::messages::{PostedObservation, RouterHeartbeat};
use crate::types::{AcquireLeaseRequest, ReleaseLeaseRequest, RenewLeaseRequest, Run, RunsQuery};
use crate::types::{
    ApplyPlanRequest, BackupPlan, CopyBackupRequest, CreateTriggerRequest, DeleteTriggerRequest,
    LeftItemsRequest, MoveRequest, PromoteRequest, RestoreJobId, RestoreJobRequest, RewindRequest,
    ShareReadsRequest, TableSplitRequest, UpdateTriggerRequest, WaiveRequest,
};
use crate::types::{
    DeleteArchivedRequest, DescriptionsQuery, RecoverKinesisRequest, RecoverStrongRequest,
};
use async_trait::async_trait;
use meridian_control::global::operations::Selection;
use meridian_control::identities::{Change, Holder};
use meridian_control::region::BulkCaller;
use meridian_control::rpo_limit::RpoLimit;
use serde_json::Value;

/// The purpose and settings of a restored table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreKind {
    /// Has the settings that DynamoDB's restore gives a table.
    DefaultSettings,
    /// Has every setting that the source had at the restored time.
    AllSettings,
    /// A temporary table with the default settings, used only for a comparison.
    Scratch,
}

/// The source of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedSource {
    /// The name or number of a table, or the number of a backup.
    pub source: String,
    pub is_backup: bool,
    /// The id of the cluster that owns the archive. The default is this cluster.
    pub cluster: Option<String>,
    /// The region that owns the archive. The default is this region.
    pub region: Option<String>,
    /// The vault to read instead of the archive.
    pub vault: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TriggerCall {
    Create(CreateTriggerRequest),
    Update(UpdateTriggerRequest),
    Delete(DeleteTriggerRequest),
}

/// A call on the lease of a drill or on the history of runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillCall {
    Lease,
    Acquire(AcquireLeaseRequest),
    Renew(RenewLeaseRequest),
    Release(ReleaseLeaseRequest),
    /// A call that needs the permission `operate`, and is refused unless the drill holds the lease.
    Fenced {
        drill: String,
        call: Box<AdminCall>,
    },
    Runs(RunsQuery),
    Record(Run),
    Measurements,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewindCall {
    Preview(RewindRequest),
    Start(RewindRequest),
    Left(LeftItemsRequest),
}

/// One request of an operator.
#[derive(Debug, Clone, PartialEq, Eq, meridian_derive::VariantNames)]
pub enum AdminCall {
    /// This node, its region, its groups and their leaders, as the node knows them.
    Status,
    /// The tables of the region with their partitions and replicas.
    Tables,
    /// The regions of the cluster and their states.
    Regions {
        /// Also reports whether the survivors have the same writes of each lost region, which queries every node.
        survivors: bool,
    },
    /// The notices of a router, which the node merges with those that it has stored.
    Notices(Notices),
    OutageRecords,
    RouterHeartbeat(RouterHeartbeat),
    ObserveOutage(Box<PostedObservation>),
    /// The stranded writes of a region that have arrived since a time, by table.
    StrandedTables {
        region: String,
        since_ms: u64,
    },
    /// The recorded conflicts of a table.
    Conflicts {
        table: String,
    },
    /// Replication lag per table, origin and target.
    Lag,
    ReadinessEvidence {
        /// Omits the cluster and the tables of the node's region.
        node_only: bool,
    },
    /// The states and failures of this node's background tasks.
    Tasks,
    /// The latency of each table at this node, and its slow requests.
    Top,
    /// The listener also checks that the caller may scan the table or index.
    HotKeys {
        table: String,
        index: Option<String>,
    },
    /// The size and the request count of each replica that this node holds of a table.
    Replicas {
        table: String,
    },
    /// A digest of each replica that this node holds of a table, or of one partition.
    Digest {
        table: String,
        /// Restricts the response to this partition.
        partition: Option<u64>,
    },
    /// One page of the items that this node holds of a partition, with their versions.
    Dump {
        table: String,
        partition: u64,
        /// The `next` value of the previous page.
        after: Option<String>,
    },
    /// One page of the entries of a global index, either derived from the items of a partition of the table, or
    /// read from a partition of the index.
    Entries {
        table: String,
        index: String,
        /// A partition of the table or of the index.
        partition: u64,
        /// The `next` value of the previous page.
        after: Option<String>,
    },
    /// The contents of the archive's object store, for all clusters and regions.
    Archived,
    /// Like `Archived`, with each history as it was at a time.
    ArchivedAt {
        at_ms: u64,
    },
    /// The contents of a vault, for all clusters and regions.
    VaultContents {
        vault: String,
    },
    VaultDescriptions(DescriptionsQuery),
    RecoveredTables,
    RecoverStrong(Box<RecoverStrongRequest>),
    RecoverKinesis(Box<RecoverKinesisRequest>),
    Drill(Box<DrillCall>),
    Backups,
    CreateBackup(crate::types::CreateBackupRequest),
    CopyBackup(CopyBackupRequest),
    Triggers,
    ChangeTrigger(Box<TriggerCall>),
    BackupPlans,
    PreviewPlan(Box<BackupPlan>),
    ApplyPlan(Box<ApplyPlanRequest>),
    RunPlan(crate::types::RunPlanRequest),
    RemovePlan {
        name: String,
    },
    Objectives,
    SetObjective(Box<crate::types::Objective>),
    ExtendObjective(Box<crate::types::Objective>),
    RemoveObjective {
        name: String,
    },
    RecoveryHistory,
    DeleteArchived(Box<DeleteArchivedRequest>),
    /// The master keys that the archive and the vaults need.
    CheckKeys,
    /// Rewraps the data keys of an archive with the newest master key.
    Rewrap {
        /// The id of the cluster that owns the archive. The default is this cluster.
        cluster: Option<String>,
        /// The region that owns the archive. The default is this region.
        region: Option<String>,
        /// Rewraps the keys of the copies in this vault instead.
        vault: Option<String>,
    },
    /// Creates a table and starts filling it from an archive.
    Restore {
        from: ArchivedSource,
        /// Name of the new table.
        to: String,
        /// The point in time, in ms since the Unix epoch. The default is the latest restorable time.
        at_ms: Option<u64>,
        kind: RestoreKind,
    },
    /// The progress of a restore.
    Restoring {
        table: String,
    },
    /// Compares an archived partition at a point in time with a table that was restored from the archive, and with
    /// the source table if that still exists.
    Compare {
        /// The source of the restored table.
        from: ArchivedSource,
        /// Name of the restored table.
        restored: String,
        /// A partition of the source table.
        partition: u64,
        /// The point in time, in ms since the Unix epoch.
        at_ms: u64,
    },
    /// Exchanges the names of two tables.
    TableSwap {
        first: String,
        second: String,
    },
    /// Deletes a table of this region that is still being restored, or that was restored for a
    /// comparison only.
    TableDrop {
        table: String,
    },
    /// Ends a deletion that waits for the table's transactions.
    TableForceDrop {
        table: String,
    },
    /// Sets or removes the RPO limit of a global table.
    TableSetRpo {
        table: String,
        limit: Option<RpoLimit>,
    },
    /// The listener adds the caller of a signed request, whose permissions on the table the node checks.
    Rewind {
        call: Box<RewindCall>,
        caller: Option<BulkCaller>,
    },
    RewindProgress {
        id: String,
    },
    Protections(crate::types::ProtectionsQuery),
    AddReplica(crate::types::AddReplicaRequest),
    KeepRecovery(crate::types::KeepRecoveryRequest),
    TableMove(MoveRequest),
    TableShareReads(ShareReadsRequest),
    TablePromote(PromoteRequest),
    ConvertTables(Box<crate::types::ConvertRequest>),
    RevertTables(crate::types::RevertRequest),
    TableWaive(WaiveRequest),
    /// Bootstraps the cluster from the nodes that have discovered each other.
    ClusterInit {
        /// Refuses unless exactly this many nodes are known.
        nodes: Option<u64>,
    },
    /// Raises the cluster to the highest feature level.
    FinalizeUpgrade,
    /// Lists what would expire in the node's region without the hold on old backups.
    HeldBackups,
    /// Releases the hold on old backups.
    ReleaseOldBackups,
    /// Marks a region Lost.
    RegionFail {
        region: String,
        /// The epoch of the region's record that the operator has seen. The default is the current epoch.
        override_epoch: Option<u64>,
        /// Recreates the global group if it has lost its majority.
        without_majority: bool,
        /// Marks the region Lost even if it responds.
        force: bool,
    },
    /// Fails back a region: catches it up, replicates its stranded writes, and makes it Active.
    RegionRestore {
        region: String,
        /// Returns the traffic even if the handover cannot be proven.
        force: bool,
    },
    /// Hands traffic over to an Active region, for a router that prefers it.
    RegionHandover {
        region: String,
        /// The router's fencing token. Nothing is done if a handover has already completed for this token or a later
        /// one.
        token: u64,
    },
    /// Adds a region to the cluster, with those of its nodes that have contacted this node.
    RegionAdd {
        region: String,
        /// Replaces the lost region of that name, and abandons its data.
        rebuild: bool,
    },
    /// Like `RegionAdd`, but the cluster then creates replicas of these tables in the region.
    RegionAddAndFill {
        region: String,
        rebuild: bool,
        tables: Selection,
    },
    /// The long operations of the cluster and of this node's region.
    Operations,
    OperationCancel {
        id: String,
    },
    /// Creates replicas of this region's tables in another region.
    RegionFill {
        region: String,
        /// The default is all tables.
        tables: Option<Vec<String>>,
    },
    /// Makes a region a witness or a data region.
    RegionRole {
        region: String,
        is_witness: bool,
    },
    /// Removes a lost region permanently.
    RegionRemove {
        region: String,
        /// Removes the region even if it responds, or if the survivors may have different writes of it.
        force: bool,
    },
    /// Drains a region: its traffic moves to another without a failed request.
    RegionEvacuate {
        region: String,
        /// The region that receives the traffic. By default, the node chooses it.
        target: Option<String>,
        /// Undoes a drain that is under way.
        abort: bool,
        /// Leaves the tables without a replica in the target in service, instead of refusing.
        keep_regional: bool,
        /// Proceeds even if tables move between other regions without a proof.
        force: bool,
    },
    /// Starts or ends a clock offset or a full disk on this node. Only a playground's node accepts this.
    Fault {
        /// `None` leaves the clock unchanged.
        clock_ahead_ms: Option<i64>,
        /// `None` leaves the disk unchanged.
        disk_full: Option<bool>,
    },
    /// Restarts a node that has exited. Only the playground that owns the process can do this.
    NodeStart {
        node: u64,
    },
    /// Adds a node to its region, so that the planner can place replicas on it.
    NodeAdd {
        node: u64,
    },
    /// Moves every replica off a node.
    NodeDrain {
        node: u64,
    },
    /// Removes a node permanently. A running node is removed only after its replicas have moved away.
    NodeRemove {
        node: u64,
        /// Removes the node immediately. Its replicas are then rebuilt on other nodes.
        force: bool,
    },
    /// The partitions of a table in this region, with their sizes and request rates.
    Partitions {
        table: String,
    },
    /// Splits one partition, and returns when its children serve requests.
    PartitionSplit {
        table: String,
        partition: u64,
    },
    TableSplit(TableSplitRequest),
    StartRestoreJob(Box<RestoreJobRequest>),
    RestoreJob {
        id: RestoreJobId,
        acknowledge: bool,
    },
    /// The progress and results of the region's background comparisons.
    Comparisons {
        keys: bool,
    },
    StartComparisons {
        table: Option<String>,
        run: Option<u64>,
    },
    ReplaceReplica(crate::types::ReplaceReplicaRequest),
    Identities(IdentityCall),
}

/// A request about identities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentityCall {
    /// Lists all identities, without secrets.
    List,
    /// A change that involves no secret. Its names and documents have not been validated yet.
    Change(Change),
    /// Removes all access keys, which can no longer be decrypted, so that new ones can be created.
    ResetKeys,
    /// Creates an access key. Only this response contains its secret.
    AddKey {
        /// A user, or the role of a temporary key.
        owner: Holder,
        /// The name of a role's session. The default is the id of the key.
        session: Option<String>,
        /// The lifetime of the key, or `None` for a key that does not expire.
        seconds: Option<u64>,
    },
}

/// The error of an admin call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The object that the request names does not exist.
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    TableNotFound(String),
    /// The only nodes that could form a new region have ids that were used before.
    #[error("{message}")]
    NodeIdsUsed { nodes: Vec<u64>, message: String },
    /// The archive does not cover the requested time.
    #[error("{0}")]
    TimeNotArchived(String),
    #[error("{message}")]
    AlreadyBootstrapped { cluster_id: String, message: String },
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The caller lacks a permission on a table.
    #[error("{0}")]
    Forbidden(String),
    /// The cluster's state does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// There was no leader or no majority, or the request timed out. It may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

impl AdminError {
    pub fn table_not_found(name: &str) -> Self {
        AdminError::TableNotFound(format!("there is no table {name}"))
    }

    pub fn to_response(&self) -> ErrorResponse {
        let coded = |code| ErrorResponse::new(code, &self.to_string());
        match self {
            AdminError::NotFound(_) => coded(ErrorCode::NotFound),
            AdminError::TableNotFound(_) => coded(ErrorCode::TableNotFound),
            AdminError::TimeNotArchived(_) => coded(ErrorCode::TimeNotArchived),
            AdminError::Invalid(_) => coded(ErrorCode::InvalidRequest),
            AdminError::Forbidden(_) => coded(ErrorCode::Forbidden),
            AdminError::Refused(_) => coded(ErrorCode::Refused),
            AdminError::Unavailable(_) => coded(ErrorCode::Unavailable),
            AdminError::NodeIdsUsed { nodes, .. } => {
                ErrorResponse { used_node_ids: nodes.clone(), ..coded(ErrorCode::NodeIdsUsed) }
            }
            AdminError::AlreadyBootstrapped { cluster_id, .. } => ErrorResponse {
                cluster_id: Some(cluster_id.clone()),
                ..coded(ErrorCode::AlreadyBootstrapped)
            },
        }
    }
}

/// The operations that a node offers to its admin listener.
#[async_trait]
pub trait AdminBackend: Send + Sync + 'static {
    /// `Ok` if the node serves clients, and otherwise a description of what it is waiting for.
    async fn ready(&self) -> Result<(), String>;

    /// What the node reports to routers with each probe. It must not block.
    fn health(&self) -> Option<meridian_control::health::ProbeHealth> {
        None
    }

    /// `Ok` while load balancers should send clients to this node's region; otherwise the reason.
    async fn region_ready(&self) -> Result<(), String> {
        self.ready().await
    }

    /// Executes a call, and returns when it has completed or failed.
    async fn call(&self, call: AdminCall) -> Result<Value, AdminError>;
}
