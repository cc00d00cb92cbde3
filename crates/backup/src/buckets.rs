//! Resolves the S3 buckets of exports and imports to folders that all nodes of a region share, or
//! to object stores that were opened at startup.
//!
//! # Invariants
//!
//! - A bucket name cannot escape its own folder through path traversal.
//!
//! Tested below and by `cluster_tests/backup/jobs.rs`.

use crate::folder_store::FolderStore;
use meridian_api::import_export::jobs::is_bucket_name;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Why a bucket cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    /// No bucket has that name.
    #[error("no such bucket")]
    NoSuchBucket,
    /// Its folder cannot be opened.
    #[error("the bucket's folder: {0}")]
    Store(#[from] object_store::Error),
}

/// The buckets of a region.
#[derive(Clone, Default)]
pub struct Buckets {
    named: BTreeMap<String, BucketStorage>,
    others: UnlistedBuckets,
}

/// The location of a configured bucket.
#[derive(Clone)]
pub enum BucketStorage {
    Folder(PathBuf),
    /// An object store. A missing bucket is detected only on use.
    Store(Arc<dyn ObjectStore>),
}

/// How bucket names that are not configured are resolved.
#[derive(Clone, Default)]
enum UnlistedBuckets {
    #[default]
    None,
    /// A subfolder of this folder, created by the first export to the bucket.
    In(PathBuf),
    /// A store in memory, created by the first export to the bucket.
    Memory(Arc<Mutex<BTreeMap<String, Arc<InMemory>>>>),
}

/// Opens a folder as an object store, without accessing it. An object is on disk when its upload is acknowledged.
pub fn open_folder(folder: &Path) -> Arc<dyn ObjectStore> {
    Arc::new(FolderStore::new(folder.to_owned()))
}

impl Buckets {
    /// `others` is a folder whose subfolders are also buckets.
    pub fn new(named: BTreeMap<String, BucketStorage>, others: Option<PathBuf>) -> Self {
        Buckets { named, others: others.map_or(UnlistedBuckets::None, UnlistedBuckets::In) }
    }

    /// Buckets that are gone with the process.
    pub fn in_memory() -> Self {
        Buckets { named: BTreeMap::new(), others: UnlistedBuckets::Memory(Arc::default()) }
    }

    fn place(&self, bucket: &str) -> Option<BucketStorage> {
        match (self.named.get(bucket), &self.others) {
            (Some(place), _) => Some(place.clone()),
            (None, UnlistedBuckets::In(all)) if is_bucket_name(bucket) => {
                Some(BucketStorage::Folder(all.join(bucket)))
            }
            (None, UnlistedBuckets::In(_) | UnlistedBuckets::None | UnlistedBuckets::Memory(_)) => {
                None
            }
        }
    }

    /// Opens a bucket to read from it.
    pub fn open_for_reading(&self, bucket: &str) -> Result<Arc<dyn ObjectStore>, BucketError> {
        if let UnlistedBuckets::Memory(all) = &self.others {
            let found = all.lock().expect("the lock is not poisoned").get(bucket).cloned();
            return Ok(found.ok_or(BucketError::NoSuchBucket)?);
        }
        match self.place(bucket) {
            Some(BucketStorage::Store(store)) => Ok(store),
            Some(BucketStorage::Folder(folder)) if folder.is_dir() => Ok(open_folder(&folder)),
            Some(BucketStorage::Folder(_)) | None => Err(BucketError::NoSuchBucket),
        }
    }

    /// Opens a bucket for writing. The folder of a configured bucket is never created, because its absence may mean
    /// that a volume is not mounted.
    pub fn open_for_writing(&self, bucket: &str) -> Result<Arc<dyn ObjectStore>, BucketError> {
        if let UnlistedBuckets::Memory(all) = &self.others {
            let mut all = all.lock().expect("the lock is not poisoned");
            return Ok(Arc::clone(all.entry(bucket.to_owned()).or_default()) as _);
        }
        let place = self.place(bucket).ok_or(BucketError::NoSuchBucket)?;
        if let BucketStorage::Folder(folder) = &place
            && !self.named.contains_key(bucket)
        {
            std::fs::create_dir_all(folder).map_err(|error| object_store::Error::Generic {
                store: "LocalFileSystem",
                source: Box::new(error),
            })?;
        }
        self.open_for_reading(bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_to_their_folders_only() {
        let folder = tempfile::tempdir().unwrap();
        let listed = folder.path().join("listed");
        let named = BTreeMap::from([("a-b".to_owned(), BucketStorage::Folder(listed.clone()))]);
        let buckets = Buckets::new(named, Some(folder.path().join("all")));
        let missing =
            |opened: Result<_, BucketError>| matches!(opened, Err(BucketError::NoSuchBucket));
        assert!(missing(buckets.open_for_writing("a-b")), "a listed folder is not made");
        std::fs::create_dir(&listed).unwrap();
        assert!(buckets.open_for_writing("a-b").is_ok() && buckets.open_for_reading("a-b").is_ok());
        assert!(missing(buckets.open_for_reading("other")));
        assert!(
            buckets.open_for_writing("other").is_ok() && buckets.open_for_reading("other").is_ok()
        );
        assert!(folder.path().join("all/other").is_dir());
        for way_out in ["..", ".", "", "../x", "a/b", "a/", "/etc", "a\0b"] {
            assert!(missing(buckets.open_for_writing(way_out)), "{way_out}");
        }
        std::fs::remove_dir_all(folder.path().join("all")).unwrap();
        assert!(buckets.open_for_writing("other").is_ok(), "the parent is created again");
        assert!(missing(Buckets::default().open_for_writing("other")));
    }

    #[test]
    fn buckets_in_memory_are_made_by_what_is_written() {
        let buckets = Buckets::in_memory();
        assert!(matches!(buckets.open_for_reading("b"), Err(BucketError::NoSuchBucket)));
        assert!(buckets.open_for_writing("b").is_ok() && buckets.open_for_reading("b").is_ok());
    }
}
