//! Requests to split a whole table, which the cluster executes without their command.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{Cluster, answered, definition, eventually};
use futures_util::FutureExt;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::{OperationState, TableSplit, TableSplitRequest};
use meridian_api::backend::Backend;
use meridian_node::Node;
use meridian_node::admin::operations::cancel_operation;
use meridian_node::admin::operations::list_operations;
use meridian_node::admin::partitions::table_split;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::sync::Arc;

async fn send(node: &Node, number: Option<u64>, acknowledge: bool) -> TableSplit {
    let request = TableSplitRequest { table: "t".to_owned(), number, acknowledge, table_id: None };
    answered(async || table_split(node, &request).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_split_outlives_its_executor_and_is_reported_once() {
    let mut region = Region::start(EngineKind::Memory).await;
    let leader = region.region_leader().await;
    let parents = send(region.node(leader), None, false).await;
    let parents = parents.pending.len() + parents.splits.len();
    region.stop_node(leader).await;
    let node = region.node(leader % 3 + 1);
    eventually("it has ended", async || {
        send(node, Some(1), false).await.state != OperationState::Running
    })
    .await;
    let again = send(node, None, false).await;
    assert_eq!(
        (again.number, again.state, again.splits.len()),
        (1, OperationState::Completed, parents)
    );
    assert_eq!(node.table("t").unwrap().partitions.len(), 2 * parents);
    send(node, Some(1), true).await;
    assert_eq!(send(node, None, false).await.number, 2);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_split_is_listed_and_can_be_cancelled() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    suspend_planner(node, true);
    send(node, None, false).await;
    let listed = list_operations(node).await.operations.remove(0);
    assert_eq!((listed.id.as_str(), listed.cancellable), ("split-table/region-1/t", true));
    answered(async || cancel_operation(node, &listed.id).await).await;
    suspend_planner(node, false);
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let split = send(node, Some(1), false).await;
    assert_eq!((split.state, split.splits), (OperationState::Cancelled, Vec::new()));
    cluster.stop().await;
}

#[tokio::test]
async fn a_cancellation_that_arrives_after_the_end_of_a_table_split_is_refused() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = Arc::clone(cluster.node(1));
    suspend_planner(&node, true);
    send(&node, None, false).await;
    rt::set_interceptor(Box::new(move |point| {
        let rt::Point::Proposal(command) = point else { return None };
        let node = Arc::clone(&node);
        let complete = async move {
            suspend_planner(&node, false);
            while node.table("t").unwrap().requested_split.as_ref().unwrap().is_running() {
                rt::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        String::from_utf8_lossy(command).contains("Cancelled").then(|| complete.boxed())
    }));
    let refusal = cancel_operation(cluster.node(1), "split-table/region-1/t").await.unwrap_err();
    assert!(refusal.to_string().contains("has just ended"), "{refusal}");
    rt::set_interceptor(Box::new(|_| None));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_fails_a_table_split_and_prevents_the_next() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(1);
    suspend_planner(node, true);
    send(node, None, false).await;
    answered(async || node.replication.evacuate("region-1", None, false, false).await).await;
    suspend_planner(node, false);
    let failure =
        answered(async || send(node, Some(1), false).await.failure.ok_or("no failure")).await;
    assert!(failure.contains("the region is not Active"), "{failure}");
    let request = TableSplitRequest { table: "t".to_owned(), ..Default::default() };
    assert!(table_split(node, &request).await.is_err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_split_is_followed_through_a_swap() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    node.create_table("u", definition(), Vec::new()).await.unwrap();
    eventually("the table serves", async || node.table("u").is_some_and(|it| it.serves())).await;
    suspend_planner(node, true);
    let started = send(node, None, false).await;
    let swap = || AdminCall::TableSwap { first: "t".to_owned(), second: "u".to_owned() };
    answered(async || node.call(swap()).await).await;
    let table = "t".to_owned();
    let table_id = started.table_id.clone();
    let poll = TableSplitRequest { table, table_id, number: Some(1), acknowledge: false };
    suspend_planner(node, false);
    eventually("it has completed", async || {
        table_split(node, &poll).await.is_ok_and(|it| it.state == OperationState::Completed)
    })
    .await;
    let partitions = |name| node.table(name).unwrap().partitions.len();
    assert_eq!(partitions("u"), 2 * partitions("t"));
    // The unacknowledged outcome stays with the table, under its new name.
    let repetition = TableSplitRequest { table: "u".to_owned(), ..TableSplitRequest::default() };
    let repeated = answered(async || table_split(node, &repetition).await).await;
    assert_eq!(repeated.table_id, started.table_id);
    assert_eq!(repeated.number, 1);
    assert_eq!(repeated.state, OperationState::Completed);
    cluster.stop().await;
}
