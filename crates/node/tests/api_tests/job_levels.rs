//! Parameters of exports and imports that older nodes cannot store.

use crate::api_tests::{REGIONS, Served, ask};
use crate::cluster_tests::harness::testing::Cluster;
use meridian_control::feature_level::FeatureLevel;
use meridian_wire::Operation::{ExportTableToPointInTime, ImportTable};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ion_and_filters_are_refused_by_name_before_finalizing() {
    let cluster =
        Cluster::start_at(FeatureLevel(2), 1, |it| it.options.region = REGIONS[0].to_owned());
    let served = Served { cluster: cluster.await };
    let arn = "arn:aws:dynamodb:eu-test-1:000000000000:table/table";
    let ion = json!({"TableArn": arn, "S3Bucket": "bucket", "ExportFormat": "ION"});
    let filtered = json!({"TableArn": arn, "S3Bucket": "bucket",
        "FilterSpecification": {"ProjectionExpression": "a"}});
    let import = json!({"S3BucketSource": {"S3Bucket": "bucket"}, "InputFormat": "ION",
        "TableCreationParameters": {"TableName": "table", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "a", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "a", "AttributeType": "S"}]}});
    for (operation, body, name) in [
        (ExportTableToPointInTime, ion, "the ION format"),
        (ExportTableToPointInTime, filtered, "FilterSpecification"),
        (ImportTable, import, "the ION format"),
    ] {
        let error = ask(&served, operation, &body.to_string()).await.unwrap_err();
        let message = error.message().unwrap();
        assert!(message.starts_with(&format!("{name} requires feature level 3")), "{message}");
    }
    served.cluster.stop().await;
}
