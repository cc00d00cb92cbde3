//! Splits of strong partitions, and the convergence of the regions' catalogs.

use super::conversion::{await_regional, has_all, write_during};
use super::{admin, await_joined, convert, fail, isolate, region, start, three_replicas};
use crate::cluster_tests::backup::archive::{latest_ms, restore};
use crate::cluster_tests::delivery::{create, receives};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, put, set_recovery, strong_get,
};
use crate::cluster_tests::regions::region_members::empty_node;
use crate::cluster_tests::splits::{split, split_all};
use crate::cluster_tests::tables::indexes::{added, equals_the_table, is_active, update};
use meridian_admin::backend::AdminCall;
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_base::PartitionId;
use meridian_control::region::{Command, Discards, PartitionMap, SplitCommand, StrongBegin};
use meridian_node::Node;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

fn map(node: &Node) -> Option<PartitionMap> {
    let state = node.context.control.region_state();
    let table = state.tables().values().find(|table| table.strong().is_some())?;
    state.partition_map(table.id)
}

fn first_partition(node: &Node) -> PartitionId {
    map(node).unwrap().routed[0]
}

/// Waits until all catalogs have the same partitions, at least `count`, and no split in progress.
async fn converge(nodes: &[Arc<Node>], count: usize) {
    eventually("the catalogs converge", async || {
        let Some(first) = map(&nodes[0]) else { return false };
        let is_equal = |map: PartitionMap| {
            map.is_final_at(0)
                && map.routed == first.routed
                && map.splits.keys().eq(first.splits.keys())
        };
        first.routed.len() >= count && nodes.iter().all(|node| map(node).is_some_and(is_equal))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_region_splits_a_table_that_serves_and_can_keep_it_afterwards() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let keeper = cluster.node(2);
    convert(&cluster, home, &[2], Some(3)).await;
    let written = write_during(home, "a", async {
        split_all(keeper, "t").await;
        converge(&cluster.nodes, 4).await;
        split(home, first_partition(home)).await;
    });
    let written = written.await;
    await_regional(keeper).await;
    has_all(keeper, "a", written).await;
    let table = keeper.table("t").unwrap();
    assert_eq!(table.partitions.len(), 5);
    for parent in Vec::from_iter(table.retired_partitions()) {
        eventually("the parent has a quorum in the keeper", async || {
            let hosted = keeper.context.hosting.wake(parent).await;
            hosted.is_some_and(|it| it.group.status().voters == [keeper.context.id()])
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_partition_splits_by_itself() {
    let cluster = Cluster::start_with(3, |options| {
        options.options.partitions = 1;
        options.options.splits.bytes = 8_000;
    })
    .await;
    cluster.make_table().await;
    let home = cluster.node(1);
    convert(&cluster, home, &[2, 3], None).await;
    let value = "v".repeat(1_000);
    for key in 0..18 {
        put(home, &format!("k{key}"), &value).await;
    }
    converge(&cluster.nodes, 3).await;
    for key in 0..18 {
        assert_eq!(
            strong_get(cluster.node(3), "t", &format!("k{key}")).await.as_ref(),
            Some(&value)
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_waits_for_an_absent_region_and_a_late_beginning_is_aborted() {
    let cluster = three_replicas().await;
    let home = cluster.node(1);
    let third = cluster.node(3);
    let parent = first_partition(home);
    isolate(&cluster, Some(3));
    assert!(home.splits.split_partition(parent).await.is_err());
    assert!(cluster.nodes.iter().all(|node| map(node).unwrap().splits.is_empty()));

    let before = map(third).unwrap();
    let begin = || {
        let now = map(third).unwrap();
        let record = &now.records[&parent];
        let counters = [now.next_counter, now.next_counter + 1];
        Command::Split(SplitCommand::BeginStrong(StrongBegin {
            parent,
            expected_epoch: record.epoch,
            expected_version: now.version,
            key: record.range.split_evenly(2)[1].start.clone(),
            children: counters.map(|counter| PartitionId::cluster_wide(now.region, counter)),
        }))
    };
    eventually("one catalog has begun a split", async || {
        let _ = third.context.control.region(&begin()).await;
        map(third).unwrap().next_counter > before.next_counter
    })
    .await;
    isolate(&cluster, None);
    converge(&cluster.nodes, 2).await;
    assert_eq!(map(third).unwrap().routed, before.routed);
    split(third, parent).await;
    converge(&cluster.nodes, 3).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_is_removed_once_every_region_has_released_it() {
    let cluster = start(&[1, 2, 3], |options| options.options.repair_delay_ms = 2_000).await;
    let other = cluster.node(2);
    let witness = cluster.node(3);
    convert(&cluster, cluster.node(1), &[2], Some(3)).await;
    let parent = first_partition(other);
    split(other, parent).await;
    converge(&cluster.nodes, 3).await;
    let is_marked =
        |node: &Node| map(node).unwrap().splits.get(&parent).map(|it| it.drained.is_some());
    eventually("the witness, which has no stream, releases it", async || {
        is_marked(witness) == Some(true)
    })
    .await;
    // The streams of the other regions would retain the parent for a day.
    let mark = Command::Split(SplitCommand::MarkDrained { parent, discards: Discards::default() });
    change(async || other.context.control.region(&mark).await, || is_marked(other) == Some(true))
        .await;
    meridian_runtime::sleep(Duration::from_secs(6)).await;
    assert!(cluster.nodes.iter().all(|node| is_marked(node).is_some()));
    answered(async || cluster.node(1).context.control.region(&mark).await).await.unwrap();
    for node in [other, witness] {
        eventually("the parent is removed", async || {
            is_marked(node).is_none() && !node.context.hosting.has_replica(parent)
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_region_joins_the_children_and_their_retired_parents() {
    let mut cluster = three_replicas().await;
    let survivor = Arc::clone(cluster.node(2));
    let written = write_during(&survivor, "a", split_all(&survivor, "t")).await;
    cluster.nodes.remove(0).stop().await;
    fail(&survivor, 1).await;
    admin(&survivor, AdminCall::RegionRemove { region: region(1), force: true }).await;
    let new = empty_node(11, "region-1", &survivor).await;
    admin(&survivor, AdminCall::RegionAdd { region: region(1), rebuild: true }).await;
    cluster.nodes.push(Arc::clone(&new));
    await_joined(&cluster.nodes).await;
    converge(&cluster.nodes, 4).await;
    let records = map(&new).unwrap().records;
    assert_eq!(records.len(), 6);
    assert!(records.values().all(|record| record.replicas.voters == [new.context.id()]));
    split(&new, first_partition(&new)).await;
    converge(&cluster.nodes, 5).await;
    cluster.nodes.remove(0).stop().await;
    has_all(&new, "a", written).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumers_of_every_region_continue_in_the_children() {
    let store = Arc::new(object_store::memory::InMemory::new());
    let handlers = Handlers::default();
    let cluster = start(&[1, 2, 3], |options| {
        options.destinations = handlers.destinations();
        options.archive = Some(ArchiveOptions {
            readback_interval: Duration::from_millis(500),
            ..ArchiveOptions::new(store.clone(), MasterKey::new([7; 32]))
        });
    })
    .await;
    let replicas = [cluster.node(1), cluster.node(2)];
    convert(&cluster, replicas[0], &[2], Some(3)).await;
    update(replicas[1], &added("by-v")).await;
    for node in replicas {
        is_active(node, "by-v").await;
        set_recovery(node, Some(1)).await;
        eventually("the history has begun", async || latest_ms(node).await > 0).await;
    }
    answered(async || create(replicas[1], json!({})).await).await;
    cluster.put(1, "k", "a").await;
    split_all(replicas[0], "t").await;
    cluster.put(2, "k", "b").await;
    receives(&handlers.main, "a b").await;
    let at_ms = replicas[0].now_ms() + 300;
    for node in replicas {
        equals_the_table(node, "by-v", 1).await;
        eventually("the archive follows", async || latest_ms(node).await >= at_ms).await;
        restore(node, "restored", at_ms).await;
        assert_eq!(strong_get(node, "restored", "k").await.as_deref(), Some("b"));
    }
    cluster.stop().await;
}
