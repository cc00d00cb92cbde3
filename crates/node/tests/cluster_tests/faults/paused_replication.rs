//! The fault `pause-replication`.

use crate::cluster_tests::harness::testing::{
    Cluster, change, eventually, pause_replication, put, region_fault, within,
};
use crate::cluster_tests::list;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::FaultKind;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_node::admin::regions::lags;
use meridian_replication::progress::{ALL_TABLES, LastAnnouncement};
use std::time::Duration;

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
        eventually("it is not silence", async || {
            cluster.node(1).context.is_region_alive("region-2")
        })
        .await;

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
        let error = node.replication.evacuate(region, None, false, false).await.unwrap_err();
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
    assert!(node.context.control.global_state().regions().values().all(|it| it.status.is_active()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_receiver_without_a_replica_does_not_overstate_the_lag() {
    let cluster = Cluster::start_with(6, |options| {
        options.options.region = format!("region-{}", options.options.node.0.min(2));
        options.options.partitions = 1;
    });
    let cluster = cluster.await;
    let origin = cluster.node(1);
    let targets = &cluster.nodes[1..];
    cluster.make_table().await;
    let add =
        async || origin.update_replicas("t", vec![ReplicaChange::Create("region-2".into())]).await;
    change(add, || targets[0].table("t").is_some()).await;
    let heard_by = |node: &meridian_node::Node| {
        let all = node.replication.regions.replication_progress.last_announcements(&ALL_TABLES);
        all.into_iter().find(|it| it.received.closed.0 > 0)
    };
    let mut heard = None;
    eventually("the replica receives changes", async || {
        put(origin, "k", "v").await;
        heard = targets.iter().find_map(|node| heard_by(node));
        heard.is_some() && targets.iter().all(|node| node.table("t").is_some_and(|it| it.serves()))
    })
    .await;

    let heard = LastAnnouncement { silent: Duration::from_secs(3), ..heard.unwrap() };
    let mut others = targets.iter().filter(|node| heard_by(node).is_none());
    let former = others.find(|node| node.replication.overlapping_marks(&heard).is_empty()).unwrap();
    former.replication.regions.replication_progress.keep_announcement(heard, former.now_ms());
    within(Duration::from_secs(45), "it learns that another node receives", async || {
        // The partition stays awake.
        put(origin, "k", "v").await;
        heard_by(former).is_none_or(|it| it.silent < Duration::from_secs(2))
    })
    .await;
    cluster.stop().await;
}
