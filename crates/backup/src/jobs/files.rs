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
use crate::jobs::JobError;
use crate::store::{
    DownloadRequest, Retry, Store, StoreError, TrafficLimits, is_denied, is_missing_bucket,
};
use bytes::Bytes;
use meridian_api::import_export::imports::NO_SUCH_BUCKET;
use meridian_control::region::BucketLocation;
use meridian_interchange::Compression;
use meridian_runtime as rt;
use meridian_wire::arn::ACCOUNT_ID;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, PutMode};
use std::sync::Arc;

/// Bytes of an object that one call reads.
const PART_BYTES: u64 = 8 * 1024 * 1024;
/// Bytes that are passed on at a time. All rows in them are held in memory.
const PIECE_BYTES: usize = 16 * 1024;
/// The same for compressed objects. Gzip can expand such a piece to 1 MiB, and zstd to 4 MiB.
const GZIP_PIECE_BYTES: usize = 1024;
const ZSTD_PIECE_BYTES: usize = 128;

/// Objects of a bucket.
pub struct Files {
    store: Store,
}

/// An object that is being read.
pub struct ObjectDownload {
    store: Store,
    path: Path,
    /// The ETag from the first part, if the store reports one.
    e_tag: Option<String>,
    /// Where the next part begins.
    offset: u64,
    /// How large the object is.
    size: u64,
    /// The unread bytes of the last part.
    rest: Bytes,
}

/// Classifies an error of the store as permanent or transient for a job.
fn job_error(error: impl Into<StoreError>) -> JobError {
    use object_store::Error;
    let StoreError::Failed(error) = error.into() else {
        return JobError::transient("the bucket does not respond");
    };
    match error {
        // The calls of this module do not fail for a missing object, so the bucket is missing.
        Error::NotFound { .. } => no_such_bucket_error(),
        Error::InvalidPath { source } => invalid_name_error(source),
        other if is_missing_bucket(&other) => no_such_bucket_error(),
        other if is_denied(&other) => access_denied_error(),
        other => JobError::transient(other),
    }
}

fn no_such_bucket_error() -> JobError {
    let (code, message) = NO_SUCH_BUCKET;
    JobError::failed(code, message)
}

/// The error for a name that is not a valid path. A single object such as `a//b` fails the listing of its folder.
fn invalid_name_error(error: object_store::path::Error) -> JobError {
    JobError::failed("InvalidS3Prefix", error.to_string())
}

/// Converts a name to a path without escaping. Invalid names are refused when a job is requested.
fn path(name: &str) -> Result<Path, JobError> {
    Path::parse(name).map_err(invalid_name_error)
}

fn access_denied_error() -> JobError {
    JobError::failed(
        "S3AccessDenied",
        "Access Denied (Service: Amazon S3; Status Code: 403; Error Code: AccessDenied)",
    )
}

impl Files {
    #[cfg(test)]
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        Files { store: Store::new(store, TrafficLimits::new(tests::STALL_TIMEOUT)) }
    }

    /// Opens the bucket of an export.
    pub async fn open_for_writing(
        archive: &Arc<Archive>,
        place: &BucketLocation,
    ) -> Result<Self, JobError> {
        let shared = Arc::clone(archive);
        let bucket = place.bucket.clone();
        let opened = rt::blocking(move || shared.buckets.open_for_writing(&bucket)).await;
        Files::from_bucket(place, opened, &archive.bucket_traffic)
    }

    /// The objects of a bucket that was opened. All buckets belong to the one account.
    pub fn from_bucket(
        place: &BucketLocation,
        opened: Result<Arc<dyn ObjectStore>, BucketError>,
        traffic: &Arc<TrafficLimits>,
    ) -> Result<Self, JobError> {
        if place.owner.as_deref().is_some_and(|owner| owner != ACCOUNT_ID) {
            return Err(access_denied_error());
        }
        match opened {
            Ok(store) => Ok(Files { store: Store::new(store, Arc::clone(traffic)) }),
            Err(BucketError::NoSuchBucket) => Err(no_such_bucket_error()),
            Err(BucketError::Store(error)) => Err(job_error(error)),
        }
    }

    /// Uploads an object, with persistent retries: a failure restarts the whole job.
    pub async fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), JobError> {
        let path = path(key)?;
        self.store
            .put(&path, bytes, PutMode::Overwrite, Retry::Persistently)
            .await
            .map_err(job_error)
    }

    /// Uploads an object whose failure discards no work.
    pub async fn try_put(&self, key: &str, bytes: Vec<u8>) -> Result<(), JobError> {
        self.store.put(&path(key)?, bytes, PutMode::Overwrite, Retry::Once).await.map_err(job_error)
    }

    /// Lists the non-empty objects with this prefix in name order. Some tools represent a folder as
    /// an empty object such as `in/2024/`, which cannot be read under its listed name.
    pub async fn list_with_prefix(&self, prefix: &str) -> Result<Vec<ObjectMeta>, JobError> {
        let prefix = prefix.trim_start_matches('/');
        // The store lists whole folders, which may hold many other objects, so the timeout applies to each page.
        let folder = prefix.rsplit_once('/').map(|(folder, _)| path(folder)).transpose()?;
        let select = |one: ObjectMeta| {
            (one.size > 0 && one.location.as_ref().starts_with(prefix)).then_some(one)
        };
        let mut found =
            self.store.list(&folder.unwrap_or_default(), None, select).await.map_err(job_error)?;
        found.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        Ok(found)
    }

    /// The names of all objects in a folder, including the empty ones.
    pub async fn names(&self, folder: &str) -> Result<Vec<Path>, JobError> {
        self.store.list(&path(folder)?, None, |meta| Some(meta.location)).await.map_err(job_error)
    }

    pub async fn delete(&self, paths: Vec<Path>) -> Result<(), JobError> {
        self.store.delete(paths).await.map_err(job_error)
    }

    /// Opens an object for reading; `None` if it does not exist.
    pub async fn read(&self, path: &Path) -> Result<Option<ObjectDownload>, JobError> {
        let store = self.store.clone();
        let path = path.clone();
        let mut reading =
            ObjectDownload { store, path, e_tag: None, offset: 0, size: 0, rest: Bytes::new() };
        Ok(reading.read_part().await?.map(|rest| ObjectDownload { rest, ..reading }))
    }
}

impl ObjectDownload {
    /// The next bytes; none at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, JobError> {
        self.next_piece(Compression::None).await
    }

    /// As [`Self::next`], but so few bytes that their rows fit into memory after decompression.
    pub async fn next_piece(
        &mut self,
        compression: Compression,
    ) -> Result<Option<Bytes>, JobError> {
        let piece_bytes = match compression {
            Compression::None => PIECE_BYTES,
            Compression::Gzip => GZIP_PIECE_BYTES,
            Compression::Zstd => ZSTD_PIECE_BYTES,
        };
        if self.rest.is_empty() && self.offset < self.size {
            let part = self.read_part().await?;
            self.rest = part.ok_or_else(|| {
                JobError::transient("an object was deleted while it was being read")
            })?;
        }
        let piece = self.rest.split_to(piece_bytes.min(self.rest.len()));
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Reads the next part; `None` if the object no longer exists.
    async fn read_part(&mut self) -> Result<Option<Bytes>, JobError> {
        let range = Some(self.offset..self.offset + PART_BYTES);
        let e_tag = self.e_tag.clone();
        let wanted = DownloadRequest {
            range,
            e_tag,
            expected_bytes: PART_BYTES,
            retry: Retry::Persistently,
        };
        let Some(part) = self.store.get(&self.path, wanted).await.map_err(job_error)? else {
            return Ok(None);
        };
        self.offset += part.bytes.len() as u64;
        (self.e_tag, self.size) = (part.meta.e_tag, part.meta.size);
        Ok(Some(part.bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_api::import_export::jobs::is_prefix;
    use meridian_interchange::ExportLayout;
    use meridian_interchange::{DataFile, Format, ObjectReader, OutputFormat};
    use meridian_model::{AttributeValue, Item};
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
        let found = files.list_with_prefix("in/").await.unwrap();
        assert_eq!(
            found.iter().map(|object| object.location.as_ref()).collect::<Vec<_>>(),
            ["in/2024/a", "in/b"]
        );
    }

    #[tokio::test]
    async fn a_compressed_piece_holds_few_large_items() {
        let item = Item::from([("a".to_owned(), AttributeValue::S("x".repeat(400_000)))]);
        let mut file = DataFile::new(OutputFormat::DynamoDbJson);
        for _ in 0..16 {
            file.add_item(&item);
        }
        let files = Files::new(Arc::new(InMemory::new()));
        files.put("a", file.finish().bytes).await.unwrap();
        let mut object = files.read(&path("a").unwrap()).await.unwrap().unwrap();
        let mut reader = ObjectReader::new(&Format::DynamoDbJson, Compression::Gzip, &[]);
        let mut rows = 0;
        while let Some(piece) = object.next_piece(Compression::Gzip).await.unwrap() {
            let completed = reader.push(&piece).len();
            assert!(completed <= 3, "{completed} rows");
            rows += completed;
        }
        assert_eq!(rows + reader.finish().len(), 16);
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
        assert!(matches!(reading.next().await, Err(JobError::Transient(_))), "it is another");
        store.delete(&name).await.unwrap();
        assert!(matches!(reading.next().await, Err(JobError::Transient(_))), "it is gone");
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
        assert_eq!(files.list_with_prefix("in/2024").await.unwrap().len(), 2);
    }

    /// How the store of a folder wraps what the file system says.
    #[derive(Debug, thiserror::Error)]
    #[error("Unable to open file")]
    struct Wrapped(#[source] io::Error);

    #[test]
    fn a_folder_that_may_not_be_used_is_no_reason_to_try_again() {
        let failed = |kind: ErrorKind| {
            let source = Box::new(Wrapped(kind.into()));
            job_error(object_store::Error::Generic { store: "LocalFileSystem", source })
        };
        for kind in [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem] {
            let JobError::Failed(failure) = failed(kind) else { panic!("{kind} is tried again") };
            assert_eq!(failure.code, "S3AccessDenied");
        }
        assert!(matches!(failed(ErrorKind::StorageFull), JobError::Transient(_)));
    }

    #[test]
    fn a_prefix_that_requests_may_name_stands_in_the_names_as_it_is() {
        let mut prefixes = vec![String::new()];
        for _ in 0..5 {
            let longer =
                |prefix: &String| ["/", ".", "é", "#%", "\n"].map(|c| format!("{prefix}{c}"));
            prefixes = prefixes.iter().flat_map(longer).collect();
            for prefix in &prefixes {
                let key = ExportLayout::new(Some(prefix), "id", false).started_marker_key();
                match path(&key) {
                    Ok(path) => assert_eq!(path.as_ref(), key),
                    Err(_) => assert!(!is_prefix(prefix), "{prefix:?}"),
                }
            }
        }
    }
}
