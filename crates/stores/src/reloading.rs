//! An object store that is opened again whenever the files with its credentials have changed.
//!
//! # Invariants
//!
//! - If a file cannot be read, or the store cannot be opened with it, the previous credentials stay in use.
//!
//! Tested below.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use meridian_client::operator_file::{FILE_BYTES_MAX, read_bytes};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct ReloadingStore(Mutex<Arc<dyn ObjectStore>>);

type Opened = anyhow::Result<Arc<dyn ObjectStore>>;

fn contents(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    files.iter().map(|file| read_bytes(file, FILE_BYTES_MAX).ok()).collect()
}

/// Opens a store, and watches its files on a thread that ends after the store is dropped.
pub fn open(
    files: Vec<PathBuf>,
    interval: Duration,
    open: impl Fn() -> Opened + Send + 'static,
) -> Opened {
    let mut known = contents(&files);
    let store = Arc::new(ReloadingStore(Mutex::new(open()?)));
    let watched: Weak<ReloadingStore> = Arc::downgrade(&store);
    let watch = move || loop {
        std::thread::sleep(interval);
        let Some(store) = watched.upgrade() else { return };
        let current = contents(&files);
        if current == known {
            continue;
        }
        known = current;
        match open() {
            Ok(opened) => {
                *store.0.lock().expect("the lock is not poisoned") = opened;
                tracing::info!(?files, "the credentials of an object store were reloaded");
            }
            Err(error) => {
                tracing::error!(
                    error = format!("{error:#}"),
                    "cannot reload the credentials of an object store; keeping the current ones"
                );
            }
        }
    };
    std::thread::Builder::new().name("credentials".to_owned()).spawn(watch)?;
    Ok(store)
}

impl ReloadingStore {
    fn current(&self) -> Arc<dyn ObjectStore> {
        Arc::clone(&self.0.lock().expect("the lock is not poisoned"))
    }
}

impl fmt::Display for ReloadingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.current(), f)
    }
}

#[async_trait]
impl ObjectStore for ReloadingStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.current().put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.current().put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.current().get_opts(path, options).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.current().copy_opts(from, to, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.current().delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.current().list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.current().list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.current().list_with_delimiter(prefix).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use object_store::prefix::PrefixStore;
    use std::time::Instant;

    #[test]
    fn a_changed_file_takes_effect_and_an_unreadable_one_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, "old").unwrap();
        let read = file.clone();
        let (failures, failed) = std::sync::mpsc::channel();
        let store = open(vec![file.clone()], Duration::from_millis(5), move || {
            let text =
                std::fs::read_to_string(&read).inspect_err(|_| failures.send(()).unwrap())?;
            Ok(Arc::new(PrefixStore::new(InMemory::new(), text)))
        });
        let store = store.unwrap();
        std::fs::remove_file(&file).unwrap();
        failed.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(store.to_string(), "PrefixObjectStore(old)");
        std::fs::write(&file, "new").unwrap();
        let began = Instant::now();
        while store.to_string() != "PrefixObjectStore(new)" {
            assert!(began.elapsed() < Duration::from_secs(60));
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
