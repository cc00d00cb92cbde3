//! An object store in memory that does, when it is told, what object stores do when they fail.

use async_trait::async_trait;
use futures_util::stream::{BoxStream, StreamExt};
use futures_util::{FutureExt, TryFutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, Extensions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Mutex;

/// How a store fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Not at all.
    None,
    /// Every call fails at once.
    Refuses,
    /// No call is ever answered.
    Hangs,
    /// Nothing can be put; the rest works.
    Full,
    /// What is put under a new name is acknowledged and lost.
    Forgets,
    /// Nothing can be put whose name has this part.
    Rejects(&'static str),
    /// Downloads wait until another fault is set; the rest works.
    HoldsReads,
}

/// The store.
#[derive(Debug)]
pub struct FaultyStore {
    inner: InMemory,
    fault: Mutex<Fault>,
    reads: Mutex<BTreeMap<Path, u32>>,
    forgotten: Mutex<BTreeSet<Path>>,
    puts: Mutex<BTreeMap<Path, u32>>,
    lists: Mutex<Vec<Path>>,
    undeletable: Mutex<Option<&'static str>>,
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl FaultyStore {
    pub fn new() -> Self {
        let fault = Mutex::new(Fault::None);
        let reads = Mutex::default();
        FaultyStore {
            inner: InMemory::new(),
            fault,
            reads,
            forgotten: Mutex::default(),
            puts: Mutex::default(),
            lists: Mutex::default(),
            undeletable: Mutex::default(),
        }
    }

    /// Fails so from now on. A call that hangs already goes on hanging.
    pub fn set(&self, fault: Fault) {
        *self.fault.lock().unwrap() = fault;
    }

    /// Denies the deletion of the objects whose names contain `part`.
    pub fn deny_deletion(&self, part: &'static str) {
        *self.undeletable.lock().unwrap() = Some(part);
    }

    /// The names of all objects that have a part in theirs, in order.
    pub async fn names(&self, part: &str) -> Vec<Path> {
        let listed: Vec<ObjectMeta> = self.inner.list(None).try_collect().await.unwrap();
        let mut names: Vec<Path> = listed.into_iter().map(|meta| meta.location).collect();
        names.retain(|name| name.as_ref().contains(part));
        names.sort_unstable();
        names
    }

    /// The same among the objects of a vault's copies, which leaves out the descriptions of regions.
    pub async fn names_in_copies(&self, part: &str) -> Vec<Path> {
        let mut names = self.names(part).await;
        names.retain(|name| name.as_ref().contains("/backups/"));
        names
    }

    /// The same among the objects of an archive's tables and backups, which leaves out those of the region itself.
    pub async fn names_in_tables(&self, part: &str) -> Vec<Path> {
        let mut names = self.names(part).await;
        names.retain(|name| !name.as_ref().contains("/tables/0/"));
        names
    }

    /// How often an object was asked for.
    pub fn reads(&self, name: &Path) -> u32 {
        self.reads.lock().unwrap().get(name).copied().unwrap_or_default()
    }

    /// How often objects were uploaded that have a part in their names.
    pub fn puts(&self, part: &str) -> u32 {
        let puts = self.puts.lock().unwrap();
        puts.iter().filter(|(name, _)| name.as_ref().contains(part)).map(|(_, count)| count).sum()
    }

    /// The prefixes that were listed since the last call.
    pub fn take_lists(&self) -> Vec<Path> {
        std::mem::take(&mut self.lists.lock().unwrap())
    }

    /// Loses an object that was acknowledged.
    pub async fn lose(&self, name: &Path) {
        self.inner.delete(name).await.unwrap();
    }

    /// Flips a bit in the middle of an object.
    pub async fn damage(&self, name: &Path) {
        let mut bytes = self.inner.get(name).await.unwrap().bytes().await.unwrap().to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
        self.inner.put(name, bytes.into()).await.unwrap();
    }
}

fn failed(what: &'static str) -> Error {
    Error::Generic { store: "FaultyStore", source: what.into() }
}

async fn pass(fault: Fault, puts: bool) -> Result<()> {
    match fault {
        Fault::None | Fault::Forgets | Fault::Rejects(_) | Fault::HoldsReads => Ok(()),
        Fault::Refuses => Err(failed("503 Slow Down")),
        Fault::Hangs => std::future::pending().await,
        Fault::Full if puts => Err(failed("no space left")),
        Fault::Full => Ok(()),
    }
}

impl FaultyStore {
    fn passing(&self, puts: bool) -> impl Future<Output = Result<()>> + Send + 'static {
        pass(*self.fault.lock().unwrap(), puts)
    }

    /// A stream that begins when the store lets it.
    fn after<T: Send + 'static>(
        &self,
        stream: BoxStream<'static, Result<T>>,
    ) -> BoxStream<'static, Result<T>> {
        let begun = self.passing(false).map(|passed| passed.map(|()| stream));
        begun.try_flatten_stream().boxed()
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.passing(true).await?;
        if matches!(*self.fault.lock().unwrap(), Fault::Rejects(part) if location.as_ref().contains(part))
        {
            return Err(failed("500 Internal Error"));
        }
        *self.puts.lock().unwrap().entry(location.clone()).or_default() += 1;
        let forgets = *self.fault.lock().unwrap() == Fault::Forgets;
        if forgets && self.forgotten.lock().unwrap().insert(location.clone()) {
            return Ok(PutResult { e_tag: None, version: None, extensions: Extensions::new() });
        }
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.passing(true).await?;
        self.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        while *self.fault.lock().unwrap() == Fault::HoldsReads {
            meridian_runtime::sleep(std::time::Duration::from_millis(10)).await;
        }
        self.passing(false).await?;
        *self.reads.lock().unwrap().entry(location.clone()).or_default() += 1;
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let undeletable = *self.undeletable.lock().unwrap();
        let check = move |location: Result<Path>| -> Result<Path> {
            let location = location?;
            let path = location.to_string();
            if undeletable.is_some_and(|part| path.contains(part)) {
                return Err(Error::PermissionDenied { path, source: "403 Forbidden".into() });
            }
            Ok(location)
        };
        self.after(self.inner.delete_stream(locations.map(check).boxed()))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.lists.lock().unwrap().extend(prefix.cloned());
        self.after(self.inner.list(prefix))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.passing(false).await?;
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.passing(true).await?;
        self.inner.copy_opts(from, to, options).await
    }
}
