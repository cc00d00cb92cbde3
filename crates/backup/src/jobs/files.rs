//! The objects of a bucket.
//!
//! # Invariants
//!
//! - An object gets exactly the requested name, with no characters replaced.
//! - No request to a store stays open while other work is done: an object is read in parts.
//!
//! Tested below and by `cluster_tests/backup/jobs.rs`.

use crate::archive::Archive;
use crate::buckets::BucketError;
use crate::jobs::Stop;
use crate::store::{Retry, Store, StoreError, Traffic, Wanted, is_denied, is_missing_bucket};
use bytes::Bytes;
use meridian_api::import_export::imports::NO_SUCH_BUCKET;
use meridian_control::region::BucketPlace;
use meridian_runtime as rt;
use meridian_wire::arn::ACCOUNT_ID;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, PutMode};
use std::sync::Arc;

/// Bytes of an object that one call reads.
const PART_BYTES: u64 = 8 * 1024 * 1024;
/// Bytes that are passed on at a time. All rows in them are held in memory, and they may be compressed.
const PIECE_BYTES: usize = 16 * 1024;

/// Objects of a bucket.
pub struct Files {
    store: Store,
}

/// An object that is being read.
pub struct Reading {
    store: Store,
    path: Path,
    /// Which object it was when the first part was read; some stores do not tell.
    e_tag: Option<String>,
    /// Where the next part begins.
    at: u64,
    /// How large the object is.
    size: u64,
    /// What is left of the part that was read last.
    rest: Bytes,
}

/// What a failure of the store means for a job.
fn stop(error: impl Into<StoreError>) -> Stop {
    use object_store::Error;
    let StoreError::Failed(error) = error.into() else {
        return Stop::again("the bucket does not respond");
    };
    match error {
        // An object that is not there is no error of what is called here; a bucket is.
        Error::NotFound { .. } => no_such_bucket(),
        Error::InvalidPath { source } => invalid_name(source),
        other if is_missing_bucket(&other) => no_such_bucket(),
        other if is_denied(&other) => access_denied(),
        other => Stop::again(other),
    }
}

fn no_such_bucket() -> Stop {
    let (code, message) = NO_SUCH_BUCKET;
    Stop::failed(code, message)
}

/// A name that no path has: of a folder's objects one like `a//b` is enough.
fn invalid_name(error: object_store::path::Error) -> Stop {
    Stop::failed("InvalidS3Prefix", error.to_string())
}

/// The path of a name, letter for letter. What has none is refused when a job is asked for.
fn path(name: &str) -> Result<Path, Stop> {
    Path::parse(name).map_err(invalid_name)
}

fn access_denied() -> Stop {
    Stop::failed(
        "S3AccessDenied",
        "Access Denied (Service: Amazon S3; Status Code: 403; Error Code: AccessDenied)",
    )
}

impl Files {
    #[cfg(test)]
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        Files { store: Store::new(store, Traffic::new(tests::STALL_TIMEOUT)) }
    }

    /// Opens the bucket of an export.
    pub async fn to_write(node: &Arc<Archive>, place: &BucketPlace) -> Result<Self, Stop> {
        let (archive, bucket) = (Arc::clone(node), place.bucket.clone());
        let opened = rt::blocking(move || archive.buckets.to_write(&bucket)).await;
        Files::of(place, opened, &node.bucket_traffic)
    }

    /// The objects of a bucket that was opened. All buckets belong to the one account.
    pub fn of(
        place: &BucketPlace,
        opened: Result<Arc<dyn ObjectStore>, BucketError>,
        traffic: &Arc<Traffic>,
    ) -> Result<Self, Stop> {
        if place.owner.as_deref().is_some_and(|owner| owner != ACCOUNT_ID) {
            return Err(access_denied());
        }
        match opened {
            Ok(store) => Ok(Files { store: Store::new(store, Arc::clone(traffic)) }),
            Err(BucketError::NoSuchBucket) => Err(no_such_bucket()),
            Err(BucketError::Store(error)) => Err(stop(error)),
        }
    }

    /// Uploads an object, with persistent retries: a failure restarts the whole job.
    pub async fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), Stop> {
        let path = path(key)?;
        self.store.put(&path, bytes, PutMode::Overwrite, Retry::Persistently).await.map_err(stop)
    }

    /// Uploads an object whose failure discards no work.
    pub async fn try_put(&self, key: &str, bytes: Vec<u8>) -> Result<(), Stop> {
        self.store.put(&path(key)?, bytes, PutMode::Overwrite, Retry::Once).await.map_err(stop)
    }

    /// Lists the non-empty objects with this prefix in name order. Some tools represent a folder as
    /// an empty object such as `in/2024/`, which cannot be read under its listed name.
    pub async fn under(&self, prefix: &str) -> Result<Vec<ObjectMeta>, Stop> {
        let prefix = prefix.trim_start_matches('/');
        // The store lists whole folders, which may hold much else: the limit is for each answer of it.
        let folder = prefix.rsplit_once('/').map(|(folder, _)| path(folder)).transpose()?;
        let select = |one: ObjectMeta| {
            (one.size > 0 && one.location.as_ref().starts_with(prefix)).then_some(one)
        };
        let mut found =
            self.store.list(&folder.unwrap_or_default(), None, select).await.map_err(stop)?;
        found.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        Ok(found)
    }

    /// The names of all objects in a folder, including the empty ones.
    pub async fn names(&self, folder: &str) -> Result<Vec<Path>, Stop> {
        self.store.list(&path(folder)?, None, |meta| Some(meta.location)).await.map_err(stop)
    }

    pub async fn delete(&self, paths: Vec<Path>) -> Result<(), Stop> {
        self.store.delete(paths).await.map_err(stop)
    }

    /// Begins to read an object; none where it is gone.
    pub async fn read(&self, path: &Path) -> Result<Option<Reading>, Stop> {
        let (store, path) = (self.store.clone(), path.clone());
        let mut reading = Reading { store, path, e_tag: None, at: 0, size: 0, rest: Bytes::new() };
        Ok(reading.part().await?.map(|rest| Reading { rest, ..reading }))
    }
}

impl Reading {
    /// The next bytes; none at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Stop> {
        if self.rest.is_empty() && self.at < self.size {
            let part = self.part().await?;
            self.rest =
                part.ok_or_else(|| Stop::again("an object was deleted while it was being read"))?;
        }
        let piece = self.rest.split_to(PIECE_BYTES.min(self.rest.len()));
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Reads a part; none where the object is gone.
    async fn part(&mut self) -> Result<Option<Bytes>, Stop> {
        let (range, e_tag) = (Some(self.at..self.at + PART_BYTES), self.e_tag.clone());
        let wanted =
            Wanted { range, e_tag, expected_bytes: PART_BYTES, retry: Retry::Persistently };
        let Some(part) = self.store.get(&self.path, wanted).await.map_err(stop)? else {
            return Ok(None);
        };
        self.at += part.bytes.len() as u64;
        (self.e_tag, self.size) = (part.meta.e_tag, part.meta.size);
        Ok(Some(part.bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_api::import_export::jobs::is_prefix;
    use meridian_interchange::ExportLayout;
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};
    use std::io::{self, ErrorKind};
    use std::time::Duration;

    pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn folders_that_are_shown_as_objects_are_passed_over() {
        let files = Files::new(Arc::new(InMemory::new()));
        for (key, bytes) in [("in/2024", ""), ("in/2024/a", "x"), ("in/b", "y"), ("other/c", "z")] {
            files.put(key, bytes.into()).await.unwrap();
        }
        let found = files.under("in/").await.unwrap();
        assert_eq!(
            found.iter().map(|object| object.location.as_ref()).collect::<Vec<_>>(),
            ["in/2024/a", "in/b"]
        );
    }

    #[tokio::test]
    async fn an_object_is_read_in_parts_and_not_from_two_versions() {
        let store = Arc::new(InMemory::new());
        let files = Files::new(Arc::clone(&store) as _);
        let long = |byte| vec![byte; 2 * PART_BYTES as usize + 1];
        files.put("a", long(b'a')).await.unwrap();
        let name = path("a").unwrap();
        let mut reading = files.read(&name).await.unwrap().unwrap();
        let mut read = Vec::new();
        while let Some(part) = reading.next().await.unwrap() {
            assert!(part.len() <= PIECE_BYTES);
            read.extend_from_slice(&part);
        }
        assert!(read == long(b'a'));

        let mut reading = files.read(&name).await.unwrap().unwrap();
        for _ in 0..PART_BYTES as usize / PIECE_BYTES {
            assert!(reading.next().await.is_ok());
        }
        files.put("a", long(b'b')).await.unwrap();
        assert!(matches!(reading.next().await, Err(Stop::Again(_))), "it is another");
        store.delete(&name).await.unwrap();
        assert!(matches!(reading.next().await, Err(Stop::Again(_))), "it is gone");
        assert!(files.read(&name).await.unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_listing_is_not_a_silent_store() {
        let wait_list_per_entry = STALL_TIMEOUT;
        let slow = ThrottleConfig { wait_list_per_entry, ..ThrottleConfig::default() };
        let files = Files::new(Arc::new(ThrottledStore::new(InMemory::new(), slow)));
        for key in ["in/2023", "in/2024-a", "in/2024-b", "in/2025"] {
            files.put(key, "x".into()).await.unwrap();
        }
        assert_eq!(files.under("in/2024").await.unwrap().len(), 2);
    }

    /// How the store of a folder wraps what the file system says.
    #[derive(Debug, thiserror::Error)]
    #[error("Unable to open file")]
    struct Wrapped(#[source] io::Error);

    #[test]
    fn a_folder_that_may_not_be_used_is_no_reason_to_try_again() {
        let failed = |kind: ErrorKind| {
            let source = Box::new(Wrapped(kind.into()));
            stop(object_store::Error::Generic { store: "LocalFileSystem", source })
        };
        for kind in [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem] {
            let Stop::Failed(failure) = failed(kind) else { panic!("{kind} is tried again") };
            assert_eq!(failure.code, "S3AccessDenied");
        }
        assert!(matches!(failed(ErrorKind::StorageFull), Stop::Again(_)));
    }

    #[test]
    fn a_prefix_that_requests_may_name_stands_in_the_names_as_it_is() {
        let mut prefixes = vec![String::new()];
        for _ in 0..5 {
            let longer =
                |prefix: &String| ["/", ".", "é", "#%", "\n"].map(|c| format!("{prefix}{c}"));
            prefixes = prefixes.iter().flat_map(longer).collect();
            for prefix in &prefixes {
                let key = ExportLayout::new(Some(prefix), "id", false).started();
                match path(&key) {
                    Ok(path) => assert_eq!(path.as_ref(), key),
                    Err(_) => assert!(!is_prefix(prefix), "{prefix:?}"),
                }
            }
        }
    }
}
