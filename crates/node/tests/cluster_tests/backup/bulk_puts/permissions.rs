//! The permissions of a bulk put, at its start and while it runs.

use super::{Bucket, TABLE, call, create_table, describe, outcome, request, start_slow};
use crate::cluster_tests::harness::testing::Cluster;
use meridian_access::{Identity, Policy, User};
use meridian_api::Sender;
use meridian_api::identities::KnownKey;
use meridian_wire::arn::{ACCOUNT_ID, table_arn};
use meridian_wire::sigv4::Credential;
use meridian_wire::{ApiError, Operation};
use serde_json::json;
use std::sync::{Arc, Mutex};

const REQUIRED: [(&str, &str); 5] = [
    ("dynamodb:StartBulkOperation", "arn:aws:dynamodb:region-1:000000000000:bulk-operation/*"),
    ("dynamodb:BulkPutItems", "arn:aws:dynamodb:region-1:000000000000:table/music"),
    ("s3:ListBucket", "arn:aws:s3:::bucket"),
    ("s3:GetObject", "arn:aws:s3:::bucket/in/*"),
    ("s3:PutObject", "arn:aws:s3:::bucket/in/AWSDynamoDB/BulkOperation/*"),
];

fn key_without(missing: &str) -> KnownKey {
    let allowed = REQUIRED.iter().filter(|(action, _)| *action != missing);
    let statements: Vec<_> = allowed
        .map(|(action, arn)| json!({"Effect": "Allow", "Action": action, "Resource": arn}))
        .collect();
    let policy = Policy::of_identity(&json!({"Statement": statements}).to_string()).unwrap();
    let identity =
        Identity { user: User::unnamed(ACCOUNT_ID, "loader"), policies: Some(vec![policy.into()]) };
    let credential = Credential::new("secret".into(), None);
    KnownKey { credential, identity: identity.into(), until_ms: None, admin: [].into() }
}

fn sender(key: KnownKey) -> Sender {
    Sender {
        identity: key.identity,
        access_key: "AKID".into(),
        address: [127, 0, 0, 1].into(),
        is_encrypted: false,
    }
}

/// Changes the key or the cluster during an operation, which must then fail for `reason`.
async fn revoke(reason: &str, key: Option<KnownKey>, change: impl AsyncFnOnce(&Cluster)) -> Bucket {
    let bucket = Bucket::new();
    let file = Arc::new(Mutex::new(Some(Arc::new(key_without("")))));
    let cluster = Cluster::start_with(1, |options| {
        let file = Arc::clone(&file);
        options.file_keys =
            Arc::new(move |id| file.lock().unwrap().clone().filter(|_| id == "AKID"));
        options.buckets = bucket.configuration();
    })
    .await;
    let node = cluster.node(1);
    create_table(node).await;
    let operation = start_slow(node, Some(&sender(key_without(""))), &bucket).await;
    *file.lock().unwrap() = key.map(Arc::new);
    change(&cluster).await;
    assert_eq!(outcome(node, &operation).await[1], "AccessDenied");
    let ended = describe(node, &operation).await;
    assert!(ended["FailureMessage"].as_str().unwrap().contains(reason), "{ended}");
    cluster.stop().await;
    bucket
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_permission_is_required_to_start_and_to_continue() {
    for (action, _) in REQUIRED {
        let start_again = async |cluster: &Cluster| {
            let sender = sender(key_without(action));
            let error =
                call(cluster.node(1), Some(&sender), Operation::StartBulkPutItems, &request())
                    .await
                    .unwrap_err();
            assert!(
                matches!(&error, ApiError::AccessDenied(text) if text.contains(action)),
                "{error:?}"
            );
        };
        let bucket = revoke(action, Some(key_without(action)), start_again).await;
        assert_eq!(bucket.manifest().await == json!([]), action == "s3:PutObject");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_or_expired_key_stops_the_operation() {
    for key in [None, Some(KnownKey { until_ms: Some(1), ..key_without("") })] {
        revoke("The access key", key, async |_| ()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deny_in_the_policy_of_the_table_stops_the_operation() {
    let arn = table_arn("region-1", TABLE);
    let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "dynamodb:BulkPutItems", "Resource": arn});
    let put = json!({"ResourceArn": arn, "Policy": json!({"Version": "2012-10-17", "Statement": [deny]}).to_string()});
    revoke("resource-based policy", Some(key_without("")), async |cluster| {
        call(cluster.node(1), None, Operation::PutResourcePolicy, &put).await.unwrap();
    })
    .await;
}
