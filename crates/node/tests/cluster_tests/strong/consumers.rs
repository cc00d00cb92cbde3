//! Each region of a strong table has its own stream, global indexes, recovery and backups.

use super::{convert, fail, is_led_from, start, three_replicas};
use crate::cluster_tests::backup::archive::{latest_ms, restore, restore_from, source_at};
use crate::cluster_tests::delivery::{create, receives};
use crate::cluster_tests::harness::handler::Handlers;
use crate::cluster_tests::harness::testing::{answered, eventually, set_recovery, strong_get};
use crate::cluster_tests::tables::indexes::{added, equals_the_table, is_active, update};
use crate::cluster_tests::tables::streams::turn_on_everywhere;
use meridian_api::backend::Backend;
use meridian_api::streams::StreamRead;
use meridian_archive::MasterKey;
use meridian_backup::archive::ArchiveOptions;
use meridian_base::Position;
use meridian_control::region::RestoreSource;
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_node::streams::retention::StreamConsumer;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The changes in the stream of the table's current partitions.
async fn streamed(node: &Node) -> usize {
    let table = node.table("t").unwrap();
    let mut count = 0;
    for id in &table.partitions {
        let read = async |after, limit| {
            answered(async || node.stream_page(&table, *id, StreamRead { after, limit }).await)
                .await
        };
        count += read(read(Position(0), 0).await.kept_after, 100).await.changes.len();
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_region_consumes_the_writes_of_all() {
    let store = Arc::new(object_store::memory::InMemory::new());
    let cluster = start(&[1, 2, 2, 3], |options| {
        options.archive = Some(ArchiveOptions {
            readback_interval: Duration::from_millis(500),
            ..ArchiveOptions::new(store.clone(), MasterKey::new([7; 32]))
        });
    })
    .await;
    let replicas = [cluster.node(1), cluster.node(2)];
    set_recovery(replicas[0], Some(1)).await;
    convert(&cluster, replicas[0], &[2], Some(3)).await;
    set_recovery(replicas[1], Some(1)).await;
    for node in replicas {
        eventually("the history has begun", async || latest_ms(node).await > 0).await;
    }
    for key in 0..4 {
        cluster.put(key % 3 + 1, &format!("k{key}"), "first").await;
    }
    update(replicas[1], &added("by-v")).await;
    for node in replicas {
        is_active(node, "by-v").await;
    }
    let backup =
        answered(async || replicas[1].create_backup(&replicas[1].table("t").unwrap(), "b").await)
            .await;
    let is_available =
        || replicas[1].backups().iter().any(|it| it.id == backup.id && it.is_available());
    eventually("the backup is available", async || is_available()).await;
    for key in 3..6 {
        cluster.put(key % 3 + 1, &format!("k{key}"), "second").await;
    }

    let at_ms = replicas[0].now_ms() + 300;
    for node in replicas {
        assert!(streamed(node).await >= 7);
        equals_the_table(node, "by-v", 6).await;
        eventually("the archive follows", async || latest_ms(node).await >= at_ms).await;
        restore(node, "restored", at_ms).await;
        for (key, value) in [("k0", "first"), ("k3", "second"), ("k5", "second")] {
            assert_eq!(strong_get(node, "restored", key).await.as_deref(), Some(value));
        }
    }
    let record = replicas[1].backups().into_iter().find(|it| it.id == backup.id).unwrap();
    let source = RestoreSource {
        backup: Some(backup.id),
        ..source_at(replicas[1], record.point_in_time_ms().unwrap())
    };
    restore_from(replicas[1], "from-backup", source).await;
    assert_eq!(strong_get(replicas[1], "from-backup", "k3").await.as_deref(), Some("first"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stream_of_every_region_follows_a_short_disk_in_one() {
    let cluster = three_replicas().await;
    turn_on_everywhere(&cluster).await;
    for (free, is_short) in [(0, true), (200, false)] {
        cluster.node(3).context.disk_space.record_free_bytes(free, 100);
        for node in &cluster.nodes {
            let hosted =
                node.context.hosting.partition(node.table("t").unwrap().partitions[0]).unwrap();
            let stream = StreamConsumer::new(&node.context, &hosted);
            eventually("the stream follows", async || stream.is_short_of_disk() == is_short).await;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_replica_region_runs_a_trigger_and_closes_a_shard() {
    let handlers = Handlers::default();
    let cluster = start(&[1, 2, 2, 3], |it| it.destinations = handlers.destinations()).await;
    convert(&cluster, cluster.node(1), &[2], Some(3)).await;
    let refusal = create(cluster.node(2), json!({"origin": true})).await.unwrap_err();
    assert!(refusal.to_string().contains("no origin"), "{refusal}");
    answered(async || create(cluster.node(2), json!({})).await).await;
    for (number, value) in [(1, "a"), (2, "b"), (3, "c")] {
        cluster.put(number, "k", value).await;
        let node = cluster.node(number);
        let table = node.table("t").unwrap();
        let end_ms = node.now_ms() + 1;
        let close = async |ms| {
            answered(async || node.close_shard(&table, table.partitions[0], ms).await).await
        };
        assert_eq!(close(end_ms + 3_600_000).await, None);
        eventually("the shard is closed", async || close(end_ms).await.is_some()).await;
    }
    receives(&handlers.main, "a b c").await;
    eventually("the checkpoints are stored", async || {
        status(cluster.node(2)).await.triggers[0].backlog == 0
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_is_delivered_without_a_round_trip_between_regions_for_each_batch() {
    let handlers = Handlers::default();
    let one_way = Duration::from_millis(100);
    let cluster = start(&[1, 2, 3], |options| {
        options.destinations = handlers.destinations();
        options.options.delays = meridian_transport::Delays::to_others(one_way);
    })
    .await;
    convert(&cluster, cluster.node(1), &[2], Some(3)).await;
    let (sender, arrivals) = std::sync::mpsc::channel();
    handlers.main.respond(move |_| Ok(sender.send(std::time::Instant::now()).is_ok().into()));
    let values = "a b c d e f g h i j";
    for value in values.split(' ') {
        cluster.put(1, "k", value).await;
    }
    let request = json!({"from_trim_horizon": true, "options": {"batch_size": 1}});
    answered(async || create(cluster.node(1), request.clone()).await).await;
    receives(&handlers.main, values).await;
    let arrivals = Vec::from_iter(arrivals.try_iter());
    assert!(arrivals.windows(2).any(|pair| pair[1] - pair[0] < 2 * one_way), "{arrivals:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_origin_trigger_delivers_from_one_region_after_its_table_becomes_strong() {
    let handlers = [(); 3].map(|()| Handlers::default());
    let cluster = start(&[1, 2, 3], |it| {
        it.destinations = handlers[usize::try_from(it.options.node.0).unwrap() - 1].destinations();
    })
    .await;
    let request = json!({"origin": true, "allow_missing_stream": true});
    answered(async || create(cluster.node(1), request.clone()).await).await;
    convert(&cluster, cluster.node(1), &[2], Some(3)).await;
    eventually("the first region leads", async || is_led_from(&cluster.nodes, &[1])).await;
    cluster.put(1, "k", "a").await;
    receives(&handlers[0].main, "a").await;
    fail(cluster.node(2), 1).await;
    eventually("the second region leads", async || is_led_from(&cluster.nodes, &[2])).await;
    cluster.put(2, "k", "b").await;
    receives(&handlers[1].main, "b").await;
    cluster.stop().await;
}
