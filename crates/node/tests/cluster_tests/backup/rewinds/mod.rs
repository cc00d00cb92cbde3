//! Rewinds of a regional table: what they select, and what they write.

mod consumers;
mod lifecycle;
mod regions;

use super::archive::latest_ms;
use super::catalogue::{from, restored};
use crate::cluster_tests::harness::testing::{
    Cluster, answered, delete, eventually, put, set_recovery, strong_get, write_with_retries,
};
use crate::cluster_tests::tables::indexes::{added, all, equals_the_table, is_active, update};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError, RestoreKind, RewindCall};
use meridian_admin::types::{
    LeftItems, LeftItemsRequest, OperationState, Rewind, RewindCounts, RewindPreview, RewindRequest,
};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_control::region::{BulkCaller, Setting, TableSettings};
use meridian_model::{AttributeValue, Item, Number};
use meridian_node::{Node, NodeOptions};
use meridian_partition::Action;
use meridian_runtime as rt;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

async fn start(regions: u64, change: impl Fn(&mut NodeOptions)) -> Cluster {
    let store = Arc::new(object_store::memory::InMemory::new());
    let archive = ArchiveOptions::new(store, MasterKey::new([7; 32]));
    let cluster = Cluster::start_with(regions, |options| {
        options.archive = Some(archive.clone());
        change(options);
    });
    let cluster = cluster.await;
    cluster.make_table().await;
    cluster
}

async fn enable_recovery(node: &Node) {
    set_recovery(node, Some(7)).await;
    eventually("the history has begun", async || latest_ms(node).await > 0).await;
}

/// A time between the earlier and the later writes. The versions of a new leader are up to 250 ms ahead.
async fn moment(node: &Node) -> u64 {
    rt::sleep(Duration::from_millis(300)).await;
    let now_ms = node.now_ms();
    rt::sleep(Duration::from_millis(5)).await;
    now_ms
}

fn between(to_ms: u64, until_ms: u64) -> RewindRequest {
    RewindRequest { table: "t".into(), to_ms, until_ms: Some(until_ms), ..RewindRequest::default() }
}

fn only_value(value: &str, request: RewindRequest) -> RewindRequest {
    let values = Some([(":v".to_owned(), json!({"S": value}))].into());
    RewindRequest { filter: Some("v = :v".into()), values, ..request }
}

async fn send_as<R: Body>(
    node: &Node,
    caller: Option<BulkCaller>,
    call: RewindCall,
) -> Result<R, AdminError> {
    let call = AdminCall::Rewind { call: Box::new(call), caller };
    answered(async || match node.call(call.clone()).await {
        Err(AdminError::Unavailable(reason)) => Err(reason),
        result => Ok(result.map(|json| R::from_json(&json).unwrap())),
    })
    .await
}

async fn preview(node: &Node, request: &RewindRequest) -> Result<RewindPreview, AdminError> {
    send_as(node, None, RewindCall::Preview(request.clone())).await
}

async fn begin(node: &Node, request: &RewindRequest) -> Rewind {
    send_as(node, None, RewindCall::Start(request.clone())).await.unwrap()
}

async fn reaches(node: &Node, rewind: &Rewind, holds: impl Fn(&Rewind) -> bool) -> Rewind {
    answered(async || {
        let json = node.call(AdminCall::RewindProgress { id: rewind.id.clone() }).await;
        let latest = Rewind::from_json(&json.map_err(|error| error.to_string())?).unwrap();
        if holds(&latest) { Ok(latest) } else { Err(format!("{latest:?}")) }
    })
    .await
}

async fn ended(node: &Node, rewind: &Rewind) -> Rewind {
    reaches(node, rewind, |it| it.ended_ms.is_some()).await
}

async fn rewind(node: &Node, request: &RewindRequest) -> Rewind {
    let rewind = ended(node, &begin(node, request).await).await;
    assert_eq!(rewind.state, OperationState::Completed, "{rewind:?}");
    rewind
}

async fn left(node: &Node, request: &RewindRequest, rewind: &Rewind) -> Vec<String> {
    let started_ms = Some(rewind.started_ms);
    let rewind = request.clone();
    let call = RewindCall::Left(LeftItemsRequest { rewind, started_ms, after: None });
    let page: LeftItems = send_as(node, None, call).await.unwrap();
    let mut keys =
        Vec::from_iter(page.items.iter().map(|it| it.key["pk"]["S"].as_str().unwrap().to_owned()));
    keys.sort();
    keys
}

/// Restored, recreated, deleted, and changed later.
fn counted(counts: RewindCounts) -> [u64; 4] {
    [counts.restored, counts.recreated, counts.deleted, counts.changed_later]
}

/// Applies words such as `a=1`, which puts a value, and `a=`, which deletes the item.
async fn write(node: &Node, words: &str) {
    for (key, value) in words.split(' ').filter_map(|word| word.split_once('=')) {
        if value.is_empty() { delete(node, key).await } else { put(node, key, value).await }
    }
}

/// Waits until the table consists of these words.
async fn holds(node: &Node, words: &str) {
    answered(async || {
        let items = all(node, None).await.unwrap_or_default();
        let found = Vec::from_iter(items.iter().map(|(key, value)| format!("{key}={value}")));
        if found.join(" ") == words { Ok(()) } else { Err(found) }
    })
    .await;
}

async fn split(node: &Node) {
    let partitions = node.table("t").unwrap().partitions.clone();
    let table = "t".to_owned();
    let call = AdminCall::PartitionSplit { table, partition: partitions[0].0 };
    eventually("the partition is split", async || {
        let _ = node.call(call.clone()).await;
        node.table("t").unwrap().partitions.len() > partitions.len()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_period_is_undone_across_splits_and_that_is_undone_in_turn() {
    let cluster = start(1, |options| options.options.partitions = 1).await;
    let node = cluster.node(1);
    update(node, &added("by-v")).await;
    is_active(node, "by-v").await;
    write(node, "a=1 b=1 c=1").await;
    enable_recovery(node).await;
    split(node).await;
    write(node, "d=1 e=1 f=1").await;
    let to_ms = moment(node).await;
    write(node, "a=bad b=bad b= c=bad").await;
    split(node).await;
    write(node, "d=bad e=good f= g=bad").await;
    let until_ms = moment(node).await;
    write(node, "c=later").await;

    let whole = preview(node, &between(to_ms, until_ms)).await.unwrap();
    assert_eq!(counted(whole.counts), [3, 2, 1, 1]);
    let example = whole.examples.iter().find(|it| it.key["pk"]["S"] == "b").unwrap();
    assert_eq!((example.action.as_str(), &example.current), ("recreate", &None));
    assert_eq!(example.rewound.as_ref().unwrap()["v"]["S"], "1");

    // This write follows the request, and precedes the rewind.
    let request = only_value("bad", between(to_ms, until_ms));
    node.context.tasks.set_suspended("rewinds", true);
    let started = begin(node, &request).await;
    write(node, "d=meanwhile").await;
    let undo_to_ms = moment(node).await;
    node.context.tasks.set_suspended("rewinds", false);
    let first = ended(node, &started).await;
    assert_eq!(counted(first.counts), [1, 1, 1, 2], "{first:?}");
    holds(node, "a=1 b=1 c=later d=meanwhile e=good").await;
    equals_the_table(node, "by-v", 5).await;

    let second = rewind(node, &between(undo_to_ms, first.ended_ms.unwrap())).await;
    assert_eq!(counted(second.counts), [1, 1, 1, 0]);
    holds(node, "a=bad c=later d=meanwhile e=good g=bad").await;
    assert_eq!(left(node, &request, &first).await, ["c", "d"]);

    let one_key = RewindRequest {
        key_condition: Some("pk = :k".into()),
        values: Some([(":k".to_owned(), json!({"S": "c"}))].into()),
        overwrite: true,
        ..between(to_ms, until_ms)
    };
    assert_eq!(counted(rewind(node, &one_key).await.counts), [1, 0, 0, 0]);
    holds(node, "a=bad c=1 d=meanwhile e=good g=bad").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_items_and_those_that_an_index_refuses_are_not_written() {
    let cluster = start(1, |_| ()).await;
    let node = cluster.node(1);
    let put_number = async |key: &str, name: &str, number: u64| {
        let number = AttributeValue::N(Number::parse(&number.to_string()).unwrap());
        let item = [("pk".to_owned(), AttributeValue::S(key.into())), (name.to_owned(), number)];
        write_with_retries(node, "t", key, &Action::Put(Item::from(item).into())).await;
    };
    let past_s = node.now_ms() / 1000 - 60;
    enable_recovery(node).await;
    put_number("expired", "due", past_s).await;
    put_number("number", "v", 1).await;
    write(node, "kept=1").await;
    let to_ms = moment(node).await;
    put_number("kept", "due", past_s).await;
    write(node, "number=text").await;
    let ttl = TableSettings { ttl: Setting::Set("due".into()), ..TableSettings::default() };
    answered(async || node.update_table("t", ttl.clone()).await).await;
    holds(node, "number=text").await;
    update(node, &added("by-v")).await;

    let request = between(to_ms, moment(node).await);
    let done = rewind(node, &request).await;
    let expected = RewindCounts { recreated: 1, invalid: 1, expired: 1, ..RewindCounts::default() };
    assert_eq!(done.counts, expected);
    assert_eq!(strong_get(node, "t", "kept").await.unwrap(), "1");
    assert_eq!(left(node, &request, &done).await, ["number"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_item_gets_an_expired_state_only_once_time_to_live_is_disabled() {
    let cluster = start(1, |_| ()).await;
    let node = cluster.node(1);
    let set_ttl = async |ttl: Setting<String>| {
        let settings = TableSettings { ttl, ..TableSettings::default() };
        answered(async || node.update_table("t", settings.clone()).await).await;
    };
    let past_s = node.now_ms() / 1000 - 60;
    let old = Item::from([
        ("pk".to_owned(), AttributeValue::S("a".into())),
        ("v".to_owned(), AttributeValue::S("old".into())),
        ("due".to_owned(), AttributeValue::N(Number::parse(&past_s.to_string()).unwrap())),
    ]);
    enable_recovery(node).await;
    write_with_retries(node, "t", "a", &Action::Put(old.into())).await;
    let to_ms = moment(node).await;
    write(node, "a=renewed").await;
    let request = between(to_ms, moment(node).await);
    set_ttl(Setting::Set("due".into())).await;

    let expected = RewindCounts { expired: 1, ..RewindCounts::default() };
    assert_eq!(preview(node, &request).await.unwrap().counts, expected);
    let done = rewind(node, &request).await;
    assert_eq!(done.counts, expected);
    assert_eq!(left(node, &request, &done).await, ["a"]);
    holds(node, "a=renewed").await;

    set_ttl(Setting::Unset).await;
    assert_eq!(counted(rewind(node, &request).await.counts), [1, 0, 0, 0]);
    holds(node, "a=old").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_at_which_another_table_had_the_name_is_refused() {
    let cluster = start(1, |_| ()).await;
    let node = cluster.node(1);
    let archived_moment = async || {
        let at_ms = moment(node).await;
        eventually("it is archived", async || latest_ms(node).await > at_ms).await;
        at_ms
    };
    enable_recovery(node).await;
    let before_copy_ms = archived_moment().await;
    restored(node, from("t"), "copy", Some(before_copy_ms), RestoreKind::AllSettings).await;
    eventually("the copy has a history", async || {
        let copy = node.table("copy").unwrap();
        node.archive.restorable_window(&copy).await.is_ok_and(|it| it.is_some())
    })
    .await;
    let before_swap_ms = archived_moment().await;
    let copy = node.table("copy").unwrap().id;
    let swap = AdminCall::TableSwap { first: "t".into(), second: "copy".into() };
    node.call(swap).await.unwrap();
    eventually("the copy has the name", async || node.table("t").unwrap().id == copy).await;

    for to_ms in [before_copy_ms, before_swap_ms] {
        let error = preview(node, &between(to_ms, node.now_ms())).await.unwrap_err().to_string();
        assert!(error.contains("`meridian admin restore t t-"), "{error}");
    }
    answered(async || {
        let to_ms = moment(node).await;
        preview(node, &between(to_ms, moment(node).await)).await
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_cannot_be_served_says_why() {
    let refused = async |node: &Node, request: RewindRequest, reason: &str| {
        let error = preview(node, &request).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    };
    let cluster = start(1, |_| ()).await;
    let node = cluster.node(1);
    let now_ms = node.now_ms();
    let valid = || between(now_ms - 9000, now_ms);
    refused(node, RewindRequest { table: "other".into(), ..valid() }, "there is no table").await;
    refused(node, between(now_ms, now_ms), "must end after").await;
    refused(node, between(now_ms, u64::MAX), "is in the future").await;
    refused(node, RewindRequest { items_per_s_max: Some(0), ..valid() }, "at least 1").await;
    refused(node, RewindRequest { values: None, ..only_value("", valid()) }, ":v").await;
    refused(node, RewindRequest { filter: None, ..only_value("", valid()) }, "Values").await;
    let values = Some([(":v".to_owned(), json!("text"))].into());
    refused(node, RewindRequest { values, ..only_value("", valid()) }, "DynamoDB's JSON").await;
    refused(node, valid(), "recovery is not enabled").await;
    set_recovery(node, Some(7)).await;
    refused(node, valid(), "its history begins at").await;
    cluster.stop().await;
}
