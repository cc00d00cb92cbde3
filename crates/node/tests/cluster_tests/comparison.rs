//! Background comparisons report planted differences, and nothing else.

use super::harness::region::Region;
use super::harness::stalled_replica::StalledReplica;
use super::harness::testing::{
    Cluster, answered, change, definition, delete, eventually, get, put,
};
use super::sleep::idle::fall_asleep;
use super::splits::split_all;
use futures_util::future::{join, join_all};
use meridian_admin::Body;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::health::{Evidence, Report, Runbook, problems};
use meridian_admin::types::{Comparisons, ComparisonsStarted, ReplaceReplicaRequest};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::{NodeId, PartitionId, TableId};
use meridian_comparison::reports;
use meridian_model::{AttributeValue, Key};
use meridian_node::Node;
use meridian_node::admin::inspect::status;
use meridian_partition::layout;
use meridian_partition::record::{decode_item_record, encode_item_record};
use meridian_runtime as rt;
use meridian_storage::{Batch, EngineKind};
use serde_json::json;
use std::cell::Cell;
use std::time::Duration;

/// The only table of a node, which may be a witness.
fn table_id(node: &Node) -> TableId {
    node.context.catalog().partitions().next().unwrap().table
}

fn encoded(key: &str) -> Vec<u8> {
    Key { partition: AttributeValue::S(key.to_owned()), sort: None }.encode().into_bytes()
}

fn partition_of(node: &Node, key: &str) -> PartitionId {
    node.context.catalog().partition_at(table_id(node), &encoded(key)).unwrap().id
}

/// Waits until a node's engine has an item, and returns its record.
async fn record(node: &Node, key: &str) -> Vec<u8> {
    let at = layout::item_key(table_id(node), &encoded(key));
    answered(async || node.context.engine.get(&at).unwrap().ok_or("the item is absent")).await
}

/// Replaces or removes the record of an item, bypassing the log.
async fn plant(node: &Node, key: &str, planted: Option<Vec<u8>>) {
    record(node, key).await;
    let at = layout::item_key(table_id(node), &encoded(key));
    let mut batch = Batch::new();
    match planted {
        Some(planted) => batch.put(at, planted),
        None => batch.delete(at),
    }
    node.context.engine.write(batch).unwrap();
    node.context.engine.persist().unwrap();
}

/// The results of a node's region, once every comparison has one and none is pending.
async fn results(node: &Node) -> Comparisons {
    answered(async || {
        let all =
            node.call(AdminCall::Comparisons { keys: true }).await.map_err(|e| e.to_string())?;
        let all = Comparisons::from_json(&all).unwrap();
        let progress = &all.regions[0];
        let is_done = progress.pending == 0 && progress.silent_nodes.is_empty();
        if is_done && progress.completed == progress.scheduled {
            Ok(all)
        } else {
            Err(format!("{all:?}"))
        }
    })
    .await
}

async fn compare(node: &Node) -> Comparisons {
    answered(async || {
        node.call(AdminCall::StartComparisons { table: Some("t".into()), run: None }).await
    })
    .await;
    results(node).await
}

/// Repeats the request of a run until it lacks no comparison.
async fn finish_run(node: &Node, run: u64) {
    eventually("the run lacks nothing", async || {
        let call = AdminCall::StartComparisons { table: Some("t".into()), run: Some(run) };
        let started = node.call(call).await;
        started.is_ok_and(|it| ComparisonsStarted::from_json(&it).unwrap().remaining == Some(0))
    })
    .await;
}

#[track_caller]
fn assert_equal(all: &Comparisons) {
    assert!(all.regions[0].completed > 0, "{all:?}");
    assert!(all.differing_replicas.is_empty() && all.differing_items.is_empty(), "{all:?}");
}

fn minorities(all: &Comparisons) -> Vec<(u64, Vec<u64>)> {
    all.differing_replicas.iter().map(|it| (it.partition, it.minority.clone())).collect()
}

async fn replace(at: &Node, partition: PartitionId, node: u64) -> Result<(), AdminError> {
    let request = ReplaceReplicaRequest { partition: partition.0, node, from: None };
    at.call(AdminCall::ReplaceReplica(request)).await.map(drop)
}

async fn status_suggests(node: &Node, command: &str) {
    eventually(command, async || {
        let mut report = Report::default();
        problems::find(&status(node).await, &Evidence::default(), &[], &mut report);
        report
            .concerns
            .iter()
            .any(|it| it.runbook == Runbook::Differences && it.next.to_string().ends_with(command))
    })
    .await;
}

/// Runs `work` while each node writes and deletes items.
async fn under_load<T>(nodes: &[&Node], work: impl Future<Output = T>) -> T {
    let is_done = &Cell::new(false);
    let writers = nodes.iter().map(|node| async move {
        while !is_done.get() {
            put(node, &format!("k{}", rt::random_below(2_000)), "load").await;
            delete(node, &format!("k{}", rt::random_below(2_000))).await;
        }
    });
    let work = async {
        let result = work.await;
        is_done.set(true);
        result
    };
    join(Box::pin(work), join_all(writers)).await.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_differs_is_reported_and_replaced_under_load() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    // Hashing takes several steps.
    for n in 0..12 {
        put(node, &format!("large{n}"), &"x".repeat(300_000)).await;
    }
    put(node, "lost", "v").await;
    let id = partition_of(node, "lost");
    assert_equal(&compare(node).await);
    assert!(matches!(replace(node, id, 1).await, Err(AdminError::NotFound(_))));

    under_load(&[node, region.node(2)], async {
        let leader = async || {
            node.context.hosting.partition(id).and_then(|it| it.group.leader()).ok_or("no leader")
        };
        let leader = answered(leader).await.0;
        plant(region.node(leader), "lost", None).await;
        assert_eq!(minorities(&compare(node).await), [(id.0, vec![leader])]);
        status_suggests(node, &format!("compare replace --partition {id} --node {leader}")).await;
        assert!(matches!(replace(node, id, leader % 3 + 1).await, Err(AdminError::Refused(_))));
        answered(async || replace(node, id, leader).await).await;
        assert_equal(&results(node).await);
        record(region.node(leader), "lost").await;
    })
    .await;
    region.is_whole().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_that_would_lose_the_majority_is_refused() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "lost", "v").await;
    let id = partition_of(region.node(1), "lost");
    let coordinator = id.0 % 3 + 1;
    plant(region.node(coordinator), "lost", None).await;
    assert_eq!(minorities(&compare(region.node(1)).await), [(id.0, vec![coordinator])]);
    let stopped = coordinator % 3 + 1;
    region.stop_node(stopped).await;
    let node = region.node(coordinator);
    eventually("the node is silent", async || !node.context.is_alive(NodeId(stopped))).await;
    let refusal = answered(async || match replace(node, id, coordinator).await {
        Err(AdminError::NotFound(why)) => Err(why),
        other => Ok(other),
    });
    let refusal = refusal.await;
    assert!(
        matches!(&refusal, Err(AdminError::Refused(why)) if why.contains("majority")),
        "{refusal:?}"
    );
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_difference_is_shown_while_its_coordinator_is_down_and_after_a_split() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "lost", "v").await;
    let id = partition_of(region.node(1), "lost");
    let coordinator = id.0 % 3 + 1;
    let other = coordinator % 3 + 1;
    plant(region.node(other), "lost", None).await;
    let found = [(id.0, vec![other])];
    assert_eq!(minorities(&compare(region.node(other)).await), found);
    region.stop_node(coordinator).await;
    assert_eq!(status(region.node(other)).await.differing_replicas.len(), 1);
    region.start_node(coordinator).await;
    region.is_ready().await;

    let node = region.node(other);
    split_all(node, "t").await;
    let found = (partition_of(node, "lost").0, vec![other]);
    eventually("the child with the item differs", async || {
        minorities(&reports::show(&node.comparator, false).await).contains(&found)
    })
    .await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comparison_ends_a_difference_that_only_other_nodes_know() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "a", "v").await;
    put(region.node(1), "b", "w").await;
    let id = partition_of(region.node(1), "a");
    let coordinator = id.0 % 3 + 1;
    let other = coordinator % 3 + 1;
    let node = region.node(other);
    let right = record(node, "a").await;
    let wrong = record(node, "b").await;
    plant(node, "a", Some(wrong)).await;
    assert_eq!(minorities(&compare(node).await), [(id.0, vec![other])]);

    region.node(coordinator).comparator.save().await;
    region.stop_node(coordinator).await;
    std::fs::remove_file(region.data(coordinator).join("comparisons.json")).unwrap();
    plant(region.node(other), "a", Some(right)).await;
    region.start_node(coordinator).await;
    region.is_ready().await;
    let restarted = region.node(coordinator);
    eventually("the nodes are connected", async || restarted.context.is_alive(NodeId(other))).await;
    assert_equal(&compare(region.node(other)).await);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_replicas_are_compared_asleep_and_the_result_survives_a_restart() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "lost", "v").await;
    let id = partition_of(region.node(1), "lost");
    fall_asleep(region.nodes.values()).await;
    plant(region.node(2), "lost", None).await;
    let editions =
        || Vec::from_iter(region.nodes.values().map(|node| node.context.hosting.edition()));
    eventually("a comparison wakes no replica", async || {
        // On a busy machine, the planner may wake a partition to balance the leaders.
        fall_asleep(region.nodes.values()).await;
        let before = editions();
        assert_eq!(minorities(&compare(region.node(1)).await), [(id.0, vec![2])]);
        editions() == before
    })
    .await;

    join_all(region.nodes.values().map(|node| node.comparator.save())).await;
    region.stop_nodes().await;
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    assert_eq!(minorities(&results(region.node(1)).await), [(id.0, vec![2])]);
    answered(async || replace(region.node(1), id, 2).await).await;
    assert_equal(&results(region.node(1)).await);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_finds_a_difference_in_a_witness() {
    let cluster = Cluster::start_with(3, |options| {
        options.options.partitions = 1;
        options.options.comparison.interval = Some(Duration::from_millis(300));
    });
    let cluster = cluster.await;
    let node = cluster.node(1);
    let witness = cluster.node(3);
    cluster.make_table().await;
    let convert =
        async || node.make_strong("t", vec!["region-2".into()], Some("region-3".into())).await;
    change(convert, || node.table("t").unwrap().strong().is_some()).await;
    let has_joined =
        || node.table("t").unwrap().global.as_ref().is_some_and(|it| !it.is_changing_consistency());
    eventually("all regions have joined", async || has_joined()).await;
    put(node, "lost", "v").await;
    let id = partition_of(node, "lost");
    plant(witness, "lost", None).await;
    status_suggests(node, &format!("--partition {id} --node 3")).await;
    assert_eq!(minorities(&compare(witness).await), [(id.0, vec![3])]);
    answered(async || replace(node, id, 3).await).await;
    for node in &cluster.nodes {
        assert_equal(&results(node).await);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn between_regions_outdated_items_are_repaired_and_others_only_reported() {
    let cluster = Cluster::global_table(2).await;
    let intact = cluster.node(1);
    let damaged = cluster.node(2);
    // The partition maps differ, and a partition has several pages.
    split_all(intact, "t").await;
    for n in 0..12 {
        put(intact, &format!("large{n}"), &"x".repeat(300_000)).await;
    }
    let mut old = Vec::new();
    for key in ["outdated", "diverged", "absent"] {
        put(intact, key, "old").await;
        old.push(record(damaged, key).await);
        put(intact, key, "new").await;
        cluster.shows(2, key, "new").await;
    }
    fall_asleep(&cluster.nodes).await;
    eventually("equal regions are compared asleep", async || {
        // On a busy machine, a missed liveness round wakes partitions.
        fall_asleep(&cluster.nodes).await;
        assert_equal(&compare(damaged).await);
        cluster.nodes.iter().all(|node| node.context.hosting.partitions().is_empty())
    })
    .await;
    let table = table_id(damaged);
    let written_ms = damaged.now_ms() + 500;
    eventually("the writes are stable", async || {
        let received = damaged.replication.regions.received_of(table);
        let stable =
            meridian_geo::ReceivedTimestamps::new(&received).stable_timestamp(1, &[], None);
        stable.is_some_and(|stable| stable.ms() > written_ms)
    })
    .await;

    let new = decode_item_record(&record(damaged, "diverged").await).unwrap();
    let image = decode_item_record(&old[1]).unwrap().image.unwrap();
    plant(damaged, "diverged", Some(encode_item_record(new.version, &new.base, new.bytes, &image)))
        .await;
    plant(damaged, "outdated", Some(old[0].clone())).await;
    plant(damaged, "absent", None).await;
    let found = compare(damaged).await.differing_items;
    let sums = found
        .iter()
        .fold([0; 3], |[a, d, r], it| [a + it.absent, d + it.diverged, r + it.repaired]);
    assert_eq!(sums, [1, 1, 1], "{found:?}");
    assert!(found.iter().any(|it| it.keys.contains(&json!({"pk": {"S": "absent"}}))), "{found:?}");
    for (key, value) in [("outdated", Some("new")), ("diverged", Some("old")), ("absent", None)] {
        assert_eq!(get(damaged, key).await.as_deref(), value, "{key}");
    }
    status_suggests(damaged, "compare show --keys").await;
    assert!(status(damaged).await.differing_items.iter().all(|it| it.keys.is_empty()));

    // The remedy of the runbook.
    put(intact, "diverged", "new").await;
    delete(intact, "absent").await;
    assert_equal(&compare(damaged).await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_splits_and_leader_changes_cause_no_report() {
    let cluster = Cluster::start_with(4, |options| {
        options.options.region = format!("region-{}", options.options.node.0.div_ceil(3));
        options.options.partitions = 1;
        options.options.comparison.interval = Some(Duration::from_millis(200));
    });
    let cluster = cluster.await;
    let near = cluster.node(1);
    let far = cluster.node(4);
    cluster.make_table().await;
    let add =
        async || near.update_replicas("t", vec![ReplicaChange::Create("region-2".into())]).await;
    change(add, || far.table("t").is_some()).await;
    eventually("the replica serves", async || far.table("t").is_some_and(|it| it.serves())).await;
    let disturb = async {
        for splitting in [near, far, near] {
            for hosted in cluster.nodes.iter().flat_map(|node| node.context.hosting.partitions()) {
                hosted.group.step_down(Duration::from_secs(1)).await;
            }
            split_all(splitting, "t").await;
            // Items become stable, and are then overwritten and deleted.
            rt::sleep(Duration::from_secs(2)).await;
            join_all([near, far].map(|node| compare(node))).await.iter().for_each(assert_equal);
        }
    };
    let watch = async {
        loop {
            for node in [near, far] {
                let status = status(node).await;
                assert_eq!((status.differing_replicas, status.differing_items), (vec![], vec![]));
            }
            rt::sleep(Duration::from_millis(50)).await;
        }
    };
    under_load(&[near, near, far], async {
        tokio::select! {
            biased;
            () = disturb => {}
            () = watch => {}
        }
    })
    .await;
    assert_eq!(results(near).await.regions[0].completed, 8, "four partitions, in both scopes");
    cluster.stop().await;
}

#[tokio::test]
async fn no_comparison_counts_as_started_while_a_catalog_lags() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let replica = StalledReplica::install(&mut region).await;
    let node = region.node(1);
    replica.stall_at("").await;
    let create = async || node.create_table("new", definition(), Vec::new()).await;
    change(create, || node.table("new").is_some()).await;
    let start = || AdminCall::StartComparisons { table: Some("new".into()), run: None };
    for asked in [node, &replica.node] {
        let started = asked.call(start()).await;
        assert!(matches!(started, Err(AdminError::Unavailable(_))), "{started:?}");
    }
    replica.resume().await;
    answered(async || node.call(start()).await).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_compares_the_partitions_that_appear_during_it() {
    let region = Region::start(EngineKind::Lsm).await;
    let node = region.node(1);
    put(node, "lost", "v").await;
    finish_run(node, 7).await;
    assert_equal(&results(node).await);

    split_all(node, "t").await;
    plant(node, "lost", None).await;
    finish_run(node, 7).await;
    assert_eq!(minorities(&results(node).await), [(partition_of(node, "lost").0, vec![1])]);
    region.stop().await;
}
