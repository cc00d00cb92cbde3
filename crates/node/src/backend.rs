//! The node's implementation of the API backend.
//!
//! Size: the implementation of one trait cannot be divided among files.

use crate::node::Node;
use crate::streams;
use async_trait::async_trait;
use meridian_api::backend::{
    Backend, BackendError, ChangeError, Consistency, LongWork, ReplicaChange, Size, TableSize,
};
use meridian_api::backups::point_in_time::{
    AmbiguousPeriod, EarlierBackup, NamedTable, Restorable,
};
use meridian_api::leader_hint::LeaderHint;
use meridian_api::memory::RequestMemory;
use meridian_api::streams::{StreamPage, StreamRead};
use meridian_api::timing::{FinishedRequest, RequestTiming};
use meridian_api::trace::Span;
use meridian_api::transactions::transact::{
    TransactGetOutcome, TransactToken, TransactWrite, TransactWriteOutcome,
};
use meridian_backup::archive::unreadable_error;
use meridian_base::NodeId;
use meridian_base::{BackupId, PartitionId, Position, TableId};
use meridian_control::backup_plan::{Planning, RequiredRecovery};
use meridian_control::global;
use meridian_control::global::Command as GlobalCommand;
use meridian_control::region::{
    ArchiveOwner, BackupAddress, BackupCommand, BackupRecord, BulkCaller, BulkCommand, BulkPuts,
    BulkRecord, BulkRequest, Command, Done, ExportRecord, ExportRequest, ImportRecord,
    ImportRequest, IndexRecord, JobId, KinesisChange, LocalChange, Refusal, RegionState,
    RestoreSource, TableRecord, TableSettings,
};
use meridian_control::shared::Shared;
use meridian_control::table::{IndexStatus, ReplicaStatus, TableDefinition, TableStatus};
use meridian_model::Key;
use meridian_partition::vectors::{SearchPage, SearchRequest};
use meridian_partition::{GetOutcome, Page, PageRequest, Write, WriteOutcome};
use meridian_replica::admission::{Class, NO_TABLE};
use meridian_replica::control::tables::TableOrigin;
use meridian_replica::partitions::table_keys::{KeyMismatch, key_mismatch, node_without_key};
use meridian_replication::global_tables::strong::OtherRegions;
use meridian_routing::fencing::Tokens;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How long creating a table waits for it to be usable before it returns CREATING anyway. The SDKs'
/// waiters poll again only after 20 s.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long CreateBackup waits for the backup's point in time to be fixed.
const BACKUP_POINT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for the catalog to catch up with the region group. A router tries a read at the next node
/// after 1.5 s.
pub const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(20);
/// How many times a command is attempted if concurrent changes make its expected version stale.
const STALE_ATTEMPTS: usize = 8;

/// Copies a table with the status that the response must report. The planner may already have advanced the real status.
fn with_status(table: &TableRecord, status: TableStatus) -> Arc<TableRecord> {
    Arc::new(TableRecord { status, ..table.clone() })
}

impl Node {
    async fn wait_until_active(&self, name: &str) {
        let mut state = self.context.control.watch_region();
        let active = state.wait_for(|state| {
            state.tables().get(name).is_none_or(|table| table.status != TableStatus::Creating)
        });
        let _ = rt::timeout(ACTIVE_TIMEOUT, active).await;
    }

    /// Whether the global group owns the table's definition. The planner would then undo a change in the catalog.
    async fn has_global_definition(&self, table: &TableRecord) -> Result<bool, ChangeError> {
        // The name may belong to a global table of other regions.
        let is_replica = |state: &global::GlobalState| {
            state.tables().get(&table.name).is_some_and(|global| {
                global.table == table.id && global.status_in(&self.context.options.region).is_some()
            })
        };
        if is_replica(&self.context.control.global_state()) {
            return Ok(true);
        }
        if !table.is_shared() {
            return Ok(false);
        }
        // This node's global state may be older than its catalog.
        let confirmed = self.replication.await_global_quorum().await?;
        if is_replica(&confirmed) {
            return Ok(true);
        }
        // An undecided request to share the table already contains its definition.
        match table.sharing.request {
            Some(_) => Err(Refusal::InUse { status: TableStatus::Updating }.into()),
            None => Ok(false),
        }
    }

    /// Changes the settings that all replicas of a global table share, and waits until this region has applied them.
    async fn change_definition_globally(
        &self,
        name: &str,
        settings: &TableSettings,
    ) -> Result<(), ChangeError> {
        for _ in 0..STALE_ATTEMPTS {
            let global = self.context.control.global_state();
            // If the table has become regional meanwhile, the client's retry changes it in the catalog.
            let Some(table) = global.tables().get(name) else { break };
            let definition = settings.applied_to(&table.definition);
            let command = GlobalCommand::UpdateTableDefinition {
                name: name.to_owned(),
                expected_version: table.version,
                definition,
            };
            match self.context.change_globally(&command).await {
                Err(ChangeError::Global(global::Refusal::StaleVersion { .. })) => {
                    rt::sleep(Duration::from_millis(50)).await;
                }
                result => {
                    result?;
                    self.wait_for_global_definition(name).await;
                    return Ok(());
                }
            }
        }
        Err(ChangeError::Backend(BackendError::Unavailable { maybe_applied: false }))
    }

    /// Waits until this region's table has the settings of the global definition.
    async fn wait_for_global_definition(&self, name: &str) {
        let mut catalog = self.context.control.watch_catalog();
        let followed = catalog.wait_for(|catalog| {
            let global = self.context.control.global_state();
            let Some(local_table) = catalog.table(name) else {
                return true;
            };
            let Some(global_table) = global.tables().get(name) else {
                return true;
            };
            TableSettings::between(&local_table.definition, &global_table.definition).is_empty()
        });
        let _ = rt::timeout(ACTIVE_TIMEOUT, followed).await;
    }
}

#[async_trait]
impl Backend for Node {
    fn out_of_service(&self) -> Option<String> {
        self.membership.out_of_service_reason()
    }

    fn unconfirmed_catalog_reason(&self) -> Option<String> {
        self.readiness.unconfirmed_tables()
    }

    fn has_region(&self, name: &str) -> bool {
        name == self.context.options.region
            || self.context.control.global_state().regions().contains_key(name)
    }

    fn has_nodes_in(&self, region: &str) -> bool {
        self.context.control.global_state().nodes_of(region).next().is_some()
    }

    fn table(&self, name: &str) -> Option<Arc<TableRecord>> {
        self.context.visible_table(name)
    }

    async fn is_complete(&self, table: &TableRecord) -> bool {
        let is_complete = |state: &RegionState| {
            state.table_by_id(table.id).is_none_or(|table| !state.is_incomplete(table))
        };
        if table.replica_status(&self.context.options.region) == Some(ReplicaStatus::Deleting) {
            // The replica may have been removed during its backfill.
            return false;
        }
        let global = self.context.control.global_state();
        let status = global
            .table_by_id(table.id)
            .and_then(|global| global.status_in(&self.context.options.region));
        // Other regions report the replica as ACTIVE before it has stopped forwarding requests and serves them itself.
        let timeout =
            if status == Some(ReplicaStatus::Creating) { Duration::ZERO } else { ACTIVE_TIMEOUT };
        let mut state = self.context.control.watch_region();
        matches!(rt::timeout(timeout, state.wait_for(|state| is_complete(state))).await, Ok(Ok(_)))
    }

    fn lacks_policies(&self) -> bool {
        self.context.catalog().lacks_policies()
    }

    fn has_resource_policies(&self) -> bool {
        self.context.catalog().has_policies()
    }

    fn table_names(&self, after: Option<&str>, limit: usize) -> Vec<String> {
        let catalog = self.context.catalog();
        catalog.tables_after(after).take(limit).map(|table| table.name.clone()).collect()
    }

    async fn table_size(&self, table: &TableRecord) -> TableSize {
        self.context.table_size(table).await
    }

    async fn create_table(
        &self,
        name: &str,
        definition: TableDefinition,
        own: Vec<LocalChange>,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        if definition.stream.is_some() {
            streams::enable_rollover(&self.context).await;
        }
        self.context.place_and_create_table(name, definition, TableOrigin::New(own)).await??;
        let created = self.context.record(name)?;
        self.wait_until_active(name).await;
        Ok(with_status(&created, TableStatus::Creating))
    }

    async fn update_table(
        &self,
        name: &str,
        settings: TableSettings,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        if !settings.stream.is_keep() {
            streams::enable_rollover(&self.context).await;
        }
        let at_ms = self.context.options.clock.now_ms();
        let table = self.context.record(name)?;
        let keeps_table_active = settings.keeps_table_active();
        let (regional, shared) = settings.clone().into_regional_and_shared();
        let (regional, shared) = if shared.is_some() && self.has_global_definition(&table).await? {
            (regional, shared)
        } else {
            (settings, None)
        };
        if !regional.is_empty() {
            let name = name.to_owned();
            let update = Command::UpdateTable { name, settings: Box::new(regional), at_ms };
            self.context.change_and_await_catalog(&update.only_for(&table)).await?;
        }
        if let Some(shared) = shared {
            self.change_definition_globally(name, &shared).await?;
        }
        let table = self.context.record(name)?;
        Ok(if keeps_table_active { table } else { with_status(&table, TableStatus::Updating) })
    }

    async fn change_local_settings(
        &self,
        name: &str,
        change: LocalChange,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        let at_ms = self.context.options.clock.now_ms();
        self.context
            .change_and_await_catalog(&Command::ChangeOwn { name: name.to_owned(), change, at_ms })
            .await?;
        self.context.record(name)
    }

    fn regions(&self) -> Vec<String> {
        self.context.control.global_state().regions().keys().cloned().collect()
    }

    async fn update_replicas(
        &self,
        name: &str,
        changes: Vec<ReplicaChange>,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        if changes.iter().any(ReplicaChange::is_create) {
            // The region group checks only the first replica, because the global group adds the others.
            self.context.control.region_state().check_no_bulk_put(self.context.record(name)?.id)?;
        }
        self.replication.change_replicas(name, changes).await?;
        Ok(with_status(&*self.context.record(name)?, TableStatus::Updating))
    }

    async fn make_strong(
        &self,
        name: &str,
        replicas: Vec<String>,
        witness: Option<String>,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        let tables = [self.context.record(name)?];
        let others = OtherRegions { replicas, witness };
        self.replication.make_strong(&tables, others, Default::default()).await?;
        Ok(with_status(&*self.context.record(name)?, TableStatus::Updating))
    }

    async fn make_regional(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError> {
        self.replication.make_regional(&[self.context.record(name)?]).await?;
        Ok(with_status(&*self.context.record(name)?, TableStatus::Updating))
    }

    async fn abandon_table(
        &self,
        table: &TableRecord,
    ) -> Result<Option<Arc<TableRecord>>, ChangeError> {
        let Some(loss) = self.replication.quorum_loss(table).await else { return Ok(None) };
        self.replication.abandon(table, loss).await?;
        Ok(Some(with_status(table, TableStatus::Deleting)))
    }

    fn key_names(&self) -> Vec<String> {
        self.replicas.table_keys.names().to_vec()
    }

    fn requires_named_keys(&self) -> bool {
        self.replicas.table_keys.are_required()
    }

    fn node_without_key(&self, name: &str) -> Option<u64> {
        node_without_key(&self.context, name).map(|node| node.0)
    }

    fn awaits_key(&self, table: &TableRecord) -> bool {
        key_mismatch(&self.context, table).is_some_and(|gap| {
            !matches!(gap, KeyMismatch::Unused { .. }) || self.requires_named_keys()
        })
    }

    fn has_archive(&self) -> bool {
        self.archive.is_configured()
    }

    fn required_recovery(&self, table: &TableRecord) -> Option<RequiredRecovery> {
        let global = self.context.control.global_state();
        let region = self.context.control.region_state();
        Planning::new(&global, &region, self.now_ms()).required_recovery(table)
    }

    async fn restorable(
        &self,
        table: &TableRecord,
        within: Option<Duration>,
    ) -> Result<Option<Restorable>, BackendError> {
        match within {
            Some(within) => self.archive.restorable_window_or_cached(table, within).await,
            None => self.archive.restorable_window(table).await,
        }
    }

    async fn ambiguous_period(
        &self,
        owner: Option<ArchiveOwner>,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<AmbiguousPeriod>, BackendError> {
        self.archive.ambiguous_period(owner, table, at_ms).await
    }

    async fn archived_in(
        &self,
        region: &str,
        table: &str,
        at_ms: Option<u64>,
    ) -> Result<NamedTable, BackendError> {
        self.archive.archived_in(region, table, at_ms).await
    }

    async fn restore_table(
        &self,
        name: &str,
        definition: TableDefinition,
        source: RestoreSource,
    ) -> Result<Arc<TableRecord>, ChangeError> {
        let source = self.archive.most_complete_source(source).await.map_err(unreadable_error)?;
        self.archive.claim_source(&source).await.map_err(unreadable_error)?;
        let ranges = self.archive.ranges_for_restore(&definition, &source).await;
        self.context
            .place_and_create_table(
                name,
                definition,
                TableOrigin::Restore(Box::new(source), Vec::new(), ranges),
            )
            .await??;
        Ok(with_status(&*self.context.record(name)?, TableStatus::Creating))
    }

    fn backups(&self) -> Vec<BackupRecord> {
        self.context.control.region_state().backups().cloned().collect()
    }

    async fn earlier_backups(&self) -> Result<Vec<EarlierBackup>, BackendError> {
        self.archive.earlier_backups().await.map(|all| all.backups).map_err(unreadable_error)
    }

    async fn delete_earlier_backup(&self, backup: &BackupAddress) -> Result<(), ChangeError> {
        self.archive.delete_earlier_backup(backup).await
    }

    async fn create_backup(
        &self,
        table: &TableRecord,
        name: &str,
    ) -> Result<BackupRecord, ChangeError> {
        let awaited_region = self.replication.remote_write_region(table.id);
        let received_ms = match awaited_region {
            Some(_) => None,
            None => self.replication.await_earlier_writes(table).await,
        };
        let Size { items, bytes } = self.table_size(table).await.table;
        let table = table.name.clone();
        let backup = name.to_owned();
        let at_ms = self.context.options.clock.now_ms();
        let command = Command::Backup(BackupCommand::Create {
            table,
            backup,
            items,
            bytes,
            at_ms,
            received_ms,
            may_share: true,
            awaited_region,
        });
        let Done::Backup(id) = self.context.change_and_await_catalog(&command).await? else {
            return Err(ChangeError::Backend(BackendError::Internal));
        };
        // Wait so that the backup excludes writes made after the response, unless a leader fails meanwhile or the
        // write region lags.
        let mut state = self.context.control.watch_region();
        let has_point_in_time = state.wait_for(|state| {
            let backup = state.all_backups().get(&id);
            backup.is_none_or(|backup| backup.point_in_time_ms().is_some())
        });
        let _ = rt::timeout(BACKUP_POINT_TIMEOUT, has_point_in_time).await;
        let state = self.context.control.region_state();
        state.all_backups().get(&id).cloned().ok_or(ChangeError::Region(Refusal::BackupNotFound))
    }

    async fn delete_backup(&self, backup: BackupId) -> Result<(), ChangeError> {
        self.context.change(&Command::Backup(BackupCommand::Delete { backup })).await?;
        Ok(())
    }

    async fn begin_export(
        &self,
        table: &TableRecord,
        request: ExportRequest,
    ) -> Result<ExportRecord, ChangeError> {
        self.archive.begin_export(table.id, request).await
    }

    fn export(&self, id: JobId) -> Option<ExportRecord> {
        self.context.control.region_state().jobs().exports.get(&id).cloned()
    }

    fn exports(
        &self,
        table: Option<TableId>,
        after: Option<JobId>,
        limit: usize,
    ) -> Vec<ExportRecord> {
        self.context.control.region_state().jobs().exports_before(table, after, limit)
    }

    async fn begin_import(&self, request: ImportRequest) -> Result<ImportRecord, ChangeError> {
        self.archive.begin_import(request).await
    }

    fn import(&self, id: JobId) -> Option<ImportRecord> {
        self.context.control.region_state().jobs().imports.get(&id).cloned()
    }

    fn imports(&self, into: Option<&str>, after: Option<JobId>, limit: usize) -> Vec<ImportRecord> {
        self.context.control.region_state().jobs().imports_before(into, after, limit)
    }

    async fn start_bulk_put(
        &self,
        request: BulkRequest,
        caller: Option<BulkCaller>,
    ) -> Result<BulkRecord, ChangeError> {
        self.archive.start_bulk_put(request, caller).await
    }

    async fn cancel_bulk_put(&self, id: JobId) -> Result<(), ChangeError> {
        self.context.change(&Command::BulkPut(BulkCommand::Cancel { id })).await.map(drop)
    }

    fn bulk_puts(&self) -> Shared<BulkPuts> {
        self.context.control.region_state().bulk_puts().clone()
    }

    async fn delete_table(&self, name: &str) -> Result<Arc<TableRecord>, ChangeError> {
        let table = self.context.record(name)?;
        self.replication.delete_table(&table).await?;
        let mut deleting =
            TableRecord { status: TableStatus::Deleting, ..TableRecord::clone(&table) };
        deleting.indexes.iter_mut().for_each(|index| index.status = IndexStatus::Deleting);
        Ok(Arc::new(deleting))
    }

    async fn write(
        &self,
        table: &Arc<TableRecord>,
        write: Write,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<WriteOutcome, BackendError> {
        self.item_access.write_item(table, Arc::new(write), fencing_tokens).await
    }

    async fn probe(
        &self,
        table: &Arc<TableRecord>,
        partitions_max: usize,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<usize, BackendError> {
        self.item_access.probe(table, partitions_max, fencing_tokens).await
    }

    async fn get(
        &self,
        table: &Arc<TableRecord>,
        key: Key,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<GetOutcome, BackendError> {
        self.item_access.get_item(table, key, consistency, fencing_tokens).await
    }

    async fn page(
        &self,
        table: &Arc<TableRecord>,
        index: Option<&str>,
        request: PageRequest,
        consistency: Consistency,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<Page, BackendError> {
        let index = index.map(|name| table.index(name).ok_or(BackendError::ResourceNotFound));
        self.item_access
            .read_page(table, index.transpose()?, request, consistency, fencing_tokens)
            .await
    }

    async fn search_vectors(
        &self,
        table: &TableRecord,
        index: &IndexRecord,
        request: SearchRequest,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<SearchPage, BackendError> {
        self.item_access.search_index(table, index, request, fencing_tokens).await
    }

    async fn transact_write(
        &self,
        writes: Vec<TransactWrite>,
        token: Option<TransactToken>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactWriteOutcome, BackendError> {
        self.item_access.write_transaction(writes, token, fencing_tokens).await
    }

    async fn transact_get(
        &self,
        reads: Vec<(Arc<TableRecord>, Key)>,
        fencing_tokens: Option<&Tokens>,
    ) -> Result<TransactGetOutcome, BackendError> {
        self.item_access.read_transaction(reads, fencing_tokens).await
    }

    fn now_ms(&self) -> u64 {
        self.context.options.clock.now_ms()
    }

    async fn catch_up(&self) -> Result<(), BackendError> {
        let caught_up = async {
            let applied = loop {
                match self.context.confirmed_region_state().await {
                    Some(state) => break state.applied(),
                    // The region group may be electing a leader.
                    None => rt::sleep(CATCH_UP_INTERVAL).await,
                }
            };
            let mut catalog = self.context.control.watch_catalog();
            catalog.wait_for(|catalog| catalog.applied() >= applied).await.map(drop).ok()
        };
        let caught_up = rt::timeout(CATALOG_TIMEOUT, caught_up).await.ok().flatten();
        caught_up.ok_or(BackendError::Unavailable { maybe_applied: false })
    }

    fn request_memory(&self) -> &RequestMemory {
        &self.context.options.request_memory
    }

    async fn run_long_work<'w>(&self, kind: LongWork, work: Box<dyn FnOnce() + Send + 'w>) {
        if kind != LongWork::EncodePage {
            return rt::long_work::run(work).await;
        }
        // Encoding a page queues with all waiting reads, so pages that have been read do not accumulate in memory.
        let admission = &self.context.hosting.admission;
        match admission.admit(Class::Scan, NO_TABLE, 1).await {
            Ok(_permit) => rt::long_work::run_at(admission.scan_priority(), || work).await,
            // The caller notices that the work was not run.
            Err(_) => rt::long_work::count_refusal(),
        }
    }

    fn record_request(&self, request: &FinishedRequest<'_>, span: Option<Span>) {
        self.recent_requests.record(&self.context, request);
        if request.is_router_throttling {
            self.context.hosting.admission.record_throttling();
        }
        let Some(span) = span else { return };
        let timing = request.timing;
        span.with_text("db.collection.name", timing.table.map(|id| self.context.table_name(id)))
            .with_integer("meridian.partition", timing.slowest.map(|part| part.partition.0))
            .with_text("error.type", request.error)
            .with_phases(timing.phases())
            .export();
    }

    fn leader_hint(&self, timing: &RequestTiming) -> Option<LeaderHint> {
        self.context.items.leader_hint(timing.table?, timing.slowest?.partition)
    }

    fn node_id(&self) -> Option<NodeId> {
        Some(self.context.id())
    }

    async fn stream_page(
        &self,
        table: &Arc<TableRecord>,
        partition: PartitionId,
        read: StreamRead,
    ) -> Result<StreamPage, BackendError> {
        streams::page(&self.context, table.id, partition, read).await
    }

    async fn close_shard(
        &self,
        table: &Arc<TableRecord>,
        partition: PartitionId,
        end_ms: u64,
    ) -> Result<Option<Position>, BackendError> {
        streams::close_shard(&self.context, table.id, partition, end_ms).await
    }

    async fn change_kinesis(
        &self,
        table: &TableRecord,
        change: KinesisChange,
    ) -> Result<(), ChangeError> {
        self.context.change(&Command::Kinesis { table: table.id, change }).await.map(drop)
    }
}
