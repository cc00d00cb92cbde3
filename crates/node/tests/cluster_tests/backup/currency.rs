//! Which writes of other regions a backup or a restore of a global table holds, and the history of a replica that
//! is added again.

use super::archive::{latest_ms, source_at};
use super::backups::{begin_backup, is_available, restore};
use super::catalogue::{from, restored};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, pause_replication, region_fault,
    set_recovery, strong_get,
};
use crate::cluster_tests::tables::expiry::start_with_outdated_record;
use meridian_admin::backend::{AdminBackend, AdminCall, RestoreKind};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_archive::LAG_MS_MAX;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::region::{RestoreSource, ScheduledRun};
use meridian_node::Node;
use serde_json::{Value, json};
use std::sync::Arc;

async fn start() -> Cluster {
    let store = Arc::new(object_store::memory::InMemory::new());
    let archive = ArchiveOptions::new(store, meridian_archive::MasterKey::new([7; 32]));
    let cluster = Cluster::start_with(2, |options| options.archive = Some(archive.clone())).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_waits_for_earlier_writes_or_states_that_it_may_lack_them() {
    let cluster = start().await;
    let node = cluster.node(2);
    let back_up = async |name: &str| {
        let before_ms = node.now_ms();
        cluster.put(1, "k", name).await;
        let after_ms = node.now_ms();
        let id = begin_backup(node, name).await;
        eventually("it is available", async || is_available(node, id).await).await;
        restore(node, name, id).await;
        let complete_ms = node.backups().into_iter().find(|it| it.id == id).unwrap().complete_ms();
        let has_write = strong_get(node, name, "k").await.is_some_and(|it| it == name);
        assert!(has_write || complete_ms < after_ms, "it claims a write that it lacks");
        (has_write, complete_ms >= before_ms)
    };
    node.faults.set_network_faults(&[region_fault(FaultKind::Delay { delay_ms: 150 }, 2)]);
    let mut attempts = 0..;
    // On a busy machine, the wait can time out.
    eventually("a backup has waited", async || {
        back_up(&format!("b{}", attempts.next().unwrap())).await == (true, true)
    })
    .await;
    node.faults.set_network_faults(&[pause_replication(2)]);
    cluster.node(1).faults.set_network_faults(&[pause_replication(2)]);
    assert!(!back_up("paused").await.0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lacks_the_writers_of_a_table_claims_none_of_their_writes() {
    let cluster = start_with_outdated_record(async |_| ()).await;
    let node = cluster.node(1);
    let table = node.table("t").unwrap();
    let received = node.replication.received_writes(&[&table]).await;
    assert!(received[0].upto_ms.is_some_and(|ms| ms <= table.created_ms));
    cluster.stop().await;
}

/// Two regions that archive the table.
async fn start_archiving() -> Cluster {
    let cluster = start().await;
    for region in [1, 2] {
        let node = cluster.node(region);
        set_recovery(node, Some(7)).await;
        eventually("it is archived", async || latest_ms(node).await > 0).await;
    }
    cluster
}

async fn make_region_2_the_write_region(cluster: &Cluster) {
    let replication = &cluster.node(1).replication;
    answered(async || replication.move_tables(vec!["t".into()], Some("region-2".into())).await)
        .await;
    eventually("both regions know the write region", async || {
        cluster.nodes.iter().all(|node| {
            node.table("t")
                .unwrap()
                .write_region()
                .is_some_and(|it| it.is("region-2") && !it.is_moving)
        })
    })
    .await;
}

/// Pauses replication, and writes in region 2.
async fn pause_and_write(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.faults.set_network_faults(&[pause_replication(2)]);
    }
    cluster.put(2, "k", "paused").await;
}

/// Pauses replication, writes in region 2, and returns a time that is well into the pause.
async fn write_during_pause(cluster: &Cluster) -> u64 {
    pause_and_write(cluster).await;
    let at_ms = cluster.node(2).now_ms() + LAG_MS_MAX;
    for region in [1, 2] {
        eventually("it is archived", async || latest_ms(cluster.node(region)).await > at_ms).await;
    }
    at_ms
}

/// Waits until the receipt logs in the store give the expected result for a restore in region 1.
async fn await_receipts(node: &Node, at_ms: u64, holds: impl Fn(RestoreSource) -> bool) {
    eventually("the receipt logs are stored", async || {
        node.archive.most_complete_source(source_at(node, at_ms)).await.is_ok_and(&holds)
    })
    .await;
}

async fn incomplete_results(node: &Node) -> Vec<Value> {
    let status = answered(async || node.call(AdminCall::Status).await).await;
    let mut findings = status["table_findings"].as_array().cloned().unwrap_or_default();
    findings.retain(|it| it["kind"] == "IncompleteResults");
    findings.iter().map(|it| it["table"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_lacks_the_writes_of_the_write_region_restores_from_it_and_delays_a_backup() {
    let cluster = start_archiving().await;
    let node = cluster.node(1);
    make_region_2_the_write_region(&cluster).await;
    let at_ms = write_during_pause(&cluster).await;
    let backup = begin_backup(node, "b").await;
    await_receipts(node, at_ms, |it| it.owner.is_some() && it.complete_ms.is_none()).await;
    let listing = answered(async || node.restores.list_archive_at(at_ms).await).await;
    let incomplete = listing.archived.iter().filter(|it| it.complete_ms.is_some());
    assert_eq!(Vec::from_iter(incomplete.map(|it| it.region.as_str())), ["region-1"]);
    restored(node, from("t"), "copy", Some(at_ms), RestoreKind::DefaultSettings).await;
    assert_eq!(strong_get(node, "copy", "k").await.as_deref(), Some("paused"));
    assert!(!is_available(node, backup).await);
    for node in &cluster.nodes {
        node.faults.set_network_faults(&[]);
    }
    eventually("it is available", async || is_available(node, backup).await).await;
    restore(node, "from-backup", backup).await;
    assert_eq!(strong_get(node, "from-backup", "k").await.as_deref(), Some("paused"));
    assert!(incomplete_results(node).await.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_stops_waiting_for_a_lost_write_region_and_the_status_names_it() {
    let cluster = start().await;
    let node = cluster.node(1);
    make_region_2_the_write_region(&cluster).await;
    pause_and_write(&cluster).await;
    let backup = begin_backup(node, "b").await;
    assert!(!is_available(node, backup).await);
    let fail = || AdminCall::RegionFail {
        region: "region-2".to_owned(),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    answered(async || node.call(fail()).await).await;
    eventually("it is available", async || is_available(node, backup).await).await;
    assert_eq!(incomplete_results(node).await, [json!("t")]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_the_results_of_a_time_at_which_no_region_had_all_writes() {
    let cluster = start_archiving().await;
    let node = cluster.node(1);
    let at_ms = write_during_pause(&cluster).await;
    let backup = begin_backup(node, "b").await;
    eventually("it is available", async || is_available(node, backup).await).await;
    await_receipts(node, at_ms, |it| it.complete_ms.is_some_and(|ms| ms <= at_ms - LAG_MS_MAX))
        .await;
    restored(node, from("t"), "copy", Some(at_ms), RestoreKind::DefaultSettings).await;
    restore(node, "from-backup", backup).await;
    assert_eq!(incomplete_results(node).await, [json!("copy"), json!("from-backup"), json!("t")]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_of_a_write_region_that_is_cut_off_is_complete_only_up_to_the_cut() {
    let cluster = start().await;
    let node = cluster.node(2);
    make_region_2_the_write_region(&cluster).await;
    let table = node.table("t").unwrap();
    eventually("a write region is complete", async || {
        node.replication.await_earlier_writes(&table).await.is_none()
    })
    .await;
    let isolation = region_fault(FaultKind::Isolate { traffic: Traffic::default() }, 2);
    for node in &cluster.nodes {
        node.faults.set_network_faults(std::slice::from_ref(&isolation));
    }
    eventually("the region has a gap", async || {
        node.context.items.currency.assessment().open_gaps().next().is_some()
    })
    .await;
    let requested_ms = node.now_ms();
    let id = begin_backup(node, "b").await;
    let backup = node.backups().into_iter().find(|it| it.id == id).unwrap();
    assert!(backup.complete_ms() < requested_ms, "{backup:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_a_removed_replica_outlasts_its_successor() {
    let cluster = start().await;
    let node = cluster.node(2);
    let archive = async |value: &str| {
        set_recovery(node, Some(7)).await;
        cluster.put(2, "k", value).await;
        let written_ms = node.now_ms();
        eventually("it is archived", async || latest_ms(node).await > written_ms).await;
        latest_ms(node).await
    };
    let first_ms = archive("first").await;
    let remove = async || {
        cluster.node(1).update_replicas("t", vec![ReplicaChange::Delete("region-2".into())]).await
    };
    change(remove, || cluster.node(1).table("t").unwrap().global.is_none()).await;
    eventually("it is gone", async || {
        node.table("t").is_none() && cluster.node(1).table("t").unwrap().global.is_none()
    })
    .await;
    cluster.add_replica(2).await;
    let second_ms = archive("second").await;
    for (at_ms, name) in [(first_ms, "first"), (second_ms, "second")] {
        restored(node, from("t"), name, Some(at_ms), RestoreKind::DefaultSettings).await;
        assert_eq!(strong_get(node, name, "k").await.unwrap(), name);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_of_a_restore_test_does_not_block_an_evacuation() {
    let cluster = start().await;
    let node = cluster.node(2);
    set_recovery(node, Some(7)).await;
    eventually("it is archived", async || latest_ms(node).await > 0).await;
    let source = RestoreSource {
        is_scratch: true,
        test: Some(ScheduledRun { plan: 1, scheduled_ms: 1 }),
        ..source_at(node, latest_ms(node).await)
    };
    let create = async || node.restore_table("scratch", definition(), source.clone()).await;
    change(create, || node.context.control.region_state().tables().len() == 2).await;
    answered(async || cluster.node(1).replication.evacuate("region-2", None, false, false).await)
        .await;
    cluster.stop().await;
}
