//! What a lost region had sent to one of the others only.

use crate::cluster_tests::harness::testing::{
    Cluster, after_closed_timestamps, answered, change, delete, eventually, pause_replication,
    region_fault,
};
use crate::cluster_tests::list;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_api::backend::Backend;
use meridian_base::{Hlc, TableId};
use meridian_control::global::RegionStatus;
use meridian_geo::ReceivedTimestamps;
use meridian_partition::logs::findings;
use meridian_replication::housekeeping::Cleaner;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivors_have_what_either_had_of_a_lost_region() {
    let cluster = Cluster::global_table(3).await;
    for key in ["gone", "newer"] {
        cluster.put(1, key, "before").await;
        cluster.shows(3, key, "before").await;
    }
    // Nothing more reaches region 3.
    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    for n in 0..20 {
        cluster.put(1, &format!("k{n}"), "only in 2").await;
    }
    for n in 0..20 {
        cluster.shows(2, &format!("k{n}"), "only in 2").await;
    }
    delete(cluster.node(1), "gone").await;
    cluster.put(1, "newer", "from 1").await;
    cluster.shows(2, "newer", "from 1").await;
    eventually("the delete arrives in 2", async || cluster.get(2, "gone").await.is_none()).await;
    cluster.node(1).context.options.switch.set(true);
    after_closed_timestamps(cluster.node(3)).await;
    cluster.put(3, "newer", "from 3").await;
    cluster.shows(2, "newer", "from 3").await;
    assert_eq!(cluster.get(3, "k0").await, None);
    assert_eq!(cluster.get(3, "gone").await.as_deref(), Some("before"));

    eventually("the others notice", async || {
        !cluster.node(2).context.peers.link(cluster.node(1).context.id()).connected
    })
    .await;
    let region = || "region-1".to_owned();
    let fail = AdminCall::RegionFail {
        region: region(),
        override_epoch: None,
        without_majority: false,
        force: false,
    };
    // The global group may be electing a leader.
    assert_eq!(answered(async || cluster.node(2).call(fail.clone()).await).await["state"], "Lost");
    eventually("the survivors say that they are equal", async || {
        let regions = cluster.node(3).call(AdminCall::Regions { survivors: true }).await.unwrap();
        list(&regions, "regions")[0]["survivors_equal"] == true
    })
    .await;
    for n in 0..20 {
        assert_eq!(cluster.get(3, &format!("k{n}")).await.as_deref(), Some("only in 2"));
    }
    assert_eq!(cluster.get(3, "gone").await, None);
    for reader in [2, 3] {
        assert_eq!(cluster.get(reader, "newer").await.as_deref(), Some("from 3"));
    }

    // When the region returns, only what nobody had was stranded, and what region 3 had not seen when it wrote.
    cluster.put(1, "stranded", "only in 1").await;
    cluster.node(1).context.options.switch.set(false);
    cluster.node(1).faults.set_network_faults(&[]);
    let mut restored = serde_json::Value::Null;
    eventually("it is restored", async || {
        let restore = AdminCall::RegionRestore { region: region(), force: false };
        restored = cluster.node(3).call(restore).await.unwrap_or_default();
        restored["state"] == "Active"
    })
    .await;
    let stranded = list(&restored, "stranded").iter();
    let stranded: Vec<_> = stranded
        .map(|one| (one["key"]["pk"]["S"].as_str().unwrap(), one["outcome"].as_str().unwrap()))
        .collect();
    assert_eq!(stranded, [("newer", "overwritten"), ("stranded", "merged")], "{restored}");
    cluster.shows(3, "stranded", "only in 1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_after_a_failover_waits_for_the_writes_of_the_lost_region() {
    let cluster = Cluster::global_table(3).await;
    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    cluster.put(1, "k", "only in 2").await;
    cluster.shows(2, "k", "only in 2").await;
    // The relay is paused too. The pause is unknown to node 3, which therefore starts the evacuation.
    cluster.node(2).faults.set_network_faults(&[pause_replication(3)]);
    fail_reachable(&cluster, 1).await;
    let node = cluster.node(3);
    let status =
        |region: &str| node.context.control.global_state().regions()[region].status.clone();
    eventually("it is Lost", async || status("region-1") == RegionStatus::Lost).await;
    let evacuate = async || node.replication.evacuate("region-2", None, false, false).await;
    let repair = async {
        eventually("the drain has begun", async || !status("region-2").is_active()).await;
        cluster.node(2).faults.set_network_faults(&[]);
    };
    let (evacuation, ()) = tokio::join!(answered(evacuate), repair);
    let is_reported = evacuation.loss_warnings().iter().any(|it| it.contains("had not caught up"));
    assert!(is_reported, "{evacuation:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_not_removed_while_a_second_lost_region_lacks_its_writes() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(2);
    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    cluster.put(1, "k", "only in 2").await;
    cluster.shows(2, "k", "only in 2").await;
    fail_reachable(&cluster, 3).await;
    fail_reachable(&cluster, 1).await;
    cluster.node(1).context.options.switch.set(true);
    eventually("the removal is refused", async || {
        let refusal = node.regions.region_remove("region-1", false).await.unwrap_err();
        refusal.to_string().contains("region failback region-3")
    })
    .await;

    answered(async || {
        node.call(AdminCall::RegionRestore { region: "region-3".into(), force: false }).await
    })
    .await;
    eventually("it is removed", async || {
        node.regions.region_remove("region-1", false).await.is_ok()
    })
    .await;
    assert_eq!(cluster.get(3, "k").await.as_deref(), Some("only in 2"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_waits_for_the_writes_of_a_region_that_died_during_its_own_failback() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(2);
    cluster.node(1).faults.set_network_faults(&[pause_replication(3)]);
    cluster.put(1, "k", "only in 2").await;
    cluster.shows(2, "k", "only in 2").await;
    fail_reachable(&cluster, 3).await;
    fail_reachable(&cluster, 1).await;
    let region = || node.context.control.global_state().regions()["region-1"].clone();
    let recover = async || {
        node.replication
            .set_region_status("region-1", RegionStatus::Recovering, region().epoch)
            .await
    };
    change(recover, || region().status == RegionStatus::Recovering).await;
    cluster.node(1).context.options.switch.set(true);
    eventually("the region is silent", async || !node.context.is_region_alive("region-1")).await;
    let fail_back = async || node.replication.fail_back("region-3", false).await;
    eventually("the failback is refused", async || {
        fail_back().await.unwrap_err().to_string().contains("region fail region-1")
    })
    .await;

    fail_reachable(&cluster, 1).await;
    answered(fail_back).await;
    assert_eq!(cluster.get(3, "k").await.as_deref(), Some("only in 2"));
    cluster.stop().await;
}

/// A cluster in which region 1 is Lost, and region 3, which has its table too, is stopped.
async fn lost_beside_stopped() -> Cluster {
    // With five regions, the global group keeps its majority while two are silent.
    let cluster = Cluster::start(5).await;
    cluster.make_table().await;
    cluster.add_replica(2).await;
    cluster.add_replica(3).await;
    let node = cluster.node(2);
    eventually("every region votes", async || {
        let status = node.context.hosting.global().map(|group| group.status());
        status.is_some_and(|it| {
            it.is_membership_applied && it.configs.len() == 1 && it.voters.len() == 5
        })
    })
    .await;
    cluster.node(3).context.options.switch.set(true);
    fail_reachable(&cluster, 1).await;
    cluster.node(1).context.options.switch.set(true);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_removal_warns_about_a_stopped_region() {
    let cluster = lost_beside_stopped().await;
    let node = cluster.node(2);
    eventually("region 3 is silent", async || !node.context.is_region_alive("region-3")).await;
    let removed = answered(async || node.regions.region_remove("region-1", true).await).await;
    assert!(removed.warnings.concat().contains("no node of region-3 responds"), "{removed:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_names_the_stopped_region_that_it_waits_for() {
    let cluster = lost_beside_stopped().await;
    let node = cluster.node(2);
    let remove = async || node.regions.region_remove("region-1", false).await;
    eventually("the refusal names the region", async || {
        remove().await.unwrap_err().to_string().contains("no node of region-3 responds")
    })
    .await;
    cluster.node(3).context.options.switch.set(false);
    answered(remove).await;
    cluster.stop().await;
}

/// Marks a region Lost while it stays reachable.
async fn fail_reachable(cluster: &Cluster, number: u16) {
    let region = format!("region-{number}");
    let fail = AdminCall::RegionFail {
        region,
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    answered(async || cluster.node(2).call(fail.clone()).await).await;
    eventually("region 2 knows it", async || {
        cluster.node(2).replication.regions.lost_regions(table(cluster)).contains(&number)
    })
    .await;
}

fn table(cluster: &Cluster) -> TableId {
    cluster.node(2).table("t").unwrap().id
}

async fn write_and_delete(cluster: &Cluster) {
    cluster.put(1, "gone", "v").await;
    cluster.shows(2, "gone", "v").await;
    delete(cluster.node(2), "gone").await;
}

/// Whether region 2 has a tombstone after a round of cleaning.
async fn keeps_tombstone(cluster: &Cluster) -> bool {
    let node = cluster.node(2);
    let mut count = 0;
    for hosted in node.context.hosting.partitions() {
        let mut cleaner = Cleaner::new(Arc::clone(&node.replication), Arc::clone(&hosted));
        cleaner.schedule_now();
        cleaner.clean().await;
        let view = hosted.engine.view().unwrap();
        count += findings::tombstones(view.as_ref(), &hosted.spec, None, 1).unwrap().len();
    }
    count > 0
}

/// Waits until the timestamps that region 2 sends and receives would allow it to drop its tombstones.
async fn await_stable(cluster: &Cluster) {
    let node = cluster.node(2);
    let deleted = Hlc::from_ms(node.context.options.clock.now_ms() + 1_000);
    eventually("the stable timestamps pass the delete", async || {
        let heard = node.replication.regions.received_of(table(cluster));
        let own = node
            .context
            .hosting
            .partitions()
            .into_iter()
            .map(|it| node.replication.stable_timestamp(&it.spec));
        let received = ReceivedTimestamps::new(&heard);
        let others =
            [1, 3].map(|region| received.stable_timestamp(region, &[], None).unwrap_or_default());
        own.chain(others).all(|stable| stable > deleted)
    })
    .await;
}

/// A relayed write that arrived after the tombstone was dropped would resurrect its item.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tombstones_stay_while_a_reachable_region_is_lost() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(2);
    await_stable(&cluster).await;
    fail_reachable(&cluster, 1).await;
    write_and_delete(&cluster).await;
    for hosted in node.context.hosting.partitions() {
        assert_eq!(node.replication.stable_timestamp(&hosted.spec), Hlc(0));
    }
    assert!(keeps_tombstone(&cluster).await);

    let region = || node.context.control.global_state().regions()["region-1"].clone();
    let recover = async || {
        node.replication
            .set_region_status("region-1", RegionStatus::Recovering, region().epoch)
            .await
    };
    change(recover, || region().status == RegionStatus::Recovering).await;
    await_stable(&cluster).await;
    assert!(keeps_tombstone(&cluster).await);
    answered(async || {
        node.call(AdminCall::RegionRestore { region: "region-1".into(), force: false }).await
    })
    .await;
    eventually("the tombstone is dropped", async || !keeps_tombstone(&cluster).await).await;
    cluster.stop().await;
}

/// The other regions may have marked one of them Lost meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tombstones_stay_while_the_global_state_cannot_be_confirmed() {
    let cluster = Cluster::global_table(3).await;
    let fault = region_fault(FaultKind::Isolate { traffic: Traffic::Control }, 2);
    cluster
        .nodes
        .iter()
        .for_each(|node| node.faults.set_network_faults(std::slice::from_ref(&fault)));
    eventually("it cannot be confirmed", async || {
        !cluster.node(2).replication.confirm_global().await
    })
    .await;
    write_and_delete(&cluster).await;
    await_stable(&cluster).await;
    assert!(keeps_tombstone(&cluster).await);
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&[]));
    eventually("the tombstone is dropped", async || !keeps_tombstone(&cluster).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_with_two_replicas_has_no_relay_to_wait_for() {
    let cluster = Cluster::global_table(2).await;
    fail_reachable(&cluster, 1).await;
    write_and_delete(&cluster).await;
    eventually("the tombstone is dropped", async || !keeps_tombstone(&cluster).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_not_evacuated_on_an_unconfirmed_catalog() {
    let cluster = Cluster::start(3).await;
    let fault = region_fault(FaultKind::Isolate { traffic: Traffic::Control }, 1);
    cluster.node(1).faults.set_network_faults(&[fault]);
    let evacuate = || AdminCall::RegionEvacuate {
        region: "region-1".into(),
        target: None,
        abort: false,
        keep_regional: false,
        force: false,
    };
    eventually("the evacuation is refused", async || {
        let why = cluster.node(2).call(evacuate()).await.unwrap_err();
        why.to_string().contains("region-1 has no quorum")
    })
    .await;
    cluster.node(1).faults.set_network_faults(&[]);
    answered(async || cluster.node(2).call(evacuate()).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivors_differ_until_a_late_or_parked_change_is_relayed() {
    let cluster = Cluster::global_table(3).await;
    let lost = cluster.node(1);
    let node = cluster.node(2);
    cluster.put(2, "a", "before").await;
    cluster.shows(3, "a", "before").await;
    lost.context.options.switch.set(true);
    answered(async || node.regions.region_fail("region-1", None, true).await).await;
    let are_equal = async || {
        node.replication
            .survivors_have_same_changes(&node.context.control.global_state(), "region-1")
            .await
    };
    eventually("they are equal", are_equal).await;

    // The version of a new leader's write can be ahead of the clock.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    node.faults.set_network_faults(&[pause_replication(3)]);
    super::handover::deliver_deletion([lost, node], "t", 0, false).await;
    let with_late_change = are_equal().await;
    node.faults.set_network_faults(&[]);
    eventually("it is relayed", async || cluster.get(3, "a").await.is_none() && are_equal().await)
        .await;

    super::handover::deliver_deletion([lost, node], "t", 3_600_000, false).await;
    assert_eq!((with_late_change, are_equal().await), (false, false));
    cluster.stop().await;
}
