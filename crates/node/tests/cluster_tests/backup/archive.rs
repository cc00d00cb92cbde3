//! The archive of a whole region, over leaders that stop: what was at any moment comes back.

use crate::cluster_tests::harness::faulty_store::FaultyStore;
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, awake, change, definition, delete, eventually, make_table, put,
    set_recovery, strong_get, within,
};
use crate::cluster_tests::sleep::idle::fall_asleep;
use futures_util::TryStreamExt;
use meridian_api::backend::Backend;
use meridian_archive::{LogSegment, ObjectName, Subject};
use meridian_backup::archive::{ArchiveOptions, READBACK_INTERVAL};
use meridian_backup::archiving::compaction::merge;
use meridian_backup::archiving::maintenance::expire;
use meridian_backup::objects::{BaseBackups, Objects, ReadFirst};
use meridian_base::{PartitionId, Position};
use meridian_control::global::{Command, RegionStatus};
use meridian_control::region::{DeferredSettings, RestoreSource};
use meridian_control::table::TableStatus;
use meridian_node::Node;
use meridian_partition::Consumer;
use meridian_storage::EngineKind;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What a table holds: the value of each key.
pub(crate) type Content = BTreeMap<String, String>;

/// What a table holds of some keys.
pub(crate) async fn content(node: &Node, table: &str, keys: &Content) -> Content {
    let mut content = Content::new();
    for name in keys.keys() {
        if let Some(value) = strong_get(node, table, name).await {
            content.insert(name.clone(), value);
        }
    }
    content
}

/// The table `t` at a time, as what a restore is from.
pub(crate) fn source_at(node: &Node, at_ms: u64) -> RestoreSource {
    let source = node.table("t").unwrap();
    RestoreSource {
        owner: None,
        table: source.id,
        table_name: "t".to_owned(),
        table_arn: "arn".to_owned(),
        backup_arn: None,
        backup: None,
        at_ms,
        later: DeferredSettings::default(),
        is_scratch: false,
        job: None,
        test: None,
        complete_ms: None,
    }
}

pub(crate) async fn begin_restore(node: &Node, name: &str, source: RestoreSource) {
    let ask = async || {
        let made = node.restore_table(name, definition(), source.clone()).await;
        if let Ok(made) = &made {
            assert_eq!(made.status, TableStatus::Creating);
        }
        made
    };
    change(ask, || node.table(name).is_some()).await;
}

/// Restores the table `t` as it was at a time.
pub(crate) async fn restore(node: &Node, name: &str, at_ms: u64) {
    restore_from(node, name, source_at(node, at_ms)).await;
}

pub(crate) async fn restore_from(node: &Node, name: &str, source: RestoreSource) {
    begin_restore(node, name, source).await;
    eventually("the table is restored", async || {
        node.table(name).is_some_and(|table| table.status == TableStatus::Active)
    })
    .await;
}

pub(crate) async fn latest_ms(node: &Node) -> u64 {
    let table = node.table("t").unwrap();
    let range = node.archive.restorable_window(&table).await.unwrap();
    range.map_or(0, |range| range.latest_ms)
}

/// A time that no commit so far exceeds. The clocks of the nodes can differ by some milliseconds.
pub(crate) fn latest_clock_ms(region: &Region) -> u64 {
    region.nodes.values().map(|node| node.now_ms()).max().unwrap()
}

/// The objects of the table `t`.
pub(crate) fn objects_of(node: &Node) -> Arc<Objects> {
    node.archive.objects_of(Subject::Table(node.table("t").unwrap().id)).unwrap()
}

/// Cuts a partition's archive into segments of one change, as a week of slow writes leaves it; gives how many.
pub(crate) async fn cut(objects: &Objects, partition: PartitionId) -> usize {
    let mut cut = 0;
    for name in objects.segments(partition, Position(0)).await.unwrap() {
        let plain = objects.get_required(&name).await.unwrap();
        let segment = LogSegment::decode("segment", &plain).unwrap();
        let mut parts = Vec::new();
        for change in segment.changes {
            let first = change.position;
            let last = change.position;
            let name = ObjectName::Log { partition, first, last };
            let one = LogSegment { partition, first, last, changes: vec![change] };
            objects.put(&name, one.encode()).await.unwrap();
            parts.push(name);
        }
        cut += parts.len();
        // Only now: who comes to lead meanwhile must not find a gap.
        if !parts.contains(&name) {
            objects.delete(&[name]).await.unwrap();
        }
    }
    cut
}

async fn cut_and_merge(node: &Node) {
    let objects = objects_of(node);
    for partition in node.table("t").unwrap().partitions.iter().copied() {
        let cut = cut(&objects, partition).await;
        // The second round reads what the first one put, and deletes what that was made of.
        for _ in 0..2 {
            merge(&objects, partition, Position(u64::MAX), false).await.unwrap();
        }
        let left = objects.segments(partition, Position(0)).await.unwrap().len();
        assert!(left * 4 < cut, "{left} segments are left of {cut}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_moment_comes_back_over_leaders() {
    let store = Arc::new(object_store::memory::InMemory::new());
    let mut region = Region::start_with(EngineKind::Lsm, store, READBACK_INTERVAL).await;
    let mut now = Content::new();
    let mut moments: Vec<(u64, Content)> = Vec::new();
    for n in 0..20 {
        put(region.node(1), &format!("k{n}"), "before").await;
        now.insert(format!("k{n}"), "before".to_owned());
    }
    fall_asleep(region.nodes.values()).await;
    set_recovery(region.node(1), Some(1)).await;
    eventually("the archive has begun", async || latest_ms(region.node(1)).await > 0).await;
    for round in 0..3u64 {
        for n in 0..20 {
            let key = format!("k{}", (n * 7 + round) % 30);
            if (n + round) % 4 == 0 {
                delete(region.node(1), &key).await;
                now.remove(&key);
            } else {
                let value = format!("{round}-{n}");
                put(region.node(1), &key, &value).await;
                now.insert(key, value);
            }
        }
        // A moment in which nothing is written, on whichever clock.
        tokio::time::sleep(Duration::from_millis(400)).await;
        moments.push((region.node(1).now_ms(), now.clone()));
        tokio::time::sleep(Duration::from_millis(400)).await;
        let stopped = 2 + round % 2;
        region.stop_node(stopped).await;
        put(region.node(1), "while one is down", &round.to_string()).await;
        now.insert("while one is down".to_owned(), round.to_string());
        region.start_node(stopped).await;
        region.is_ready().await;
    }
    let last_ms = moments.last().unwrap().0;
    let every_key: Content = moments.iter().flat_map(|(_, content)| content.clone()).collect();
    eventually("the moments are archived", async || latest_ms(region.node(1)).await > last_ms)
        .await;
    cut_and_merge(region.node(1)).await;
    for (number, (at_ms, expected)) in moments.iter().enumerate() {
        let name = format!("restored-{number}");
        restore(region.node(2), &name, *at_ms).await;
        assert_eq!(content(region.node(3), &name, &every_key).await, *expected, "{name}");
    }
    assert_eq!(content(region.node(1), "t", &now).await, now, "the source stays as it is");
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn turning_recovery_off_lets_the_change_log_go() {
    let region = Region::start(EngineKind::Memory).await;
    let readers = || {
        let hosted = region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        hosted.filter(|one| one.replica.marks().keeps_changes()).count()
    };
    eventually("node 2 knows the table", async || region.node(2).table("t").is_some()).await;
    set_recovery(region.node(1), Some(1)).await;
    eventually("the archive has begun", async || latest_ms(region.node(2)).await > 0).await;
    assert!(readers() > 0);
    set_recovery(region.node(1), None).await;
    eventually("nobody reads the change log", async || readers() == 0).await;
    eventually("every node knows", async || latest_ms(region.node(2)).await == 0).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_partitions_upload_no_watermarks_of_their_own() {
    let store = Arc::new(FaultyStore::new());
    let region =
        Region::start_with(EngineKind::Memory, Arc::clone(&store) as _, READBACK_INTERVAL).await;
    let node = region.node(1);
    set_recovery(node, Some(1)).await;
    // An unused partition would fall asleep once its base backup has been read back.
    let mut keepers = Vec::new();
    for partition in &node.table("t").unwrap().partitions {
        for member in region.nodes.values() {
            keepers.push(awake(member, *partition).await.sleep_state.keep_awake());
        }
    }
    put(node, "k", "idle").await;
    let mut at_ms = 0;
    // A new leader uploads its own once.
    eventually("the window advances through the lists alone", async || {
        let own = store.puts("/watermark");
        at_ms = node.now_ms() + 1_500;
        eventually("it advances", async || latest_ms(node).await > at_ms).await;
        store.puts("/watermark") == own
    })
    .await;
    assert!(
        region.nodes.values().all(|node| node.context.hosting.sleeping_partitions().is_empty())
    );
    put(node, "k", "later").await;
    restore(node, "r", at_ms).await;
    assert_eq!(strong_get(node, "r", "k").await.as_deref(), Some("idle"));
    region.stop().await;
}

/// Disables recovery for long enough that the recovery window restarts afterwards.
pub(crate) async fn turn_off(region: &Region) {
    set_recovery(region.node(1), None).await;
    eventually("nobody archives", async || {
        let mut hosted = region.nodes.values().flat_map(|node| node.context.hosting.partitions());
        hosted.all(|one| one.cursor(Consumer::Archive).is_none())
    })
    .await;
    region.pass(10_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_moment_offered_can_be_restored_after_recovery_was_off() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let mut now = Content::new();
    for value in ["first", "meanwhile"] {
        put(node, "k", value).await;
        put(node, value, value).await;
        now.insert(value.to_owned(), value.to_owned());
        set_recovery(node, Some(1)).await;
        eventually("it is archived", async || latest_ms(node).await > 0).await;
        if value == "first" {
            turn_off(&region).await;
        }
    }
    now.insert("k".to_owned(), "meanwhile".to_owned());
    let table = node.table("t").unwrap();
    let offered = node.archive.restorable_window(&table).await.unwrap().unwrap();
    restore(node, "r", offered.earliest_ms).await;
    assert_eq!(content(node, "r", &now).await, now);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_written_by_clocks_that_were_ahead_is_restored_at_once() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    region.set_ahead(3_600_000).await;
    let mut now = Content::new();
    for n in 0..20 {
        put(node, &format!("k{n}"), "ahead").await;
        now.insert(format!("k{n}"), "ahead".to_owned());
    }
    set_recovery(node, Some(1)).await;
    eventually("it is archived", async || latest_ms(node).await > 0).await;
    let at_ms = latest_ms(node).await;
    region.set_ahead(0).await;
    let back_ms = node.now_ms();
    eventually("more watermarks were due", async || node.now_ms() > back_ms + 2_500).await;
    restore(node, "r", at_ms).await;
    assert_eq!(content(node, "r", &now).await, now);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_expires_is_deleted_and_the_rest_comes_back() {
    let region = Region::start(EngineKind::Memory).await;
    let node = region.node(1);
    let mut now = Content::new();
    let mut moments = Vec::new();
    for value in ["old", "new"] {
        for n in 0..20 {
            put(node, &format!("k{n}"), value).await;
            now.insert(format!("k{n}"), value.to_owned());
        }
        // Turned off and on again, so that each has a base.
        turn_off(&region).await;
        set_recovery(node, Some(1)).await;
        let begun_ms = node.now_ms();
        eventually("it is archived", async || latest_ms(node).await > begun_ms).await;
        moments.push(latest_ms(node).await);
    }
    let objects = objects_of(node);
    let partitions = node.table("t").unwrap().partitions.clone();
    let count = async || {
        let mut count = 0;
        for partition in &partitions {
            let enough = |_: &BaseBackups| false;
            count += objects.bases(*partition, ReadFirst::Newest, enough).await.unwrap().ends.len();
        }
        count
    };
    assert_eq!(count().await, 2 * partitions.len());
    for (keep_from_ms, left) in [(moments[0], 2), (moments[1], 1)] {
        for partition in &partitions {
            expire(&objects, *partition, keep_from_ms).await.unwrap();
        }
        assert_eq!(count().await, left * partitions.len(), "kept from {keep_from_ms}");
    }
    restore(node, "r", moments[1]).await;
    assert_eq!(content(node, "r", &now).await, now);
    region.stop().await;
}

/// The names of all objects that the archive holds.
pub(crate) async fn names_of(region: &Region) -> Vec<Path> {
    let listed = region.archive.store.list(None).map_ok(|object| object.location);
    listed.try_collect().await.unwrap()
}

/// All objects that the archive holds; what it removes meanwhile is left out.
async fn bytes_of(region: &Region) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for name in names_of(region).await {
        match region.archive.store.get(&name).await {
            Ok(read) => all.push((name.to_string(), read.bytes().await.unwrap().to_vec())),
            Err(object_store::Error::NotFound { .. }) => {}
            Err(failed) => panic!("{name}: {failed}"),
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_readable_leaves_the_node() {
    let region = Region::start(EngineKind::Memory).await;
    put(region.node(1), "a-key-before", "a-value-before").await;
    set_recovery(region.node(1), Some(1)).await;
    eventually("the archive has begun", async || latest_ms(region.node(1)).await > 0).await;
    put(region.node(1), "a-key-after", "a-value-after").await;
    let after_ms = region.node(1).now_ms();
    eventually("it is archived", async || latest_ms(region.node(1)).await > after_ms).await;
    let all = bytes_of(&region).await;
    for kind in ["keys/", "meta/", "bundle", "/base/", "watermark"] {
        assert!(all.iter().any(|(name, _)| name.contains(kind)), "no {kind} in {all:?}");
    }
    for (name, bytes) in &all {
        for secret in ["a-key-before", "a-value-before", "a-key-after", "a-value-after", "\"pk\""] {
            let found = bytes.windows(secret.len()).any(|part| part == secret.as_bytes());
            assert!(!found && !name.contains(secret), "{secret} stands in {name}");
        }
    }
    region.stop().await;
}

/// Slow enough that half of a restore takes longer than its leader's telling how far it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_goes_on_where_its_leader_stopped() {
    let archive = ArchiveOptions {
        restore_bytes_per_s_max: Some(250_000),
        ..ArchiveOptions::new(
            Arc::new(object_store::memory::InMemory::new()),
            meridian_archive::MasterKey::new([7; 32]),
        )
    };
    let mut region = Region::found(EngineKind::Lsm, 9, archive).await;
    make_table(region.node(1)).await;
    let mut now = Content::new();
    for n in 0..400 {
        let key = format!("k{n}");
        let value = format!("{n}").repeat(3000);
        put(region.node(1), &key, &value).await;
        now.insert(key, value);
    }
    set_recovery(region.node(1), Some(1)).await;
    eventually("the archive has begun", async || latest_ms(region.node(1)).await > 0).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    let at_ms = region.node(1).now_ms();
    eventually("the items are archived", async || latest_ms(region.node(1)).await > at_ms).await;
    let source = source_at(region.node(1), at_ms);
    begin_restore(region.node(1), "r", source).await;
    let told = |region: &Region, node: u64| -> BTreeMap<PartitionId, u64> {
        let state = region.node(node).context.control.region_state();
        let table = state.tables().get("r").unwrap();
        let restore = table.restore.as_ref().unwrap();
        restore.progress.iter().map(|(partition, restored)| (*partition, restored.items)).collect()
    };
    let leader_of = |region: &Region, partition: PartitionId| {
        let leads = |node: &&Arc<Node>| {
            let hosted = node.context.hosting.partition(partition);
            hosted.is_some_and(|hosted| hosted.group.leader_term().is_some())
        };
        region.nodes.values().find(leads).map(|node| node.context.id().0)
    };
    eventually("much of a partition is restored", async || {
        told(&region, 1).values().any(|items| *items > 50)
    })
    .await;
    let (partition, before) = told(&region, 1).into_iter().max_by_key(|(_, items)| *items).unwrap();
    let stopped = answered(async || leader_of(&region, partition).ok_or("no leader")).await;
    region.stop_node(stopped).await;
    let other = 1 + stopped % 3;
    let mut seen = before;
    within(Duration::from_secs(120), "the table is restored by another", async || {
        let state = region.node(other).context.control.region_state();
        if state.tables().get("r").is_some_and(|table| table.status == TableStatus::Active) {
            return true;
        }
        // A new leader tells of none at first.
        let items = told(&region, other).get(&partition).copied();
        let items = items.filter(|items| *items > 0).unwrap_or(seen);
        assert!(items >= seen, "{items} items after {seen}: it restarted");
        seen = items;
        false
    })
    .await;
    assert_eq!(content(region.node(other), "r", &now).await, now);
    region.start_node(stopped).await;
    region.stop().await;
}

/// The two states disagree in an old node of a rebuilt region, and in a new one whose global state is behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_uses_the_archive_of_its_own_incarnation_whatever_its_global_state_says() {
    let cluster = Cluster::start(2).await;
    let node = cluster.node(2);
    eventually("the node knows its region", async || node.context.region_id().is_some()).await;
    let own = node.archive.own_archive().unwrap();
    eventually("the global state has the next incarnation", async || {
        let record = node.context.control.global_state().regions()["region-2"].clone();
        if record.id.incarnation > 0 {
            return true;
        }
        let region = "region-2".to_owned();
        let expected_epoch = record.epoch;
        let command = if record.status == RegionStatus::Lost {
            Command::RebuildRegion { region, expected_epoch }
        } else {
            let at_ms = node.now_ms();
            Command::SetRegionState { region, to: RegionStatus::Lost, expected_epoch, at_ms }
        };
        let _ = cluster.node(1).context.control.global(&command).await;
        false
    })
    .await;
    assert_eq!(node.archive.own_archive(), Some(own.clone()));
    assert_ne!(cluster.node(1).archive.archive_of("region-2"), Some(own));
    cluster.stop().await;
}
