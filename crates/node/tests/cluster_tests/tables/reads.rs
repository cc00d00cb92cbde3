//! Eventually consistent reads and dumps in a region of three nodes.

use crate::cluster_tests::backup::jobs::{begin_import, import_of};
use crate::cluster_tests::harness::faulty_store::{Fault, FaultyStore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{answered, eventually, get, put};
use futures_util::future::join_all;
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::types::ItemPage;
use meridian_api::backend::{Backend, Consistency};
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_control::region::{ImportCompression, ImportRequest};
use meridian_model::{AttributeValue, Key};
use meridian_node::Node;
use meridian_replica::items::written::CATCH_UP_TIMEOUT;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROUNDS: usize = 200;
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a read without a quorum may try. It covers several attempts on the local replica.
const READ_ALONE_MAX: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_one_node_reads_what_it_wrote() {
    let region = Region::start(EngineKind::Memory).await;
    let mut late = 0;
    for round in 0..ROUNDS {
        for (id, node) in &region.nodes {
            let key = format!("k{}", round % 9);
            let value = format!("{round} by {id}");
            put(node, &key, &value).await;
            let began = Instant::now();
            if get(node, &key).await != Some(value) {
                assert!(began.elapsed() >= CATCH_UP_TIMEOUT, "{key} was not waited for");
                late += 1;
            }
        }
    }
    assert!(late < ROUNDS / 2, "{late} reads showed what was before");
    region.stop().await;
}

#[tokio::test]
async fn a_lagging_replica_does_not_serve_an_imported_table_without_its_items() {
    let (region, keys) = import_without_node_3(false).await;
    let node = region.node(3);
    let table = region.node(3).table("imported").unwrap();
    for key in keys {
        let key = Key { partition: AttributeValue::S(key), sort: None };
        let read = async || node.get(&table, key.clone(), Consistency::Eventual, None).await;
        assert!(answered(read).await.item.is_some(), "the read lacks {key:?}");
    }
    region.stop().await;
}

#[tokio::test]
async fn a_restarted_replica_does_not_serve_an_imported_table_without_its_items() {
    restart_without_initial_load(false).await;
}

/// A replica whose log is empty would otherwise begin asleep.
#[tokio::test]
async fn a_restarted_replica_without_its_initial_load_does_not_begin_asleep() {
    restart_without_initial_load(true).await;
}

/// Imports a table whose replicas on node 3 stop after their first entries, while its catalog stays current. Returns
/// the keys of the items.
async fn import_without_node_3(purges_log: bool) -> (Region, Vec<String>) {
    let mut region = Region::start(EngineKind::Lsm).await;
    let bucket = Arc::new(FaultyStore::new());
    let place = BucketStorage::Store(Arc::clone(&bucket) as _);
    region.buckets = Buckets::new([("bucket".to_owned(), place)].into(), None);
    region.stop_nodes().await;
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    let keys = Vec::from_iter((0..8).map(|number| format!("k{number}")));
    let mut rows = String::new();
    for key in &keys {
        put(region.node(1), key, "v").await;
        rows += &format!("{}\n", json!({"Item": {"pk": {"S": key}}}));
    }
    // A follower learns of a commit only with the next message from its leader.
    eventually("node 3 has applied the writes", async || {
        let hosted = region.node(3).context.hosting.partitions();
        hosted.iter().map(|it| it.replica.header().items).sum::<u64>() == keys.len() as u64
    })
    .await;
    bucket.put(&"in/1.json".into(), rows.into()).await.unwrap();
    bucket.set(Fault::HoldsReads);
    let request =
        ImportRequest { compression: ImportCompression::None, ..import_of("imported", "in") };
    let stop_replicas = async {
        let node = region.node(3);
        let table = answered(async || node.table("imported").ok_or("it does not exist")).await;
        for id in &table.partitions {
            let hosted =
                answered(async || node.context.hosting.partition(*id).ok_or("not open")).await;
            let group = &hosted.group;
            // A replica that has applied nothing refuses reads in any case.
            eventually("the replica follows, and has applied its log", async || {
                group.step_down(STEP_DOWN_TIMEOUT).await;
                let status = group.status();
                status.leader.is_some_and(|leader| leader != node.context.id())
                    && status.applied.is_some()
                    && status.applied == status.last
            })
            .await;
            node.context.hosting.close_group(*id);
            if purges_log {
                let applied = group.applied().unwrap();
                answered(async || group.persist_and_purge(applied).await).await;
            }
            group.shutdown().await;
            assert_eq!(hosted.replica.header().items, 0);
        }
        bucket.set(Fault::None);
        eventually("it is active", async || node.table("imported").unwrap().serves()).await;
    };
    tokio::join!(begin_import(region.node(1), request), stop_replicas);
    (region, keys)
}

async fn restart_without_initial_load(purges_log: bool) {
    let (mut region, keys) = import_without_node_3(purges_log).await;
    restart_alone(&mut region).await;
    let found = read_all(region.node(3), "imported", &keys).await;
    assert!(!found.contains(&Some(false)), "a read lacks its item: {found:?}");
    assert_eq!(read_all(region.node(3), "t", &keys).await, [Some(true); 8]);

    for id in [1, 2] {
        region.start_node(id).await;
    }
    eventually("the replicas have caught up", async || {
        region.node(3).context.hosting.partitions().iter().all(|it| !it.may_lack_initial_load())
    })
    .await;
    restart_alone(&mut region).await;
    assert_eq!(read_all(region.node(3), "imported", &keys).await, [Some(true); 8]);
    region.stop().await;
}

/// Leaves node 3 with everything that it had applied, and without a quorum.
async fn restart_alone(region: &mut Region) {
    region.node(3).context.engine.persist().unwrap();
    region.stop_nodes().await;
    region.start_node(3).await;
    let node = region.node(3);
    eventually("its replicas are there", async || {
        node.table("imported").is_some_and(|table| table.serves())
            && node
                .context
                .catalog()
                .partitions()
                .all(|record| node.context.hosting.has_replica(record.id))
    })
    .await;
}

/// Whether an eventually consistent read finds each item; `None` if it fails.
async fn read_all(node: &Node, table: &str, keys: &[String]) -> Vec<Option<bool>> {
    let table = node.table(table).unwrap();
    join_all(keys.iter().map(async |key| {
        let key = Key { partition: AttributeValue::S(key.clone()), sort: None };
        let read =
            rt::timeout(READ_ALONE_MAX, node.get(&table, key, Consistency::Eventual, None)).await;
        Some(read.ok()?.ok()?.item.is_some())
    }))
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dump_of_large_items_has_small_pages() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    let table = node.table("t").unwrap();
    let partition = table.partitions[0];
    let is_inside = |key: &String| {
        let key = Key { partition: AttributeValue::S(key.clone()), sort: None };
        let catalog = node.context.catalog();
        catalog.partition_at(table.id, &key.encode().into_bytes()).unwrap().id == partition
    };
    for key in (0..).map(|n| format!("k{n}")).filter(is_inside).take(8) {
        put(node, &key, &"x".repeat(390_000)).await;
    }
    let page_sizes = async || {
        let mut sizes = Vec::new();
        let mut after = None;
        loop {
            let call = AdminCall::Dump { table: "t".into(), partition: partition.0, after };
            let page = ItemPage::from_json(&node.call(call).await.unwrap());
            let page = page.unwrap();
            sizes.push(page.items.len());
            after = page.next;
            if after.is_none() {
                return sizes;
            }
        }
    };
    let has_all = async || page_sizes().await.iter().sum::<usize>() == 8;
    eventually("the replica has every item", has_all).await;
    assert_eq!(page_sizes().await, [6, 2]);
    region.stop().await;
}
