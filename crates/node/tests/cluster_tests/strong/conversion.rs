//! Conversion, its reversal, and the placement of voters and leaders.

use super::changes::begin_conversion;
use super::{
    admin, await_joined, await_voters, convert, is_led_from, isolate, leaders, region, start,
    three_replicas,
};
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, definition, eventually, make_table, put, strong_get,
};
use crate::cluster_tests::sleep::idle::fall_asleep;
use crate::cluster_tests::splits::split_all;
use meridian_admin::backend::AdminCall;
use meridian_api::backend::{Backend, ChangeError, ReplicaChange};
use meridian_base::{NodeId, PartitionId};
use meridian_control::global::Refusal;
use meridian_control::region::TableSettings;
use meridian_control::table::Throughput;
use meridian_node::Node;
use meridian_partition::Consumer;
use meridian_placement::planner::steps::step_here;
use meridian_replica::messages::control::{GroupChange, GroupStep};
use meridian_replica::partitions::strong::is_caught_up;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) async fn undo(node: &Node) {
    let is_ending =
        || node.table("t").unwrap().strong().is_none_or(|it| it.phase.keeper().is_some());
    change(async || node.make_regional("t").await, is_ending).await;
}

/// Writes new keys until `work` is done, and returns their number.
pub(super) async fn write_during(
    node: &Node,
    prefix: &str,
    work: impl Future<Output = ()>,
) -> usize {
    let is_done = AtomicBool::new(false);
    let mut written = 0;
    let write = async {
        while !is_done.load(Ordering::Relaxed) {
            put(node, &format!("{prefix}{written}"), "kept").await;
            written += 1;
            meridian_runtime::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::join!(write, async {
        work.await;
        is_done.store(true, Ordering::Relaxed);
    });
    written
}

pub(super) async fn has_all(node: &Node, prefix: &str, count: usize) {
    for key in (0..count).map(|number| format!("{prefix}{number}")) {
        assert_eq!(strong_get(node, "t", &key).await.as_deref(), Some("kept"), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_during_a_conversion_and_its_reversal_are_kept() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let keeper = cluster.node(2);
    let before = write_during(home, "a", convert(&cluster, home, &[2, 3], None)).await;
    has_all(cluster.node(3), "a", before).await;
    for (writer, reader) in [(1, 2), (2, 3), (3, 1), (3, 2)] {
        let value = format!("{writer} to {reader}");
        cluster.put(writer, "k", &value).await;
        assert_eq!(strong_get(cluster.node(reader), "t", "k").await, Some(value));
    }
    let refusal = Some(ChangeError::Global(Refusal::Strong));
    assert_eq!(home.delete_table("t").await.err(), refusal);
    assert_eq!(
        home.update_replicas("t", vec![ReplicaChange::Delete(region(2))]).await.err(),
        refusal
    );

    // A region that is away neither delays the reversal nor keeps a copy.
    isolate(&cluster, Some(3));
    let reversal = async {
        undo(keeper).await;
        eventually("the table is regional", async || {
            keeper.table("t").unwrap().strong().is_none() && home.table("t").is_none()
        })
        .await;
    };
    let after = write_during(keeper, "b", reversal).await;
    assert_eq!(keeper.delete_table("t").await.err(), refusal);
    isolate(&cluster, None);
    eventually("only the keeper has anything left", async || {
        let has_replicas =
            |region| !cluster.node(region).context.hosting.partition_ids_of(|_| true).is_empty();
        let hosted = keeper.context.hosting.partitions();
        let has_foreign = hosted.iter().any(|it| it.replica.marks().cursors.len() != 1);
        keeper.table("t").unwrap().global.is_none()
            && !has_replicas(1)
            && !has_replicas(3)
            && !has_foreign
    })
    .await;
    has_all(keeper, "a", before).await;

    convert(&cluster, keeper, &[1], Some(3)).await;
    has_all(home, "b", after).await;
    cluster.stop().await;
}

pub(super) async fn await_regional(keeper: &Node) {
    undo(keeper).await;
    eventually("the table is regional", async || keeper.table("t").unwrap().global.is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_is_regional_again_splits_sleeps_and_can_be_converted() {
    let cluster = three_replicas().await;
    let home = cluster.node(1);
    let other = cluster.node(2);
    let count = |node: &Node| node.table("t").unwrap().partitions.len();
    let written = write_during(home, "a", async {
        await_regional(home).await;
        split_all(home, "t").await;
    });
    let written = written.await;
    assert_eq!(count(home), 4);
    fall_asleep([home]).await;

    convert(&cluster, home, &[2, 3], None).await;
    assert_eq!(count(other), 4);
    has_all(other, "a", written).await;
    await_regional(other).await;
    fall_asleep([other]).await;
    has_all(other, "a", written).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_gives_a_table_the_partitions_for_its_warm_throughput() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let warm = Some(Throughput { read_units: 12_000, write_units: 8_000 });
    let raise = async || home.update_table("t", TableSettings { warm, ..Default::default() }).await;
    change(raise, || home.table("t").unwrap().definition.warm == warm).await;
    convert(&cluster, home, &[2, 3], None).await;
    let partitions = || cluster.node(2).table("t").unwrap().partitions.len();
    eventually("the partitions have split", async || partitions() >= 8).await;
    assert!(partitions() <= 16, "{}", partitions());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_needs_three_regions_without_the_table() {
    let refusal = async |node: &Node, replicas: &[u64], witness: Option<u64>| {
        let replicas: Vec<String> = replicas.iter().copied().map(region).collect();
        answered(async || {
            match node.make_strong("t", replicas.clone(), witness.map(region)).await {
                Err(ChangeError::Global(refusal)) => Ok(refusal),
                other => Err(other.map(drop)),
            }
        })
        .await
    };

    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    for (replicas, witness) in
        [(&[2][..], None), (&[2], Some(2)), (&[2], Some(1)), (&[2, 3], Some(3))]
    {
        assert_eq!(refusal(home, replicas, witness).await, Refusal::Strong);
    }
    assert_eq!(refusal(home, &[2, 4], None).await, Refusal::RegionNotFound);
    let third = cluster.node(3);
    change(
        async || third.create_table("t", definition(), Vec::new()).await,
        || third.table("t").is_some(),
    )
    .await;
    assert!(matches!(refusal(home, &[2, 3], None).await, Refusal::TableExists { .. }));

    // A witness's copy has no name, so the region's own table is unaffected.
    convert(&cluster, home, &[2], Some(3)).await;
    cluster.put(2, "k", "strong").await;
    cluster.put(3, "k", "regional").await;
    assert_eq!(strong_get(home, "t", "k").await.as_deref(), Some("strong"));
    assert_eq!(third.table_names(None, 10), ["t"]);
    for (node, status) in answered(async || leaders(&cluster.nodes).ok_or(())).await {
        let led = node
            .context
            .hosting
            .groups()
            .into_iter()
            .filter(|it| it.spans_regions() && it.status().term == status.term);
        for group in led.filter(|it| it.leader_term().is_some()) {
            group
                .hand_over_and_wait(third.context.id(), std::time::Duration::from_secs(5))
                .await
                .ok();
        }
    }
    cluster.put(1, "k", "after the witness led").await;
    eventually("the witness leads nothing", async || is_led_from(&cluster.nodes, &[1, 2])).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_follow_the_writes() {
    let cluster = three_replicas().await;
    eventually("the writing region leads", async || {
        for key in 0..8 {
            cluster.put(3, &format!("k{key}"), "v").await;
        }
        meridian_runtime::sleep(std::time::Duration::from_millis(200)).await;
        is_led_from(&cluster.nodes, &[3])
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_region_gets_no_majority_and_changes_no_foreign_member() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 1, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    // Two of the three nodes have no replica.
    for node in 1..=3 {
        cluster.put(node, "k", &node.to_string()).await;
        assert_eq!(strong_get(cluster.node(node % 3 + 1), "t", "k").await, Some(node.to_string()));
    }
    let PartitionId(group) = cluster.node(1).table("t").unwrap().partitions[0];
    let refuses = async |change: GroupChange, text: &str| {
        eventually(text, async || {
            let mut refused = false;
            for node in &cluster.nodes {
                let step = GroupStep { group, change: change.clone(), before: None };
                refused |= step_here(&node.context, cluster.node(1).context.id(), step)
                    .await
                    .is_err_and(|why| why.contains(text));
            }
            refused
        })
        .await;
    };
    refuses(GroupChange::ChangeVoters(vec![1, 2, 3], false), "would have half of the voters").await;
    refuses(GroupChange::ChangeVoters(vec![1, 4], false), "concerns another region").await;
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reversal_does_not_wait_for_a_node_that_is_short_of_disk() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 2, 2, 2, 3], |options| {
        if options.options.node.0 == 4 {
            options.options.disk_free_bytes_min = 1;
            options.options.free_bytes = std::sync::Arc::new(|_| Ok(0));
        }
    });
    let cluster = cluster.await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    let keeper = cluster.node(2);
    undo(keeper).await;
    eventually("the table is regional", async || keeper.table("t").unwrap().strong().is_none())
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_voter_waits_for_two_others() {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    let home = cluster.node(1);
    let late = cluster.node(3);
    suspend_planner(late, true);
    let observe = async {
        let joining = || leaders(&cluster.nodes).unwrap_or_default().into_iter().map(|(_, it)| it);
        eventually("region 2 has caught up", async || {
            joining().filter(|status| is_caught_up(status, NodeId(2))).count() == 2
        })
        .await;
        // Its planner asks for the promotion meanwhile.
        meridian_runtime::sleep(std::time::Duration::from_secs(2)).await;
        assert_eq!(
            joining().map(|status| status.voters).collect::<Vec<_>>(),
            [[home.context.id()]; 2]
        );
        suspend_planner(late, false);
    };
    tokio::join!(convert(&cluster, home, &[2, 3], None), observe);
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_home_keeps_its_majority_until_both_other_regions_have_a_voter() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 1, 2, 2, 2, 3], |_| ()).await;
    let late = cluster.node(7);
    suspend_planner(late, true);
    let observe = async {
        await_voters(&cluster.nodes, [3, 2, 0]).await;
        // A third voter in region 2 would make the table depend on that region.
        meridian_runtime::sleep(std::time::Duration::from_secs(2)).await;
        await_voters(&cluster.nodes, [3, 2, 0]).await;
        suspend_planner(late, false);
    };
    tokio::join!(convert(&cluster, cluster.node(1), &[2, 3], None), observe);
    await_voters(&cluster.nodes, [3, 3, 1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_of_the_second_region_does_not_lead_before_the_third_has_one() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 2, 2, 3], |_| ()).await;
    cluster.node(5).context.tasks.set_suspended("planner", true);
    begin_conversion(cluster.node(1)).await;
    await_voters(&cluster.nodes, [2, 1, 0]).await;
    eventually("a partition is handed to the second region", async || {
        let Some(led) = leaders(&cluster.nodes) else { return false };
        for hosted in led[0].0.context.hosting.partitions() {
            let second = hosted.group.status().voters.iter().copied().find(|id| id.0 > 2);
            if let Some(to) = second.filter(|_| hosted.group.leader_term().is_some()) {
                let timeout = std::time::Duration::from_secs(5);
                return hosted.group.hand_over_and_wait(to, timeout).await.is_ok();
            }
        }
        false
    })
    .await;
    eventually("the home leads again", async || is_led_from(&cluster.nodes, &[1])).await;
    cluster.stop().await;
}

/// Takes node 3 out of the home region with this call while the third region has no voter.
async fn shrink_home_during_conversion(call: AdminCall) {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 1, 2, 2, 2, 3], |_| ()).await;
    let mut remaining = cluster.nodes.clone();
    remaining.remove(2);
    let late = cluster.node(7);
    late.context.tasks.set_suspended("planner", true);
    begin_conversion(cluster.node(1)).await;
    await_voters(&cluster.nodes, [3, 2, 0]).await;
    if matches!(call, AdminCall::NodeRemove { .. }) {
        cluster.node(3).context.options.switch.set(true);
    }
    admin(cluster.node(1), call).await;
    await_voters(&remaining, [2, 1, 0]).await;
    late.context.tasks.set_suspended("planner", false);
    await_joined(&remaining).await;
    await_voters(&remaining, [2, 2, 1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_the_home_is_drained_before_the_third_region_has_a_voter() {
    shrink_home_during_conversion(AdminCall::NodeDrain { node: 3 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_home_keeps_its_majority_when_it_loses_a_node_before_the_third_region_has_a_voter() {
    shrink_home_during_conversion(AdminCall::NodeRemove { node: 3, force: true }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_splits_in_a_keeper_with_a_lower_id_than_its_home() {
    let cluster = Cluster::start_with(3, |options| options.options.partitions = 1).await;
    let keeper = cluster.node(1);
    let home = cluster.node(3);
    make_table(home).await;
    convert(&cluster, home, &[1, 2], None).await;
    let parents = keeper.table("t").unwrap().partitions.clone();
    let written = write_during(keeper, "a", async {
        await_regional(keeper).await;
        split_all(keeper, "t").await;
    });
    let written = written.await;
    let children = keeper.table("t").unwrap().partitions.clone();
    assert_eq!(children.len(), 4);
    for child in children {
        let is_later = |parent: &PartitionId| child < *parent && child.may_descend_from(*parent);
        assert!(parents.iter().all(is_later));
        eventually("the child has inherited this region's stream", async || {
            let marks = keeper.context.hosting.marks(child);
            marks.is_some_and(|it| it.cursors.keys().eq([&Consumer::Stream]))
        })
        .await;
    }
    has_all(keeper, "a", written).await;
    convert(&cluster, keeper, &[2, 3], None).await;
    has_all(home, "a", written).await;
    cluster.stop().await;
}
