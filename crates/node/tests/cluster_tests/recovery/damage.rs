//! What one of three nodes keeps is damaged.

use crate::cluster_tests::harness::region::{Region, closed};
use crate::cluster_tests::harness::testing::{eventually, get, listen, make_table, options, put};
use meridian_base::NodeId;
use meridian_membership::recovery::start_counter::StartCounter;
use meridian_node::Node;
use meridian_node::StartError;
use meridian_replica::health::observe::{Scope, local_report};
use meridian_replica::identity::IdentityFile;
use meridian_replica::messages::control::ControlResponse;
use meridian_replica::options::DataDir;
use meridian_storage::fault::set_unreadable;
use meridian_storage::{EngineKind, StorageError};
use std::path::Path;
use std::sync::Arc;

/// Overwrites the second and third quarter of what every file below a directory holds. A log's file
/// ends in zeros, which are no content.
fn overwrite(dir: &Path) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            overwrite(&path);
            continue;
        }
        let mut bytes = std::fs::read(&path).unwrap();
        let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        for byte in bytes.iter_mut().skip(length / 4).take(length / 2) {
            *byte ^= 0x5a;
        }
        std::fs::write(&path, bytes).unwrap();
    }
}

/// When a node's log or engine was quarantined, if it was.
pub fn quarantined_at(data: &Path, what: &str) -> Option<u64> {
    let prefix = format!("{what}.damaged-");
    let mut names = std::fs::read_dir(data).unwrap();
    names.find_map(|entry| {
        let name = entry.unwrap().file_name().into_string().unwrap();
        name.strip_prefix(&prefix).map(|at_ms| at_ms.parse().unwrap())
    })
}

async fn fill(node: &Node, name: &str, count: u32) {
    for n in 0..count {
        put(node, &format!("{name}-{n}"), "kept").await;
    }
}

async fn is_filled(node: &Node, name: &str, count: u32) {
    for n in 0..count {
        let key = format!("{name}-{n}");
        let what = format!("node {} shows {key}", node.context.id());
        eventually(&what, async || get(node, &key).await.as_deref() == Some("kept")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_engine_is_rebuilt_from_the_peers() {
    for engine in [EngineKind::Lsm, EngineKind::Sled] {
        let mut region = Region::start(engine).await;
        fill(region.node(1), "before", 40).await;
        region.release(3).await;
        region.stop_node(3).await;
        overwrite(&region.data(3).join("engine"));
        fill(region.node(1), "meanwhile", 20).await;
        region.start_node(3).await;
        region.is_ready().await;
        assert!(quarantined_at(&region.data(3), "engine").is_some(), "{engine:?}");
        assert!(quarantined_at(&region.data(3), "log").is_none(), "{engine:?}");
        region.is_whole().await;
        is_filled(region.node(3), "before", 40).await;
        is_filled(region.node(3), "meanwhile", 20).await;
        region.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_engine_is_rebuilt_from_the_peers() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), "before", 10).await;
    is_filled(region.node(3), "before", 10).await;
    region.node(3).context.engine.persist().unwrap();
    let engine = region.data(3).join("engine");
    set_unreadable(&engine, true);
    eventually("the scrub finds damage", async || region.node(3).context.engine.damage().is_some())
        .await;
    assert!(region.node(3).await_fatal_error().await.contains("stays unreadable"));
    region.stop_node(3).await;
    set_unreadable(&engine, false);
    region.start_node(3).await;
    assert!(quarantined_at(&region.data(3), "engine").is_some());
    region.is_ready().await;
    is_filled(region.node(3), "before", 10).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_unreadable_block_is_no_source_for_a_rebuild() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), "before", 10).await;
    is_filled(region.node(3), "before", 10).await;
    let is_intact = |node: &Node| {
        let answer = local_report(&node.context, &Scope::Some(Vec::new()));
        matches!(answer, ControlResponse::Observed { is_intact: true, .. })
    };
    eventually("it is intact", async || is_intact(region.node(3))).await;
    region.stop_node(2).await;
    let node = region.node(3);
    let engine = region.data(3).join("engine");
    node.context.engine.persist().unwrap();
    set_unreadable(&engine, true);
    eventually("a read fails", async || node.context.engine.read_failure().is_some()).await;
    assert!(!is_intact(node));
    meridian_runtime::sleep(std::time::Duration::from_secs(2)).await;
    assert!(node.context.engine.damage().is_none(), "a voter is down");
    set_unreadable(&engine, false);
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_log_comes_back_as_a_learner() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), "before", 40).await;
    region.stop_node(2).await;
    overwrite(&region.data(2).join("log"));
    fill(region.node(1), "meanwhile", 20).await;
    region.start_node(2).await;
    let loss = quarantined_at(&region.data(2), "log").unwrap();
    // As long as it counts as a voter anywhere it takes part in nothing; it may be back already.
    let lost = Arc::clone(region.node(2));
    let ready = lost.ready();
    let waits = ready.as_ref().is_err_and(|why| why.contains("log was lost"));
    assert!(waits || lost.context.identity_file.log_loss_id().is_none(), "{ready:?}");
    eventually("it has returned", async || lost.context.identity_file.log_loss_id().is_none())
        .await;
    region.is_ready().await;
    region.is_whole().await;
    is_filled(region.node(2), "before", 40).await;
    is_filled(region.node(2), "meanwhile", 20).await;
    let state = region.node(1).context.control.region_state();
    assert_eq!(state.nodes()[&NodeId(2)].returned, Some(loss));
    // It counts again: one of the others can be missed.
    drop(lost);
    region.stop_node(3).await;
    fill(region.node(2), "after", 10).await;
    is_filled(region.node(1), "after", 10).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_is_gone_is_a_lost_one() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_node(2).await;
    std::fs::remove_dir_all(region.data(2).join("log")).unwrap();
    region.start_node(2).await;
    // The engine goes with a lost log. The node itself may be back already.
    assert!(quarantined_at(&region.data(2), "engine").is_some());
    // Ended in the middle of it, it goes on where it was.
    region.stop_node(2).await;
    region.start_node(2).await;
    region.is_ready().await;
    region.is_whole().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_that_was_noted_and_no_more_takes_the_engine_along() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_node(2).await;
    let data = DataDir::Path(region.data(2));
    std::fs::remove_dir_all(region.data(2).join("log")).unwrap();
    // The process exited immediately after this.
    IdentityFile::open(&data, NodeId(2), "region-1").unwrap().record_log_loss(7).unwrap();
    region.start_node(2).await;
    assert!(quarantined_at(&region.data(2), "engine").is_some());
    region.is_ready().await;
    region.is_whole().await;
    assert_eq!(region.node(1).context.control.region_state().nodes()[&NodeId(2)].returned, Some(7));
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_interrupted_quarantine_of_a_readable_log_is_resumed() {
    let mut region = Region::start(EngineKind::Lsm).await;
    region.stop_node(2).await;
    // The process detected a rollback, and exited immediately after recording it.
    let data = DataDir::Path(region.data(2));
    IdentityFile::open(&data, NodeId(2), "region-1").unwrap().record_log_loss(7).unwrap();
    region.start_node(2).await;
    assert!(["log", "engine"].iter().all(|what| quarantined_at(&region.data(2), what).is_some()));
    region.is_ready().await;
    region.is_whole().await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_peers_keeps_its_damaged_log() {
    let folder = tempfile::tempdir().unwrap();
    let start = async || {
        let (listener, peer) = listen().await;
        let mut options = options(1, peer);
        options.options.data = DataDir::Path(folder.path().to_owned());
        options.options.engine = EngineKind::Lsm;
        options.options.alone = true;
        Node::start(options, listener).await
    };
    let node = start().await.unwrap();
    eventually("it is ready", async || node.ready().is_ok()).await;
    make_table(&node).await;
    node.stop().await;
    drop(node);
    closed(folder.path()).await;
    overwrite(&folder.path().join("log"));
    let refused = start().await.err().unwrap();
    assert!(matches!(refused, StartError::Storage(StorageError::Corrupt { .. })), "{refused}");
    assert!(quarantined_at(folder.path(), "log").is_none());
}

pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_went_back_in_time_takes_part_in_nothing() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), "before", 20).await;
    region.stop_node(3).await;
    let data = region.data(3);
    let kept = region.data(3).with_extension("kept");
    copy(&data, &kept);
    region.start_node(3).await;
    region.is_ready().await;
    assert!(quarantined_at(&data, "log").is_none(), "a start is no loss");
    fill(region.node(1), "meanwhile", 20).await;
    region.is_whole().await;
    region.stop_node(3).await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&kept, &data).unwrap();
    region.start_node(3).await;
    assert!(quarantined_at(&data, "log").is_some() && quarantined_at(&data, "engine").is_some());
    let back = Arc::clone(region.node(3));
    eventually("it has returned", async || back.context.identity_file.log_loss_id().is_none())
        .await;
    drop(back);
    region.is_ready().await;
    region.is_whole().await;
    is_filled(region.node(3), "before", 20).await;
    is_filled(region.node(3), "meanwhile", 20).await;
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_a_running_node_is_detected_without_a_leader_that_remembers_it() {
    let mut region = Region::start(EngineKind::Lsm).await;
    // The log stays complete, so only the counter is evidence.
    let file = region.data(3).join("starts.json");
    let snapshot = std::fs::read(&file).unwrap();
    let counted = region.node(3).membership.guard.starts.own_mark().unwrap();
    eventually("a peer has a later value", async || {
        region
            .node(1)
            .membership
            .guard
            .starts
            .last_mark_of(3)
            .is_some_and(|mark| mark.counter > counted.counter)
    })
    .await;
    region.stop_node(3).await;
    std::fs::write(&file, snapshot).unwrap();
    // A start that crashed before it had recorded the loss.
    StartCounter::open(&DataDir::Path(region.data(3))).unwrap();
    region.start_node(3).await;
    assert!(quarantined_at(&region.data(3), "log").is_some());
    region.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_that_went_back_as_a_whole_starts() {
    let mut region = Region::start(EngineKind::Lsm).await;
    fill(region.node(1), "kept", 20).await;
    end_processes(&mut region).await;
    for id in 1..=3 {
        copy(&region.data(id), &region.data(id).with_extension("kept"));
    }
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    fill(region.node(1), "gone", 20).await;
    end_processes(&mut region).await;
    for id in 1..=3 {
        std::fs::remove_dir_all(region.data(id)).unwrap();
        std::fs::rename(region.data(id).with_extension("kept"), region.data(id)).unwrap();
    }
    for id in 1..=3 {
        region.start_node(id).await;
    }
    region.is_ready().await;
    region.is_whole().await;
    is_filled(region.node(2), "kept", 20).await;
    region.stop().await;
}

/// Stops the nodes, and waits until none of their tasks can still write or report a start counter, as the end of a
/// process ensures.
async fn end_processes(region: &mut Region) {
    let counters = [1, 2, 3].map(|id| Arc::downgrade(&region.node(id).membership.guard.starts));
    region.stop_nodes().await;
    eventually("the start counters are dropped", async || {
        counters.iter().all(|counter| counter.strong_count() == 0)
    })
    .await;
}
