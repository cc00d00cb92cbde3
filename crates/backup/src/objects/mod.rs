//! The objects of a table's archive in the operator's object store. They are sealed on upload and
//! opened on download.
//!
//! # Invariants
//!
//! - Only sealed objects are uploaded, and only objects that open successfully are returned.
//! - A data key's number is the minute in which it was created, and a writer that finds an existing
//!   key there uses it. The number of a lost key is therefore never reused.
//!
//! Tested by `objects/tests.rs`.

/// Logs and counts that an object is not as it was put.
pub fn note_damaged(why: &ArchiveError) {
    tracing::warn!(%why, "the archive is damaged");
    metrics::counter!("meridian_archive_damaged_total").increment(1);
}

mod lineage;
#[cfg(test)]
mod tests;
mod watermarks;

pub use watermarks::extent;

use crate::restore::rate_limit::RateLimit;
use crate::store::{Retry, Store, StoreError, Wanted};
use crate::workspace::Workspace;
use futures_util::stream;
use futures_util::stream::StreamExt;
use meridian_archive::{
    ArchiveError, BaseBackupEnd, DataKey, MasterKey, NONCE_BYTES, ObjectName, Prefix, Subject,
    TableMeta, open, seal, unbroken,
};
use meridian_base::{Clock, PartitionId, Position, boxed};
use meridian_raft::rt;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long one attempt of a request to the archive may make no progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate size of a full segment or chunk.
pub const OBJECT_BYTES: u64 = 4 * 1024 * 1024;
/// How long new objects are sealed with a data key, in minutes: 30 days. In that time 800 partitions, each
/// with two objects a second, put fewer than the 2^32 for which a key is good.
const KEY_MINUTES_MAX: u32 = 30 * 24 * 60;
/// Most changes that one segment holds.
pub const SEGMENT_CHANGES_MAX: u64 = 1024 * 1024;
/// Ends of bases that are read at a time.
const ENDS_AHEAD: usize = 16;

/// Why an object cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store refuses or fails.
    #[error("the object store: {0}")]
    Store(#[from] object_store::Error),
    /// It does not answer.
    #[error("the object store does not answer within {} s", 2 * STALL_TIMEOUT.as_secs())]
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
    lists: tokio::sync::Mutex<watermarks::Lists>,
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
        }
    }

    /// The same, for a restore that is held back.
    pub fn held_to(self, rate_limit: Option<Arc<RateLimit>>) -> Self {
        Objects { rate_limit, ..self }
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
        self.prefix.object(name)
    }

    fn path(&self, name: &ObjectName) -> Path {
        Path::from(self.name_of(name))
    }

    fn known(&self, number: u32) -> Option<DataKey> {
        self.keys.lock().expect("no holder panics").get(&number).cloned()
    }

    /// The key that new objects are sealed with: the newest, or a new one where that is too old, or lost.
    async fn current_key(&self) -> Result<DataKey, ObjectError> {
        let minute = u32::try_from(self.clock.now_ms() / 60_000).unwrap_or(u32::MAX);
        let is_young = |number: u32| minute.saturating_sub(number) < KEY_MINUTES_MAX;
        let newest = {
            let known = self.keys.lock().expect("no holder panics");
            known.last_key_value().map(|(_, key)| key.clone())
        };
        if let Some(key) = newest.filter(|key| is_young(key.number())) {
            return Ok(key);
        }
        if let Some(ObjectName::Key { number }) = self.list("keys").await?.pop() {
            // Whoever cannot open it has another master key, and makes none that others could not open.
            let newest = as_put(self.stored_key(number).await)?;
            if let Some(key) = newest.ok().flatten().filter(|_| is_young(number)) {
                return Ok(key);
            }
        }
        let mut secret = [0; 32];
        rt::fill(&mut secret);
        self.put_key(&DataKey::new(minute, secret), PutMode::Create).await?;
        let object = self.name_of(&ObjectName::Key { number: minute });
        let missing = ArchiveError::UnknownKey { object, number: minute };
        self.stored_key(minute).await?.ok_or(ObjectError::Archive(missing))
    }

    async fn put_key(&self, key: &DataKey, mode: PutMode) -> Result<(), ObjectError> {
        let wrapped = self.master.wrap(key, nonce());
        let path = self.path(&ObjectName::Key { number: key.number() });
        match self.store.put(&path, wrapped, mode, Retry::Once).await {
            Ok(()) | Err(StoreError::Failed(object_store::Error::AlreadyExists { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Verifies that the store holds the keys in use here, uploads missing or damaged ones again,
    /// and returns the problem it found.
    pub async fn keep_keys(&self) -> Result<Option<ArchiveError>, ObjectError> {
        let used: Vec<DataKey> =
            self.keys.lock().expect("no holder panics").values().cloned().collect();
        let mut wrong = None;
        for key in used {
            let name = ObjectName::Key { number: key.number() };
            let object = self.name_of(&name);
            let read = self.read(&name, None).await?;
            let mode = if read.is_some() { PutMode::Overwrite } else { PutMode::Create };
            let missing =
                || ArchiveError::UnknownKey { object: object.clone(), number: key.number() };
            let opened = match &read {
                Some(wrapped) => self.master.unwrap(&object, wrapped),
                None => Err(missing()),
            };
            match opened {
                Ok(found) if found == key => {}
                // This one was lost, and somebody made another within the same minute. What it sealed cannot
                // be opened any more: whoever put that finds it damaged.
                Ok(_) => {
                    self.keys.lock().expect("no holder panics").remove(&key.number());
                    return Err(ArchiveError::Misplaced { object }.into());
                }
                Err(error) if error.is_of_object() => {
                    self.put_key(&key, mode).await?;
                    wrong = Some(error);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(wrong)
    }

    async fn stored_key(&self, number: u32) -> Result<Option<DataKey>, ObjectError> {
        if let Some(key) = self.known(number) {
            return Ok(Some(key));
        }
        let name = ObjectName::Key { number };
        let Some(wrapped) = self.read(&name, None).await? else { return Ok(None) };
        let key = self.master.unwrap(&self.name_of(&name), &wrapped)?;
        self.keys.lock().expect("no holder panics").insert(number, key.clone());
        Ok(Some(key))
    }

    /// Wraps every data key that an older master key wrapped with the newest; gives how many there are,
    /// and how many of them were wrapped again.
    #[boxed]
    pub async fn rewrap(&self) -> Result<(u64, u64), ObjectError> {
        let (mut all, mut again) = (0, 0);
        for name in self.list("keys").await? {
            let whole = self.name_of(&name);
            let Some(wrapped) = self.read(&name, None).await? else { continue };
            all += 1;
            if MasterKey::wrapper_of(&whole, &wrapped)? == self.master.id() {
                continue;
            }
            let key = self.master.unwrap(&whole, &wrapped)?;
            if (ObjectName::Key { number: key.number() }) != name {
                return Err(ArchiveError::Misplaced { object: whole }.into());
            }
            self.put_key(&key, PutMode::Overwrite).await?;
            again += 1;
        }
        Ok((all, again))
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

    /// Seals and stores an object; gives how many bytes it has.
    pub async fn put(&self, name: &ObjectName, plain: Vec<u8>) -> Result<u64, ObjectError> {
        let key = self.current_key().await?;
        let (whole, nonce) = (self.name_of(name), nonce());
        let sealed = rt::blocking(move || seal(&key, &whole, nonce, &plain)).await;
        let bytes = sealed.len() as u64;
        // If a chunk fails, its base backup starts again from the first one.
        let is_chunk = matches!(name, ObjectName::BaseBackupChunk { .. });
        let retry = if is_chunk { Retry::Persistently } else { Retry::Once };
        self.store.put(&self.path(name), sealed, PutMode::Overwrite, retry).await?;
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
        let Some(sealed) = self.read(name, bulk_bytes).await? else { return Ok(None) };
        let whole = self.name_of(name);
        let number = meridian_archive::key_number(&whole, &sealed)?;
        let key = self.stored_key(number).await?;
        let opened = rt::blocking(move || open(|_| key.as_ref(), &whole, &sealed)).await;
        Ok(Some(opened?))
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

    fn gone(&self, name: &ObjectName) -> ObjectError {
        let (object, what) = (self.name_of(name), "it is not there".to_owned());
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

    async fn base_end(&self, name: ObjectName) -> Result<BaseBackupEnd, ObjectError> {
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
            None => Ok(None),
        }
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
                what: "it is not what was put last".to_owned(),
            },
            Err(wrong) => wrong,
        };
        self.put(name, plain).await?;
        Ok(Some(wrong))
    }

    pub async fn delete_all(&self) -> Result<(), ObjectError> {
        self.delete_under(Path::from(self.prefix.to_string())).await
    }

    /// Deletes all objects of a partition. The watermark goes first, so that no reader relies on the rest.
    pub async fn delete_partition(&self, partition: PartitionId) -> Result<(), ObjectError> {
        self.delete(&[ObjectName::Watermark { partition }]).await?;
        let under = ObjectName::partition_prefix(partition);
        self.delete_under(Path::from(format!("{}/{under}", self.prefix))).await
    }

    async fn delete_under(&self, all: Path) -> Result<(), ObjectError> {
        let paths = self.store.list(&all, None, |meta| Some(meta.location)).await?;
        Ok(self.store.delete(paths).await?)
    }

    /// Deletes objects; one that is gone is no error.
    pub async fn delete(&self, names: &[ObjectName]) -> Result<(), ObjectError> {
        Ok(self.store.delete(names.iter().map(|name| self.path(name)).collect()).await?)
    }
}
