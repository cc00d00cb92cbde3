//! The admin API of a node: the interface between the admin listener and the node.
//!
//! # Invariants
//!
//! - No HTTP here: a listener turns requests into [`AdminCall`]s and [`AdminError`]s into status
//!   codes.
//! - A response is the JSON of the type that `calls` declares for its route.
//!
//! Tested by the admin listener's tests in `server`, which put a scripted backend behind it.

use crate::error::{ErrorCode, ErrorResponse};
use crate::notice::Notices;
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
use meridian_control::identities::{AdminPermission, Change, Holder};
use meridian_control::region::BulkCaller;
use meridian_control::rpo_limit::RpoLimit;
use serde_json::Value;

/// What a restored table is to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreKind {
    /// What DynamoDB makes of it.
    Usual,
    /// With every setting that the source had then.
    AllSettings,
    /// As usual, for a comparison only.
    Scratch,
}

/// What a restore is from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivedSource {
    /// Name or number of a table, or number of a backup.
    pub source: String,
    /// It is a backup.
    pub is_backup: bool,
    /// In whose archive: the id of a cluster; this one when absent.
    pub cluster: Option<String>,
    /// The region of that cluster; this one when absent.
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
        /// Also whether the others have the same of a lost one, which takes a question to each node.
        survivors: bool,
    },
    /// The notices of a router, which the node adds to those that it keeps.
    Notices(Notices),
    /// The stranded writes of a region that have arrived since a time, by table.
    StrandedTables {
        region: String,
        since_ms: u64,
    },
    /// The recorded conflicts of a table.
    Conflicts {
        /// Name of the table.
        table: String,
    },
    /// Replication lag per table, origin and target.
    Lag,
    ReadinessEvidence {
        /// Omits the cluster and the tables of the node's region.
        node_only: bool,
    },
    /// What the tasks of this node's leaders do, and which of them fail.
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
        /// Name of the table.
        table: String,
    },
    /// A digest of each replica that this node holds of a table, or of one partition.
    Digest {
        /// Name of the table.
        table: String,
        /// Only this partition.
        partition: Option<u64>,
    },
    /// One page of the items that this node holds of a partition, with their versions.
    Dump {
        /// Name of the table.
        table: String,
        partition: u64,
        /// Continues after this position, as the previous page named it.
        after: Option<String>,
    },
    /// One page of the entries of a global index: as the items of a partition of the table say, or as
    /// a partition of the index holds them.
    Entries {
        /// Name of the table.
        table: String,
        /// Name of the index.
        index: String,
        /// The partition, of the table or of the index.
        partition: u64,
        /// Continues after this position, as the previous page named it.
        after: Option<String>,
    },
    /// Everything that the archive's object store holds, of whichever clusters and regions.
    Archived,
    /// The same for a vault.
    VaultContents {
        vault: String,
    },
    VaultDescriptions(DescriptionsQuery),
    RecoveredTables,
    RecoverStrong(Box<RecoverStrongRequest>),
    RecoverKinesis(Box<RecoverKinesisRequest>),
    Drill(Box<DrillCall>),
    Backups,
    CopyBackup(CopyBackupRequest),
    Triggers,
    ChangeTrigger(Box<TriggerCall>),
    BackupPlans,
    PreviewPlan(Box<BackupPlan>),
    ApplyPlan(Box<ApplyPlanRequest>),
    RemovePlan {
        name: String,
    },
    Objectives,
    SetObjective(Box<crate::types::Objective>),
    RemoveObjective {
        name: String,
    },
    RecoveryHistory,
    DeleteArchived(Box<DeleteArchivedRequest>),
    /// Wraps the data keys of an archive that older master keys wrapped with the newest.
    Rewrap {
        /// Of the archive of this cluster, by its id; this one when absent.
        cluster: Option<String>,
        /// Of this region; this one when absent.
        region: Option<String>,
        /// Of the copies in this vault instead.
        vault: Option<String>,
    },
    /// Makes a table and begins to fill it from an archive.
    Restore {
        /// What it is filled from.
        from: ArchivedSource,
        /// Name of the new table.
        to: String,
        /// As of when, ms since the Unix epoch; as late as the archive can when absent.
        at_ms: Option<u64>,
        /// What becomes of it.
        kind: RestoreKind,
    },
    /// How far a table is restored.
    Restoring {
        /// Name of the table.
        table: String,
    },
    /// Compares what an archive holds of a partition, as of a time, with a table that was restored
    /// from it, and with the table of which it is the archive, if that still exists.
    Compare {
        /// What the table was restored from.
        from: ArchivedSource,
        /// Name of the restored table.
        restored: String,
        /// The partition, of the source.
        partition: u64,
        /// As of when, ms since the Unix epoch.
        at_ms: u64,
    },
    /// Two tables change their names with each other.
    TableSwap {
        first: String,
        /// Name of the other.
        second: String,
    },
    /// Deletes a table of this region that is still being restored, or that was restored for a
    /// comparison only.
    TableDrop {
        /// Name of the table.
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
    TableMove(MoveRequest),
    TableShareReads(ShareReadsRequest),
    TablePromote(PromoteRequest),
    TableWaive(WaiveRequest),
    /// Bootstraps the cluster from the nodes that have discovered each other.
    ClusterInit {
        /// Refuses unless exactly this many nodes are known.
        nodes: Option<u64>,
    },
    /// Raises the cluster to the highest feature level.
    FinalizeUpgrade,
    /// Marks a region Lost.
    RegionFail {
        /// Name of the region.
        region: String,
        /// The epoch of the region's record that the operator has seen; the present one when absent.
        override_epoch: Option<u64>,
        /// Recreates the global group if it has lost its majority.
        without_majority: bool,
        /// Also one that answers.
        force: bool,
    },
    /// Brings a region back: catches it up, sends what only it held, makes it Active.
    RegionRestore {
        /// Name of the region.
        region: String,
        /// Returns the traffic even if the handover cannot be proven.
        force: bool,
    },
    /// Hands traffic over to an Active region, for a router that prefers it.
    RegionHandover {
        region: String,
        /// The router's fencing token. Nothing is done if a completed handover already covers it.
        token: u64,
    },
    /// Takes a region into the cluster, with its nodes that have called.
    RegionAdd {
        /// Name of the region.
        region: String,
        /// In place of the lost region of that name, whose data is given up.
        rebuild: bool,
    },
    /// The same, after which the cluster gives it replicas of these tables.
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
    /// Gives a region replicas of tables of the asked node's region.
    RegionFill {
        /// Name of the region.
        region: String,
        /// Names of the tables; all when absent.
        tables: Option<Vec<String>>,
    },
    /// Makes a region a witness or a data region.
    RegionRole {
        region: String,
        is_witness: bool,
    },
    /// Gives up a lost region for good.
    RegionRemove {
        /// Name of the region.
        region: String,
        /// Although it answers, or the others are not known to have what any of them had of it.
        force: bool,
    },
    /// Drains a region: its traffic moves to another without a failed request.
    RegionEvacuate {
        /// Name of the region.
        region: String,
        /// Where its traffic goes; the node chooses when absent.
        target: Option<String>,
        /// Undoes a drain that is under way.
        abort: bool,
        /// Leaves the tables without a replica in the target in service, instead of refusing.
        keep_regional: bool,
    },
    /// Makes this node's wall clock wrong or its disk full, or ends that; only in a playground.
    Fault {
        /// By how much the clock is ahead, ms; as it is when absent.
        clock_ahead_ms: Option<i64>,
        /// Whether the disk is full; as it is when absent.
        disk_full: Option<bool>,
    },
    /// Starts a node that has ended; only the playground, whose child it is, can do that.
    NodeStart {
        /// Id of the node.
        node: u64,
    },
    /// Takes a node that has joined into the planning of its region.
    NodeAdd {
        /// Id of the node.
        node: u64,
    },
    /// Moves every replica off a node.
    NodeDrain {
        /// Id of the node.
        node: u64,
    },
    /// Forgets a node for good: one that lives when its replicas are elsewhere.
    NodeRemove {
        /// Id of the node.
        node: u64,
        /// At once: its replicas are rebuilt elsewhere.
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
    },
    ReplaceReplica(crate::types::ReplaceReplicaRequest),
    Identities(IdentityCall),
}

/// A request about identities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdentityCall {
    /// All there are, without secrets.
    List,
    /// One of the changes that need no secret; its names and documents are not checked yet.
    Change(Change),
    /// Removes all access keys, which can no longer be decrypted, so that new ones can be created.
    ResetKeys,
    /// Makes an access key, and shows its secret this once.
    AddKey {
        /// A user, or the role of a temporary key.
        owner: Holder,
        /// The name of a role's session; the id of the key when absent.
        session: Option<String>,
        /// For how long it holds; for ever when absent.
        seconds: Option<u64>,
    },
}

impl AdminCall {
    /// The permission that the caller needs. The read permission alone gives no access to items or item
    /// keys.
    pub fn needs(&self) -> AdminPermission {
        match self {
            AdminCall::Status
            | AdminCall::Tables
            | AdminCall::Regions { .. }
            | AdminCall::Operations
            | AdminCall::Lag
            | AdminCall::ReadinessEvidence { .. }
            | AdminCall::Tasks
            | AdminCall::Top
            | AdminCall::HotKeys { .. }
            | AdminCall::StrandedTables { .. }
            | AdminCall::Replicas { .. }
            | AdminCall::Partitions { .. }
            | AdminCall::Digest { .. }
            | AdminCall::Comparisons { keys: false }
            | AdminCall::Archived
            | AdminCall::VaultContents { .. }
            | AdminCall::VaultDescriptions(_)
            | AdminCall::RecoveredTables
            | AdminCall::Backups
            | AdminCall::BackupPlans
            | AdminCall::Objectives
            | AdminCall::RecoveryHistory
            | AdminCall::Triggers
            | AdminCall::PreviewPlan(_)
            | AdminCall::RewindProgress { .. }
            | AdminCall::Restoring { .. } => AdminPermission::Read,
            AdminCall::Identities(_) => AdminPermission::Identities,
            AdminCall::Drill(call) => match **call {
                DrillCall::Lease | DrillCall::Runs(_) | DrillCall::Measurements => {
                    AdminPermission::Read
                }
                _ => AdminPermission::Operate,
            },
            AdminCall::Conflicts { .. }
            | AdminCall::Notices(_)
            | AdminCall::Comparisons { keys: true }
            | AdminCall::StartComparisons { .. }
            | AdminCall::ReplaceReplica(_)
            | AdminCall::Dump { .. }
            | AdminCall::Entries { .. }
            | AdminCall::Rewrap { .. }
            | AdminCall::DeleteArchived(_)
            | AdminCall::RecoverStrong(_)
            | AdminCall::RecoverKinesis(_)
            | AdminCall::CopyBackup(_)
            | AdminCall::ApplyPlan(_)
            | AdminCall::ChangeTrigger(_)
            | AdminCall::RemovePlan { .. }
            | AdminCall::SetObjective(_)
            | AdminCall::RemoveObjective { .. }
            | AdminCall::Restore { .. }
            | AdminCall::Compare { .. }
            | AdminCall::TableSwap { .. }
            | AdminCall::TableDrop { .. }
            | AdminCall::TableForceDrop { .. }
            | AdminCall::TableSetRpo { .. }
            | AdminCall::Rewind { .. }
            | AdminCall::TableMove(_)
            | AdminCall::TableShareReads(_)
            | AdminCall::TablePromote(_)
            | AdminCall::TableWaive(_)
            | AdminCall::PartitionSplit { .. }
            | AdminCall::TableSplit(_)
            | AdminCall::StartRestoreJob(_)
            | AdminCall::RestoreJob { .. }
            | AdminCall::ClusterInit { .. }
            | AdminCall::FinalizeUpgrade
            | AdminCall::RegionFail { .. }
            | AdminCall::RegionRestore { .. }
            | AdminCall::RegionHandover { .. }
            | AdminCall::RegionAdd { .. }
            | AdminCall::RegionAddAndFill { .. }
            | AdminCall::OperationCancel { .. }
            | AdminCall::RegionFill { .. }
            | AdminCall::RegionRole { .. }
            | AdminCall::RegionRemove { .. }
            | AdminCall::RegionEvacuate { .. }
            | AdminCall::Fault { .. }
            | AdminCall::NodeStart { .. }
            | AdminCall::NodeAdd { .. }
            | AdminCall::NodeDrain { .. }
            | AdminCall::NodeRemove { .. } => AdminPermission::Operate,
        }
    }
}

/// Why an operator's request was not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The thing named does not exist.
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
    /// The request makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// The caller lacks a permission on a table.
    #[error("{0}")]
    Forbidden(String),
    /// The cluster is in a state that forbids it.
    #[error("{0}")]
    Refused(String),
    /// It could not be done now (no leader, no majority, a timeout); it may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

impl AdminError {
    pub fn no_table(name: &str) -> Self {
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

/// A node as its operators see it.
#[async_trait]
pub trait AdminBackend: Send + Sync + 'static {
    /// `Ok` when the node serves clients; otherwise what it is waiting for.
    async fn ready(&self) -> Result<(), String>;

    /// What the node reports to routers with each probe. It must not block.
    fn health(&self) -> Option<meridian_control::health::ProbeHealth> {
        None
    }

    /// `Ok` while load balancers should send clients to this node's region; otherwise the reason.
    async fn region_ready(&self) -> Result<(), String> {
        self.ready().await
    }

    /// Does what an operator asks; returns when it is done or has failed.
    async fn call(&self, call: AdminCall) -> Result<Value, AdminError>;
}
