//! Commands on a leader of the global group that has just lost its quorum.

use crate::cluster_tests::harness::testing::{Cluster, answered, eventually};
use meridian_control::global::Command;
use meridian_runtime as rt;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_on_an_isolated_leader_fails_instead_of_blocking() {
    let cluster = Cluster::start(3).await;
    let groups = || cluster.nodes.iter().map(|node| node.context.hosting.global().unwrap());
    eventually("all regions vote", async || groups().all(|it| it.status().voters.len() == 3)).await;
    let leading = || groups().position(|it| it.leader_term().is_some());
    let leader = cluster.node(1 + answered(async || leading().ok_or("no leader")).await);
    let command = Command::DrainNode { node: leader.context.id(), drain: false };
    // This renews the lease, without which the leader would refuse the next proposal at once.
    let _ = answered(async || leader.context.control.global(&command).await).await;

    leader.context.options.switch.set(true);
    let first_failure = async { while leader.context.control.global(&command).await.is_ok() {} };
    assert!(rt::timeout(Duration::from_secs(90), first_failure).await.is_ok());
    leader.context.options.switch.set(false);
    cluster.stop().await;
}
