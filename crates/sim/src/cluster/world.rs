//! The hosts of a cluster, and what the parts of a simulation share.

use crate::cluster::agenda::Agenda;
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::shared_environment::SharedEnvironment;
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::record::waivers::Waivers;
use crate::cluster::router::Routers;
use crate::random::Random;
use meridian_base::{NodeId, TableId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::region::{RegionState, TableRecord};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which hosts restart processes that have ended.
const RESTART_INTERVAL: Duration = Duration::from_millis(300);
/// The beginning of the id of a conversion or a reversal in the list of operations.
pub const CONVERSION_PREFIX: &str = "convert/";

/// What the operator knows about the plan's placed tables.
pub struct Placement {
    /// True from the end of their conversion until a reversal is requested.
    pub is_strong: AtomicBool,
    /// The region that may have their only copy, and is therefore not destroyed. While they are strong, the home region.
    pub keeper: AtomicUsize,
    /// The true time at which the time to live of `sessions` was first described as disabled, if it was strong then.
    pub expiry_disabled_ms: OnceLock<u64>,
}

pub struct World {
    shared_environment: Arc<SharedEnvironment>,
    /// The hosts in service.
    hosts: Mutex<Vec<Arc<Host>>>,
    /// The region of every host that there has been, in the order of their ids.
    regions: Mutex<Vec<usize>>,
    last_number: AtomicU64,
    /// The number of random streams that each kind of component has received.
    stream_counts: Mutex<BTreeMap<&'static str, u64>>,
    pub agenda: Agenda,
    pub routers: Routers,
    /// Held from a loss of data until the cluster has its full redundancy again. This keeps a run
    /// within the documented fault tolerance.
    pub redundancy: tokio::sync::Mutex<()>,
    /// Every fault holds this lock for reading. An action that must run without faults locks it for writing.
    pub fault_lock: tokio::sync::RwLock<()>,
    /// True from the end of the setup for as long as new operator actions are started.
    pub is_fault_phase: AtomicBool,
    pub placement: Placement,
    /// Becomes true when the clients are to stop.
    pub end_load: watch::Sender<bool>,
    /// Notified when the leader of a bulk put has confirmed its leadership, and is about to write.
    pub bulk_put_confirmed: tokio::sync::Notify,
    /// The regions that were marked Lost at some time.
    pub ever_lost: Mutex<BTreeSet<usize>>,
    /// The ids of the operations that the operator has tried to cancel.
    pub cancellations: Mutex<Vec<String>>,
    pub waivers: Waivers,
    /// Rebuilding one of two regions removes the last other replica, and with it the limit, until it is set again.
    pub lacks_rpo_limit: AtomicBool,
    /// Whether any operator has damaged an object of a table's history.
    pub has_damaged_history: AtomicBool,
}

impl Deref for World {
    type Target = SharedEnvironment;

    fn deref(&self) -> &SharedEnvironment {
        &self.shared_environment
    }
}

impl World {
    /// Starts the hosts of the plan, each with all of them as seeds.
    pub fn start(shared_environment: SharedEnvironment) -> Arc<World> {
        let world = Arc::new(World {
            stream_counts: Mutex::default(),
            agenda: Agenda::new(&shared_environment.plan),
            routers: Routers::new(&shared_environment.plan),
            placement: Placement {
                is_strong: false.into(),
                keeper: shared_environment.plan.home.into(),
                expiry_disabled_ms: OnceLock::new(),
            },
            shared_environment: Arc::new(shared_environment),
            hosts: Mutex::default(),
            regions: Mutex::default(),
            last_number: 0.into(),
            redundancy: Default::default(),
            fault_lock: Default::default(),
            is_fault_phase: false.into(),
            end_load: watch::Sender::new(false),
            bulk_put_confirmed: tokio::sync::Notify::new(),
            ever_lost: Mutex::default(),
            cancellations: Mutex::default(),
            waivers: Waivers::default(),
            lacks_rpo_limit: false.into(),
            has_damaged_history: AtomicBool::default(),
        });
        world.journal.world.get_or_init(|| Arc::downgrade(&world));
        let seeds: Vec<NodeId> = (1..).map(NodeId).take(world.plan.nodes.iter().sum()).collect();
        for (region, count) in world.plan.nodes.iter().copied().enumerate() {
            for _ in 0..count {
                world.add_host(Site { region, generation: 0 }, seeds.clone());
            }
        }
        rt::spawn(Arc::clone(&world).supervise());
        Routers::start(&world);
        world
    }

    async fn supervise(self: Arc<Self>) {
        loop {
            rt::sleep(RESTART_INTERVAL).await;
            self.hosts().iter().for_each(Host::supervise);
        }
    }

    fn in_service(&self) -> MutexGuard<'_, Vec<Arc<Host>>> {
        self.hosts.lock().expect("the lock is not poisoned")
    }

    /// Starts a host with a new node id and empty disks.
    pub fn add_host(&self, site: Site, seeds: Vec<NodeId>) -> Arc<Host> {
        let id = {
            let mut regions = self.regions.lock().expect("the lock is not poisoned");
            regions.push(site.region);
            NodeId(regions.len() as u64)
        };
        let host = Arc::new(Host::new(id, site, seeds, Arc::clone(&self.shared_environment)));
        host.supervise();
        self.in_service().push(Arc::clone(&host));
        host
    }

    /// Powers a host off permanently.
    pub fn retire(&self, host: &Host) {
        host.crash(true);
        self.in_service().retain(|other| other.id != host.id);
    }

    pub fn hosts(&self) -> Vec<Arc<Host>> {
        self.in_service().clone()
    }

    pub fn hosts_where(&self, is_wanted: impl Fn(&Host) -> bool) -> Vec<Arc<Host>> {
        self.hosts().into_iter().filter(|host| is_wanted(host)).collect()
    }

    /// The hosts of the regions that have tables and clients.
    pub fn serving_hosts(&self) -> Vec<Arc<Host>> {
        self.hosts_where(|host| self.plan.regions().contains(&host.site.region))
    }

    pub fn hosts_of(&self, region: usize) -> Vec<Arc<Host>> {
        self.hosts_where(|host| host.site.region == region)
    }

    /// The region of a host, even if the host is no longer in service.
    pub fn region_of(&self, node: NodeId) -> usize {
        let position = usize::try_from(node.0 - 1).expect("node ids are small");
        self.regions.lock().expect("the lock is not poisoned")[position]
    }

    /// The next of a sequence of numbers from 1, which serve as unique values and as logical time.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    /// The random stream of the next component of this name.
    pub fn random(&self, name: &'static str) -> Random {
        let mut stream_counts = self.stream_counts.lock().expect("the lock is not poisoned");
        let instance = stream_counts.entry(name).and_modify(|count| *count += 1).or_default();
        Random::of(self.plan.seed, name).fork(*instance)
    }

    /// Whether the operator has tried to cancel an operation whose id begins with the given prefix.
    pub fn was_cancellation_requested(&self, prefix: &str) -> bool {
        self.cancellations
            .lock()
            .expect("the lock is not poisoned")
            .iter()
            .any(|id| id.starts_with(prefix))
    }

    /// The newest global state that a running node has.
    pub fn global(&self) -> Option<Arc<GlobalState>> {
        let nodes = self.hosts().into_iter().filter_map(|host| host.node());
        nodes.map(|node| node.context.control.global_state()).max_by_key(|state| state.revision())
    }

    /// The level that every node is known to have reached.
    pub fn feature_level(&self) -> FeatureLevel {
        let level =
            |host: &Arc<Host>| Some(host.node()?.context.control.global_state().feature_level());
        let lowest = self.hosts().iter().map(level).min().flatten();
        lowest.unwrap_or_default().max(self.plan.feature_level)
    }

    pub fn status(&self, region: usize) -> Option<RegionStatus> {
        Some(self.global()?.regions().get(REGIONS[region])?.status.clone())
    }

    /// The newest state that a running node of a region has.
    pub fn region_state(&self, region: usize) -> Option<Arc<RegionState>> {
        let nodes = self.hosts_of(region).into_iter().filter_map(|host| host.node());
        nodes.map(|node| node.context.control.region_state()).max_by_key(|state| state.applied())
    }

    pub fn table(&self, region: usize, name: &str) -> Option<Arc<TableRecord>> {
        self.region_state(region)?.tables().get(name).map(|table| table.arc())
    }

    /// The id of a permanent table, once a node of the home region runs that knows it.
    pub async fn await_table(&self, name: &str) -> TableId {
        loop {
            match self.table(self.plan.home, name) {
                Some(table) => return table.id,
                None => rt::sleep(RESTART_INTERVAL).await,
            }
        }
    }
}
