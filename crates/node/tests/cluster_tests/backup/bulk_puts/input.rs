//! What a bulk put makes of valid, invalid and malformed rows.

use super::{TABLE, cluster, describe, item_count, outcome, request, row, row_with, start};
use crate::cluster_tests::harness::testing::strong_get;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_apply_in_input_order_and_failed_ones_are_reported() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    let if_first = r##","ConditionExpression":"#v = :v","ExpressionAttributeNames":{"#v":"v"},"ExpressionAttributeValues":{":v":{"S":"first"}}"##;
    let rows = [
        row(1, "first"),
        row_with(1, "second", if_first),
        row_with(1, "second", if_first),
        row_with(2, "never", if_first),
    ];
    let content = format!("\u{feff}{}", rows.join(" \n")).replace('\n', "\r\n");
    bucket.put("a", content.clone()).await;
    let operation = start(node, None, &request()).await;
    assert_eq!(outcome(node, &operation).await, json!(["COMPLETED", null, 4, 0]));
    let ended = describe(node, &operation).await;
    assert_eq!(
        json!([ended["ProcessedInputBytes"], ended["TotalInputBytes"]]),
        json!([content.len(), content.len()])
    );
    assert_eq!(strong_get(node, TABLE, "1").await.unwrap(), "second");
    assert_eq!(item_count(node).await, 1);
    let failures = bucket.output("-0/output/condition-check-failures/output-00000.json.gz").await;
    assert_eq!(failures[0]["oldImage"]["v"]["S"], "second");
    let absent = json!({
        "itemLocation": {"inputSourceArn": "arn:aws:s3:::bucket/in/a", "itemIndex": 3},
        "errorMessages": ["The conditional request failed"],
        "newImage": {"pk": {"S": "2"}, "v": {"S": "never"}},
    });
    assert_eq!(failures[1..], [absent]);
    assert_eq!(bucket.manifest().await, json!([["FULLY_PROCESSED", [[0, 3]]]]));

    // The earlier output is not read as input, and only the requested reports are written.
    let mut errors_only = request();
    errors_only["OutputS3Configuration"]["OutputType"] = json!(["ERROR"]);
    let operation = start(node, None, &errors_only).await;
    assert_eq!(outcome(node, &operation).await, json!(["COMPLETED", null, 4, 0]));
    assert_eq!(bucket.reported_rows("/output/").await, [2, 3]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_rows_are_skipped_with_their_reasons() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    let nested = r#"{"L":["#.repeat(100_000) + &"]}".repeat(100_000);
    let condition = |text: &str| row_with(1, "x", &format!(r#","ConditionExpression":"{text}""#));
    let rows = [
        (row(1, "x").replace("pk", "other"), "Missing the key pk"),
        (row(1, "x").replacen('S', "N", 1), "Type mismatch"),
        (row(1, &"x".repeat(410_000)), "Item size has exceeded"),
        (row(1, "x").replace(r#"{"S":"x"}"#, &nested), "Nesting"),
        (condition("v ="), "Syntax error"),
        (condition("v = :missing"), ":missing"),
        (condition(&"(".repeat(100_000)), "size"),
        (
            row_with(1, "x", r##","ExpressionAttributeNames":{"#v":"v"}"##),
            "with a ConditionExpression",
        ),
    ];
    bucket
        .put("a", rows.iter().map(|(row, _)| row.clone()).chain([row(2, "valid")]).collect())
        .await;
    let operation = start(node, None, &request()).await;
    assert_eq!(outcome(node, &operation).await, json!(["COMPLETED_WITH_ERRORS", null, 9, 8]));
    let errors = bucket.output("/output/errors/").await;
    for (index, (_, reason)) in rows.iter().enumerate() {
        assert!(
            errors[index]["errorMessages"][0].as_str().unwrap().contains(reason),
            "{}",
            errors[index]
        );
    }
    assert_eq!(item_count(node).await, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_object_is_abandoned_and_the_others_are_loaded() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    bucket.put("a", row(1, "x") + "{\"Item\":\n" + &row(2, "x")).await;
    bucket.put("b", row_with(3, "x", r#","Condition":"misspelled""#) + &row(4, "x")).await;
    bucket.put("c", row(5, "x")).await;
    let operation = start(node, None, &request()).await;
    assert_eq!(outcome(node, &operation).await, json!(["FAILED", "InputNotFullyProcessed", 4, 2]));
    let manifest = json!([
        ["PARTIALLY_PROCESSED", [[0, 0]]],
        ["NOT_PROCESSED", []],
        ["FULLY_PROCESSED", [[0, 0]]]
    ]);
    assert_eq!(bucket.manifest().await, manifest);
    assert_eq!(bucket.reported_rows("/errors/").await, [1, 0]);
    assert_eq!(item_count(node).await, 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ion_rows_have_conditions_too() {
    let (cluster, bucket) = cluster(1).await;
    let node = cluster.node(1);
    let rows = r#"{Item:{pk:"1",v:"first"}} {Item:{pk:"1",v:"second"},ConditionExpression:"attribute_not_exists(pk)"}"#;
    bucket.put("a", rows.to_owned()).await;
    let mut request = request();
    request["InputS3Configuration"]["InputFormat"] = "ION".into();
    let operation = start(node, None, &request).await;
    assert_eq!(outcome(node, &operation).await, json!(["COMPLETED", null, 2, 0]));
    assert_eq!(strong_get(node, TABLE, "1").await.unwrap(), "first");
    cluster.stop().await;
}
