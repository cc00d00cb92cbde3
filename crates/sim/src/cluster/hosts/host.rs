//! A machine that runs one node, and restarts its process as a service manager would.
//!
//! # Invariants
//!
//! - A process that fails to start or exits without an injected reason violates `restart`.

use crate::cluster::hosts::network::address_of;
use crate::cluster::hosts::shared_environment::SharedEnvironment;
use crate::cluster::hosts::volume::{DiskFaults, Disks, SimVolume};
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, Site};
use crate::cluster::router::addresses_of;
use crate::environment::clock::SimClock;
use crate::environment::lifeline::{Lifeline, process_of};
use crate::random::Random;
use meridian_api::memory::RequestMemory;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::{BucketStorage, Buckets};
use meridian_base::NodeId;
use meridian_config::{REQUEST_MEMORY_BYTES_MIN, STALE_WAIT_DEFAULT};
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_node::{Node, NodeOptions};
use meridian_replica::options::{DataDir, Options, PREDECESSOR_SILENCE, ROLLBACK_CHECK_TIMEOUT};
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use meridian_transport::Listener;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

pub const VAULT: &str = "offsite";
pub const BUCKET: &str = "bucket";
/// Short enough for bundles to be replaced and deleted within a run.
const TAIL_AGE: std::time::Duration = std::time::Duration::from_secs(10);

/// The timeout of each step of a graceful shutdown, as in `meridian::node::run`.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The free space below which a node is short of disk.
const RESERVE_BYTES: u64 = 1 << 20;

type ControlStates = (Arc<GlobalState>, Arc<RegionState>);

fn control_states(node: &Node) -> ControlStates {
    (node.context.control.global_state(), node.context.control.region_state())
}

struct State {
    disks: Disks,
    /// The latest process. It is cleared once the effects of its crash or exit have been applied to the disks.
    lifeline: Option<Arc<Lifeline>>,
    node: Option<Arc<Node>>,
    /// The last states of the processes that have ended since the previous sample.
    unsampled: Vec<ControlStates>,
    starts: u64,
    /// The number of faults that keep the host from restarting its process.
    holds: u32,
    /// The next process crashes after this many disk operations.
    crash_countdown: Option<u32>,
    is_paused: bool,
    random: Random,
}

pub struct Host {
    pub id: NodeId,
    pub site: Site,
    pub clock: Arc<SimClock>,
    pub disk_faults: Arc<DiskFaults>,
    seeds: Mutex<Vec<NodeId>>,
    shared_environment: Arc<SharedEnvironment>,
    state: Mutex<State>,
}

impl Host {
    /// A host with empty disks and no process yet.
    pub fn new(
        id: NodeId,
        site: Site,
        seeds: Vec<NodeId>,
        shared_environment: Arc<SharedEnvironment>,
    ) -> Host {
        let mut random = Random::new(shared_environment.plan.seed, 100 + id.0);
        let started = shared_environment.started - shared_environment.plan.clock_lead(site.region);
        let clock = Arc::new(SimClock::since(started, random.around_zero(CLOCK_OFFSET_MS_MAX)));
        let state = Mutex::new(State {
            disks: Disks::empty(),
            lifeline: None,
            node: None,
            unsampled: Vec::new(),
            starts: 0,
            holds: 0,
            crash_countdown: None,
            is_paused: false,
            random,
        });
        let seeds = Mutex::new(seeds);
        Host { id, site, clock, disk_faults: Arc::default(), seeds, shared_environment, state }
    }

    /// The seeds of the processes that start from now on.
    pub fn seeds(&self) -> MutexGuard<'_, Vec<NodeId>> {
        self.seeds.lock().expect("the lock is not poisoned")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// The host's process, if one is running.
    pub fn lifeline(&self) -> Option<Arc<Lifeline>> {
        self.state().lifeline.clone().filter(|lifeline| !lifeline.is_dead())
    }

    /// The host's node, from the end of its startup until its process ends.
    pub fn node(&self) -> Option<Arc<Node>> {
        self.lifeline().and(self.state().node.clone())
    }

    /// The latest control states of each process that has run since the previous call.
    pub fn sample_control_states(&self) -> Vec<ControlStates> {
        let mut state = self.state();
        let current = state.node.as_deref().map(control_states);
        state.unsampled.drain(..).chain(current).collect()
    }

    /// Whether a health probe would succeed.
    pub fn is_ready(&self) -> bool {
        let is_paused = self.state().is_paused;
        !is_paused && self.node().is_some_and(|node| node.ready().is_ok())
    }

    pub fn disks(&self) -> Disks {
        self.state().disks.clone()
    }

    /// Cuts the power and attaches other disks.
    pub fn swap_disks(&self, disks: Disks) {
        self.crash(true);
        self.state().disks = disks;
    }

    /// Runs work in the node's process. Returns none if no node runs; the receiver fails if the
    /// process ends first.
    pub fn call<T, F>(&self, work: impl FnOnce(Arc<Node>) -> F) -> Option<oneshot::Receiver<T>>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let lifeline = self.lifeline()?;
        let work = work(self.node()?);
        let (respond, response) = oneshot::channel();
        rt::spawn_in(lifeline.process(), async move {
            let result = work.await;
            if !lifeline.is_dead() {
                // The caller may have timed out.
                let _ = respond.send(result);
            }
        });
        Some(response)
    }

    pub fn set_paused(&self, is_paused: bool) {
        let Some(lifeline) = self.lifeline() else { return };
        self.state().is_paused = is_paused;
        if is_paused { rt::pause(lifeline.process()) } else { rt::resume(lifeline.process()) }
    }

    /// Allows the current process to fail, because a fault is injected into it.
    pub fn allow_failure(&self) {
        if let Some(lifeline) = self.lifeline() {
            self.shared_environment.journal.allow_failure(lifeline.process());
        }
    }

    /// Ends the process immediately, if there is one.
    pub fn crash(&self, is_power_loss: bool) {
        if is_power_loss {
            self.shared_environment.network.power_off(self.id);
        }
        let mut state = self.state();
        if let Some(lifeline) = state.lifeline.take() {
            lifeline.die();
        }
        let last = state.node.as_deref().map(control_states);
        state.unsampled.extend(last);
        (state.node, state.is_paused) = (None, false);
        let State { disks, random, .. } = &mut *state;
        disks.apply_crash(is_power_loss, random);
    }

    /// Shuts the node down as SIGTERM does.
    pub fn terminate(&self) {
        let Some(lifeline) = self.lifeline() else { return };
        self.call(|node| async move { shut_down(&node, &lifeline).await });
    }

    /// Keeps the host from restarting its process until a matching [`Host::allow_restart`].
    pub fn prevent_restart(&self) {
        self.state().holds += 1;
    }

    pub fn allow_restart(&self) {
        self.state().holds -= 1;
    }

    /// Makes the next process crash after this many disk operations.
    pub fn crash_next_start(&self, operations: u32) {
        self.state().crash_countdown = Some(operations);
    }

    /// Starts a process unless one runs or the host is held down.
    pub fn supervise(self: &Arc<Self>) {
        if self.lifeline().is_some() || self.state().holds > 0 {
            return;
        }
        let is_power_loss = self.state().random.chance(300);
        self.crash(is_power_loss);
        let mut state = self.state();
        state.starts += 1;
        let lifeline = Arc::new(Lifeline::new(process_of(self.id.0, state.starts)));
        state.lifeline = Some(Arc::clone(&lifeline));
        let crash_countdown =
            state.crash_countdown.take().inspect(|operations| lifeline.crash_after(*operations));
        let is_damaged = state.disks.engine.is_damaged.load(Relaxed);
        if crash_countdown.is_some() || is_damaged {
            self.shared_environment.journal.allow_failure(lifeline.process());
        }
        let options = self.options(SimVolume {
            shared_environment: Arc::clone(&self.shared_environment),
            site: self.site,
            lifeline: Arc::clone(&lifeline),
            disks: state.disks.clone(),
            faults: Arc::clone(&self.disk_faults),
        });
        let endpoint = self.shared_environment.network.listen(
            self.id,
            self.site.region,
            Arc::clone(&lifeline),
        );
        let listener = Listener::Simulated(Arc::new(endpoint));
        rt::spawn_in(lifeline.process(), Arc::clone(self).run(options, listener, lifeline));
    }

    async fn run(
        self: Arc<Self>,
        options: NodeOptions,
        listener: Listener,
        lifeline: Arc<Lifeline>,
    ) {
        let journal = &self.shared_environment.journal;
        let exits = |reason: String| {
            journal.note(format_args!("node {} exits: {reason}", self.id));
            if !journal.is_failure_allowed(lifeline.process()) {
                journal.violation("restart", format!("node {} exits: {reason}", self.id));
            }
        };
        match Node::start_on(options, listener).await {
            Ok(node) => {
                self.state().node = Some(Arc::clone(&node));
                exits(node.await_fatal_error().await);
                shut_down(&node, &lifeline).await;
            }
            Err(error) => {
                exits(format!("{error:?}"));
                lifeline.die();
            }
        }
    }

    fn options(&self, volume: SimVolume) -> NodeOptions {
        let plan = &self.shared_environment.plan;
        let faults = Arc::clone(&self.disk_faults);
        let options = Options {
            node: self.id,
            region: self.site.to_string(),
            zone: plan.zone(self.id),
            addresses: addresses_of(self.id),
            seeds: self.seeds().iter().map(|seed| address_of(*seed).to_string()).collect(),
            resolver: Arc::new(|_| Ok(Vec::new())),
            auto_join: plan.auto_join,
            read_leases: plan.has_read_leases(self.id),
            predecessor_silence: PREDECESSOR_SILENCE,
            data: DataDir::Simulated(Arc::new(volume)),
            engine: EngineKind::Lsm,
            cipher: None,
            // The simulated engine ignores it, but it also bounds the preparation of a split.
            engine_memory_bytes: 1 << 20,
            engine_cache_bytes: 0,
            vector_cache_bytes: 8 << 10,
            request_memory: RequestMemory::new(REQUEST_MEMORY_BYTES_MIN),
            partitions: plan.partitions,
            secret: None,
            encryption: None,
            delays: Default::default(),
            auto_fail_ms: plan.auto_fail_ms,
            stale_wait: Some(STALE_WAIT_DEFAULT),
            repair_delay_ms: plan.repair_delay_ms,
            operation_deadline: std::time::Duration::from_secs(24 * 3600),
            snapshot_bytes_per_s_max: 1 << 20,
            rollback_check_timeout: ROLLBACK_CHECK_TIMEOUT,
            index_read_wait: Duration::ZERO,
            splits: plan.splits,
            disk_free_bytes_min: RESERVE_BYTES,
            busy_disk_bytes_per_s: u64::MAX,
            comparison: Default::default(),
            free_bytes: Arc::new(move |_| {
                let is_short = faults.short.load(Relaxed) + faults.full.load(Relaxed) > 0;
                Ok(if is_short { 0 } else { 1000 * RESERVE_BYTES })
            }),
            switch: Default::default(),
            clock: self.clock.clone(),
            rehearses: false,
            alone: false,
        };
        let defaults =
            ArchiveOptions::new(self.shared_environment.store.clone(), MasterKey::new([7; 32]));
        let archive = ArchiveOptions { tail_age: TAIL_AGE, ..defaults };
        let vault = Vault {
            store: self.shared_environment.vault.clone(),
            key: Arc::new(MasterKey::new([8; 32]).into()),
            storage_class: None,
        };
        NodeOptions {
            file_keys: Arc::new(|_| None),
            clients: meridian_node::ClientService::default(),
            options,
            archive: Some(archive),
            buckets: Buckets::new(
                [(BUCKET.to_owned(), BucketStorage::Store(self.shared_environment.bucket.clone()))]
                    .into(),
                None,
            ),
            destinations: self.shared_environment.handlers.destinations(self.site),
            vaults: [(VAULT.to_owned(), vault)].into(),
            master_key: None,
            named_keys: Default::default(),
            require_admin_nonces: true,
            require_named_keys: true,
            upgrade_without_rollback: false,
        }
    }
}

async fn shut_down(node: &Node, lifeline: &Lifeline) {
    // The process ends whether or not a step finishes in time.
    let _ = rt::timeout(STOP_TIMEOUT, node.hand_over()).await;
    let _ = rt::timeout(STOP_TIMEOUT, node.stop()).await;
    lifeline.die();
}
