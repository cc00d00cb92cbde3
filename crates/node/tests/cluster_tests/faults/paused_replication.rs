//! The fault `pause-replication`.

use crate::cluster_tests::harness::testing::{
    Cluster, eventually, pause_replication, region_fault,
};
use crate::cluster_tests::list;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::FaultKind;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_node::admin::regions::lags;

async fn lag_ms(cluster: &Cluster, region: usize) -> Option<u64> {
    list(&lags(cluster.node(region)).await.to_json(), "lag").first()?["lag_ms"].as_u64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_side_alone_stops_both_directions_and_nothing_is_lost() {
    let cluster = Cluster::global_table(2).await;
    for enforcing in [1, 2] {
        // The lag is unknown until a closed timestamp has arrived, and none arrives during a pause.
        eventually("the lag is known", async || {
            lag_ms(&cluster, 1).await.is_some() && lag_ms(&cluster, 2).await.is_some()
        })
        .await;
        let key = |region| format!("{enforcing}-{region}");
        cluster.node(enforcing).faults.set_network_faults(&[pause_replication(2)]);
        for region in [1, 2] {
            cluster.put(region, &key(region), "held").await;
        }
        let written = meridian_runtime::now();
        eventually("the lag grows", async || {
            written.elapsed().as_millis() > 700
                && lag_ms(&cluster, 1).await.min(lag_ms(&cluster, 2).await) > Some(700)
        })
        .await;
        assert_eq!((cluster.get(1, &key(2)).await, cluster.get(2, &key(1)).await), (None, None));
        eventually("it is not silence", async || cluster.node(1).region_answers("region-2")).await;

        let other_table = FaultKind::PauseReplication { tables: vec!["other".into()] };
        cluster.node(enforcing).faults.set_network_faults(&[region_fault(other_table, 2)]);
        cluster.shows(1, &key(2), "held").await;
        cluster.shows(2, &key(1), "held").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_that_would_wait_for_a_pause_are_refused() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(1);
    let tables = FaultKind::PauseReplication { tables: vec!["t".into()] };
    node.faults.set_network_faults(&[region_fault(tables, 2)]);
    let is_refused = |error: String| error.contains("f1") && error.contains("admin fault stop");
    for region in ["region-1", "region-2"] {
        let error = node.replication.evacuate(region, None, false).await.unwrap_err();
        assert!(is_refused(error.to_string()), "{error}");
        let error = node
            .call(AdminCall::RegionRestore { region: region.into(), force: false })
            .await
            .unwrap_err();
        assert!(is_refused(error.to_string()), "{error}");
    }
    let removal = vec![ReplicaChange::Delete("region-2".into())];
    let error = node.update_replicas("t", removal).await.unwrap_err();
    assert!(is_refused(error.to_string()), "{error}");
    let error = node.delete_table("t").await.map(drop).unwrap_err();
    assert!(is_refused(error.to_string()), "{error}");
    assert!(node.control.global_state().regions().values().all(|it| it.status.is_active()));
    cluster.stop().await;
}
