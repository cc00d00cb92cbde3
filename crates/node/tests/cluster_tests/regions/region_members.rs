//! Regions that are rebuilt after their disks were lost, and regions that are new.

use crate::cluster_tests::harness::testing::{
    Cluster, answered, change, delete, eventually, listen, options, put,
};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_api::backend::Backend;
use meridian_control::global::{Command, RegionStatus};
use meridian_control::table::ReplicaStatus;
use meridian_membership::bootstrap::record;
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_replica::messages::regions::{RegionsRequest, RegionsResponse};
use serde_json::Value;
use std::sync::Arc;

/// A node without data that knows a node of the cluster.
pub(crate) async fn empty_node(id: u64, region: &str, seed: &Node) -> Arc<Node> {
    empty_node_with(id, region, seed, |_| ()).await
}

pub(super) async fn empty_node_with(
    id: u64,
    region: &str,
    seed: &Node,
    change: impl Fn(&mut NodeOptions),
) -> Arc<Node> {
    let (listener, peer) = listen().await;
    let mut options = options(id, peer);
    options.options.region = region.to_owned();
    options.options.seeds = vec![seed.context.options.addresses.peer.clone()];
    change(&mut options);
    Node::start(options, listener).await.unwrap()
}

/// Gives a command until it is taken.
pub(super) async fn call_with_retries(node: &Node, call: AdminCall) -> Value {
    let mut done = None;
    let mut last = None;
    eventually("an operator's command is done", async || {
        match node.call(call.clone()).await {
            Ok(answer) => done = Some(answer),
            Err(error) if last.as_ref() != Some(&error) => {
                // Shown when the test fails.
                println!("{error:?}");
                last = Some(error);
            }
            Err(_) => {}
        }
        done.is_some()
    })
    .await;
    done.expect("it was awaited")
}

/// Waits until a region has its replica of the table `t`.
pub(super) async fn filled(node: &Node, region: &str) {
    eventually("the region is filled", async || {
        let fill = AdminCall::RegionFill { region: region.to_owned(), tables: None };
        let answer = node.call(fill).await.unwrap();
        answer["tables"][0]["replica"] == "Active"
    })
    .await;
}

/// Waits until a node's region serves the table `t` itself, which is some time after it is [`filled`].
pub(super) async fn await_takeover(node: &Node) {
    eventually("the replica has taken over", async || {
        let status = node.table("t").and_then(|it| it.replica_status(&node.context.options.region));
        status == Some(ReplicaStatus::Active)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_without_disks_is_rebuilt_and_another_is_added() {
    let mut cluster = Cluster::global_table(3).await;
    for n in 0..30 {
        cluster.put(1, &format!("k{n}"), "before").await;
    }
    cluster.put(1, "gone", "before").await;
    for reader in [2, 3] {
        for key in ["k0", "k29", "gone"] {
            cluster.shows(reader, key, "before").await;
        }
    }
    let lost = cluster.nodes.remove(0);
    lost.context.options.switch.set(true);
    let region = || "region-1".to_owned();
    let survivor = Arc::clone(&cluster.nodes[0]);
    let fail = AdminCall::RegionFail {
        region: region(),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    call_with_retries(&survivor, fail).await;
    put(&survivor, "meanwhile", "in 2").await;
    delete(&survivor, "gone").await;
    let rebuild = AdminCall::RegionAdd { region: region(), rebuild: true };
    let early = survivor.call(rebuild.clone()).await;
    assert!(matches!(early, Err(AdminError::NotFound(_))), "there is no new node yet: {early:?}");

    let new = empty_node(11, "region-1", &survivor).await;
    let rebuilt = call_with_retries(&survivor, rebuild).await;
    assert_eq!(rebuilt["nodes"], serde_json::json!([11]));
    filled(&survivor, "region-1").await;
    eventually("the new node is ready", async || new.ready().is_ok()).await;
    await_takeover(&new).await;
    for (key, value) in [("k0", "before"), ("k29", "before"), ("meanwhile", "in 2")] {
        assert_eq!(
            crate::cluster_tests::harness::testing::get(&new, key).await.as_deref(),
            Some(value)
        );
    }
    put(&new, "after", "in the new 1").await;
    cluster.shows(2, "after", "in the new 1").await;
    // What the new region makes is nothing that the old one made.
    let before = new.table("t").unwrap().id;
    new.create_table("other", crate::cluster_tests::harness::testing::definition(), Vec::new())
        .await
        .unwrap();
    let other = new.table("other").unwrap().id;
    assert!(other.0 > before.0 + 1000, "{other} after {before}");

    // The old nodes come back: nothing of them arrives, and they serve nobody.
    put(&lost, "gone", "again").await;
    lost.context.options.switch.set(false);
    eventually("the old node knows", async || lost.ready().is_err()).await;
    assert_eq!(cluster.get(2, "gone").await, None);

    let fourth = empty_node(12, "region-4", &survivor).await;
    let add = AdminCall::RegionAdd { region: "region-4".to_owned(), rebuild: false };
    assert_eq!(call_with_retries(&survivor, add).await["nodes"], serde_json::json!([12]));
    filled(&survivor, "region-4").await;
    await_takeover(&fourth).await;
    assert_eq!(
        crate::cluster_tests::harness::testing::get(&fourth, "after").await.as_deref(),
        Some("in the new 1")
    );
    cluster.nodes.extend([lost, new, fourth]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_adds_no_node_to_a_dead_region_that_is_not_marked_lost() {
    let mut cluster = Cluster::global_table(3).await;
    let survivor = Arc::clone(cluster.node(2));
    cluster.node(1).context.options.switch.set(true);
    eventually("the region is silent", async || !survivor.context.is_region_alive("region-1"))
        .await;
    let new = empty_node(11, "region-1", &survivor).await;
    eventually("the new node has called", async || {
        survivor.membership.callers.lock().unwrap().contains_key(&11)
    })
    .await;
    eventually("the rebuild is refused", async || {
        let refusal = survivor.regions.region_add("region-1", true).await.unwrap_err();
        refusal.to_string().contains("only a Lost region can be rebuilt")
    })
    .await;

    answered(async || survivor.regions.region_fail("region-1", None, false).await).await;
    let rebuild = AdminCall::RegionAdd { region: "region-1".to_owned(), rebuild: true };
    assert_eq!(call_with_retries(&survivor, rebuild).await["nodes"], serde_json::json!([11]));
    cluster.nodes.push(new);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_witness_either_of_two_regions_can_be_lost() {
    let mut cluster = Cluster::global_table(2).await;
    cluster.put(1, "k", "kept").await;
    cluster.shows(2, "k", "kept").await;
    let survivor = Arc::clone(&cluster.nodes[1]);
    let witness = empty_node(11, "witness", &survivor).await;
    let add = AdminCall::RegionAdd { region: "witness".to_owned(), rebuild: false };
    call_with_retries(&survivor, add).await;
    eventually("the witness votes", async || {
        let group = witness.context.hosting.global();
        let status = group.map(|group| group.status());
        // While the voters change, the earlier ones decide too.
        status.is_some_and(|s| {
            s.is_membership_applied
                && s.configs.len() == 1
                && s.voters.contains(&witness.context.id())
        })
    })
    .await;
    // The one that has had the majority.
    cluster.nodes[0].context.options.switch.set(true);
    let fail = AdminCall::RegionFail {
        region: "region-1".to_owned(),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    assert_eq!(call_with_retries(&survivor, fail).await["state"], "Lost");
    survivor
        .create_table("later", crate::cluster_tests::harness::testing::definition(), Vec::new())
        .await
        .unwrap();
    cluster.nodes[0].context.options.switch.set(false);
    let restore = AdminCall::RegionRestore { region: "region-1".to_owned(), force: false };
    let restored = call_with_retries(&survivor, restore).await;
    assert_eq!(restored["made_meanwhile"], serde_json::json!(["later"]));
    cluster.nodes.push(witness);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_are_not_rebuilt_or_removed_on_an_unconfirmed_global_state() {
    let cluster = Cluster::start(3).await;
    futures_util::future::join(cluster.node(2).stop(), cluster.node(3).stop()).await;
    let node = cluster.node(1);
    let began = std::time::Instant::now();
    for done in [
        node.regions.region_add("region-2", true).await.map(drop),
        node.regions.region_remove("region-2", false).await.map(drop),
    ] {
        assert!(done.unwrap_err().to_string().contains("the global group has no quorum"));
    }
    assert!(began.elapsed().as_secs() >= 10, "each command waits 5 s for an election");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovering_region_takes_over_when_the_last_active_one_fails() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(1);
    let fail = |number: u64| AdminCall::RegionFail {
        region: format!("region-{number}"),
        override_epoch: None,
        without_majority: false,
        force: true,
    };
    let epoch = call_with_retries(node, fail(1)).await["epoch"].as_u64().unwrap();
    let recover = async || {
        node.replication.set_region_status("region-1", RegionStatus::Recovering, epoch).await
    };
    let status = || node.context.control.global_state().regions()["region-1"].status.clone();
    change(recover, || status() == RegionStatus::Recovering).await;
    call_with_retries(node, fail(2)).await;
    cluster.node(3).context.options.switch.set(true);
    assert_eq!(call_with_retries(node, fail(3)).await["state"], "Lost");
    assert_eq!(status(), RegionStatus::Active);
    cluster.put(1, "k", "served").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_that_replaces_the_last_active_region_lists_its_stranded_writes_later() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(1);
    let fail =
        async |region| answered(async || node.regions.region_fail(region, None, true).await).await;
    fail("region-1").await;
    fail("region-2").await;
    cluster.node(3).context.options.switch.set(true);
    eventually("the others have a quorum", async || {
        !node.context.is_region_alive("region-3") && node.replication.confirm_global().await
    })
    .await;
    // Only now is it certain that region 3 has stopped receiving.
    cluster.put(1, "left-behind", "v").await;
    let written = tokio::time::Instant::now();
    let known = || node.context.control.global_state().regions()["region-1"].clone();
    let force = async {
        eventually("it has begun", async || known().status == RegionStatus::Recovering).await;
        // The two steps of a forced failure, far enough apart for the failback to notice the first.
        let activate = async || {
            node.replication
                .set_region_status("region-1", RegionStatus::Active, known().epoch)
                .await
        };
        change(activate, || known().status == RegionStatus::Active).await;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        fail("region-3").await;
    };
    let (failback, ()) = tokio::join!(node.replication.fail_back("region-1", false), force);
    let warnings = failback.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("are not listed")), "{warnings:?}");

    // A write that arrives from an Active region within 2 s has only lagged, and is not stranded.
    tokio::time::sleep_until(written + std::time::Duration::from_millis(2_500)).await;
    cluster.node(3).context.options.switch.set(false);
    answered(async || node.replication.fail_back("region-3", false).await).await;
    let repeated = answered(async || node.replication.fail_back("region-1", false).await).await;
    assert!(format!("{:?}", repeated.stranded).contains("left-behind"), "{repeated:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_catalog_does_not_deny_a_table() {
    let mut cluster = Cluster::global_table(2).await;
    let empty = empty_node(11, "region-1", cluster.node(1)).await;
    let answer =
        empty.replication.handle_regions_request(RegionsRequest::Table { name: "t".into() }).await;
    assert!(matches!(answer, Ok(RegionsResponse::NotHere)));
    cluster.nodes.push(empty);
    cluster.stop().await;
}

/// Marks region 1 Lost and removes it. Only a call that found no quorum is repeated.
async fn remove_first_region(survivor: &Node) {
    answered(async || survivor.regions.region_fail("region-1", None, true).await).await;
    let remove = async || match survivor.regions.region_remove("region-1", true).await {
        Err(AdminError::Unavailable(why)) => Err(why),
        result => Ok(result),
    };
    answered(remove).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_call_removes_a_region_with_its_replicas() {
    let cluster = Cluster::global_table(3).await;
    let survivor = cluster.node(2);
    remove_first_region(survivor).await;
    assert_eq!(survivor.context.control.global_state().tables()["t"].status_in("region-1"), None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_not_reported_as_filled_on_an_unconfirmed_state() {
    let cluster = Cluster::global_table(3).await;
    let node = cluster.node(2);
    filled(node, "region-1").await;
    node.context.options.switch.set(true);
    eventually("it cannot be confirmed", async || !node.replication.confirm_global().await).await;
    let response = node.replication.fill("region-1", None, None).await.unwrap();
    let table = &response.tables[0];
    assert!(table.replica.is_none() && table.problem.is_some(), "{response:?}");
    let response =
        node.replication.fill("new-region", Some(vec!["newer".into()]), None).await.unwrap();
    assert!(response.problem.is_some(), "the list may be incomplete: {response:?}");
    node.context.options.switch.set(false);
    filled(node, "region-1").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_not_reported_as_lost_on_an_unconfirmed_state() {
    let cluster = Cluster::start(3).await;
    let node = cluster.node(2);
    let fail = async || node.regions.region_fail("region-1", None, true).await;
    answered(fail).await;
    node.context.options.switch.set(true);
    eventually("it cannot be confirmed", async || !node.replication.confirm_global().await).await;
    let response = fail().await;
    assert!(matches!(response, Err(AdminError::Unavailable(_))), "{response:?}");
    node.context.options.switch.set(false);
    assert_eq!(answered(fail).await.state.as_str(), "Lost");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_names_a_waiting_node_whose_id_was_used() {
    let mut cluster = Cluster::start(3).await;
    let node = Arc::clone(&cluster.nodes[1]);
    let region = "region-4";
    // The state after a failed invitation.
    let first = empty_node(11, region, &node).await;
    let add = Command::AddRegion { region: region.to_owned(), at_ms: 1 };
    for command in
        [add, record::upsert_command(first.context.id(), &first.context.bootstrap_node())]
    {
        let _ = answered(async || node.context.control.global(&command).await).await;
    }
    answered(async || node.regions.region_fail(region, None, true).await).await;

    let advice = "node 11 cannot join because its id was used before";
    eventually("the refusal names the node", async || {
        let refusal = node.regions.region_add(region, true).await.unwrap_err().to_response();
        refusal.used_node_ids == [11] && refusal.error.contains(advice)
    })
    .await;
    // A rebuild removes the node by itself only while it does not respond.
    answered(async || node.regions.region_remove(region, true).await).await;
    let second = empty_node(12, region, &node).await;
    let rebuild = AdminCall::RegionAdd { region: region.to_owned(), rebuild: true };
    let rebuilt = call_with_retries(&node, rebuild).await;
    assert_eq!(rebuilt["nodes"], serde_json::json!([12]));
    assert!(rebuilt["warnings"].to_string().contains(advice), "{rebuilt}");
    cluster.nodes.extend([first, second]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_rebuild_of_a_region_that_is_lost_again_continues_after_a_failback() {
    let mut cluster = Cluster::global_table(3).await;
    let survivor = Arc::clone(cluster.node(2));
    let region = "region-1";
    cluster.nodes.remove(0).stop().await;
    remove_first_region(&survivor).await;
    cluster.nodes.push(empty_node(11, region, &survivor).await);
    let rebuild = async || survivor.regions.region_add(region, true).await;
    // The command is interrupted after this call, before it fills the region.
    answered(rebuild).await;
    answered(async || survivor.regions.region_fail(region, None, true).await).await;

    eventually("the new node responds", async || survivor.replication.node.is_region_alive(region))
        .await;
    let refusal = answered(async || match rebuild().await {
        Err(AdminError::Unavailable(reason)) => Err(reason),
        result => Ok(result.unwrap_err()),
    });
    let refusal = refusal.await.to_string();
    assert!(refusal.contains("`region failback region-1`"), "{refusal}");
    let failback = AdminCall::RegionRestore { region: region.to_owned(), force: false };
    call_with_retries(&survivor, failback).await;
    answered(rebuild).await;
    filled(&survivor, region).await;
    cluster.stop().await;
}
