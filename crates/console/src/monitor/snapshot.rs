//! What the console last saw of each node, region and router.
//!
//! # Invariants
//!
//! - Data is current only if the latest poll of its source succeeded. All other data is stale, and has an age.
//!
//! Tested by `health.rs`.

use super::rates::Requests;
use super::traffic::Traffic;
use meridian_admin::fault::ActiveFault;
use meridian_admin::health::Report;
use meridian_admin::health::replicas::ReplicaMove;
use meridian_admin::types::{ClusterStatus, Lag, Operations, RouterStatus, TableRoute, Tasks};
use meridian_client::cluster_file::{Cluster, Node};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Older data is stale even if no poll has failed yet.
const AGE_MAX: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Poll {
    /// No poll has ended since a page was opened, or there is no node to ask or no credentials to ask with.
    #[default]
    Pending,
    Succeeded,
    Failed(String),
}

pub struct Observed<T> {
    pub last: Option<(Arc<T>, Instant)>,
    pub poll: Poll,
    /// How much longer than usual the data is current, because the next poll is not due before.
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
    /// False if the node was not asked for its faults, or did not list them.
    pub knows_faults: bool,
    /// None if the node does not list them.
    pub tasks: Option<Tasks>,
}

#[derive(Default)]
pub struct RegionView {
    /// The response of `/admin/status`, without its partitions.
    pub status: ClusterStatus,
    /// The findings about its partitions.
    pub findings: Report,
    /// A global index is a table named TABLE/INDEX.
    pub tables: BTreeMap<String, TableView>,
    /// By node.
    pub placement: BTreeMap<u64, Placement>,
    /// The replicas that are being copied, as `admin status` lists them.
    pub moves: Vec<ReplicaMove>,
    /// The longest lag of any table behind each origin region; none if a table's lag is unknown.
    pub lag_ms: BTreeMap<String, Option<f64>>,
    /// The entries of `/admin/lag` that show stalled replication.
    pub long_lags: Vec<Lag>,
}

/// What a node holds.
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
    /// The default if the table has neither a write region nor a read share.
    pub route: TableRoute,
    /// Those that serve requests, in the order of their ranges.
    pub partitions: Vec<Partition>,
    /// By origin region.
    pub lag_ms: BTreeMap<String, Option<f64>>,
}

pub struct Partition {
    pub id: u64,
    pub leader: Option<u64>,
    pub replicas: Vec<u64>,
    pub bytes: Option<u64>,
    pub is_asleep: bool,
    pub lacks_leader: bool,
    /// The hash at which its range starts; empty from older releases.
    pub start: String,
    pub is_splitting: bool,
    pub is_moving: bool,
}

pub struct RouterView {
    /// None for a release whose metrics do not show it.
    pub status: Option<RouterStatus>,
    /// Its failovers since it started.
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
}

impl Snapshot {
    /// Nothing is known yet.
    pub fn of(cluster: Arc<Cluster>) -> Snapshot {
        let (nodes, regions, routers, operations, traffic) = Default::default();
        let mut snapshot = Snapshot {
            cluster: Arc::clone(&cluster),
            nodes,
            regions,
            routers,
            operations,
            traffic,
        };
        snapshot.set_cluster(cluster);
        snapshot
    }

    pub fn set_cluster(&mut self, cluster: Arc<Cluster>) {
        let (mut nodes, mut regions) =
            (std::mem::take(&mut self.nodes), std::mem::take(&mut self.regions));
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

    /// None if that is not known yet.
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
        let newest = records.filter(|one| one.name == name).max_by_key(|one| one.epoch);
        newest.map(|record| record.state.as_str())
    }

    /// The current status of each router.
    pub fn router_statuses(&self) -> impl Iterator<Item = (&RouterStatus, &RouterView)> {
        let views = self.routers.values().filter_map(Observed::current);
        views.filter_map(|view| Some((view.status.as_ref()?, view)))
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
        regions.any(|one| one.name == region && one.abandoned)
    }

    /// The request rates of the nodes that respond, in one region or in all.
    pub fn rates(&self, region: Option<&str>) -> Option<Requests> {
        let nodes =
            self.cluster.nodes().filter(|(name, _)| region.is_none_or(|only| only == *name));
        Requests::sum(
            nodes.filter_map(|(_, node)| self.nodes.get(&node.id)?.current()?.rates.as_ref()),
        )
    }

    /// Each active fault once.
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
