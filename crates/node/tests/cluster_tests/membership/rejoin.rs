//! Empty data directories under the id of a member.

use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{
    TIMEOUT, answered, eventually, make_table, put, strong_get,
};
use crate::cluster_tests::recovery::damage::quarantined_at;
use meridian_admin::backend::AdminError;
use meridian_api::backend::{Backend, Consistency};
use meridian_base::{GroupId, NodeId};
use meridian_control::global::Command as GlobalCommand;
use meridian_control::planner::Step;
use meridian_model::{AttributeValue, Key};
use meridian_node::NodeOptions;
use meridian_node::StartError;
use meridian_placement::planner::passes::execute_step;
use meridian_runtime as rt;
use std::fs;
use std::time::Duration;

const THREE: NodeId = NodeId(3);

/// A cluster of these nodes with one item.
async fn with_item(ids: &[u64]) -> Fleet {
    let fleet = Fleet::bootstrap(ids).await;
    make_table(fleet.node(1)).await;
    put(fleet.node(1), "k", "first").await;
    fleet
}

/// Starts an empty node 3 with the directory and the address of `slot`.
async fn claim_three(fleet: &mut Fleet, slot: u64, silence: Duration) {
    let seeds = vec![fleet.addresses[&1].clone()];
    let as_three = |options: &mut NodeOptions| {
        options.options.node = THREE;
        options.options.seeds = seeds;
        options.options.auto_join = true;
        options.options.predecessor_silence = silence;
    };
    fleet.try_start(slot, as_three).await.unwrap();
}

fn suspend_planners(fleet: &Fleet, is_suspended: bool) {
    for id in [1, 2] {
        suspend_planner(fleet.node(id), is_suspended);
    }
}

/// Stops a node and moves its data directory to that of slot `100 + id`.
async fn detach(fleet: &mut Fleet, id: u64) {
    fleet.stop_node(id).await;
    fs::rename(fleet.data(id), fleet.data(100 + id)).unwrap();
}

async fn reattach(fleet: &mut Fleet, id: u64) {
    fleet.wipe(id).await;
    fs::rename(fleet.data(100 + id), fleet.data(id)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_disk_rejoins_and_the_old_one_is_refused_after_all_nodes_restart() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    detach(&mut fleet, 3).await;
    fleet.start_auto(3, &[1]).await;
    fleet.is_ready().await;
    let state = fleet.node(3).context.control.region_state();
    assert!(state.partitions().values().all(|one| one.replicas.voters.contains(&THREE)));
    fleet.stop_node(3).await;
    fleet.start_auto(3, &[1]).await;
    assert_eq!(quarantined_at(&fleet.data(3), "log"), None, "mistaken for a rollback");
    assert_eq!(fleet.node(3).context.peers.identity().incarnation(), 1);
    fleet.is_ready().await;
    fleet.has_three_voters().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("first"));

    reattach(&mut fleet, 3).await;
    fleet.stop_node(1).await;
    fleet.stop_node(2).await;
    fleet.start(1, &[]).await;
    let refusal = fleet.try_start(3, |_| ()).await.unwrap_err();
    assert!(matches!(refusal, StartError::Superseded(_)), "{refusal}");
    // The directory remembers it.
    fleet.stop_node(1).await;
    let refusal = fleet.try_start(3, |_| ()).await.unwrap_err();
    assert!(refusal.to_string().contains("node 3 was replaced by incarnation 1"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_predecessor_that_never_restarted_serves_nothing_and_ends() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("first"));
    let old = fleet.nodes.remove(&3).unwrap();
    old.context.options.switch.set(true);
    claim_three(&mut fleet, 4, Duration::ZERO).await;
    fleet.is_ready().await;
    fleet.has_three_voters().await;
    put(fleet.node(4), "k", "second").await;

    // The new incarnation is down, so node 1 has a majority only if it counts the old one.
    fleet.stop_node(4).await;
    fleet.stop_node(2).await;
    let key = Key { partition: AttributeValue::S("k".to_owned()), sort: None };
    let reads_fail = async || {
        let reads = [&old, fleet.node(1)].map(async |node| {
            let table = node.table("t").unwrap();
            let read = node.get(&table, key.clone(), Consistency::Strong, None);
            matches!(rt::timeout(Duration::from_secs(1), read).await, Ok(Ok(_)))
        });
        assert_eq!(futures_util::future::join_all(reads).await, [false, false]);
    };
    old.context.options.switch.set(false);
    eventually("the old process is out of service", async || {
        reads_fail().await;
        old.out_of_service().is_some()
    })
    .await;
    reads_fail().await;
    let why = rt::timeout(TIMEOUT, old.await_fatal_error()).await.unwrap();
    assert!(why.contains("node 3 was replaced by incarnation 1"), "{why}");
    eventually("no link is left", async || {
        !fleet.node(1).context.is_alive(THREE) && !old.context.is_alive(NodeId(1))
    })
    .await;

    claim_three(&mut fleet, 4, Duration::ZERO).await;
    assert_eq!(strong_get(fleet.node(1), "t", "k").await.as_deref(), Some("second"));
    tokio::join!(old.stop(), fleet.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_predecessor_keeps_its_id_and_one_of_two_claimants_gets_it_afterwards() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    claim_three(&mut fleet, 4, TIMEOUT).await;
    fleet.waits_for(4, "node 3 is already running").await;
    fleet.stop_node(3).await;
    fleet.waits_for(4, "has been silent for 120 s").await;
    fleet.stop_node(4).await;
    assert_eq!(fleet.node(1).context.peers.identity().latest_incarnation(THREE), 0);

    for slot in [4, 5] {
        claim_three(&mut fleet, slot, Duration::from_secs(1)).await;
    }
    // On a slow machine the first may look silent, and is then superseded in turn.
    let has_won = |winner, loser| {
        let has_lost = |why: String| why.contains("already running") || why.contains("replaced");
        fleet.node(winner).ready().is_ok()
            && fleet.node(loser).out_of_service().is_some_and(has_lost)
    };
    eventually("one of them is node 3", async || has_won(4, 5) || has_won(5, 4)).await;
    assert_ne!(
        fleet.node(4).context.peers.identity().incarnation(),
        fleet.node(5).context.peers.identity().incarnation()
    );
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_crashes_while_rejoining_opens_no_group_before_it_has_left_them() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    suspend_planners(&fleet, true);
    fleet.wipe(3).await;
    // Its claim is committed, and it cannot store that.
    fleet.start(3, &[]).await;
    fleet.stop_node(3).await;
    let obstacle = fleet.data(3).join("node.json.new");
    fs::create_dir(&obstacle).unwrap();
    fleet.start_auto(3, &[1]).await;
    fleet.waits_for(3, "node.json").await;
    fleet.stop_node(3).await;
    fs::remove_dir(&obstacle).unwrap();

    for _ in 0..2 {
        fleet.start_auto(3, &[1]).await;
        fleet.waits_for(3, "still counts it as a member").await;
        answered(async || fleet.node(1).membership.node_add(3).await).await;
        assert!(fleet.node(3).context.hosting.groups().is_empty());
        assert_eq!(fleet.node(3).context.peers.identity().incarnation(), 2);
        fleet.stop_node(3).await;
    }
    suspend_planners(&fleet, false);
    fleet.start_auto(3, &[1]).await;
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("first"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_rejoins_if_only_the_global_group_has_recorded_its_return() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    suspend_planners(&fleet, true);
    fleet.wipe(3).await;
    fleet.start_auto(3, &[1]).await;
    fleet.waits_for(3, "still counts it as a member").await;
    let loss = fleet.node(3).context.identity_file.log_loss_id().unwrap();
    fleet.stop_node(3).await;
    suspend_planners(&fleet, false);
    let global = |id| fleet.node(id).context.hosting.global().unwrap();
    eventually("it has left the global group", async || {
        let status = global(1).status();
        status.configs == [[NodeId(1), NodeId(2)].into()] && status.learners.is_empty()
    })
    .await;
    let back = GlobalCommand::ReturnNode { node: THREE, loss };
    answered(async || fleet.node(1).context.control.global(&back).await).await.unwrap();
    // The planner takes this step as soon as the node runs.
    eventually("it is a learner", async || {
        for id in [1, 2] {
            let step = Step::AddLearner { group: global(id).id(), node: THREE };
            execute_step(&fleet.node(id).context, step, &Default::default()).await;
        }
        [1, 2].iter().all(|id| global(*id).status().learners.contains(&THREE))
    })
    .await;

    fleet.start_auto(3, &[1]).await;
    fleet.is_ready().await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_rejoins_once_it_can_record_that() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    suspend_planners(&fleet, true);
    fleet.wipe(3).await;
    fleet.start_auto(3, &[1]).await;
    fleet.waits_for(3, "still counts it as a member").await;
    let applied =
        fleet.node(1).context.hosting.group(GroupId::Region).unwrap().last_applied().unwrap();
    // A directory takes the name of the temporary file.
    let obstacle = fleet.data(3).join("node.json.new");
    std::fs::create_dir(&obstacle).unwrap();
    suspend_planners(&fleet, false);
    fleet.waits_for(3, "node.json").await;

    std::fs::remove_dir(&obstacle).unwrap();
    fleet.is_ready().await;
    let hosting = &fleet.node(3).context.hosting;
    assert!(hosting.group(GroupId::Region).unwrap().floor() > applied);
    assert!(hosting.global().unwrap().floor() > (0, 0));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_of_empty_disks_neither_rejoins_nor_bootstraps() {
    let mut fleet = with_item(&[1, 2, 3]).await;
    detach(&mut fleet, 2).await;
    detach(&mut fleet, 3).await;
    // They know only each other, and node 1 dials them.
    fleet.start_auto(2, &[3]).await;
    fleet.start_auto(3, &[2]).await;
    fleet.waits_for(2, "add a running member to `seeds`").await;
    let refusal = fleet.node(3).membership.cluster_init(None).await.unwrap_err();
    // The last dial of the stopped node 3 may have arrived too.
    assert!(refusal.to_string().contains("belongs to cluster"), "{refusal}");

    fleet.stop_node(3).await;
    fleet.start_auto(3, &[1, 2]).await;
    fleet.waits_for(3, "the global group has no quorum").await;
    for id in [2, 3] {
        eventually("init is refused", async || {
            matches!(
                fleet.node(id).membership.cluster_init(None).await.unwrap_err(),
                AdminError::Refused(_) | AdminError::AlreadyBootstrapped { .. }
            )
        })
        .await;
        assert_eq!(fleet.node(id).context.identity_file.bootstrap_record(), None);
    }
    // One of the old disks is enough for the rest to heal.
    reattach(&mut fleet, 2).await;
    fleet.start(2, &[]).await;
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("first"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_disk_that_a_partition_needs_is_not_superseded() {
    let mut fleet = Fleet::bootstrap(&[1, 2, 3, 4, 5]).await;
    make_table(fleet.node(1)).await;
    fleet.nodes.values().for_each(|node| suspend_planner(node, true));
    let state = fleet.node(1).context.control.region_state();
    let voters = &state.partitions().values().next().unwrap().replicas.voters;
    let first = voters[0].0;
    let second = voters[1].0;
    let survivor = voters[2].0;
    fleet.wipe(first).await;
    fleet.wipe(second).await;
    for id in [first, second] {
        fleet.start_auto(id, &[survivor]).await;
    }
    for id in [first, second] {
        fleet.waits_for(id, &format!("has no majority without node {id}")).await;
        assert_eq!(fleet.node(survivor).context.peers.identity().latest_incarnation(NodeId(id)), 0);
        eventually("it counts as down", async || {
            !fleet.node(survivor).context.is_alive(NodeId(id))
        })
        .await;
    }
    fleet.stop().await;
}
