//! Conversions and reversals that meet an obstacle or are cancelled, and timeouts that are revised.

use super::{await_joined, region, start, three_replicas};
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, make_table, put, region_fault, strong_get,
};
use meridian_admin::fault::FaultKind;
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::global::{Command, StrongChange};
use meridian_control::region::Refusal;
use meridian_control::table::ReplicaStatus;
use meridian_node::Node;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replication::global_tables::round_trips::RoundTrips;
use std::sync::Arc;

async fn begin_conversion(home: &Node) {
    let ask = async || home.make_strong("t", vec![region(2), region(3)], None).await;
    change(ask, || home.table("t").unwrap().strong().is_some()).await;
}

fn status_in(node: &Node, number: u64) -> Option<ReplicaStatus> {
    node.control.global_state().tables().get("t")?.status_in(&region(number))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_reserves_its_name_and_continues_after_a_conflict() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let (home, third) = (cluster.node(1), cluster.node(3));
    third.tasks.set_suspended("global tables", true);
    begin_conversion(home).await;
    eventually("region 3 knows it", async || status_in(third, 3).is_some()).await;
    let created = third.create_table("t", definition(), Vec::new()).await;
    assert!(matches!(created, Err(ChangeError::Region(Refusal::TableExists { .. }))));

    // As if that table had been created before the region knew of the conversion.
    let table = home.table("t").unwrap();
    let (since_ms, failed) =
        (table.strong().unwrap().since_ms, StrongChange::Failed { region: region(3) });
    let fail = Command::Strong { name: "t".to_owned(), table: table.id, since_ms, change: failed };
    answered(async || third.change_globally(&fail).await).await;
    make_table(third).await;
    third.tasks.set_suspended("global tables", false);
    let other = third.table("t").unwrap().id;
    let is_gone = || third.table("t").is_none_or(|it| it.id != other);
    change(async || third.delete_table("t").await, is_gone).await;
    await_joined(&cluster.nodes).await;
    put(home, "k", "v").await;
    assert_eq!(strong_get(third, "t", "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeouts_grow_with_the_round_trip() {
    let cluster = three_replicas().await;
    let node = cluster.node(2);
    cluster.put(1, "k", "before").await;
    let recorded_ms = || node.table("t").unwrap().strong().unwrap().round_trip_ms;
    let before_ms = recorded_ms();
    let delay = [region_fault(FaultKind::Delay { delay_ms: 2 * before_ms + 60 }, 3)];
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&delay));
    let mut task = RoundTrips::new(Arc::clone(&node.replication));
    eventually("it is recorded", async || task.tick(0).await.is_ok() && recorded_ms() > before_ms)
        .await;
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&[]));
    eventually("every replica has reopened", async || {
        let hosted = cluster.nodes.iter().flat_map(|node| node.hosting.partitions());
        let timed = hosted.filter_map(|it| Some(it.strong.as_ref()?.round_trip.as_millis()));
        timed.filter(|ms| *ms > u128::from(before_ms)).count() == 6
    })
    .await;
    assert_eq!(strong_get(cluster.node(3), "t", "k").await.as_deref(), Some("before"));
    cluster.put(3, "k", "after").await;
    cluster.stop().await;
}
