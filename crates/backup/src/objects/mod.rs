//! The objects of a table's archive in the operator's object store. They are sealed on upload and
//! opened on download.
//!
//! # Invariants
//!
//! - Only sealed objects are uploaded, and only objects that open successfully are returned.
//!
//! Tested by `objects/tests.rs`.

/// Logs and counts that an object is not as it was put.
pub fn note_damaged(why: &ArchiveError) {
    tracing::warn!(%why, "the archive is damaged");
    metrics::counter!("meridian_archive_damaged_total").increment(1);
}

mod bundles;
mod clock_steps;
mod keys;
mod lineage;
mod manifest;
mod pins;
#[cfg(test)]
mod tests;
mod watermarks;

pub(crate) use bundles::Located;
pub use watermarks::extent;

use crate::restore::rate_limit::RateLimit;
use crate::store::{Retry, Store, StoreError, Wanted};
use crate::workspace::Workspace;
use futures_util::stream;
use futures_util::stream::StreamExt;
use meridian_archive::{
    ArchiveError, BaseBackupEnd, DataKey, MasterKey, NONCE_BYTES, ObjectName, Prefix, Sealed,
    Subject, TableMeta, seal, unbroken,
};
use meridian_base::{Clock, PartitionId, Position, boxed};
use meridian_derive::ThreadSafe;
use meridian_runtime as rt;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
pub(crate) use pins::MARKER_MS;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// How long one attempt of a request to the archive may make no progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate size of a full segment or chunk.
pub const OBJECT_BYTES: u64 = 4 * 1024 * 1024;
/// Most changes that one segment holds.
pub const SEGMENT_CHANGES_MAX: u64 = 1024 * 1024;
/// An object up to this size is sealed and opened without a thread switch.
const INLINE_BYTES_MAX: usize = 4096;
/// Ends of bases that are read at a time.
const ENDS_AHEAD: usize = 16;

/// Why an object cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store refuses or fails.
    #[error("the object store: {0}")]
    Store(#[from] object_store::Error),
    /// It does not answer.
    #[error("the object store did not respond within {} s", 2 * STALL_TIMEOUT.as_secs())]
    Silent,
    /// What is there is damaged, or cannot be opened.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The local disk, not the archive.
    #[error("a temporary file in the data directory: {0}")]
    Spill(std::io::Error),
}

impl From<StoreError> for ObjectError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Failed(error) => ObjectError::Store(error),
            StoreError::Stalled => ObjectError::Silent,
        }
    }
}

/// Which ends of bases are read first. Positions and times of bases ascend together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum First {
    /// Those of the oldest bases.
    Oldest,
    /// Those of the newest.
    Newest,
}

/// What there is of a partition's bases.
pub struct BaseBackups {
    /// The names of all of their objects, in order.
    pub names: Vec<ObjectName>,
    /// What their ends hold, as far as they were read.
    pub ends: Vec<BaseBackupEnd>,
    /// What is wrong with an end that cannot be read.
    pub damaged: Option<ArchiveError>,
}

/// Tells what is wrong with an object from what is wrong with the store or the key.
pub fn as_put<T>(read: Result<T, ObjectError>) -> Result<Result<T, ArchiveError>, ObjectError> {
    match read {
        Ok(read) => Ok(Ok(read)),
        Err(ObjectError::Archive(error)) if error.is_of_object() => Ok(Err(error)),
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
    /// What holds back who reads them; none for as fast as it goes.
    rate_limit: Option<Arc<RateLimit>>,
    /// Chunks of bases that cannot be read, and why.
    unreadable: Mutex<BTreeMap<ObjectName, ArchiveError>>,
    lists: tokio::sync::Mutex<Option<Arc<watermarks::Lists>>>,
    /// Set once [`Objects::meta`] has found that they are those of a backup with a manifest.
    view: OnceLock<Box<manifest::View>>,
}

pub(crate) fn nonce() -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    rt::fill(&mut nonce);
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
        let (keys, unreadable) = (Mutex::default(), Mutex::default());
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
        }
    }

    /// The same, for a restore that is held back.
    pub fn held_to(self, rate_limit: Option<Arc<RateLimit>>) -> Self {
        Objects { rate_limit, ..self }
    }

    /// The same, for uploading in a storage class.
    pub(crate) fn with_storage_class(self, class: Option<String>) -> Self {
        Objects { store: self.store.with_storage_class(class), ..self }
    }

    /// The objects that concern all tables of the same region.
    fn of_region(&self) -> Objects {
        self.sibling(Subject::REGION)
    }

    /// The objects of another subject of the same region.
    pub(crate) fn sibling(&self, subject: Subject) -> Objects {
        let prefix = Prefix { subject, ..self.prefix.clone() };
        let (workspace, clock) = (Arc::clone(&self.workspace), Arc::clone(&self.clock));
        Objects::new(self.store.clone(), workspace, self.master.clone(), prefix, clock)
    }

    pub(crate) fn workspace(&self) -> &Workspace {
        &self.workspace
    }

    /// What they are of.
    pub fn subject(&self) -> Subject {
        self.prefix.subject
    }

    /// What the names of all of them begin with.
    pub fn prefix(&self) -> String {
        self.prefix.to_string()
    }

    /// An object's whole name.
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
        let wanted = Wanted { range: None, e_tag: None, expected_bytes, retry };
        Ok(self.store.get(&self.path(name), wanted).await?.map(|download| download.bytes))
    }

    /// Requests the first byte of an object.
    pub(crate) async fn probe(&self, name: &ObjectName) -> Result<(), ObjectError> {
        let wanted =
            Wanted { range: Some(0..1), e_tag: None, expected_bytes: 0, retry: Retry::Once };
        self.store.get(&self.path(name), wanted).await?.map(drop).ok_or_else(|| self.gone(name))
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
        let (whole, nonce) = (self.name_of(name), nonce());
        if plain.len() <= INLINE_BYTES_MAX {
            return Ok(seal(&key, &whole, nonce, &plain));
        }
        Ok(rt::blocking(move || seal(&key, &whole, nonce, &plain)).await)
    }

    async fn open(&self, name: &ObjectName, sealed: Vec<u8>) -> Result<Vec<u8>, ObjectError> {
        let whole = self.name_of(name);
        let is_small = sealed.len() <= INLINE_BYTES_MAX;
        let sealed = Sealed::check(&whole, sealed)?;
        let key = self.stored_key(sealed.key_number()).await?;
        let open = move || sealed.open(key.as_ref(), &whole);
        Ok(if is_small { open() } else { rt::blocking(open).await }?)
    }

    /// Encrypts a small value that is stored outside the archive. `label` takes the place of an object's name.
    pub(crate) async fn seal_value(
        &self,
        label: &str,
        plain: &[u8],
    ) -> Result<Vec<u8>, ObjectError> {
        Ok(seal(&self.current_key().await?, label, nonce(), plain))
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
        self.throttled(name, None).await
    }

    async fn throttled(
        &self,
        name: &ObjectName,
        bulk_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        match &self.rate_limit {
            Some(rate_limit) => rate_limit.read(self.opened(name, bulk_bytes)).await,
            None => self.opened(name, bulk_bytes).await,
        }
    }

    async fn opened(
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

    /// Reads and opens an object that is to be there.
    pub async fn must(&self, name: &ObjectName) -> Result<Vec<u8>, ObjectError> {
        self.get(name).await?.ok_or_else(|| self.gone(name))
    }

    /// The same for a segment or chunk of about `stored_bytes` that is one of many, so that it is retried
    /// persistently.
    pub async fn must_get_bulk(
        &self,
        name: &ObjectName,
        stored_bytes: u64,
    ) -> Result<Vec<u8>, ObjectError> {
        self.throttled(name, Some(stored_bytes)).await?.ok_or_else(|| self.gone(name))
    }

    pub(crate) fn gone(&self, name: &ObjectName) -> ObjectError {
        let (object, what) = (self.name_of(name), "it does not exist".to_owned());
        ArchiveError::Damaged { object, offset: 0, what }.into()
    }

    /// The names of a table's objects under a part of its prefix, in order.
    pub async fn list(&self, under: &str) -> Result<Vec<ObjectName>, ObjectError> {
        Ok(self.list_sizes(under, None).await?.into_iter().map(|(name, _)| name).collect())
    }

    /// The same, each with its size in the store, in bytes; where `after` is stated, only those whose whole
    /// names come after it.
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

    /// The same, each with its size in the store, in bytes.
    pub async fn segment_sizes(
        &self,
        partition: PartitionId,
        after: Position,
    ) -> Result<Vec<(ObjectName, u64)>, ObjectError> {
        // One that begins before this position ends before the other.
        let first = Position(after.0.saturating_sub(SEGMENT_CHANGES_MAX).max(1));
        let before = self.path(&ObjectName::Log { partition, first, last: first });
        let under = format!("{}log", ObjectName::partition_prefix(partition));
        let listed = self.list_sizes(&under, Some(before).filter(|_| first > Position(1))).await?;
        let ends_after =
            |name: &ObjectName| matches!(name, ObjectName::Log { last, .. } if *last > after);
        Ok(listed.into_iter().filter(|(name, _)| ends_after(name)).collect())
    }

    /// The names of all objects of a partition's bases, in order.
    pub async fn names_of_bases(&self, of: PartitionId) -> Result<Vec<ObjectName>, ObjectError> {
        self.list(&format!("{}base", ObjectName::partition_prefix(of))).await
    }

    /// The objects of a partition's bases, and what their ends hold, read in an order until that is
    /// enough: there may be thousands. An end that is damaged makes its base an unfinished one.
    pub async fn bases(
        &self,
        partition: PartitionId,
        first: First,
        enough: impl Fn(&BaseBackups) -> bool + Send,
    ) -> Result<BaseBackups, ObjectError> {
        let names = self.names_of_bases(partition).await?;
        let is_end = |name: &&ObjectName| matches!(name, ObjectName::BaseBackupEnd { .. });
        let mut of_ends: Vec<ObjectName> = names.iter().filter(is_end).copied().collect();
        if first == First::Newest {
            of_ends.reverse();
        }
        let mut bases = BaseBackups { names, ends: Vec::new(), damaged: None };
        let mut read = stream::iter(of_ends).map(|name| self.base_end(name)).buffered(ENDS_AHEAD);
        while let Some(end) = read.next().await {
            match as_put(end)? {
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

    /// Notes that a chunk of a base cannot be read: later plans do without that base.
    pub fn note_unreadable(&self, chunk: ObjectName, why: ArchiveError) {
        self.unreadable.lock().expect("no holder panics").insert(chunk, why);
    }

    /// What was noted so of a partition.
    pub fn unreadable(&self, of: PartitionId) -> BTreeMap<ObjectName, ArchiveError> {
        let noted = self.unreadable.lock().expect("no holder panics");
        let of_partition = noted.iter().filter(|(name, _)| name.partition() == Some(of));
        of_partition.map(|(name, why)| (*name, why.clone())).collect()
    }

    /// Forgets it: somebody may put back what is damaged.
    pub fn forget_unreadable(&self, of: PartitionId) {
        let mut noted = self.unreadable.lock().expect("no holder panics");
        noted.retain(|name, _| name.partition() != Some(of));
    }

    /// The end of the first base since which nothing is lost, among the objects of a partition's bases; none
    /// without a base. Error: all there are are damaged.
    pub async fn first_base(
        &self,
        names: &[ObjectName],
    ) -> Result<Option<BaseBackupEnd>, ObjectError> {
        let mut damaged = None;
        for name in unbroken(names) {
            match as_put(self.base_end(name).await)? {
                Ok(end) => return Ok(Some(end)),
                Err(error) => damaged = Some(error),
            }
        }
        damaged.map_or(Ok(None), |damaged| Err(damaged.into()))
    }

    pub(crate) async fn base_end(&self, name: ObjectName) -> Result<BaseBackupEnd, ObjectError> {
        Ok(BaseBackupEnd::decode(&self.name_of(&name), &self.must(&name).await?)?)
    }

    /// What the table was at a time: the newest description of then or before, or else the first.
    #[boxed]
    pub async fn meta(&self, at_ms: u64) -> Result<Option<TableMeta>, ObjectError> {
        let names = self.list("meta").await?;
        let before =
            |name: &&ObjectName| matches!(name, ObjectName::Meta { at_ms: at } if *at <= at_ms);
        match names.iter().rfind(before).or(names.first()) {
            Some(name) => Ok(Some(self.described(name).await?)),
            None => self.open_manifest().await,
        }
    }

    /// All descriptions that can be read, oldest first.
    pub async fn metas(&self) -> Result<Vec<TableMeta>, ObjectError> {
        let mut metas = Vec::new();
        for name in self.list("meta").await? {
            metas.extend(as_put(self.described(&name).await)?.ok());
        }
        Ok(metas)
    }

    /// The newest description and since when it holds, ms since the Unix epoch, or what is wrong with it.
    pub async fn last_meta(
        &self,
    ) -> Result<Option<(u64, Result<TableMeta, ArchiveError>)>, ObjectError> {
        let Some(name @ ObjectName::Meta { at_ms }) = self.list("meta").await?.pop() else {
            return Ok(None);
        };
        Ok(Some((at_ms, as_put(self.described(&name).await)?)))
    }

    async fn described(&self, name: &ObjectName) -> Result<TableMeta, ObjectError> {
        Ok(TableMeta::decode(&self.name_of(name), &self.must(name).await?)?)
    }

    /// Verifies that the store holds the last uploaded version of an object, uploads it again if
    /// not, and returns the problem it found.
    pub async fn keep(
        &self,
        name: &ObjectName,
        plain: Vec<u8>,
    ) -> Result<Option<ArchiveError>, ObjectError> {
        let wrong = match as_put(self.must(name).await)? {
            Ok(found) if found == plain => return Ok(None),
            Ok(_) => ArchiveError::Damaged {
                object: self.name_of(name),
                offset: 0,
                what: "it differs from the last upload".to_owned(),
            },
            Err(wrong) => wrong,
        };
        self.put(name, plain).await?;
        Ok(Some(wrong))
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
