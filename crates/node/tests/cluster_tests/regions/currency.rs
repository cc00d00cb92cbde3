//! Regions that return after their traffic has left, and those that keep serving.

use super::handover::{held, increment};
use crate::cluster_tests::harness::accounts::{TABLES, balance, create, start, succeeds};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, definition, eventually, pause_replication, region_fault,
};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::{Fault, FaultKind, Traffic};
use meridian_api::backend::Backend;
use meridian_control::global::{AutomaticLoss, RegionStatus};
use meridian_control::health::Currency;
use meridian_node::Node;
use meridian_node::admin::health::region_ready;
use meridian_replica::currency::Pause;
use meridian_routing::fencing::{Hold, Tokens};
use meridian_wire::Operation;
use serde_json::json;

pub(crate) fn isolate(region: u64) -> Fault {
    region_fault(FaultKind::Isolate { traffic: Traffic::Both }, region)
}

pub(crate) fn set_faults(cluster: &Cluster, faults: &[Fault]) {
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(faults));
}

fn currency(node: &Node) -> Currency {
    node.context.items.currency.assessment().reported.currency
}

fn has_gap(node: &Node, origin: &str) -> bool {
    node.context.items.currency.assessment().reported.gaps.contains(origin)
}

/// Isolates region 1, and increments the counter in region 2 once both have noticed.
async fn write_while_isolated(cluster: &Cluster) {
    set_faults(cluster, &[isolate(1)]);
    eventually("both regions notice", async || {
        has_gap(cluster.node(1), "region-2") && has_gap(cluster.node(2), "region-1")
    })
    .await;
    eventually("region 2 has kept serving", async || {
        succeeds(cluster, 2, &increment()).await;
        cluster.node(2).context.items.currency.assessment().reported.has_kept_serving
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_region_holds_routed_writes_until_it_has_caught_up() {
    let cluster = start(2, 2, &TABLES[..1]).await;
    let returning = cluster.node(1);
    let survivor = cluster.node(2);
    let create_regional =
        async || returning.create_table("regional", definition(), Vec::new()).await;
    eventually("a regional table serves", async || {
        drop(create_regional().await);
        returning.table("regional").is_some_and(|table| table.serves())
    })
    .await;
    write_while_isolated(&cluster).await;
    let expected = balance(&cluster, 2, TABLES[0], "a").await;

    set_faults(&cluster, &[pause_replication(1)]);
    eventually("it learns that it is behind", async || currency(returning) == Currency::CatchingUp)
        .await;
    let routed = Tokens::default();
    assert_eq!(held(&cluster, 1, &routed, &increment()).await, Some(Hold::Drain));
    assert!(region_ready(returning).is_err_and(|reason| reason.contains("catching up")));
    answered(async || returning.ready()).await;
    let status = answered(async || returning.call(AdminCall::Status).await).await;
    assert_eq!(status["currency"][0]["state"], "catching-up", "{status}");
    assert_eq!(status["currency"][0]["lacks"], json!(["region-2"]));

    let regional = json!({"TableName": "regional", "Item": {"pk": {"S": "k"}}});
    assert_eq!(held(&cluster, 1, &routed, &(Operation::PutItem, regional)).await, None);
    assert_eq!(balance(&cluster, 1, TABLES[0], "a").await, None, "a direct client is served");
    assert_eq!(currency(survivor), Currency::Current);

    set_faults(&cluster, &[]);
    answered(async || region_ready(returning)).await;
    assert_eq!(balance(&cluster, 1, TABLES[0], "a").await, expected);
    cluster.stop().await;
}

/// Region 1 has three nodes and the majority of the global group, and region 2 has one node.
async fn primary_and_standby() -> Cluster {
    let cluster = Cluster::start_with(4, |options| {
        options.options.auto_fail_ms = Some(3_000);
        if options.options.node.0 > 2 {
            options.options.region = "region-1".into();
        }
    })
    .await;
    create(&cluster, 2, &TABLES[..1]).await;
    cluster
}

fn standby_status(cluster: &Cluster) -> (RegionStatus, Option<AutomaticLoss>) {
    let global = cluster.node(1).context.control.global_state();
    let record = &global.regions()["region-2"];
    (record.status.clone(), record.automatic_loss)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_kept_serving_while_it_was_marked_lost_returns_by_itself() {
    let cluster = primary_and_standby().await;
    write_while_isolated(&cluster).await;
    eventually("the primary marks the standby Lost", async || {
        standby_status(&cluster).0 == RegionStatus::Lost
    })
    .await;
    set_faults(&cluster, &[]);
    eventually("the standby is Active again", async || {
        succeeds(&cluster, 2, &increment()).await;
        standby_status(&cluster) == (RegionStatus::Active, None)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn background_writers_wait_until_an_operator_confirms_the_decision_of_one_region() {
    let cluster = primary_and_standby().await;
    let primary = cluster.node(1);
    let table = primary.table(TABLES[0]).unwrap().id;
    answered(async || primary.context.confirm_current(table).await).await;
    set_faults(&cluster, &[isolate(1)]);
    eventually("the primary marks the standby Lost", async || {
        standby_status(&cluster) == (RegionStatus::Lost, Some(AutomaticLoss::OneRegion))
    })
    .await;
    eventually("the writers are paused", async || {
        primary.context.items.currency.check_background_writes(table)
            == Err(Pause::CutOff("region-2".to_owned()))
    })
    .await;
    fail_region_2(primary).await;
    answered(async || primary.context.confirm_current(table).await).await;
    cluster.stop().await;
}

async fn fail_region_2(node: &Node) {
    let fail = AdminCall::RegionFail {
        region: "region-2".to_owned(),
        override_epoch: None,
        force: false,
        without_majority: false,
    };
    answered(async || node.call(fail.clone()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn background_writers_pause_while_a_majority_could_reactivate_a_lost_region() {
    let cluster = start(3, 2, &TABLES[..1]).await;
    let survivor = cluster.node(1);
    let table = survivor.table(TABLES[0]).unwrap().id;
    set_faults(&cluster, &[isolate(2)]);
    eventually("the survivor notices", async || has_gap(survivor, "region-2")).await;
    fail_region_2(survivor).await;
    answered(async || survivor.context.confirm_current(table).await).await;
    set_faults(&cluster, &[isolate(1)]);
    eventually("the writers are paused", async || {
        survivor.context.items.currency.check_background_writes(table)
            == Err(Pause::CutOff("region-2".to_owned()))
    })
    .await;
    cluster.stop().await;
}
