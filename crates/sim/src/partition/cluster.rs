//! Three nodes: starts, crashes and restarts of their processes.
//!
//! # Invariants
//!
//! - A node has at most one process, which sees only the data that survived the previous crash.

use crate::environment::clock::SimClock;
use crate::environment::disk::lose_power;
use crate::environment::engine::EngineDisk;
use crate::environment::lifeline::Lifeline;
use crate::partition::bug::Bug;
use crate::partition::network::{Endpoint, Net};
use crate::partition::node::ProcessParts;
use crate::partition::plan::Plan;
use crate::partition::recorder::Recorder;
use crate::random::Random;
use meridian_base::NodeId;
use meridian_runtime as rt;
use meridian_runtime::Process;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{Cipher, DataKey};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The nodes of every simulation.
pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The machine keeps running, so all written data survives.
    Kill,
    /// The machine loses power, and with it some of the unsynced data.
    PowerLoss,
}

struct Node {
    disk: SimDisk,
    engine: EngineDisk,
    is_engine_lost: Arc<AtomicBool>,
    /// True if a disk fault has been injected into the current process.
    has_bad_disk: bool,
    clock: Arc<SimClock>,
    lifeline: Arc<Lifeline>,
    starts: u64,
    /// False from a crash until the next start.
    started: bool,
}

/// The cluster, which all tasks of the simulation share.
pub struct Cluster {
    nodes: Mutex<BTreeMap<NodeId, Node>>,
    random: Mutex<Random>,
    pub net: Arc<Net>,
    pub recorder: Arc<Recorder>,
    seed: u64,
    plan: Plan,
    bug: Option<Bug>,
}

fn process(node: NodeId, lifeline: u64) -> Process {
    Process(node.0 * 1_000_000 + lifeline)
}

/// Generates distinct nonces. They do not come from the seed's streams, so that encryption does not change a run.
fn nonce(bytes: &mut [u8]) {
    static DRAWN: AtomicU64 = AtomicU64::new(0);
    let mut random = Random::new(DRAWN.fetch_add(1, Ordering::Relaxed), 0);
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&random.any().to_le_bytes()[..part.len()]);
    }
}

impl Cluster {
    /// Creates three stopped nodes with empty disks.
    pub fn new(seed: u64, plan: &Plan, bug: Option<Bug>) -> Arc<Cluster> {
        let mut random = Random::new(seed, 3);
        let nodes = NODES.map(|node| {
            let lifeline = Arc::new(Lifeline::new(process(node, 0)));
            let offset = random.around_zero(plan.clock_offset_ms_max);
            let initial = Node {
                disk: SimDisk::new(format!("node-{node}")),
                engine: EngineDisk::new(format!("engine-{node}")),
                is_engine_lost: Arc::default(),
                has_bad_disk: false,
                clock: Arc::new(SimClock::new(offset)),
                lifeline,
                starts: 0,
                started: false,
            };
            (node, initial)
        });
        Arc::new(Cluster {
            nodes: Mutex::new(nodes.into_iter().collect()),
            random: Mutex::new(random),
            net: Net::new(seed, bug),
            recorder: Arc::default(),
            seed,
            plan: *plan,
            bug,
        })
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Node>> {
        self.nodes.lock().expect("the lock is not poisoned")
    }

    fn random(&self) -> MutexGuard<'_, Random> {
        self.random.lock().expect("the lock is not poisoned")
    }

    /// Starts a node, unless it is already running.
    pub fn start(self: &Arc<Self>, id: NodeId) {
        self.handle_exit(id);
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(&id).filter(|node| !node.started) else { return };
        node.starts += 1;
        node.started = true;
        let lifeline = Arc::new(Lifeline::new(process(id, node.starts)));
        node.lifeline = Arc::clone(&lifeline);
        let parts = ProcessParts {
            node: id,
            lifeline: Arc::clone(&lifeline),
            disk: node.disk.clone(),
            engine: node.engine.clone(),
            is_engine_lost: Arc::clone(&node.is_engine_lost),
            cipher: self.cipher(id, node.starts),
            clock: Arc::clone(&node.clock),
            net: Arc::clone(&self.net),
            recorder: Arc::clone(&self.recorder),
            random: Random::new(self.seed, process(id, node.starts).0),
            batches_heartbeats: self.plan.batches_heartbeats,
            has_read_leases: self.plan.without_read_leases != Some(id),
            bug: self.bug,
        };
        let cluster = Arc::clone(self);
        rt::spawn_in(lifeline.process(), async move {
            cluster.handle_open_result(id, parts.open().await)
        });
    }

    /// Most nodes encrypt their disks. Some begin to do so only after a restart.
    fn cipher(&self, id: NodeId, lifeline: u64) -> Option<Cipher> {
        let first = self.seed.wrapping_add(id.0) % 4;
        let key = DataKey { number: 1, secret: [1; 32] };
        (first > 0 && lifeline >= first).then(|| Cipher::new(&key, &[], nonce))
    }

    /// Handles the result of opening a process or a replica.
    pub fn handle_open_result(&self, id: NodeId, opened: Result<Endpoint, String>) {
        match opened {
            Ok(endpoint) => self.net.register(id, endpoint),
            Err(reason) => {
                let lifeline = self.lifeline(id).filter(|lifeline| !lifeline.is_dead());
                match lifeline {
                    // The real process also exits in this case.
                    Some(lifeline) if self.is_failure_allowed(id) => lifeline.die(),
                    Some(_) => {
                        let detail = format!("node {id} does not start: {reason}");
                        self.recorder.violation("restart", detail);
                    }
                    None => {}
                }
            }
        }
    }

    /// Ends a node's process.
    pub fn crash(&self, id: NodeId, how: Crash) {
        let lifeline = self.nodes().get(&id).map(|node| Arc::clone(&node.lifeline));
        let Some(lifeline) = lifeline else { return };
        lifeline.die();
        self.apply_crash(id, how);
    }

    /// Kills a node's process and damages its engine. The next process either quarantines the engine or detects no
    /// damage.
    pub fn damage_engine(&self, id: NodeId) {
        self.crash(id, Crash::PowerLoss);
        let nodes = self.nodes();
        let Some(node) = nodes.get(&id).filter(|node| !node.started) else { return };
        node.engine.damage(&mut self.random());
        self.recorder.lock().counts.damages += 1;
    }

    /// Whether a node's disks were made to fail, or its engine was damaged.
    fn is_failure_allowed(&self, id: NodeId) -> bool {
        let nodes = self.nodes();
        nodes
            .get(&id)
            .is_some_and(|node| node.has_bad_disk || node.engine.is_damaged.load(Ordering::Relaxed))
    }

    /// Records that a disk fault is injected into a node, so that its process may exit.
    pub fn allow_failure(&self, id: NodeId) {
        if let Some(node) = self.nodes().get_mut(&id) {
            node.has_bad_disk = true;
        }
    }

    /// Applies the effects of a crash to a node whose process has exited, or must exit because its replica has stopped.
    pub fn handle_exit(&self, id: NodeId) {
        let stopped = self.net.endpoint(id).filter(|e| !e.hosted.group.status().running);
        if let Some(endpoint) = stopped
            && self.is_failure_allowed(id)
        {
            endpoint.lifeline.die();
        }
        let ended =
            self.nodes().get(&id).is_some_and(|node| node.started && node.lifeline.is_dead());
        if ended {
            let crash_kind = if self.random().chance(500) { Crash::Kill } else { Crash::PowerLoss };
            self.apply_crash(id, crash_kind);
        }
    }

    fn apply_crash(&self, id: NodeId, how: Crash) {
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(&id).filter(|node| node.started) else { return };
        node.started = false;
        node.has_bad_disk = false;
        for disk in [&node.disk, &node.engine.disk] {
            disk.set_fail_syncs(false);
            disk.set_capacity(None);
        }
        let mut random = self.random();
        // The log detects the loss of most synced sectors. Only a lost tail goes undetected, so a disk that skips
        // syncs must lose a tail.
        let by_sector = random.chance(500) && self.bug != Some(Bug::AckBeforeFsync);
        let mut disk_after_crash = |disk: &SimDisk| match how {
            Crash::Kill => disk.kill(),
            Crash::PowerLoss => lose_power(disk, by_sector, &mut random),
        };
        (node.disk, node.engine.disk) =
            (disk_after_crash(&node.disk), disk_after_crash(&node.engine.disk));
        let mut record = self.recorder.lock();
        record.counts.crashes += 1;
        record.counts.power_losses += u64::from(how == Crash::PowerLoss);
    }

    /// The nodes whose replica is reachable.
    pub fn serving(&self) -> Vec<NodeId> {
        NODES.into_iter().filter(|id| self.net.endpoint(*id).is_some()).collect()
    }

    /// The node with the highest term among those that consider themselves the leader.
    pub fn leader(&self) -> Option<NodeId> {
        let leading = NODES.into_iter().filter_map(|id| {
            let term = self.net.endpoint(id)?.hosted.group.leader_term()?;
            Some((term, id))
        });
        leading.max().map(|(_, id)| id)
    }

    /// A node's current process.
    pub fn lifeline(&self, id: NodeId) -> Option<Arc<Lifeline>> {
        self.nodes().get(&id).filter(|node| node.started).map(|node| Arc::clone(&node.lifeline))
    }

    /// The disks of a node's log and of its engine.
    pub fn disks(&self, id: NodeId) -> Vec<SimDisk> {
        let disks = |node: &Node| vec![node.disk.clone(), node.engine.disk.clone()];
        self.nodes().get(&id).map(disks).unwrap_or_default()
    }

    pub fn clock(&self, id: NodeId) -> Option<Arc<SimClock>> {
        self.nodes().get(&id).map(|node| Arc::clone(&node.clock))
    }
}
