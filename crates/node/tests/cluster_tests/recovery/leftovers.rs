//! What is left of a replica that its node did not remove: it was down, or was stopped meanwhile.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{change, eventually, get, make_table, put};
use meridian_api::backend::Backend;
use meridian_base::{GroupId, Position};
use meridian_partition::{layout, leftovers};
use meridian_placement::replicas::partitions::close;
use meridian_storage::{Batch, EngineKind, LogRecord};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_and_the_items_of_a_replica_that_is_gone_go() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let gone = region.node(1).table("t").unwrap();
    put(region.node(1), "k", "gone").await;
    let node = region.node(1);
    change(async || node.delete_table("t").await, || node.table("t").is_none()).await;
    eventually("the table is gone", async || {
        region
            .nodes
            .values()
            .all(|node| node.table("t").is_none() && node.context.hosting.partitions().is_empty())
    })
    .await;
    make_table(region.node(1)).await;
    put(region.node(1), "k", "here").await;
    // As if it had been stopped before it removed anything.
    let partition = gone.partitions[0];
    let node = region.node(3);
    let group = GroupId::Partition(partition).to_u64();
    // The removal deletes the log last, and would take the one below with it.
    eventually("the replica is removed", async || !node.context.log.has_group(group)).await;
    let vote = LogRecord::Vote { group, bytes: vec![1] };
    let entry = LogRecord::Entry { group, index: 1, term: 1, payload: vec![1] };
    node.context.log.write_durably(vec![vote, entry]).await.unwrap();
    let item = layout::item_key(gone.id, b"k");
    let change = layout::change_key(partition, Position(1));
    let mut batch = Batch::new();
    batch.put(item.clone(), b"left".to_vec());
    batch.put(change.clone(), b"left".to_vec());
    node.context.engine.write(batch).unwrap();
    node.context.engine.persist().unwrap();
    region.stop_node(3).await;
    region.start_node(3).await;
    let node = region.node(3);
    eventually("its log is gone", async || !node.context.log.has_group(group)).await;
    assert_eq!(
        (node.context.engine.get(&item).unwrap(), node.context.engine.get(&change).unwrap()),
        (None, None)
    );
    region.is_whole().await;
    let here = node.table("t").unwrap();
    assert_eq!(
        leftovers::stored_tables(node.context.engine.as_ref())
            .unwrap()
            .into_iter()
            .collect::<Vec<_>>(),
        [here.id]
    );
    assert_eq!(get(node, "k").await.as_deref(), Some("here"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_given_back_keeps_its_data() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(3);
    eventually("the node knows the table", async || node.table("t").is_some()).await;
    let partition = node.table("t").unwrap().partitions[0];
    let has_data = || node.context.engine.get(&layout::header_key(partition)).unwrap().is_some();
    eventually("the replica has applied an entry", async || has_data()).await;
    // The node acts on an earlier state, in which the replica had been moved away.
    assert!(!close(&node.replicas, partition, true).await);
    assert!(has_data() && node.context.log.has_group(GroupId::Partition(partition).to_u64()));
    region.stop().await;
}
