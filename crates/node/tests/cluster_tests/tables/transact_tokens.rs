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

/// They hash to the home of their transaction and to other partitions.
const TOKENS: [&str; 6] = ["one", "two", "three", "four", "five", "six"];

fn increment(token: &str, key: &str) -> Request {
    transaction(token, [json!({"Update": add(TABLE, key)})])
}

/// The keys cover every partition.
async fn assert_reuse_is_refused(node: &Node, token: &str) {
    for key in (0..16).map(|number| format!("other-{number}")) {
        answered(async || match send_to(node, &increment(token, &key)).await {
            Err(ApiError::IdempotentParameterMismatch(_)) => Ok(()),
            Ok(_) => panic!("the token was used again for {key}"),
            Err(error) => Err(error),
        })
        .await;
    }
    answered(async || send_to(node, &increment(token, "first")).await).await;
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
    for token in TOKENS {
        answered(async || send_to(node, &increment(token, "first")).await).await;
    }
    region.stop_nodes().await;
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    // A retry renews its claim, so each token is checked only once.
    for token in &TOKENS[..3] {
        assert_reuse_is_refused(region.node(1), token).await;
    }
    split_all(region.node(1), TABLE).await;
    for token in &TOKENS[3..] {
        assert_reuse_is_refused(region.node(1), token).await;
    }
    region.stop().await;
}
