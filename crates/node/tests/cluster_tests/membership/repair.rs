//! What a region does while one of its nodes is down.

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::suspend_planner;
use crate::cluster_tests::harness::testing::{answered, awake, eventually, put};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_api::backend::Backend;
use meridian_base::{GroupId, NodeId, PartitionId};
use meridian_control::planner::Step;
use meridian_control::region::{Command, Learner, Replicas};
use meridian_placement::planner::confirm::has_voters;
use meridian_placement::planner::passes::execute_step;
use meridian_placement::planner::promotion::confirm_learner;
use meridian_placement::planner::steps::step_here;
use meridian_placement::sleep::{Idle, sleep_idle_partitions};
use meridian_replica::messages::control::{ControlResponse, GroupChange, GroupStep};
use meridian_storage::EngineKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Keeps a partition awake until the result is dropped. Changes of its members do not count as a use.
async fn keep_awake(region: &Region, id: PartitionId) -> Vec<Arc<()>> {
    let mut tokens = Vec::new();
    for node in region.nodes.values() {
        tokens.push(awake(node, id).await.sleep_state.keep_awake());
    }
    tokens
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_partition_keeps_its_log_for_a_member_that_is_away() {
    let mut region = Region::start(EngineKind::Lsm).await;
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        put(region.node(1), key, "before").await;
    }
    region.is_whole().await;
    region.stop_node(3).await;
    for key in keys {
        put(region.node(1), key, "meanwhile").await;
    }
    let hosted: Vec<_> =
        region.nodes.values().flat_map(|node| node.context.hosting.partitions()).collect();
    let purged = || hosted.iter().map(|one| one.group.log_bounds().0).collect::<Vec<_>>();
    let before = purged();
    for _ in 0..10 {
        for node in region.nodes.values() {
            sleep_idle_partitions(&node.replicas, &mut Idle::default(), Duration::ZERO).await;
        }
    }
    assert_eq!(purged(), before);
    // The limit on the size of the log does not wait for the member.
    for one in &hosted {
        let applied = one.group.applied().unwrap();
        one.group.purge_log(applied).await.unwrap();
        let is_purged = async || one.group.log_bounds().0.is_some_and(|id| id.index >= applied.0);
        eventually("the log is purged", is_purged).await;
    }
    drop(hosted);
    region.start_node(3).await;
    region.is_whole().await;

    // The log is retained behind the member's snapshot for 30 s, and no attempt to sleep waits for that.
    for key in keys {
        put(region.node(1), key, "afterwards").await;
    }
    region.is_whole().await;
    for node in region.nodes.values() {
        let mut idle = Idle::default();
        let attempt = sleep_idle_partitions(&node.replicas, &mut idle, Duration::ZERO);
        tokio::time::timeout(Duration::from_secs(29), attempt).await.unwrap();
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_died_before_the_others_restarted_is_replaced() {
    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "k", "v").await;
    region.is_whole().await;
    region.stop_nodes().await;
    region.repair_delay_ms = 3_000;
    region.seeds = vec![region.peer_address(1)];
    for id in [1, 2, 4] {
        region.start_node(id).await;
    }
    let node = region.node(1);
    eventually("node 4 is added", async || node.call(AdminCall::NodeAdd { node: 4 }).await.is_ok())
        .await;
    eventually("node 4 has taken the place of node 3", async || {
        let state = node.context.control.region_state();
        let mut partitions = state.partitions().values();
        partitions.all(|one| one.replicas.voters == [1, 2, 4].map(NodeId))
    })
    .await;
    region.is_whole().await;
    for id in node.table("t").unwrap().partitions.iter().copied() {
        let floor = awake(region.node(4), id).await.group.floor();
        assert!(floor.0 > 1, "the new replica knows an entry of the leader after the restart");
    }
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_are_recorded_only_if_a_majority_confirms_them() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.is_whole().await;
    region.nodes.values().for_each(|node| suspend_planner(node, true));
    let partition = region.node(1).table("t").unwrap().partitions[0];
    let group = GroupId::Partition(partition);
    let all = BTreeSet::from([1, 2, 3]);
    let leader = answered(async || {
        for id in 1..=3 {
            if has_voters(&region.node(id).context, region.node(id).context.id(), group, &all).await
            {
                return Ok(id);
            }
        }
        Err("no node confirms the voters".to_owned())
    })
    .await;

    // The step that follows from the report of a leader that has missed a change, planned on it and on another node.
    let second = leader % 3 + 1;
    let third = (leader + 1) % 3 + 1;
    for planner in [leader, second].map(|id| region.node(id)) {
        let record = || planner.context.control.region_state().partitions()[&partition].clone();
        let expected_epoch = record().epoch;
        let mut replicas = record().replicas.clone();
        replicas.voters.retain(|voter| voter.0 != third);
        let stale = Command::PartitionReplicas { partition, expected_epoch, replicas };
        execute_step(&planner.context, Step::Propose(stale), &[(group, NodeId(leader))].into())
            .await;
        assert_eq!(record().epoch, expected_epoch);
    }

    region.stop_node(second).await;
    region.stop_node(third).await;
    assert!(
        !has_voters(&region.node(leader).context, region.node(leader).context.id(), group, &all)
            .await
    );
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_withdrawn_learner_cannot_be_promoted() {
    let region = Region::start(EngineKind::Lsm).await;
    region.is_whole().await;
    region.nodes.values().for_each(|node| suspend_planner(node, true));
    let partition = region.node(1).table("t").unwrap().partitions[0];
    let _awake = keep_awake(&region, partition).await;
    let group = GroupId::Partition(partition);
    let voters = BTreeSet::from([NodeId(1), NodeId(2)]);
    let leader_of = async |group| {
        let leads = |id: &u64| {
            region.node(*id).context.hosting.group(group).and_then(|it| it.leader_term())
        };
        answered(async || (1..=3).find(|id| leads(id).is_some()).ok_or("no leader")).await
    };
    let run = async |planner: u64, step: Step| {
        let leaders = [(group, NodeId(leader_of(group).await))].into();
        execute_step(&region.node(planner).context, step, &leaders).await;
    };
    let record = || region.node(1).context.control.region_state().partitions()[&partition].clone();
    let recording = |learners: &[Learner]| {
        let replicas =
            Replicas { voters: Vec::from_iter(voters.clone()), learners: learners.into() };
        Command::PartitionReplicas { partition, expected_epoch: record().epoch, replicas }
    };
    let status =
        async || region.node(leader_of(group).await).context.hosting.group(group).unwrap().status();

    eventually("node 3 is a learner", async || {
        if leader_of(group).await == 3 {
            run(1, Step::TransferLeader { group, from: NodeId(3), to: NodeId(1) }).await;
            return false;
        }
        run(
            1,
            Step::ChangeVoters {
                group,
                before: (1..=3).map(NodeId).collect(),
                voters: voters.clone(),
                retain: false,
            },
        )
        .await;
        run(1, Step::AddLearner { group, node: NodeId(3) }).await;
        leader_of(group).await != 3 && status().await.learners.contains(&NodeId(3))
    })
    .await;
    let learner = Learner { node: NodeId(3), replaces: None };
    let _ = answered(async || region.node(1).context.control.region(&recording(&[learner])).await)
        .await;
    eventually("the learner is recorded", async || record().replicas.learners == [learner]).await;

    // A promotion that has begun invalidates the withdrawals that were planned before it.
    let stale = recording(&[]);
    let epoch = record().epoch;
    answered(async || confirm_learner(&region.node(1).context, partition, NodeId(3)).await).await;
    let result = answered(async || region.node(1).context.control.region(&stale).await).await;
    assert!(result.is_err() && record().epoch > epoch, "{result:?}");
    let all: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
    let leader = region.node(leader_of(group).await).context.hosting.group(group).unwrap();
    let promotion = answered(async || leader.prepare_voters(|_| Ok(all.clone()))).await;

    eventually("the learner is withdrawn", async || {
        run(leader_of(GroupId::Region).await, Step::Propose(recording(&[]))).await;
        !record().replicas.holds(NodeId(3))
    })
    .await;
    // The steps of a planner that has not seen the withdrawal.
    eventually("the learner is added again", async || {
        run(1, Step::AddLearner { group, node: NodeId(3) }).await;
        let status = status().await;
        status.is_membership_applied && status.learners.contains(&NodeId(3))
    })
    .await;
    assert!(leader.commit_voters(promotion).await.is_err());
    let started = std::time::Instant::now();
    run(1, Step::ChangeVoters { group, before: voters.clone(), voters: all, retain: false }).await;
    assert!(started.elapsed().as_millis() >= 200, "a failed promotion has no backoff");
    assert_eq!(BTreeSet::from_iter(status().await.voters), voters);
    region.stop().await;
}

// On one thread, the step follows the removal before the leader's next tick, at which it steps down.
#[tokio::test]
async fn a_leader_that_has_removed_itself_accepts_no_change_of_members() {
    let region = Region::start(EngineKind::Memory).await;
    region.is_whole().await;
    region.nodes.values().for_each(|node| suspend_planner(node, true));
    let partition = region.node(1).table("t").unwrap().partitions[0];
    let _awake = keep_awake(&region, partition).await;
    let id = GroupId::Partition(partition);
    let node = region.node(1);
    let removed = NodeId(1);
    let group = node.context.hosting.wake_group(id).await.unwrap();
    eventually("node 1 has removed itself", async || {
        if let Some(leader) = group.leader().filter(|leader| *leader != removed) {
            let _ =
                region.node(leader.0).context.hosting.group(id).unwrap().hand_over(removed).await;
        }
        let _ = group.change_voters(&[NodeId(2), NodeId(3)].into(), false).await;
        !group.status().voters.contains(&removed)
    })
    .await;
    let step =
        GroupStep { group: id.to_u64(), change: GroupChange::AddLearner(removed.0), before: None };
    let response = step_here(&node.context, removed, step).await;
    assert!(matches!(response, Ok(ControlResponse::NotLeader { .. })), "{response:?}");
    drop(group);
    region.stop().await;
}
