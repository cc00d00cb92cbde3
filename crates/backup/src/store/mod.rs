//! All traffic to object stores, for the archive and for the buckets of exports and imports.
//!
//! # Invariants
//!
//! - Large transfers in flight total at most [`IN_FLIGHT_BYTES_MAX`] in each direction; the others wait in
//!   order, and waiting counts against no timeout. Small requests, such as watermarks, never wait.
//! - A download times out only when no byte arrives, and a retry continues where it stopped.
//! - A download never combines two versions of an object.
//!
//! Tested by `store/tests.rs`.

mod download;
mod retry;
#[cfg(test)]
mod tests;

pub use download::{Download, DownloadRequest};
pub use retry::{Retry, is_denied, is_in_cold_storage, is_missing_bucket};

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use meridian_base::boxed;
use meridian_runtime as rt;
use object_store::path::Path;
use object_store::{Attribute, ObjectMeta, ObjectStore, PutMode, PutOptions, PutPayload};
use retry::Attempts;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes of large transfers in flight in one direction: four full segments or chunks.
const IN_FLIGHT_BYTES_MAX: u32 = 18 * 1024 * 1024;
/// A transfer of up to this size does not count as in flight.
const SMALL_BYTES_MAX: u64 = 64 * 1024;
/// The client library does not report the progress of an upload, so its timeout grows with its size by these
/// rates: the first for the first attempt, the second for retries. The HTTP client fails an upload earlier if
/// the peer accepts no data for 30 s (`TCP_USER_TIMEOUT`).
const UPLOAD_BYTES_PER_S_MIN: u64 = 64 * 1024;
const RETRIED_UPLOAD_BYTES_PER_S_MIN: u64 = 16 * 1024;

/// Why a request failed after its last attempt.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Failed(#[from] object_store::Error),
    #[error("the request timed out without progress")]
    Stalled,
}

/// The limits that the requests of a node share.
pub struct TrafficLimits {
    /// How long one attempt may make no progress.
    stall_timeout: Duration,
    downloads: Semaphore,
    uploads: Semaphore,
}

impl TrafficLimits {
    pub fn new(stall_timeout: Duration) -> Arc<Self> {
        let budget = || Semaphore::new(IN_FLIGHT_BYTES_MAX as usize);
        Arc::new(TrafficLimits { stall_timeout, downloads: budget(), uploads: budget() })
    }
}

/// Waits until a transfer may start. One that exceeds the budget runs alone.
async fn reserve_transfer(budget: &Semaphore, bytes: u64) -> Option<SemaphorePermit<'_>> {
    if bytes <= SMALL_BYTES_MAX {
        return None;
    }
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(IN_FLIGHT_BYTES_MAX);
    Some(budget.acquire_many(bytes).await.expect("the semaphore is never closed"))
}

async fn with_stall_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = object_store::Result<T>>,
) -> Result<T, StoreError> {
    Ok(rt::timeout(timeout, call).await.map_err(|_| StoreError::Stalled)??)
}

/// An object store, used within the limits of a node.
#[derive(Clone)]
pub struct Store {
    inner: Arc<dyn ObjectStore>,
    traffic: Arc<TrafficLimits>,
    storage_class: Option<String>,
}

impl Store {
    pub fn new(inner: Arc<dyn ObjectStore>, traffic: Arc<TrafficLimits>) -> Self {
        Store { inner, traffic, storage_class: None }
    }

    pub fn with_storage_class(self, storage_class: Option<String>) -> Self {
        Store { storage_class, ..self }
    }

    /// Uploads an object. With `PutMode::Create`, `AlreadyExists` may refer to an earlier attempt of this call.
    #[boxed]
    pub async fn put(
        &self,
        path: &Path,
        bytes: Vec<u8>,
        mode: PutMode,
        retry: Retry,
    ) -> Result<(), StoreError> {
        let size = bytes.len() as u64;
        let payload = PutPayload::from(bytes);
        let mut attempts = Attempts::new(retry);
        let mut rate = UPLOAD_BYTES_PER_S_MIN;
        let mut has_stalled = false;
        loop {
            let attributes =
                self.storage_class.clone().map(|class| (Attribute::StorageClass, class));
            let attributes = attributes.into_iter().collect();
            let options = PutOptions { mode: mode.clone(), attributes, ..PutOptions::default() };
            let timeout = self.traffic.stall_timeout + Duration::from_secs(size / rate);
            let permit = reserve_transfer(&self.traffic.uploads, size).await;
            let done =
                with_stall_timeout(timeout, self.inner.put_opts(path, payload.clone(), options))
                    .await;
            drop(permit);
            let Err(error) = done else { return Ok(()) };
            // Each of these timeouts holds the budget for minutes, so only the first is retried.
            if matches!(error, StoreError::Stalled) && std::mem::replace(&mut has_stalled, true) {
                return Err(error);
            }
            attempts.back_off(path, error).await?;
            rate = RETRIED_UPLOAD_BYTES_PER_S_MIN;
        }
    }

    /// What `select` returns for the objects in a folder, or for those after a name, in any order.
    pub async fn list<T>(
        &self,
        folder: &Path,
        after: Option<&Path>,
        select: impl Fn(ObjectMeta) -> Option<T>,
    ) -> Result<Vec<T>, StoreError> {
        let request = || match after {
            Some(after) => self.inner.list_with_offset(Some(folder), after),
            None => self.inner.list(Some(folder)),
        };
        self.collect(folder, request, select).await
    }

    /// The names of the folders in a folder, in order; none if there is no such folder.
    #[boxed]
    pub async fn folders(&self, folder_path: &str) -> Result<Vec<String>, StoreError> {
        let folder_path = Path::from(folder_path);
        let request = || stream::once(self.inner.list_with_delimiter(Some(&folder_path))).boxed();
        let paths =
            self.collect(&folder_path, request, |listed| Some(listed.common_prefixes)).await?;
        let names = paths.iter().flatten().filter_map(Path::filename);
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Deletes objects, many in one request if the store supports that. A missing object is not an error.
    #[boxed]
    pub async fn delete(&self, paths: Vec<Path>) -> Result<(), StoreError> {
        let Some(first) = paths.first() else { return Ok(()) };
        let request = || {
            let deleted = self.inner.delete_stream(stream::iter(paths.clone()).map(Ok).boxed());
            let ignore_missing = |result: object_store::Result<Path>| match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
            };
            deleted.map(ignore_missing).boxed()
        };
        self.collect(first, request, Some).await.map(drop)
    }

    /// Reads a response that arrives in pages of up to 1,000 entries. Progress within a page is not visible,
    /// so a page has the time of two attempts, and a timeout is final.
    async fn collect<'a, E, T>(
        &self,
        path: &Path,
        request: impl Fn() -> BoxStream<'a, object_store::Result<E>>,
        select: impl Fn(E) -> Option<T>,
    ) -> Result<Vec<T>, StoreError> {
        let mut attempts = Attempts::new(Retry::Once);
        loop {
            let mut entries = request();
            let mut selected = Vec::new();
            let error = loop {
                match with_stall_timeout(2 * self.traffic.stall_timeout, entries.try_next()).await {
                    Ok(Some(entry)) => selected.extend(select(entry)),
                    Ok(None) => return Ok(selected),
                    Err(StoreError::Stalled) => return Err(StoreError::Stalled),
                    Err(error) => break error,
                }
            };
            attempts.back_off(path, error).await?;
        }
    }
}
