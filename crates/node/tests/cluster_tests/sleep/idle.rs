//! Partitions that nobody uses sleep, and whoever asks for one finds it as it was.

use crate::cluster_tests::harness::hung_disk::HungDisk;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    answered, change, eventually, get, put, strong_get, write_with_retries,
};
use crate::cluster_tests::recovery::damage::quarantined_at;
use crate::cluster_tests::tables::{indexes, streams};
use meridian_api::backend::Backend;
use meridian_base::{GroupId, Position};
use meridian_control::region::{STREAM_KEPT_MS, Setting, TableSettings};
use meridian_model::{AttributeValue, Item, Number};
use meridian_node::Node;
use meridian_partition::{Action, Consumer};
use meridian_placement::replicas::local::ReplicaGuard;
use meridian_placement::replicas::partitions::{StartState, open};
use meridian_placement::sleep::{Duties, Idle, sleep_idle_partitions};
use meridian_replica::items::written::CATCH_UP_TIMEOUT;
use meridian_replica::messages::control::SleepPoint;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For how long nobody uses a partition that falls asleep beside writes.
const IDLE: Duration = Duration::from_millis(200);

/// Puts all partitions of these nodes to sleep.
pub(crate) async fn fall_asleep(nodes: impl IntoIterator<Item = &Arc<Node>>) {
    let nodes: Vec<&Arc<Node>> = nodes.into_iter().collect();
    eventually("all partitions sleep", async || {
        for node in &nodes {
            sleep_idle_partitions(&node.replicas, &mut Idle::default(), Duration::ZERO).await;
        }
        nodes.iter().all(|node| {
            node.context.hosting.partitions().is_empty()
                && !node.context.hosting.sleeping_partitions().is_empty()
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_wakes_while_its_node_stops_is_shut_down() {
    let region = Region::start(EngineKind::Lsm).await;
    fall_asleep(region.nodes.values()).await;
    let node = region.node(1);
    node.stop().await;
    let catalog = node.context.catalog();
    let record = catalog.partitions().next().unwrap();
    let moving =
        answered(async || ReplicaGuard::begin(&node.replicas, record.id).ok_or("it is moving"))
            .await;
    open(moving, record, catalog.table_by_id(record.table).unwrap(), StartState::Open)
        .await
        .unwrap();
    let group = node.context.hosting.partition(record.id).unwrap().group.clone();
    eventually("it has stopped", async || group.stop_reason().is_some()).await;
    drop(group);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_sleeps_answers_as_ever() {
    let mut region = Region::start(EngineKind::Lsm).await;
    for key in ["a", "b", "c", "d"] {
        put(region.node(1), key, "old").await;
    }
    fall_asleep(region.nodes.values()).await;
    let sleeps = |region: &Region| {
        region.nodes.values().all(|node| node.context.hosting.partitions().is_empty())
    };
    // Any replica may answer these, and none wakes for it.
    for id in 1..=3 {
        assert_eq!(get(region.node(id), "a").await.as_deref(), Some("old"));
        assert!(region.node(id).ready().is_ok());
    }
    let table = region.node(1).table("t").unwrap();
    assert_eq!(region.node(1).table_size(&table).await.table.items, 4);
    assert!(sleeps(&region));
    for (id, key) in [(1, "a"), (2, "b"), (3, "c"), (1, "d")] {
        put(region.node(id), key, "new").await;
        let began = std::time::Instant::now();
        let read = get(region.node(id), key).await;
        assert!(read.as_deref() == Some("new") || began.elapsed() >= CATCH_UP_TIMEOUT, "{read:?}");
        assert_eq!(strong_get(region.node(4 - id), "t", key).await.as_deref(), Some("new"));
    }
    region.is_whole().await;

    // A node that starts leaves them asleep, and one that led is missed only until another does.
    fall_asleep(region.nodes.values()).await;
    region.stop_node(2).await;
    region.start_node(2).await;
    region.is_ready().await;
    assert_eq!(get(region.node(2), "a").await.as_deref(), Some("new"));
    assert!(sleeps(&region));
    let led = |node: &Arc<Node>| {
        let led = node.context.hosting.led_groups().into_iter();
        led.filter(|(id, _)| matches!(id, GroupId::Partition(_))).count()
    };
    let leader = *region.nodes.iter().max_by_key(|(_, node)| led(node)).unwrap().0;
    assert!(led(region.node(leader)) > 0);
    region.stop_node(leader).await;
    let other = region.nodes.values().next().unwrap();
    for key in ["a", "b", "c", "d"] {
        put(other, key, "newer").await;
    }
    region.start_node(leader).await;
    region.is_whole().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_lost_or_refused_while_partitions_fall_asleep() {
    let region = Region::start(EngineKind::Lsm).await;
    let sleeping = async {
        let mut idle: BTreeMap<u64, Idle> = BTreeMap::new();
        loop {
            for (id, node) in &region.nodes {
                sleep_idle_partitions(&node.replicas, idle.entry(*id).or_default(), IDLE).await;
            }
            rt::sleep(Duration::from_millis(5)).await;
        }
    };
    let writing = async {
        for n in 0..120 {
            put(region.node(n % 3 + 1), &format!("k{}", n % 7), &n.to_string()).await;
            // Now and then long enough, and also just about as long as it takes.
            let pause = if n % 4 == 0 { IDLE + Duration::from_millis(n) } else { Duration::ZERO };
            rt::sleep(pause).await;
        }
    };
    tokio::select! {
        () = sleeping => {}
        () = writing => {}
    }
    for n in 113..120_u64 {
        let shown = strong_get(region.node(1), "t", &format!("k{}", n % 7)).await;
        assert_eq!(shown, Some(n.to_string()));
    }
    region.is_whole().await;
    region.stop().await;
}

/// Waits for an open replica that satisfies a condition, and returns it with its node.
async fn find_replica(
    region: &Region,
    condition: impl Fn(&HostedPartition) -> bool,
) -> (u64, Arc<HostedPartition>) {
    answered(async || {
        let found = region.nodes.iter().find_map(|(id, node)| {
            let mut open = node.context.hosting.partitions().into_iter();
            Some((*id, open.find(|one| condition(one))?))
        });
        found.ok_or("no replica satisfies the condition")
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_does_not_wait_for_a_member_that_is_slow_to_fall_asleep() {
    const LEASE_EXPIRY: Duration = Duration::from_secs(2);
    let region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "a", "old").await;
    let (id, hosted) = find_replica(&region, |one| {
        one.group.leader_term().is_some() && one.replica.end() > Position(0)
    })
    .await;
    let leader = region.node(id);
    let prompt = region.node(id % 3 + 1);
    let disk = HungDisk::at(&region.data((id + 1) % 3 + 1).join("engine"));
    put(leader, "a", "not flushed").await;
    let mut scan = answered(async || {
        let replicas = Arc::clone(&leader.replicas);
        let mut scan = Box::pin(async move {
            sleep_idle_partitions(&replicas, &mut Idle::default(), Duration::ZERO).await;
        });
        let waits = async {
            eventually("the other member sleeps", async || {
                hosted.sleep_state.is_falling_asleep()
                    && prompt.context.hosting.sleeping_partition(hosted.spec.partition).is_some()
            })
            .await;
            rt::sleep(LEASE_EXPIRY).await;
        };
        tokio::select! {
            () = &mut scan => Err("the partition is not ready to sleep"),
            () = waits => Ok(scan),
        }
    })
    .await;
    let write = async {
        put(leader, "a", "new").await;
        hosted.sleep_state.awake().await;
    };
    tokio::select! {
        () = &mut scan => panic!("the leader waited for the slow member"),
        () = write => {}
    }
    drop(disk);
    scan.await;
    assert_eq!(strong_get(prompt, "t", "a").await.as_deref(), Some("new"));
    drop(hosted);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_that_has_sent_a_snapshot_does_not_delay_its_successor() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_node(3).await;
    for key in ["a", "b", "c", "d"] {
        put(region.node(1), key, "v").await;
    }
    region.release(1).await;
    region.release(2).await;
    region.start_node(3).await;
    let (id, sender) =
        find_replica(&region, |one| !one.group.status().receiving_snapshot.is_empty()).await;
    region.is_whole().await;
    let sent = sender.group.status().last;
    let (leader, point) = answered(async || {
        sender.group.step_down(Duration::from_secs(1)).await;
        let status = sender.group.status();
        let follows = status.leader_term.is_none() && status.applied == status.last;
        let last = status.last.filter(|_| follows && status.last > sent).ok_or("it is behind")?;
        let group = sender.group.id().to_u64();
        let point = SleepPoint { group, term: status.term, last: last.0 };
        status.leader.map(|leader| (leader, point)).ok_or("it knows no leader")
    })
    .await;
    let response = region.node(id).replicas.sleep_here(leader, vec![point]);
    assert!(rt::timeout(Duration::from_secs(10), response).await.is_ok());
    drop(sender);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_sleeps_is_changed_and_deleted() {
    let region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "a", "v").await;
    fall_asleep(region.nodes.values()).await;
    eventually("the table is gone", async || {
        let _ = region.node(2).delete_table("t").await;
        region.nodes.values().all(|node| {
            node.table("t").is_none()
                && node.context.hosting.sleeping_partitions().is_empty()
                && node.context.hosting.partitions().is_empty()
        })
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_expires_in_a_table_that_slept_goes() {
    let region = Region::start(EngineKind::Lsm).await;
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let due = AttributeValue::N(Number::from(1_700_000_000_u64));
    let item = [("pk".to_owned(), text("a")), ("v".to_owned(), text("x")), ("at".to_owned(), due)];
    write_with_retries(region.node(1), "t", "a", &Action::Put(Item::from(item).into())).await;
    put(region.node(1), "b", "stays").await;
    fall_asleep(region.nodes.values()).await;
    let settings = TableSettings { ttl: Setting::Set("at".to_owned()), ..TableSettings::default() };
    let node = region.node(1);
    let is_set = || node.table("t").unwrap().definition.ttl.is_some();
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
    eventually("the item is gone", async || strong_get(node, "t", "a").await.is_none()).await;
    assert_eq!(strong_get(node, "t", "b").await.as_deref(), Some("stays"));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_to_live_that_arrives_as_a_partition_closes_does_not_count_as_swept() {
    let region = Region::start(EngineKind::Lsm).await;
    eventually("a leader falls asleep", async || {
        let mut has_slept = false;
        for node in region.nodes.values() {
            let mut led = node.context.hosting.partitions();
            led.retain(|it| it.group.leader_term().is_some() && it.tasks.can_sleep());
            // The pipeline receives a new setting before the sweep begins.
            for hosted in &led {
                hosted.settings.send_modify(|it| it.ttl = Some("at".to_owned()));
            }
            sleep_idle_partitions(&node.replicas, &mut Idle::default(), Duration::ZERO).await;
            for hosted in &led {
                if let Some(sleeping) =
                    node.context.hosting.sleeping_partition(hosted.spec.partition)
                {
                    assert_eq!(sleeping.settings.ttl, None);
                    has_slept = true;
                }
            }
        }
        has_slept
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_a_time_to_live_does_not_start_asleep() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let settings = TableSettings { ttl: Setting::Set("at".to_owned()), ..TableSettings::default() };
    let is_set = || region.node(1).table("t").unwrap().definition.ttl.is_some();
    change(async || region.node(1).update_table("t", settings.clone()).await, is_set).await;
    fall_asleep(region.nodes.values()).await;
    region.stop_node(1).await;
    region.start_node(1).await;
    eventually("every replica has been open since the restart", async || {
        let hosting = &region.node(1).context.hosting;
        let sleeping = hosting.sleeping_partitions();
        let has_replicas = !sleeping.is_empty() || !hosting.partitions().is_empty();
        has_replicas && sleeping.iter().all(|it| it.since_ms.is_some())
    })
    .await;
    region.stop().await;
}

/// Seconds until an item expires: more than a partition stays awake for.
const LATER_S: u64 = 2000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_with_an_index_a_stream_and_time_to_live_sleeps_until_something_is_due() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    put(node, "stays", "v").await;
    let settings = TableSettings { ttl: Setting::Set("at".to_owned()), ..TableSettings::default() };
    let is_set = || node.table("t").unwrap().definition.ttl.is_some();
    change(async || node.update_table("t", settings.clone()).await, is_set).await;
    indexes::update(node, &indexes::added("by-v")).await;
    indexes::is_active(node, "by-v").await;
    streams::turn_on(node).await;
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let due = AttributeValue::N(Number::from(node.context.options.clock.now_ms() / 1000 + LATER_S));
    let item =
        [("pk".to_owned(), text("goes")), ("v".to_owned(), text("w")), ("at".to_owned(), due)];
    write_with_retries(node, "t", "goes", &Action::Put(Item::from(item).into())).await;
    indexes::equals_the_table(node, "by-v", 2).await;

    let sleeps = || region.nodes.values().all(|node| node.context.hosting.partitions().is_empty());
    fall_asleep(region.nodes.values()).await;
    region.nodes.values().for_each(|node| Duties::now(&node.replicas).wake(|_| true));
    assert!(sleeps(), "nothing is due");
    put(node, "new", "x").await;
    indexes::equals_the_table(node, "by-v", 3).await;

    fall_asleep(region.nodes.values()).await;
    region.pass((LATER_S + 1) * 1000).await;
    region.nodes.values().for_each(|node| Duties::now(&node.replicas).wake(|_| true));
    indexes::equals_the_table(node, "by-v", 2).await;
    assert_eq!(strong_get(node, "t", "goes").await, None);

    // A day later the stream lets go of what it kept.
    fall_asleep(region.nodes.values()).await;
    region.pass(STREAM_KEPT_MS).await;
    region.nodes.values().for_each(|node| Duties::now(&node.replicas).wake(|_| true));
    eventually("the changes are gone", async || {
        let open = region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        let kept = |one: &Arc<HostedPartition>| {
            let stream = one.cursor(Consumer::Stream);
            stream.is_some_and(|cursor| cursor < one.replica.header().position)
        };
        let led: Vec<_> = open.filter(|one| one.group.leader_term().is_some()).collect();
        !led.is_empty() && !led.iter().any(kept)
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_starts_with_a_purged_log_does_not_accuse_a_lagging_member() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "a", "old").await;
    region.is_whole().await;
    region.stop_node(3).await;
    for key in ["a", "b", "c", "d"] {
        put(region.node(1), key, "new").await;
    }
    eventually("every log is empty", async || {
        let mut is_empty = true;
        for one in region.nodes.values().flat_map(|node| node.context.hosting.partitions()) {
            let status = one.group.status();
            let Some(last) = status.last.filter(|_| status.applied == status.last) else {
                return false;
            };
            is_empty &= one.group.persist_and_purge(last).await.is_ok();
        }
        is_empty
    })
    .await;
    region.stop_nodes().await;
    region.start_node(1).await;
    region.start_node(2).await;
    region.is_ready().await;
    region.start_node(3).await;
    assert_eq!(quarantined_at(&region.data(3), "log"), None);
    region.is_whole().await;
    region.stop().await;
}
