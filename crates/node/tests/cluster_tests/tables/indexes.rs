//! Global indexes on whole regions: filled while writes go on, followed over leaders and regions.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, awake, change, delete, eventually, put, write_with_retries,
};
use meridian_api::backend::{Backend, Consistency};
use meridian_base::limits::PAGE_BYTES_MAX;
use meridian_control::region::{IndexChange, TableSettings};
use meridian_control::table::{GlobalIndexDefinition, IndexStatus, OnDemandMaximum};
use meridian_model::{
    AttributeValue, GlobalIndex, IndexProjection, Item, Key, KeyAttribute, KeyAttributes, KeyKind,
};
use meridian_node::Node;
use meridian_partition::{Action, Consumer, Marks, PageRequest, layout};
use meridian_replica::partitions::pipeline::{InternalRequest, Work};
use meridian_runtime as rt;
use meridian_storage::{Control, EngineKind};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) fn added(name: &str) -> TableSettings {
    let key = KeyAttribute::new("v", KeyKind::S);
    let keys = KeyAttributes { partition: vec![key.clone()], sort: Vec::new() };
    let index =
        GlobalIndex { name: name.to_owned(), keys, projection: IndexProjection::All, vector: None };
    let on_demand = OnDemandMaximum::default();
    let new = GlobalIndexDefinition { index, throughput: None, on_demand, warm: None };
    TableSettings {
        attributes: vec![key],
        indexes: vec![IndexChange::Create(new)],
        ..TableSettings::default()
    }
}

fn removed(name: &str) -> TableSettings {
    let indexes = vec![IndexChange::Delete(name.to_owned())];
    TableSettings { indexes, ..TableSettings::default() }
}

pub(crate) async fn update(node: &Node, settings: &TableSettings) {
    let shows = || {
        let table = node.table("t").unwrap();
        settings.indexes.iter().all(|change| match change {
            IndexChange::Create(new) => table.index(&new.index.name).is_some(),
            IndexChange::Delete(name) => {
                table.index(name).is_none_or(|index| index.status == IndexStatus::Deleting)
            }
            IndexChange::Update { .. } => false,
        })
    };
    change(async || node.update_table("t", settings.clone()).await, shows).await;
}

/// Key and value of every item of the table, or of every entry of an index.
pub(crate) async fn all(node: &Node, index: Option<&str>) -> Option<Vec<(String, String)>> {
    let table = node.table("t")?;
    let request = PageRequest {
        start: Bound::Unbounded,
        end: Bound::Unbounded,
        reverse: false,
        limit: None,
        bytes_max: PAGE_BYTES_MAX,
        filter: None,
        count_only: false,
        index: None,
        vectors: Default::default(),
    };
    let strength = if index.is_some() { Consistency::Eventual } else { Consistency::Strong };
    let page = node.page(&table, index, request, strength, None).await.ok()?;
    let text = |item: &Item, name| match item.get(name) {
        Some(AttributeValue::S(text)) => text.clone(),
        _ => String::new(),
    };
    let items = page.items.into_iter().map(|item| item.into_item().unwrap());
    let mut found = Vec::from_iter(items.map(|item| (text(&item, "pk"), text(&item, "v"))));
    found.sort();
    Some(found)
}

pub(crate) async fn is_active(node: &Node, name: &str) {
    eventually("the index is active", async || {
        let table = node.table("t");
        let index = table.as_ref().and_then(|table| table.index(name));
        index.is_some_and(|index| index.status == IndexStatus::Active)
    })
    .await;
}

pub(crate) async fn equals_the_table(node: &Node, name: &str, items: usize) {
    eventually("the index equals the table", async || {
        let table = all(node, None).await;
        table.as_ref().is_some_and(|table| table.len() == items)
            && all(node, Some(name)).await == table
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_filled_while_writes_go_on_and_follows_over_leaders() {
    let mut region = Region::start(EngineKind::Lsm).await;
    for n in 0..40 {
        put(region.node(1), &format!("k{n}"), "before").await;
    }
    let node = region.node(1);
    let writing = async {
        for n in 20..60 {
            put(node, &format!("k{n}"), &format!("during-{}", n % 3)).await;
        }
    };
    let making = async {
        update(node, &added("by-v")).await;
        is_active(node, "by-v").await;
    };
    futures_util::future::join(writing, making).await;
    equals_the_table(region.node(1), "by-v", 60).await;

    // Leaders of the table and of the index go, and come back.
    for stopped in [2, 3] {
        region.stop_node(stopped).await;
        for n in 0..30 {
            put(region.node(1), &format!("k{n}"), &format!("without-{stopped}-{n}")).await;
        }
        for n in 30..35 {
            delete(region.node(1), &format!("k{n}")).await;
        }
        equals_the_table(region.node(1), "by-v", 55).await;
        for n in 30..35 {
            put(region.node(1), &format!("k{n}"), "again").await;
        }
        region.start_node(stopped).await;
        region.is_ready().await;
    }
    equals_the_table(region.node(2), "by-v", 60).await;
    region.is_whole().await;

    update(region.node(1), &removed("by-v")).await;
    eventually("the index and its partitions are gone", async || {
        let state = region.node(1).context.control.region_state();
        let readers = region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        let held = readers.filter(|hosted| hosted.replica.marks().keeps_changes()).count();
        state.tables().len() == 1 && state.partitions().len() == 2 && held == 0
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_made_in_every_region_and_follows_what_is_replicated() {
    let cluster = Cluster::global_table(2).await;
    for n in 0..10 {
        cluster.put(1, &format!("k{n}"), "before").await;
    }
    update(cluster.node(2), &added("by-v")).await;
    for region in [1, 2] {
        is_active(cluster.node(region), "by-v").await;
    }
    for n in 5..15 {
        cluster.put(1 + n % 2, &format!("k{n}"), &format!("after-{n}")).await;
    }
    for region in [1, 2] {
        equals_the_table(cluster.node(region), "by-v", 15).await;
    }
    update(cluster.node(1), &removed("by-v")).await;
    for region in [1, 2] {
        eventually("the index is gone", async || {
            cluster.node(region).context.control.region_state().tables().len() == 1
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_knows_what_all_partitions_hold() {
    // Three of the four hold a partition.
    let cluster =
        Cluster::start_with(4, |options| options.options.region = "region-1".into()).await;
    cluster.make_table().await;
    update(cluster.node(1), &added("by-v")).await;
    is_active(cluster.node(1), "by-v").await;
    for n in 0..10 {
        cluster.put(1, &format!("k{n}"), "v").await;
    }
    let table = cluster.node(1).table("t").unwrap();
    let index = table.index("by-v").unwrap().id.0;
    for node in &cluster.nodes {
        eventually("a node knows all", async || {
            let size = node.table_size(&table).await;
            let contents = node.context.collect_contents(table.partitions.clone()).await;
            let followed = contents.values().filter(|one| one.indexed.contains_key(&index));
            (size.table.items, size.indexes["by-v"].items, followed.count()) == (10, 10, 2)
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_backfill_stores_no_source_positions() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    let index = node.table("t").unwrap().indexes[0].id;
    let partitions = node.context.catalog().table_by_id(index).unwrap().partitions.clone();
    let mut counts = Vec::new();
    for id in partitions {
        let hosted = awake(node, id).await;
        let marks = Marks::load(hosted.engine.as_ref(), &hosted.spec).unwrap();
        let mut count = marks.source_positions.len();
        let mut visit = |_: &[u8]| {
            count += 1;
            Control::Continue(())
        };
        hosted.engine.scan_keys(layout::source_positions(id), &mut visit).unwrap();
        counts.push(count);
    }
    assert_eq!(counts, [0, 0]);
    cluster.stop().await;
}

/// An updater that is stopped while it registers its cursor does not wait for the entry that stores the cursor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_that_is_stored_after_the_deletion_of_its_index_is_dropped() {
    let cluster = Cluster::start_with(1, |options| options.options.partitions = 1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    let table = node.table("t").unwrap();
    let index = table.indexes[0].id;
    let consumer = Consumer::Index(index.0);
    update(node, &removed("by-v")).await;
    let hosted = awake(node, table.partitions[0]).await;
    eventually("the index is deleted", async || {
        node.context.control.region_state().is_table_gone(index)
            && hosted.cursor(consumer).is_none()
    })
    .await;

    // An unrelated change of the table's state could also drop a cursor, but not every one.
    for _ in 0..10 {
        let (reply, stored) = tokio::sync::oneshot::channel();
        let work = Work::Internal(InternalRequest::StartConsumer(consumer), reply);
        assert!(hosted.queue.send(work).await.is_ok());
        assert!(stored.await.unwrap().unwrap());
        eventually("the cursor is dropped", async || hosted.cursor(consumer).is_none()).await;
    }
    cluster.stop().await;
}

/// Puts an item of which two fill a page of a backfill.
async fn put_half_page(node: &Node, key: &str) {
    let attributes = [("pk", key.to_owned()), ("v", key.to_owned()), ("w", "w".repeat(300_000))];
    let item = attributes.map(|(name, value)| (name.to_owned(), AttributeValue::S(value)));
    write_with_retries(node, "t", key, &Action::Put(Item::from(item).into())).await;
}

/// Every second page is refused, so a backfill that began again after a failure would never end.
#[tokio::test]
async fn a_backfill_continues_with_the_page_that_failed() {
    let cluster = Cluster::start_with(1, |options| options.options.partitions = 1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    for key in ["a", "b", "c"] {
        put_half_page(node, key).await;
    }
    let disk = Arc::clone(&node.context.disk_space);
    let mut permits = 0;
    rt::set_interceptor(Box::new(move |point| {
        if matches!(point, rt::Point::Progress(file) if file.ends_with("indexes/backfill.rs")) {
            // A page takes one permit to be read, and another to be sent.
            permits += 1;
            disk.record_free_bytes(0, 1 << 20);
            disk.start_refusing_writes();
            if permits % 4 != 0 {
                disk.record_free_bytes(1 << 30, 1 << 20);
            }
        }
        None
    }));
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    rt::set_interceptor(Box::new(|_| None));
    equals_the_table(node, "by-v", 3).await;
    cluster.stop().await;
}

/// With 65 partitions, a run has two pages. The five items of one partition thus need two runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backfill_of_a_large_index_sends_every_page_of_its_runs() {
    let cluster = Cluster::start_with(1, |options| options.options.partitions = 65).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let table = node.table("t").unwrap().id;
    let partition_of = |key: &str| {
        let key = Key { partition: AttributeValue::S(key.to_owned()), sort: None };
        node.context.catalog().partition_at(table, key.encode().as_bytes()).unwrap().id
    };
    let keys = (0..10_000).map(|n| format!("k{n}"));
    for key in keys.filter(|key| partition_of(key) == partition_of("k0")).take(5) {
        put_half_page(node, &key).await;
    }
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    eventually("the index has all items", async || {
        let size = node.table_size(&node.table("t").unwrap()).await;
        size.indexes.get("by-v").is_some_and(|index| index.items == 5)
    })
    .await;
    cluster.stop().await;
}
