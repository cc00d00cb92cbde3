//! How a node starts and stops.
//!
//! # Invariants
//!
//! - Nothing is served before the log is recovered and the engine is open.
//! - Nothing is written before the master key has been verified, or without the consent that an old directory needs.
//! - A stopping node first transfers its leaderships.

use crate::auth::identities::Authentication;
use crate::auth::known_keys::KnownKeys;
use crate::backup_regions::BackupRegions;
use crate::encryption::data_keys::NodeKeys;
use crate::faults::Faults;
use crate::handler;
use crate::indexes::Indexes;
use crate::item_access::ItemAccess;
use crate::node::Node;
use crate::router_heartbeats::RouterHeartbeats;
use crate::startup::leader_tasks::LeaderTasks;
use crate::startup::options::NodeOptions;
use crate::startup::readiness::Readiness;
use crate::startup::start_error::StartError;
use crate::startup::stores::Stores;
use crate::startup::{background_tasks, catch_up, legacy, stores};
use meridian_backup::archive::Archive;
use meridian_backup::plans::state::Plans;
use meridian_backup::restore::restores::Restores;
use meridian_base::{Clock, GroupId, boxed};
use meridian_comparison::state::Comparator;
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_delivery::destination::Delivery;
use meridian_membership::bootstrap::record;
use meridian_membership::control_groups::open::{ControlGroups, OpenError, rebuild_control};
use meridian_membership::legacy::{check_consent, restrict_peers};
use meridian_membership::nodes::membership::Membership;
use meridian_membership::protocols::refuse_older_peers;
use meridian_membership::recovery::evidence::HandshakeCheck;
use meridian_membership::recovery::start_counter::StartCounter;
use meridian_membership::recovery::{lost_log, rollback};
use meridian_membership::regions::state::RegionOperations;
use meridian_membership::upgrade::Upgrade;
use meridian_monitors::diagnosis::requests::RecentRequests;
use meridian_placement::replicas::local::LocalReplicas;
use meridian_placement::splits::procedure::Splits;
use meridian_raft::Timing;
use meridian_raft::heartbeats::Heartbeats;
use meridian_replica::clock::NodeClock;
use meridian_replica::context::NodeContext;
use meridian_replica::control::catalog;
use meridian_replica::control::control_client::ControlClient;
use meridian_replica::control::control_machine::ControlMachine;
use meridian_replica::health::disk_space::DiskSpace;
use meridian_replica::health::replica_health::ReplicaHealth;
use meridian_replica::identity::IdentityFile;
use meridian_replica::identity::incarnations;
use meridian_replica::items::Items;
use meridian_replica::network::PeerNetwork;
use meridian_replica::partitions::hosting::Hosting;
use meridian_replica::partitions::table_keys::TableKeys;
use meridian_replication::context::Replication;
use meridian_replication::regions::Regions;
use meridian_runtime as rt;
use meridian_storage::Engine;
use meridian_transport::{ClusterId, Identity, Listener, PeerConfig, Peers, Timing as PeerTiming};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// How long a stopping node waits for its leadership transfers.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks for detected damage.
const DAMAGE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stopping node waits for running peer requests to finish.
const STOP_GRACE: Duration = Duration::from_secs(2);

fn open_machine<S: meridian_replica::control::control_machine::ControlState>(
    group: GroupId,
    engine: &Arc<dyn Engine>,
) -> Result<(ControlMachine<S>, watch::Receiver<Arc<S>>), StartError> {
    ControlMachine::open(group, Arc::clone(engine))
        .map_err(|e| OpenError { group, why: e.to_string() }.into())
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
            clients,
            mut options,
            archive,
            buckets,
            vaults,
            destinations,
            master_key,
            named_keys,
            require_admin_nonces,
            require_named_keys,
            upgrade_without_rollback,
        } = options;
        let key_names = named_keys.keys().cloned().collect();
        stores::check_access(&options)?;
        // This must precede opening any store: without its keys, all data appears damaged.
        let mut keys = NodeKeys::check(&options.data, options.engine, master_key, named_keys)?;
        let clock = Arc::new(NodeClock::new(Arc::clone(&options.clock)));
        options.clock = Arc::clone(&clock) as Arc<dyn Clock>;
        let identity_file = IdentityFile::open(&options.data, options.node, &options.region)?;
        check_consent(&identity_file, upgrade_without_rollback)?;
        let identity_file = Arc::new(identity_file);
        options.cipher = keys.open(&identity_file)?;
        let starts = Arc::new(StartCounter::open(&options.data).map_err(StartError::File)?);
        let identity = Identity::new(options.node, options.region.clone());
        let check = HandshakeCheck { identity: identity_file.clone(), starts: starts.clone() };
        identity.set_starts(Arc::new(check));
        refuse_older_peers(&identity, &identity_file);
        restrict_peers(&identity, &identity_file);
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
        if let Some(founding) = identity_file.bootstrap_record() {
            identity.set_cluster(ClusterId(founding.cluster));
        }
        let mut log = stores::open_log(&options, &identity_file)?;
        stores::remove_snapshots(&options);
        let findings = rollback::check(&options, &identity_file, &peers, &starts, &log.1).await;
        // The handshakes of the preceding check have reported any later incarnation of this node.
        identity.check_incarnation()?;
        let findings = findings?;
        if let Some(reason) = &findings.rollback {
            log = stores::discard_log(&options, &identity_file, log, reason)?;
        }
        findings.count_start(&options, &identity_file, &peers, &starts).await;
        let listener = match listener {
            Listener::Tcp(tcp) => legacy::convert(&options, tcp, &config).await?.into(),
            simulated @ Listener::Simulated(_) => simulated,
        };
        let Stores { log, engine } = stores::open(&options, &identity_file, log)?;
        let hosting = Arc::new(Hosting::default());
        let known_keys = KnownKeys::new(options.secret.as_ref());
        let global_group = identity_file.global_group().id();
        let (global, global_state) = open_machine::<GlobalState>(global_group, &engine)?;
        known_keys.learn(global_state.borrow().identities());
        let (region, region_state) = open_machine::<RegionState>(GroupId::Region, &engine)?;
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
        let disk_space = Arc::new(DiskSpace::default());
        let replica_health = Arc::new(ReplicaHealth::default());
        if identity_file.removal_revision().is_some() {
            replica_health.note_removed(true);
            tracing::warn!(
                "this node was removed from its cluster, and serves no requests; stop it"
            );
        }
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
        let is_enabled = options.read_leases;
        let global_states = control.watch_global();
        let uses_leases = move || is_enabled && global_states.borrow().is_supported();
        let context = Arc::new(NodeContext {
            has_archive: archive.is_some(),
            liveness_round: Default::default(),
            request_rates: Default::default(),
            performance: Arc::default(),
            heartbeats: Heartbeats::new(
                network.clone(),
                Timing::REGIONAL,
                Arc::clone(&hosting.latency),
                Box::new(uses_leases),
            ),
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
            exhausted_resource: watch::Sender::new(None),
            confirmed_term: watch::Sender::new(None),
            stop: watch::Sender::new(false),
            options,
            clock,
        });
        let replication = Arc::new(Replication { node: Arc::clone(&context), regions });
        let archive = Arc::new(Archive::new(Arc::clone(&context), archive, buckets, vaults));
        let delivery = Arc::new(Delivery { node: Arc::clone(&context), destinations });
        let table_keys = Arc::new(TableKeys::new(key_names, keys.numbers(), require_named_keys));
        let tasks = LeaderTasks {
            replication: replication.clone(),
            archive: archive.clone(),
            indexes: Arc::new(Indexes::new(context.clone(), archive.rate_limit.clone())),
            delivery: delivery.clone(),
        };
        let start_tasks = Box::new(move |hosted: &_| tasks.start(hosted));
        let loader = meridian_backup::restore::loader::for_archive(&archive);
        let replicas = Arc::new(LocalReplicas::new(
            replication.clone(),
            table_keys.clone(),
            start_tasks,
            loader,
        ));
        let groups = Arc::new(ControlGroups::new(replication.clone(), global, region));
        let membership = Arc::new(Membership::new(groups.clone(), starts));
        replication
            .node
            .performance
            .record_named_keys(replication.node.id(), table_keys.names().to_vec());
        let readiness =
            Arc::new(Readiness::new(context.clone(), membership.clone(), table_keys.clone()));
        let restores = Arc::new(Restores { archive: archive.clone(), table_keys });
        let regions = Box::new(BackupRegions(replication.clone()));
        let node = Arc::new(Node {
            identities: Arc::new(Authentication {
                context: context.clone(),
                replication: replication.clone(),
                membership: membership.clone(),
                keys: known_keys,
                require_admin_nonces,
                file_keys,
            }),
            clients,
            item_access: ItemAccess::new(&context),
            recent_requests: RecentRequests::default(),
            splits: Arc::new(Splits::new(context.clone())),
            comparator: Arc::new(Comparator::open(replicas.clone())),
            upgrade: Arc::new(Upgrade::new(groups)),
            regions: Arc::new(RegionOperations::new(membership.clone())),
            plans: Arc::new(Plans {
                archive: archive.clone(),
                restores: restores.clone(),
                regions,
            }),
            faults: Faults::new(replication.clone()),
            heartbeats: RouterHeartbeats::new(),
            server: Mutex::default(),
            context,
            readiness,
            replicas,
            membership,
            replication,
            archive,
            restores,
            delivery,
        });
        node.start_services(listener, config).await?;
        Ok(node)
    }

    async fn start_services(
        self: &Arc<Self>,
        listener: Listener,
        config: PeerConfig,
    ) -> Result<(), StartError> {
        let handler = Arc::new(handler::PeerHandler { node: Arc::clone(self) });
        let server =
            meridian_transport::serve(listener, handler, config).map_err(StartError::Listen)?;
        *self.server.lock().expect("the lock is not poisoned") = Some(server);
        let loss = self.context.identity_file.log_loss_id();
        if self.context.options.alone && self.context.identity_file.cluster().is_none() {
            let nodes =
                std::iter::once((self.context.id().0, self.context.bootstrap_node())).collect();
            let founded = record::plan(nodes, rt::random(), self.context.options.clock.now_ms());
            self.membership
                .groups
                .store_bootstrap_and_open(&founded)
                .await
                .map_err(|why| OpenError { group: GroupId::Region, why })?;
        } else if let Some(loss) = loss {
            lost_log::start(&self.membership.rejoin, loss);
        } else {
            self.membership.groups.open_control_groups().await?;
        }
        self.membership.gate.close_if_state_is_old();
        catch_up::start(&self.identities, loss.is_some());
        self.context.spawn_critical("control rebuild", &self.membership.groups, rebuild_control);
        background_tasks::start(self);
        Ok(())
    }

    /// Returns `Ok` if the node is ready for clients, and otherwise the reason why it is not.
    pub fn ready(&self) -> Result<(), String> {
        self.readiness.ready()
    }

    /// Waits until the process must be restarted, and returns the reason: the node was displaced, a replica has
    /// stopped unexpectedly, or the engine is damaged and can be rebuilt from the region's other nodes. A node without
    /// peers continues to serve what it can read from a damaged engine.
    pub async fn await_fatal_error(&self) -> String {
        loop {
            if let Some(reason) = self.membership.guard.exit_reason() {
                return reason;
            }
            if let Some(reason) = self.context.engine.damage()
                && stores::has_region_peers(&self.context.options, &self.context.identity_file)
            {
                return format!(
                    "the engine is damaged, and will be rebuilt at the next start: {reason}"
                );
            }
            let stopped =
                self.context.hosting.map_groups(|group| Some((group.id(), group.stop_reason()?)));
            if let Some((group, reason)) = stopped.into_iter().next()
                && !*self.context.stop.borrow()
                && self.context.hosting.group(group).is_some()
            {
                return format!(
                    "the replica of {} has stopped: {reason}",
                    self.context.describe_group(group)
                );
            }
            rt::tick(DAMAGE_POLL_INTERVAL).await;
        }
    }

    /// Transfers the node's leaderships, so that its groups need not wait for an election timeout. Returns the groups
    /// that have no successor after [`LEADERSHIP_TRANSFER_TIMEOUT`].
    #[boxed]
    pub async fn hand_over(&self) -> Vec<GroupId> {
        let groups = self.context.hosting.groups();
        let transfers: Vec<_> = groups
            .iter()
            .filter(|group| group.leader_term().is_some() && group.status().voters.len() > 1)
            .map(async |group| {
                let has_stepped_down = group.step_down(LEADERSHIP_TRANSFER_TIMEOUT).await;
                // A leader also steps down when its transfer fails, as it must without a majority.
                let voters: Vec<_> = group.status().voters.into_iter().collect();
                let has_successor =
                    group.leader().is_some() || self.context.is_majority_alive(&voters);
                (!(has_stepped_down && has_successor)).then_some(group.id())
            })
            .collect();
        futures_util::future::join_all(transfers).await.into_iter().flatten().collect()
    }

    #[boxed]
    pub async fn stop(&self) {
        self.context.stop.send_replace(true);
        self.hand_over().await;
        for group in &self.context.hosting.groups() {
            group.shutdown().await;
        }
        let server = self.server.lock().expect("the lock is not poisoned").take();
        if let Some(server) = server {
            server.stop(STOP_GRACE).await;
        }
        self.context.peers.identity().mark_stopped();
        let engine = Arc::clone(&self.context.engine);
        let starts = Arc::clone(&self.membership.guard.starts);
        rt::blocking(move || starts.store()).await;
        if let Err(error) = rt::blocking(move || engine.persist()).await {
            tracing::warn!(%error, "cannot persist the engine; the missing writes remain in the Raft log");
        }
    }
}
