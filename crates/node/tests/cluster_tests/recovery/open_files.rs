//! The file descriptors of the nodes that tests start and stop.

#![cfg(target_os = "linux")]

use crate::cluster_tests::harness::region::Region;
use crate::cluster_tests::harness::testing::{Cluster, RESERVATIONS, answered, put};
use meridian_storage::EngineKind;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::PathBuf;
use std::process::Command;

/// Set in the process that runs only this test, where no other test opens files.
const ALONE: &str = "MERIDIAN_TEST_ALONE";
/// Too few for the nodes of this test, unless the harness raises the limit.
const SOFT_LIMIT: u64 = 32;

fn open_files() -> Vec<PathBuf> {
    let entries = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    entries.filter_map(|entry| std::fs::read_link(entry.path()).ok()).collect()
}

fn run_alone() {
    let thread = std::thread::current();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", thread.name().unwrap()]).env(ALONE, "1");
    let output = command.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_start_under_a_low_soft_limit_and_release_their_files_when_they_stop() {
    if std::env::var_os(ALONE).is_none() {
        return run_alone();
    }
    let limit = Rlimit { current: Some(SOFT_LIMIT), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let before = open_files();

    let mut region = Region::start(EngineKind::Lsm).await;
    put(region.node(1), "key", "value").await;
    region.stop_node(3).await;
    region.start_node(3).await;
    region.is_ready().await;
    let cluster = Cluster::global_table(2).await;
    cluster.put(1, "key", "value").await;
    cluster.shows(2, "key", "value").await;
    assert!(open_files().len() as u64 > SOFT_LIMIT);
    region.stop().await;
    cluster.stop().await;
    RESERVATIONS.take();

    answered(async || {
        let mut leaked = open_files();
        leaked.retain(|file| !before.contains(file));
        if leaked.is_empty() { Ok(()) } else { Err(leaked) }
    })
    .await;
}
