//! An object store in memory with seeded latency, which can be slow, fail, or lose and damage objects.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use meridian_runtime as rt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{self as store, ObjectMeta, ObjectStore, ObjectStoreExt, Result};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const LATENCY_MS_MAX: u64 = 30;
const SLOW_MS_MAX: u64 = 4_000;

/// A kind of damage to an object. Positions are taken modulo the length of the object.
#[derive(Debug)]
pub enum Damage {
    Lost,
    Truncated(u64),
    BitFlipped(u64),
    /// The object has the contents of another object.
    ReplacedBy(Path),
}

/// The result of an operation in memory, which never waits.
fn complete_now<T>(operation: impl Future<Output = Result<T>>) -> Option<T> {
    tokio::task::unconstrained(operation)
        .now_or_never()
        .expect("an in-memory operation completes immediately")
        .ok()
}

#[derive(Debug, Default)]
pub struct SimStore {
    objects: InMemory,
    /// The original contents of the damaged objects that have not been written or deleted since.
    originals: Arc<Mutex<BTreeMap<Path, Bytes>>>,
    /// The number of faults that slow the store down.
    pub slowdowns: AtomicU64,
    /// The number of faults that make half of all requests and responses fail.
    pub outages: AtomicU64,
}

impl SimStore {
    /// The names of all objects. Like [`SimStore::peek`], it is exempt from latency and faults.
    pub fn paths(&self) -> Vec<Path> {
        complete_now(self.objects.list(None).map_ok(|meta| meta.location).try_collect())
            .unwrap_or_default()
    }

    pub fn peek(&self, path: &Path) -> Option<Bytes> {
        complete_now(async { self.objects.get(path).await?.bytes().await })
    }

    pub fn damage(&self, path: &Path, damage: &Damage) {
        let Some(bytes) = self.peek(path) else { return };
        let at = |number: u64| (number % bytes.len().max(1) as u64) as usize;
        let damaged = match damage {
            Damage::Lost => None,
            Damage::Truncated(length) => Some(bytes.slice(..at(*length))),
            Damage::BitFlipped(bit) => {
                let mut flipped = bytes.to_vec();
                if let Some(byte) = flipped.get_mut(at(bit / 8)) {
                    *byte ^= 1 << (bit % 8);
                }
                Some(flipped.into())
            }
            Damage::ReplacedBy(other) => self.peek(other),
        };
        self.originals().entry(path.clone()).or_insert(bytes);
        match damaged {
            Some(bytes) => drop(complete_now(self.objects.put(path, bytes.into()))),
            None => complete_now(self.objects.delete(path)).unwrap_or_default(),
        }
    }

    /// Replaces an object from a copy of the store, if it is still damaged.
    pub fn repair(&self, path: &Path) {
        if let Some(bytes) = self.originals().remove(path) {
            complete_now(self.objects.put(path, bytes.into()));
        }
    }

    fn originals(&self) -> MutexGuard<'_, BTreeMap<Path, Bytes>> {
        self.originals.lock().expect("the lock is not poisoned")
    }

    /// Simulates the latency and the failures of one request or response.
    fn transit(&self) -> impl Future<Output = Result<()>> + Send + use<> {
        let ms_max = if self.slowdowns.load(Relaxed) > 0 { SLOW_MS_MAX } else { LATENCY_MS_MAX };
        let delay = Duration::from_millis(rt::random_below(ms_max));
        let fails = self.outages.load(Relaxed) > 0 && rt::random_below(2) == 0;
        async move {
            rt::sleep(delay).await;
            let error = || store::Error::Generic { store: "SimStore", source: "503".into() };
            if fails { Err(error()) } else { Ok(()) }
        }
    }

    /// A request can take effect although its caller gets an error.
    async fn request<T>(&self, operation: impl Future<Output = Result<T>>) -> Result<T> {
        self.transit().await?;
        let response = operation.await;
        self.transit().await?;
        response
    }

    fn stream<T: 'static>(
        &self,
        items: BoxStream<'static, Result<T>>,
    ) -> BoxStream<'static, Result<T>> {
        self.transit().map_ok(|()| items).try_flatten_stream().boxed()
    }
}

impl fmt::Display for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated object store")
    }
}

#[async_trait]
impl ObjectStore for SimStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: store::PutPayload,
        options: store::PutOptions,
    ) -> Result<store::PutResult> {
        rt::intercept(rt::Point::Progress("store write")).await;
        let put = self.objects.put_opts(path, payload, options);
        let stored = |_: &store::PutResult| {
            tracing::trace!(%path, "stored an object");
            self.originals().remove(path);
        };
        self.request(put.inspect_ok(stored)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: store::PutMultipartOptions,
    ) -> Result<Box<dyn store::MultipartUpload>> {
        self.request(self.objects.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: store::GetOptions) -> Result<store::GetResult> {
        rt::intercept(rt::Point::Progress("store read")).await;
        self.request(self.objects.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let originals = Arc::clone(&self.originals);
        let forget = move |path: &Path| {
            tracing::trace!(%path, "deleted an object");
            originals.lock().expect("the lock is not poisoned").remove(path);
        };
        self.stream(self.objects.delete_stream(paths).inspect_ok(forget).boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        // A bulk put records these times, and the real clock must not enter a run.
        let undated = |meta| ObjectMeta { last_modified: Default::default(), ..meta };
        self.stream(self.objects.list(prefix).map_ok(undated).boxed())
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<store::ListResult> {
        self.request(self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: store::CopyOptions) -> Result<()> {
        self.request(self.objects.copy_opts(from, to, options)).await
    }
}
