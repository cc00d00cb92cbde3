//! The objects of a table's archive in the operator's object store. They are sealed on upload and
//! opened on download.
//!
//! # Invariants
//!
//! - Only sealed objects are uploaded, and only objects that open successfully are returned.
//!
//! Tested by `objects/tests.rs`.

/// Logs and counts a damaged object.
pub fn log_damage(error: &ArchiveError) {
    tracing::warn!(why = %error, "the archive is damaged");
    metrics::counter!("meridian_archive_damaged_total").increment(1);
}

mod absence;
mod bundles;
mod clock_steps;
mod keys;
mod lineage;
mod manifest;
mod pins;
#[cfg(test)]
mod tests;
mod watermarks;

pub(crate) use absence::confirm_absence;
pub(crate) use bundles::LocatedSegment;
pub(crate) use keys::KeyUse;
pub use watermarks::watermark_order;

use crate::restore::rate_limit::RateLimit;
use crate::store::{DownloadRequest, Retry, Store, StoreError};
use crate::workspace::Workspace;
use futures_util::stream;
use futures_util::stream::StreamExt;
use meridian_archive::{
    ArchiveError, BaseBackupEnd, DataKey, MasterKey, NONCE_BYTES, ObjectName, Prefix, Sealed,
    Subject, TableMeta, bases_since_last_gap, seal,
};
use meridian_base::{Clock, PartitionId, Position, boxed};
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
pub(crate) use pins::{DELETION_MARKER_TTL_MS, RecordedBackups};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// How long one attempt of a request to the archive may make no progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate size of a full segment or chunk.
pub const OBJECT_BYTES: u64 = 4 * 1024 * 1024;
/// The maximum number of changes in a segment.
pub const SEGMENT_CHANGES_MAX: u64 = 1024 * 1024;
/// An object up to this size is sealed and opened without a thread switch.
const INLINE_BYTES_MAX: usize = 4096;
/// The number of base backup end records that are read concurrently.
const END_READS_AT_ONCE: usize = 16;

/// Why an object cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store refuses or fails.
    #[error("the object store: {0}")]
    Store(#[from] object_store::Error),
    /// The store does not respond.
    #[error("the object store did not respond within {} s", 2 * STALL_TIMEOUT.as_secs())]
    Unresponsive,
    /// An object is damaged or cannot be decrypted.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// An I/O error on the local disk.
    #[error("a temporary file in the data directory: {0}")]
    Spill(std::io::Error),
}

impl From<StoreError> for ObjectError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Failed(error) => ObjectError::Store(error),
            StoreError::Stalled => ObjectError::Unresponsive,
        }
    }
}

/// The order in which the end records of base backups are read. Their positions and times ascend together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadFirst {
    Oldest,
    Newest,
}

/// The stored base backups of a partition.
pub struct BaseBackups {
    /// The names of all of their objects, in order.
    pub names: Vec<ObjectName>,
    /// The end records that were read.
    pub ends: Vec<BaseBackupEnd>,
    /// The error of an end record that cannot be read.
    pub damaged: Option<ArchiveError>,
}

/// Separates damage to an object (the inner error) from a failure of the store or the key (the outer error).
pub fn separate_damage<T>(
    read: Result<T, ObjectError>,
) -> Result<Result<T, ArchiveError>, ObjectError> {
    match read {
        Ok(read) => Ok(Ok(read)),
        Err(ObjectError::Archive(error)) if error.is_caused_by_object() => Ok(Err(error)),
        Err(error) => Err(error),
    }
}

/// The objects of one table, or of one backup.
#[derive(ThreadSafe)]
pub struct Objects {
    store: Store,
    workspace: Arc<Workspace>,
    master: MasterKey,
    prefix: Prefix,
    clock: Arc<dyn Clock>,
    keys: Mutex<BTreeMap<u32, DataKey>>,
    /// Throttles reads; `None` for no limit.
    rate_limit: Option<Arc<RateLimit>>,
    /// Chunks of bases that cannot be read, and why.
    unreadable: Mutex<BTreeMap<ObjectName, ArchiveError>>,
    lists: tokio::sync::Mutex<Option<Arc<watermarks::NodeWatermarks>>>,
    /// Set once [`Objects::meta`] has found that these objects belong to a backup with a manifest.
    view: OnceLock<Box<manifest::ManifestView>>,
    /// Present for the archive of this node's region.
    recorded_backups: Option<Arc<RecordedBackups>>,
}

pub(crate) fn random_nonce() -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    rt::fill_random(&mut nonce);
    nonce
}

impl Objects {
    /// The objects under a prefix; nothing is read yet.
    pub fn new(
        store: Store,
        workspace: Arc<Workspace>,
        master: MasterKey,
        prefix: Prefix,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let keys = Mutex::default();
        let unreadable = Mutex::default();
        let lists = tokio::sync::Mutex::default();
        Objects {
            store,
            workspace,
            master,
            prefix,
            clock,
            keys,
            rate_limit: None,
            unreadable,
            lists,
            view: OnceLock::new(),
            recorded_backups: None,
        }
    }

    /// Throttles reads, for a restore.
    pub fn with_rate_limit(self, rate_limit: Option<Arc<RateLimit>>) -> Self {
        Objects { rate_limit, ..self }
    }

    /// Sets the storage class of uploads.
    pub(crate) fn with_storage_class(self, class: Option<String>) -> Self {
        Objects { store: self.store.with_storage_class(class), ..self }
    }

    /// The objects that concern all tables of the same region.
    fn region_objects(&self) -> Objects {
        self.sibling(Subject::REGION)
    }

    /// The objects of another subject of the same region.
    pub(crate) fn sibling(&self, subject: Subject) -> Objects {
        let prefix = Prefix { subject, ..self.prefix.clone() };
        let workspace = Arc::clone(&self.workspace);
        let clock = Arc::clone(&self.clock);
        Objects::new(self.store.clone(), workspace, self.master.clone(), prefix, clock)
    }

    pub(crate) fn workspace(&self) -> &Workspace {
        &self.workspace
    }

    /// The table or backup that the objects belong to.
    pub fn subject(&self) -> Subject {
        self.prefix.subject
    }

    /// The common prefix of the objects' names.
    pub fn prefix(&self) -> String {
        self.prefix.to_string()
    }

    /// The full name of an object, including the prefix.
    pub fn name_of(&self, name: &ObjectName) -> String {
        let shared = self.view.get().and_then(|view| view.holder_of(name));
        shared.unwrap_or(self).prefix.object(name)
    }

    fn path(&self, name: &ObjectName) -> Path {
        Path::from(self.name_of(name))
    }

    /// `bulk_bytes` is the expected size of an object that is one of many, as in a restore.
    async fn read(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        let retry = if bulk_bytes.is_some() { Retry::Persistently } else { Retry::Once };
        let expected_bytes = bulk_bytes.unwrap_or(0);
        let wanted = DownloadRequest { range: None, e_tag: None, expected_bytes, retry };
        Ok(self.store.get(&self.path(name), wanted).await?.map(|download| download.bytes))
    }

    /// Requests the first byte of an object.
    pub(crate) async fn probe(&self, name: &ObjectName) -> Result<(), ObjectError> {
        let path = self.path(name);
        let wanted = || DownloadRequest {
            range: Some(0..1),
            e_tag: None,
            expected_bytes: 0,
            retry: Retry::Once,
        };
        let found = confirm_absence(|| self.store.get(&path, wanted())).await?;
        found.map(drop).ok_or_else(|| self.missing_object_error(name))
    }

    /// The bytes of an object as they are stored.
    pub(crate) async fn stored_bytes(
        &self,
        name: &ObjectName,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        self.read(name, None).await
    }

    pub(crate) async fn seal(
        &self,
        name: &ObjectName,
        plain: Vec<u8>,
    ) -> Result<Vec<u8>, ObjectError> {
        let key = self.current_key().await?;
        let full_name = self.name_of(name);
        let nonce = random_nonce();
        if plain.len() <= INLINE_BYTES_MAX {
            return Ok(seal(&key, &full_name, nonce, &plain));
        }
        Ok(rt::blocking(move || seal(&key, &full_name, nonce, &plain)).await)
    }

    async fn open(&self, name: &ObjectName, sealed: Vec<u8>) -> Result<Vec<u8>, ObjectError> {
        let full_name = self.name_of(name);
        let is_small = sealed.len() <= INLINE_BYTES_MAX;
        let sealed = Sealed::check(&full_name, sealed)?;
        let key = self.stored_key(sealed.key_number()).await?;
        let open = move || sealed.open(key.as_ref(), &full_name);
        Ok(if is_small { open() } else { rt::blocking(open).await }?)
    }

    /// Encrypts a small value that is stored outside the archive. `label` takes the place of an object's name.
    pub(crate) async fn seal_value(
        &self,
        label: &str,
        plain: &[u8],
    ) -> Result<Vec<u8>, ObjectError> {
        Ok(seal(&self.current_key().await?, label, random_nonce(), plain))
    }

    pub(crate) async fn open_value(
        &self,
        label: &str,
        sealed: &[u8],
    ) -> Result<Vec<u8>, ObjectError> {
        let sealed = Sealed::check(label, sealed.to_vec())?;
        let key = self.stored_key(sealed.key_number()).await?;
        Ok(sealed.open(key.as_ref(), label)?)
    }

    /// Seals and stores an object, and returns its size.
    pub async fn put(&self, name: &ObjectName, plain: Vec<u8>) -> Result<u64, ObjectError> {
        self.upload(name, plain, PutMode::Overwrite).await
    }

    /// Stores an object unless its name exists. Returns false if it does, possibly from an attempt of this call.
    pub async fn create(&self, name: &ObjectName, plain: Vec<u8>) -> Result<bool, ObjectError> {
        match self.upload(name, plain, PutMode::Create).await {
            Ok(_) => Ok(true),
            Err(ObjectError::Store(object_store::Error::AlreadyExists { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn upload(
        &self,
        name: &ObjectName,
        plain: Vec<u8>,
        mode: PutMode,
    ) -> Result<u64, ObjectError> {
        let sealed = self.seal(name, plain).await?;
        let bytes = sealed.len() as u64;
        // If a chunk fails, its base backup starts again from the first one.
        let is_chunk = matches!(name, ObjectName::BaseBackupChunk { .. });
        let retry = if is_chunk { Retry::Persistently } else { Retry::Once };
        self.store.put(&self.path(name), sealed, mode, retry).await?;
        Ok(bytes)
    }

    /// Reads and opens an object; none when there is no such object.
    pub async fn get(&self, name: &ObjectName) -> Result<Option<Vec<u8>>, ObjectError> {
        self.get_throttled(name, None).await
    }

    async fn get_throttled(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        match &self.rate_limit {
            Some(rate_limit) => rate_limit.read(self.get_plaintext(name, bulk_bytes)).await,
            None => self.get_plaintext(name, bulk_bytes).await,
        }
    }

    async fn get_plaintext(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        match self.view.get() {
            Some(view) => view.get(name, bulk_bytes).await,
            None => self.download(name, bulk_bytes).await,
        }
    }

    async fn download(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        let Some(sealed) = self.read(name, bulk_bytes).await? else { return Ok(None) };
        Ok(Some(self.open(name, sealed).await?))
    }

    /// Reads and decrypts an object. A missing object counts as damage.
    pub async fn get_required(&self, name: &ObjectName) -> Result<Vec<u8>, ObjectError> {
        confirm_absence(|| self.get(name)).await?.ok_or_else(|| self.missing_object_error(name))
    }

    /// Like [`Objects::get_required`], with persistent retries, for one of many segments or chunks of about
    /// `stored_bytes`.
    pub async fn get_required_bulk(
        &self,
        name: &ObjectName,
        stored_bytes: u64,
    ) -> Result<Vec<u8>, ObjectError> {
        confirm_absence(|| self.get_throttled(name, Some(stored_bytes)))
            .await?
            .ok_or_else(|| self.missing_object_error(name))
    }

    pub(crate) fn missing_object_error(&self, name: &ObjectName) -> ObjectError {
        let object = self.name_of(name);
        let what = "it does not exist".to_owned();
        ArchiveError::Damaged { object, offset: 0, what }.into()
    }

    /// The names of a table's objects under a part of its prefix, in order.
    pub async fn list(&self, under: &str) -> Result<Vec<ObjectName>, ObjectError> {
        Ok(self.list_sizes(under, None).await?.into_iter().map(|(name, _)| name).collect())
    }

    /// All objects under the prefix, each with the time at which it was stored, in ms since the Unix epoch.
    pub(crate) async fn list_dated(&self) -> Result<BTreeMap<ObjectName, i64>, ObjectError> {
        let dated = |meta: ObjectMeta| {
            let name = self.prefix.parse_object(meta.location.as_ref())?;
            Some((name, meta.last_modified.timestamp_millis()))
        };
        let folder = Path::from(self.prefix.to_string());
        let listed: Vec<(ObjectName, i64)> = self.store.list(&folder, None, dated).await?;
        Ok(BTreeMap::from_iter(listed))
    }

    /// Like [`Objects::list`], with each object's stored size. With `after`, lists only the full names that follow it.
    async fn list_sizes(
        &self,
        under: &str,
        after: Option<Path>,
    ) -> Result<Vec<(ObjectName, u64)>, ObjectError> {
        if let Some(view) = self.view.get() {
            return view.list(under).await;
        }
        let path = Path::from(format!("{}/{under}", self.prefix));
        let parse =
            |meta: ObjectMeta| Some((self.prefix.parse_object(meta.location.as_ref())?, meta.size));
        let mut found = self.store.list(&path, after.as_ref(), parse).await?;
        found.sort_unstable();
        Ok(found)
    }

    /// The names of a partition's segments that may hold changes after a position, in order.
    pub async fn segments(
        &self,
        partition: PartitionId,
        after: Position,
    ) -> Result<Vec<ObjectName>, ObjectError> {
        let sized = self.segment_sizes(partition, after).await?;
        Ok(sized.into_iter().map(|(name, _)| name).collect())
    }

    /// Like [`Objects::segments`], with each segment's stored size.
    pub async fn segment_sizes(
        &self,
        partition: PartitionId,
        after: Position,
    ) -> Result<Vec<(ObjectName, u64)>, ObjectError> {
        // A segment that begins before `first` cannot extend beyond `after`.
        let first = Position(after.0.saturating_sub(SEGMENT_CHANGES_MAX).max(1));
        let before = self.path(&ObjectName::Log { partition, first, last: first });
        let under = format!("{}log", ObjectName::partition_prefix(partition));
        let listed = self.list_sizes(&under, Some(before).filter(|_| first > Position(1))).await?;
        let ends_after =
            |name: &ObjectName| matches!(name, ObjectName::Log { last, .. } if *last > after);
        Ok(listed.into_iter().filter(|(name, _)| ends_after(name)).collect())
    }

    /// The names of all objects of a partition's bases, in order.
    pub async fn base_backup_names(&self, of: PartitionId) -> Result<Vec<ObjectName>, ObjectError> {
        self.list_confirmed(&format!("{}base", ObjectName::partition_prefix(of))).await
    }

    /// Lists a partition's base backups, and reads their end records in the given order until `enough` returns true,
    /// because there may be thousands. A base backup with a damaged end record counts as unfinished.
    pub async fn bases(
        &self,
        partition: PartitionId,
        first: ReadFirst,
        enough: impl Fn(&BaseBackups) -> bool + Send,
    ) -> Result<BaseBackups, ObjectError> {
        let names = self.base_backup_names(partition).await?;
        let is_end = |name: &&ObjectName| matches!(name, ObjectName::BaseBackupEnd { .. });
        let mut end_names: Vec<ObjectName> = names.iter().filter(is_end).copied().collect();
        if first == ReadFirst::Newest {
            end_names.reverse();
        }
        let mut bases = BaseBackups { names, ends: Vec::new(), damaged: None };
        let mut read =
            stream::iter(end_names).map(|name| self.base_end(name)).buffered(END_READS_AT_ONCE);
        while let Some(end) = read.next().await {
            match separate_damage(end)? {
                Ok(end) => bases.ends.push(end),
                Err(error) => bases.damaged = Some(error),
            }
            if enough(&bases) {
                break;
            }
        }
        drop(read);
        Ok(bases)
    }

    /// Records that a chunk is unreadable, so that later restore plans avoid its base backup.
    pub fn record_unreadable(&self, chunk: ObjectName, error: ArchiveError) {
        self.unreadable.lock().expect("the lock is not poisoned").insert(chunk, error);
    }

    /// The chunks of a partition that were recorded as unreadable.
    pub fn unreadable(&self, of: PartitionId) -> BTreeMap<ObjectName, ArchiveError> {
        let noted = self.unreadable.lock().expect("the lock is not poisoned");
        let of_partition = noted.iter().filter(|(name, _)| name.partition() == Some(of));
        of_partition.map(|(name, error)| (*name, error.clone())).collect()
    }

    /// Clears the record of a partition's unreadable chunks, because an operator may replace them.
    pub fn forget_unreadable(&self, of: PartitionId) {
        let mut noted = self.unreadable.lock().expect("the lock is not poisoned");
        noted.retain(|name, _| name.partition() != Some(of));
    }

    /// The end record of the first base backup since the last gap among `names`, if there is one. Fails if all such end
    /// records are damaged.
    pub async fn first_base(
        &self,
        names: &[ObjectName],
    ) -> Result<Option<BaseBackupEnd>, ObjectError> {
        let mut damaged = None;
        for name in bases_since_last_gap(names) {
            match separate_damage(self.base_end(name).await)? {
                Ok(end) => return Ok(Some(end)),
                Err(error) => damaged = Some(error),
            }
        }
        damaged.map_or(Ok(None), |damaged| Err(damaged.into()))
    }

    pub(crate) async fn base_end(&self, name: ObjectName) -> Result<BaseBackupEnd, ObjectError> {
        Ok(BaseBackupEnd::decode(&self.name_of(&name), &self.get_required(&name).await?)?)
    }

    /// The table's description at a time: the newest one up to that time, or else the oldest.
    #[boxed]
    pub async fn meta(&self, at_ms: u64) -> Result<Option<TableMeta>, ObjectError> {
        let names = self.list("meta").await?;
        let before =
            |name: &&ObjectName| matches!(name, ObjectName::Meta { at_ms: at } if *at <= at_ms);
        match names.iter().rfind(before).or(names.first()) {
            Some(name) => Ok(Some(self.read_meta(name).await?)),
            None => self.open_manifest().await,
        }
    }

    /// All descriptions that can be read, oldest first.
    pub async fn metas(&self) -> Result<Vec<TableMeta>, ObjectError> {
        let mut metas = Vec::new();
        for name in self.list_confirmed("meta").await? {
            metas.extend(separate_damage(self.read_meta(&name).await)?.ok());
        }
        Ok(metas)
    }

    /// The start time of the newest description, in ms since the Unix epoch, with the description or its damage.
    pub async fn last_meta(
        &self,
    ) -> Result<Option<(u64, Result<TableMeta, ArchiveError>)>, ObjectError> {
        let Some(name @ ObjectName::Meta { at_ms }) = self.list("meta").await?.pop() else {
            return Ok(None);
        };
        Ok(Some((at_ms, separate_damage(self.read_meta(&name).await)?)))
    }

    async fn read_meta(&self, name: &ObjectName) -> Result<TableMeta, ObjectError> {
        Ok(TableMeta::decode(&self.name_of(name), &self.get_required(name).await?)?)
    }

    /// Verifies that the store holds the last uploaded version of an object, uploads it again if
    /// not, and returns the problem it found.
    pub async fn verify_or_reupload(
        &self,
        name: &ObjectName,
        plain: Vec<u8>,
    ) -> Result<Option<ArchiveError>, ObjectError> {
        let found_damage = match separate_damage(self.get_required(name).await)? {
            Ok(found) if found == plain => return Ok(None),
            Ok(_) => ArchiveError::Damaged {
                object: self.name_of(name),
                offset: 0,
                what: "it differs from the last upload".to_owned(),
            },
            Err(found_damage) => found_damage,
        };
        self.put(name, plain).await?;
        Ok(Some(found_damage))
    }

    /// Deletes everything of a backup or of its copy. The objects of a table may be pinned.
    pub async fn delete_all(&self) -> Result<(), ObjectError> {
        let all = Path::from(self.prefix.to_string());
        let paths = self.store.list(&all, None, |meta| Some(meta.location)).await?;
        Ok(self.store.delete(paths).await?)
    }

    /// Deletes objects; one that is gone is no error.
    pub async fn delete(&self, names: &[ObjectName]) -> Result<(), ObjectError> {
        Ok(self.store.delete(names.iter().map(|name| self.path(name)).collect()).await?)
    }
}
