//! The hosts of a cluster, and what the parts of a simulation share.

use crate::cluster::agenda::Agenda;
use crate::cluster::hosts::host::Host;
use crate::cluster::hosts::surroundings::Surroundings;
use crate::cluster::plan::{REGIONS, Site};
use crate::cluster::record::waivers::Waivers;
use crate::cluster::router::Routers;
use crate::random::Dice;
use meridian_base::{NodeId, TableId};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::global::{GlobalState, RegionStatus};
use meridian_control::region::{RegionState, TableRecord};
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which hosts restart processes that have ended.
const RESTART_INTERVAL: Duration = Duration::from_millis(300);

pub struct World {
    surroundings: Arc<Surroundings>,
    /// The hosts in service.
    hosts: Mutex<Vec<Arc<Host>>>,
    /// The region of every host that there has been, in the order of their ids.
    regions: Mutex<Vec<usize>>,
    last_number: AtomicU64,
    /// How many dice each kind of component has been given.
    dice_given: Mutex<BTreeMap<&'static str, u64>>,
    pub agenda: Agenda,
    pub routers: Routers,
    /// Held from a loss of data until the cluster has its full redundancy again. This keeps a run
    /// within the documented fault tolerance.
    pub redundancy: tokio::sync::Mutex<()>,
    /// Every fault holds it for reading. What must happen without other faults locks it for writing.
    pub calm: tokio::sync::RwLock<()>,
    /// True from the end of the setup for as long as new operator actions are started.
    pub is_turbulent: AtomicBool,
    /// True from the end of a conversion of the strong table until its reversal is requested.
    pub is_strong: AtomicBool,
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
    type Target = Surroundings;

    fn deref(&self) -> &Surroundings {
        &self.surroundings
    }
}

impl World {
    /// Starts the hosts of the plan, each with all of them as seeds.
    pub fn start(surroundings: Surroundings) -> Arc<World> {
        let world = Arc::new(World {
            dice_given: Mutex::default(),
            agenda: Agenda::new(&surroundings.plan),
            routers: Routers::new(&surroundings.plan),
            surroundings: Arc::new(surroundings),
            hosts: Mutex::default(),
            regions: Mutex::default(),
            last_number: 0.into(),
            redundancy: Default::default(),
            calm: Default::default(),
            is_turbulent: false.into(),
            is_strong: false.into(),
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
        self.hosts.lock().expect("no holder panics")
    }

    /// Starts a host with a new node id and empty disks.
    pub fn add_host(&self, site: Site, seeds: Vec<NodeId>) -> Arc<Host> {
        let id = {
            let mut regions = self.regions.lock().expect("no holder panics");
            regions.push(site.region);
            NodeId(regions.len() as u64)
        };
        let host = Arc::new(Host::new(id, site, seeds, Arc::clone(&self.surroundings)));
        host.supervise();
        self.in_service().push(Arc::clone(&host));
        host
    }

    /// Switches a host off for good.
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

    /// Also of a host that is no longer in service.
    pub fn region_of(&self, node: NodeId) -> usize {
        let position = usize::try_from(node.0 - 1).expect("node ids are small");
        self.regions.lock().expect("no holder panics")[position]
    }

    /// The next of a sequence of numbers from 1, which serve as unique values and as logical time.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    /// The random stream of the next component of this name.
    pub fn dice(&self, name: &'static str) -> Dice {
        let mut given = self.dice_given.lock().expect("no holder panics");
        let instance = given.entry(name).and_modify(|count| *count += 1).or_default();
        Dice::of(self.plan.seed, name).fork(*instance)
    }

    /// Whether the operator has tried to cancel an operation whose id begins with this.
    pub fn was_cancellation_requested(&self, prefix: &str) -> bool {
        self.cancellations.lock().expect("no holder panics").iter().any(|id| id.starts_with(prefix))
    }

    /// The newest global state that a running node has.
    pub fn global(&self) -> Option<Arc<GlobalState>> {
        let nodes = self.hosts().into_iter().filter_map(|host| host.node());
        nodes.map(|node| node.control.global_state()).max_by_key(|state| state.revision())
    }

    /// The level that every node is known to have reached.
    pub fn feature_level(&self) -> FeatureLevel {
        let level = |host: &Arc<Host>| Some(host.node()?.control.global_state().feature_level());
        let lowest = self.hosts().iter().map(level).min().flatten();
        lowest.unwrap_or_default().max(self.plan.feature_level)
    }

    pub fn status(&self, region: usize) -> Option<RegionStatus> {
        Some(self.global()?.regions().get(REGIONS[region])?.status.clone())
    }

    /// The newest state that a running node of a region has.
    pub fn region_state(&self, region: usize) -> Option<Arc<RegionState>> {
        let nodes = self.hosts_of(region).into_iter().filter_map(|host| host.node());
        nodes.map(|node| node.control.region_state()).max_by_key(|state| state.applied())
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
