//! Streams of whole regions: every change once and in order, over leaders and regions.

use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{Cluster, answered, awake, change, eventually, put};
use crate::cluster_tests::sleep::idle::fall_asleep;
use meridian_admin::Body;
use meridian_api::backend::Backend;
use meridian_api::streams::{StreamChange, StreamRead};
use meridian_base::{PartitionId, Position};
use meridian_control::region::{RegionState, Setting, TableSettings};
use meridian_control::table::{StreamView, TableStatus};
use meridian_model::{AttributeValue, Item};
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_partition::Consumer;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) async fn turn_on(node: &Node) {
    let stream = Setting::Set(StreamView::NewAndOldImages);
    let settings = TableSettings { stream, ..TableSettings::default() };
    let is_set = || node.table("t").is_some_and(|table| table.definition.stream.is_some());
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
    eventually("the stream is on", async || {
        node.table("t").is_some_and(|table| {
            table.status == TableStatus::Active
                && table.definition.stream.is_some()
                && table.streamless.is_empty()
        })
    })
    .await;
}

/// Turns the stream on in every region.
pub(crate) async fn turn_on_everywhere(cluster: &Cluster) {
    turn_on(cluster.node(1)).await;
    eventually("the stream is on everywhere", async || {
        cluster.nodes.iter().all(|node| {
            let table = node.table("t").unwrap();
            table.definition.stream.is_some() && table.streamless.is_empty()
        })
    })
    .await;
}

/// The text of an item before and after a change.
type Images = (Option<String>, Option<String>);

/// A consumer of all shards, as a client would be one.
#[derive(Default)]
struct StreamClient {
    after: BTreeMap<PartitionId, Position>,
    /// What was told of each item, in the order in which it came.
    told: BTreeMap<String, Vec<Images>>,
}

fn text(item: Option<&Item>, name: &str) -> Option<String> {
    match item?.get(name) {
        Some(AttributeValue::S(text)) => Some(text.clone()),
        _ => None,
    }
}

impl StreamClient {
    /// Reads what is there; true when there was something.
    async fn read(&mut self, node: &Arc<Node>) -> bool {
        let table = node.table("t").unwrap();
        let mut any = false;
        for partition in table.partitions.clone() {
            let after = match self.after.get(&partition) {
                Some(after) => *after,
                None => {
                    let read = StreamRead { after: Position(0), limit: 0 };
                    let Ok(page) = node.stream_page(&table, partition, read).await else {
                        continue;
                    };
                    page.kept_after
                }
            };
            let read = StreamRead { after, limit: 7 };
            let Ok(page) = node.stream_page(&table, partition, read).await else { continue };
            assert!(page.kept_after <= after, "changes were trimmed before they were read");
            for StreamChange { old, new, .. } in &page.changes {
                let key = text(new.as_ref().or(old.as_ref()), "pk").unwrap();
                let change = (text(old.as_ref(), "v"), text(new.as_ref(), "v"));
                self.told.entry(key).or_default().push(change);
            }
            any |= !page.changes.is_empty();
            let next = page.changes.last().map_or(after, |last| last.position);
            self.after.insert(partition, next);
        }
        any
    }

    /// Each item was told to go from nothing through all of these values.
    fn is_whole(&self, key: &str, values: &[String]) -> bool {
        let mut wanted = Vec::new();
        let mut before = None;
        for value in values {
            wanted.push((before, Some(value.clone())));
            before = Some(value.clone());
        }
        self.told.get(key) == Some(&wanted)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_delivered_once_and_in_order_across_leaders() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fall_asleep(region.nodes.values()).await;
    turn_on(region.node(1)).await;
    let mut consumer = StreamClient::default();
    let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut write = async |region: &Region, round: u64| {
        for n in 0..12 {
            let key = format!("k{n}");
            let value = format!("round-{round}");
            put(region.node(1), &key, &value).await;
            values.entry(key).or_default().push(value);
        }
    };
    write(&region, 0).await;
    for (round, stopped) in [(1, 2), (2, 3)] {
        region.stop_node(stopped).await;
        write(&region, round).await;
        consumer.read(region.node(1)).await;
        region.start_node(stopped).await;
        region.is_ready().await;
        write(&region, round + 10).await;
    }
    eventually("all changes are told", async || {
        consumer.read(region.node(2)).await;
        values.iter().all(|(key, values)| consumer.is_whole(key, values))
    })
    .await;
    assert!(!consumer.read(region.node(3)).await);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_region_streams_the_writes_of_all_regions() {
    let cluster = Cluster::global_table(2).await;
    turn_on_everywhere(&cluster).await;
    let mut consumers = [StreamClient::default(), StreamClient::default()];
    for n in 0..6 {
        let region = 1 + n % 2;
        cluster.put(region, &format!("k{n}"), "one").await;
        cluster.shows(3 - region, &format!("k{n}"), "one").await;
        cluster.put(3 - region, &format!("k{n}"), "two").await;
    }
    for (region, consumer) in [1, 2].into_iter().zip(&mut consumers) {
        eventually("all changes are told", async || {
            consumer.read(cluster.node(region)).await;
            let values = ["one".to_owned(), "two".to_owned()];
            (0..6).all(|n| consumer.is_whole(&format!("k{n}"), &values))
        })
        .await;
    }
    cluster.stop().await;
}

/// Another node may hear of a change only after it was acknowledged. By what it knew before, it would let go
/// of changes that a new stream, backup or archive has still to read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_lets_go_of_changes_by_an_older_state_of_its_region() {
    let region = Region::start(EngineKind::Memory).await;
    turn_on(region.node(1)).await;
    let partition = region.node(1).table("t").unwrap().partitions[0];
    eventually("the stream reads on every node", async || {
        (1..=3).all(|id| {
            let marks = region.node(id).context.hosting.marks(partition);
            marks.is_some_and(|marks| marks.cursors.contains_key(&Consumer::Stream))
        })
    })
    .await;
    for round in 0..10 {
        let protected = round % 2 == 0;
        let settings =
            TableSettings { deletion_protection: Some(protected), ..TableSettings::default() };
        answered(async || region.node(1).update_table("t", settings.clone()).await).await;
        for id in 1..=3 {
            let node = region.node(id);
            let hosted = awake(node, partition).await;
            let is_older = AtomicBool::new(false);
            let is_wanted = |state: &RegionState| {
                let table = &state.tables()["t"];
                is_older.store(table.definition.deletion_protection != protected, Relaxed);
                true
            };
            assert!(!node.context.drop_consumer(&hosted, Consumer::Stream, is_wanted).await);
            assert!(!is_older.into_inner(), "round {round}: node {id} decided by an older state");
        }
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_trimmed_early_only_while_a_disk_is_short_and_that_is_reported() {
    const HOUR_MS: u64 = 3600 * 1000;
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    turn_on(node).await;
    for _ in 0..12 {
        // Random, so that it is not compressed.
        let value: String = (0..12_000).map(|_| format!("{:016x}", rt::random())).collect();
        put(node, "large", &value).await;
    }
    let table = node.table("t").unwrap();
    let retained = async || {
        let mut retained = 0;
        for partition in &table.partitions {
            let read = || StreamRead { after: Position(0), limit: 0 };
            let page = answered(async || node.stream_page(&table, *partition, read()).await).await;
            retained += page.end.0 - page.kept_after.0;
        }
        retained
    };
    let tick = || {
        let hosted = region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        hosted.for_each(|one| one.replica.notify_tasks());
    };
    let written = retained().await;
    region.pass(23 * HOUR_MS).await;
    tick();
    rt::sleep(Duration::from_millis(300)).await;
    assert_eq!((written, retained().await), (12, 12));
    assert!(status(node).await.to_json().get("trimmed_streams").is_none());

    let engine = &region.node(3).context.engine;
    engine.persist().unwrap();
    let before = engine.disk_bytes();
    region.set_free(3, FREE_MIN - 1);
    eventually("the oldest records are trimmed, and the status shows it", async || {
        tick();
        retained().await < written
            && status(node).await.to_json()["trimmed_streams"][0]["table"] == "t"
    })
    .await;
    assert!(retained().await > 0);

    region.pass(2 * HOUR_MS).await;
    eventually("the other records expire, and the short node frees their files", async || {
        tick();
        retained().await == 0 && engine.disk_bytes() + 2_000_000 < before
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicated_change_is_retained_if_it_arrives_before_the_stream_has_started() {
    let cluster = Cluster::global_table(2).await;
    turn_on_everywhere(&cluster).await;
    let node = cluster.node(2);
    let table = node.table("t").unwrap();
    for id in &table.partitions {
        // This is the state of a new replica until its leader task runs.
        let order = || InternalRequest::DropConsumer(Consumer::Stream);
        answered(async || awake(node, *id).await.execute_internal(order()).await).await;
    }
    cluster.put(1, "k", "early").await;
    cluster.shows(2, "k", "early").await;
    let mut retained = 0;
    for id in &table.partitions {
        let start = awake(node, *id).await.cursor(Consumer::Stream).unwrap_or_default();
        let read = answered(async || awake(node, *id).await.changes(start, 10).await).await;
        retained += read.records.len();
    }
    assert!(retained > 0);
    cluster.stop().await;
}
