//! Steps that remove a replica or a region, taken late or on a stale state.

use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, eventually, pause_replication, region_fault,
};
use meridian_admin::backend::AdminError;
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_api::backend::{Backend, ReplicaChange};
use meridian_base::GroupId;
use meridian_control::global::{Command, RegionStatus};
use meridian_control::table::{ReplicaStatus, TableStatus};
use meridian_node::Node;
use meridian_runtime as rt;
use std::time::Duration;

/// Whether every partition of the table is frozen in `epoch`, or thawed for `None`.
fn is_frozen_in(node: &Node, epoch: Option<u64>) -> bool {
    let frozen_in =
        |id| node.context.hosting.marks(id).map(|marks| marks.freeze.map(|it| it.epoch));
    node.table("t").unwrap().partitions.iter().all(|id| frozen_in(*id) == Some(epoch))
}

/// The status that clients of region 2 see for its replica. It follows the global group's after the takeover, and the
/// replica does not serve reads before that.
fn described_status(cluster: &Cluster) -> Option<ReplicaStatus> {
    cluster.node(2).table("t")?.replica_status("region-2")
}

/// The result is ignored, because a retry after an unknown outcome is refused.
async fn propose(node: &Node, command: Command) {
    let command = Command::If { expected: Vec::new(), commands: vec![command] };
    let _ = answered(async || node.context.control.global(&command).await).await;
}

/// Starts to remove the replica of region 2, which cannot deliver its last write and therefore stays frozen.
async fn begin_removal(cluster: &Cluster) {
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&[pause_replication(2)]));
    cluster.put(2, "k", "last").await;
    let name = "t".to_owned();
    let region = "region-2".to_owned();
    propose(cluster.node(1), Command::RemoveReplica { name, region, at_ms: 1 }).await;
    eventually("the replica is frozen", async || is_frozen_in(cluster.node(2), Some(1))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_stale_global_state_does_not_thaw_a_replica_that_is_being_removed() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(2);
    let stale = node.context.control.global_state();
    begin_removal(&cluster).await;
    node.context.options.switch.set(true);
    eventually("it is isolated", async || !node.replication.confirm_global().await).await;
    node.membership.groups.global_state_sender.send_replace(stale);
    rt::sleep(Duration::from_secs(1)).await;
    assert!(is_frozen_in(node, Some(1)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_freeze_of_a_removal_follows_the_epoch_and_ends_with_the_other_replicas() {
    let cluster = Cluster::global_table(2).await;
    let node = cluster.node(2);
    begin_removal(&cluster).await;
    for (expected_epoch, to) in
        (1..).zip([RegionStatus::Lost, RegionStatus::Recovering, RegionStatus::Active])
    {
        let region = "region-2".to_owned();
        propose(node, Command::SetRegionState { region, to, expected_epoch, at_ms: 2 }).await;
    }
    eventually("the freeze is renewed", async || is_frozen_in(node, Some(4))).await;
    propose(node, node.context.control.global_state().replica_removal_command("t", "region-1"))
        .await;
    eventually("the regional table is thawed", async || is_frozen_in(node, None)).await;
    cluster.put(2, "k", "regional").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_deletion_spares_a_later_table_and_requires_its_term() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    cluster.make_table().await;
    let earlier = node.table("t").unwrap();
    change(async || node.delete_table("t").await, || node.table("t").is_none()).await;
    eventually("the name is released", async || node.table("t").is_none()).await;
    cluster.make_table().await;
    let leading = || node.context.hosting.group(GroupId::Region)?.leader_term();
    let term = answered(async || leading().ok_or("no leader")).await;

    let global = node.context.control.global_state();
    assert!(node.context.delete_replica(&earlier, &global, term).await.is_err());
    assert!(node.context.delete_regional(&earlier).await.is_err());
    assert!(
        node.context.delete_replica(&node.table("t").unwrap(), &global, term - 1).await.is_err()
    );
    assert_eq!(node.context.control.region_state().tables()["t"].status, TableStatus::Active);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_replica_that_is_refused_leaves_no_global_record() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    let node = cluster.node(1);
    let region = "region-3".to_owned();
    let create = vec![ReplicaChange::Create(region.clone())];
    let to = RegionStatus::Lost;
    propose(node, Command::SetRegionState { region, to, expected_epoch: 1, at_ms: 2 }).await;
    assert!(node.update_replicas("t", create).await.is_err());
    assert!(node.context.control.global_state().tables().is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_was_checked_before_a_failback_removes_nothing() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.add_replica(3).await;
    let node = cluster.node(1);
    let region = "region-3";
    let set_status = async |to, expected_epoch| {
        let region = region.to_owned();
        propose(node, Command::SetRegionState { region, to, expected_epoch, at_ms: 2 }).await;
    };
    let counts = || {
        let state = node.context.control.global_state();
        (state.tables_of(region).count(), state.nodes_of(region).count())
    };
    set_status(RegionStatus::Lost, 1).await;
    let checked = node.context.control.global_state();
    set_status(RegionStatus::Recovering, 2).await;
    eventually("the removal is refused", async || {
        matches!(
            node.regions.retire(&checked, region, 2).await.unwrap_err(),
            AdminError::Refused(_)
        )
    })
    .await;
    assert_eq!(counts(), (1, 1));

    answered(async || node.regions.region_remove(region, true).await).await;
    eventually("the region is removed", async || counts() == (0, 0)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_added_again_gets_the_writes_of_a_region_that_missed_its_removal() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(1);
    let status = || node.context.control.global_state().tables()["t"].status_in("region-2");
    let update = async |change| node.update_replicas("t", vec![change]).await;
    // Only the first replica in region 2 acknowledges this write, and region 3 does not learn of its removal.
    let isolated = region_fault(FaultKind::Isolate { traffic: Traffic::Control }, 3);
    cluster.node(3).faults.set_network_faults(&[isolated, pause_replication(1)]);
    cluster.put(3, "k", "from 3").await;
    cluster.shows(2, "k", "from 3").await;
    change(async || update(ReplicaChange::Delete("region-2".into())).await, || status().is_none())
        .await;
    eventually("the replica is removed", async || status().is_none()).await;
    change(async || update(ReplicaChange::Create("region-2".into())).await, || status().is_some())
        .await;
    rt::sleep(Duration::from_secs(2)).await;
    assert_eq!(status(), Some(ReplicaStatus::Creating));

    cluster.node(3).faults.set_network_faults(&[pause_replication(1)]);
    eventually("it has taken over", async || {
        described_status(&cluster) == Some(ReplicaStatus::Active)
    })
    .await;
    assert_eq!(cluster.get(2, "k").await.as_deref(), Some("from 3"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_only_source_is_lost_stays_incomplete_until_that_returns() {
    let cluster = Cluster::start(3).await;
    cluster.make_table().await;
    cluster.put(1, "k", "v").await;
    cluster.node(1).faults.set_network_faults(&[pause_replication(2)]);
    let status =
        || cluster.node(2).context.control.global_state().tables().get("t")?.status_in("region-2");
    let create = vec![ReplicaChange::Create("region-2".into())];
    change(
        async || cluster.node(1).update_replicas("t", create.clone()).await,
        || status().is_some(),
    )
    .await;
    answered(async || cluster.node(2).regions.region_fail("region-1", None, true).await).await;
    eventually("the table exists", async || {
        cluster.node(2).table("t").is_some_and(|it| it.serves())
    })
    .await;
    rt::sleep(Duration::from_secs(2)).await;
    assert_eq!(status(), Some(ReplicaStatus::Creating));

    cluster.node(1).faults.set_network_faults(&[]);
    eventually("it has taken over", async || {
        described_status(&cluster) == Some(ReplicaStatus::Active)
    })
    .await;
    assert_eq!(cluster.get(2, "k").await.as_deref(), Some("v"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_either_deleted_or_gets_its_first_replica() {
    let cluster = Cluster::start(2).await;
    let node = cluster.node(1);
    for delay_ms in (0..).map(|round: u64| round * round) {
        cluster.make_table().await;
        let table = node.table("t").unwrap();
        let create = vec![ReplicaChange::Create("region-2".into())];
        // The last step of a deletion that has seen no replica.
        let deletion = async {
            rt::sleep(Duration::from_millis(delay_ms)).await;
            node.context.delete_regional(&table).await
        };
        let (added, deleted) = tokio::join!(node.update_replicas("t", create), deletion);
        if added.is_ok() || deleted.is_err() {
            assert!(deleted.is_err(), "both succeeded");
            break;
        }
        eventually("the name is released", async || node.table("t").is_none()).await;
        assert!(node.context.control.global_state().tables().is_empty());
    }
    cluster.stop().await;
}
