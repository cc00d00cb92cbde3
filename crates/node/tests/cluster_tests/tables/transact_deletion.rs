//! Deleting the table that holds a transaction's decision leaves the transaction atomic in the other tables.

use crate::cluster_tests::harness::accounts;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, awake, change, eventually, strong_get,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::Backend;
use meridian_model::{AttributeValue, Item, Key};
use meridian_node::Node;
use meridian_partition::transact::{
    Participant, Transact, TransactId, TransactRef, TransactResponse,
};
use meridian_partition::{Action, Returns, Write};
use meridian_transactions::transact_at;
use serde_json::json;

const TABLES: [&str; 3] = ["home", "second", "third"];

async fn start() -> Cluster {
    let cluster = accounts::start(1, 1, &TABLES).await;
    eventually("it is fenced", async || {
        cluster.node(1).context.control.region_state().has_conditional_commands()
    })
    .await;
    cluster
}

async fn delete_home(node: &Node) {
    let is_deleted = || node.table("home").is_none_or(|table| !table.serves());
    change(async || node.delete_table("home").await, is_deleted).await;
    eventually("the table is removed", async || node.table("home").is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_waits_for_the_transactions_that_its_table_has_committed() {
    let cluster = start().await;
    let node = cluster.node(1);
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let key = Key { partition: text("k"), sort: None };
    let places = TABLES.map(|name| {
        let table = node.table(name).unwrap().id;
        let key = key.encode().into_bytes();
        Participant {
            table,
            partition: node.context.catalog().partition_at(table, &key).unwrap().id,
        }
    });
    let item = Item::from([("pk".to_owned(), text("k")), ("v".to_owned(), text("new"))]);
    let put = Write {
        key,
        action: Action::Put(item.into()),
        condition: None,
        returns: Returns::default(),
    };
    let send = async |place, step: Transact| {
        answered(async || transact_at(&node.context, place, step.clone()).await).await
    };
    // A time in the future defers the recovery until the deletion has begun.
    let head =
        TransactRef { id: TransactId(1), home: places[0], began_ms: node.now_ms() + 600_000 };
    for place in places {
        send(place, Transact::Prepare(head, vec![put.clone()])).await;
    }
    let decision =
        send(head.home, Transact::Commit(head, None, places.into(), head.began_ms)).await;
    let TransactResponse::Committed(at_ms) = decision else { panic!("{decision:?}") };
    send(places[1], Transact::Resolve(head.id, Some(at_ms))).await;

    delete_home(node).await;
    for table in &TABLES[1..] {
        assert_eq!(strong_get(node, table, "k").await.as_deref(), Some("new"), "{table}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_operator_ends_a_deletion_that_waits_for_an_unavailable_partition() {
    let cluster = start().await;
    let node = cluster.node(1);
    let force = async || match node.call(AdminCall::TableForceDrop { table: "home".into() }).await {
        Err(AdminError::Unavailable(why)) => Err(why),
        result => Ok(result),
    };
    assert!(matches!(answered(force).await, Err(AdminError::Refused(_))));
    let partition = node.table("home").unwrap().partitions[0];
    let hosted = awake(node, partition).await;
    eventually("its pipeline has stopped", async || hosted.stop_if_idle().await).await;
    drop(hosted);
    change(async || node.delete_table("home").await, || !node.table("home").unwrap().serves())
        .await;

    let findings = async || node.call(AdminCall::Status).await.unwrap()["table_findings"].clone();
    let stalled = json!([{
        "region": "region-1",
        "table": "home",
        "kind": "StalledDeletion",
        "settings": [format!("partition {partition} is unavailable")],
    }]);
    eventually("the deletion is reported", async || findings().await == stalled).await;
    assert!(node.table("home").is_some());
    answered(force).await.unwrap();
    eventually("the table is removed", async || node.table("home").is_none()).await;
    eventually("the report ends", async || findings().await.is_null()).await;
    cluster.stop().await;
}
