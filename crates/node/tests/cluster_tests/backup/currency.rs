//! Which writes of other regions a backup of a global table holds, and the history of a replica that is added again.

use super::archive::{latest_ms, source_at};
use super::backups::{begin_backup, is_available, restore};
use super::catalogue::{from, restored};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, pause_replication, region_fault,
    set_recovery, strong_get,
};
use meridian_admin::backend::RestoreKind;
use meridian_admin::fault::FaultKind;
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_backup::archive::ArchiveOptions;
use meridian_control::region::{RestoreSource, ScheduledRun};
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
        let (after_ms, id) = (node.now_ms(), begin_backup(node, name).await);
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
        restored(node, from("t"), name, Some(at_ms), RestoreKind::Usual).await;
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
    change(create, || node.control.region_state().tables().len() == 2).await;
    answered(async || cluster.node(1).replication.evacuate("region-2", None, false).await).await;
    cluster.stop().await;
}
