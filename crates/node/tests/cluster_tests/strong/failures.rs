//! Lost regions and nodes, and the operator's commands for them.

use super::changes::begin_conversion;
use super::conversion::undo;
use super::{
    admin, await_joined, await_voters, convert, fail, is_led_from, isolate, leaders, refusal,
    region, start, three_replicas,
};
use crate::cluster_tests::harness::fleet::Fleet;
use crate::cluster_tests::harness::testing::{
    Cluster, answered, eventually, make_table, put, strong_get,
};
use crate::cluster_tests::recovery::damage::copy;
use crate::cluster_tests::regions::region_members::empty_node;
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::types::RevertRequest;
use meridian_api::backend::{Backend, BackendError, ChangeError, Consistency};
use meridian_base::NodeId;
use meridian_control::region::TableSettings;
use meridian_membership::recovery::rollback::CheckError;
use meridian_model::{AttributeValue, Key};
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_node::StartError;
use meridian_node::admin::operations::list_operations;
use meridian_partition::{Action, Returns, Write};
use meridian_placement::planner::passes::global_voters;
use meridian_placement::strong::members::check_quorum;
use meridian_placement::strong::members::has_local_voters;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_region_refuses_all_but_eventual_reads_and_catches_up() {
    let cluster = three_replicas().await;
    let isolated = cluster.node(1);
    let survivor = cluster.node(2);
    cluster.put(1, "k", "before").await;
    cluster.shows(1, "k", "before").await;
    isolate(&cluster, Some(1));
    assert_eq!(strong_get(survivor, "t", "k").await.as_deref(), Some("before"));
    cluster.put(3, "k", "after").await;

    let table = isolated.table("t").unwrap();
    let key = Key { partition: AttributeValue::S("k".to_owned()), sort: None };
    eventually("strong reads are refused", async || {
        let read = isolated.get(&table, key.clone(), Consistency::Strong, None).await;
        read.expect_err("it would be stale") == BackendError::NoQuorum
    })
    .await;
    let write = Write { key, action: Action::Delete, condition: None, returns: Returns::default() };
    assert_eq!(isolated.write(&table, write, None).await.err(), Some(BackendError::NoQuorum));
    assert_eq!(cluster.get(1, "k").await.as_deref(), Some("before"));
    assert_eq!(isolated.ready(), Ok(()));

    fail(survivor, 1).await;
    isolate(&cluster, None);
    admin(survivor, AdminCall::RegionRestore { region: region(1), force: false }).await;
    assert_eq!(cluster.get(1, "k").await.as_deref(), Some("after"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_evacuated_removed_and_rebuilt() {
    let mut cluster = three_replicas().await;
    let survivor = Arc::clone(cluster.node(2));
    cluster.put(1, "k", "before").await;
    admin(
        &survivor,
        AdminCall::RegionEvacuate {
            region: region(1),
            target: None,
            abort: false,
            keep_regional: false,
            force: false,
        },
    )
    .await;
    eventually("it leads nothing", async || is_led_from(&cluster.nodes, &[2, 3])).await;

    cluster.nodes.remove(0).stop().await;
    fail(&survivor, 1).await;
    admin(&survivor, AdminCall::RegionRemove { region: region(1), force: false }).await;
    await_voters(&cluster.nodes, [0, 1, 1]).await;
    put(&survivor, "meanwhile", "in 2").await;

    let new = empty_node(11, "region-1", &survivor).await;
    let added = admin(&survivor, AdminCall::RegionAdd { region: region(1), rebuild: true }).await;
    assert_eq!(added["strong_tables"][0], "t", "{added}");
    cluster.nodes.push(Arc::clone(&new));
    await_joined(&cluster.nodes).await;
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    eventually("only the three regions' streams have cursors", async || {
        new.context.hosting.partitions().iter().all(|it| it.replica.marks().cursors.len() == 3)
    })
    .await;
    cluster.nodes.remove(0).stop().await;
    assert_eq!(strong_get(&new, "t", "k").await.as_deref(), Some("before"));
    assert_eq!(strong_get(&new, "t", "meanwhile").await.as_deref(), Some("in 2"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_that_an_election_has_put_on_one_node_are_spread_over_its_region() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 2, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2], Some(3)).await;
    await_voters(&cluster.nodes, [2, 2, 1]).await;
    let crowded = NodeId(3);
    eventually("one node leads both partitions", async || {
        let Some(led) = leaders(&cluster.nodes) else { return false };
        for hosted in led.iter().flat_map(|(node, _)| node.context.hosting.partitions()) {
            if hosted.strong.is_some()
                && hosted.group.leader() != Some(crowded)
                && hosted.group.leader_term().is_some()
            {
                hosted.group.hand_over(crowded).await.unwrap();
            }
        }
        led.iter().all(|(node, _)| node.context.id() == crowded)
    })
    .await;
    eventually("two nodes lead", async || {
        leaders(&cluster.nodes).is_some_and(|led| !Arc::ptr_eq(led[0].0, led[1].0))
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_regions_shrink_and_grow_together_beside_a_single_voter() {
    let _permit = super::admit_large_cluster().await;
    let cluster = start(&[1, 1, 2, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    await_voters(&cluster.nodes, [2, 2, 1]).await;
    admin(cluster.node(3), AdminCall::NodeDrain { node: 4 }).await;
    await_voters(&cluster.nodes, [1, 1, 1]).await;
    answered(async || cluster.node(3).membership.cancel_drain(NodeId(4)).await).await;
    await_voters(&cluster.nodes, [2, 2, 1]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_region_joins_although_another_region_offers_no_voter_to_grow_with() {
    let _permit = super::admit_large_cluster().await;
    let mut cluster = start(&[1, 1, 2, 3, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    let survivor = Arc::clone(cluster.node(1));
    eventually("the global group survives a region", async || global_voters(&survivor.context).1)
        .await;
    for node in cluster.nodes.split_off(3) {
        node.stop().await;
    }
    fail(&survivor, 3).await;
    admin(&survivor, AdminCall::RegionRemove { region: region(3), force: true }).await;
    await_voters(&cluster.nodes, [1, 1, 0]).await;
    let first_region = cluster.nodes[..2].to_vec();
    first_region.iter().for_each(|node| node.context.tasks.set_suspended("planner", true));

    for id in [11, 12] {
        cluster.nodes.push(empty_node(id, "region-3", &survivor).await);
        eventually("the new node has called", async || {
            survivor.membership.callers.lock().unwrap().contains_key(&id)
        })
        .await;
    }
    admin(&survivor, AdminCall::RegionAdd { region: region(3), rebuild: true }).await;
    await_joined(&cluster.nodes).await;
    put(cluster.nodes.last().unwrap(), "k", "v").await;

    first_region.iter().for_each(|node| node.context.tasks.set_suspended("planner", false));
    await_voters(&cluster.nodes, [2, 1, 2]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nine_voters_are_repaired_and_survive_a_region_and_a_node() {
    let _permit = super::admit_large_cluster().await;
    let mut cluster = start(&[1, 1, 1, 2, 2, 2, 2, 3, 3, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    await_voters(&cluster.nodes, [3, 3, 3]).await;
    let holds = |at: &usize| !cluster.node(*at).context.hosting.partitions().is_empty();
    let drained = Arc::clone(cluster.node((4..=7).find(holds).unwrap()));
    admin(&drained, AdminCall::NodeDrain { node: drained.context.id().0 }).await;
    eventually("it has no replica", async || drained.context.hosting.partitions().is_empty()).await;
    await_voters(&cluster.nodes, [3, 3, 3]).await;

    for key in 0..8 {
        cluster.put(1, &format!("k{key}"), "acknowledged").await;
    }
    let mut lost: Vec<_> = cluster.nodes.drain(..3).collect();
    lost.extend(cluster.nodes.pop());
    lost.iter().for_each(|node| node.context.options.switch.set(true));
    let survivor = cluster.nodes.last().unwrap();
    for key in (0..8).map(|key| format!("k{key}")) {
        assert_eq!(strong_get(survivor, "t", &key).await.as_deref(), Some("acknowledged"));
        put(survivor, &key, "written by five").await;
    }
    cluster.nodes.extend(lost);
    cluster.stop().await;
}

/// Tries to abandon the table. Returns whether the node found that the table has lost its quorum.
async fn abandon(node: &Node) -> bool {
    let Some(table) = node.table("t") else { return false };
    !matches!(node.abandon_table(&table).await, Ok(None))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protected_replica_survives_a_reversal_until_its_silent_region_is_lost() {
    let mut cluster = three_replicas().await;
    let keeper = Arc::clone(cluster.node(1));
    let table = keeper.table("t").unwrap();
    let protect = TableSettings { deletion_protection: Some(true), ..TableSettings::default() };
    answered(async || cluster.node(3).update_table("t", protect.clone()).await).await;
    eventually("the setting is copied, and the global group survives a region", async || {
        keeper.context.control.global_state().has_deletion_protection(table.id, "region-3")
            && global_voters(&keeper.context) == ([1, 2, 3].map(NodeId).into(), true)
    })
    .await;
    cluster.nodes.pop().unwrap().stop().await;
    eventually("it is silent", async || !keeper.context.is_region_alive("region-3")).await;
    let expected = Some(ChangeError::ReplicaUnreachable(region(3)));
    eventually("it is refused", async || keeper.make_regional("t").await.err() == expected).await;
    assert!(keeper.table("t").unwrap().has_zero_rpo());

    fail(&keeper, 3).await;
    undo(&keeper).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_of_one_of_two_remaining_regions_is_not_removed() {
    let _permit = super::admit_large_cluster().await;
    let mut cluster = start(&[1, 1, 1, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    cluster.nodes.pop().unwrap().stop().await;
    fail(cluster.node(1), 3).await;
    admin(cluster.node(1), AdminCall::RegionRemove { region: region(3), force: true }).await;
    await_voters(&cluster.nodes, [1, 1, 0]).await;
    let table = cluster.node(1).table("t").unwrap();
    eventually("every node knows that the table needs region 1", async || {
        let mut states = cluster.nodes.iter().map(|node| node.context.control.global_state());
        states.all(|global| global.needs_voters_of(table.id, "region-1"))
    })
    .await;

    let state = cluster.node(1).context.control.region_state();
    let voter = state.partitions().get(&table.partitions[0]).unwrap().replicas.voters[0];
    let position = cluster.nodes.iter().position(|node| node.context.id() == voter).unwrap();
    cluster.nodes.remove(position).stop().await;
    let other = cluster.node(1);
    eventually("it is silent", async || !other.context.is_alive(voter)).await;
    let remove = AdminCall::NodeRemove { node: voter.0, force: false };
    assert!(refusal(other, remove).await.contains("of table t has no majority"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_remaining_regions_shrink_together_and_a_table_without_a_majority_can_be_deleted() {
    let _permit = super::admit_large_cluster().await;
    let mut cluster = start(&[1, 1, 2, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    let survivor = Arc::clone(cluster.node(1));
    cluster.nodes.pop().unwrap().stop().await;
    fail(&survivor, 3).await;
    admin(&survivor, AdminCall::RegionRemove { region: region(3), force: true }).await;
    await_voters(&cluster.nodes, [2, 2, 0]).await;
    admin(cluster.node(3), AdminCall::NodeDrain { node: 4 }).await;
    eventually("it has no replica", async || {
        cluster.node(4).context.hosting.partitions().is_empty()
    })
    .await;
    cluster.put(1, "k", "v").await;
    assert!(!abandon(&survivor).await && survivor.delete_table("t").await.is_err());

    eventually("the global group needs no other region", async || {
        global_voters(&survivor.context) == ([1, 2, 3].map(NodeId).into(), true)
    })
    .await;
    for node in cluster.nodes.split_off(2) {
        node.stop().await;
    }
    fail(&survivor, 2).await;
    let remove = AdminCall::RegionRemove { region: region(2), force: false };
    assert!(refusal(&survivor, remove).await.contains("again without region-2: t."));
    let removed =
        admin(&survivor, AdminCall::RegionRemove { region: region(2), force: true }).await;
    assert!(removed["warnings"].to_string().contains("strong table t "), "{removed}");
    eventually("a voter refuses a reversal", async || {
        for node in &cluster.nodes {
            if node.replication.quorum_loss(&node.table("t").unwrap()).await.is_some() {
                let request = RevertRequest { tables: vec!["t".to_owned()], check_only: false };
                let reverted = node.call(AdminCall::RevertTables(request)).await;
                return matches!(reverted, Err(AdminError::Refused(it)) if it.contains("DeleteTable"));
            }
        }
        false
    })
    .await;
    eventually("the table is deleted", async || {
        for node in &cluster.nodes {
            abandon(node).await;
        }
        survivor.table("t").is_none() && survivor.context.control.global_state().tables().is_empty()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_whose_home_is_rebuilt_during_its_conversion_can_be_deleted() {
    let mut cluster = start(&[1, 2, 3], |_| ()).await;
    let survivor = Arc::clone(cluster.node(2));
    let third = Arc::clone(cluster.node(3));
    third.context.tasks.set_suspended("global tables", true);
    begin_conversion(cluster.node(1)).await;
    eventually("region 2 has learners", async || survivor.context.hosting.partitions().len() == 2)
        .await;
    assert!(!abandon(&survivor).await);
    eventually("the global group survives a region", async || {
        global_voters(&survivor.context) == ([1, 2, 3].map(NodeId).into(), true)
    })
    .await;

    cluster.nodes.remove(0).stop().await;
    third.context.tasks.set_suspended("global tables", false);
    fail(&survivor, 1).await;
    assert!(!abandon(&survivor).await, "it may return");
    admin(&survivor, AdminCall::RegionRemove { region: region(1), force: true }).await;
    let new = empty_node(11, "region-1", &survivor).await;
    admin(&survivor, AdminCall::RegionAdd { region: region(1), rebuild: true }).await;
    cluster.nodes.push(Arc::clone(&new));
    eventually("the rebuilt region has the table", async || new.table("t").is_some()).await;
    eventually("the operation advises the deletion", async || {
        let listed = list_operations(&new).await.operations;
        listed.iter().any(|it| !it.cancellable && it.progress.contains("DeleteTable"))
    })
    .await;
    eventually("the table is deleted", async || {
        abandon(&new).await;
        cluster.nodes.iter().all(|node| node.table("t").is_none())
            && new.context.control.global_state().tables().is_empty()
    })
    .await;
    cluster.stop().await;
}

/// Starts a node of a fleet whose nodes are in these regions. With an empty directory, it rejoins by itself.
async fn start_in(fleet: &mut Fleet, regions: &[u64], id: u64) -> Result<(), StartError> {
    let others = fleet.addresses.iter().filter(|(other, _)| **other != id);
    let seeds = others.map(|(_, address)| address.clone()).collect();
    let has_run = fleet.addresses.contains_key(&id);
    let place = |options: &mut NodeOptions| {
        options.options.region = region(regions[usize::try_from(id).unwrap() - 1]);
        options.options.seeds = seeds;
        options.options.auto_join = has_run;
        options.options.partitions = 1;
    };
    fleet.try_start(id, place).await
}

/// Nodes with data directories in these regions, and the strong table `t`.
async fn strong_fleet(regions: &[u64]) -> Fleet {
    let mut fleet = Fleet::new();
    let count = regions.len() as u64;
    for id in 1..=count {
        start_in(&mut fleet, regions, id).await.unwrap();
    }
    answered(async || fleet.node(1).membership.cluster_init(Some(count)).await).await;
    fleet.is_ready().await;
    make_table(fleet.node(1)).await;
    let cluster = Cluster { nodes: fleet.nodes.values().cloned().collect() };
    convert(&cluster, fleet.node(1), &[2, 3], None).await;
    fleet
}

/// The only voter that region 1 has in one of the partitions.
async fn only_voter(fleet: &Fleet) -> u64 {
    answered(async || {
        let state = fleet.node(1).context.control.region_state();
        let strong = state.partitions().values().find(|it| state.is_strong(it.id));
        match strong.map(|it| it.replicas.voters.as_slice()) {
            Some([voter]) => Ok(voter.0),
            other => Err(format!("the voters are {other:?}")),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_has_lost_its_log_is_part_of_no_quorum() {
    const REGIONS: &[u64] = &[1, 1, 1, 2, 3];
    let _permit = super::admit_large_cluster().await;
    let mut fleet = strong_fleet(REGIONS).await;
    let voter = only_voter(&fleet).await;
    // Without the other regions, the group cannot remove the voter, which therefore cannot rejoin.
    for id in [4, 5, voter] {
        fleet.stop_node(id).await;
    }
    std::fs::remove_dir_all(fleet.data(voter).join("log")).unwrap();
    start_in(&mut fleet, REGIONS, voter).await.unwrap();
    let other = fleet.node(voter % 3 + 1);
    let voter = NodeId(voter);
    eventually("it responds, but does not count", async || {
        other.context.is_alive(voter)
            && check_quorum(&other.context, &[other.context.id(), voter].into()).is_err()
    })
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reversal_does_not_leave_two_voters_because_a_node_is_down() {
    let _permit = super::admit_large_cluster().await;
    let mut fleet = strong_fleet(&[1, 1, 1, 2, 3]).await;
    let two = [1, 2, 4, 5].map(NodeId);
    let three = [1, 2, 3, 4, 5].map(NodeId);
    eventually("three suffice", async || has_local_voters(&fleet.node(1).context, &three).await)
        .await;
    fleet.stop_node(3).await;
    let node = fleet.node(1);
    assert!(!has_local_voters(&node.context, &two).await);
    eventually("it is silent", async || !node.context.is_alive(NodeId(3))).await;
    assert!(
        !has_local_voters(&node.context, &two).await
            && !has_local_voters(&node.context, &three).await
    );
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_of_a_region_rejoins_with_an_empty_directory() {
    const REGIONS: &[u64] = &[1, 1, 1, 2, 3];
    let _permit = super::admit_large_cluster().await;
    let mut fleet = strong_fleet(REGIONS).await;
    put(fleet.node(1), "k", "v").await;
    let voter = only_voter(&fleet).await;
    fleet.wipe(voter).await;
    start_in(&mut fleet, REGIONS, voter).await.unwrap();
    fleet.is_ready().await;
    assert_eq!(strong_get(fleet.node(voter), "t", "k").await.as_deref(), Some("v"));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_was_rolled_back_does_not_vote() {
    const REGIONS: &[u64] = &[1, 2, 3];
    let _permit = super::admit_large_cluster().await;
    let mut fleet = strong_fleet(REGIONS).await;
    let data = fleet.data(3);
    let snapshot = fleet.data(30);
    let before = fleet.node(3).membership.guard.starts.own_mark().unwrap();
    fleet.stop_node(3).await;
    copy(&data, &snapshot);
    start_in(&mut fleet, REGIONS, 3).await.unwrap();
    let has_heard = |peer| {
        fleet
            .node(peer)
            .membership
            .guard
            .starts
            .last_mark_of(3)
            .is_some_and(|it| it.counter > before.counter)
    };
    assert!(has_heard(1) || has_heard(2), "the start is reported before the node serves");
    put(fleet.node(1), "k", "v").await;
    assert_eq!(strong_get(fleet.node(3), "t", "k").await.as_deref(), Some("v"));
    fleet.wipe(3).await;
    copy(&snapshot, &data);
    assert!(matches!(
        start_in(&mut fleet, REGIONS, 3).await,
        Err(StartError::Check(CheckError::RolledBack(_)))
    ));
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_region_rejoins_while_a_reversal_waits() {
    const REGIONS: &[u64] = &[1, 1, 1, 2, 2, 2, 3];
    let _permit = super::admit_large_cluster().await;
    let mut fleet = strong_fleet(REGIONS).await;
    put(fleet.node(1), "k", "v").await;
    fleet.stop_node(3).await;
    undo(fleet.node(1)).await;
    eventually("region 2 is leaving", async || {
        fleet.node(4).table("t").unwrap().strong().is_some_and(|it| it.phase.keeper().is_some())
    })
    .await;
    fleet.stop_node(6).await;
    std::fs::remove_dir_all(fleet.data(6).join("log")).unwrap();
    start_in(&mut fleet, REGIONS, 6).await.unwrap();
    eventually("it has rejoined", async || !fleet.node(6).readiness.is_waiting_to_rejoin()).await;
    assert!(fleet.node(1).table("t").unwrap().strong().is_some());
    assert_eq!(strong_get(fleet.node(1), "t", "k").await.as_deref(), Some("v"));
    fleet.stop().await;
}
