//! Bulk puts into the table `music`, from the prefix `in/` of a bucket that also receives the output.

mod input;
mod lifecycle;
mod permissions;

use crate::cluster_tests::harness::faulty_store::FaultyStore;
use crate::cluster_tests::harness::testing::{Cluster, answered, definition, eventually};
use flate2::read::GzDecoder;
use meridian_api::{Backend, RequestContext, Sender, handle};
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_node::Node;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Fault, Operation};
use object_store::ObjectStoreExt;
use serde_json::{Value, json};
use std::io::read_to_string;
use std::sync::Arc;

const TABLE: &str = "music";

struct Bucket(Arc<FaultyStore>);

impl Bucket {
    fn new() -> Self {
        Bucket(Arc::new(FaultyStore::new()))
    }

    fn configuration(&self) -> Buckets {
        Buckets::new(
            [("bucket".to_owned(), BucketStorage::Store(Arc::clone(&self.0) as _))].into(),
            None,
        )
    }

    async fn put(&self, name: &str, content: String) {
        self.0.put(&format!("in/{name}").into(), content.into()).await.unwrap();
    }

    /// The lines of all output files whose names contain `part`.
    async fn output(&self, part: &str) -> Vec<Value> {
        let mut lines = Vec::new();
        for name in self.0.names(part).await {
            let bytes = self.0.get(&name).await.unwrap().bytes().await.unwrap();
            let text = match name.extension() {
                Some("gz") => read_to_string(GzDecoder::new(&*bytes)),
                _ => read_to_string(&*bytes),
            };
            lines.extend(text.unwrap().lines().map(|line| line.parse::<Value>().unwrap()));
        }
        lines
    }

    async fn reported_rows(&self, part: &str) -> Vec<u64> {
        let lines = self.output(part).await;
        lines.iter().map(|line| line["itemLocation"]["itemIndex"].as_u64().unwrap()).collect()
    }

    async fn manifest(&self) -> Value {
        let lines = self.output("manifest-files.json").await;
        lines.iter().map(|it| json!([it["fileProcessingStatus"], it["processedRanges"]])).collect()
    }
}

async fn create_table(node: &Node) {
    eventually("the table is active", async || {
        let _ = node.create_table(TABLE, definition(), Vec::new()).await;
        node.table(TABLE).is_some_and(|table| table.serves())
    })
    .await;
}

async fn cluster(regions: u64) -> (Cluster, Bucket) {
    let bucket = Bucket::new();
    let cluster = Cluster::start_with(regions, |it| it.buckets = bucket.configuration()).await;
    create_table(cluster.node(1)).await;
    (cluster, bucket)
}

/// Retries server errors, as the SDKs do.
async fn call(
    node: &Node,
    sender: Option<&Sender>,
    operation: Operation,
    body: &Value,
) -> Result<Value, ApiError> {
    let region = node.context.options.region.clone();
    let context = RequestContext { region, endpoint: String::new(), require_s3_permissions: true };
    let target = operation.target();
    let body = body.to_string();
    answered(async || match handle(node, &context, sender, &target, body.as_bytes(), None).await {
        Err(error) if error.row().fault != Fault::Client => Err(error),
        result => Ok(result.map(|response| serde_json::from_slice(&response).unwrap())),
    })
    .await
}

fn request() -> Value {
    json!({
        "TableName": TABLE,
        "ClientToken": rt::random().to_string(),
        "InputS3Configuration": {"S3Bucket": "bucket", "S3KeyPrefix": "in/", "InputFormat": "DYNAMODB_JSON"},
        "OutputS3Configuration": {"S3Bucket": "bucket", "S3KeyPrefix": "in/", "OutputType": ["ERROR", "CONDITION_CHECK_FAILURE"]},
    })
}

/// Returns the body of a request about the operation.
async fn start(node: &Node, sender: Option<&Sender>, request: &Value) -> Value {
    let started = call(node, sender, Operation::StartBulkPutItems, request).await.unwrap();
    json!({"BulkOperationArn": started["BulkOperationDescription"]["BulkOperationArn"]})
}

/// Starts an operation that its rate limit keeps busy for three minutes, and waits for its first item.
async fn start_slow(node: &Node, sender: Option<&Sender>, bucket: &Bucket) -> Value {
    bucket.put("slow", (0..180_000).map(|key| row(key, "new")).collect()).await;
    let mut request = request();
    request["MaxWriteRequestUnits"] = 1024.into();
    let operation = start(node, sender, &request).await;
    eventually("an item is written", async || item_count(node).await > 0).await;
    operation
}

async fn describe(node: &Node, operation: &Value) -> Value {
    let described =
        answered(async || call(node, None, Operation::DescribeBulkOperation, operation).await);
    described.await["BulkOperationDescription"].take()
}

/// Waits for the end, and returns the status, the failure code, and the numbers of processed and failed items.
async fn outcome(node: &Node, operation: &Value) -> Value {
    eventually("the operation ends", async || {
        describe(node, operation).await["EndTime"].is_number()
    })
    .await;
    let ended = describe(node, operation).await;
    json!(
        ["BulkOperationStatus", "FailureCode", "ProcessedItemCount", "FailedItemCount"]
            .map(|name| &ended[name])
    )
}

async fn item_count(node: &Node) -> u64 {
    let mut scan = json!({"TableName": TABLE, "Select": "COUNT", "ConsistentRead": true});
    let mut count = 0;
    loop {
        let mut page = answered(async || call(node, None, Operation::Scan, &scan).await).await;
        count += page["Count"].as_u64().unwrap();
        let Some(last) = page.get_mut("LastEvaluatedKey") else { return count };
        scan["ExclusiveStartKey"] = last.take();
    }
}

fn row(key: u64, value: &str) -> String {
    row_with(key, value, "")
}

fn row_with(key: u64, value: &str, members: &str) -> String {
    format!("{{\"Item\":{{\"pk\":{{\"S\":\"{key}\"}},\"v\":{{\"S\":\"{value}\"}}}}{members}}}\n")
}
