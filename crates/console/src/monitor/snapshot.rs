//! What the console last saw of each node, region and router.
//!
//! # Invariants
//!
//! - Data is current only if the latest poll of its source succeeded. All other data is stale, and has an age.
//!
//! Tested by `health.rs`.

use super::rates::Requests;
use super::traffic::Traffic;
use crate::access::credentials::Credentials;
use meridian_admin::client::AdminClient;
use meridian_admin::fault::ActiveFault;
use meridian_admin::health::Report;
use meridian_admin::health::replicas::ReplicaMove;
use meridian_admin::health::routers::RouterCheck;
use meridian_admin::types::{
    ClusterStatus, Lag, Operations, Readiness, Region, RouterStatus, TableAssessment,
    TableCondition, TableRoute, Tasks,
};
use meridian_client::cluster_file::{Cluster, Node};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Older data is stale even if no poll has failed yet.
const AGE_MAX: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Poll {
    /// No poll has finished since a page was opened, or there is no node to poll or no credentials to poll with.
    #[default]
    Pending,
    Succeeded,
    Failed(String),
}

pub struct Observed<T> {
    pub last: Option<(Arc<T>, Instant)>,
    pub poll: Poll,
    /// How much longer than usual the data counts as current, because the next poll is not due earlier.
    pub grace: Duration,
}

impl<T> Default for Observed<T> {
    fn default() -> Self {
        Observed { last: None, poll: Poll::Pending, grace: Duration::ZERO }
    }
}

impl<T> Clone for Observed<T> {
    fn clone(&self) -> Self {
        Observed { last: self.last.clone(), poll: self.poll.clone(), grace: self.grace }
    }
}

impl<T> Observed<T> {
    pub fn record(&mut self, result: Result<T, String>) {
        match result {
            Ok(value) => {
                *self = Observed {
                    last: Some((Arc::new(value), Instant::now())),
                    poll: Poll::Succeeded,
                    grace: Duration::ZERO,
                }
            }
            Err(error) => self.poll = Poll::Failed(error),
        }
    }

    /// The last data, which may be stale.
    pub fn latest(&self) -> Option<&T> {
        self.last.as_ref().map(|(value, _)| &**value)
    }

    pub fn age(&self) -> Option<Duration> {
        self.last.as_ref().map(|(_, at)| at.elapsed())
    }

    pub fn current(&self) -> Option<&T> {
        self.latest()
            .filter(|_| self.poll == Poll::Succeeded && self.age() < Some(AGE_MAX + self.grace))
    }

    pub fn error(&self) -> Option<&str> {
        match &self.poll {
            Poll::Failed(error) => Some(error),
            Poll::Pending | Poll::Succeeded => None,
        }
    }
}

#[derive(Default)]
pub struct NodeView {
    /// Why the node is not ready.
    pub unready: Option<String>,
    pub disk_free_bytes: Option<f64>,
    pub clock_ahead_ms: Option<f64>,
    pub resident_bytes: Option<f64>,
    pub replica_bytes: Option<f64>,
    pub cpu_ms: Option<f64>,
    /// The processor time since the previous poll, as a percentage of one core.
    pub cpu_percent: Option<f64>,
    pub conflicts: f64,
    pub counters: Requests,
    pub rates: Option<Requests>,
    pub faults: Vec<ActiveFault>,
    /// Whether the node returned its list of faults in this poll.
    pub knows_faults: bool,
    /// The node's background tasks, or `None` if the node did not list them.
    pub tasks: Option<Tasks>,
}

#[derive(Default)]
pub struct RegionView {
    /// The response of `/admin/status`, without its partitions.
    pub status: ClusterStatus,
    /// The findings about its partitions.
    pub findings: Report,
    /// The tables by name. A global index appears as a table named TABLE/INDEX.
    pub tables: BTreeMap<String, TableView>,
    /// The replica counts of each node, by node id.
    pub placement: BTreeMap<u64, Placement>,
    /// The replicas that are being copied, as `admin status` lists them.
    pub moves: Vec<ReplicaMove>,
    /// The longest lag of any table behind each origin region; none if a table's lag is unknown.
    pub lag_ms: BTreeMap<String, Option<f64>>,
    /// The entries of `/admin/lag` that are stalled or unknown.
    pub notable_lags: Vec<Lag>,
    /// The records of `/admin/regions`, which have the votes in the global group.
    pub region_records: Vec<Region>,
}

/// The replicas that a node hosts.
#[derive(Clone, Copy, Default)]
pub struct Placement {
    pub replicas: usize,
    pub leaders: usize,
    /// None if the leaders' release does not report sizes.
    pub bytes: Option<u64>,
}

#[derive(Default)]
pub struct TableView {
    pub id: u64,
    pub status: String,
    /// The regions of a global table.
    pub replicas: Vec<String>,
    pub rpo_limit_ms: Option<f64>,
    pub is_strong: bool,
    /// Whether a region is joining or leaving a strong table.
    pub is_changing_regions: bool,
    /// The default if the table has neither a write region nor a read share.
    pub route: TableRoute,
    /// The partitions that serve requests, in the order of their ranges.
    pub partitions: Vec<Partition>,
    /// The replication lag behind each origin region.
    pub lag_ms: BTreeMap<String, Option<f64>>,
}

pub struct Partition {
    pub id: u64,
    pub leader: Option<u64>,
    pub replicas: Vec<u64>,
    pub bytes: Option<u64>,
    pub is_asleep: bool,
    pub lacks_leader: bool,
    /// The hash at which its range starts.
    pub start: String,
    pub is_splitting: bool,
    pub is_moving: bool,
}

pub struct RouterView {
    /// The router's status, or `None` if it reports that neither to the console nor in its metrics.
    pub status: Option<RouterStatus>,
    /// The status comes from the metrics.
    pub is_partial: bool,
    /// The number of failovers since the router started.
    pub moves: Option<f64>,
    pub counters: Requests,
    pub rates: Option<Requests>,
}

#[derive(Clone)]
pub struct Snapshot {
    pub cluster: Arc<Cluster>,
    pub nodes: BTreeMap<u64, Observed<NodeView>>,
    pub regions: BTreeMap<String, Observed<RegionView>>,
    /// By admin URL.
    pub routers: BTreeMap<String, Observed<RouterView>>,
    /// By region.
    pub operations: BTreeMap<String, Observed<Operations>>,
    pub traffic: Observed<Traffic>,
    /// The assessments and outlooks of the tables, which are polled only while a page is open.
    pub readiness: Observed<Readiness>,
}

impl Snapshot {
    /// A snapshot in which nothing has been polled yet.
    pub fn of(cluster: Arc<Cluster>) -> Snapshot {
        let (nodes, regions, routers, operations, traffic) = Default::default();
        let mut snapshot = Snapshot {
            cluster: Arc::clone(&cluster),
            nodes,
            regions,
            routers,
            operations,
            traffic,
            readiness: Observed::default(),
        };
        snapshot.set_cluster(cluster);
        snapshot
    }

    pub fn set_cluster(&mut self, cluster: Arc<Cluster>) {
        let mut nodes = std::mem::take(&mut self.nodes);
        let mut regions = std::mem::take(&mut self.regions);
        self.operations.retain(|name, _| cluster.region(name).is_ok());
        for region in &cluster.regions {
            self.operations.entry(region.name.clone()).or_default();
            self.regions
                .insert(region.name.clone(), regions.remove(&region.name).unwrap_or_default());
            for node in &region.nodes {
                self.nodes.insert(node.id, nodes.remove(&node.id).unwrap_or_default());
            }
        }
        self.cluster = cluster;
    }

    /// In the order of the cluster file.
    pub fn region_names(&self) -> Vec<&str> {
        self.cluster.regions.iter().map(|region| region.name.as_str()).collect()
    }

    pub fn nodes_of(&self, region: &str) -> &[Node] {
        self.cluster.region(region).map(|region| region.nodes.as_slice()).unwrap_or_default()
    }

    /// Whether a node is ready, or `None` if that is not known yet.
    pub fn is_ready(&self, node: u64) -> Option<bool> {
        let observed = self.nodes.get(&node).filter(|observed| observed.poll != Poll::Pending)?;
        Some(observed.current().is_some_and(|view| view.unready.is_none()))
    }

    pub fn ready_nodes(&self, region: &str) -> Vec<&Node> {
        self.nodes_of(region).iter().filter(|node| self.is_ready(node.id) == Some(true)).collect()
    }

    /// The admin URLs of the region's nodes, except those that were not ready at their last poll.
    pub fn admin_urls(&self, region: &str) -> Vec<String> {
        let may_be_ready = |observed: &Observed<NodeView>| match observed.poll {
            Poll::Pending => true,
            Poll::Succeeded => observed.latest().is_some_and(|view| view.unready.is_none()),
            Poll::Failed(_) => false,
        };
        let nodes = self.nodes_of(region).iter();
        let nodes = nodes.filter(|node| self.nodes.get(&node.id).is_some_and(may_be_ready));
        nodes.map(|node| node.admin.clone()).collect()
    }

    /// Clients for the nodes whose last poll did not fail. A node that is known to hang would delay every result.
    pub fn responding_clients(
        &self,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Vec<AdminClient> {
        let mut clients = Vec::new();
        for (_, node) in self.cluster.nodes() {
            if self.nodes.get(&node.id).is_some_and(|it| it.error().is_none()) {
                clients.push(credentials.new_admin_client(&node.admin, timeout));
            }
        }
        clients
    }

    /// Whether no node of the region is ready.
    pub fn is_down(&self, region: &str) -> bool {
        self.nodes_of(region).iter().all(|node| self.is_ready(node.id) == Some(false))
    }

    /// What a region currently reports.
    pub fn region(&self, name: &str) -> Option<&RegionView> {
        self.regions.get(name)?.current().filter(|_| !self.is_down(name))
    }

    /// What a region last reported, which may be stale.
    pub fn latest_region(&self, name: &str) -> Option<&RegionView> {
        self.regions.get(name)?.latest()
    }

    /// The recorded state of a region, such as `Active`, with the highest epoch that any region has reported.
    pub fn region_state(&self, name: &str) -> Option<&str> {
        let views = self.regions.values().filter_map(Observed::latest);
        let records = views.flat_map(|view| &view.status.regions);
        let newest = records.filter(|entry| entry.name == name).max_by_key(|entry| entry.epoch);
        newest.map(|record| record.state.as_str())
    }

    /// The current status of each router.
    pub fn router_statuses(&self) -> impl Iterator<Item = (&RouterStatus, &RouterView)> {
        let views = self.routers.values().filter_map(Observed::current);
        views.filter_map(|view| Some((view.status.as_ref()?, view)))
    }

    /// The result of the last poll of each router that has been polled.
    pub fn router_checks(&self) -> Vec<RouterCheck> {
        let mut checks = Vec::new();
        for (url, router) in &self.routers {
            let view = router.current();
            let status = match view {
                Some(view) => view.status.clone().ok_or("its metrics lack the status"),
                None if router.poll == Poll::Pending => continue,
                None => Err(router.error().unwrap_or("the response is delayed")),
            };
            let is_partial = view.is_some_and(|view| view.is_partial);
            checks.push(RouterCheck {
                admin: url.clone(),
                status: status.map_err(str::to_owned),
                is_partial,
            });
        }
        checks
    }

    /// The assessments, unless they are stale or were made before a region went down.
    pub fn current_assessments(&self) -> Option<&[TableAssessment]> {
        let all = self.readiness.current()?.assessments.as_slice();
        let mut down = self.region_names();
        down.retain(|name| self.is_down(name));
        let is_outdated = |table: &TableAssessment| {
            table.condition == TableCondition::Protected
                && table.served_in.iter().any(|region| down.contains(&region.as_str()))
        };
        if !down.is_empty() && all.iter().any(is_outdated) {
            return None;
        }
        Some(all)
    }

    /// The region to which the first responsive router sends traffic.
    pub fn routed_region(&self) -> Option<&str> {
        self.router_statuses().next().map(|(status, _)| status.region.as_str())
    }

    /// The region that serves the clients of a drill, which use the router of the cluster file.
    pub fn drill_region(&self) -> Option<&str> {
        let router = self.routers.get(self.cluster.router_admin.as_ref()?)?.current()?;
        Some(router.status.as_ref()?.region.as_str())
    }

    pub fn is_abandoned(&self, region: &str) -> bool {
        let mut regions = self.router_statuses().flat_map(|(status, _)| &status.regions);
        regions.any(|entry| entry.name == region && entry.abandoned)
    }

    /// The request rates of the nodes that respond, in one region or in all.
    pub fn rates(&self, region: Option<&str>) -> Option<Requests> {
        let nodes =
            self.cluster.nodes().filter(|(name, _)| region.is_none_or(|only| only == *name));
        Requests::sum(
            nodes.filter_map(|(_, node)| self.nodes.get(&node.id)?.current()?.rates.as_ref()),
        )
    }

    /// The active faults, without duplicates.
    pub fn faults(&self) -> Vec<&ActiveFault> {
        let all = self.nodes.values().filter_map(Observed::current).flat_map(|view| &view.faults);
        let distinct: BTreeMap<String, &ActiveFault> =
            all.map(|active| (format!("{:?}", active.fault), active)).collect();
        distinct.into_values().collect()
    }

    pub fn is_pending(&self) -> bool {
        self.nodes.values().any(|node| node.poll == Poll::Pending)
            || self.routers.values().any(|router| router.poll == Poll::Pending)
            || self
                .regions
                .iter()
                .any(|(name, region)| region.poll == Poll::Pending && !self.is_down(name))
    }
}
