//! The interface between the API operations and the storage behind them.
//!
//! # Invariants
//!
//! - Operations are stateless and get all information about a table from the backend.
//! - An unknown outcome stays unknown: `BackendError` distinguishes what was certainly not applied
//!   from what may have been.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::backups::point_in_time::{AmbiguousPeriod, EarlierBackup, NamedTable, Restorable};
use crate::leader_hint::LeaderHint;
use crate::memory::RequestMemory;
use crate::streams::{StreamPage, StreamRead};
use crate::timing::{FinishedRequest, RequestTiming};
use crate::trace::Span;
use crate::transactions::transact::{
    TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use async_trait::async_trait;
use meridian_base::NodeId;
use meridian_base::{BackupId, PartitionId, Position, TableId};
use meridian_control::backup_plan::RequiredRecovery;
use meridian_control::region::{
    ArchiveOwner, BackupAddress, BackupRecord, BulkCaller, BulkPuts, BulkRecord, BulkRequest,
    ExportRecord, ExportRequest, ImportRecord, ImportRequest, IndexRecord, JobId, KinesisChange,
    LocalChange, RestoreSource, TableRecord, TableSettings,
};
use meridian_control::shared::Shared;
use meridian_control::table::TableDefinition;
use meridian_model::Key;
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{GetOutcome, Page, PageRequest, Write, WriteOutcome};
use meridian_routing::fencing::{Hold, Redirect, Tokens};

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Any replica in the region may serve the read.
    Eventual,
    /// The read sees every write that the region acknowledged earlier.
    Strong,
}

/// The size of a table and its indexes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableSize {
    pub table: Size,
    /// The sizes of the local and global indexes, by name.
    pub indexes: BTreeMap<String, Size>,
    /// The time of the measurement, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// The size of a table or an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    pub items: u64,
    /// The total size of the items.
    pub bytes: u64,
}

/// A change of a table's replicas in other regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Adds a replica in the named region.
    Create(String),
    /// Removes the replica in the named region.
    Delete(String),
}

impl ReplicaChange {
    pub fn region(&self) -> &str {
        let (ReplicaChange::Create(region) | ReplicaChange::Delete(region)) = self;
        region
    }

    pub fn is_create(&self) -> bool {
        matches!(self, ReplicaChange::Create(_))
    }
}

/// The error of an item request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No replica responded. If `maybe_applied` is false, the request had no effect.
    #[error("unavailable")]
    Unavailable {
        /// Whether the request may have been applied.
        maybe_applied: bool,
    },
    /// No response arrived in time. The request may have been applied.
    #[error("timed out")]
    Timeout,
    /// The request was throttled because of load, and was not applied.
    #[error("throttled")]
    Throttled,
    /// Admission control rejected the request, which was not applied.
    #[error("overloaded")]
    Overloaded,
    /// A throughput limit was reached. The request was not applied.
    #[error("throughput exceeded")]
    Exceeded(Arc<Exceeded>),
    /// The node that would write the item is short of disk. The request was not applied.
    #[error("short of disk")]
    ShortOfDisk,
    /// Replication lags by more than the table's RPO limit. The request was not applied.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This region cannot reach a majority of the voters of a strong table's partition. The request was not applied.
    #[error("no majority of the table's regions is reachable")]
    NoQuorum,
    /// A transaction names a table that another region serves. The request was not applied.
    #[error("the table has another write region")]
    WriteRegion {
        table: String,
        region: String,
        /// Whether that region does not serve the transaction's other tables either.
        is_divided: bool,
    },
    /// The tables of a transaction cannot be used together, for the given reason. The request was not applied.
    #[error("{0}")]
    IncompatibleTables(String),
    /// This region's replica is being backfilled. The request was neither forwarded nor applied.
    #[error("the replica is being backfilled")]
    Incomplete,
    /// As `Incomplete`, but the sender can resend the request to a complete replica.
    #[error("the replica is being backfilled")]
    Redirect(Redirect),
    /// Traffic is moving to another region. The request was not applied.
    #[error("traffic is moving to another region")]
    Hold(Hold),
    /// The table no longer exists.
    #[error("no such table")]
    ResourceNotFound,
    /// The archive cannot be read, for the given reason. The request was not applied.
    #[error("the archive cannot be read: {0}")]
    ArchiveUnreadable(String),
    /// An internal error occurred. The request may have been applied.
    #[error("internal error")]
    Internal,
}

impl BackendError {
    /// The reason why a router must hold the request and resend it later, if it must.
    pub fn hold(&self) -> Option<Hold> {
        match self {
            BackendError::Hold(hold) => Some(*hold),
            BackendError::WriteRegion { is_divided: false, .. } => Some(Hold::Table),
            _ => None,
        }
    }

    /// Combines this error with the hold of another part of the same request. The hold replaces only an error which
    /// reports that the request had no effect, and which does not make the router resend it to another region.
    pub fn or_hold(self, hold: Option<Hold>) -> BackendError {
        let Some(hold) = hold else { return self };
        match self {
            BackendError::Unavailable { maybe_applied: false }
            | BackendError::ShortOfDisk
            | BackendError::Incomplete
            | BackendError::Hold(_) => BackendError::Hold(hold),
            error => error,
        }
    }
}

/// The throughput limit that a request exceeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exceeded {
    /// The ARN of the table or index that has the limit.
    pub resource: String,
    /// True for an index's limit, false for the table's.
    pub of_index: bool,
    /// True for a write limit, false for a read limit.
    pub of_writes: bool,
    /// True for an on-demand maximum, false for provisioned throughput.
    pub on_demand: bool,
}

/// The error of a catalog change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The region group refused the change.
    #[error(transparent)]
    Region(#[from] meridian_control::region::Refusal),
    /// The global group refused the change.
    #[error(transparent)]
    Global(#[from] meridian_control::global::Refusal),
    /// The replica in the named region has deletion protection enabled.
    #[error("the table is protected against deletion in {0}")]
    ReplicaDeletionProtected(String),
    /// The change needs the named region, which does not respond.
    #[error("the replica in {0} does not answer")]
    ReplicaUnreachable(String),
    /// A replica cannot be removed while replication is paused. Contains the reason.
    #[error("{0}")]
    ReplicationPaused(String),
    /// The nodes of a region lack the disk space for their replicas of tables that are to become strong.
    #[error(
        "the nodes of {region} have {} MiB of free space, and the copies need {} MiB; add disk space or nodes there",
        spare_bytes >> 20,
        needed_bytes.div_ceil(1 << 20)
    )]
    RegionTooSmall { region: String, spare_bytes: u64, needed_bytes: u64 },
    /// The backend failed to process the request.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// Work that would block a serving thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongWork {
    Parse,
    EncodeItems,
    EncodePage,
}

/// Tables and items of one region.
///
/// The `fencing_tokens` of an item request are `None` if its sender cannot hold requests.
#[async_trait]
pub trait Backend: Send + Sync {
    /// The reason why this node cannot serve requests, or `None` if it can.
    fn out_of_service(&self) -> Option<String> {
        None
    }

    /// Whether any table has not yet inherited the resource policy of the table that it replaced.
    fn lacks_policies(&self) -> bool {
        false
    }

    /// Whether this region's replica of a table has finished its backfill.
    async fn is_complete(&self, _table: &TableRecord) -> bool {
        true
    }

    /// The reason why this node's catalog may lack tables, or `None` once the catalog is confirmed.
    fn unconfirmed_catalog_reason(&self) -> Option<String> {
        None
    }

    /// Whether the cluster has a region with this name, regardless of its status.
    fn has_region(&self, name: &str) -> bool;

    /// Whether a region of the cluster has nodes. A removed region keeps its name, but has no nodes.
    fn has_nodes_in(&self, _region: &str) -> bool {
        false
    }

    /// Returns the table of that name as this node knows it now.
    fn table(&self, name: &str) -> Option<Arc<TableRecord>>;

    /// Whether any table or stream here has a resource policy. Returning true is always safe.
    fn has_resource_policies(&self) -> bool {
        true
    }

    /// Returns up to `limit` table names that follow `after`, in order.
    fn table_names(&self, after: Option<&str>, limit: usize) -> Vec<String>;

    /// Returns the approximate size of a table. DynamoDB refreshes this value every six hours.
    async fn table_size(&self, table: &TableRecord) -> TableSize;

    /// Creates a table with the given region-local settings. Returns the table as of that change,
    /// with status CREATING.
    async fn create_table(
        &self,
        name: &str,
        definition: TableDefinition,
        local_settings: Vec<LocalChange>,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Changes a table's settings. Returns the table as of that change, with status UPDATING.
    async fn update_table(
        &self,
        name: &str,
        settings: TableSettings,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Changes a region-local setting, and returns the updated table.
    async fn change_local_settings(
        &self,
        name: &str,
        change: LocalChange,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Returns the names of all regions.
    fn regions(&self) -> Vec<String>;

    /// Changes the replicas of a table, and returns the updated table.
    async fn update_replicas(
        &self,
        name: &str,
        changes: Vec<ReplicaChange>,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Begins to convert a regional table to multi-region strong consistency, with replicas in these other regions.
    async fn make_strong(
        &self,
        name: &str,
        replicas: Vec<String>,
        witness: Option<String>,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Begins to convert a strong table back to a regional table in this region.
    async fn make_regional(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError>;

    /// Starts deleting a strong table that has permanently lost its majority, and so cannot be made regional first.
    /// Returns the table with status DELETING, or `None` for any other table, which stays unchanged.
    async fn abandon_table(
        &self,
        _table: &TableRecord,
    ) -> Result<Option<Arc<TableRecord>>, ChangeError> {
        Ok(None)
    }

    /// Returns the names of the keys that `KMSMasterKeyId` chooses among.
    fn key_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether a `KMSMasterKeyId` that would have no effect is refused.
    fn requires_named_keys(&self) -> bool {
        false
    }

    /// The id of a node of this region that is known to lack a named key.
    fn node_without_key(&self, _name: &str) -> Option<u64> {
        None
    }

    /// Whether a node of this region lacks the table's named key, or may lack it.
    fn awaits_key(&self, _table: &TableRecord) -> bool {
        false
    }

    /// Whether this region has an archive configured, without which nothing can be restored.
    fn has_archive(&self) -> bool;

    /// The point-in-time recovery that the backup plans keep for a table, which a request cannot reduce.
    fn required_recovery(&self, _table: &TableRecord) -> Option<RequiredRecovery> {
        None
    }

    /// Returns the restorable window of a table, or `None` if no time is restorable yet. If a read fails or takes
    /// longer than `within`, returns the last known window, if there is one.
    async fn restorable(
        &self,
        table: &TableRecord,
        within: Option<Duration>,
    ) -> Result<Option<Restorable>, BackendError>;

    /// Returns the period around `at_ms`, if any, in which a backward clock step makes commit times
    /// ambiguous. It reads the archive of `owner`, or by default this region's.
    async fn ambiguous_period(
        &self,
        owner: Option<ArchiveOwner>,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<AmbiguousPeriod>, BackendError>;

    /// Returns the table that had this name in a region at `at_ms`, or else the last one that had it.
    async fn archived_in(
        &self,
        region: &str,
        table: &str,
        at_ms: Option<u64>,
    ) -> Result<NamedTable, BackendError>;

    /// Creates a table and starts restoring it from the archive. Returns the table with status CREATING.
    async fn restore_table(
        &self,
        name: &str,
        definition: TableDefinition,
        source: RestoreSource,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Returns the backups of this region, oldest first.
    fn backups(&self) -> Vec<BackupRecord>;

    /// Returns the backups that this region made before it was rebuilt.
    async fn earlier_backups(&self) -> Result<Vec<EarlierBackup>, BackendError>;

    async fn delete_earlier_backup(&self, backup: &BackupAddress) -> Result<(), ChangeError>;

    /// Starts a backup of a table, and returns the backup's initial record.
    async fn create_backup(
        &self,
        table: &TableRecord,
        name: &str,
    ) -> Result<BackupRecord, ChangeError>;

    async fn delete_backup(&self, backup: BackupId) -> Result<(), ChangeError>;

    /// Begins an export of a table, or finds the one that the same token began.
    async fn begin_export(
        &self,
        table: &TableRecord,
        request: ExportRequest,
    ) -> Result<ExportRecord, ChangeError>;

    /// Returns an export of this region.
    fn export(&self, id: JobId) -> Option<ExportRecord>;

    /// Returns up to `limit` exports older than `after`, newest first, optionally only those of one table.
    fn exports(&self, of: Option<TableId>, after: Option<JobId>, limit: usize)
    -> Vec<ExportRecord>;

    /// Begins an import, or finds the one that the same token began.
    async fn begin_import(&self, request: ImportRequest) -> Result<ImportRecord, ChangeError>;

    /// Returns an import of this region.
    fn import(&self, id: JobId) -> Option<ImportRecord>;

    /// Returns up to `limit` imports older than `after`, newest first, optionally only those into one table name.
    fn imports(&self, into: Option<&str>, after: Option<JobId>, limit: usize) -> Vec<ImportRecord>;

    /// Starts a bulk put, or finds the one that the same token started.
    async fn start_bulk_put(
        &self,
        request: BulkRequest,
        caller: Option<BulkCaller>,
    ) -> Result<BulkRecord, ChangeError>;

    /// Cancels a bulk put. Fails with `JobNotFound` if it has already ended.
    async fn cancel_bulk_put(&self, id: JobId) -> Result<(), ChangeError>;

    fn bulk_puts(&self) -> Shared<BulkPuts>;

    /// Starts deleting a table. Returns the table with status DELETING.
    async fn delete_table(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError>;

    async fn write(
        &self,
        table: &Arc<TableRecord>,
        write: Write,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<WriteOutcome, BackendError>;

    /// Commits an empty log entry in up to `partitions_max` partitions, under the same conditions as a write. Returns
    /// their number.
    async fn probe(
        &self,
        table: &Arc<TableRecord>,
        partitions_max: usize,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<usize, BackendError>;

    async fn get(
        &self,
        table: &Arc<TableRecord>,
        key: Key,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<GetOutcome, BackendError>;

    /// Reads items, or entries of a global index, of a key range, over as many partitions as the limits of the
    /// request allow.
    /// `resume` is set exactly when a limit ended the page, also at the end of the range.
    async fn page(
        &self,
        table: &Arc<TableRecord>,
        index: Option<&str>,
        request: PageRequest,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Page, BackendError>;

    /// Returns the nearest entries of a vector index.
    async fn search_vectors(
        &self,
        table: &TableRecord,
        index: &IndexRecord,
        request: SearchRequest,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<SearchPage, BackendError>;

    /// Applies writes to distinct items atomically.
    async fn transact_write(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError>;

    /// Reads a consistent snapshot of the items.
    async fn transact_get(
        &self,
        reads: Vec<(Arc<TableRecord>, Key)>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactGetOutcome, BackendError>;

    /// The current time of the clock that stamps changes, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Waits until [`Backend::table`] shows everything that the region had decided before the call.
    async fn catch_up(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// The budget in which requests reserve memory for the items that they read.
    fn request_memory(&self) -> &RequestMemory;

    /// Runs `work` off the serving threads, so that it delays no small request. If too much work is
    /// waiting, the encoding of a page is dropped without being run.
    async fn run_long_work<'w>(&self, _kind: LongWork, work: Box<dyn FnOnce() + Send + 'w>) {
        work();
    }

    /// Accounts for a request in the latency of its table, and in the slow-request log. Completes and exports its span.
    fn record_request(&self, _request: &FinishedRequest<'_>, _span: Option<Span>) {}

    /// The leader of the partition that has served a request, if that is another node of this region.
    fn leader_hint(&self, _timing: &RequestTiming) -> Option<LeaderHint> {
        None
    }

    /// The id of the node, which hints refer to.
    fn node_id(&self) -> Option<NodeId> {
        None
    }

    /// Reads the changes of a partition, for a stream of its table.
    async fn stream_page(
        &self,
        table: &Arc<TableRecord>,
        partition: PartitionId,
        read: StreamRead,
    ) -> Result<StreamPage, BackendError>;

    /// Returns a position after which a partition has no change committed before `end_ms`, or
    /// `None` if it may still commit such a change.
    async fn close_shard(
        &self,
        table: &Arc<TableRecord>,
        partition: PartitionId,
        end_ms: u64,
    ) -> Result<Option<Position>, BackendError>;

    async fn change_kinesis(
        &self,
        table: &TableRecord,
        change: KinesisChange,
    ) -> Result<(), ChangeError>;
}
