//! A machine that runs one node, and restarts its process as a service manager would.
//!
//! # Invariants
//!
//! - A process that fails to start or exits without an injected reason violates `restart`.

use crate::cluster::hosts::network::address_of;
use crate::cluster::hosts::surroundings::Surroundings;
use crate::cluster::hosts::volume::{DiskFaults, Disks, SimVolume};
use crate::cluster::plan::{CLOCK_OFFSET_MS_MAX, Site};
use crate::cluster::router::addresses_of;
use crate::environment::clock::SimClock;
use crate::environment::lifeline::{Lifeline, process_of};
use crate::random::Dice;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::{Buckets, Place};
use meridian_base::NodeId;
use meridian_control::global::GlobalState;
use meridian_control::region::RegionState;
use meridian_node::{Node, NodeOptions};
use meridian_replica::options::{DataDir, Options, PREDECESSOR_SILENCE, ROLLBACK_CHECK_TIMEOUT};
use meridian_runtime as rt;
use meridian_server::config::STALE_WAIT_DEFAULT;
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
    (node.control.global_state(), node.control.region_state())
}

struct State {
    disks: Disks,
    /// The latest process, until its end has been applied to the disks.
    life: Option<Arc<Lifeline>>,
    node: Option<Arc<Node>>,
    /// The last states of the processes that have ended since the previous sample.
    unsampled: Vec<ControlStates>,
    starts: u64,
    /// The number of faults that keep it from restarting.
    holds: u32,
    /// The next process crashes after this many disk operations.
    fuse: Option<u32>,
    is_paused: bool,
    dice: Dice,
}

pub struct Host {
    pub id: NodeId,
    pub site: Site,
    pub clock: Arc<SimClock>,
    pub disk_faults: Arc<DiskFaults>,
    seeds: Mutex<Vec<NodeId>>,
    surroundings: Arc<Surroundings>,
    state: Mutex<State>,
}

impl Host {
    /// A host with empty disks and no process yet.
    pub fn new(
        id: NodeId,
        site: Site,
        seeds: Vec<NodeId>,
        surroundings: Arc<Surroundings>,
    ) -> Host {
        let mut dice = Dice::new(surroundings.plan.seed, 100 + id.0);
        let started = surroundings.started - surroundings.plan.clock_lead(site.region);
        let clock = Arc::new(SimClock::since(started, dice.around_zero(CLOCK_OFFSET_MS_MAX)));
        let state = Mutex::new(State {
            disks: Disks::empty(),
            life: None,
            node: None,
            unsampled: Vec::new(),
            starts: 0,
            holds: 0,
            fuse: None,
            is_paused: false,
            dice,
        });
        let seeds = Mutex::new(seeds);
        Host { id, site, clock, disk_faults: Arc::default(), seeds, surroundings, state }
    }

    /// The seeds of the processes that start from now on.
    pub fn seeds(&self) -> MutexGuard<'_, Vec<NodeId>> {
        self.seeds.lock().expect("no holder panics")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Its process, while that lives.
    pub fn life(&self) -> Option<Arc<Lifeline>> {
        self.state().life.clone().filter(|life| !life.is_dead())
    }

    /// Its node, from the end of its startup until its process ends.
    pub fn node(&self) -> Option<Arc<Node>> {
        self.life().and(self.state().node.clone())
    }

    /// The latest control states of each process that has run since the previous call.
    pub fn sample_control_states(&self) -> Vec<ControlStates> {
        let mut state = self.state();
        let current = state.node.as_deref().map(control_states);
        state.unsampled.drain(..).chain(current).collect()
    }

    /// What a health probe would find.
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
        let (life, work) = (self.life()?, work(self.node()?));
        let (respond, response) = oneshot::channel();
        rt::spawn_in(life.process(), async move {
            let result = work.await;
            if !life.is_dead() {
                // The caller may have timed out.
                let _ = respond.send(result);
            }
        });
        Some(response)
    }

    pub fn set_paused(&self, is_paused: bool) {
        let Some(life) = self.life() else { return };
        self.state().is_paused = is_paused;
        if is_paused { rt::pause(life.process()) } else { rt::resume(life.process()) }
    }

    /// Allows the current process to fail, because a fault is injected into it.
    pub fn excuse(&self) {
        if let Some(life) = self.life() {
            self.surroundings.journal.excuse(life.process());
        }
    }

    /// Ends the process at once, if there is one.
    pub fn crash(&self, is_power_loss: bool) {
        if is_power_loss {
            self.surroundings.network.power_off(self.id);
        }
        let mut state = self.state();
        if let Some(life) = state.life.take() {
            life.die();
        }
        let last = state.node.as_deref().map(control_states);
        state.unsampled.extend(last);
        (state.node, state.is_paused) = (None, false);
        let State { disks, dice, .. } = &mut *state;
        disks.outlive_process(is_power_loss, dice);
    }

    /// Shuts the node down as SIGTERM does.
    pub fn terminate(&self) {
        let Some(life) = self.life() else { return };
        self.call(|node| async move { shut_down(&node, &life).await });
    }

    /// Keeps the host from restarting its process until a matching [`Host::release`].
    pub fn hold(&self) {
        self.state().holds += 1;
    }

    pub fn release(&self) {
        self.state().holds -= 1;
    }

    /// Makes the next process crash after this many disk operations.
    pub fn crash_next_start(&self, operations: u32) {
        self.state().fuse = Some(operations);
    }

    /// Starts a process unless one runs or the host is held down.
    pub fn supervise(self: &Arc<Self>) {
        if self.life().is_some() || self.state().holds > 0 {
            return;
        }
        let is_power_loss = self.state().dice.chance(300);
        self.crash(is_power_loss);
        let mut state = self.state();
        state.starts += 1;
        let life = Arc::new(Lifeline::new(process_of(self.id.0, state.starts)));
        state.life = Some(Arc::clone(&life));
        let fuse = state.fuse.take().inspect(|operations| life.light_fuse(*operations));
        let is_damaged = state.disks.engine.is_damaged.load(Relaxed);
        if fuse.is_some() || is_damaged {
            self.surroundings.journal.excuse(life.process());
        }
        let options = self.options(SimVolume {
            surroundings: Arc::clone(&self.surroundings),
            site: self.site,
            life: Arc::clone(&life),
            disks: state.disks.clone(),
            faults: Arc::clone(&self.disk_faults),
        });
        let endpoint =
            self.surroundings.network.listen(self.id, self.site.region, Arc::clone(&life));
        let listener = Listener::Simulated(Arc::new(endpoint));
        rt::spawn_in(life.process(), Arc::clone(self).run(options, listener, life));
    }

    async fn run(self: Arc<Self>, options: NodeOptions, listener: Listener, life: Arc<Lifeline>) {
        let journal = &self.surroundings.journal;
        let exits = |why: String| {
            journal.note(format_args!("node {} exits: {why}", self.id));
            if !journal.is_excused(life.process()) {
                journal.violation("restart", format!("node {} exits: {why}", self.id));
            }
        };
        match Node::start_on(options, listener).await {
            Ok(node) => {
                self.state().node = Some(Arc::clone(&node));
                exits(node.broken().await);
                shut_down(&node, &life).await;
            }
            Err(error) => {
                exits(format!("{error:?}"));
                life.die();
            }
        }
    }

    fn options(&self, volume: SimVolume) -> NodeOptions {
        let (plan, faults) = (&self.surroundings.plan, Arc::clone(&self.disk_faults));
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
            engine_memory_bytes: 0,
            engine_cache_bytes: 0,
            vector_cache_bytes: 8 << 10,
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
            ArchiveOptions::new(self.surroundings.store.clone(), MasterKey::new([7; 32]));
        let archive = ArchiveOptions { tail_age: TAIL_AGE, ..defaults };
        let vault = Vault {
            store: self.surroundings.vault.clone(),
            key: Arc::new(MasterKey::new([8; 32]).into()),
            storage_class: None,
        };
        NodeOptions {
            file_keys: Arc::new(|_| None),
            options,
            archive: Some(archive),
            buckets: Buckets::new(
                [(BUCKET.to_owned(), Place::Store(self.surroundings.bucket.clone()))].into(),
                None,
            ),
            destinations: self.surroundings.handlers.destinations(self.site),
            vaults: [(VAULT.to_owned(), vault)].into(),
            master_key: None,
            named_keys: Default::default(),
            require_admin_nonces: None,
            require_named_keys: None,
        }
    }
}

async fn shut_down(node: &Node, life: &Lifeline) {
    // The process ends whether or not a step finishes in time.
    let _ = rt::timeout(STOP_TIMEOUT, node.hand_over()).await;
    let _ = rt::timeout(STOP_TIMEOUT, node.stop()).await;
    life.die();
}
