//! Reuse of a `ClientRequestToken` with other parameters, after the leaders that saw it are gone.

use crate::cluster_tests::harness::accounts::{Request, add, send_to, transaction};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, change, definition};
use crate::cluster_tests::splits::split_all;
use meridian_api::backend::Backend;
use meridian_node::Node;
use meridian_storage::EngineKind;
use meridian_wire::ApiError;
use serde_json::json;

const TABLE: &str = "accounts";

fn increment(key: &str) -> Request {
    transaction("once", [json!({"Update": add(TABLE, key)})])
}

/// The keys cover every partition.
async fn assert_reuse_is_refused(node: &Node) {
    for key in (0..16).map(|number| format!("other-{number}")) {
        answered(async || match send_to(node, &increment(&key)).await {
            Err(ApiError::IdempotentParameterMismatch(_)) => Ok(()),
            Ok(_) => panic!("the token was used again for {key}"),
            Err(error) => Err(error),
        })
        .await;
    }
    answered(async || send_to(node, &increment("first")).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reuse_of_a_token_is_detected_after_a_restart_and_a_split() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    change(
        async || node.create_table(TABLE, definition(), Vec::new()).await,
        || node.table(TABLE).is_some(),
    )
    .await;
    answered(async || send_to(node, &increment("first")).await).await;
    region.stop_nodes().await;
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    assert_reuse_is_refused(region.node(1)).await;
    split_all(region.node(1), TABLE).await;
    assert_reuse_is_refused(region.node(1)).await;
    region.stop().await;
}
