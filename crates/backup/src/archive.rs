//! The archive and the vaults as one node uses them: their settings, their stores, and what its tasks share.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::buckets::Buckets;
use crate::bundles::pace::RequestPacer;
use crate::bundles::queue::UploadQueue;
use crate::copy_attempts::CopyAttempts;
use crate::last_windows::LastWindows;
use crate::objects::{ObjectError, Objects, RecordedBackups, STALL_TIMEOUT, separate_damage};
use crate::restore::loaded_source::LoadedSource;
use crate::restore::rate_limit::RateLimit;
use crate::restore::reading::archived_times;
use crate::store::{Store, TrafficLimits};
use crate::workspace::{LoadPermits, MEMORY_BYTES_DEFAULT, SpillDir, Workspace};
use meridian_api::backend::BackendError;
use meridian_api::backups::point_in_time::{AmbiguousPeriod, EarlierBackup, Restorable};
use meridian_archive::{
    ArchiveError, ArchivedPartition, MasterKey, Prefix, Subject, TableMeta, base_min_to_supersede,
};
use meridian_base::{Clock, PartitionId, TableId, boxed};
use meridian_control::copy_origin::BackupFacts;
use meridian_control::region::{
    ArchiveOwner, BackupAddress, BackupCommand, BackupKind, BackupRecord, Command, PartitionRecord,
    RegionState, RestoreSource, ScrubFinding, TableRecord,
};
use meridian_control::shared::Shared;
use meridian_control::stored::Stored;
use meridian_derive::ThreadSafe;
use meridian_replica::context::NodeContext;
use meridian_replica::control::control_client::ProposalError;
use meridian_runtime as rt;
use object_store::ObjectStore;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

/// A second object store, for copies of backups.
#[derive(Clone)]
pub struct Vault {
    pub store: Arc<dyn ObjectStore>,
    /// Empty until the vault's `key_command` has succeeded.
    pub key: Arc<OnceLock<MasterKey>>,
    /// For the objects that hold items. The others have the default class, so that copies can be listed.
    pub storage_class: Option<String>,
}

/// The default minimum time that archived changes stay in the change log. It exceeds the time that object stores take
/// to make an acknowledged upload durable.
pub const READBACK_INTERVAL: Duration = Duration::from_secs(10);
/// The default of `archive_interval_s`.
pub const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
const TAIL_AGE: Duration = Duration::from_secs(300);
const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Non-urgent requests are spaced by this many upload intervals.
const INTERVALS_PER_PACED_REQUEST: u32 = 3;
/// How long one attempt of a request to a bucket may make no progress.
const BUCKET_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Where the archive is, and what protects it.
#[derive(Clone)]
pub struct ArchiveOptions {
    pub store: Arc<dyn ObjectStore>,
    /// The key that wraps the data keys.
    pub key: MasterKey,
    /// The maximum total write rate of this node's restores; `None` for no limit.
    pub restore_bytes_per_s_max: Option<u64>,
    /// Memory for restores, exports and compactions, together.
    pub memory_bytes: u64,
    /// The minimum time between an upload and its read-back, after which the change log may trim the changes.
    pub readback_interval: Duration,
    /// The interval between a node's bundles.
    pub upload_interval: Duration,
    /// The age at which a partition stores its tail (the changes that are only in bundles) as a segment of its own.
    /// Zero disables tails.
    pub tail_age: Duration,
    /// The interval between checks of the objects that backups share.
    pub scrub_interval: Duration,
}

impl ArchiveOptions {
    pub fn new(store: Arc<dyn ObjectStore>, key: MasterKey) -> Self {
        ArchiveOptions {
            store,
            key,
            restore_bytes_per_s_max: None,
            memory_bytes: MEMORY_BYTES_DEFAULT,
            readback_interval: READBACK_INTERVAL,
            upload_interval: UPLOAD_INTERVAL,
            tail_age: TAIL_AGE,
            scrub_interval: SCRUB_INTERVAL,
        }
    }
}

/// The archive as a node uses it.
#[derive(ThreadSafe)]
pub struct Archive {
    pub node: Arc<NodeContext>,
    pub settings: Option<ArchiveOptions>,
    /// Throttles this node's restores; `None` for no limit.
    pub rate_limit: Option<Arc<RateLimit>>,
    /// The buckets of exports and imports.
    pub buckets: Buckets,
    /// The limits for buckets. They are separate from the archive's, so that a bucket that hangs does not delay
    /// archiving.
    pub(crate) bucket_traffic: Arc<TrafficLimits>,
    archive_traffic: Arc<TrafficLimits>,
    /// The vaults by name, each with its own traffic limits.
    vaults: BTreeMap<String, (Vault, Arc<TrafficLimits>)>,
    workspace: Arc<Workspace>,
    recorded_backups: Arc<RecordedBackups>,
    last_windows: LastWindows,
    pub(crate) uploads: UploadQueue,
    pub(crate) pace: RequestPacer,
    pub(crate) load_permits: LoadPermits,
    /// The sources of the tables that are being loaded.
    pub(crate) loaded_sources: Mutex<BTreeMap<TableId, Weak<LoadedSource>>>,
    /// The backups from before a rebuild that have been read. They never change.
    pub(crate) known_backups: Mutex<BTreeMap<BackupAddress, EarlierBackup>>,
    pub copy_attempts: CopyAttempts,
}

impl Archive {
    /// Without `settings`, the node has no archive.
    pub fn new(
        node: Arc<NodeContext>,
        settings: Option<ArchiveOptions>,
        buckets: Buckets,
        vaults: BTreeMap<String, Vault>,
    ) -> Self {
        let limit = settings.as_ref().and_then(|settings| settings.restore_bytes_per_s_max);
        let rate_limit =
            limit.filter(|limit| *limit > 0).map(|limit| Arc::new(RateLimit::new(limit)));
        if settings.is_some() {
            // Prometheus detects an increase only in a counter that it has scraped before.
            metrics::counter!("meridian_archive_failures_total").increment(0);
            metrics::counter!("meridian_archive_damaged_total").increment(0);
            metrics::counter!("meridian_restore_failures_total", "cause" => "archive").increment(0);
        }
        let memory_bytes =
            settings.as_ref().map_or(MEMORY_BYTES_DEFAULT, |settings| settings.memory_bytes);
        let limited = |(name, vault)| (name, (vault, TrafficLimits::new(BUCKET_STALL_TIMEOUT)));
        let interval =
            settings.as_ref().map_or(UPLOAD_INTERVAL, |settings| settings.upload_interval);
        // Objects must not keep the node's files open. Every task that deletes objects holds the node itself.
        let context = Arc::downgrade(&node);
        let recorded_backups = RecordedBackups::new(move |table| {
            let Some(context) = context.upgrade() else { return Vec::new() };
            let state = context.control.region_state();
            Vec::from_iter(state.manifests_of(table).filter(|it| it.is_available()).map(|it| it.id))
        });
        Archive {
            recorded_backups: Arc::new(recorded_backups),
            copy_attempts: CopyAttempts::default(),
            load_permits: LoadPermits::new(memory_bytes),
            loaded_sources: Mutex::default(),
            known_backups: Mutex::default(),
            workspace: Workspace::new(memory_bytes, SpillDir::of(&node.options)),
            node,
            settings,
            rate_limit,
            buckets,
            vaults: vaults.into_iter().map(limited).collect(),
            last_windows: LastWindows::default(),
            bucket_traffic: TrafficLimits::new(BUCKET_STALL_TIMEOUT),
            archive_traffic: TrafficLimits::new(STALL_TIMEOUT),
            uploads: UploadQueue::new(interval),
            pace: RequestPacer::new(interval * INTERVALS_PER_PACED_REQUEST),
        }
    }

    /// The object store and the master key of a vault, or else of the archive; none if this node lacks either.
    pub(crate) fn store(&self, vault: Option<&str>) -> Option<(Store, &MasterKey)> {
        let (store, key, traffic) = match vault {
            Some(name) => {
                let (it, traffic) = self.vaults.get(name)?;
                (&it.store, it.key.get()?, traffic)
            }
            None => self.settings.as_ref().map(|it| (&it.store, &it.key, &self.archive_traffic))?,
        };
        Some((Store::new(Arc::clone(store), Arc::clone(traffic)), key))
    }

    pub fn vault_names(&self) -> impl Iterator<Item = &str> {
        self.vaults.keys().map(String::as_str)
    }

    pub(crate) fn storage_class_of(&self, vault: &str) -> Option<String> {
        self.vaults.get(vault)?.0.storage_class.clone()
    }

    /// Whether this node has an archive configured.
    pub fn is_configured(&self) -> bool {
        self.settings.is_some()
    }

    /// Records the archive lag of a table.
    pub fn record_lag(&self, table: TableId, lag: Duration) {
        if let Some(table) = self.node.control.region_state().table_by_id(table) {
            metrics::histogram!("meridian_archive_lag_seconds", "table" => table.name.clone())
                .record(lag);
        }
    }

    /// Interval between read-backs of archived objects.
    pub fn readback_interval(&self) -> Duration {
        self.settings.as_ref().map_or(READBACK_INTERVAL, |options| options.readback_interval)
    }

    pub fn upload_interval(&self) -> Duration {
        self.settings.as_ref().map_or(UPLOAD_INTERVAL, |options| options.upload_interval)
    }

    /// [`ArchiveOptions::tail_age`]; none while partitions upload all their changes themselves.
    pub(crate) fn tail_age(&self) -> Option<Duration> {
        let age = self.settings.as_ref()?.tail_age;
        (!age.is_zero()).then_some(age)
    }

    pub(crate) fn sweep_interval(&self) -> Duration {
        let age = self.settings.as_ref().map(|options| options.tail_age);
        age.filter(|age| !age.is_zero()).unwrap_or(TAIL_AGE) / 5
    }

    /// Whether some leader is responsible for archiving a partition.
    pub(crate) fn is_archived(&self, table: TableId, partition: PartitionId) -> bool {
        self.node.catalog().table_by_id(table).is_some_and(|one| {
            one.own.recovery.is_some() && one.all_partitions().any(|id| id == partition)
        })
    }
}

impl Archive {
    /// The owner of the archive that this region writes; `None` before the cluster is bootstrapped.
    pub fn own_archive(&self) -> Option<ArchiveOwner> {
        self.archive_of(&self.node.options.region)
    }

    /// The owner of the archive that a region of this cluster writes. A rebuilt region gets a new archive, because it
    /// reuses its partition numbers.
    pub fn archive_of(&self, region: &str) -> Option<ArchiveOwner> {
        let global = self.node.control.global_state();
        // A node that is still receiving the global state may find an earlier incarnation of its own region there.
        let own = self.node.region_id().filter(|_| region == self.node.options.region);
        let id = own.or_else(|| Some(global.regions().get(region)?.id));
        let incarnation = id.map_or(0, |id| id.incarnation);
        let cluster = global.cluster()?.id.clone();
        let named = ArchiveOwner { cluster, region: region.to_owned(), vault: None };
        Some(named.in_incarnation(incarnation))
    }

    /// The objects of a table or backup in the archive of `owner`; `None` if this node lacks that store.
    pub fn objects_in(&self, owner: ArchiveOwner, subject: Subject) -> Option<Arc<Objects>> {
        self.unshared_objects_in(owner, subject).map(Arc::new)
    }

    pub(crate) fn unshared_objects_in(
        &self,
        owner: ArchiveOwner,
        subject: Subject,
    ) -> Option<Objects> {
        let (store, key) = self.store(owner.vault.as_deref())?;
        let prefix = Prefix { cluster: owner.cluster, region: owner.region, subject };
        let workspace = Arc::clone(&self.workspace);
        let clock = Arc::clone(&self.node.options.clock);
        Some(Objects::new(store, workspace, key.clone(), prefix, clock))
    }

    /// The objects of a table or backup in this region's archive; `None` if no archive is kept or
    /// the cluster is not bootstrapped yet.
    pub fn objects_of(&self, subject: Subject) -> Option<Arc<Objects>> {
        let objects = self.unshared_objects_in(self.own_archive()?, subject)?;
        Some(Arc::new(objects.with_recorded_backups(Arc::clone(&self.recorded_backups))))
    }

    /// The objects that a table is restored from.
    pub fn objects_of_source(&self, source: &RestoreSource) -> Option<Arc<Objects>> {
        Some(Arc::new(
            self.unthrottled_objects_of_source(source)?.with_rate_limit(self.rate_limit.clone()),
        ))
    }

    pub(crate) fn unthrottled_objects_of_source(&self, source: &RestoreSource) -> Option<Objects> {
        let subject = match (&source.owner, source.backup) {
            (_, None) => Subject::Table(source.table),
            (None, Some(id)) => {
                backup_subject(self.node.control.region_state().all_backups().get(&id)?)
            }
            (Some(_), Some(id)) => Subject::Backup(id),
        };
        let owner = source.owner.clone().or_else(|| self.own_archive())?;
        self.unshared_objects_in(owner, subject)
    }

    /// If an error names a chunk or a segment of this region's archive, keeps new backups from sharing it.
    pub(crate) async fn report_damage(&self, error: &ArchiveError) {
        let (ArchiveError::Damaged { object, .. }
        | ArchiveError::Misplaced { object }
        | ArchiveError::UnknownKey { object, .. }) = error
        else {
            return;
        };
        let Some((Prefix { cluster, region, subject }, name)) = Prefix::split(object) else {
            return;
        };
        if let (Subject::Table(table), Some(partition)) = (subject, name.partition())
            && self.own_archive() == Some(ArchiveOwner { cluster, region, vault: None })
        {
            let finding = ScrubFinding::Suspected { base_min: base_min_to_supersede(&name) };
            // If this is lost, the next reader or the next scrub finds the damage again.
            let _ = self.record_finding(table, partition, finding).await;
        }
    }

    pub(crate) async fn record_finding(
        &self,
        table: TableId,
        partition: PartitionId,
        finding: ScrubFinding,
    ) -> Result<(), ProposalError> {
        let command = BackupCommand::Scrubbed { table, partition, finding };
        self.node.propose_to_region(&Command::Backup(command)).await
    }

    /// Whether this node's clock has been found to agree with the others, so that it may be used to schedule backups
    /// and expiry.
    pub(crate) fn trusts_clock(&self) -> bool {
        self.node.clock.is_verified() && !self.node.clock.is_wrong()
    }

    /// The description of a table of `state`, in the form that the archive stores.
    pub fn table_meta(&self, state: &RegionState, table: &TableRecord) -> TableMeta {
        let records = table.partitions.iter().filter_map(|id| state.partitions().get(id));
        let archived = |record: &Shared<PartitionRecord>| ArchivedPartition {
            partition: record.id,
            start: record.range.start.clone(),
            end: record.range.end.clone(),
        };
        TableMeta {
            at_ms: self.node.options.clock.now_ms(),
            name: table.name.clone(),
            definition: table.definition.encode(),
            lineage_ms: records.clone().any(|one| one.parent.is_some()).then_some(table.created_ms),
            partitions: records.map(archived).collect(),
            local_settings: table.own.encode(),
        }
    }

    /// Like [`Archive::table_meta`], for a backup of the table.
    pub(crate) fn backup_meta(
        &self,
        state: &RegionState,
        table: &TableRecord,
        backup: &BackupRecord,
    ) -> TableMeta {
        let mut meta = self.table_meta(state, table);
        // The description of a system backup is part of its table's history.
        if backup.kind == BackupKind::User {
            meta.local_settings = BackupFacts::of(backup).add_to_settings(meta.local_settings);
        }
        TableMeta {
            at_ms: backup.at_ms,
            name: backup.table_name.clone(),
            definition: backup.definition.encode(),
            ..meta
        }
    }

    /// The times to which a table can be restored, if there are any yet.
    #[boxed]
    pub async fn restorable_window(
        &self,
        table: &TableRecord,
    ) -> Result<Option<Restorable>, BackendError> {
        let Some(objects) = self.objects_of(Subject::Table(table.id)) else {
            return Ok(None);
        };
        let Some(recovery) = table.own.recovery else {
            return Ok(None);
        };
        // A stored record may have recovery enabled during a backfill.
        if self.node.control.region_state().is_incomplete(table) {
            return Ok(None);
        }
        let range = self.archived_window(&objects, table.id).await.map_err(|error| {
            // The last known times remain valid while the store fails, but not once it has lost an object.
            if matches!(error, ObjectError::Archive(_)) {
                let last = self.last_windows.of(&self.node.control.region_state(), table);
                last.times.send_replace(None);
            }
            unreadable_error(error)
        })?;
        let range = range.map(|range| Restorable {
            earliest_ms: range.earliest_ms.max(recovery.since_ms),
            latest_ms: range.latest_ms,
        });
        Ok(range.filter(|range| range.earliest_ms <= range.latest_ms))
    }

    /// The period around a time that a table's history cannot resolve. Without `owner`, it is this region's table.
    #[boxed]
    pub async fn ambiguous_period(
        &self,
        owner: Option<ArchiveOwner>,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<AmbiguousPeriod>, BackendError> {
        let objects = match owner {
            Some(owner) => self.objects_in(owner, Subject::Table(table)),
            None => self.objects_of(Subject::Table(table)),
        };
        let Some(objects) = objects else { return Ok(None) };
        objects.ambiguous_period(at_ms).await.map_err(unreadable_error)
    }

    /// Like [`Archive::restorable_window`], but returns the last known times if the read fails or exceeds `timeout`.
    pub async fn restorable_window_or_cached(
        self: &Arc<Self>,
        table: &TableRecord,
        timeout: Duration,
    ) -> Result<Option<Restorable>, BackendError> {
        let last = self.last_windows.of(&self.node.control.region_state(), table);
        let archive = Arc::clone(self);
        let table = table.clone();
        let times = last.times.clone();
        let mut read = Box::pin(async move {
            let window = archive.restorable_window(&table).await?;
            times.send_replace(window);
            Ok(window)
        });
        let outcome = rt::timeout(timeout, &mut read).await;
        // Finish the read in the background. Otherwise the window of an archive that is always slow would never be
        // cached.
        if outcome.is_err()
            && let Ok(permit) = last.detached_reads.try_acquire_owned()
        {
            let node = Arc::clone(&self.node);
            rt::spawn(async move {
                node.until_stopped(read).await;
                drop(permit);
            });
        }
        let known = *last.times.borrow();
        outcome.unwrap_or(Err(BackendError::Timeout)).or_else(|error| known.map(Some).ok_or(error))
    }

    /// Starts from the stored map of partitions: the catalog lists children before their split is in the store.
    async fn archived_window(
        &self,
        objects: &Objects,
        table: TableId,
    ) -> Result<Option<Restorable>, ObjectError> {
        let meta = separate_damage(objects.meta(u64::MAX).await)?.ok().flatten().or_else(|| {
            let state = self.node.control.region_state();
            Some(self.table_meta(&state, state.table_by_id(table)?))
        });
        let Some(meta) = meta else { return Ok(None) };
        archived_times(objects, &objects.lineage(&meta.partitions).await?).await
    }
}

/// Logs why a DynamoDB request cannot read the archive, and returns the request's error.
pub fn unreadable_error(error: impl std::fmt::Display) -> BackendError {
    tracing::warn!(why = %error, "the archive cannot be read");
    BackendError::ArchiveUnreadable(error.to_string())
}

/// The subject whose objects hold a backup.
pub fn backup_subject(backup: &BackupRecord) -> Subject {
    match backup.kind {
        BackupKind::User => Subject::Backup(backup.id),
        BackupKind::System => Subject::Table(backup.table),
    }
}
