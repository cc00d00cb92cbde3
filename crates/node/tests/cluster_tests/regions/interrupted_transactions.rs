//! A transaction that is resolved after another region has written its item.

use crate::cluster_tests::harness::testing::{Cluster, answered, awake, eventually};
use meridian_api::backend::Backend;
use meridian_model::{AttributeValue, Item, Key};
use meridian_partition::transact::{
    Participant, Transact, TransactId, TransactRef, TransactResponse,
};
use meridian_partition::{Action, Returns, Write};
use meridian_replica::partitions::pipeline::TableSettings;
use meridian_replica::sleep::closed_replicas::SleepingPartition;
use meridian_runtime as rt;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transaction_does_not_overwrite_a_later_write() {
    let cluster = Cluster::global_table(2).await;
    cluster.put(1, "k", "first").await;
    cluster.shows(2, "k", "first").await;
    let node = cluster.node(1);
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let table = node.table("t").unwrap().id;
    let key = Key { partition: text("k"), sort: None };
    let partition = node.context.catalog().partition_at(table, key.encode().as_bytes()).unwrap().id;
    let hosted = awake(node, partition).await;
    let send = async |step: Transact| answered(async || hosted.transact(step.clone()).await).await;
    let item = Item::from([("pk".to_owned(), text("k")), ("v".to_owned(), text("interrupted"))]);
    let write = Write {
        key,
        action: Action::Put(item.into()),
        condition: None,
        returns: Returns::default(),
    };
    // Recovery leaves a transaction alone until its start time is in the past.
    let began_ms = node.now_ms() + 3_600_000;
    let head = TransactRef { id: TransactId(1), home: Participant { table, partition }, began_ms };
    let is_closed_asleep = || {
        let replica = hosted.replica.lock();
        let settings = TableSettings::default();
        SleepingPartition::of(&node.context.log, node.context.id(), &replica, settings, 0)
            .unwrap()
            .is_followed()
    };
    eventually("the cursor is stored", async || is_closed_asleep()).await;
    let prepared = send(Transact::Prepare(head, vec![write])).await;
    let TransactResponse::Prepared(_, held_ms) = prepared else { panic!("{prepared:?}") };
    assert!(!is_closed_asleep(), "liveness rounds would close the reserved version");

    // The versions of a new leader are ahead of its clock.
    rt::sleep(Duration::from_secs(1)).await;
    cluster.put(2, "k", "later").await;
    rt::sleep(Duration::from_secs(1)).await;
    send(Transact::Resolve(head.id, Some(held_ms))).await;
    for region in [1, 2] {
        cluster.shows(region, "k", "later").await;
    }
    cluster.stop().await;
}
