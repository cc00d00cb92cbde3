//! The stored data of every release opens whole.
//!
//! The fixtures in `tests/legacy` hold the directories of nodes that were killed, with their archives and vaults.
//! `tests/legacy/make_fixtures.py` made them with the programs of those releases. A fixture is never remade to make a
//! test pass: users have such directories.

mod contents;
mod fixture;
mod restores;

use crate::cluster_tests::harness::testing::{answered, eventually, listen};
use contents::retry;
use fixture::{Fixture, list};
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_node::{Node, StoppedNode};

/// What the operator does about the member that died before the others were killed.
#[derive(Clone, Copy)]
enum DeadMember {
    Start,
    Remove,
}

async fn await_level(fixture: &Fixture, level: FeatureLevel) {
    for node in fixture.nodes.values() {
        eventually("the node has the expected feature level", async || {
            node.context.control.global_state().feature_level() == level
        })
        .await;
    }
}

/// Checks that no node starts without consent, and that the attempts change nothing.
async fn check_refusal(fixture: &Fixture) {
    let before = fixture.files();
    for id in fixture.ids() {
        let (listener, peer) = listen().await;
        let mut options = fixture.options(id, peer);
        options.upgrade_without_rollback = false;
        let Err(error) = Node::start(options, listener).await else {
            panic!("node {id} started without consent");
        };
        assert!(error.to_string().contains("upgrade_without_rollback"), "{error}");
    }
    let after = fixture.files();
    for path in before.keys().chain(after.keys()) {
        assert!(before.get(path) == after.get(path), "{} has changed", path.display());
    }
}

fn keeps_old_backups(node: &Node) -> bool {
    node.context.control.global_state().keeps_old_backups()
}

/// Finalizes the upgrade, and releases the hold on old backups.
async fn finalize(fixture: &Fixture) {
    answered(async || fixture.home().call(AdminCall::FinalizeUpgrade).await).await;
    await_level(fixture, FeatureLevel::LATEST).await;
    answered(async || fixture.home().upgrade.release_old_backups().await).await;
    for node in fixture.nodes.values() {
        eventually("the hold is released", async || !keeps_old_backups(node)).await;
    }
}

/// Repeats the interrupted failback, unless it has resumed and completed by itself.
async fn complete_failback(fixture: &Fixture) {
    let Some(region) = fixture.manifest["recovering_region"].as_str() else { return };
    let node = fixture.home();
    retry(async || {
        let regions = node.call(AdminCall::Regions { survivors: false }).await;
        let regions = regions.map_err(|error| error.to_string())?;
        if list(&regions["regions"]).iter().all(|listed| listed["state"] == "Active") {
            return Ok(());
        }
        let failback = AdminCall::RegionRestore { region: region.to_owned(), force: false };
        let result = node.call(failback).await;
        Err(format!("{region} is not Active after {result:?}"))
    })
    .await;
}

async fn check_everything(fixture: &Fixture) {
    contents::check_regional_tables(fixture).await;
    contents::check_orders(fixture).await;
    contents::check_responses(fixture).await;
    contents::check_stream(fixture).await;
    contents::check_access_key(fixture).await;
    restores::complete_unfinished_restore(fixture).await;
    restores::check_backups(fixture, "backups").await;
    restores::check_history(fixture).await;
    restores::check_vault_copies(fixture).await;
    contents::check_new_writes(fixture).await;
}

async fn opens_whole(name: &str, dead_member: DeadMember) {
    let mut fixture = Fixture::unpack(name);
    let dead = fixture.manifest["dead_node"].as_u64();
    let mut survivors = fixture.ids();
    survivors.retain(|id| Some(*id) != dead);
    let mut level = fixture.stored_level();
    if fixture.needs_consent() {
        check_refusal(&fixture).await;
        level = FeatureLevel::LATEST;
    }
    fixture.start(&survivors).await;
    await_level(&fixture, level).await;
    contents::check_global_record(&fixture).await;
    contents::check_regional_tables(&fixture).await;

    if let Some(node) = dead {
        match dead_member {
            DeadMember::Start => fixture.start(&[node]).await,
            DeadMember::Remove => {
                let remove = AdminCall::NodeRemove { node, force: false };
                answered(async || fixture.home().call(remove.clone()).await).await;
            }
        }
    }
    complete_failback(&fixture).await;
    check_everything(&fixture).await;

    // These come last, so that the plan has had time to delete them if it ignored the hold.
    assert_eq!(keeps_old_backups(fixture.home()), fixture.needs_consent());
    restores::check_backups(&fixture, "held_backups").await;
    finalize(&fixture).await;
    restores::await_expiry_of_held_backups(&fixture).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_of_two_nodes_of_0_2_0_opens_whole() {
    let mut fixture = Fixture::unpack("pair-0.2.0");
    std::fs::remove_dir_all(fixture.data(2)).unwrap();
    let survivor = StoppedNode::open(fixture.options(1, String::new())).unwrap();
    let takeover = survivor.declare_lost_peer(NodeId(2)).unwrap();
    assert!(takeover.blocked.is_empty(), "{takeover:?}");
    fixture.start(&[1]).await;
    await_level(&fixture, FeatureLevel::LATEST).await;
    check_everything(&fixture).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_1_0_opens_whole() {
    opens_whole("cluster-0.1.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_2_0_opens_whole() {
    opens_whole("cluster-0.2.0", DeadMember::Remove).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_3_0_opens_whole() {
    opens_whole("cluster-0.3.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_4_0_opens_whole() {
    opens_whole("cluster-0.4.0", DeadMember::Remove).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_5_0_opens_whole() {
    opens_whole("cluster-0.5.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_0_6_0_opens_whole() {
    opens_whole("cluster-0.6.0", DeadMember::Remove).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinalized_cluster_of_0_6_0_opens_whole() {
    opens_whole("unfinalized-0.6.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_of_0_2_0_open_whole() {
    opens_whole("pair-0.2.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dev_directory_with_lsm_tree_opens_whole() {
    opens_whole("dev-lsm-0.1.0", DeadMember::Start).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dev_directory_with_sled_opens_whole() {
    opens_whole("dev-sled-0.1.0", DeadMember::Start).await;
}
