//! Nodes that are short of disk.

use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{
    TIMEOUT, answered, definition, eventually, get, put, strong_get,
};
use meridian_admin::Body;
use meridian_api::backend::{Backend, BackendError, ChangeError};
use meridian_model::{AttributeValue, Item, Key};
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_partition::{Action, Returns, Write, WriteOutcome};
use meridian_runtime as rt;
use meridian_storage::EngineKind;

fn leads(node: &Node) -> usize {
    node.context.hosting.groups().iter().filter(|group| group.leader_term().is_some()).count()
}

async fn try_put(node: &Node, key: &str) -> Result<WriteOutcome, BackendError> {
    let item = Item::from([("pk".to_owned(), AttributeValue::S(key.to_owned()))]);
    try_write(node, key, Action::Put(item.into())).await
}

/// Retries until the outcome is known.
async fn try_write(node: &Node, key: &str, action: Action) -> Result<WriteOutcome, BackendError> {
    let write = Write {
        key: Key { partition: AttributeValue::S(key.to_owned()), sort: None },
        action,
        condition: None,
        returns: Returns::default(),
    };
    let table = node.table("t").unwrap();
    answered(async || {
        match rt::timeout(TIMEOUT, node.write(&table, write.clone(), None)).await.unwrap() {
            Err(why @ (BackendError::Timeout | BackendError::Unavailable { .. })) => Err(why),
            answer => Ok(answer),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_short_of_disk_leads_nothing_and_the_region_goes_on() {
    let region = Region::start(EngineKind::Memory).await;
    region.set_free(2, FREE_MIN - 1);
    eventually("it leads nothing", async || {
        region.node(2).context.disk_space.refuses_writes() && leads(region.node(2)) == 0
    })
    .await;
    // Through it, too: it forwards, and stores what the leaders send.
    for n in 0..20 {
        put(region.node(2), &format!("k{n}"), "v").await;
    }
    eventually("it leads nothing still", async || leads(region.node(2)) == 0).await;
    region.is_whole().await;
    eventually("it is shown", async || {
        let status = status(region.node(1)).await.to_json();
        let nodes = status["nodes"].as_array().unwrap().iter();
        let short: Vec<bool> = nodes.map(|node| node["short_of_disk"].as_bool().unwrap()).collect();
        short == [false, true, false]
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_short_of_disk_refuses_writes_reads_on_and_resumes_by_itself() {
    let region = Region::start(EngineKind::Memory).await;
    put(region.node(1), "before", "v").await;
    for id in 1..=3 {
        region.set_free(id, FREE_MIN - 1);
    }
    eventually("all refuse", async || {
        region.nodes.values().all(|node| node.context.disk_space.refuses_writes())
    })
    .await;
    for id in 1..=3 {
        let refused = try_put(region.node(id), "refused").await;
        assert_eq!(refused, Err(BackendError::ShortOfDisk), "{id}");
        eventually("it reads on", async || {
            get(region.node(id), "before").await.as_deref() == Some("v")
        })
        .await;
    }
    eventually("a new table is refused for the same reason", async || {
        let created = region.node(1).create_table("new", definition(), Vec::new()).await;
        matches!(created, Err(ChangeError::Backend(BackendError::ShortOfDisk)))
    })
    .await;
    // A little more is not enough for a node that was short.
    region.set_free(1, FREE_MIN);
    assert_eq!(try_put(region.node(1), "refused").await, Err(BackendError::ShortOfDisk));
    for id in 1..=3 {
        region.set_free(id, 2 * FREE_MIN);
    }
    eventually("it takes writes again", async || try_put(region.node(2), "after").await.is_ok())
        .await;
    assert_eq!(get(region.node(1), "refused").await, None);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_are_accepted_while_half_of_the_reserve_is_left() {
    let region = Region::start(EngineKind::Memory).await;
    put(region.node(1), "first", "v").await;
    put(region.node(1), "second", "v").await;
    let shrink = async |free, is_refusing: fn(&Node) -> bool| {
        (1..=3).for_each(|id| region.set_free(id, free));
        eventually("all refuse", async || region.nodes.values().all(|it| is_refusing(it))).await;
    };
    shrink(FREE_MIN / 2, |node| node.context.disk_space.refuses_writes()).await;
    assert!(try_write(region.node(2), "first", Action::Delete).await.is_ok());
    shrink(FREE_MIN / 2 - 1, |node| node.context.disk_space.refuses_deletes()).await;
    let refused = try_write(region.node(2), "second", Action::Delete).await;
    assert_eq!(refused, Err(BackendError::ShortOfDisk));
    assert_eq!(strong_get(region.node(1), "t", "first").await, None);
    assert_eq!(strong_get(region.node(1), "t", "second").await.as_deref(), Some("v"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_full_while_the_engine_persists_stops_no_replica() {
    let region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "k", "before").await;
    meridian_storage::fault::set_full(&region.data(3), true);
    let groups = region.node(3).context.hosting.groups();
    for group in &groups {
        group.trigger_persist().await;
    }
    for n in 0..20 {
        put(region.node(1), &format!("k{n}"), "meanwhile").await;
    }
    meridian_storage::fault::set_full(&region.data(3), false);
    region.is_whole().await;
    assert!(groups.iter().all(|group| group.stop_reason().is_none()));
    region.stop().await;
}
