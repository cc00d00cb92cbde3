//! Splits and what depends on a partition's history: indexes, other regions, and idempotency tokens.

use super::{fill, parents_are_removed, split_all};
use crate::cluster_tests::harness::testing::{Cluster, answered, delete, eventually};
use crate::cluster_tests::tables::indexes::{added, all, equals_the_table, is_active, update};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::Backend;
use meridian_api::transactions::transact::{TransactToken, TransactWrite, TransactWriteOutcome};
use meridian_model::{AttributeValue, Item, Key};
use meridian_node::Node;
use meridian_partition::{Action, Consumer, Returns, Write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_follows_its_table_while_both_split() {
    let cluster = Cluster::start(1).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    let writing = async {
        for round in 0..6 {
            fill(node, 30, &format!("v{round}")).await;
        }
    };
    let splitting = async {
        for table in ["t", "t/by-v", "t"] {
            split_all(node, table).await;
        }
    };
    futures_util::future::join(writing, splitting).await;
    equals_the_table(node, "by-v", 30).await;
    parents_are_removed(node).await;
    fill(node, 30, "last").await;
    equals_the_table(node, "by-v", 30).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn children_replicate_only_after_their_ancestors() {
    let cluster = Cluster::global_table(2).await;
    let here = cluster.node(1);
    let there = cluster.node(2);
    here.context.options.switch.set(true);
    fill(here, 20, "before").await;
    split_all(here, "t").await;
    split_all(here, "t").await;
    delete(here, "k0").await;
    cluster.put(1, "k1", "after").await;
    let table = here.table("t").unwrap();
    assert_eq!(table.retired_partitions().count(), 6, "the parents have changes to deliver");
    let waits =
        |id| here.context.hosting.marks(id).unwrap().awaited_birth(Consumer::Region(2)).is_some();
    assert!(table.partitions.iter().copied().all(waits));
    here.context.options.switch.set(false);
    split_all(there, "t").await;
    let evacuate = AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    answered(async || there.call(evacuate.clone()).await).await;
    assert_eq!(cluster.get(2, "k0").await, None);
    assert_eq!(cluster.get(2, "k1").await.as_deref(), Some("after"));
    assert_eq!(cluster.get(2, "k19").await.as_deref(), Some("before"));
    let forwarded = answered(async || all(here, None).await.ok_or("no answer")).await;
    assert_eq!(
        forwarded.len(),
        19,
        "each frozen partition forwards only its part of a strong scan"
    );
    let is_drained = |id| !here.context.hosting.marks(id).unwrap().is_draining();
    assert!(
        table
            .retired_partitions()
            .filter(|id| here.context.hosting.has_replica(*id))
            .all(is_drained)
    );
    eventually("only the leaves are remembered", async || {
        let heard = there.replication.regions.received_of(table.id);
        !heard.is_empty() && heard.iter().all(|one| table.partitions.contains(&one.partition))
    })
    .await;
    cluster.stop().await;
}

async fn transact(node: &Node, value: &str) -> TransactWriteOutcome {
    let put = |n: usize| {
        let pk = AttributeValue::S(format!("k{n}"));
        let v = AttributeValue::S(value.to_owned());
        let action =
            Action::Put(Item::from([("pk".to_owned(), pk.clone()), ("v".to_owned(), v)]).into());
        let write = Write {
            key: Key { partition: pk, sort: None },
            action,
            condition: None,
            returns: Returns::default(),
        };
        TransactWrite { table: node.table("t").unwrap(), write }
    };
    let token = TransactToken { token: "once".to_owned(), fingerprint: value.len() as u64 };
    answered(async || {
        match node.transact_write((0..6).map(put).collect(), Some(token.clone()), None).await {
            Ok(TransactWriteOutcome::InProgress) => Err(None),
            outcome => outcome.map_err(Some),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_is_recognized_two_generations_later_in_every_region() {
    let cluster = Cluster::global_table(2).await;
    transact(cluster.node(1), "first").await;
    for n in 0..6 {
        cluster.shows(2, &format!("k{n}"), "first").await;
    }
    cluster.put(1, "k0", "later").await;
    for region in [1, 2] {
        let node = cluster.node(region);
        split_all(node, "t").await;
        split_all(node, "t").await;
        assert!(
            matches!(transact(node, "first").await, TransactWriteOutcome::AlreadyApplied),
            "region {region}"
        );
        assert!(matches!(transact(node, "another").await, TransactWriteOutcome::ParameterMismatch));
        cluster.shows(region, "k0", "later").await;
    }
    cluster.stop().await;
}
