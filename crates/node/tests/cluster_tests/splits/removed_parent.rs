//! A restart between the deletion of a retired parent's state and that of its log.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{eventually, put};
use meridian_api::backend::Backend;
use meridian_partition::layout;
use meridian_runtime as rt;
use meridian_storage::{Batch, EngineKind};
use std::time::Duration;

/// A catalog from before the split does not show that the items in the parent's range belong to its children.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_replica_deletes_no_items_until_the_catalog_is_current() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "k", "v").await;
    let table = region.node(1).table("t").unwrap();
    let are_open = |region: &Region| {
        table.partitions.iter().all(|id| region.node(1).context.hosting.has_replica(*id))
    };
    eventually("the replicas are open", async || are_open(&region)).await;
    region.stop_node(2).await;
    region.stop_node(3).await;

    let inherited = layout::item_key(table.id, b"an item of a child");
    let mut batch = Batch::new();
    for id in &table.partitions {
        let hosted = region.node(1).context.hosting.partition(*id);
        region.node(1).context.hosting.take_partition(*id);
        if let Some(hosted) = hosted {
            hosted.group.shutdown().await;
        }
        batch.delete(layout::header_key(*id));
    }
    batch.put(inherited.clone(), [1]);
    region.node(1).context.engine.write(batch).unwrap();
    region.node(1).context.engine.persist().unwrap();
    region.stop_node(1).await;

    region.start_node(1).await;
    rt::sleep(Duration::from_secs(2)).await;
    assert!(region.node(1).context.engine.get(&inherited).unwrap().is_some());

    // The current catalog shows no children, so the item is a leftover.
    region.start_node(2).await;
    region.start_node(3).await;
    eventually("the replicas are open again", async || are_open(&region)).await;
    assert!(region.node(1).context.engine.get(&inherited).unwrap().is_none());
    region.stop().await;
}
