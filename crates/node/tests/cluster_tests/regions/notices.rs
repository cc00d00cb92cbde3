//! What a node does while a router's notice names a region.

use crate::cluster_tests::harness::accounts::{TABLES, add, balance, start, succeeds};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_api::admin::{AdminBackend, AdminCall};
use meridian_client::notice::Notice;
use meridian_control::feature_level::FeatureLevel;
use meridian_wire::Operation;
use serde_json::json;

const TABLE: &str = TABLES[0];

/// Tells every node that the routers have left the first region.
async fn post_notice(cluster: &Cluster) -> Notice {
    let record = cluster.node(1).control.global_state().regions()["region-1"].clone();
    let notice = Notice {
        group: vec!["region-1".to_owned(), "region-2".to_owned()],
        region: "region-1".to_owned(),
        incarnation: record.id.incarnation.into(),
        restored_ms: 0,
        sequence: 1,
        withdrawn: false,
        reason: "degraded".to_owned(),
    };
    for node in &cluster.nodes {
        node.call(AdminCall::Notices(vec![notice.clone()])).await.unwrap();
    }
    notice
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_lists_what_arrived_under_a_notice_and_voids_the_notice() {
    let cluster = start(FeatureLevel::LATEST, 2, 2, &[TABLE]).await;
    let target = cluster.node(2);
    let listed = async || {
        target.call(AdminCall::Regions { survivors: false }).await.unwrap()["notices"].clone()
    };
    let notice = post_notice(&cluster).await;
    assert_eq!(listed().await, json!([notice]));
    succeeds(&cluster, 1, &(Operation::UpdateItem, add(TABLE, "late"))).await;
    eventually("it arrives", async || balance(&cluster, 2, TABLE, "late").await.is_some()).await;

    let failback = AdminCall::RegionRestore { region: "region-1".into(), force: false };
    let report = answered(async || target.call(failback.clone()).await).await;
    assert_eq!(report["stranded"][0]["key"], json!({"pk": {"S": "late"}}), "{report}");
    eventually("the notice is void", async || listed().await == json!([])).await;
    cluster.stop().await;
}
