//! Transactions on strong tables, across conversions, reversals and the loss of a region. The cluster simulation checks
//! them under faults.

use super::{admin, isolate, region};
use crate::cluster_tests::harness::accounts::{
    self, KEYS, Request, TABLES, add, balance, key, send, succeeds, transaction,
};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, strong_get};
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{ConvertRequest, RevertRequest};
use meridian_api::backend::Backend;
use meridian_model::{AttributeValue, Item, Key};
use meridian_node::Node;
use meridian_partition::transact::{
    Participant, Transact, TransactId, TransactRef, TransactResponse,
};
use meridian_partition::{Action, Returns, Write};
use meridian_replica::partitions::strong::placement_of;
use meridian_runtime as rt;
use meridian_transactions::transact_at;
use meridian_wire::{ApiError, Operation};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;

/// Three regions of one node each, of which the first has these tables.
async fn start(tables: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(3, |options| options.options.partitions = 1).await;
    accounts::create(&cluster, 1, tables).await;
    cluster
}

fn names(tables: &[&str]) -> Vec<String> {
    tables.iter().map(|table| (*table).to_owned()).collect()
}

/// Begins to convert tables of region 1, with region 3 as their witness.
async fn begin_conversion(cluster: &Cluster, tables: &[&str]) {
    let request = ConvertRequest {
        tables: names(tables),
        replicas: vec![region(2)],
        witness: Some(region(3)),
        ..ConvertRequest::default()
    };
    admin(cluster.node(1), AdminCall::ConvertTables(Box::new(request))).await;
}

async fn await_strong(cluster: &Cluster, tables: &[&str]) {
    let is_strong = |node: &Node, table: &str| {
        let global = node.table(table).and_then(|table| table.global.clone());
        global.is_some_and(|it| it.strong.is_some() && !it.is_changing_consistency())
    };
    eventually("the tables are strong", async || {
        tables.iter().all(|table| cluster.nodes[..2].iter().all(|node| is_strong(node, table)))
    })
    .await;
}

async fn begin_reversal(keeper: &Node, tables: &[&str]) {
    let request = RevertRequest { tables: names(tables), ..RevertRequest::default() };
    admin(keeper, AdminCall::RevertTables(request)).await;
}

fn is_regional(node: &Node, table: &str) -> bool {
    node.table(table).unwrap().strong().is_none()
}

/// Adds 100 to an item of each table.
fn deposit(token: &str, tables: [&str; 2], name: &str) -> Request {
    transaction(token, tables.map(|table| json!({"Update": add(table, name)})))
}

/// Deposits in a region until `work` is done, and returns the number of deposits. Every error must be retryable.
async fn deposit_during(cluster: &Cluster, region: usize, work: impl Future<Output = ()>) -> u64 {
    let is_done = Cell::new(false);
    let mut count = 0;
    let deposits = async {
        while !is_done.get() {
            let request = deposit(&format!("deposit-{region}-{count}"), TABLES, "busy");
            answered(async || {
                let response = send(cluster, region, &request).await;
                assert!(!matches!(response, Err(ApiError::Validation(_))), "{response:?}");
                response
            })
            .await;
            count += 1;
            rt::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::join!(deposits, async {
        work.await;
        is_done.set(true);
    });
    count
}

/// The message with which a request is refused as invalid.
async fn refusal(cluster: &Cluster, region: usize, request: &Request) -> String {
    answered(async || match send(cluster, region, request).await {
        Err(ApiError::Validation(message)) => Ok(message),
        Ok(response) => panic!("it was accepted: {response}"),
        Err(error) => Err(error),
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn related_tables_keep_their_transactions_and_tokens_through_a_conversion_and_a_reversal() {
    let cluster = start(&TABLES).await;
    let early = KEYS.map(|name| deposit(&format!("early-{name}"), TABLES, name));
    let repeat_early = async |region: usize| {
        for request in &early {
            succeeds(&cluster, region, request).await;
        }
    };
    repeat_early(1).await;
    let converting = async {
        begin_conversion(&cluster, &TABLES).await;
        await_strong(&cluster, &TABLES).await;
    };
    let mut count = deposit_during(&cluster, 1, converting).await;

    isolate(&cluster, Some(1));
    repeat_early(2).await;
    let cut_off = deposit("cut-off", TABLES, "busy");
    eventually("the isolated region lets a router resend the request", async || {
        matches!(send(&cluster, 1, &cut_off).await, Err(ApiError::NoQuorum(_)))
    })
    .await;
    succeeds(&cluster, 2, &cut_off).await;
    isolate(&cluster, None);
    succeeds(&cluster, 1, &cut_off).await;
    count += 1;

    let keeper = cluster.node(2);
    let reverting = async {
        begin_reversal(keeper, &TABLES).await;
        eventually("it has ended", async || TABLES.iter().all(|it| is_regional(keeper, it))).await;
    };
    count += deposit_during(&cluster, 2, reverting).await;
    repeat_early(2).await;
    for table in TABLES {
        assert_eq!(balance(&cluster, 2, table, "busy").await, Some(100 * count), "{table}");
        for name in KEYS {
            assert_eq!(balance(&cluster, 2, table, name).await, Some(100), "{table} {name}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_table_has_transactions_but_not_with_a_regional_table() {
    let cluster = start(&TABLES).await;
    let [strong, regional] = TABLES;
    let node = cluster.node(1);
    answered(async || match node.make_strong(strong, vec![region(2)], Some(region(3))).await {
        Err(error) if is_regional(node, strong) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    })
    .await;
    await_strong(&cluster, &[strong]).await;
    let request = accounts::deposit("token", &KEYS);
    succeeds(&cluster, 2, &request).await;
    succeeds(&cluster, 1, &request).await;
    let reads = KEYS.map(|name| json!({"Get": key(strong, name)}));
    let read = (Operation::TransactGetItems, json!({"TransactItems": reads}));
    let found = succeeds(&cluster, 2, &read).await;
    for index in 0..KEYS.len() {
        assert_eq!(found["Responses"][index]["Item"]["n"]["N"], "100");
    }
    let message = refusal(&cluster, 1, &deposit("mixed", [regional, strong], "a")).await;
    assert!(message.contains(&format!("table {strong} is strongly")), "{message}");
    assert!(message.contains(&format!("table {regional} is not strongly")), "{message}");
    cluster.stop().await;
}

fn item_key() -> Key {
    Key { partition: AttributeValue::S("k".to_owned()), sort: None }
}

fn participant(node: &Node, table: &str) -> Participant {
    let table = node.table(table).unwrap().id;
    let catalog = node.context.catalog();
    let partition = catalog.partition_at(table, item_key().encode().as_bytes()).unwrap().id;
    Participant { table, partition }
}

async fn step(node: &Node, table: &str, step: Transact) -> TransactResponse {
    answered(async || transact_at(&node.context, participant(node, table), step.clone()).await)
        .await
}

/// Prepares a put of the value `new`, as the coordinator of a transaction does.
async fn prepare(node: &Node, table: &str, head: TransactRef) {
    let key = item_key();
    let value = AttributeValue::S("new".to_owned());
    let item = Item::from([("pk".to_owned(), key.partition.clone()), ("v".to_owned(), value)]);
    let put = Write {
        key,
        action: Action::Put(item.into()),
        condition: None,
        returns: Returns::default(),
    };
    let placement = placement_of(node.table(table).unwrap().strong().unwrap());
    // After an unknown outcome, the repeated step conflicts with its own intent.
    let response =
        step(node, table, Transact::PrepareShared(head, placement, None, vec![put])).await;
    assert_ne!(response, TransactResponse::Aborted);
}

/// Commits a transaction on both tables at its home, the first table. A time in the future defers the home's recovery.
async fn commit_at_home(node: &Node) -> TransactRef {
    let participants = TABLES.map(|table| participant(node, table));
    let began_ms = node.now_ms() + 600_000;
    let head = TransactRef { id: TransactId(1), home: participants[0], began_ms };
    prepare(node, TABLES[0], head).await;
    let commit = Transact::Commit(head, None, participants.into(), began_ms);
    assert_eq!(step(node, TABLES[0], commit).await, TransactResponse::Committed(began_ms));
    head
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reversal_waits_for_the_transactions_that_its_table_has_committed() {
    let cluster = start(&TABLES).await;
    let [home, other] = TABLES;
    let node = cluster.node(1);
    begin_conversion(&cluster, &TABLES).await;
    await_strong(&cluster, &TABLES).await;
    let head = commit_at_home(node).await;
    prepare(node, other, head).await;

    begin_reversal(node, &[home]).await;
    eventually("the drain has reached the table's other partition", async || {
        let partitions = node.table(home).unwrap().partitions.clone();
        let mut marks = partitions.iter().filter_map(|id| node.context.hosting.marks(*id));
        marks.any(|marks| !marks.placement.is_shared)
    })
    .await;
    rt::sleep(Duration::from_secs(1)).await;
    assert!(!is_regional(node, home), "the other regions would lose the decision");
    for table in TABLES {
        step(node, table, Transact::Resolve(head.id, Some(node.now_ms()))).await;
    }
    step(node, home, Transact::Finish(head.id)).await;
    eventually("the reversal ends", async || is_regional(node, home)).await;
    succeeds(&cluster, 1, &accounts::deposit("regional", &KEYS)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_region_lacks_the_home_recovers_a_committed_transaction() {
    let cluster = start(&TABLES).await;
    let [home, other] = TABLES;
    let node = cluster.node(1);
    let late = cluster.node(2);
    begin_conversion(&cluster, &[other]).await;
    await_strong(&cluster, &[other]).await;
    late.context.tasks.set_suspended("global tables", true);
    begin_conversion(&cluster, &[home]).await;
    eventually("the home has its final partitions", async || {
        let table = node.table(home).unwrap();
        table.strong().is_some_and(|strong| !strong.partitions.is_empty())
    })
    .await;
    let head = commit_at_home(node).await;
    let write = (Operation::UpdateItem, add(other, "k"));
    eventually("the late region leads", async || {
        succeeds(&cluster, 2, &write).await;
        rt::sleep(Duration::from_millis(200)).await;
        let hosted = late.context.hosting.partition(participant(late, other).partition);
        hosted.is_some_and(|hosted| hosted.group.leader_term().is_some())
    })
    .await;

    prepare(late, other, TransactRef { began_ms: late.now_ms(), ..head }).await;
    eventually("the intent is resolved", async || {
        strong_get(late, other, "k").await.as_deref() == Some("new")
    })
    .await;
    late.context.tasks.set_suspended("global tables", false);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_regions_release_the_intents_of_a_region_that_is_cut_off() {
    let cluster = start(&TABLES).await;
    let node = cluster.node(1);
    begin_conversion(&cluster, &TABLES).await;
    await_strong(&cluster, &TABLES).await;
    let home = participant(node, TABLES[0]);
    let head = TransactRef { id: TransactId(1), home, began_ms: node.now_ms() };
    for table in TABLES {
        prepare(node, table, head).await;
    }

    isolate(&cluster, Some(1));
    succeeds(&cluster, 2, &deposit("after", TABLES, "k")).await;
    for table in TABLES {
        assert_eq!(balance(&cluster, 2, table, "k").await, Some(100), "{table}");
    }
    cluster.stop().await;
}
