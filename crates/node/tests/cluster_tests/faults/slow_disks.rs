//! Nodes and regions whose disks hang or fill up, and what load balancers are told.

use crate::cluster_tests::harness::hung_disk::HungDisk;
use crate::cluster_tests::harness::region::{FREE_MIN, Region};
use crate::cluster_tests::harness::testing::{Cluster, answered, eventually, put, strong_get};
use crate::cluster_tests::sleep::idle::fall_asleep;
use meridian_admin::Body;
use meridian_admin::notice::Notice;
use meridian_control::health::{Cause, Condition, RegionHealth, Verdict};
use meridian_node::Node;
use meridian_node::admin::health::region_ready;
use meridian_node::admin::inspect::status;
use meridian_replica::options::DataDir;
use meridian_storage::EngineKind;
use std::os::unix::fs::MetadataExt;

fn leads(node: &Node) -> usize {
    node.context.hosting.groups().iter().filter(|group| group.leader_term().is_some()).count()
}

/// A directory that is not on the device of the nodes' data, if this machine has one.
fn other_device() -> Option<tempfile::TempDir> {
    let dir = tempfile::tempdir_in("/dev/shm").ok()?;
    let other = dir.path().metadata().ok()?;
    let data = std::env::temp_dir().metadata().ok()?;
    (other.dev() != data.dev()).then_some(dir)
}

/// What the node's status reports of a region.
async fn reported(node: &Node, region: &str) -> RegionHealth {
    let health = status(node).await.to_json()["health"].take();
    let regions: Vec<RegionHealth> = serde_json::from_value(health).unwrap();
    regions.into_iter().find(|it| it.region == region).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_node_whose_disk_hangs_gives_up_its_leaderships() {
    let region = Region::start(EngineKind::Lsm).await;
    let slow = region.nodes.values().max_by_key(|node| leads(node)).unwrap();
    let other = region.nodes.values().find(|node| node.context.id() != slow.context.id()).unwrap();
    let disk = HungDisk::of(slow);
    eventually("it is evicted", async || {
        other.context.performance.is_evicted(slow.context.id()) && leads(slow) == 0
    })
    .await;
    assert_eq!(slow.context.performance.probe().verdict, Verdict::Stalled);
    for n in 0..20 {
        put(if n % 2 == 0 { slow } else { other }, &format!("k{n}"), "v").await;
    }
    let ranges = meridian_model::KeyRange::full().split_evenly(8);
    eventually("it leads no new partition", async || {
        let placed = other.context.placement(&ranges).await;
        placed.is_some_and(|placed| placed.iter().all(|it| it.first_leader != slow.context.id()))
    })
    .await;
    drop(disk);
    eventually("it is on probation", async || {
        slow.context.performance.probe().verdict == Verdict::SlowDisk
    })
    .await;
    region.is_whole().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_engine_volume_beside_a_fast_log_gets_a_verdict() {
    let Some(volume) = other_device() else {
        eprintln!("skipped: /dev/shm is not a separate, writable device");
        return;
    };
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_node(3).await;
    // The node rebuilds its engine on the other device.
    let engine = region.data(3).join("engine");
    std::fs::remove_dir_all(&engine).unwrap();
    std::os::unix::fs::symlink(volume.path(), &engine).unwrap();
    region.start_node(3).await;
    region.is_ready().await;
    let disk = HungDisk::at(&engine);
    let slow = region.node(3);
    eventually("it is evicted for its disk", async || {
        let health = slow.context.performance.node(slow.context.id());
        health.is_some_and(|it| it.is_evicted && it.sync_ms >= 2_000) && leads(slow) == 0
    })
    .await;
    drop(disk);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_sleep_through_an_eviction_and_wake_under_another_leader() {
    let region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "k", "before").await;
    // If one node led both partitions, the planner would wake one to balance the leaders.
    let last_leader = answered(async || {
        fall_asleep(region.nodes.values()).await;
        let sleeping = region.node(1).context.hosting.sleeping_partitions();
        let leaders = Vec::from_iter(sleeping.iter().map(|it| it.status.leader));
        match leaders[..] {
            [Some(first), Some(second)] if first != second => Ok(first),
            _ => Err(leaders),
        }
    })
    .await;
    let slow = region.node(last_leader.0);
    let other = region.node(last_leader.0 % 3 + 1);
    let disk = HungDisk::of(slow);
    eventually("it is evicted", async || {
        other.context.performance.is_evicted(last_leader) && leads(slow) == 0
    })
    .await;
    assert!(region.nodes.values().all(|node| node.context.hosting.partitions().is_empty()));
    assert_eq!(strong_get(other, "t", "k").await.as_deref(), Some("before"));
    for n in 0..20 {
        put(other, &format!("k{n}"), "v").await;
    }
    // A reopened replica resumes its old term until it has resigned.
    eventually("it leads nothing", async || leads(slow) == 0).await;
    drop(disk);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_without_disk_space_is_degraded_but_keeps_its_traffic_if_it_is_alone() {
    let region = Region::start(EngineKind::Memory).await;
    (1..=3).for_each(|id| region.set_free(id, FREE_MIN - 1));
    let node = region.node(1);
    eventually("it is degraded", async || {
        let health = reported(node, &node.context.options.region).await;
        (health.condition, health.cause) == (Condition::Degraded, Some(Cause::FullDisks))
            && region_ready(node).is_ok()
    })
    .await;
    region.set_free(2, 2 * FREE_MIN);
    eventually("it has recovered", async || node.context.performance.probe().degraded_ms.is_none())
        .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_whose_disks_hang_withdraws_while_another_can_replace_it() {
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = Cluster::start_with(2, |options| {
        options.options.data = DataDir::Path(dir.path().join(options.options.node.to_string()));
    })
    .await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster.put(1, "k", "v").await;
    cluster.shows(2, "k", "v").await;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let disk = HungDisk::of(first);
    eventually("it has withdrawn", async || {
        let degraded_ms = first.context.performance.probe().degraded_ms;
        degraded_ms.is_some_and(|ms| second.context.performance.probe().can_replace("region-1", ms))
            && region_ready(first) == Err("the region is degraded by slow or hung disks".into())
            && reported(second, "region-1").await.condition == Condition::Degraded
    })
    .await;
    assert_eq!((first.ready(), region_ready(second)), (Ok(()), Ok(())));

    let disks = [disk, HungDisk::of(second)];
    eventually("both are degraded, and both serve", async || {
        second.context.performance.probe().degraded_ms.is_some()
            && region_ready(first).and(region_ready(second)).is_ok()
    })
    .await;
    drop(disks);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_a_router_has_left_withdraws_unless_the_other_was_left_too() {
    let cluster = Cluster::global_table(2).await;
    let first = cluster.node(1);
    let leave = |region: &str| {
        let record = first.context.control.global_state().regions()[region].clone();
        let notice = Notice {
            group: vec!["region-1".to_owned(), "region-2".to_owned()],
            region: region.to_owned(),
            incarnation: record.id.incarnation.into(),
            restored_ms: record.restored_ms.unwrap_or(0),
            sequence: 1,
            withdrawn: false,
            reason: "silent".to_owned(),
        };
        first.context.notices.add(vec![notice]).unwrap();
    };
    leave("region-1");
    eventually("it has withdrawn", async || {
        region_ready(first).is_err_and(|reason| reason.contains("a router has left"))
    })
    .await;
    leave("region-2");
    eventually("it serves", async || region_ready(first).is_ok()).await;
    cluster.stop().await;
}
