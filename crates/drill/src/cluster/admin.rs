//! The admin endpoint of one node.
//!
//! # Invariants
//!
//! - This client never retries; callers decide what to repeat.
//!
//! Tested by `rehearsal.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use http::Method;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call, RawCall};
use meridian_admin::client::{AdminClient, CallError, FaultClient, Responses};
use meridian_admin::fault::{FaultKind, Location};
use meridian_admin::health::routers::status_of_metrics;
use meridian_admin::types::{
    self, BlackholeRequest, ClusterStatus, FailurePolicy, NodeHealth, NodeState, NodeStatus,
    Partition, PartitionStatus, Region, RegionSummary, ReplicaState, ReturnRequest,
    StrandedOutcome, Table, TableRoute, UntimedFaults,
};
use meridian_client::Secret;
use meridian_client::cluster_file::Cluster;
use meridian_client::http::authority;
use serde_json::Value;

use meridian_client::operator_key;

/// Longest wait for an answer that a node has at hand.
const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for an operation that moves data.
const SLOW_TIMEOUT: Duration = Duration::from_secs(180);

/// A partition of a table in one region, as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// Name of its table.
    pub table: String,
    pub partition: u64,
    pub region: String,
    /// The node that leads it, if known.
    pub leader: Option<u64>,
    /// The nodes that hold it.
    pub replicas: Vec<u64>,
    /// It has a leader, or sleeps and can elect one.
    pub is_available: bool,
    pub bytes: Option<u64>,
}

/// The newest state of each region that any node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionsView {
    pub regions: Vec<RegionSummary>,
    /// The cluster may mark a silent region Lost by itself.
    pub auto_fail: bool,
    /// From the node that has applied the most.
    pub table_routes: Vec<TableRoute>,
}

/// A node that has not been removed, as another node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub location: Location,
    pub is_alive: bool,
    pub wrong_clock: bool,
    /// What is wrong with it, as the rest of a sentence.
    pub problem: Option<String>,
}

/// What a router reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterView {
    /// The region that takes the traffic.
    pub region: String,
    /// The regions that take no traffic until their failback.
    pub abandoned: Vec<String>,
    /// The endpoints of the nodes that it avoids because they are slow.
    pub ejected: Vec<String>,
}

/// What a node says of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusView {
    pub cluster_id: Option<String>,
    /// The node that responded.
    pub node: Option<u64>,
    pub nodes: Vec<MemberView>,
    pub regions: Vec<RegionSummary>,
    /// The partitions that it knows of.
    pub partitions: Vec<PartitionView>,
    /// The nodes with a recent health report. Releases before 0.4.0 have none.
    pub health: Vec<NodeHealth>,
}

/// A stranded write and what became of it, as `region failback` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrandedWrite {
    /// Name of the table.
    pub table: String,
    /// The partition key, for the drill's own tables.
    pub key: String,
    pub outcome: StrandedOutcome,
    /// The time of its version, in milliseconds since the Unix epoch.
    pub written_ms: Option<u64>,
    /// When it reached another region. Releases before 0.4.0 do not report this.
    pub found_ms: Option<u64>,
}

/// The admin endpoint of one node.
pub struct Admin(AdminClient);

impl Admin {
    /// Names the endpoint; connects to nothing yet.
    pub fn new(url: &str, secret: Option<&Secret>) -> anyhow::Result<Admin> {
        let client = AdminClient::new(&authority(url)?, secret.cloned(), QUICK_TIMEOUT);
        Ok(Admin(match operator_key::get() {
            Some(key) => client.signing(key.clone()),
            None => client,
        }))
    }

    /// The endpoint of a node.
    pub fn of_node(cluster: &Cluster, node: u64) -> anyhow::Result<Admin> {
        Admin::new(&cluster.node(node)?.admin, cluster.secret.as_ref())
    }

    /// Sends a call. One that changes something may take minutes.
    pub async fn send<R: Body>(&self, call: &Call<R>) -> anyhow::Result<R> {
        let is_read = call.request.method == Method::GET;
        self.send_within(call, if is_read { QUICK_TIMEOUT } else { SLOW_TIMEOUT }).await
    }

    /// Summarizes the stranded writes of a region, which reads every partition of its tables in the other regions.
    pub async fn stranded_tables(
        &self,
        region: &str,
        since_ms: u64,
    ) -> anyhow::Result<types::StrandedTables> {
        let query = types::StrandedQuery { since_ms: Some(since_ms) };
        self.send_within(&calls::stranded_tables(region, &query), SLOW_TIMEOUT).await
    }

    async fn send_within<R: Body>(&self, call: &Call<R>, timeout: Duration) -> anyhow::Result<R> {
        self.0.send_within(call, timeout).await.map_err(|error| self.failure(&call.request, error))
    }

    /// Returns `None` if the node's release lacks the route.
    pub(super) async fn send_if_known<R: Body>(
        &self,
        call: &Call<R>,
        timeout: Duration,
    ) -> anyhow::Result<Option<R>> {
        match self.0.send_within(call, timeout).await {
            Err(CallError::Refused { status: 404, .. }) => Ok(None),
            sent => sent.map(Some).map_err(|error| self.failure(&call.request, error)),
        }
    }

    fn failure(&self, call: &RawCall, error: CallError) -> anyhow::Error {
        let asked = format!("{} {}{}", call.method, self.0.url(), call.path);
        match error {
            CallError::Refused { status, text, .. } => anyhow::anyhow!("{asked}: {status}: {text}"),
            error => anyhow::Error::new(error).context(asked),
        }
    }

    /// Gets a page of text.
    pub async fn text(&self, path: &str) -> anyhow::Result<String> {
        let asked = format!("GET {}{path}", self.0.url());
        let response = self.0.call(Method::GET, path, Bytes::new(), QUICK_TIMEOUT).await;
        let response = response.with_context(|| asked.clone())?;
        let (status, text) = (response.status(), String::from_utf8_lossy(response.body()));
        anyhow::ensure!(status.is_success(), "{asked}: {status}: {}", text.trim());
        Ok(text.into_owned())
    }

    /// True if the path answers with success.
    pub async fn answers(&self, path: &str) -> bool {
        self.0.answers(path).await
    }

    /// The cluster as the node sees it.
    pub async fn status(&self) -> anyhow::Result<StatusView> {
        self.send(&calls::status()).await.map(status_view)
    }

    /// Starts or ends a fault through the routes that need no `allow_faults` and have no deadline.
    pub async fn untimed_fault(&self, kind: &FaultKind, on: bool) -> anyhow::Result<()> {
        let set = |clock_ahead_ms, disk_full| {
            calls::set_untimed_faults(&UntimedFaults { clock_ahead_ms, disk_full }).verbatim()
        };
        let call = match kind {
            FaultKind::Blackhole => calls::set_blackhole(&BlackholeRequest { on }).verbatim(),
            FaultKind::Clock { offset_ms } => set(Some(if on { *offset_ms } else { 0 }), None),
            FaultKind::FullDisk => set(None, Some(on)),
            _ => anyhow::bail!("the {kind} fault needs allow_faults = true"),
        };
        self.send_within(&call, QUICK_TIMEOUT).await.map(drop)
    }

    /// Of a router: where it sends the traffic.
    pub async fn router_status(&self) -> anyhow::Result<RouterView> {
        let status = match operator_key::get() {
            Some(_) => status_of_metrics(&self.text("/metrics").await?)
                .context("its release does not report its state without the cluster secret")?,
            None => self.send(&calls::router_status()).await?,
        };
        let abandoned = status.regions.into_iter().filter(|region| region.abandoned);
        let ejected = status.nodes.into_iter().filter(|node| node.ejected);
        Ok(RouterView {
            ejected: ejected.map(|node| node.endpoint).collect(),
            region: status.region,
            abandoned: abandoned.map(|region| region.name).collect(),
        })
    }

    /// Of a router: lets it return to a region that it had left.
    pub async fn return_to(&self, region: &str) -> anyhow::Result<()> {
        // Routers accept no access keys. They return by themselves when they see the failback.
        if operator_key::get().is_some() {
            let has_returned =
                self.router_status().await?.abandoned.iter().all(|left| left != region);
            anyhow::ensure!(has_returned, "the router has not returned to {region}");
            return Ok(());
        }
        let request = ReturnRequest { region: region.to_owned() };
        self.send_within(&calls::router_return(&request), QUICK_TIMEOUT).await.map(drop)
    }
}

/// The admin endpoints of a region's nodes.
pub fn of_region(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<Admin>> {
    let secret = cluster.secret.as_ref();
    cluster.region(region)?.nodes.iter().map(|node| Admin::new(&node.admin, secret)).collect()
}

/// The admin endpoint of the router, if the cluster file names it.
pub fn router(cluster: &Cluster) -> anyhow::Result<Option<Admin>> {
    cluster.router_admin.as_ref().map(|url| Admin::new(url, cluster.secret.as_ref())).transpose()
}

/// The fault routes of all nodes.
pub fn faults(cluster: &Cluster) -> anyhow::Result<FaultClient> {
    let nodes = cluster
        .nodes()
        .map(|(_, node)| Ok((node.id, Arc::new(Admin::of_node(cluster, node.id)?.0))));
    Ok(FaultClient::new(nodes.collect::<anyhow::Result<_>>()?))
}

/// The first error among the responses of several nodes.
pub fn all_accepted(responses: Responses) -> anyhow::Result<()> {
    responses
        .into_iter()
        .try_for_each(|(node, response)| response.map(drop).with_context(|| format!("node {node}")))
}

/// The id from whichever member responds first.
pub async fn cluster_id(cluster: &Cluster) -> Option<String> {
    let ask = |node| {
        Box::pin(async move {
            Admin::of_node(cluster, node)?.status().await?.cluster_id.context("it is no member")
        })
    };
    select_ok(cluster.nodes().map(|(_, node)| ask(node.id))).await.ok().map(|(id, _)| id)
}

/// The witness regions, according to whichever node responds first. Empty if none responds.
pub async fn witnesses(cluster: &Cluster) -> Vec<String> {
    let ask = |node| {
        Box::pin(async move { Admin::of_node(cluster, node)?.send(&calls::regions()).await })
    };
    let asked = Vec::from_iter(cluster.nodes().map(|(_, node)| ask(node.id)));
    if asked.is_empty() {
        return Vec::new();
    }
    let regions = select_ok(asked).await.map(|(response, _)| response.regions).unwrap_or_default();
    regions.into_iter().filter(|region| region.is_witness).map(|region| region.name).collect()
}

/// A ready node, preferring those outside `region`, and then those that come first in the cluster file.
pub async fn ready_node(cluster: &Cluster, region: &str) -> anyhow::Result<Admin> {
    let mut nodes = Vec::from_iter(cluster.nodes());
    nodes.sort_by_key(|(name, _)| *name == region);
    for (_, node) in nodes {
        let admin = Admin::of_node(cluster, node.id)?;
        if admin.answers("/health/ready").await {
            return Ok(admin);
        }
    }
    anyhow::bail!("no node is ready")
}

/// Asks every node, because one that was cut off knows only old states.
pub async fn regions(cluster: &Cluster) -> anyhow::Result<RegionsView> {
    let ask = async |node| Admin::of_node(cluster, node)?.send(&calls::regions()).await;
    let responses = join_all(cluster.nodes().map(|(_, node)| ask(node.id))).await;
    let (mut newest, mut auto_fail, mut failure) =
        (BTreeMap::<String, RegionSummary>::new(), false, None);
    let (mut applied, mut table_routes) = (None, Vec::new());
    for response in responses {
        let Ok(response) = response.map_err(|error| failure = Some(error)) else { continue };
        // Earlier versions do not report their policy.
        auto_fail |= response.region_failure_policy != Some(FailurePolicy::Manual);
        if response.applied >= applied {
            (applied, table_routes) = (response.applied, response.table_routes);
        }
        for Region { name, state, epoch, .. } in response.regions {
            let region = RegionSummary { name, state, epoch };
            if newest.get(&region.name).is_none_or(|known| known.epoch < region.epoch) {
                newest.insert(region.name.clone(), region);
            }
        }
    }
    match failure {
        Some(error) if newest.is_empty() => Err(error),
        _ => Ok(RegionsView { regions: newest.into_values().collect(), auto_fail, table_routes }),
    }
}

/// The tables of a region, each with the other regions in which it has an active replica.
pub async fn tables(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let node = cluster.region(region)?.nodes.first().context("the region has no nodes")?;
    let response = Admin::of_node(cluster, node.id)?.send(&calls::tables()).await?;
    let table = |table: Table| {
        let active = table
            .replicas
            .into_iter()
            .filter(|one| one.status == ReplicaState::Active && one.region != region);
        (table.name, active.map(|one| one.region).collect())
    };
    // A global index is stored as a table named TABLE/INDEX.
    let served = response.tables.into_iter().filter(|table| !table.is_witness);
    Ok(served.map(table).filter(|(name, _)| !name.contains('/')).collect())
}

/// Partitions of a table in one region with a leader each, asked of the region's nodes in turn.
pub async fn partitions(
    cluster: &Cluster,
    region: &str,
    table: &str,
) -> anyhow::Result<Vec<PartitionView>> {
    let mut last = anyhow::anyhow!("region {region} has no node");
    for admin in of_region(cluster, region)? {
        match admin.status().await {
            Ok(status) => {
                let found: Vec<PartitionView> = status
                    .partitions
                    .into_iter()
                    .filter(|one| one.table == table && one.region == region)
                    .collect();
                if !found.is_empty() {
                    return Ok(found);
                }
                last = anyhow::anyhow!("region {region} knows no partition of table {table}");
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The stranded writes in an answer of `region failback`.
pub fn stranded(listed: &[types::StrandedWrite]) -> Vec<StrandedWrite> {
    let writes = listed.iter().map(|write| StrandedWrite {
        table: write.table.clone(),
        key: key_text(&write.key).unwrap_or_default(),
        outcome: write.outcome.clone(),
        written_ms: write.written_ms(),
        found_ms: write.found_ms,
    });
    writes.collect()
}

/// The partition key of an item of the drill's own tables, from its key in DynamoDB's JSON.
pub fn key_text(key: &Value) -> Option<String> {
    key["pk"]["S"].as_str().map(str::to_owned)
}

fn status_view(status: ClusterStatus) -> StatusView {
    StatusView {
        health: status.health.into_iter().flatten().flat_map(|region| region.nodes).collect(),
        cluster_id: status.cluster_id,
        node: Some(status.node),
        nodes: status.nodes.into_iter().filter(NodeStatus::is_member).map(member_view).collect(),
        regions: status.regions,
        partitions: status.partitions.into_iter().map(partition_view).collect(),
    }
}

fn member_view(node: NodeStatus) -> MemberView {
    let problems = [
        (node.state != NodeState::Active, format!("is {}", node.state)),
        (!node.alive, "does not respond".to_owned()),
        (node.wrong_clock, "has a wrong clock".to_owned()),
        (node.short_of_disk, "is short of disk space".to_owned()),
    ];
    MemberView {
        location: Location { node: node.id, region: node.region, zone: node.zone },
        is_alive: node.alive,
        wrong_clock: node.wrong_clock,
        problem: problems.into_iter().find(|(applies, _)| *applies).map(|(_, problem)| problem),
    }
}

fn partition_view(status: PartitionStatus) -> PartitionView {
    let Partition { partition, region, leader, replicas, bytes, .. } = status.info;
    let is_available =
        if status.asleep { status.has_majority != Some(false) } else { leader.is_some() };
    PartitionView {
        table: status.table.unwrap_or_default(),
        partition,
        region,
        leader,
        replicas,
        is_available,
        bytes,
    }
}
