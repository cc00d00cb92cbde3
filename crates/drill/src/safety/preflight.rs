//! The check that a cluster is healthy, before a drill changes anything and before each trial.
//!
//! # Invariants
//!
//! - Nothing here changes the cluster.
//!
//! Tested by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use meridian_admin::fault::Location;
use meridian_admin::types::{RegionState, Verdict};
use meridian_client::cluster_file::{Cluster, Node};

use crate::cli::progress::Progress;
use crate::cluster::admin::{self, Admin, StatusView};
use crate::cluster::process::Process;
use crate::workload::load::retry;
use meridian_client::operator_key;

/// A node that becomes slow repeatedly is regarded as slow for up to 10 minutes.
const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(11 * 60);

/// A healthy cluster as a drill found it.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    pub cluster_id: Option<String>,
    /// In the order of the cluster file.
    pub nodes: Vec<Location>,
    pub epochs: BTreeMap<String, u64>,
    /// The setting `allow_faults` of each node, which is `None` if its configuration does not state it.
    pub allow_faults: BTreeMap<u64, Option<bool>>,
    /// The nodes whose pid in the cluster file is their own process, on this host.
    pub local: BTreeSet<u64>,
    /// The region that the router sends clients to, if it has an admin URL in the cluster file. Without one, or through a
    /// load balancer, a scenario takes it from the responses.
    pub routed: Option<String>,
}

/// Fails if every node refuses the drill's credentials, which no wait would correct.
pub async fn check_credentials(cluster: &Cluster) -> anyhow::Result<()> {
    let mut refusal = None;
    for (_, node) in cluster.nodes() {
        refusal = Admin::of_node(cluster, node.id)?.refusal_of_credentials().await;
        if refusal.is_none() {
            break;
        }
    }
    let Some(refusal) = refusal else { return Ok(()) };
    bail!(
        "every node refuses the drill's credentials ({refusal}); give the cluster's secret with \
         --cluster-secret-file FILE, or an operator's key with --access-key-file FILE"
    )
}

/// Waits for the cluster to be healthy.
pub async fn survey(cluster: &Cluster, timeout: Duration) -> anyhow::Result<Survey> {
    let surveyed = retry(timeout, async || survey_once(cluster).await).await;
    surveyed.context("the cluster is not healthy (see `meridian admin status`)")
}

/// Waits until neither the nodes nor the router avoid a node as slow. At most a third of a region's nodes are avoided,
/// so a node that is still avoided could prevent the handling of the next fault, or make its detection unnecessary.
pub async fn await_no_slow_node(cluster: &Cluster, progress: &Progress) -> anyhow::Result<()> {
    let check = async || {
        let mut slow = Vec::new();
        for (_, node) in cluster.nodes() {
            let health = Admin::of_node(cluster, node.id)?.status().await?.health;
            if health
                .iter()
                .any(|report| report.node == node.id && report.verdict != Verdict::Healthy)
            {
                slow.push(format!("node {}", node.id));
            }
        }
        if let Some(router) = admin::router_admin(cluster)? {
            slow.extend(router.router_status().await?.ejected);
        }
        ensure!(slow.is_empty(), "still regarded as slow: {}", slow.join(", "));
        Ok(())
    };
    if let Err(reason) = check().await {
        progress.println(&format!("waiting before the trial; {reason:#}"));
        let recovered = retry(SLOW_NODE_TIMEOUT, check).await;
        recovered.context("the cluster is not healthy (see `meridian admin status`)")?;
    }
    Ok(())
}

async fn survey_once(cluster: &Cluster) -> anyhow::Result<Survey> {
    let mut survey = Survey::default();
    for (node, listed) in admin::fault_client(cluster)?.list().await {
        let listed = listed.with_context(|| format!("node {node}"))?;
        if let Some(active) = listed.faults.first().map(|active| &active.fault) {
            bail!(
                "node {node} has an active {} fault; `meridian admin fault stop` ends it",
                active.kind
            );
        }
        let is_stated = listed.allow_faults || listed.is_allow_faults_set;
        survey.allow_faults.insert(node, is_stated.then_some(listed.allow_faults));
    }
    let statuses =
        try_join_all(cluster.nodes().map(|(region, node)| healthy_status(cluster, region, node)))
            .await?;
    for ((_, node), status) in cluster.nodes().zip(statuses) {
        let own = status.nodes.iter().find(|member| member.location.node == node.id);
        survey.nodes.push(
            own.with_context(|| format!("node {} is not a member", node.id))?.location.clone(),
        );
        for region in status.regions {
            let epoch = survey.epochs.entry(region.name).or_default();
            *epoch = region.epoch.max(*epoch);
        }
        survey.cluster_id = status.cluster_id;
    }
    if let Some(router) = admin::router_admin(cluster)? {
        survey.routed = Some(router.router_status().await.context("the router")?.region);
    }
    if let Some(region) = admin::abandoned_regions(cluster).await?.first() {
        bail!("the router has left {region}; `meridian failback {region}` returns it");
    }
    // A signal would use the permissions of this process, not those of the access key.
    if operator_key::get().is_some() {
        return Ok(survey);
    }
    let is_local = async |(_, node): (&str, &Node)| Process::verify(node).await.map(|_| node.id);
    survey.local = join_all(cluster.nodes().map(is_local)).await.into_iter().flatten().collect();
    Ok(survey)
}

async fn healthy_status(
    cluster: &Cluster,
    region: &str,
    node: &Node,
) -> anyhow::Result<StatusView> {
    let id = node.id;
    let admin = Admin::of_node(cluster, node.id)?;
    admin.text("/health/ready").await.with_context(|| format!("node {id} is not ready"))?;
    let status = admin.status().await?;
    ensure!(status.node == Some(id), "{} is not node {id}; correct the cluster file", node.admin);
    if let Some(region) = status.regions.iter().find(|region| region.state != RegionState::Active) {
        bail!("region {} is {}", region.name, region.state);
    }
    for member in status.nodes.iter().filter(|member| member.location.region == region) {
        let other = member.location.node;
        // A fault would not reach a node that the cluster file omits.
        let is_listed = cluster.region(region)?.nodes.iter().any(|node| node.id == other);
        ensure!(is_listed, "node {other} of {region} is missing from the cluster file; add it");
        if let Some(problem) = &member.problem {
            bail!("node {other} {problem}");
        }
    }
    if let Some(partition) = status.partitions.iter().find(|partition| !partition.is_available) {
        bail!(
            "partition {} of table {} in {region} has no leader",
            partition.partition,
            partition.table
        );
    }
    Ok(status)
}
