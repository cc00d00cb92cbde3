//! Conversions and reversals that meet an obstacle or are cancelled, and timeouts that are revised.

use super::conversion::undo;
use super::{await_joined, await_voters, region, start, three_replicas};
use crate::cluster_tests::cancellation::{GLOBAL, change_leader};
use crate::cluster_tests::harness::testing::{
    answered, change, definition, eventually, make_table, put, region_fault, strong_get,
    suspend_planner,
};
use meridian_admin::backend::AdminError;
use meridian_admin::fault::FaultKind;
use meridian_api::backend::{Backend, ChangeError};
use meridian_control::global::{Command, StrongChange};
use meridian_control::region::{self as catalog, Refusal, Setting, StrongCommand, TableSettings};
use meridian_control::regional_settings::RegionalSettings;
use meridian_control::strong::Phase;
use meridian_control::table::ReplicaStatus;
use meridian_node::Node;
use meridian_node::admin::operations::{cancel_operation, list_operations};
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_replication::global_tables::round_trips::RoundTrips;
use meridian_replication::global_tables::strong::OtherRegions;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn begin_conversion(home: &Node) {
    let ask = async || home.make_strong("t", vec![region(2), region(3)], None).await;
    change(ask, || home.table("t").unwrap().strong().is_some()).await;
}

fn status_in(node: &Node, number: u64) -> Option<ReplicaStatus> {
    node.context.control.global_state().tables().get("t")?.status_in(&region(number))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_reserves_its_name_and_continues_after_a_conflict() {
    let cluster =
        start(&[1, 2, 3], |it| it.options.operation_deadline = Duration::from_secs(1)).await;
    let home = cluster.node(1);
    let third = cluster.node(3);
    third.context.tasks.set_suspended("global tables", true);
    begin_conversion(home).await;
    eventually("region 3 knows it", async || status_in(third, 3).is_some()).await;
    let created = third.create_table("t", definition(), Vec::new()).await;
    assert!(matches!(created, Err(ChangeError::Region(Refusal::TableExists { .. }))));

    // As if that table had been created before the region knew of the conversion.
    let table = home.table("t").unwrap();
    let since_ms = table.strong().unwrap().since_ms;
    let failed = StrongChange::Failed { region: region(3) };
    let fail = Command::Strong { name: "t".to_owned(), table: table.id, since_ms, change: failed };
    answered(async || third.context.change_globally(&fail).await).await;
    make_table(third).await;
    eventually("the operation is stalled, and names the conflict", async || {
        let mut listed = list_operations(home).await.operations;
        listed.retain(|it| it.stalled_ms.is_some());
        listed.iter().any(|it| it.cancellable && it.progress.contains("region-3 has another table"))
    })
    .await;
    third.context.tasks.set_suspended("global tables", false);
    let other = third.table("t").unwrap().id;
    let is_gone = || third.table("t").is_none_or(|it| it.id != other);
    change(async || third.delete_table("t").await, is_gone).await;
    await_joined(&cluster.nodes).await;
    put(home, "k", "v").await;
    assert_eq!(strong_get(third, "t", "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_changed_after_it_was_read_gets_no_global_record() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let outdated = [home.table("t").unwrap()];
    let ttl = TableSettings { ttl: Setting::Set("expires".to_owned()), ..TableSettings::default() };
    let has_ttl = || home.table("t").unwrap().definition.ttl.is_some();
    change(async || home.update_table("t", ttl.clone()).await, has_ttl).await;
    let is_refused = |result: Result<(), ChangeError>| {
        matches!(result.unwrap_err(), ChangeError::Region(Refusal::InUse { .. }))
    };
    eventually("the conversion is refused", async || {
        let others = OtherRegions { replicas: vec![region(2), region(3)], witness: None };
        is_refused(home.replication.make_strong(&outdated, others, Default::default()).await)
    })
    .await;
    let second = region(2);
    eventually("the first replica is refused", async || {
        let settings = RegionalSettings::default();
        is_refused(
            home.replication.add_replica_with_settings(&outdated[0], &second, settings).await,
        )
    })
    .await;
    assert!(has_ttl() && !home.table("t").unwrap().is_shared());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeouts_grow_with_the_round_trip() {
    let cluster = three_replicas().await;
    let node = cluster.node(2);
    cluster.put(1, "k", "before").await;
    let recorded_ms = || node.table("t").unwrap().strong().unwrap().round_trip_ms;
    let before_ms = recorded_ms();
    let delay = [region_fault(FaultKind::Delay { delay_ms: 2 * before_ms + 160 }, 3)];
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&delay));
    let mut task = RoundTrips::new(Arc::clone(&node.replication));
    eventually("it is recorded", async || task.tick(0).await.is_ok() && recorded_ms() > before_ms)
        .await;
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&[]));
    eventually("every replica has reopened", async || {
        let hosted = cluster.nodes.iter().flat_map(|node| node.context.hosting.partitions());
        let timed = hosted.filter_map(|it| Some(it.strong.as_ref()?.round_trip.as_millis()));
        timed.filter(|ms| *ms > u128::from(before_ms)).count() == 6
    })
    .await;
    assert_eq!(strong_get(cluster.node(3), "t", "k").await.as_deref(), Some("before"));
    cluster.put(3, "k", "after").await;
    cluster.stop().await;
}

async fn cancel(node: &Node) -> Result<(), String> {
    let id = format!("convert/{}/t", node.context.options.region);
    answered(async || match cancel_operation(node, &id).await {
        Err(AdminError::Unavailable(reason)) => Err(reason),
        done => Ok(done.map(drop).map_err(|error| error.to_string())),
    })
    .await
}

fn phase(node: &Node) -> Option<Phase> {
    Some(node.table("t")?.strong()?.phase.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_is_cancelled_before_and_while_the_regions_join() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let second = cluster.node(2);
    let third = cluster.node(3);
    put(home, "k", "kept").await;
    for is_joining in [false, true] {
        third.context.tasks.set_suspended("global tables", true);
        begin_conversion(home).await;
        if is_joining {
            eventually("region 2 has replicas", async || {
                second.context.hosting.partitions().len() == 2
            })
            .await;
        }
        change_leader(&cluster.nodes, GLOBAL).await;
        // The node that receives the command takes no further part.
        cancel(if is_joining { second } else { home }).await.unwrap();
        change_leader(&cluster.nodes, GLOBAL).await;
        third.context.tasks.set_suspended("global tables", false);
        eventually("only the home region has anything left", async || {
            home.table("t").unwrap().global.is_none()
                && [second, third]
                    .iter()
                    .all(|node| node.context.hosting.partition_ids_of(|_| true).is_empty())
        })
        .await;
        assert_eq!(strong_get(home, "t", "k").await.as_deref(), Some("kept"));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reversal_that_waits_for_the_former_leader_of_its_keeper_is_cancelled() {
    let _permit = super::admit_large_cluster().await;
    let mut cluster = start(&[1, 1, 1, 2, 2, 3], |_| ()).await;
    begin_conversion(cluster.node(1)).await;
    await_joined(&cluster.nodes).await;
    let leads = |node: &Arc<Node>| node.context.region_term().is_some();
    let leader = answered(async || cluster.nodes[..3].iter().position(leads).ok_or(())).await;
    cluster.nodes.remove(leader).stop().await;
    let keeper = cluster.node(1);
    let other = cluster.node(3);
    undo(keeper).await;
    eventually("region 2 is leaving", async || phase(other) != Some(Phase::Shared)).await;
    assert!(cancel(other).await.unwrap_err().contains("convert/region-1/t"));
    cancel(cluster.node(2)).await.unwrap();
    await_joined(&cluster.nodes).await;
    put(other, "k", "v").await;
    assert_eq!(strong_get(keeper, "t", "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_that_have_shrunk_end_the_cancellation_of_a_reversal_or_grow_again() {
    let cluster = three_replicas().await;
    let keeper = cluster.node(2);
    cluster.put(1, "k", "kept").await;
    keeper.context.tasks.set_suspended("global tables", true);
    undo(keeper).await;
    await_voters(&cluster.nodes, [0, 1, 0]).await;
    assert!(cancel(keeper).await.unwrap_err().contains("point of no return"));

    // As if they had shrunk during the command, whose node then failed.
    let table = keeper.table("t").unwrap();
    let since_ms = table.strong().unwrap().since_ms;
    let resume =
        catalog::Command::Strong(StrongCommand::Resume { table: table.id, since_ms, round: 0 });
    let propose = async || {
        keeper
            .context
            .change(&resume.clone().derived_from(&keeper.context.control.global_state()))
            .await
    };
    change(propose, || phase(keeper) == Some(Phase::Shared)).await;
    suspend_planner(cluster.node(1), true);
    keeper.context.tasks.set_suspended("global tables", false);
    eventually("the keeper has joined", async || {
        status_in(keeper, 1) != Some(ReplicaStatus::Deleting)
            && status_in(keeper, 2) == Some(ReplicaStatus::Active)
    })
    .await;
    // The catalog of region 1 still lists the voters that the groups have dropped.
    meridian_runtime::sleep(Duration::from_millis(300)).await;
    assert_eq!(status_in(keeper, 1), Some(ReplicaStatus::Creating));
    suspend_planner(cluster.node(1), false);
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    await_joined(&cluster.nodes).await;
    assert_eq!(strong_get(cluster.node(3), "t", "k").await.as_deref(), Some("kept"));
    cluster.stop().await;
}
