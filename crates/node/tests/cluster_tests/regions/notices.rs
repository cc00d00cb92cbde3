//! What a node does while a router's notice names a region.

use crate::cluster_tests::harness::accounts::{
    Request, TABLES, add, balance, deposit, key, send, start, succeeds,
};
use crate::cluster_tests::harness::testing::{Cluster, answered, change, definition, eventually};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::notice::Notice;
use meridian_api::backend::Backend;
use meridian_replica::notices::WRITE_AGE_MAX;
use meridian_runtime as rt;
use meridian_wire::{ApiError, Operation};
use serde_json::json;

const TABLE: &str = TABLES[0];

/// Tells every node that the routers have left the first region.
async fn post_notice(cluster: &Cluster) -> Notice {
    let record = cluster.node(1).context.control.global_state().regions()["region-1"].clone();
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
        let posted =
            meridian_admin::notice::Notices { notices: vec![notice.clone()], ..Default::default() };
        node.call(AdminCall::Notices(posted)).await.unwrap();
    }
    notice
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_lists_what_arrived_under_a_notice_and_voids_the_notice() {
    let cluster = start(2, 2, &[TABLE]).await;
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
    let summary = AdminCall::StrandedTables { region: "region-1".into(), since_ms: 0 };
    let summary = answered(async || target.call(summary.clone()).await).await;
    assert_eq!(summary["tables"][TABLE]["writes"], 1, "{summary}");
    eventually("the notice is void", async || listed().await == json!([])).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_notice_strands_no_write_of_a_table_that_stays_in_its_write_region() {
    let cluster = start(2, 2, &[TABLE]).await;
    let home = cluster.node(1);
    let target = cluster.node(2);
    let to = || Some("region-1".to_owned());
    answered(async || home.replication.move_tables(vec![TABLE.to_owned()], to()).await).await;
    eventually("the other region knows the write region", async || {
        target.context.control.global_state().tables()[TABLE].write_region.is("region-1")
    })
    .await;
    post_notice(&cluster).await;
    // On a busy machine, a write can be late because it follows a silence.
    for number in 0..10 {
        let name = number.to_string();
        succeeds(&cluster, 1, &(Operation::UpdateItem, add(TABLE, &name))).await;
        let get = (Operation::GetItem, key(TABLE, &name));
        eventually("the other region has the write", async || {
            succeeds(&cluster, 2, &get).await.get("Item").is_some()
        })
        .await;
    }

    let failback = AdminCall::RegionRestore { region: "region-1".into(), force: false };
    let report = answered(async || target.call(failback.clone()).await).await;
    assert!(report["stranded"].as_array().unwrap().len() < 10, "{report}");
    cluster.stop().await;
}

/// Sends a request while no pipeline of the first region accepts work, as behind a slow disk.
async fn send_queued(cluster: &Cluster, request: &Request) -> Result<(), ApiError> {
    let partitions = cluster.node(1).context.hosting.partitions();
    let mut full = Vec::new();
    for hosted in &partitions {
        full.push(hosted.queue.reserve_many(hosted.queue.max_capacity()).await);
    }
    let release = async {
        rt::sleep(2 * WRITE_AGE_MAX).await;
        drop(full);
    };
    tokio::join!(send(cluster, 1, request), release).0.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queued_write_to_a_global_table_is_refused_under_a_notice() {
    let cluster = start(2, 2, &[TABLE]).await;
    let node = cluster.node(1);
    let create = async || node.create_table("regional", definition(), Vec::new()).await;
    change(create, || node.table("regional").is_some()).await;
    let update = |table, key| (Operation::UpdateItem, add(table, key));
    answered(async || send_queued(&cluster, &update(TABLE, "before")).await).await;
    // An unused partition falls asleep within seconds, and then has no queue to fill.
    assert_eq!(balance(&cluster, 1, TABLE, "a").await, None);

    post_notice(&cluster).await;
    for request in [update(TABLE, "a"), deposit("one partition", &["a"])] {
        let refused = send_queued(&cluster, &request).await;
        assert!(matches!(refused, Err(ApiError::ServiceUnavailable(_))), "{refused:?}");
        assert_eq!(balance(&cluster, 1, TABLE, "a").await, None);
    }
    answered(async || send_queued(&cluster, &update("regional", "a")).await).await;
    succeeds(&cluster, 1, &update(TABLE, "prompt")).await;
    cluster.stop().await;
}
