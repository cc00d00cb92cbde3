//! The failure of the last serving region. Region 1 is Evacuated, region 2 serves, and region 3 has no tables.

use super::drills::begin_evacuation_drill;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication,
};
use meridian_admin::backend::AdminError;
use meridian_api::backend::Backend;
use meridian_control::global::{AutomaticLoss, RegionRecord, RegionStatus, STANDBY_LAG_MS_MAX};
use std::time::Duration;

const STANDBY: &str = "region-1";
const SERVING: &str = "region-2";
const SILENT_MS_MIN: u64 = 3_000;

async fn start(auto_fail_ms: Option<u64>) -> Cluster {
    let cluster =
        Cluster::start_with(3, |options| options.options.auto_fail_ms = auto_fail_ms).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster
}

async fn evacuate(cluster: &Cluster) {
    answered(async || cluster.node(1).replication.evacuate(STANDBY, None, false, false).await)
        .await;
    cluster.put(2, "k", "before").await;
    cluster.shows(1, "k", "before").await;
    // One item proves nothing about the other partitions, which announce their progress by themselves.
    let node = cluster.node(1);
    eventually("the standby is current", async || {
        let global = node.context.control.global_state();
        let standby = node.replication.find_standby(&global, SERVING, node.now_ms()).await;
        standby.is_some_and(|standby| standby.is_current)
    })
    .await;
}

fn record(cluster: &Cluster, region: &str) -> RegionRecord {
    cluster.node(1).context.control.global_state().regions()[region].clone()
}

async fn stop_serving_region(cluster: &Cluster) {
    cluster.node(2).stop().await;
    eventually("it is silent", async || !cluster.node(1).context.is_region_alive(SERVING)).await;
}

async fn assert_reactivated(cluster: &Cluster) {
    eventually("it is Lost", async || record(cluster, SERVING).status == RegionStatus::Lost).await;
    assert_eq!(record(cluster, STANDBY).status, RegionStatus::Active);
    cluster.put(1, "k", "after").await;
    cluster.shows(1, "k", "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_auto_policy_reactivates_a_current_standby() {
    let cluster = start(Some(SILENT_MS_MIN)).await;
    evacuate(&cluster).await;
    stop_serving_region(&cluster).await;
    assert_reactivated(&cluster).await;
    assert_eq!(record(&cluster, SERVING).automatic_loss, Some(AutomaticLoss::SeveralRegions));
    answered(async || cluster.node(1).regions.region_fail(SERVING, None, false).await).await;
    eventually("the loss is confirmed", async || {
        record(&cluster, SERVING).automatic_loss.is_none()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standby_of_a_drill_is_reactivated_under_the_manual_policy() {
    let cluster = start(None).await;
    begin_evacuation_drill(cluster.node(1)).await;
    evacuate(&cluster).await;
    stop_serving_region(&cluster).await;
    assert_reactivated(&cluster).await;
    eventually("the reports are withdrawn", async || {
        cluster.node(1).context.control.global_state().silences().is_empty()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_reactivates_a_current_standby() {
    let cluster = start(None).await;
    evacuate(&cluster).await;
    stop_serving_region(&cluster).await;
    answered(async || cluster.node(1).regions.region_fail(SERVING, None, false).await).await;
    assert_reactivated(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_fell_behind_is_reactivated_only_by_force() {
    let cluster = start(Some(SILENT_MS_MIN)).await;
    let node = cluster.node(1);
    evacuate(&cluster).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    cluster.put(2, "k", "missed").await;
    tokio::time::sleep(Duration::from_millis(STANDBY_LAG_MS_MAX + 3_000)).await;
    stop_serving_region(&cluster).await;
    eventually("both regions report it", async || {
        node.context.control.global_state().silences().get(SERVING).is_some_and(|by| by.len() == 2)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(record(&cluster, SERVING).status, RegionStatus::Active);

    let refusal = node.regions.region_fail(SERVING, None, false).await;
    let Err(AdminError::Refused(text)) = refusal else { panic!("{refusal:?}") };
    assert!(
        text.contains("is not current: region-1 may lack") && text.contains("--force"),
        "{text}"
    );
    answered(async || node.regions.region_fail(SERVING, None, true).await).await;
    assert_reactivated(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_missed_the_writes_of_a_later_evacuation_is_not_current() {
    let cluster = start(None).await;
    let node = cluster.node(1);
    cluster.add_replica(3).await;
    let evacuate = async |region: &str| {
        node.replication.evacuate(region, Some(SERVING.to_owned()), false, false).await
    };
    answered(async || evacuate(STANDBY).await).await;
    cluster.node(3).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(3, "k", "missed").await;
    tokio::time::sleep(Duration::from_millis(STANDBY_LAG_MS_MAX + 3_000)).await;
    answered(async || evacuate("region-3").await).await;
    cluster.node(3).stop().await;
    eventually("the standby is not current", async || {
        let global = node.context.control.global_state();
        let standby = node.replication.find_standby(&global, SERVING, node.now_ms()).await;
        let missing = standby.filter(|it| !it.is_current).and_then(|it| it.missing_writes(SERVING));
        missing.is_some_and(|it| it.contains("the evacuated region region-3"))
    })
    .await;
    cluster.stop().await;
}

/// Marks the serving region Lost without a reactivation, as happens when region 3 has another of its tables.
async fn lose_serving_region(cluster: &Cluster) {
    let replication = &cluster.node(1).replication;
    let mark = async || {
        let epoch = record(cluster, SERVING).epoch;
        replication.set_region_status(SERVING, RegionStatus::Lost, epoch).await
    };
    let is_lost = || record(cluster, SERVING).status == RegionStatus::Lost;
    change(mark, is_lost).await;
    eventually("it is Lost", async || is_lost()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_serves_an_outdated_table_only_by_force() {
    let cluster = start(None).await;
    let replication = &cluster.node(1).replication;
    evacuate(&cluster).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(2)]);
    cluster.put(2, "k", "missed").await;
    tokio::time::sleep(Duration::from_millis(STANDBY_LAG_MS_MAX + 3_000)).await;
    stop_serving_region(&cluster).await;
    lose_serving_region(&cluster).await;

    let missing = "region-1 may lack the writes to table t that region-2 accepted";
    eventually("it is refused", async || {
        replication.fail_back(STANDBY, false).await.unwrap_err().to_string().contains(missing)
    })
    .await;
    assert_eq!(record(&cluster, STANDBY).status, RegionStatus::Evacuated);
    let warnings = answered(async || replication.fail_back(STANDBY, true).await).await.warnings;
    assert!(warnings.iter().any(|it| it.contains(missing)), "{warnings:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_serves_a_current_table_of_a_lost_region() {
    let cluster = start(None).await;
    evacuate(&cluster).await;
    stop_serving_region(&cluster).await;
    lose_serving_region(&cluster).await;
    answered(async || cluster.node(1).replication.fail_back(STANDBY, false).await).await;
    assert_reactivated(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_waits_for_a_table_that_only_a_lost_region_has_written() {
    let cluster = start(None).await;
    evacuate(&cluster).await;
    cluster.node(2).faults.set_network_faults(&[pause_replication(1)]);
    cluster.put(2, "k", "missed").await;
    lose_serving_region(&cluster).await;
    let fail_back = async || cluster.node(1).replication.fail_back(STANDBY, false).await;
    eventually("it is refused", async || {
        fail_back().await.unwrap_err().to_string().contains("has not caught up with region-2")
    })
    .await;
    cluster.node(2).faults.set_network_faults(&[]);
    answered(fail_back).await;
    assert_eq!(cluster.get(1, "k").await.as_deref(), Some("missed"));
    cluster.stop().await;
}
