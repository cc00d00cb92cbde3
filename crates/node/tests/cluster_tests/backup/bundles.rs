//! Changes that are only in the bundles of nodes: they restore, heal and are cleaned up.

use crate::cluster_tests::backup::archive::{Content, content, latest_ms, objects_of, restore};
use crate::cluster_tests::backup::catalogue::{from, restored};
use crate::cluster_tests::harness::faulty_store::FaultyStore;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, put, set_recovery};
use meridian_admin::backend::{ArchivedSource, RestoreKind};
use meridian_api::backend::Backend;
use meridian_archive::{MasterKey, bundle_index_range};
use meridian_backup::archive::ArchiveOptions;
use meridian_node::Node;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(3600);

async fn start(readback_interval: Duration, tail_age: Duration) -> (Region, Arc<FaultyStore>) {
    let store = Arc::new(FaultyStore::new());
    let defaults = ArchiveOptions::new(store.clone(), MasterKey::new([7; 32]));
    let options = ArchiveOptions { readback_interval, tail_age, ..defaults };
    let region = Region::start_archiving(EngineKind::Memory, options).await;
    set_recovery(region.node(1), Some(7)).await;
    eventually("the archive has begun", async || latest_ms(region.node(1)).await > 0).await;
    (region, store)
}

/// Overwrites every key, and returns the contents with a time at which the archive has them.
async fn write(node: &Node, round: u32) -> (Content, u64) {
    let written: Content = (0..8).map(|n| (format!("k{n}"), format!("{round}"))).collect();
    for (key, value) in &written {
        put(node, key, value).await;
    }
    let at_ms = node.context.options.clock.now_ms() + 100;
    eventually("the writes are archived", async || latest_ms(node).await >= at_ms).await;
    (written, at_ms)
}

/// The bundles that have segments.
async fn with_segments(store: &FaultyStore) -> Vec<Path> {
    let mut found = Vec::new();
    for name in store.names("/bundles/").await {
        let Ok(object) = store.get(&name).await else { continue };
        let bytes = object.bytes().await.unwrap();
        if bundle_index_range("bundle", &bytes).unwrap().end < bytes.len() as u64 {
            found.push(name);
        }
    }
    found
}

/// Writes until the newest changes are in bundles alone. A leader change or a stall makes partitions store their own.
async fn write_tail(node: &Node, store: &FaultyStore) -> Vec<(Content, u64)> {
    for attempt in 0..20 {
        let own = store.puts("/log/") + store.puts("/watermark");
        let states = vec![write(node, 2 * attempt).await, write(node, 2 * attempt + 1).await];
        if store.puts("/log/") + store.puts("/watermark") == own {
            return states;
        }
    }
    panic!("partitions keep uploading their own objects");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_cluster_is_restored_to_times_that_only_bundles_have() {
    let (region, store) = start(Duration::from_secs(1), LONG).await;
    let states = write_tail(region.node(1), &store).await;
    let owner = region.node(1).archive.own_archive().unwrap();
    let archive = region.archive.clone();
    region.stop().await;
    assert_eq!(store.puts("/sleeping/"), 0, "no list is overwritten");

    let region = Region::found(EngineKind::Memory, 8, archive).await;
    for (number, (expected, at_ms)) in states.iter().enumerate() {
        let cluster = Some(owner.cluster.clone());
        let name = format!("again-{number}");
        let source = ArchivedSource { cluster, region: Some(owner.region.clone()), ..from("t") };
        restored(region.node(1), source, &name, Some(*at_ms), RestoreKind::DefaultSettings).await;
        assert_eq!(content(region.node(1), &name, expected).await, *expected);
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_and_damaged_bundles_are_replaced_from_the_change_log() {
    let (region, store) = start(Duration::from_secs(8), LONG).await;
    let node = region.node(1);
    let states = write_tail(node, &store).await;
    let own = store.puts("/log/");
    for (number, name) in with_segments(&store).await.iter().enumerate() {
        if number % 2 == 0 { store.lose(name).await } else { store.damage(name).await }
    }
    // The writes keep the partitions from storing their tails in order to sleep.
    eventually("the partitions store their tails", async || {
        put(node, "other", "1").await;
        store.puts("/log/") > own
    })
    .await;
    restore(node, "again", states[0].1).await;
    assert_eq!(content(node, "again", &states[0].0).await, states[0].0);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_stays_in_the_bundles_of_a_live_or_a_dead_node() {
    let (mut region, store) = start(Duration::from_millis(500), Duration::from_secs(10)).await;
    let states = write_tail(region.node(1), &store).await;
    let writer = with_segments(&store).await.pop().unwrap();
    let dead: u64 = writer.parts().nth_back(1).unwrap().as_ref().parse().unwrap();
    region.stop_node(dead).await;
    let node = region.nodes.values().next().unwrap();
    eventually("the bundles are swept", async || with_segments(&store).await.is_empty()).await;
    let left = async || store.names(&format!("/bundles/{dead}/")).await.len();
    eventually("only the watermarks of the dead node stay", async || left().await == 1).await;
    for (number, (expected, at_ms)) in states.iter().enumerate() {
        restore(node, &format!("again-{number}"), *at_ms).await;
        assert_eq!(content(node, &format!("again-{number}"), expected).await, *expected);
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tail_of_a_table_whose_recovery_was_disabled_moves_into_its_own_objects() {
    let (region, store) = start(Duration::from_millis(500), Duration::from_secs(20)).await;
    let node = region.node(1);
    let (expected, at_ms) = write_tail(node, &store).await.pop().unwrap();
    set_recovery(node, None).await;
    eventually("the bundles are swept", async || with_segments(&store).await.is_empty()).await;
    for partition in &node.table("t").unwrap().partitions {
        assert!(
            objects_of(node).partition_watermark(*partition).await.unwrap().unwrap().commit_ms
                >= at_ms
        );
    }
    restore(node, "again", at_ms).await;
    assert_eq!(content(node, "again", &expected).await, expected);
    region.stop().await;
}
