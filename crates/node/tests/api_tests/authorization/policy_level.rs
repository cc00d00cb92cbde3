//! Policies that older nodes cannot parse, on each path that stores one.

use crate::api_tests::{REGIONS, Served, ask, make_table, recover, told};
use crate::cluster_tests::harness::testing::{Cluster, eventually};
use meridian_admin::backend::{
    AdminBackend, AdminCall, AdminError, ArchivedSource, IdentityCall, RestoreKind,
};
use meridian_api::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::identities::Change;
use meridian_control::region::{ExpectedPolicy, LocalChange};
use meridian_wire::{ApiError, Operation};
use object_store::memory::InMemory;
use serde_json::{Value, json};
use std::sync::Arc;

const TABLE: &str = "arn:aws:dynamodb:eu-test-1:000000000000:table/table";
const REMEDY: &str = "`meridian admin upgrade finalize`";

/// One node of an upgraded cluster that is not finalized.
async fn start() -> Served {
    let cluster = Cluster::start_at(FeatureLevel::BASELINE, 1, |options| {
        options.options.region = REGIONS[0].to_owned();
        options.archive =
            Some(ArchiveOptions::new(Arc::new(InMemory::new()), MasterKey::new([7; 32])));
    });
    Served { cluster: cluster.await }
}

async fn finalize(served: &Served) {
    let node = served.node();
    eventually("it is finalized", async || node.call(AdminCall::FinalizeUpgrade).await.is_ok())
        .await;
    eventually("the level is known", async || node.feature_level() == FeatureLevel::LATEST).await;
}

/// A policy that older nodes can parse, and the same with a statement that they cannot.
fn policies(is_of_resource: bool) -> (String, String) {
    let mut statements = [
        json!({"Effect": "Deny", "Action": ["dynamodb:Scan", "s3:*"], "Resource": "*"}),
        json!({"Effect": "Deny", "Action": "iam:PassRole", "Resource": "*",
            "Condition": {"StringLike": {"iam:PassedToService": "scaler.example"}}}),
    ];
    for statement in statements.iter_mut().filter(|_| is_of_resource) {
        statement["Principal"] = json!("*");
    }
    let document = |statements: &[Value]| json!({"Statement": statements}).to_string();
    (document(&statements[..1]), document(&statements))
}

fn create_table(name: &str, policy: &str) -> Value {
    json!({"TableName": name, "BillingMode": "PAY_PER_REQUEST", "ResourcePolicy": policy,
        "KeySchema": [{"AttributeName": "a", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "a", "AttributeType": "S"}],
        "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extended_resource_policy_is_stored_only_after_finalizing() {
    let served = start().await;
    let (plain, extended) = policies(true);
    told(&served, Operation::CreateTable, &create_table("table", &plain).to_string()).await;
    let table = told(&served, Operation::DescribeTable, r#"{"TableName":"table"}"#).await;
    let stream = &table["Table"]["LatestStreamArn"];
    let requests = [
        (Operation::CreateTable, create_table("other", &extended)),
        (Operation::PutResourcePolicy, json!({"ResourceArn": TABLE, "Policy": extended})),
        (Operation::PutResourcePolicy, json!({"ResourceArn": stream, "Policy": extended})),
    ];
    for (operation, body) in &requests {
        let error = ask(&served, *operation, &body.to_string()).await.unwrap_err();
        assert!(
            matches!(&error, ApiError::Validation(text) if text.ends_with(REMEDY)),
            "{error:?}"
        );
    }
    finalize(&served).await;
    for (operation, body) in &requests {
        ask(&served, *operation, &body.to_string()).await.unwrap();
    }
    served.settled().await;
    let stored = served.node().table("table").unwrap().own.policy.clone().unwrap();
    assert!(stored.text == extended && stored.parse().is_ok(), "{stored:?}");
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extended_identity_policy_is_stored_only_after_finalizing() {
    let served = start().await;
    let (plain, extended) = policies(false);
    let put = async |document: &str| {
        let change =
            Change::PutPolicy { name: "app".into(), document: document.into(), holder: None };
        served.node().identities.manage_identities(IdentityCall::Change(change)).await
    };
    put(&plain).await.unwrap();
    let error = put(&extended).await.unwrap_err();
    assert!(matches!(&error, AdminError::Refused(text) if text.ends_with(REMEDY)), "{error:?}");
    finalize(&served).await;
    put(&extended).await.unwrap();
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_before_finalizing_keeps_the_statements_that_have_an_effect() {
    let served = start().await;
    let node = served.node();
    let (plain, extended) = policies(true);
    make_table(&served, "table").await;
    served.settled().await;
    // Bypasses the API, to get the archive that a finalized cluster would have written.
    let set = LocalChange::SetPolicy { text: extended.clone(), expected: ExpectedPolicy::Any };
    node.change_local_settings("table", set).await.unwrap();
    recover(&served, 0, "table").await;
    let restored_policy = async |to: &str| {
        node.restores.begin_restore(&archived(), to, None, RestoreKind::AllSettings).await.unwrap();
        eventually("the table exists", async || node.table(to).is_some()).await;
        node.table(to).unwrap().own.policy.clone().unwrap().text
    };
    assert_eq!(restored_policy("before").await, plain);
    finalize(&served).await;
    assert_eq!(restored_policy("after").await, extended);
    served.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_before_finalizing_refuses_a_policy_about_bulk_put() {
    let served = start().await;
    make_table(&served, "table").await;
    served.settled().await;
    let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "dynamodb:BulkPutItems", "Resource": "*"});
    let set = LocalChange::SetPolicy {
        text: json!({"Statement": [deny]}).to_string(),
        expected: ExpectedPolicy::Any,
    };
    served.node().change_local_settings("table", set).await.unwrap();
    recover(&served, 0, "table").await;
    let result = served
        .node()
        .restores
        .begin_restore(&archived(), "copy", None, RestoreKind::AllSettings)
        .await;
    assert!(
        matches!(result.map_err(AdminError::from), Err(AdminError::Refused(text)) if text.contains("feature level 3"))
    );
    served.cluster.stop().await;
}

fn archived() -> ArchivedSource {
    ArchivedSource {
        source: "table".into(),
        is_backup: false,
        cluster: None,
        region: None,
        vault: None,
    }
}
