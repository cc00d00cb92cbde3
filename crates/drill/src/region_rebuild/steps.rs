//! The loss of a playground's first region, and what an operator does to rebuild it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use meridian_admin::calls;
use meridian_admin::types::{NodeRequest, RegionState};
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::json::list;

use crate::cluster::admin::{self, Admin};
use crate::cluster::process::{self, Process};
use crate::workload::load::retry;

/// Longest wait for a change of the cluster that moves no data.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn processes(region: &Region) -> anyhow::Result<Vec<Process>> {
    let mut processes = Vec::new();
    for node in &region.nodes {
        let process = Process::verify(node).await;
        processes.push(process.with_context(|| format!("node {} does not run", node.id))?);
    }
    Ok(processes)
}

pub(super) async fn delete_data(region: &Region) -> anyhow::Result<()> {
    for node in &region.nodes {
        let dir = node.data_dir.clone();
        let deleted = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(dir)).await?;
        deleted.with_context(|| format!("cannot delete the data of node {}", node.id))?;
    }
    Ok(())
}

/// The playground's failure policy is `auto`.
pub(super) async fn await_lost(cluster: &Cluster, region: &str) -> anyhow::Result<()> {
    let check = async || {
        let regions = admin::regions(cluster).await?.regions;
        let is_lost =
            regions.iter().any(|listed| listed.name == region && listed.state == RegionState::Lost);
        ensure!(is_lost, "the cluster has not marked {region} Lost");
        Ok(())
    };
    retry(CHANGE_TIMEOUT, check).await
}

/// Starts as many empty nodes as the region had, and returns the cluster with them instead of the old ones.
pub(super) async fn start_new_nodes(
    cluster: &Cluster,
    file: &Path,
    lost: &Region,
) -> anyhow::Result<Cluster> {
    let control = Admin::new(cluster.control.as_deref().context("no playground")?, None)?;
    let last = lost.nodes.iter().map(|node| node.id).max().context("the region has no nodes")?;
    for node in (last + 1..).take(lost.nodes.len()) {
        control.send(&calls::start_node(&NodeRequest { node })).await?;
    }
    let mut current = Cluster::read_validated(file, None)?;
    for region in current.regions.iter_mut().filter(|region| region.name == lost.name) {
        region.nodes.retain(|node| node.id > last);
        region.endpoints = region.nodes.iter().map(|node| node.endpoint.clone()).collect();
    }
    Ok(current)
}

/// Runs `admin region rebuild`, which returns when the region is complete. Like an operator, it repeats the command
/// if a new node had not contacted the cluster yet.
pub(super) async fn rebuild(file: &Path, lost: &Region, timeout: Duration) -> anyhow::Result<()> {
    let limit = format!("--timeout={}ms", timeout.as_millis());
    let words = ["admin", "region", "rebuild", lost.name.as_str(), limit.as_str()];
    let attempt = async || {
        let response = process::run_meridian(file, &words).await?;
        let joined = list(&response, "nodes").len();
        let wanted = lost.nodes.len();
        ensure!(joined == wanted, "only {joined} of {wanted} new nodes have joined");
        Ok(())
    };
    let ended = tokio::time::timeout(timeout, retry(CHANGE_TIMEOUT, attempt)).await;
    ended.ok().with_context(|| format!("the rebuild did not end within {timeout:?}"))?
}

pub(super) async fn await_router(cluster: &Cluster, region: &str) -> anyhow::Result<()> {
    let router = admin::router_admin(cluster)?.context("the playground has no router")?;
    let check = async || {
        let routed = router.router_status().await?.region;
        ensure!(routed == region, "the router has not returned to {region}");
        Ok(())
    };
    retry(CHANGE_TIMEOUT, check).await
}
