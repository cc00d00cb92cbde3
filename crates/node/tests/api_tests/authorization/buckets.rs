//! The `s3:` permissions of imports and exports.

use super::access::sender;
use crate::api_tests::{Served, context, make_table, recover, told};
use meridian_api::{RequestContext, Sender, handle};
use meridian_wire::{ApiError, Operation};
use serde_json::{Value, json};

type Request = (Operation, Value);

fn import(prefix: &str) -> Request {
    let table = json!({"TableName": "copy", "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "a", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "a", "AttributeType": "S"}]});
    let body = json!({"S3BucketSource": {"S3Bucket": "lake", "S3KeyPrefix": prefix},
        "InputFormat": "DYNAMODB_JSON", "TableCreationParameters": table});
    (Operation::ImportTable, body)
}

fn export(prefix: &str) -> Request {
    let table = "arn:aws:dynamodb:eu-test-1:000000000000:table/source";
    let body = json!({"TableArn": table, "S3Bucket": "lake", "S3Prefix": prefix});
    (Operation::ExportTableToPointInTime, body)
}

/// A user who is allowed all of DynamoDB, and has these statements too.
fn team(statements: &[Value]) -> Sender {
    let all = json!({"Effect": "Allow", "Action": "dynamodb:*", "Resource": "*"});
    let statements = [&[all], statements].concat();
    sender("team", Some(&json!({"Version": "2012-10-17", "Statement": statements}).to_string()))
}

fn statement(effect: &str, action: &str, resource: &str) -> Value {
    json!({"Effect": effect, "Action": action, "Resource": format!("arn:aws:s3:::{resource}")})
}

async fn start() -> Served {
    let served = Served::start(1).await;
    make_table(&served, "source").await;
    recover(&served, 0, "source").await;
    served
}

/// Returns what the refusal says after "perform: "; none if the job was started.
async fn refusal(
    served: &Served,
    require_s3_permissions: bool,
    sender: &Sender,
    request: Request,
) -> Option<String> {
    let (operation, body) = request;
    let context = RequestContext { require_s3_permissions, ..context(0) };
    let node = served.node();
    let target = operation.target();
    let body = body.to_string();
    match handle(&**node, &context, Some(sender), &target, body.as_bytes(), None).await {
        Ok(_) => None,
        Err(ApiError::AccessDenied(text)) => Some(text.split_once("perform: ").unwrap().1.into()),
        Err(other) => panic!("{body}: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_explicit_deny_refuses_a_job_whatever_the_setting() {
    let served = start().await;
    let exported = "lake/pay/AWSDynamoDB/*";
    for (action, denied, request, named) in [
        ("s3:ListBucket", "lake", import("pay/"), "lake"),
        ("s3:GetObject", "lake/pay/*", import("pay/2026"), "lake/pay/2026*"),
        ("s3:GetObject", "lake/pay/*", import("/pay/"), "lake/pay/*"),
        ("s3:GetObject", "lake/pay/*", import("p"), "lake/p*"),
        ("s3:GetObject", "lake/pay/*", import(""), "lake/*"),
        ("s3:PutObject", "lake/pay/*", export("pay"), exported),
        ("s3:PutObjectAcl", "lake/pay/*", export("/pay/"), exported),
        ("s3:AbortMultipartUpload", "*", export(""), "lake/AWSDynamoDB/*"),
    ] {
        let expected = format!(
            "{action} on resource: arn:aws:s3:::{named} with an explicit deny in an \
             identity-based policy"
        );
        let deny = statement("Deny", action, denied);
        let without_allow = team(std::slice::from_ref(&deny));
        let with_allow = team(&[deny, statement("Allow", "s3:*", "*")]);
        for (is_required, team) in [(false, without_allow), (true, with_allow)] {
            let refusal = refusal(&served, is_required, &team, request.clone()).await;
            assert_eq!(refusal.as_ref(), Some(&expected));
        }
    }
    let imports = told(&served, Operation::ListImports, "{}").await;
    let exports = told(&served, Operation::ListExports, "{}").await;
    assert_eq!(
        (&imports["ImportSummaryList"], &exports["ExportSummaries"]),
        (&json!([]), &json!([]))
    );
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_allow_is_required_only_with_the_setting() {
    let served = start().await;
    let mut list = statement("Allow", "s3:ListBucket", "lake");
    list["Condition"] =
        json!({"StringLike": {"s3:prefix": "team*"}, "IpAddress": {"aws:SourceIp": "127.0.0.1"}});
    let confined = team(&[list, statement("Allow", "s3:*", "lake/team/*")]);
    for request in [import("team/"), export("team")] {
        assert_eq!(refusal(&served, false, &team(&[]), request.clone()).await, None);
        assert!(refusal(&served, true, &team(&[]), request.clone()).await.is_some());
        assert_eq!(refusal(&served, true, &sender("root", None), request.clone()).await, None);
        assert_eq!(refusal(&served, true, &confined, request).await, None);
    }
    for (request, action) in [
        (import("pay/"), "s3:ListBucket"),
        // It would read `team-pay/` too.
        (import("team"), "s3:GetObject"),
        (export("pay"), "s3:PutObject"),
    ] {
        let refusal = refusal(&served, true, &confined, request).await.expect(action);
        assert!(refusal.ends_with(&format!("policy allows the {action} action")), "{refusal}");
    }
    served.cluster.stop().await;
}
