//! How a node starts and stops.
//!
//! # Invariants
//!
//! - Nothing is served before the log is recovered and the engine is open.
//! - Nothing is written before the master key has been verified.
//! - A stopping node first transfers its leaderships.

use crate::auth::known_keys::KnownKeys;
use crate::delivery::destination::Delivery;
use crate::encryption::data_keys::NodeKeys;
use crate::encryption::table_keys::TableKeys;
use crate::handler;
use crate::membership::feature_level::refuse_older_peers;
use crate::membership::{addresses, bootstrap, incarnations, members};
use crate::monitors::clocks;
use crate::node::{Behind, Node, Unopened};
use crate::recovery::evidence::HandshakeCheck;
use crate::recovery::snapshot_arrivals::Rebuilds;
use crate::recovery::{lost_log, rebuild, rollback};
use crate::startup::freshness::FreshnessCell;
use crate::startup::options::NodeOptions;
use crate::startup::start_counter::StartCounter;
use crate::startup::start_error::StartError;
use crate::startup::stores::Stores;
use crate::startup::{background_tasks, catch_up, conversion, stores};
use crate::throughput::prefetch::TokensAhead;
use meridian_backup::archive::Archive;
use meridian_base::{Clock, GroupId, NodeId, boxed};
use meridian_control::feature_level::Feature;
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_raft::heartbeats::Heartbeats;
use meridian_raft::machine::StateMachine;
use meridian_raft::{Group, GroupOptions, Timing};
use meridian_replica::clock::NodeClock;
use meridian_replica::context::NodeContext;
use meridian_replica::control::catalog;
use meridian_replica::control::control_client::ControlClient;
use meridian_replica::control::control_machine::ControlMachine;
use meridian_replica::health::disk_space::DiskSpace;
use meridian_replica::health::replica_health::ReplicaHealth;
use meridian_replica::identity::{Bootstrap, IdentityFile};
use meridian_replica::items::Items;
use meridian_replica::network::PeerNetwork;
use meridian_replica::partitions::hosting::Hosting;
use meridian_replica::tasks::task_board::Report;
use meridian_replication::context::Replication;
use meridian_replication::regions::Regions;
use meridian_runtime as rt;
use meridian_storage::Engine;
use meridian_transport::{ClusterId, Identity, Listener, PeerConfig, Peers, Timing as PeerTiming};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// How often, and how long after each other, the first leader of a new control group is sought.
const ELECTIONS: u32 = 10;
const ELECTION: Duration = Duration::from_secs(1);
/// How long handing over leaderships may take when a node stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks for detected damage.
const DAMAGE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long requests of other nodes may take to end when a node stops.
const STOP_GRACE: Duration = Duration::from_secs(2);

fn open_control<S: meridian_replica::control::control_machine::ControlState>(
    group: GroupId,
    engine: &Arc<dyn Engine>,
) -> Result<(ControlMachine<S>, watch::Receiver<Arc<S>>), StartError> {
    ControlMachine::open(group, Arc::clone(engine))
        .map_err(|e| StartError::Group { group, why: e.to_string() })
}

/// Makes a new group elect its first leader without waiting for the election timeout. The other
/// initial members may not have opened the group yet.
async fn begin(group: Group) {
    for _ in 0..ELECTIONS {
        if group.leader().is_some() || group.elect().await.is_err() {
            return;
        }
        rt::sleep(ELECTION).await;
    }
}

/// Rebuilds the control groups' replicas that wait for it, and opens them.
async fn rebuild_control(node: Arc<Node>, report: Arc<Report>) {
    let behind = std::mem::take(&mut *node.behind.lock().expect("no holder panics"));
    let (near, far) = members::others(&node);
    let all = [near.as_slice(), &far].concat();
    for Behind { group, upto, machine, timing } in behind {
        let peers = || if group == GroupId::Region { near.clone() } else { all.clone() };
        let opened = match rebuild::from_peers(&node, group, peers, upto, machine).await {
            Ok(machine) => node.open_group(group, machine, timing).await,
            Err(why) => Err(why),
        };
        let _entering = node.entering.lock().await;
        match opened {
            Ok(opened) if node.is_replaced(group) => opened.shutdown().await,
            Ok(opened) => {
                node.hosting.add_group(opened.clone());
                node.shuts_down_if_stopping(&opened).await;
            }
            Err(why) => {
                tracing::error!(%group, %why, "a control group cannot be rebuilt");
                report.fails(why);
            }
        }
    }
}

impl Node {
    /// Opens the data and starts the node; peers are served on `listener` from then on.
    pub async fn start(
        options: NodeOptions,
        listener: TcpListener,
    ) -> Result<Arc<Node>, StartError> {
        Node::start_on(options, Listener::Tcp(listener)).await
    }

    /// As [`Node::start`]. A node with a simulated listener also dials its peers through that network.
    #[boxed]
    pub async fn start_on(
        options: NodeOptions,
        listener: Listener,
    ) -> Result<Arc<Node>, StartError> {
        let NodeOptions {
            file_keys,
            mut options,
            archive,
            buckets,
            vaults,
            destinations,
            master_key,
            named_keys,
        } = options;
        let key_names = named_keys.keys().cloned().collect();
        stores::check_access(&options)?;
        // This must precede opening any store: without its keys, all data appears damaged.
        let mut keys = NodeKeys::check(&options, master_key, named_keys)?;
        let clock = Arc::new(NodeClock::new(Arc::clone(&options.clock)));
        options.clock = Arc::clone(&clock) as Arc<dyn Clock>;
        let identity_file = IdentityFile::open(&options.data, options.node, &options.region)?;
        let identity_file = Arc::new(identity_file);
        options.cipher = keys.open(&identity_file)?;
        let starts = Arc::new(StartCounter::open(&options.data).map_err(StartError::File)?);
        let identity = Identity::new(options.node, options.region.clone());
        let check = HandshakeCheck { identity: identity_file.clone(), starts: starts.clone() };
        identity.set_starts(Arc::new(check));
        refuse_older_peers(&identity, &identity_file);
        incarnations::load(&identity, &identity_file);
        identity.check_incarnation()?;
        let config = PeerConfig {
            identity: identity.clone(),
            secret: options.secret.clone(),
            delays: options.delays.clone(),
            switch: options.switch.clone(),
            timing: PeerTiming::default(),
            encryption: options.encryption.clone(),
            simulated: match &listener {
                Listener::Tcp(_) => None,
                Listener::Simulated(network) => Some(Arc::clone(network)),
            },
        };
        let peers = Peers::new(config.clone());
        if let Some(founding) = identity_file.founding() {
            identity.set_cluster(ClusterId(founding.cluster));
        }
        let mut log = stores::open_log(&options, &identity_file)?;
        stores::remove_snapshots(&options);
        let findings = rollback::check(&options, &identity_file, &peers, &starts, &log.1).await;
        // The peers that were just asked have reported any later incarnation.
        identity.check_incarnation()?;
        let findings = findings?;
        if let Some(why) = &findings.rollback {
            log = stores::forget(&options, &identity_file, log, why)?;
        }
        findings.count_start(&options, &identity_file, &peers, &starts).await;
        let has_peers = stores::has_region_peers(&options, &identity_file);
        let listener = match listener {
            Listener::Tcp(tcp) => conversion::run(&options, has_peers, tcp, &config).await?.into(),
            simulated @ Listener::Simulated(_) => simulated,
        };
        let Stores { log, engine } = stores::open(&options, &identity_file, log)?;
        let hosting = Arc::new(Hosting::default());
        let known_keys = KnownKeys::new(options.secret.as_ref());
        let global_group = identity_file.global_group().id();
        let (global, global_state) = open_control::<GlobalState>(global_group, &engine)?;
        known_keys.learn(global_state.borrow().identities());
        let (region, region_state) = open_control::<RegionState>(GroupId::Region, &engine)?;
        let catalog = catalog::follow(region_state.clone());
        let control = ControlClient::new(
            options.node,
            Arc::clone(&hosting),
            peers.clone(),
            global_state.clone(),
            region_state,
            catalog,
        );
        let regions =
            Arc::new(Regions::new(options.region.clone(), Arc::clone(&hosting), global_state));
        let gate: Arc<Regions> = Arc::clone(&regions);
        let (disk_space, replica_health) =
            (Arc::new(DiskSpace::default()), Arc::new(ReplicaHealth::default()));
        let items = Items::new(
            &options,
            Arc::clone(&hosting),
            peers.clone(),
            control.clone(),
            gate,
            Arc::clone(&disk_space),
            Arc::clone(&replica_health),
        );
        let network = Arc::new(PeerNetwork::new(
            peers.clone(),
            Arc::clone(&hosting.admission),
            options.snapshot_bytes_per_s_max,
        ));
        let (is_enabled, levels) = (options.read_leases, control.watch_global());
        let uses_leases =
            move || is_enabled && levels.borrow().feature_level().allows(Feature::ReadLeases);
        let context = Arc::new(NodeContext {
            has_archive: archive.is_some(),
            liveness_round: Default::default(),
            request_rates: Default::default(),
            performance: Arc::default(),
            heartbeats: Heartbeats::new(network.clone(), Timing::REGIONAL, Box::new(uses_leases)),
            network,
            hosting,
            peers,
            notices: Arc::clone(&items.notices),
            items,
            control,
            engine,
            log,
            disk_space,
            replica_health,
            identity_file,
            tasks: Arc::default(),
            stop: watch::Sender::new(false),
            options,
            clock,
        });
        let node = Arc::new(Node {
            replication: Arc::new(Replication { node: Arc::clone(&context), regions }),
            archive: Arc::new(Archive::new(Arc::clone(&context), archive, buckets, vaults)),
            delivery: Arc::new(Delivery { node: Arc::clone(&context), destinations }),
            identities: known_keys,
            file_keys,
            table_keys: TableKeys::new(key_names, keys.numbers()),
            comparisons: crate::comparison::state::Comparisons::open(&context.options),
            tokens_ahead: TokensAhead::default(),
            recent_requests: Default::default(),
            key_counts: Default::default(),
            clock_hold: clocks::ClockHold::default(),
            has_full_disk_fault: AtomicBool::new(false),
            starts,
            identity,
            callers: Mutex::default(),
            moved: Mutex::default(),
            rebuilds: Rebuilds::default(),
            moving: Mutex::default(),
            splitting: Mutex::default(),
            waits_for: Mutex::default(),
            join_obstacle: Mutex::default(),
            region_freshness: FreshnessCell::default(),
            global_freshness: FreshnessCell::default(),
            duplicate: OnceLock::new(),
            is_init_unfinished: tokio::sync::Mutex::default(),
            this: OnceLock::new(),
            served: AtomicBool::new(false),
            region_leader_seen: Mutex::default(),
            behind: Mutex::default(),
            global_shown: global.shown(),
            entering: tokio::sync::Mutex::default(),
            rivals: Mutex::default(),
            unopened: Mutex::new(Some(Unopened { global, region })),
            server: Mutex::new(None),
            #[cfg(test)]
            planner_suspended: AtomicBool::new(false),
            context,
        });
        node.begin(listener, config).await?;
        Ok(node)
    }

    async fn begin(
        self: &Arc<Self>,
        listener: Listener,
        config: PeerConfig,
    ) -> Result<(), StartError> {
        self.this.get_or_init(|| Arc::downgrade(self));
        let handler = Arc::new(handler::PeerHandler(Arc::clone(self)));
        let server =
            meridian_transport::serve(listener, handler, config).map_err(StartError::Listen)?;
        *self.server.lock().expect("no holder panics") = Some(server);
        let loss = self.identity_file.loss();
        if self.options.alone && self.identity_file.founding().is_none() {
            let nodes = std::iter::once((self.id().0, self.founder())).collect();
            let founded = bootstrap::plan(nodes, rt::random(), self.options.clock.now_ms());
            self.found(&founded)
                .await
                .map_err(|why| StartError::Group { group: GroupId::Region, why })?;
        } else if let Some(loss) = loss {
            lost_log::start(self, loss);
        } else {
            self.open_control_groups().await?;
        }
        catch_up::start(self, loss.is_some());
        self.spawn_critical("control rebuild", self, rebuild_control);
        background_tasks::start(self);
        Ok(())
    }

    /// Belongs to a cluster from now on.
    #[boxed]
    pub async fn found(
        &self,
        founding: &meridian_replica::identity::Bootstrap,
    ) -> Result<(), String> {
        self.identity_file.found(founding)?;
        self.open_control_groups().await.map_err(|e| e.to_string())
    }

    /// Adopts the cluster's bootstrap record once it is known.
    pub(crate) fn know_cluster(&self) -> Option<Bootstrap> {
        let founding = self.identity_file.founding()?;
        self.identity.set_cluster(ClusterId(founding.cluster));
        self.follow_global_group();
        refuse_older_peers(&self.identity, &self.identity_file);
        addresses::follow_member_list(self);
        Some(founding)
    }

    /// Opens the control groups, once the cluster is known. Those that must be rebuilt first wait
    /// for [`rebuild_control`].
    pub(crate) async fn open_control_groups(&self) -> Result<(), StartError> {
        let Some(founding) = self.know_cluster() else { return Ok(()) };
        // A bootstrap record may be delivered again while the node waits to return.
        if self.identity_file.loss().is_some() {
            return Ok(());
        }
        let _entering = self.entering.lock().await;
        let Some(machines) = self.unopened.lock().expect("no holder panics").take() else {
            return Ok(());
        };
        let Unopened { global, region } = machines;
        self.open_global_group(Box::new(global)).await?;
        let voters = founding.region_voters.get(&self.options.region).cloned().unwrap_or_default();
        // Whoever joins, or comes back without a log, waits to be taken in.
        let founds = !founding.joined || founding.founds_region;
        self.open_control(GroupId::Region, Box::new(region), Timing::REGIONAL, (founds, voters))
            .await?;
        self.forget_replaced_groups().await;
        Ok(())
    }

    /// Opens the global group that this node belongs to now.
    pub(crate) async fn open_global_group(
        &self,
        machine: Box<dyn StateMachine>,
    ) -> Result<(), StartError> {
        let (group, own) = (self.identity_file.global_group(), self.id());
        let founding = self.identity_file.founding();
        let (founds, voters) = match founding.filter(|_| group.is_first()) {
            Some(founding) => (!founding.joined, founding.global_voters),
            None => (group.is_founded_by(own), vec![own.0]),
        };
        // One voter alone waits for nobody.
        let is_alone = group.is_first() && voters.len() == 1;
        let timing = if is_alone { Timing::REGIONAL } else { Timing::GLOBAL };
        self.open_control(group.id(), machine, timing, (founds, voters)).await
    }

    /// Opens a control group. A new group gets these initial voters if this node is one that
    /// bootstraps it.
    async fn open_control(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
        (founds, voters): (bool, Vec<u64>),
    ) -> Result<(), StartError> {
        let missing = meridian_raft::rebuild::missing_upto(&self.log, group, machine.as_ref());
        let failed = |why: String| StartError::Group { group, why };
        if let Some(upto) = missing {
            let behind = Behind { group, upto, machine, timing };
            self.behind.lock().expect("no holder panics").push(behind);
            return Ok(());
        }
        let opened = self.open_group(group, machine, timing).await.map_err(failed)?;
        if founds && voters.contains(&self.id().0) && opened.is_pristine() {
            let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
            opened.initialize(&voters).await.map_err(failed)?;
            if voters.first() == Some(&self.id()) {
                rt::spawn(begin(opened.clone()));
            }
        }
        opened.elect_if_alone().await;
        self.hosting.add_group(opened.clone());
        self.shuts_down_if_stopping(&opened).await;
        Ok(())
    }

    /// Call after registering a group: [`Node::stop`] shuts down only those that were registered before it began.
    pub(crate) async fn shuts_down_if_stopping(&self, group: &Group) -> bool {
        let is_stopping = *self.stop.borrow();
        if is_stopping {
            group.shutdown().await;
        }
        is_stopping
    }

    async fn open_group(
        &self,
        group: GroupId,
        machine: Box<dyn StateMachine>,
        timing: Timing,
    ) -> Result<Group, String> {
        let log = self.log.clone();
        let network = self.network.clone();
        let options = GroupOptions { node: self.id(), group, log, network, machine, timing };
        let opened = Group::open(options).await.map_err(|e| e.to_string())?;
        opened.raise_floor(self.identity_file.floor(group.to_u64()));
        Ok(opened)
    }

    /// Returns when the process has to be started again, with the reason: the engine is damaged, and the
    /// region's other nodes can make up for it, or a replica has stopped by itself. A node that is alone
    /// goes on serving what it can read of a damaged engine.
    pub async fn broken(&self) -> String {
        loop {
            if let Some(why) = self.displaced() {
                return why;
            }
            if let Some(why) = self.engine.damage()
                && stores::has_region_peers(&self.options, &self.identity_file)
            {
                return format!(
                    "the engine is damaged, and will be rebuilt at the next start: {why}"
                );
            }
            let groups = self.hosting.groups();
            let stopped = groups.iter().find_map(|group| Some((group.id(), group.stopped()?)));
            if let Some((group, why)) = stopped
                && !*self.stop.borrow()
                && self.hosting.group(group).is_some()
            {
                return format!("the replica of {} has stopped: {why}", self.describe_group(group));
            }
            rt::sleep(DAMAGE_POLL_INTERVAL).await;
        }
    }

    /// Hands leaderships over, so that nobody has to find out that they are gone. Returns the groups that this node
    /// still leads after [`HAND_OVER_TIMEOUT`].
    #[boxed]
    pub async fn hand_over(&self) -> Vec<GroupId> {
        let groups = self.hosting.groups();
        let leaving: Vec<_> = groups
            .iter()
            .filter(|group| group.leading().is_some() && group.status().voters.len() > 1)
            .map(async |group| {
                let has_stepped_down = group.step_down(HAND_OVER_TIMEOUT).await;
                // A leader also steps down when its transfer fails, as it must without a majority.
                let voters: Vec<_> = group.status().voters.into_iter().collect();
                let has_successor = group.leader().is_some() || self.majority_answers(&voters);
                (!(has_stepped_down && has_successor)).then_some(group.id())
            })
            .collect();
        futures_util::future::join_all(leaving).await.into_iter().flatten().collect()
    }

    #[boxed]
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        self.hand_over().await;
        for group in &self.hosting.groups() {
            group.shutdown().await;
        }
        let server = self.server.lock().expect("no holder panics").take();
        if let Some(server) = server {
            server.stop(STOP_GRACE).await;
        }
        let (engine, starts) = (Arc::clone(&self.engine), Arc::clone(&self.starts));
        rt::blocking(move || starts.store()).await;
        if let Err(error) = rt::blocking(move || engine.persist()).await {
            tracing::warn!(%error, "cannot persist the engine; the missing writes remain in the Raft log");
        }
    }
}
