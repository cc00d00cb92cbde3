//! The admin endpoint of one node.
//!
//! # Invariants
//!
//! - This client never retries; callers decide what to repeat.
//!
//! Tested by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use http::Method;
use meridian_admin::Body;
use meridian_admin::calls::{self, Call, RawCall};
use meridian_admin::client::{AdminClient, CallError, FaultClient, Responses};
use meridian_admin::fault::Location;
use meridian_admin::health::routers::status_from_metrics;
use meridian_admin::types::{
    self, ClusterStatus, FailurePolicy, NodeHealth, NodeState, NodeStatus, Partition,
    PartitionStatus, Region, RegionSummary, ReplicaState, ReturnRequest, StrandedOutcome, Table,
    TableRoute,
};
use meridian_client::Secret;
use meridian_client::cluster_file::Cluster;
use meridian_client::http::authority;
use serde_json::Value;

use meridian_client::operator_key;

/// The timeout of a call that a node serves from memory.
pub(crate) const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// Whether the partition has a leader, or is sleeping and can elect one.
    pub is_available: bool,
    pub bytes: Option<u64>,
}

/// The newest state of each region that any node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionsView {
    pub regions: Vec<RegionSummary>,
    /// Whether the cluster may automatically mark an unreachable region Lost.
    pub auto_fail: bool,
    /// The routes according to the node with the highest applied index.
    pub table_routes: Vec<TableRoute>,
}

/// A node that has not been removed, as another node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    pub location: Location,
    pub is_alive: bool,
    pub wrong_clock: bool,
    /// The node's problem, as a predicate such as "does not respond".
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

/// The cluster's status as one node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatusView {
    pub cluster_id: Option<String>,
    /// The node that responded.
    pub node: Option<u64>,
    pub nodes: Vec<MemberView>,
    pub regions: Vec<RegionSummary>,
    /// The partitions that the responding node knows.
    pub partitions: Vec<PartitionView>,
    /// The nodes with a recent health report.
    pub health: Vec<NodeHealth>,
}

/// A stranded write and its outcome, as `region failback` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrandedWrite {
    /// Name of the table.
    pub table: String,
    /// The partition key, for the drill's own tables.
    pub key: String,
    pub outcome: StrandedOutcome,
    /// The time of its version, in milliseconds since the Unix epoch.
    pub written_ms: Option<u64>,
    /// When it reached another region.
    pub found_ms: Option<u64>,
}

/// The admin endpoint of one node.
pub struct Admin(AdminClient);

impl Admin {
    /// Creates a client without connecting.
    pub fn new(url: &str, secret: Option<&Secret>) -> anyhow::Result<Admin> {
        let client = AdminClient::new(&authority(url)?, secret.cloned(), QUICK_TIMEOUT);
        Ok(Admin(match operator_key::get() {
            Some(key) => client.with_access_key(key.clone()),
            None => client,
        }))
    }

    /// The endpoint of a node.
    pub fn of_node(cluster: &Cluster, node: u64) -> anyhow::Result<Admin> {
        Admin::new(&cluster.node(node)?.admin, cluster.secret.as_ref())
    }

    /// Sends a call. A call that changes the cluster gets a timeout of minutes.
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

    pub(crate) async fn send_within<R: Body>(
        &self,
        call: &Call<R>,
        timeout: Duration,
    ) -> anyhow::Result<R> {
        self.0
            .send_within(call, timeout)
            .await
            .map_err(|error| self.call_error(&call.request, error))
    }

    fn call_error(&self, call: &RawCall, error: CallError) -> anyhow::Error {
        let description = format!("{} {}{}", call.method, self.0.url(), call.path);
        match error {
            CallError::Refused { status, text, .. } => {
                anyhow::anyhow!("{description}: {status}: {text}")
            }
            error => anyhow::Error::new(error).context(description),
        }
    }

    /// Gets a page of text.
    pub async fn text(&self, path: &str) -> anyhow::Result<String> {
        let description = format!("GET {}{path}", self.0.url());
        let response = self.0.call(Method::GET, path, Bytes::new(), QUICK_TIMEOUT).await;
        let response = response.with_context(|| description.clone())?;
        let status = response.status();
        let text = String::from_utf8_lossy(response.body());
        anyhow::ensure!(status.is_success(), "{description}: {status}: {}", text.trim());
        Ok(text.into_owned())
    }

    /// Whether a GET request for the path succeeds.
    pub async fn get_succeeds(&self, path: &str) -> bool {
        self.0.get_succeeds(path).await
    }

    /// The node's message if it refuses this client's credentials.
    pub async fn refusal_of_credentials(&self) -> Option<String> {
        match self.0.send_within(&calls::regions(), QUICK_TIMEOUT).await {
            Err(CallError::Refused { status: 401 | 403, text, .. }) => Some(text),
            _ => None,
        }
    }

    /// The cluster as the node sees it.
    pub async fn status(&self) -> anyhow::Result<StatusView> {
        self.send(&calls::status()).await.map(status_view)
    }

    /// Returns the routing state. The endpoint must be that of a router.
    pub async fn router_status(&self) -> anyhow::Result<RouterView> {
        let status = match operator_key::get() {
            Some(_) => status_from_metrics(&self.text("/metrics").await?)
                .context("its metrics do not show a router's state")?,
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

    /// Lets a router return to a region that it has abandoned. The endpoint must be that of a router.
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
pub fn region_admins(cluster: &Cluster, region: &str) -> anyhow::Result<Vec<Admin>> {
    let secret = cluster.secret.as_ref();
    cluster.region(region)?.nodes.iter().map(|node| Admin::new(&node.admin, secret)).collect()
}

/// The admin endpoint of the router, if the cluster file names it.
pub fn router_admin(cluster: &Cluster) -> anyhow::Result<Option<Admin>> {
    cluster.router_admin.as_ref().map(|url| Admin::new(url, cluster.secret.as_ref())).transpose()
}

/// The routers of the cluster file that respond, with their states. A router can fail with its region.
pub async fn responding_routers(cluster: &Cluster) -> anyhow::Result<Vec<(Admin, RouterView)>> {
    let mut queries = Vec::new();
    for url in cluster.all_router_admins() {
        let router = Admin::new(&url, cluster.secret.as_ref())?;
        queries.push(async move { router.router_status().await.ok().map(|view| (router, view)) });
    }
    Ok(join_all(queries).await.into_iter().flatten().collect())
}

/// The regions that a responding router avoids until their failback.
pub async fn abandoned_regions(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let routers = responding_routers(cluster).await?;
    Ok(routers.into_iter().flat_map(|(_, view)| view.abandoned).collect())
}

/// The fault routes of all nodes.
pub fn fault_client(cluster: &Cluster) -> anyhow::Result<FaultClient> {
    let nodes = cluster
        .nodes()
        .map(|(_, node)| Ok((node.id, Arc::new(Admin::of_node(cluster, node.id)?.0))));
    Ok(FaultClient::new(nodes.collect::<anyhow::Result<_>>()?))
}

/// The first error among the responses of several nodes.
pub fn ensure_all_accepted(responses: Responses) -> anyhow::Result<()> {
    responses
        .into_iter()
        .try_for_each(|(node, response)| response.map(drop).with_context(|| format!("node {node}")))
}

/// Returns the cluster id from the first member that responds.
pub async fn cluster_id(cluster: &Cluster) -> Option<String> {
    let query = |node| {
        Box::pin(async move {
            Admin::of_node(cluster, node)?.status().await?.cluster_id.context("it is no member")
        })
    };
    select_ok(cluster.nodes().map(|(_, node)| query(node.id))).await.ok().map(|(id, _)| id)
}

/// The witness regions, according to whichever node responds first. Empty if none responds.
pub async fn witnesses(cluster: &Cluster) -> Vec<String> {
    let query = |node| {
        Box::pin(async move { Admin::of_node(cluster, node)?.send(&calls::regions()).await })
    };
    let requests = Vec::from_iter(cluster.nodes().map(|(_, node)| query(node.id)));
    if requests.is_empty() {
        return Vec::new();
    }
    let regions =
        select_ok(requests).await.map(|(response, _)| response.regions).unwrap_or_default();
    regions.into_iter().filter(|region| region.is_witness).map(|region| region.name).collect()
}

/// A ready node, preferring those outside `region`, and then those that come first in the cluster file.
pub async fn ready_node(cluster: &Cluster, region: &str) -> anyhow::Result<Admin> {
    let mut nodes = Vec::from_iter(cluster.nodes());
    nodes.sort_by_key(|(name, _)| *name == region);
    for (_, node) in nodes {
        let admin = Admin::of_node(cluster, node.id)?;
        if admin.get_succeeds("/health/ready").await {
            return Ok(admin);
        }
    }
    anyhow::bail!("no node is ready")
}

/// Queries every node, because a node that was cut off knows only outdated states.
pub async fn regions(cluster: &Cluster) -> anyhow::Result<RegionsView> {
    let query = async |node| Admin::of_node(cluster, node)?.send(&calls::regions()).await;
    let responses = join_all(cluster.nodes().map(|(_, node)| query(node.id))).await;
    let mut newest = BTreeMap::<String, RegionSummary>::new();
    let mut auto_fail = false;
    let mut failure = None;
    let mut applied = None;
    let mut table_routes = Vec::new();
    for response in responses {
        let Ok(response) = response.map_err(|error| failure = Some(error)) else { continue };
        auto_fail |= response.region_failure_policy != FailurePolicy::Manual;
        if response.applied >= applied {
            applied = response.applied;
            table_routes = response.table_routes;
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
            .filter(|replica| replica.status == ReplicaState::Active && replica.region != region);
        (table.name, active.map(|replica| replica.region).collect())
    };
    // A global index is stored as a table named TABLE/INDEX.
    let served = response.tables.into_iter().filter(|table| !table.is_witness);
    Ok(served.map(table).filter(|(name, _)| !name.contains('/')).collect())
}

/// Returns the partitions of a table in one region, from the first node of that region that knows them.
pub async fn partitions(
    cluster: &Cluster,
    region: &str,
    table: &str,
) -> anyhow::Result<Vec<PartitionView>> {
    let mut last = anyhow::anyhow!("region {region} has no node");
    for admin in region_admins(cluster, region)? {
        match admin.status().await {
            Ok(status) => {
                let found: Vec<PartitionView> = status
                    .partitions
                    .into_iter()
                    .filter(|partition| partition.table == table && partition.region == region)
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

/// Converts the stranded writes in a response of `region failback`.
pub fn stranded_writes(listed: &[types::StrandedWrite]) -> Vec<StrandedWrite> {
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
        health: status.health.into_iter().flat_map(|region| region.nodes).collect(),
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
    let is_available = if status.asleep { status.has_majority } else { leader.is_some() };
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
