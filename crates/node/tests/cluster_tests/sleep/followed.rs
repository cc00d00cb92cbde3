//! Partitions sleep that the archive or other regions follow: time goes on for them, and nothing is missed.

use crate::cluster_tests::backup::archive::{latest_ms, names_of, objects_of, restore};
use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{
    Cluster, after_closed_timestamps, answered, awake, delete, eventually, pause_replication, put,
    set_recovery, strong_get,
};
use crate::cluster_tests::list;
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::tables::indexes;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_backup::inventory::read_content;
use meridian_control::region::LocalSettings;
use meridian_control::stored::Stored;
use meridian_node::Node;
use meridian_placement::sleep::{Idle, sleep_idle_partitions};
use meridian_storage::EngineKind;
use object_store::ObjectStoreExt;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Waits until something that moves with the time has passed a moment since which all partitions sleep; gives it.
async fn passes_in_sleep(nodes: &[&Arc<Node>], reached_ms: impl AsyncFn() -> u64) -> u64 {
    let mut since_ms = 0;
    // On a busy machine a liveness round may be missed, which wakes partitions.
    eventually("time goes on while they sleep", async || {
        fall_asleep(nodes.iter().copied()).await;
        let editions =
            || nodes.iter().map(|node| node.context.hosting.edition()).collect::<Vec<_>>();
        let before = editions();
        since_ms = nodes[0].now_ms();
        eventually("time goes on", async || reached_ms().await > since_ms).await;
        editions() == before
    })
    .await;
    since_ms
}

async fn archived_region() -> Region {
    let store = Arc::new(object_store::memory::InMemory::new());
    let region = Region::start_with(EngineKind::Lsm, store, Duration::from_secs(1)).await;
    set_recovery(region.node(1), Some(1)).await;
    eventually("the archive has begun", async || latest_ms(region.node(1)).await > 0).await;
    for key in KEYS {
        put(region.node(1), key, "old").await;
    }
    region
}

async fn archived_in_sleep(region: &Region) -> u64 {
    let nodes: Vec<_> = region.nodes.values().collect();
    passes_in_sleep(&nodes, async || latest_ms(nodes[0]).await).await
}

/// Waits for a liveness round that starts after this call.
async fn next_liveness_round(node: &Node) {
    let now_ms = node.now_ms();
    eventually("a liveness round has run", async || {
        node.context.liveness_round.borrow().closed_ms > now_ms
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_restored_to_moments_at_which_it_slept() {
    let mut region = archived_region().await;
    let first_ms = archived_in_sleep(&region).await;
    put(region.node(2), "a", "new").await;
    assert!(latest_ms(region.node(3)).await > first_ms, "waking takes nothing back");
    let second_ms = archived_in_sleep(&region).await;
    for (name, at_ms, value) in [("first", first_ms, "old"), ("second", second_ms, "new")] {
        restore(region.node(1), name, at_ms).await;
        assert_eq!(strong_get(region.node(1), name, "a").await.as_deref(), Some(value));
        assert_eq!(strong_get(region.node(1), name, "b").await.as_deref(), Some("old"));
    }

    let objects = objects_of(region.node(1));
    set_recovery(region.node(1), Some(3)).await;
    eventually("the archive describes the table as it is", async || {
        let meta = objects.meta(u64::MAX).await.unwrap().unwrap();
        LocalSettings::decode(&meta.local_settings)
            .unwrap()
            .recovery
            .is_some_and(|kept| kept.days == 3)
    })
    .await;

    archived_in_sleep(&region).await;
    region.stop_node(2).await;
    region.start_node(2).await;
    region.is_ready().await;

    // The store alone tells how far a cluster got that is gone.
    let last_ms = archived_in_sleep(&region).await;
    // A later moment is in a later bundle of every node that lists a partition.
    archived_in_sleep(&region).await;
    region.stop_nodes().await;
    let mut names = names_of(&region).await;
    names.sort();
    for id in 1..=3 {
        let folder = format!("/bundles/{id}/");
        if let Some(newest) = names.iter().rfind(|name| name.as_ref().contains(&folder)) {
            region.archive.store.put(newest, "damaged".into()).await.unwrap();
        }
    }
    let times = read_content(&objects).await.unwrap().unwrap().times.unwrap();
    assert!(times.latest_ms > last_ms);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_closes_no_time() {
    let region = archived_region().await;
    archived_in_sleep(&region).await;
    for node in region.nodes.values() {
        next_liveness_round(node).await;
    }
    let spoken = |id: &u64| region.node(*id).context.liveness_round.borrow().partitions.len();
    let cut = (1..=3).max_by_key(spoken).unwrap();
    let other = region.node(cut % 3 + 1);
    let cut = region.node(cut);
    cut.context.options.switch.set(true);
    next_liveness_round(cut).await;
    assert!(
        cut.context.liveness_round.borrow().partitions.is_empty(),
        "the others may write without it"
    );
    let cut_ms = other.now_ms();
    eventually("the archive goes on", async || latest_ms(other).await > cut_ms).await;
    for key in KEYS {
        put(other, key, "new").await;
    }
    let written_ms = other.now_ms() + 1;
    cut.context.options.switch.set(false);
    eventually("it has the writes", async || latest_ms(other).await > written_ms).await;
    restore(other, "again", written_ms).await;
    for key in KEYS {
        assert_eq!(strong_get(other, "again", key).await.as_deref(), Some("new"));
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_of_a_table_that_sleeps_is_maintained_and_outlives_it() {
    let region = archived_region().await;
    let node = region.node(1);
    let slept_ms = archived_in_sleep(&region).await;
    let objects = objects_of(node);
    let segments = async || {
        let mut all = Vec::new();
        for partition in node.table("t").unwrap().partitions.iter().copied() {
            all.extend(objects.segments(partition, meridian_base::Position(0)).await.unwrap());
        }
        all
    };
    assert_ne!(segments().await, []);
    // One round takes a base backup, and the next expires the log before it. A partition misses a round if it is
    // awake when the clock jumps.
    for _ in 0..4 {
        region.pass(2 * 24 * 3600 * 1000).await;
        eventually("it wakes", async || !node.context.hosting.partitions().is_empty()).await;
        archived_in_sleep(&region).await;
        if segments().await.is_empty() {
            break;
        }
    }
    assert_eq!(segments().await, []);
    let times = read_content(&objects).await.unwrap().unwrap().times.unwrap();
    assert!(times.latest_ms > slept_ms);
    eventually("the table is gone", async || {
        let _ = node.delete_table("t").await;
        node.table("t").is_none()
    })
    .await;
    assert!(
        node.context.control.region_state().all_backups().values().any(|one| one.is_available())
    );
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_clocks_closed_while_they_were_ahead_hides_no_later_write() {
    let mut region = archived_region().await;
    archived_in_sleep(&region).await;
    region.set_ahead(600_000).await;
    archived_in_sleep(&region).await;
    region.set_ahead(0).await;
    let objects = objects_of(region.node(1));
    let table = region.node(1).table("t").unwrap();
    let archived = async || {
        let mut changes = 0;
        for partition in &table.partitions {
            changes += objects.watermark(*partition).await.unwrap().unwrap().position.0;
        }
        changes
    };
    let before = archived().await;
    put(region.node(1), "a", "new").await;
    eventually("it is archived", async || archived().await > before).await;
    let clock = Arc::clone(&region.node(1).context.clock);
    region.stop_nodes().await;
    // Lists are read only for watermarks that are not young.
    clock.move_by(10_000);
    assert!(archived().await > before);
}

/// The time up to which a node's region has all that the others wrote, at least; 0 where it is not known.
async fn received_ms(node: &Node, others: usize) -> u64 {
    let now_ms = node.now_ms();
    let answer = node.call(AdminCall::Lag).await.unwrap();
    let lags: Vec<u64> =
        list(&answer, "lag").iter().filter_map(|one| one["lag_ms"].as_u64()).collect();
    lags.iter().max().filter(|_| lags.len() == others).map_or(0, |lag_ms| now_ms - lag_ms)
}

async fn replicated_in_sleep(cluster: &Cluster) {
    let nodes: Vec<_> = cluster.nodes.iter().collect();
    for node in &nodes {
        passes_in_sleep(&nodes, async || received_ms(node, nodes.len() - 1).await).await;
    }
}

async fn fail_back(node: &Node) -> Value {
    answered(async || {
        node.call(AdminCall::RegionRestore { region: "region-1".into(), force: false }).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_global_table_that_sleeps_is_written_and_changes_its_replicas() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    for key in KEYS {
        cluster.put(1, key, "old").await;
    }
    fall_asleep(&cluster.nodes[..2]).await;
    cluster.add_replica(3).await;
    assert_eq!(cluster.get(3, "a").await.as_deref(), Some("old"));
    replicated_in_sleep(&cluster).await;
    cluster.put(2, "a", "new").await;
    delete(cluster.node(3), "b").await;
    // None sleeps before the others have its writes, nor with a tombstone.
    replicated_in_sleep(&cluster).await;
    for region in 1..=3 {
        assert_eq!(cluster.get(region, "a").await.as_deref(), Some("new"));
        assert_eq!(cluster.get(region, "b").await, None);
    }
    let gone = vec![ReplicaChange::Delete("region-3".into())];
    cluster.node(1).update_replicas("t", gone).await.unwrap();
    eventually("the table is gone", async || cluster.node(3).table("t").is_none()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_sleeps_is_evacuated_and_returns() {
    let cluster = Cluster::start(2).await;
    cluster.make_table().await;
    indexes::update(cluster.node(1), &indexes::added("by-v")).await;
    indexes::is_active(cluster.node(1), "by-v").await;
    cluster.add_replica(2).await;
    cluster.put(1, "a", "before").await;
    replicated_in_sleep(&cluster).await;
    let evacuate = AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    let answer = cluster.node(2).call(evacuate).await.unwrap();
    assert_eq!(list(&answer, "proof").len(), 2, "{answer}");
    // They sleep frozen, and are so when they wake.
    fall_asleep(&cluster.nodes).await;
    cluster.put(1, "a", "forwarded").await;
    assert_eq!(cluster.get(2, "a").await.as_deref(), Some("forwarded"));
    fall_asleep(&cluster.nodes).await;
    assert_eq!(fail_back(cluster.node(1)).await["state"], "Active");
    cluster.put(1, "a", "here").await;
    assert_eq!(cluster.get(1, "a").await.as_deref(), Some("here"));
    cluster.shows(2, "a", "here").await;
    let hosting = &cluster.node(1).context.hosting;
    let table = cluster.node(1).table("t").unwrap();
    eventually("those that nobody asks for are thawed too", async || {
        table.partitions.iter().all(|id| hosting.marks(*id).unwrap().freeze.is_none())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_sleeping_partitions_than_the_window_holds_are_frozen_and_thawed() {
    let cluster = Cluster::start_with(2, |options| {
        options.options.partitions = if options.options.node.0 == 1 { 160 } else { 1 }
    })
    .await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    replicated_in_sleep(&cluster).await;
    let evacuate = AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    let answer = cluster.node(2).call(evacuate).await.unwrap();
    println!("evacuated in {} ms", answer["took_ms"]);
    let hosting = &cluster.node(1).context.hosting;
    let table = cluster.node(1).table("t").unwrap();
    let frozen = || table.partitions.iter().filter_map(|id| hosting.marks(*id)?.freeze).count();
    assert_eq!((list(&answer, "proof").len(), frozen()), (160, 160));
    fall_asleep(&cluster.nodes).await;
    assert_eq!(fail_back(cluster.node(1)).await["state"], "Active");
    eventually("all are thawed", async || frozen() == 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_on_either_side_stops_the_closed_timestamps_of_sleeping_partitions() {
    let cluster = Cluster::global_table(2).await;
    replicated_in_sleep(&cluster).await;
    for enforcing in [1, 2] {
        cluster.node(enforcing).faults.set_network_faults(&[pause_replication(2)]);
        let paused_ms = after_closed_timestamps(cluster.node(1)).await;
        for _ in 0..3 {
            next_liveness_round(cluster.node(1)).await;
        }
        assert!((1..=paused_ms).contains(&received_ms(cluster.node(2), 1).await));
        cluster.node(enforcing).faults.set_network_faults(&[]);
        eventually("they resume", async || received_ms(cluster.node(2), 1).await > paused_ms).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivors_that_sleep_become_equal_and_the_lost_region_returns() {
    let cluster = Cluster::global_table(3).await;
    replicated_in_sleep(&cluster).await;
    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    after_closed_timestamps(cluster.node(1)).await;
    cluster.put(1, "a", "only in 2").await;
    let written_ms = cluster.node(1).now_ms();
    cluster.shows(2, "a", "only in 2").await;
    fall_asleep(&cluster.nodes[1..]).await;
    for _ in 0..2 {
        next_liveness_round(cluster.node(1)).await;
    }
    assert!(
        (1..written_ms).contains(&received_ms(cluster.node(3), 2).await),
        "the lag tells of what is missing"
    );

    cluster.node(1).context.options.switch.set(true);
    let fail = || AdminCall::RegionFail {
        region: "region-1".into(),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    answered(async || cluster.node(2).call(fail()).await).await;
    eventually("the survivors say that they are equal", async || {
        let regions = cluster.node(3).call(AdminCall::Regions { survivors: true }).await.unwrap();
        list(&regions, "regions")[0]["survivors_equal"] == true
    })
    .await;
    assert_eq!(cluster.get(3, "a").await.as_deref(), Some("only in 2"));
    assert_eq!(
        cluster.node(2).context.hosting.sleeping_partitions().len(),
        1,
        "it had nothing to relay"
    );

    // Nor does a read keep it awake for as long as the region is away.
    let idle = cluster.node(2).context.hosting.sleeping_partitions()[0].spec.partition;
    let woken = awake(cluster.node(2), idle).await;
    answered(async || woken.close().await).await;
    eventually("it sleeps again", async || {
        sleep_idle_partitions(&cluster.node(2).replicas, &mut Idle::default(), Duration::ZERO)
            .await;
        cluster.node(2).context.hosting.sleeping_partition(idle).is_some()
    })
    .await;

    cluster.put(1, "a", "stranded").await;
    cluster.put(2, "a", "in 2").await;
    cluster.node(1).context.options.switch.set(false);
    cluster.node(1).faults.set_network_faults(&[]);
    eventually("the regions agree", async || {
        cluster.get(1, "a").await == cluster.get(2, "a").await
    })
    .await;
    fall_asleep([cluster.node(1)]).await;
    let back = fail_back(cluster.node(3)).await;
    assert_eq!(list(&back, "stranded").len(), 1, "{back}");
    let conflicts = cluster.node(1).call(AdminCall::Conflicts { table: "t".into() }).await.unwrap();
    assert_eq!(list(&conflicts, "conflicts").len(), 1, "{conflicts}");
    cluster.stop().await;
}
