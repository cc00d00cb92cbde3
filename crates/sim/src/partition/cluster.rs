//! Three nodes: starts, crashes and restarts of their processes.
//!
//! # Invariants
//!
//! - A node has at most one process; the next one sees only what the crash of the last one left.

use crate::environment::clock::SimClock;
use crate::environment::disk::lose_power;
use crate::environment::engine::EngineDisk;
use crate::environment::lifeline::Lifeline;
use crate::partition::bug::Bug;
use crate::partition::network::{Endpoint, Net};
use crate::partition::node::Parts;
use crate::partition::plan::Plan;
use crate::partition::recorder::Recorder;
use crate::random::Dice;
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
    /// The machine goes on: what was written is there.
    Kill,
    /// The machine loses power: of what was not synced, some is lost.
    PowerLoss,
}

struct Node {
    disk: SimDisk,
    engine: EngineDisk,
    is_engine_lost: Arc<AtomicBool>,
    /// True when its disks were made to fail in this life.
    has_bad_disk: bool,
    clock: Arc<SimClock>,
    life: Arc<Lifeline>,
    lives: u64,
    /// False from a crash until the next start.
    started: bool,
}

/// The cluster; shared by the tasks of the world.
pub struct Cluster {
    nodes: Mutex<BTreeMap<NodeId, Node>>,
    dice: Mutex<Dice>,
    pub net: Arc<Net>,
    pub recorder: Arc<Recorder>,
    seed: u64,
    plan: Plan,
    bug: Option<Bug>,
}

fn process(node: NodeId, life: u64) -> Process {
    Process(node.0 * 1_000_000 + life)
}

/// Nonces that differ. Not from the seed's random numbers, of which a run with encryption would take others.
fn nonce(bytes: &mut [u8]) {
    static DRAWN: AtomicU64 = AtomicU64::new(0);
    let mut dice = Dice::new(DRAWN.fetch_add(1, Ordering::Relaxed), 0);
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&dice.any().to_le_bytes()[..part.len()]);
    }
}

impl Cluster {
    /// Three nodes that are down and have nothing.
    pub fn new(seed: u64, plan: &Plan, bug: Option<Bug>) -> Arc<Cluster> {
        let mut dice = Dice::new(seed, 3);
        let nodes = NODES.map(|node| {
            let life = Arc::new(Lifeline::new(process(node, 0)));
            let offset = dice.around_zero(plan.clock_off_ms_max);
            let made = Node {
                disk: SimDisk::new(format!("node-{node}")),
                engine: EngineDisk::new(format!("engine-{node}")),
                is_engine_lost: Arc::default(),
                has_bad_disk: false,
                clock: Arc::new(SimClock::new(offset)),
                life,
                lives: 0,
                started: false,
            };
            (node, made)
        });
        Arc::new(Cluster {
            nodes: Mutex::new(nodes.into_iter().collect()),
            dice: Mutex::new(dice),
            net: Net::new(seed, bug),
            recorder: Arc::default(),
            seed,
            plan: *plan,
            bug,
        })
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Node>> {
        self.nodes.lock().expect("no holder panics")
    }

    fn dice(&self) -> MutexGuard<'_, Dice> {
        self.dice.lock().expect("no holder panics")
    }

    /// Starts a node that is down; one that runs goes on.
    pub fn start(self: &Arc<Self>, id: NodeId) {
        self.handle_exit(id);
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(&id).filter(|node| !node.started) else { return };
        node.lives += 1;
        node.started = true;
        let life = Arc::new(Lifeline::new(process(id, node.lives)));
        node.life = Arc::clone(&life);
        let parts = Parts {
            node: id,
            life: Arc::clone(&life),
            disk: node.disk.clone(),
            engine: node.engine.clone(),
            is_engine_lost: Arc::clone(&node.is_engine_lost),
            cipher: self.cipher(id, node.lives),
            clock: Arc::clone(&node.clock),
            net: Arc::clone(&self.net),
            recorder: Arc::clone(&self.recorder),
            dice: Dice::new(self.seed, process(id, node.lives).0),
            has_batches: self.plan.has_batches,
            has_read_leases: self.plan.without_read_leases != Some(id),
            bug: self.bug,
        };
        let cluster = Arc::clone(self);
        rt::spawn_in(life.process(), async move { cluster.opened(id, parts.open().await) });
    }

    /// Most nodes encrypt their disks, some of them only from a later life on.
    fn cipher(&self, id: NodeId, life: u64) -> Option<Cipher> {
        let first = self.seed.wrapping_add(id.0) % 4;
        let key = DataKey { number: 1, secret: [1; 32] };
        (first > 0 && life >= first).then(|| Cipher::new(&key, &[], nonce))
    }

    /// Takes in what became of a process, or of a replica, that was opened.
    pub fn opened(&self, id: NodeId, opened: Result<Endpoint, String>) {
        match opened {
            Ok(endpoint) => self.net.plug(id, endpoint),
            Err(why) => {
                let life = self.life(id).filter(|life| !life.is_dead());
                match life {
                    // The real process also exits in this case.
                    Some(life) if self.is_excused(id) => life.die(),
                    Some(_) => {
                        let what = format!("node {id} does not start: {why}");
                        self.recorder.violation("restart", what);
                    }
                    None => {}
                }
            }
        }
    }

    /// Ends a node's process.
    pub fn crash(&self, id: NodeId, how: Crash) {
        let life = self.nodes().get(&id).map(|node| Arc::clone(&node.life));
        let Some(life) = life else { return };
        life.die();
        self.settle(id, how);
    }

    /// Kills a node's process and damages its engine. The next process quarantines the engine or
    /// finds it unharmed.
    pub fn damage_engine(&self, id: NodeId) {
        self.crash(id, Crash::PowerLoss);
        let nodes = self.nodes();
        let Some(node) = nodes.get(&id).filter(|node| !node.started) else { return };
        node.engine.damage(&mut self.dice());
        self.recorder.lock().counts.damages += 1;
    }

    /// Whether a node's disks were made to fail, or its engine was damaged.
    fn is_excused(&self, id: NodeId) -> bool {
        let nodes = self.nodes();
        nodes
            .get(&id)
            .is_some_and(|node| node.has_bad_disk || node.engine.is_damaged.load(Ordering::Relaxed))
    }

    /// Notes that a node's disks are made to fail: its process may end.
    pub fn excuse(&self, id: NodeId) {
        if let Some(node) = self.nodes().get_mut(&id) {
            node.has_bad_disk = true;
        }
    }

    /// Does what a crash does to a node whose process ended by itself, or has to because its replica stopped.
    pub fn handle_exit(&self, id: NodeId) {
        let stopped = self.net.endpoint(id).filter(|e| !e.hosted.group.status().running);
        if let Some(endpoint) = stopped
            && self.is_excused(id)
        {
            endpoint.life.die();
        }
        let ended = self.nodes().get(&id).is_some_and(|node| node.started && node.life.is_dead());
        if ended {
            let how = if self.dice().chance(500) { Crash::Kill } else { Crash::PowerLoss };
            self.settle(id, how);
        }
    }

    fn settle(&self, id: NodeId, how: Crash) {
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(&id).filter(|node| node.started) else { return };
        node.started = false;
        node.has_bad_disk = false;
        for disk in [&node.disk, &node.engine.disk] {
            disk.set_fail_syncs(false);
            disk.set_capacity(None);
        }
        let mut dice = self.dice();
        // The log notices most losses of single sectors that it was told are durable; what a lying
        // disk loses unnoticed is a tail.
        let by_sector = dice.chance(500) && self.bug != Some(Bug::AckBeforeFsync);
        let mut left = |disk: &SimDisk| match how {
            Crash::Kill => disk.kill(),
            Crash::PowerLoss => lose_power(disk, by_sector, &mut dice),
        };
        (node.disk, node.engine.disk) = (left(&node.disk), left(&node.engine.disk));
        let mut record = self.recorder.lock();
        record.counts.crashes += 1;
        record.counts.power_losses += u64::from(how == Crash::PowerLoss);
    }

    /// Nodes whose process serves.
    pub fn serving(&self) -> Vec<NodeId> {
        NODES.into_iter().filter(|id| self.net.endpoint(*id).is_some()).collect()
    }

    /// The node that leads as far as the nodes themselves know; the one with the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let leading = NODES.into_iter().filter_map(|id| {
            let term = self.net.endpoint(id)?.hosted.group.leading()?;
            Some((term, id))
        });
        leading.max().map(|(_, id)| id)
    }

    /// A node's process, for faults.
    pub fn life(&self, id: NodeId) -> Option<Arc<Lifeline>> {
        self.nodes().get(&id).filter(|node| node.started).map(|node| Arc::clone(&node.life))
    }

    /// The disks of a node's log and of its engine, for faults.
    pub fn disks(&self, id: NodeId) -> Vec<SimDisk> {
        let disks = |node: &Node| vec![node.disk.clone(), node.engine.disk.clone()];
        self.nodes().get(&id).map(disks).unwrap_or_default()
    }

    /// A node's clock, for faults.
    pub fn clock(&self, id: NodeId) -> Option<Arc<SimClock>> {
        self.nodes().get(&id).map(|node| Arc::clone(&node.clock))
    }
}
