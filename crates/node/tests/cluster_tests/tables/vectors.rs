//! Vector search on whole nodes: with caches, sleep, splits, restarts and several regions.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{Cluster, delete, eventually, write_with_retries};
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::splits::split_all;
use crate::cluster_tests::tables::indexes::{added, is_active, update};
use meridian_api::backend::Backend;
use meridian_control::region::IndexChange;
use meridian_model::DistanceFunction::Euclidean;
use meridian_model::{AttributeValue, Item, KeyRange, Number, VectorSpec};
use meridian_node::Node;
use meridian_partition::Action;
use meridian_partition::vectors::{Query, SearchRequest};
use meridian_storage::EngineKind;

async fn add_index(node: &Node) {
    let mut settings = added("near");
    let IndexChange::Create(new) = &mut settings.indexes[0] else { panic!("it adds an index") };
    let search_schema = std::mem::take(&mut new.index.keys.partition);
    new.index.vector = Some(Box::new(VectorSpec {
        attribute: "e".into(),
        dimensions: 1,
        distance: Euclidean,
        search_schema,
    }));
    update(node, &settings).await;
    is_active(node, "near").await;
}

async fn put(node: &Node, key: u64, at: u64) {
    let key = key.to_string();
    let vector = vec![AttributeValue::N(Number::from(at))];
    let item = Item::from([
        ("pk".into(), AttributeValue::S(key.clone())),
        ("e".into(), AttributeValue::L(vector)),
    ]);
    write_with_retries(node, "t", &key, &Action::Put(item.into())).await;
}

/// Waits until these are all keys of the index, in order of their distance from zero.
async fn finds(node: &Node, keys: impl IntoIterator<Item = u64>) {
    let expected: Vec<_> = keys.into_iter().map(|key| AttributeValue::S(key.to_string())).collect();
    let request = SearchRequest {
        range: KeyRange::full(),
        query: Query::new(Euclidean, vec![0.0]).unwrap(),
        top_k: 100,
        is_exact: false,
        is_resumed: false,
        inline_filters: vec!["v".into()],
        condition: None,
        attributes: Vec::new(),
    };
    is_active(node, "near").await;
    let table = node.table("t").unwrap();
    eventually("the search returns the expected items", async || {
        let found = node.search_vectors(&table, &table.indexes[0], request.clone(), None).await;
        found.is_ok_and(|page| {
            page.hits
                .iter()
                .flat_map(|hit| &hit.item)
                .map(|it| meridian_model::decode_image(it).unwrap()["pk"].clone())
                .eq(expected.clone())
        })
    })
    .await;
}

async fn caches(node: &Node, keys: std::ops::Range<u64>) {
    eventually("the vectors are cached", async || {
        finds(node, keys.clone()).await;
        node.context.hosting.vector_caches.vectors() == keys.clone().count()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_follow_writes_through_sleep_splits_and_restarts() {
    let mut region = Region::start(EngineKind::Lsm).await;
    for n in 0..40 {
        put(region.node(1), n, n).await;
    }
    add_index(region.node(1)).await;
    caches(region.node(1), 0..40).await;

    fall_asleep(region.nodes.values()).await;
    assert_eq!(region.node(1).context.hosting.vector_caches.vectors(), 40);
    caches(region.node(2), 0..40).await;
    assert!(region.node(2).context.hosting.partitions().is_empty(), "a search wakes no partition");
    put(region.node(1), 40, 40).await;
    delete(region.node(1), "0").await;
    caches(region.node(1), 1..41).await;

    split_all(region.node(1), "t/near").await;
    caches(region.node(1), 1..41).await;
    region.stop_node(2).await;
    put(region.node(1), 1, 99).await;
    delete(region.node(1), "2").await;
    region.start_node(2).await;
    for node in region.nodes.values() {
        finds(node, (3..41).chain([1])).await;
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_region_has_the_index_within_its_memory_limit() {
    let cluster = Cluster::start_with(2, |options| options.options.vector_cache_bytes = 4000).await;
    cluster.make_table().await;
    add_index(cluster.node(1)).await;
    cluster.add_replica(2).await;
    for n in 0..100 {
        put(cluster.node(1 + n as usize % 2), n, n).await;
    }
    for node in &cluster.nodes {
        finds(node, 0..100).await;
        let caches = &node.context.hosting.vector_caches;
        eventually("the cache is full", async || caches.bytes() > 3000).await;
        finds(node, 0..100).await;
        assert!(caches.bytes() <= 4000 && caches.vectors() < 30, "{}", caches.bytes());
    }
    cluster.stop().await;
}
