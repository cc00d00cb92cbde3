//! Tables that an Evacuated region has kept, and the routes of tables that have lost their other replicas.

use super::backfills::{begin_backfill, finish_backfill};
use super::handover::{increment, lost_among};
use crate::cluster_tests::harness::accounts::{TABLES, add_replica, balance, start, succeeds};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication,
};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::Evacuation;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_control::rpo_limit::RpoLimit;
use meridian_control::table_route::RetainedRoute;

const TABLE: &str = TABLES[0];

async fn evacuate(cluster: &Cluster) -> Evacuation {
    let replication = &cluster.node(2).replication;
    answered(async || replication.evacuate("region-1", Some("region-2".into()), true, false).await)
        .await
}

async fn remove_second_replica(cluster: &Cluster) {
    let remove = async || {
        cluster.node(1).update_replicas(TABLE, vec![ReplicaChange::Delete("region-2".into())]).await
    };
    let is_regional = || cluster.node(1).table(TABLE).unwrap().global.is_none();
    change(remove, is_regional).await;
    eventually("it is regional", async || is_regional() && cluster.node(2).table(TABLE).is_none())
        .await;
}

async fn set_route(cluster: &Cluster) {
    let node = cluster.node(1);
    answered(async || {
        node.replication.move_tables(vec![TABLE.into()], Some("region-1".into())).await
    })
    .await;
    let limit = RpoLimit::try_from(std::time::Duration::from_secs(3_600)).ok();
    answered(async || node.call(AdminCall::TableSetRpo { table: TABLE.into(), limit }).await).await;
    eventually("the region has the limit", async || {
        node.table(TABLE).unwrap().rpo_limit().is_some()
    })
    .await;
}

fn write_region(cluster: &Cluster, region: usize) -> Option<String> {
    cluster.node(region).table(TABLE)?.write_region()?.region.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_table_is_frozen_while_the_target_has_a_complete_replica() {
    let cluster = start(2, 1, &[TABLE]).await;
    assert_eq!(evacuate(&cluster).await.kept_tables.unwrap(), [TABLE]);
    begin_backfill(&cluster, 2).await;
    assert_eq!(evacuate(&cluster).await.kept_tables.unwrap(), [TABLE]);
    assert_eq!(lost_among(&cluster, &[1, 2], finish_backfill(&cluster, 2)).await, 0);
    let repeated = evacuate(&cluster).await;
    assert_eq!((repeated.kept_tables.unwrap().len(), repeated.proof.unwrap().len()), (0, 2));

    // Only a forwarded write can be visible in the target now.
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    let written = succeeds(&cluster, 1, &increment()).await["Attributes"]["n"]["N"].clone();
    assert_eq!(written, balance(&cluster, 2, TABLE, "a").await.unwrap().to_string());
    cluster.node(2).faults.set_network_faults(&[]);

    remove_second_replica(&cluster).await;
    succeeds(&cluster, 1, &increment()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_region_and_an_rpo_limit_outlast_a_period_with_one_replica() {
    let cluster = start(2, 2, &[TABLE]).await;
    set_route(&cluster).await;
    remove_second_replica(&cluster).await;
    let status = cluster.node(1).call(AdminCall::Status).await.unwrap();
    assert_eq!(status["table_findings"][0]["kind"], "SuspendedRpoLimit");
    add_replica(&cluster, TABLE, 2).await;
    assert_eq!(write_region(&cluster, 2).unwrap(), "region-1");
    assert!(cluster.node(2).table(TABLE).unwrap().rpo_limit().is_some());

    remove_second_replica(&cluster).await;
    answered(async || {
        cluster.node(1).call(AdminCall::TableSetRpo { table: TABLE.into(), limit: None }).await
    })
    .await;
    let retained = cluster.node(1).table(TABLE).unwrap().retained;
    assert_eq!(retained, RetainedRoute { rpo_limit: None, has_write_region: true });

    // The write region of a kept table moves with its takeover.
    evacuate(&cluster).await;
    begin_backfill(&cluster, 2).await;
    assert_eq!(lost_among(&cluster, &[1, 2], finish_backfill(&cluster, 2)).await, 0);
    assert_eq!(write_region(&cluster, 2).unwrap(), "region-2");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_served_after_the_target_of_an_evacuation_has_lost_its_replica() {
    let cluster = start(3, 3, &[TABLE]).await;
    evacuate(&cluster).await;
    let remove = async || {
        cluster.node(3).update_replicas(TABLE, vec![ReplicaChange::Delete("region-2".into())]).await
    };
    change(remove, || cluster.node(2).table(TABLE).is_none()).await;
    eventually("the replica is gone", async || cluster.node(2).table(TABLE).is_none()).await;
    succeeds(&cluster, 1, &increment()).await;
    cluster.stop().await;
}
