//! Tables with a write region: their moves, their forwarded requests, and the loss or evacuation of that region.

use super::handover::{held, increment, lost_among};
use crate::cluster_tests::harness::accounts::{
    KEYS, TABLES, add, balance, deposit, send, start, succeeds, transaction,
};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, eventually, pause_replication, region_fault,
};
use crate::cluster_tests::sleep::idle::fall_asleep;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::FaultKind;
use meridian_admin::types::{OperationState, TablesMoved};
use meridian_api::backend::Backend;
use meridian_control::global::operations::{TableMove, Work};
use meridian_control::table_route::WriteRegion;
use meridian_node::admin::operations::cancel_operation;
use meridian_node::admin::operations::list_operations;
use meridian_node::admin::regions::list_conflicts;
use meridian_partition::Generations;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::refused::Refused;
use meridian_replication::executions::Execution;
use meridian_replication::failover::table_move::MoveEnd;
use meridian_replication::operations::take_over;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_wire::{ApiError, Operation};
use serde_json::json;

const TABLE: &str = TABLES[0];

fn name(region: usize) -> String {
    format!("region-{region}")
}

async fn attempt(cluster: &Cluster, to: Option<usize>) -> Result<TablesMoved, AdminError> {
    cluster.node(1).replication.move_tables(vec![TABLE.to_owned()], to.map(name)).await
}

/// Returns once every catalog shows the outcome.
async fn move_to(cluster: &Cluster, to: Option<usize>) {
    answered(async || attempt(cluster, to).await).await;
    eventually("every region knows the write region", async || {
        let mut writers = (1..=cluster.nodes.len()).map(|region| writer(cluster, region));
        writers.all(|it| !it.is_moving && it.region == to.map(name))
    })
    .await;
}

fn writer(cluster: &Cluster, region: usize) -> WriteRegion {
    cluster.node(region).table(TABLE).unwrap().write_region().unwrap().clone()
}

/// Begins a move as a command does, without proving it.
async fn begin(cluster: &Cluster, to: usize) -> Execution {
    let replication = &cluster.node(1).replication;
    let work = Work::Move(TableMove {
        tables: [TABLE.to_owned()].into(),
        to: Some(name(to)),
        is_temporary: false,
    });
    let execution = replication.start_execution();
    let command = replication.begin_command(&execution, &name(to), work);
    eventually("the move begins", async || {
        let _ = replication.node.control.global(&command).await;
        writer(cluster, 1).is_moving
    })
    .await;
    execution
}

async fn await_end(cluster: &Cluster, state: OperationState) {
    answered(async || {
        let listed = list_operations(cluster.node(1)).await.operations;
        let is_meant = listed.iter().any(|it| it.id == "move-tables/region-2" && it.state == state);
        if is_meant { Ok(()) } else { Err(listed) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_lose_no_increment_of_any_region() {
    let cluster = start(3, 3, &[TABLE]).await;
    for region in 1..=3 {
        let delay = region_fault(FaultKind::Delay { delay_ms: 40 }, region as u64);
        cluster.node(region).faults.set_network_faults(&[delay]);
    }
    move_to(&cluster, Some(1)).await;
    let moves = async {
        for to in [2, 3, 1] {
            move_to(&cluster, Some(to)).await;
        }
    };
    assert_eq!(lost_among(&cluster, &[1, 2, 3], moves).await, 0);
    assert_eq!(attempt(&cluster, Some(1)).await.unwrap().took_ms, None);
    assert_eq!(lost_among(&cluster, &[2], move_to(&cluster, None)).await, 0);
    for region in 1..=3 {
        assert_eq!(list_conflicts(cluster.node(region), TABLE).await.unwrap().conflicts, []);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strong_reads_are_forwarded_and_transactions_and_stale_tokens_are_refused() {
    let cluster = start(2, 2, &TABLES).await;
    move_to(&cluster, Some(2)).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    succeeds(&cluster, 1, &increment()).await;
    assert_eq!(balance(&cluster, 1, TABLE, "a").await, Some(100));
    for (is_strong, count) in [(true, 1), (false, 0)] {
        let scan = (Operation::Scan, json!({"TableName": TABLE, "ConsistentRead": is_strong}));
        assert_eq!(succeeds(&cluster, 1, &scan).await["Count"], count);
    }
    cluster.node(2).faults.set_network_faults(&[]);

    let token = Tokens::default().with_table(TABLE, writer(&cluster, 2).epoch);
    let deposit = deposit("first", &KEYS);
    assert_eq!(held(&cluster, 1, &Tokens::default(), &deposit).await, Some(Hold::Table));
    assert_eq!(held(&cluster, 1, &token, &increment()).await, Some(Hold::Table));
    assert_eq!(held(&cluster, 2, &token, &deposit).await, None);
    let both = transaction("both", TABLES.map(|table| json!({"Update": add(table, "a")})));
    eventually("a transaction of two regions is refused", async || {
        matches!(send(&cluster, 1, &both).await, Err(ApiError::Validation(_)))
    })
    .await;
    move_to(&cluster, None).await;
    assert_eq!(held(&cluster, 2, &token, &increment()).await, Some(Hold::Table));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_whose_completion_was_not_confirmed_is_not_reported_as_cancelled() {
    let cluster = start(2, 2, &[TABLE]).await;
    let replication = &cluster.node(1).replication;
    let work =
        TableMove { tables: [TABLE.to_owned()].into(), to: Some(name(2)), is_temporary: false };
    let execution = answered(async || {
        let execution = begin(&cluster, 2).await;
        let end = replication.finish_move(&work, &execution).await;
        if end == MoveEnd::Completed { Ok(execution) } else { Err(end) }
    });
    let execution = execution.await;
    // This attempt fails like one whose proposal was applied but timed out.
    assert_eq!(replication.finish_move(&work, &execution).await, MoveEnd::Completed);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_without_its_executor_is_completed_or_rolled_back() {
    let cluster = start(2, 2, &[TABLE]).await;
    move_to(&cluster, Some(1)).await;
    cluster.node(1).faults.set_network_faults(&[pause_replication(1)]);
    succeeds(&cluster, 1, &increment()).await;
    drop(begin(&cluster, 2).await);
    await_end(&cluster, OperationState::Failed).await;
    assert_eq!(balance(&cluster, 2, TABLE, "a").await, Some(100));

    let running = begin(&cluster, 2).await;
    answered(async || cancel_operation(cluster.node(2), "move-tables/region-2").await).await;
    drop(running);
    assert_eq!(balance(&cluster, 2, TABLE, "a").await, Some(100));

    cluster.node(1).faults.set_network_faults(&[]);
    eventually("a resumed move completes", async || {
        drop(begin(&cluster, 2).await);
        eventually("it ends", async || !writer(&cluster, 1).is_moving).await;
        writer(&cluster, 1).is("region-2")
    })
    .await;
    await_end(&cluster, OperationState::Completed).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_wakes_sleeping_partitions_and_binds_leaders_with_an_older_catalog() {
    let cluster = start(2, 2, &[TABLE]).await;
    fall_asleep(&cluster.nodes).await;
    move_to(&cluster, Some(1)).await;
    let node = cluster.node(1);
    let epoch = writer(&cluster, 1).epoch;
    for id in node.table(TABLE).unwrap().partitions.clone() {
        let generations = node.context.hosting.marks(id).unwrap().generations.clone();
        assert!(generations.revision >= epoch);
        // As if another leader had recorded a later move.
        let later = Generations { revision: generations.revision + 1_000, ..generations };
        answered(async || {
            let hosted = node.context.hosting.wake(id).await.ok_or(Refused::Retry)?;
            hosted.execute_internal(InternalRequest::Generations(later.clone())).await
        })
        .await;
    }
    assert!(matches!(send(&cluster, 1, &increment()).await, Err(ApiError::ServiceUnavailable(_))));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuated_or_lost_region_gives_up_its_tables() {
    let cluster = start(2, 2, &[TABLE]).await;
    move_to(&cluster, Some(1)).await;
    let replication = &cluster.node(2).replication;
    let evacuation = async {
        answered(async || replication.evacuate("region-1", None, false, false).await).await;
        assert!(matches!(attempt(&cluster, Some(1)).await, Err(AdminError::Refused(_))));
        answered(async || replication.fail_back("region-1", false).await).await;
    };
    assert_eq!(lost_among(&cluster, &[1, 2], evacuation).await, 0);
    assert!(writer(&cluster, 1).is("region-2"));

    answered(async || cluster.node(1).regions.region_fail("region-2", None, true).await).await;
    eventually("region 1 takes over", async || writer(&cluster, 1).is("region-1")).await;
    succeeds(&cluster, 1, &increment()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn displaced_tables_are_reported_until_they_return_or_their_write_region_is_confirmed() {
    let cluster = start(2, 2, &[TABLE]).await;
    let node = cluster.node(2);
    let replication = &node.replication;
    let findings = async || node.call(AdminCall::Status).await.unwrap()["table_findings"].clone();
    let fail_back =
        async || answered(async || replication.fail_back("region-1", false).await).await;
    move_to(&cluster, Some(1)).await;

    answered(async || replication.evacuate("region-1", None, false, false).await).await;
    assert!(findings().await[0].is_null(), "the table cannot return yet");
    assert_eq!(fail_back().await.displaced_tables, [TABLE]);
    assert_eq!(findings().await[0]["kind"], "DisplacedWriteRegion");
    assert_eq!(
        answered(async || replication.return_write_regions("region-1").await).await,
        [TABLE]
    );
    eventually("the table has returned", async || writer(&cluster, 2).is("region-1")).await;
    assert!(findings().await[0].is_null());

    answered(async || node.regions.region_fail("region-1", None, true).await).await;
    assert_eq!(fail_back().await.displaced_tables, [TABLE]);
    move_to(&cluster, Some(2)).await;
    eventually("the finding is gone", async || findings().await[0].is_null()).await;
    assert!(answered(async || replication.return_write_regions("region-1").await).await.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_is_cancelled_after_a_change_of_its_executor_until_it_has_completed() {
    let cluster = start(2, 2, &[TABLE]).await;
    let first = &cluster.node(1).replication;
    let second = &cluster.node(2).replication;
    let latest = || first.node.control.global_state().operations().last().unwrap().clone();
    let _deposed = begin(&cluster, 2).await;
    let successor = second.start_execution();
    let listed = latest();
    let resume = take_over(&listed, &successor, None);
    answered(async || first.node.control.global(&resume).await).await.ok();
    answered(async || first.cancel_move(listed.id).await).await;
    let Work::Move(work) = &listed.work else { panic!("{listed:?}") };
    assert_ne!(second.finish_move(work, &successor).await, MoveEnd::Completed);
    await_end(&cluster, OperationState::Cancelled).await;
    succeeds(&cluster, 1, &increment()).await;

    move_to(&cluster, Some(2)).await;
    let late = first.cancel_move(latest().id).await.unwrap_err();
    assert!(late.to_string().contains("point of no return"), "{late}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_global_group_releases_the_tables_of_an_interrupted_move() {
    let mut cluster = start(2, 2, &[TABLE]).await;
    let execution = begin(&cluster, 2).await;
    eventually("region 2 holds the table", async || writer(&cluster, 2).is_moving).await;
    cluster.nodes.remove(0).stop().await;
    drop(execution);
    let region = name(1);
    let override_epoch = None;
    let fail =
        AdminCall::RegionFail { region, override_epoch, without_majority: true, force: false };
    answered(async || cluster.node(1).call(fail.clone()).await).await;
    eventually("the move has ended", async || !writer(&cluster, 1).is_moving).await;
    succeeds(&cluster, 1, &increment()).await;
    cluster.stop().await;
}
