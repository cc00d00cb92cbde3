//! Planned moves of the traffic of region 2, which lacks a table of regions 1 and 3. Its routers use region 1 for that table.

use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication,
};
use meridian_control::global::RegionStatus;

const LACKING: &str = "region-2";

async fn start() -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(3).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_waits_for_the_home_of_a_table_that_its_target_lacks() {
    let cluster = start().await;
    let replication = &cluster.node(1).replication;
    cluster.node(3).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(3, "k", "only in 3").await;
    let hand_over = async || replication.hand_over_to_preferred(LACKING, 0).await;
    eventually("it is refused", async || {
        hand_over().await.unwrap_err().to_string().contains("of the writes of region-3")
    })
    .await;
    cluster.node(3).faults.set_network_faults(&[]);
    answered(hand_over).await;
    assert_eq!(cluster.get(1, "k").await.as_deref(), Some("only in 3"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_moves_a_table_between_other_regions_only_by_force() {
    let cluster = start().await;
    let replication = &cluster.node(1).replication;
    let evacuate = async |target: &str, force: bool| {
        replication.evacuate(LACKING, Some(target.to_owned()), false, force).await
    };
    let names_table = |text: &str| text.contains("may be lost: t");
    eventually("it is refused", async || {
        names_table(&evacuate("region-3", false).await.unwrap_err().to_string())
    })
    .await;
    assert!(cluster.node(1).context.control.global_state().regions()[LACKING].status.is_active());
    for (target, force) in [("region-1", false), ("region-3", true)] {
        let evacuation = answered(async || evacuate(target, force).await).await;
        let is_reported = evacuation.loss_warnings().iter().any(|it| names_table(it.as_str()));
        assert_eq!(is_reported, force, "{evacuation:?}");
        answered(async || replication.fail_back(LACKING, false).await).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_is_refused_if_it_changes_the_home_of_the_routers_of_its_target() {
    let cluster = start().await;
    let replication = &cluster.node(1).replication;
    eventually("it is refused", async || {
        let result = replication.evacuate("region-3", Some(LACKING.to_owned()), true, false).await;
        result.unwrap_err().to_string().contains("may be lost: t")
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_waits_for_the_writes_of_a_region_that_has_kept_a_table() {
    let cluster = start().await;
    let node = cluster.node(1);
    let replication = &node.replication;
    answered(async || replication.evacuate("region-3", Some(LACKING.to_owned()), true, true).await)
        .await;
    cluster.node(3).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(3, "k", "only in 3").await;
    let keeper = || node.context.control.global_state().regions()["region-3"].clone();
    let hand_over = async || replication.hand_over_to_preferred("region-1", 0).await;
    let is_refused =
        async || hand_over().await.unwrap_err().to_string().contains("of the writes of region-3");
    eventually("it is refused", &is_refused).await;

    // The routers use the region until its failback is complete.
    let recover = async || {
        replication.set_region_status("region-3", RegionStatus::Recovering, keeper().epoch).await
    };
    change(recover, || keeper().status == RegionStatus::Recovering).await;
    eventually("it is still refused", &is_refused).await;

    cluster.node(3).faults.set_network_faults(&[]);
    answered(hand_over).await;
    assert_eq!(cluster.get(1, "k").await.as_deref(), Some("only in 3"));
    answered(async || replication.fail_back("region-3", false).await).await;
    cluster.stop().await;
}
