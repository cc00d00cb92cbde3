//! Splits and the replicas of a region: absent members, lost engines, automatic splits.

use super::{fill, holds, parents_are_removed, split_all};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{Cluster, change, eventually, put};
use crate::cluster_tests::tables::streams::turn_on;
use meridian_api::backend::Backend;
use meridian_base::PartitionId;
use meridian_control::region::{PartitionRecord, Stage, TableSettings};
use meridian_control::table::Throughput;
use meridian_partition::leftovers;
use meridian_placement::replicas::ownership::may_open;
use meridian_storage::EngineKind;
use std::collections::BTreeSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_partitions_split_and_survive_a_restart() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), 40, "before").await;
    let splitting = async {
        split_all(region.node(2), "t").await;
        split_all(region.node(3), "t").await;
    };
    futures_util::future::join(fill(region.node(1), 40, "during"), splitting).await;
    holds(region.node(3), 40, "during").await;
    let table = region.node(3).table("t").unwrap();
    assert_eq!(table.partitions.len(), 8);
    eventually("the items are counted once", async || {
        region.node(3).table_size(&table).await.table.items == 40
    })
    .await;
    parents_are_removed(region.node(1)).await;
    region.stop_nodes().await;
    for id in 1..=3 {
        region.start_node(id).await;
    }
    holds(region.node(2), 40, "during").await;
    region.is_whole().await;
    region.stop().await;
}

/// With a stream the parents are retained, and the returning node replays their seals. Without one they are
/// gone when it returns.
async fn a_node_misses_two_generations(engine: EngineKind, has_stream: bool, loses_engine: bool) {
    let mut region = Region::start(engine).await;
    if has_stream {
        turn_on(region.node(1)).await;
    }
    fill(region.node(1), 20, "before").await;
    region.is_whole().await;
    region.stop_node(3).await;
    fill(region.node(1), 20, "missed").await;
    split_all(region.node(1), "t").await;
    split_all(region.node(1), "t").await;
    fill(region.node(1), 20, "after").await;
    if !has_stream {
        assert_eq!(
            region.node(1).table("t").unwrap().retired_partitions().count(),
            6,
            "they wait for the absent member"
        );
        region.pass(region.repair_delay_ms).await;
        parents_are_removed(region.node(1)).await;
    }
    region.start_node(3).await;
    region.is_whole().await;
    if loses_engine {
        region.stop_node(3).await;
        std::fs::remove_dir_all(region.data(3).join("engine")).unwrap();
        region.start_node(3).await;
        region.is_whole().await;
    }
    let node = region.node(3);
    eventually("nothing is left of removed parents", async || {
        let listed = BTreeSet::from_iter(node.table("t").unwrap().all_partitions());
        leftovers::stored_partitions(node.context.engine.as_ref()).unwrap() == listed
    })
    .await;
    region.stop_node(1).await;
    holds(region.node(3), 20, "after").await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_replays_the_seals_that_it_missed_and_then_loses_its_engine() {
    a_node_misses_two_generations(EngineKind::Lsm, true, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_returns_after_the_parents_were_removed() {
    a_node_misses_two_generations(EngineKind::Sled, false, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_growing_table_splits_by_itself() {
    let small = |options: &mut meridian_node::NodeOptions| options.options.splits.bytes = 2_000;
    let cluster = Cluster::start_with(1, small).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    for n in 0..100 {
        put(node, &format!("k{n}"), &"x".repeat(100)).await;
    }
    eventually("no partition is too large", async || {
        let table = node.table("t").unwrap();
        let sizes = node.context.collect_contents(table.partitions.clone()).await;
        table.partitions.len() >= 6 && sizes.values().all(|one| one.sizes[0].1 < 2_000)
    })
    .await;
    holds(node, 100, &"x".repeat(100)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_child_of_an_aborted_split_is_never_opened() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    turn_on(node).await;
    split_all(node, "t").await;
    let state = node.context.control.region_state();
    let real = &state.partitions()[&node.table("t").unwrap().partitions[0]];
    let pending =
        |id| PartitionRecord { id, stage: Stage::Pending, ..PartitionRecord::clone(real) };
    assert!(may_open(&node.replicas, &state, &pending(real.id)));
    assert!(!may_open(&node.replicas, &state, &pending(PartitionId(99))));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_splits_when_its_warm_throughput_is_raised() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let warm = Some(Throughput { read_units: 12_000, write_units: 8_000 });
    let settings = TableSettings { warm, ..TableSettings::default() };
    let is_set = || node.table("t").unwrap().definition.warm == warm;
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
    eventually("it has a partition for each 1,000 write units", async || {
        let table = node.table("t").unwrap();
        table.partitions.len() == 8 && table.splits.is_empty()
    })
    .await;
    cluster.stop().await;
}
