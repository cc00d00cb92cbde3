//! Clusters below the floor of the feature level: the operator's consent, and the raise at the gate.
//!
//! These clusters have only a global state, which this release wrote. The fixtures cover the data of old releases.
//! Every test has one thread, because an interceptor applies to a thread.

use crate::cluster_tests::harness::fleet::{FAR, Fleet};
use crate::cluster_tests::harness::testing::{
    answered, eventually, make_table, new_cluster_id, put, strong_get,
};
use futures_util::FutureExt;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{Command, RegionStatus};
use meridian_control::node::{Intent, Lifecycle};
use meridian_membership::bootstrap::record;
use meridian_node::StartError;
use meridian_replica::identity::{Bootstrap, IdentityFile};
use meridian_replica::options::DataDir;
use meridian_runtime as rt;
use meridian_transport::PROTOCOL_OF_LEVEL_6;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const OLD: FeatureLevel = FeatureLevel(4);

/// A stopped cluster whose directories and global state are at level [`OLD`].
async fn old_cluster(ids: &[u64]) -> Fleet {
    interrupted_old_cluster(ids, &[]).await
}

/// As [`old_cluster`], but the bootstrap record has not reached the nodes `unreached`.
async fn interrupted_old_cluster(ids: &[u64], unreached: &[u64]) -> Fleet {
    // Otherwise the leader would raise the level before the nodes are stopped.
    rt::set_interceptor(Box::new(|point| {
        let rt::Point::Proposal(bytes) = point else { return None };
        let command = String::from_utf8_lossy(bytes);
        let is_raise = command.contains("RaiseFeatureLevel") && !command.contains("\"level\":4");
        is_raise.then(|| std::future::pending::<()>().boxed())
    }));
    let mut fleet = Fleet::new();
    for id in ids {
        fleet.start(*id, &[]).await;
    }
    let founders =
        fleet.nodes.iter().map(|(id, node)| (*id, node.context.bootstrap_node())).collect();
    let mut founded =
        Bootstrap { feature_level: OLD, ..record::plan(founders, new_cluster_id(), 1) };
    for id in unreached {
        founded.directories.insert(*id, fleet.node(*id).membership.guard.starts.directory());
        fleet.stop_node(*id).await;
    }
    for node in fleet.nodes.values() {
        // The next call refuses such a record unless the directory already has it.
        node.context.identity_file.store_bootstrap(&founded).unwrap();
        node.membership.groups.store_bootstrap_and_open(&founded).await.unwrap();
    }
    for node in fleet.nodes.values() {
        let global = || node.context.control.global_state();
        eventually("all nodes are registered", async || global().nodes().len() == ids.len()).await;
        assert_eq!(global().feature_level(), OLD);
    }
    for id in ids.iter().filter(|id| !unreached.contains(id)) {
        fleet.stop_node(*id).await;
    }
    rt::set_interceptor(Box::new(|_| None));
    fleet
}

async fn start_with_consent(fleet: &mut Fleet, id: u64) {
    fleet.try_start(id, |options| options.upgrade_without_rollback = true).await.unwrap();
}

/// Waits until the running nodes are ready, and checks their level and the hold on old backups.
async fn assert_raised(fleet: &Fleet, level: FeatureLevel, has_hold: bool) {
    fleet.is_ready().await;
    for node in fleet.nodes.values() {
        let global = node.context.control.global_state();
        assert_eq!(global.feature_level(), level);
        assert_eq!(global.keeps_old_backups(), has_hold);
        assert_eq!(node.context.identity_file.feature_level(), level);
    }
}

fn read_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(read_files(&path));
        } else {
            let bytes = std::fs::read(&path).unwrap();
            files.insert(path, bytes);
        }
    }
    files
}

#[tokio::test]
async fn a_node_without_consent_refuses_to_start_and_changes_nothing() {
    let mut fleet = old_cluster(&[1]).await;
    let before = read_files(&fleet.data(1));
    let refusal = fleet.try_start(1, |_| ()).await.unwrap_err();
    assert!(matches!(refusal, StartError::ConsentRequired(_)), "{refusal}");
    let is_unchanged = read_files(&fleet.data(1)) == before;
    assert!(is_unchanged, "the data directory has changed");
}

#[tokio::test]
async fn a_majority_raises_the_level_while_a_member_is_dead() {
    let mut fleet = old_cluster(&[1, 2, 3]).await;
    start_with_consent(&mut fleet, 1).await;
    fleet.waits_for(1, "needs a majority").await;
    start_with_consent(&mut fleet, 2).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;

    start_with_consent(&mut fleet, 3).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;
    make_table(fleet.node(1)).await;
    put(fleet.node(3), "k", "v").await;
    assert_eq!(strong_get(fleet.node(1), "t", "k").await.as_deref(), Some("v"));

    // A raised directory needs no consent.
    fleet.stop_node(1).await;
    fleet.start(1, &[]).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;
    fleet.stop().await;
}

#[tokio::test]
async fn an_interrupted_finalization_completes_without_an_absent_member() {
    let mut fleet = old_cluster(&[1, 2, 3]).await;
    for id in [1, 2] {
        let data = DataDir::Path(fleet.data(id));
        let file = IdentityFile::open(&data, NodeId(id), "region-1").unwrap();
        file.raise_feature_level(FeatureLevel::FLOOR).unwrap();
        drop(file);
        fleet.start(id, &[]).await;
        let has_majority = id == 2;
        assert!(has_majority || fleet.node(id).membership.gate.is_closed());
    }
    assert_raised(&fleet, FeatureLevel::FLOOR, false).await;
    fleet.stop().await;
}

#[tokio::test]
async fn a_node_at_the_gate_fails_the_region_that_had_the_majority() {
    let mut fleet = old_cluster(&[1, 2, 3, FAR]).await;
    start_with_consent(&mut fleet, FAR).await;
    fleet.waits_for(FAR, "--without-majority").await;
    let survivor = fleet.node(FAR);
    let region = "region-1".to_owned();
    let fail = AdminCall::RegionFail {
        region,
        override_epoch: None,
        without_majority: true,
        force: false,
    };
    answered(async || survivor.call(fail.clone()).await).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;
    let global = survivor.context.control.global_state();
    assert_eq!(global.regions()["region-1"].status, RegionStatus::Lost);
    fleet.stop().await;
}

#[tokio::test]
async fn a_region_is_not_failed_while_it_runs_an_older_release() {
    let mut fleet = old_cluster(&[1, 2, 3, FAR]).await;
    start_with_consent(&mut fleet, FAR).await;
    // From now on, this release is too old for that node.
    fleet.node(FAR).context.peers.identity().require_protocol(PROTOCOL_OF_LEVEL_6 + 1);
    start_with_consent(&mut fleet, 1).await;
    fleet.waits_for(FAR, "node 1 still runs an older release").await;
    let fail = AdminCall::RegionFail {
        region: "region-1".to_owned(),
        override_epoch: None,
        without_majority: true,
        force: true,
    };
    let Err(refusal) = fleet.node(FAR).call(fail.clone()).await else { panic!("not refused") };
    let text = refusal.to_string();
    assert!(text.contains("node 1 still runs an older release: stop it"), "{text}");
    assert!(fleet.node(FAR).context.identity_file.global_group().is_first());

    fleet.stop_node(1).await;
    answered(async || fleet.node(FAR).call(fail.clone()).await).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;
    fleet.stop().await;
}

#[tokio::test]
async fn a_node_at_the_gate_learns_that_it_was_removed() {
    let removed = FAR + 1;
    let running = [1, 2, 3, FAR];
    let mut fleet = old_cluster(&[1, 2, 3, FAR, removed]).await;
    for id in running {
        start_with_consent(&mut fleet, id).await;
    }
    answered(async || fleet.node(1).ready()).await;
    let lifecycle = Lifecycle { intent: Intent::Removed, version: 100, since_ms: 1 };
    let remove = Command::CopyLifecycle { node: NodeId(removed), lifecycle };
    answered(async || fleet.node(1).context.control.global(&remove).await).await.unwrap();
    eventually("node 1 has applied the removal", async || {
        fleet.node(1).context.control.global_state().was_node_removed(NodeId(removed), None)
    })
    .await;
    for id in running {
        fleet.stop_node(id).await;
    }

    // Without a majority, no leader sends the raise to the removed node.
    fleet.start(1, &[]).await;
    start_with_consent(&mut fleet, removed).await;
    fleet.waits_for(removed, "was removed").await;
    fleet.stop().await;
}

#[tokio::test]
async fn an_interrupted_init_is_completed_after_the_raise() {
    let mut fleet = interrupted_old_cluster(&[1, 2, 3], &[3]).await;
    for id in [1, 2, 3] {
        start_with_consent(&mut fleet, id).await;
    }
    let gate = &fleet.node(1).membership.gate;
    eventually("the gate is open", async || !gate.is_closed()).await;
    answered(async || fleet.node(1).membership.cluster_init(None).await).await;
    assert_raised(&fleet, FeatureLevel::LATEST, true).await;
    fleet.stop().await;
}
