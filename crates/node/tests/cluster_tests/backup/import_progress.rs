//! The counts and the end of an import whose input is denied or delayed.

use crate::cluster_tests::backup::jobs::{begin_import, import_of, imported};
use crate::cluster_tests::cancellation::tables::indexed_definition;
use crate::cluster_tests::harness::testing::{Cluster, awake, eventually, suspend_planner};
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use meridian_api::backend::Backend;
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_control::region::{ImportCompression, ImportRequest};
use meridian_control::table::IndexStatus;
use meridian_partition::Consumer;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// A bucket in which `in/secret` may not be read, and `in/late` only once it is let.
#[derive(Debug)]
struct Guarded {
    inner: InMemory,
    late: Semaphore,
}

impl fmt::Display for Guarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guarded")
    }
}

#[async_trait]
impl ObjectStore for Guarded {
    async fn get_opts(
        &self,
        location: &Path,
        options: GetOptions,
    ) -> object_store::Result<GetResult> {
        match location.as_ref() {
            "in/secret" => {
                let path = location.to_string();
                let source = "403 Forbidden".into();
                return Err(object_store::Error::PermissionDenied { path, source });
            }
            "in/late" => drop(self.late.acquire().await),
            _ => {}
        }
        self.inner.get_opts(location, options).await
    }

    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(
        &self,
        from: &Path,
        to: &Path,
        options: CopyOptions,
    ) -> object_store::Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// A node with such a bucket.
async fn guarded() -> (Cluster, Arc<Guarded>) {
    let store = Arc::new(Guarded { inner: InMemory::new(), late: Semaphore::new(0) });
    let place = BucketStorage::Store(Arc::clone(&store) as Arc<dyn ObjectStore>);
    let buckets = Buckets::new(BTreeMap::from([("bucket".to_owned(), place)]), None);
    let cluster = Cluster::start_with(1, |options| options.buckets = buckets.clone()).await;
    (cluster, store)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_import_reports_its_progress() {
    let (cluster, store) = guarded().await;
    let node = cluster.node(1);
    let rows = "{\"Item\":{\"pk\":{\"S\":\"a\"}}}\n{\"Item\":{\"v\":{\"S\":\"no key\"}}}\n";
    store.put(&Path::from("in/first"), rows.into()).await.unwrap();
    store.put(&Path::from("in/secret"), rows.into()).await.unwrap();
    let request =
        ImportRequest { compression: ImportCompression::None, ..import_of("partly", "in/") };
    let import = begin_import(node, request).await;
    let ended = imported(node, import).await;
    assert_eq!(ended.ended.unwrap().1.unwrap().code, "S3AccessDenied");
    let counts = ended.counts.unwrap();
    assert_eq!((counts.processed, counts.imported, counts.errors), (2, 1, 1));
    let report = format!("AWSDynamoDB/import-errors/{import}.jsonl");
    let report = store.get(&Path::from(report)).await.unwrap().bytes().await.unwrap();
    assert_eq!(report.iter().filter(|byte| **byte == b'\n').count(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_import_shows_its_counts_and_a_failed_one_waits_for_its_indexes() {
    let (cluster, store) = guarded().await;
    let node = cluster.node(1);
    let row = "{\"Item\":{\"pk\":{\"S\":\"a\"},\"v\":{\"S\":\"1\"}}}\n";
    for name in ["in/first", "in/secret"] {
        store.put(&Path::from(name), row.into()).await.unwrap();
    }
    // Without the planner, the index is not created.
    suspend_planner(node, true);
    let definition = Box::new(indexed_definition());
    let request = ImportRequest {
        compression: ImportCompression::None,
        definition,
        ..import_of("indexed", "in/")
    };
    let import = begin_import(node, request).await;
    eventually("it shows its counts", async || node.import(import).unwrap().progress.is_some())
        .await;
    let record = node.import(import).unwrap();
    assert_eq!((record.progress.unwrap().imported, record.counts), (1, None));
    suspend_planner(node, false);
    assert_eq!(imported(node, import).await.ended.unwrap().1.unwrap().code, "S3AccessDenied");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_has_ended_when_its_indexes_hold_everything() {
    let (cluster, store) = guarded().await;
    let node = cluster.node(1);
    let row = "{\"Item\":{\"pk\":{\"S\":\"a\"},\"v\":{\"S\":\"1\"}}}\n";
    store.put(&Path::from("in/late"), row.into()).await.unwrap();
    let request = ImportRequest {
        compression: ImportCompression::None,
        definition: Box::new(indexed_definition()),
        ..import_of("indexed", "in/")
    };
    let import = begin_import(node, request).await;
    // What is written after that comes to the index by the change log.
    eventually("the index is made", async || {
        let table = node.table("indexed");
        let index = table.as_ref().and_then(|table| table.index("by-v"));
        index.is_some_and(|index| index.status == IndexStatus::Active)
    })
    .await;
    store.late.add_permits(1);
    let ended = imported(node, import).await;
    assert_eq!((ended.ended.unwrap().1, ended.counts.unwrap().imported), (None, 1));
    let table = node.table("indexed").unwrap();
    let reader = Consumer::Index(table.index("by-v").unwrap().id.0);
    for partition in &table.partitions {
        let hosted = awake(node, *partition).await;
        assert_eq!(hosted.cursor(reader), Some(hosted.replica.header().position));
    }
    cluster.stop().await;
}
