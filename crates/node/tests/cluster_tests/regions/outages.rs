//! The records that the cluster keeps of its outages.

use crate::cluster_tests::harness::accounts::{TABLES, add, balance, start, succeeds};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::notice::Notices;
use meridian_admin::outages::messages::{PostedObservation, RouterHeartbeat};
use meridian_admin::types::{Figure, OutageKind, OutageRecords};
use meridian_control::outages::Observation;
use meridian_wire::Operation;
use serde_json::json;

const TABLE: &str = TABLES[0];

async fn records(cluster: &Cluster) -> OutageRecords {
    let response = cluster.node(2).call(AdminCall::OutageRecords).await.unwrap();
    OutageRecords::from_json(&response).unwrap()
}

fn departure() -> AdminCall {
    let observation = Observation {
        id: "router-1".to_owned(),
        region: "region-1".to_owned(),
        departure: Some("degraded".to_owned()),
        ..Observation::default()
    };
    AdminCall::ObserveOutage(Box::new(PostedObservation { now_ms: 0, observation }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_has_one_record_to_which_the_failback_adds_its_stranded_writes() {
    let cluster = start(2, 2, &[TABLE]).await;
    let target = cluster.node(2);
    let region = target.context.control.global_state().regions()["region-1"].clone();
    let notices = Notices::from_json(&json!({"notices": [{
        "group": ["region-1", "region-2"], "region": "region-1", "incarnation": region.id.incarnation,
        "restored_ms": 0, "sequence": 1, "withdrawn": false, "reason": "degraded",
    }]}));
    let notices = AdminCall::Notices(notices.unwrap());
    for node in &cluster.nodes {
        node.call(notices.clone()).await.unwrap();
        answered(async || node.call(departure()).await).await;
    }
    succeeds(&cluster, 1, &(Operation::UpdateItem, add(TABLE, "late"))).await;
    eventually("it arrives", async || balance(&cluster, 2, TABLE, "late").await.is_some()).await;

    let failback = AdminCall::RegionRestore { region: "region-1".into(), force: false };
    answered(async || target.call(failback.clone()).await).await;
    eventually("the writes are counted", async || {
        records(&cluster).await.records.iter().any(|record| !record.tables.is_empty())
    })
    .await;
    let records = records(&cluster).await.records;
    let [record] = records.as_slice() else { panic!("{records:?}") };
    assert_eq!(record.kind, OutageKind::Failover);
    assert!(record.returned_ms >= Some(record.began_ms), "{record:?}");
    assert_eq!(record.tables[0].stranded, Figure::measured(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_lists_the_other_routers_that_it_has_heard() {
    let cluster = start(2, 2, &[TABLE]).await;
    let send = async |process_id: &str| {
        let process_id = process_id.to_owned();
        let heartbeat = RouterHeartbeat { process_id, wants_routers: true, ..Default::default() };
        cluster.node(1).call(AdminCall::RouterHeartbeat(heartbeat)).await
    };
    assert_eq!(send("one").await.unwrap()["routers"], json!([]));
    assert_eq!(send("one").await.unwrap()["routers"], json!([]));
    assert_eq!(send("two").await.unwrap()["routers"][0]["heartbeat"]["process_id"], "one");
    assert!(matches!(send(&"x".repeat(1000)).await, Err(AdminError::Invalid(_))));
    cluster.stop().await;
}
