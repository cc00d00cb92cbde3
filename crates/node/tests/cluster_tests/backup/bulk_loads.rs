//! Restores in which each replica loads its items before its group starts.

use crate::cluster_tests::backup::archive::{Content, begin_restore, latest_ms, source_at};
use crate::cluster_tests::backup::splits::items;
use crate::cluster_tests::backup::vaults::fill;
use crate::cluster_tests::cancellation::tables::indexed_definition;
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, awake, definition, eventually, set_recovery,
};
use futures_util::future::join_all;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::health::replicas::lacks_leader;
use meridian_admin::types::ClusterStatus;
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::region::RestoreSource;
use meridian_node::Node;
use meridian_partition::leftovers;
use meridian_replica::control::tables::TableOrigin;
use meridian_storage::EngineKind;
use std::sync::Arc;

async fn archived() -> (Region, Arc<FaultyStore>, Content, RestoreSource) {
    let store = Arc::new(FaultyStore::new());
    let archive = ArchiveOptions::new(store.clone(), MasterKey::new([7; 32]));
    let region = Region::found(EngineKind::Lsm, 7, archive).await;
    let node = region.node(1);
    let written = fill(node).await;
    set_recovery(node, Some(1)).await;
    eventually("it is archived", async || latest_ms(node).await > 0).await;
    let source = source_at(node, latest_ms(node).await);
    (region, store, written, source)
}

async fn is_active(node: &Node, table: &str) {
    eventually("the table is restored", async || node.table(table).is_some_and(|it| it.serves()))
        .await;
}

/// The state of each of a table's replicas on a node, once they are open.
async fn states(node: &Node, table: &str) -> Vec<(u64, u64)> {
    let mut states = Vec::new();
    for id in &node.table(table).unwrap().partitions {
        let hosted = awake(node, *id).await;
        let header = hosted.replica.header();
        states.push((header.items, header.item_bytes));
    }
    states
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_loads_without_the_log_and_an_absent_voter_gets_a_snapshot() {
    let (mut region, store, written, source) = archived().await;
    store.set(Fault::Refuses);
    let node = Arc::clone(region.node(1));
    // A request would first ask the store how complete the source is.
    let ranges = node.archive.ranges_for_restore(&indexed_definition(), &source).await;
    let create = async || {
        let origin = TableOrigin::Restore(Box::new(source.clone()), Vec::new(), ranges.clone());
        node.context.place_and_create_table("copy", indexed_definition(), origin).await
    };
    answered(create).await.unwrap();
    let status = ClusterStatus::from_json(&node.call(AdminCall::Status).await.unwrap()).unwrap();
    let loading = Vec::from_iter(status.partitions.iter().filter(|it| it.table_name() == "copy"));
    assert!(!loading.is_empty() && loading.iter().all(|it| it.loading && !lacks_leader(it)));
    region.stop_node(3).await;
    store.set(Fault::None);
    is_active(&node, "copy").await;
    assert_eq!(items(&node, "copy").await, written);
    let size = node.table_size(&node.table("copy").unwrap()).await;
    assert_eq!(size.indexes["by-v"].items, written.len() as u64);
    for id in &node.table("copy").unwrap().partitions {
        let (purged, _) = awake(&node, *id).await.group.log_bounds();
        assert!(purged.is_some(), "a member without the items could replay the log");
    }

    store.set(Fault::Refuses);
    region.start_node(3).await;
    let late = region.node(3);
    let expected = states(&node, "copy").await;
    is_active(late, "copy").await;
    eventually("it has the items", async || states(late, "copy").await == expected).await;
    store.set(Fault::None);
    drop(node);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_voter_gets_its_snapshot_although_the_others_have_restarted() {
    let (mut region, store, _, source) = archived().await;
    store.set(Fault::Refuses);
    let node = Arc::clone(region.node(1));
    let ranges = node.archive.ranges_for_restore(&definition(), &source).await;
    let create = async || {
        let origin = TableOrigin::Restore(Box::new(source.clone()), Vec::new(), ranges.clone());
        node.context.place_and_create_table("copy", definition(), origin).await
    };
    answered(create).await.unwrap();
    region.stop_node(3).await;
    store.set(Fault::None);
    is_active(&node, "copy").await;
    let partitions = node.table("copy").unwrap().partitions.clone();
    drop(node);

    // A replica that has purged its whole log sleeps after a restart. An election can append to the log meanwhile.
    eventually("the others restart asleep", async || {
        let mut groups = Vec::new();
        for id in [1, 2] {
            is_active(region.node(id), "copy").await;
            for partition in &partitions {
                let hosted = awake(region.node(id), *partition).await;
                eventually("it has the load", async || !hosted.may_lack_initial_load()).await;
                groups.push(hosted.group.clone());
            }
        }
        join_all(groups.iter().map(|it| it.persist_and_purge(it.status().last.unwrap()))).await;
        // Otherwise a stopping node would transfer its leaderships.
        join_all(groups.iter().map(|it| it.shutdown())).await;
        drop(groups);
        region.stop_nodes().await;
        region.start_node(1).await;
        region.start_node(2).await;
        region.is_ready().await;
        let are_asleep = |id: u64| {
            let hosting = &region.node(id).context.hosting;
            partitions.iter().all(|it| hosting.sleeping_partition(*it).is_some())
        };
        are_asleep(1) && are_asleep(2)
    })
    .await;

    region.start_node(3).await;
    let late = &region.node(3).context.hosting;
    let has_state = |id| late.partition(id).is_some_and(|it| it.group.has_entries());
    eventually("it has every partition", async || {
        partitions.iter().all(|id| has_state(*id) || late.sleeping_partition(*id).is_some())
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_that_is_cancelled_leaves_nothing() {
    let (region, store, _, source) = archived().await;
    // The sizes are known, and the loads begin, but no chunk can be read.
    for chunk in store.names("/000000").await.iter().filter(|it| it.as_ref().ends_with("/000000")) {
        store.damage(chunk).await;
    }
    let node = region.node(1);
    // Its archivers would replace the chunks.
    store.set(Fault::Rejects("/base/"));
    begin_restore(node, "copy", source).await;
    let partition = node.table("copy").unwrap().partitions[0];
    let has_state = |node: &Arc<Node>| {
        leftovers::stored_partitions(node.context.engine.as_ref()).unwrap().contains(&partition)
    };
    eventually("the loads have begun", async || region.nodes.values().all(has_state)).await;
    answered(async || node.call(AdminCall::TableDrop { table: "copy".to_owned() }).await).await;
    eventually("nothing is left", async || {
        node.table("copy").is_none() && !region.nodes.values().any(has_state)
    })
    .await;
    region.stop().await;
}
