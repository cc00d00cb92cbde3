//! Conversions and reversals that meet an obstacle or are cancelled, and timeouts that are revised.

use super::{await_joined, region, start};
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, make_table, put, strong_get,
};
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::global::{Command, StrongChange};
use meridian_control::region::Refusal;
use meridian_control::table::ReplicaStatus;
use meridian_node::Node;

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
