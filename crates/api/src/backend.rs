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

use crate::backups::point_in_time::{AmbiguousPeriod, ArchivedTable, Restorable};
use crate::leader_hint::LeaderHint;
use crate::streams::{StreamPage, StreamRead};
use crate::timing::{FinishedRequest, RequestTiming};
use crate::trace::Span;
use crate::transactions::transact::{
    TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use async_trait::async_trait;
use meridian_base::NodeId;
use meridian_base::{BackupId, PartitionId, Position, TableId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::region::{
    ArchiveOwner, BackupRecord, BulkCaller, BulkPuts, BulkRecord, BulkRequest, ExportRecord,
    ExportRequest, ImportRecord, ImportRequest, IndexRecord, JobId, KinesisChange, LocalChange,
    RestoreSource, TableRecord, TableSettings,
};
use meridian_control::shared::Shared;
use meridian_control::table::TableDefinition;
use meridian_model::Key;
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{GetOutcome, Page, PageRequest, Write, WriteOutcome};

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Any replica of the region may answer.
    Eventual,
    /// Sees every write that was acknowledged in the region before.
    Strong,
}

/// How much a table and its indexes hold.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TableSize {
    pub table: Size,
    /// Its indexes, local and global, by name.
    pub indexes: BTreeMap<String, Size>,
    /// When it was counted, ms since the Unix epoch.
    pub at_ms: u64,
}

/// How much a table, or an index, holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    pub items: u64,
    /// Their size in bytes.
    pub bytes: u64,
}

/// A change of a table's replicas in other regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Adds a replica in the named region.
    Create(String),
    /// Takes the replica in the named region away.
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

/// Why an item request was not answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No replica answers; when `maybe_applied` is false the request surely changed nothing.
    #[error("unavailable")]
    Unavailable {
        /// Whether the request may have been applied.
        maybe_applied: bool,
    },
    /// No answer came in time: it may have been applied.
    #[error("timed out")]
    Timeout,
    /// Refused for now because of load; surely not applied.
    #[error("throttled")]
    Throttled,
    /// Admission control refused it; surely not applied.
    #[error("overloaded")]
    Overloaded,
    /// A limit of throughput is reached; surely not applied.
    #[error("throughput exceeded")]
    Exceeded(Arc<Exceeded>),
    /// The disk of whoever could write it is full; surely not applied.
    #[error("short of disk")]
    ShortOfDisk,
    /// Replication is behind by more than the table's RPO limit; surely not applied.
    #[error("the RPO limit is reached")]
    RpoLimit,
    /// This region reaches no majority of the voters of a strong table's partition; surely not applied.
    #[error("no majority of the table's regions is reachable")]
    NoQuorum,
    /// A transaction names a table that another region serves; surely not applied.
    #[error("the table has another write region")]
    WriteRegion {
        table: String,
        region: String,
        /// Whether that region does not serve the transaction's other tables either.
        is_divided: bool,
    },
    /// This region's replica is being backfilled, and the request was not forwarded; surely not applied.
    #[error("the replica is being backfilled")]
    Incomplete {
        /// The region that could serve the request.
        region: Option<String>,
    },
    /// The table is gone.
    #[error("no such table")]
    ResourceNotFound,
    /// Something is broken here: it may have been applied.
    #[error("internal error")]
    Internal,
}

/// Which limit of throughput was reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exceeded {
    /// The ARN of the table or index that has it.
    pub resource: String,
    /// An index has it, or else the table.
    pub of_index: bool,
    /// It is of writes, or else of reads.
    pub of_writes: bool,
    /// It is an on-demand maximum, or else provisioned.
    pub on_demand: bool,
}

/// Why a change of the catalog was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The region group refused it.
    #[error(transparent)]
    Region(#[from] meridian_control::region::Refusal),
    /// The global group refused it.
    #[error(transparent)]
    Global(#[from] meridian_control::global::Refusal),
    /// The table of that region is protected against deletion.
    #[error("the table is protected against deletion in {0}")]
    ProtectedThere(String),
    /// That region does not answer, and what is asked for needs it.
    #[error("the replica in {0} does not answer")]
    SilentThere(String),
    /// A replica cannot be removed while replication is paused; with the reason.
    #[error("{0}")]
    ReplicationPaused(String),
    /// It was not answered.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

/// Work that would block a serving thread. An encoding names the bytes that it holds in memory while it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongWork {
    Parse,
    EncodeItems(usize),
    EncodePage(usize),
}

/// Tables and items of one region.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Why no request can be answered; none while they are.
    fn out_of_service(&self) -> Option<String> {
        None
    }

    /// The feature level of the cluster, as far as this node knows it.
    fn feature_level(&self) -> FeatureLevel;

    /// Whether any table lacks the policy of its predecessor.
    fn lacks_policies(&self) -> bool {
        false
    }

    /// False while this region's replica of a table is being backfilled.
    async fn is_complete(&self, _table: &TableRecord) -> bool {
        true
    }

    /// Why this node may not know all tables of its region; none once it does.
    fn unconfirmed_catalog(&self) -> Option<String> {
        None
    }

    /// Tells whether the cluster has a region of that name, in whatever state.
    fn has_region(&self, name: &str) -> bool;

    /// Tells whether a region of the cluster has nodes. One that was removed keeps its name, but has none.
    fn has_nodes_in(&self, _region: &str) -> bool {
        false
    }

    /// Returns the table of that name as this node knows it now.
    fn table(&self, name: &str) -> Option<Arc<TableRecord>>;

    /// Whether any table or stream here has a resource policy. Returning true is always safe.
    fn has_resource_policies(&self) -> bool {
        true
    }

    /// Returns up to `limit` table names in order, those after `after`.
    fn table_names(&self, after: Option<&str>, limit: usize) -> Vec<String>;

    /// Returns how much a table holds, about; DynamoDB refreshes it every six hours.
    async fn table_size(&self, table: &TableRecord) -> TableSize;

    /// Makes a table, with what belongs to this region's copy alone; returns it as it was when the
    /// change was applied: CREATING.
    async fn create_table(
        &self,
        name: &str,
        definition: TableDefinition,
        own: Vec<LocalChange>,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Changes settings; returns the table as it was when the change was applied: UPDATING.
    async fn update_table(
        &self,
        name: &str,
        settings: TableSettings,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Changes what belongs to this region's copy alone; returns the table as it is from now on.
    async fn change_own(
        &self,
        name: &str,
        change: LocalChange,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Returns the names of all regions.
    fn regions(&self) -> Vec<String>;

    /// Changes the replicas of a table; returns it with them as they are from now on.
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

    /// Begins to undo that conversion. This region keeps the table.
    async fn make_regional(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError>;

    /// Whether a strong table has lost its majority for good, so that it cannot be made regional before it is deleted.
    fn has_lost_quorum(&self, _table: &TableRecord) -> bool {
        false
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
    fn archives(&self) -> bool;

    /// Returns which times of a table the archive can bring back; none while it can bring back none.
    /// With `within`, a read that fails or takes longer returns the last known times, if there are any.
    async fn restorable(
        &self,
        table: &TableRecord,
        within: Option<Duration>,
    ) -> Result<Option<Restorable>, BackendError>;

    /// Returns the period around a time that the archive of `owner`, or else this region's, cannot resolve.
    async fn ambiguous_period(
        &self,
        owner: Option<ArchiveOwner>,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<AmbiguousPeriod>, BackendError>;

    /// Returns the newest table of that name of another region, as far as this region's object store
    /// has that region's archive; none where it has nothing of it.
    async fn archived_in(
        &self,
        region: &str,
        table: &str,
    ) -> Result<Option<ArchivedTable>, BackendError>;

    /// Makes a table and begins to fill it from the archive; returns it CREATING.
    async fn restore_table(
        &self,
        name: &str,
        definition: TableDefinition,
        source: RestoreSource,
    ) -> Result<Arc<TableRecord>, ChangeError>;

    /// Returns the backups of this region, oldest first.
    fn backups(&self) -> Vec<BackupRecord>;

    /// Begins a backup of a table; returns it as it was when it began.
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

    /// Returns up to `limit` exports, of one table or of all, the newest first, those before `after`.
    fn exports(&self, of: Option<TableId>, after: Option<JobId>, limit: usize)
    -> Vec<ExportRecord>;

    /// Begins an import, or finds the one that the same token began.
    async fn begin_import(&self, request: ImportRequest) -> Result<ImportRecord, ChangeError>;

    /// Returns an import of this region.
    fn import(&self, id: JobId) -> Option<ImportRecord>;

    /// Returns up to `limit` imports, into one name or all, the newest first, those before `after`.
    fn imports(&self, into: Option<&str>, after: Option<JobId>, limit: usize) -> Vec<ImportRecord>;

    /// Starts a bulk put, or finds the one that the same token started.
    async fn start_bulk_put(
        &self,
        request: BulkRequest,
        caller: Option<BulkCaller>,
    ) -> Result<BulkRecord, ChangeError>;

    /// Fails with `JobNotFound` if the operation has ended.
    async fn cancel_bulk_put(&self, id: JobId) -> Result<(), ChangeError>;

    fn bulk_puts(&self) -> Shared<BulkPuts>;

    /// Begins to delete a table; returns it DELETING.
    async fn delete_table(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError>;

    async fn write(
        &self,
        table: &Arc<TableRecord>,
        write: Write,
    ) -> Result<WriteOutcome, BackendError>;

    /// Commits an empty log entry in up to `partitions_max` partitions, under the same conditions as a write. Returns
    /// their number.
    async fn probe(
        &self,
        table: &Arc<TableRecord>,
        partitions_max: usize,
    ) -> Result<usize, BackendError>;

    async fn get(
        &self,
        table: &Arc<TableRecord>,
        key: Key,
        consistency: Consistency,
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
    ) -> Result<Page, BackendError>;

    /// Returns the nearest entries of a vector index.
    async fn search_vectors(
        &self,
        table: &TableRecord,
        index: &IndexRecord,
        request: SearchRequest,
    ) -> Result<SearchPage, BackendError>;

    /// Does all of some writes, or none. They are of different items.
    async fn transact_write(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
    ) -> Result<TransactWriteOutcome, BackendError>;

    /// Reads items as they were at one moment.
    async fn transact_get(
        &self,
        reads: Vec<(Arc<TableRecord>, Key)>,
    ) -> Result<TransactGetOutcome, BackendError>;

    /// Now, ms since the epoch, by the clock that stamps changes.
    fn now_ms(&self) -> u64;

    /// Waits until [`Backend::table`] shows everything that the region had decided before the call.
    async fn catch_up(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// Runs `work` where it delays no small request. Drops an encoding instead if too much other work is waiting.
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

    /// Returns a position after which a partition has no change from before `end_ms`; none if it may still get one.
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
