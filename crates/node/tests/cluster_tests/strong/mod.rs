//! Strong tables: each partition is one group across three regions.

mod changes;
mod consumers;
mod conversion;
mod failures;
mod filled;
mod lagging_catalog;
mod splits;
mod transactions;

use crate::cluster_tests::harness::testing::{Cluster, answered, change, eventually, region_fault};
use meridian_admin::backend::{AdminBackend, AdminCall, AdminError};
use meridian_admin::fault::{FaultKind, Traffic};
use meridian_api::backend::Backend;
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_placement::strong::members::voter_counts_by_region;
use meridian_raft::GroupStatus;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

fn region(number: u64) -> String {
    format!("region-{number}")
}

/// A cluster whose nodes are in these regions, with the regional table `t` in the region of node 1.
async fn start(regions: &[u64], more: impl Fn(&mut NodeOptions)) -> Cluster {
    let cluster = Cluster::start_with(regions.len() as u64, |options| {
        options.options.region =
            region(regions[usize::try_from(options.options.node.0).unwrap() - 1]);
        options.options.partitions = 1;
        more(options);
    });
    let cluster = cluster.await;
    cluster.make_table().await;
    cluster
}

/// Limits how many tests with five or more nodes run at once. Strong groups never sleep, so eight such clusters starve
/// each other on a small machine.
async fn admit_large_cluster() -> tokio::sync::SemaphorePermit<'static> {
    static LARGE_CLUSTERS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    LARGE_CLUSTERS.acquire().await.unwrap()
}

/// Converts the table in the region of `node`, and waits until all regions have joined.
async fn convert(cluster: &Cluster, node: &Node, replicas: &[u64], witness: Option<u64>) {
    let replicas: Vec<String> = replicas.iter().copied().map(region).collect();
    let ask = async || node.make_strong("t", replicas.clone(), witness.map(region)).await;
    change(ask, || node.table("t").unwrap().strong().is_some()).await;
    await_joined(&cluster.nodes).await;
}

async fn await_joined(nodes: &[Arc<Node>]) {
    eventually("every region has joined", async || {
        nodes.iter().all(|node| {
            let catalog = node.context.catalog();
            let mut tables =
                catalog.state().tables().values().filter(|table| table.strong().is_some());
            tables
                .any(|table| table.global.as_ref().is_some_and(|it| !it.is_changing_consistency()))
        })
    })
    .await;
}

/// A strong table in three regions of one node each.
async fn three_replicas() -> Cluster {
    let cluster = start(&[1, 2, 3], |_| ()).await;
    convert(&cluster, cluster.node(1), &[2, 3], None).await;
    cluster
}

/// The leaders of the table's two partitions among these nodes, once both have one.
fn leaders(nodes: &[Arc<Node>]) -> Option<Vec<(&Arc<Node>, GroupStatus)>> {
    let led = nodes.iter().flat_map(|node| {
        let hosted = node.context.hosting.partitions().into_iter();
        let led = hosted
            .filter(|it| it.spec.partition.is_cluster_wide() && it.group.leader_term().is_some());
        led.map(move |it| (node, it.group.status()))
    });
    Some(led.collect::<Vec<_>>()).filter(|led| led.len() == 2)
}

fn is_led_from(nodes: &[Arc<Node>], regions: &[u64]) -> bool {
    let is_there =
        |node: &Node| regions.iter().any(|it| region(*it) == node.context.options.region);
    leaders(nodes).is_some_and(|led| led.iter().all(|(node, _)| is_there(node)))
}

/// Waits until both partitions have these numbers of voters in regions 1 to 3, and no learner.
async fn await_voters(nodes: &[Arc<Node>], counts: [usize; 3]) {
    let names = [1, 2, 3].map(region);
    let wanted = names.iter().map(String::as_str).zip(counts).filter(|(_, count)| *count > 0);
    let wanted: BTreeMap<&str, usize> = wanted.collect();
    let has_them = |(node, status): &(&Arc<Node>, GroupStatus)| {
        status.is_membership_applied
            && status.learners.is_empty()
            && status.configs.len() == 1
            && voter_counts_by_region(&node.context.control.global_state(), &status.configs[0])
                == wanted
    };
    let what = format!("the voters are {counts:?}");
    eventually(&what, async || leaders(nodes).is_some_and(|led| led.iter().all(has_them))).await;
}

/// Cuts a region off from the others, or ends that.
fn isolate(cluster: &Cluster, region: Option<u64>) {
    let fault = |region| region_fault(FaultKind::Isolate { traffic: Traffic::Both }, region);
    let faults = Vec::from_iter(region.map(fault));
    cluster.nodes.iter().for_each(|node| node.faults.set_network_faults(&faults));
}

async fn admin(node: &Node, call: AdminCall) -> Value {
    answered(async || node.call(call.clone()).await).await
}

/// The reason for which a call is refused.
async fn refusal(node: &Node, call: AdminCall) -> String {
    answered(async || match node.call(call.clone()).await {
        Err(AdminError::Refused(reason)) => Ok(reason),
        other => Err(other),
    })
    .await
}

async fn fail(node: &Node, lost: u64) {
    let region = region(lost);
    let override_epoch = None;
    admin(
        node,
        AdminCall::RegionFail { region, override_epoch, without_majority: false, force: true },
    )
    .await;
}
