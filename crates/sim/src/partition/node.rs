//! One node: what survives its processes, and how a process is put together from the real parts.
//!
//! # Invariants
//!
//! - A process is opened exactly as `meridian-node` opens a partition replica, but for the disk,
//!   the network, the clock and the recorder.

use crate::environment::clock::SimClock;
use crate::environment::disk::{LyingDisk, sync_duration};
use crate::environment::engine::{EngineDisk, EngineSettings, SimEngine};
use crate::environment::lifeline::Lifeline;
use crate::partition::bug::Bug;
use crate::partition::cluster::NODES;
use crate::partition::machine::RecordedMachine;
use crate::partition::network::{Endpoint, Net, NodeNetwork};
use crate::partition::recorder::Recorder;
use crate::partition::workload::requests;
use crate::random::Dice;
use meridian_base::{Clock, GroupId, NodeId, PartitionId, RegionId, TableId};
use meridian_control::feature_level::FeatureLevel;
use meridian_model::{KeyKind, KeyRange, KeySchema};
use meridian_partition::{Evaluator, PartitionReplica, PartitionSpec};
use meridian_raft::heartbeats::Heartbeats;
use meridian_raft::log::{LogOptions, NodeLog};
use meridian_raft::machine::StateMachine;
use meridian_raft::rebuild::RebuildError;
use meridian_raft::{Group, GroupOptions, Timing, rebuild};
use meridian_replica::partitions::barrier::Barrier;
use meridian_replica::partitions::hosting::{HostedPartition, SettingsSender};
use meridian_replica::partitions::partition_machine::SharedReplica;
use meridian_replica::partitions::pipeline;
use meridian_replica::partitions::pipeline::PipelineOptions;
use meridian_runtime as rt;
use meridian_storage::engine::lsm_tree::Sizes;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{
    Cipher, Disk, Engine, LogOptions as SegmentOptions, SegmentedLog, StorageError,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const PARTITION: PartitionId = PartitionId(GroupId::FIRST_PARTITION);

/// Small enough that a run flushes and compacts many files.
const SIZES: Sizes = Sizes {
    memory_table: 6 * 1024,
    table: 16 * 1024,
    block: 256,
    cache: 64 * 1024,
    open_files: 256,
};
/// Small segments, so that a run fills and removes many.
const SEGMENT_BYTES: u32 = 16 * 1024;
/// The segment of a disk that lies: a lie about a whole segment is found as damage, which is not what
/// is to be shown.
const ONE_SEGMENT_BYTES: u32 = 64 * 1024 * 1024;

/// The partition of all simulations.
pub fn spec() -> PartitionSpec {
    PartitionSpec {
        table: TableId(1),
        partition: PARTITION,
        region: RegionId::new(1),
        range: KeyRange::full(),
        schema: KeySchema::simple("p", KeyKind::S),
        local: vec![requests::index()],
    }
}

/// What a process is made from.
pub struct Parts {
    pub node: NodeId,
    pub life: Arc<Lifeline>,
    pub disk: SimDisk,
    pub engine: EngineDisk,
    /// True from the quarantine of the engine until the replica is rebuilt.
    pub is_engine_lost: Arc<AtomicBool>,
    /// Encrypts both disks from now on.
    pub cipher: Option<Cipher>,
    pub clock: Arc<SimClock>,
    pub net: Arc<Net>,
    /// Where it is recorded.
    pub recorder: Arc<Recorder>,
    /// For the recorder's own choices.
    pub dice: Dice,
    pub has_batches: bool,
    pub has_read_leases: bool,
    pub bug: Option<Bug>,
}

/// Backoff between requests for a peer's snapshot.
const REBUILD_BACKOFF: Duration = Duration::from_millis(50);
/// How long a peer may take to give it.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(1);

fn broken(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Parts {
    /// Opens log, engine, group and pipeline.
    ///
    /// # Errors
    ///
    /// Why the process does not serve.
    pub async fn open(self) -> Result<Endpoint, String> {
        let log = self.log()?;
        let was_damaged = self.engine.is_damaged.load(Ordering::Relaxed);
        let is_lost = Arc::clone(&self.is_engine_lost);
        let engine: Arc<dyn Engine> = Arc::new(self.engine().map_err(broken)?);
        if !log.knows(GroupId::Partition(PARTITION).to_u64()) {
            PartitionReplica::for_install(Arc::clone(&engine), spec()).destroy().map_err(broken)?;
        }
        let group = GroupId::Partition(PARTITION);
        let recovered = (log.clone(), Arc::clone(&self.recorder));
        let network = Arc::new(NodeNetwork { net: Arc::clone(&self.net), node: self.node });
        let has_read_leases = self.has_read_leases;
        let site = Arc::new(Site {
            heartbeats: Heartbeats::new(
                network,
                Timing::REGIONAL,
                Arc::default(),
                Box::new(move || has_read_leases),
            ),
            has_batches: self.has_batches,
            node: self.node,
            life: self.life,
            log,
            engine,
            clock: self.clock,
            net: self.net,
            recorder: self.recorder,
            dice: self.dice,
            bug: self.bug,
        });
        let (log, recorder) = recovered;
        let may_lack = was_damaged || is_lost.load(Ordering::Relaxed);
        let (_, machine) = site.machine()?;
        if !may_lack && rebuild::missing_upto(&log, group, machine.as_ref()).is_some() {
            // The log lets go only of what the engine holds durably.
            let detail = format!("the engine of node {} has lost what was durable", site.node);
            recorder.violation("engine", detail);
        }
        drop(machine);
        let endpoint = site.serve().await?;
        is_lost.store(false, Ordering::Relaxed);
        Ok(endpoint)
    }

    /// Opens the engine. Injected damage leads to quarantine, as in production.
    fn engine(&self) -> Result<SimEngine, StorageError> {
        let open = || {
            let settings = EngineSettings {
                sizes: SIZES,
                work_permille: 500,
                cipher: self.cipher.clone(),
                planted: self.bug.and_then(Bug::of_tree),
                skips_manifest_sync: self.bug == Some(Bug::ListNotSynced),
            };
            let (life, recorder) = (Arc::clone(&self.life), Arc::clone(&self.recorder));
            SimEngine::open(self.engine.clone(), settings, life, self.dice.clone(), recorder)
        };
        match open() {
            Err(StorageError::Corrupt { .. }) if self.engine.is_damaged.load(Ordering::Relaxed) => {
                self.engine.discard()?;
                self.is_engine_lost.store(true, Ordering::Relaxed);
                open()
            }
            opened => opened,
        }
    }

    fn log(&self) -> Result<NodeLog, String> {
        let lies = self.bug == Some(Bug::AckBeforeFsync);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let disk = if lies { Arc::new(LyingDisk(disk)) } else { disk };
        let segments = SegmentOptions {
            segment_bytes: if lies { ONE_SEGMENT_BYTES } else { SEGMENT_BYTES },
            preallocate_bytes: 2 * 1024,
            create: true,
            // It would begin another segment.
            cipher: self.cipher.clone().filter(|_| !lies),
        };
        let (log, recovered) = SegmentedLog::open(disk, segments).map_err(broken)?;
        let life = Arc::clone(&self.life);
        let options = LogOptions {
            fatal: Arc::new(move |_| life.die()),
            simulated_sync: Some(Arc::new(sync_duration)),
        };
        Ok(NodeLog::start(log, recovered, options))
    }
}

/// A process with its log and engine, in which the replica can be closed and opened again.
pub struct Site {
    pub heartbeats: Arc<Heartbeats>,
    has_batches: bool,
    node: NodeId,
    life: Arc<Lifeline>,
    log: NodeLog,
    engine: Arc<dyn Engine>,
    clock: Arc<SimClock>,
    net: Arc<Net>,
    recorder: Arc<Recorder>,
    dice: Dice,
    bug: Option<Bug>,
}

impl Site {
    fn machine(&self) -> Result<(SharedReplica, Box<dyn StateMachine>), String> {
        let replica = PartitionReplica::open_or_empty(Arc::clone(&self.engine), spec());
        let replica = SharedReplica::new(replica.map_err(broken)?);
        let (recorder, dice) = (Arc::clone(&self.recorder), self.dice.clone());
        let machine = RecordedMachine::new(replica.clone(), self.node, recorder, dice, self.bug);
        Ok((replica, Box::new(machine)))
    }

    /// Opens group and pipeline.
    async fn serve(self: Arc<Self>) -> Result<Endpoint, String> {
        let (replica, machine) = self.machine()?;
        let (net, recorder) = (Arc::clone(&self.net), Arc::clone(&self.recorder));
        let peers = Peers { net, node: self.node, recorder };
        let machine = peers.rebuilt(&self.log, machine).await?;
        let group = Group::open(GroupOptions {
            node: self.node,
            group: GroupId::Partition(PARTITION),
            log: self.log.clone(),
            network: Arc::new(NodeNetwork { net: Arc::clone(&self.net), node: self.node }),
            machine,
            timing: Timing::REGIONAL,
        })
        .await
        .map_err(broken)?;
        if self.has_batches {
            self.heartbeats.add(&group);
        }
        let barrier = Barrier::start(group.clone());
        let clock: Arc<dyn Clock> = Arc::clone(&self.clock) as Arc<dyn Clock>;
        let queue = pipeline::start(PipelineOptions {
            group: group.clone(),
            evaluator: Evaluator::new(Arc::clone(&self.engine), spec()),
            engine: Arc::clone(&self.engine),
            clock,
            region: spec().region,
            barrier: barrier.clone(),
            rpo_gate: Arc::default(),
            parked_hold: Arc::default(),
            feature_level: Box::new(|| FeatureLevel::LATEST),
            answers_at_once: self.bug == Some(Bug::AnswersAtOnce),
        });
        let hosted = HostedPartition {
            sleep_state: Default::default(),
            catalog_confirmation: Default::default(),
            may_lack_initial_load: Default::default(),
            strong: None,
            spec: spec(),
            group,
            engine: Arc::clone(&self.engine),
            replica,
            barrier,
            queue,
            settings: SettingsSender::default(),
            tasks: Arc::default(),
            news: tokio::sync::watch::Sender::new(0),
            indexed: tokio::sync::watch::Sender::default(),
            transactions: tokio::sync::watch::Sender::new(0),
            uses: AtomicU64::new(0),
            load: Default::default(),
            range_reads: Default::default(),
            admission: Arc::default(),
            rpo_gate: Arc::default(),
            parked_hold: Arc::default(),
        };
        Ok(Endpoint { life: Arc::clone(&self.life), hosted: Arc::new(hosted), site: self })
    }

    /// Puts a replica to sleep if its pipeline has nothing to do, and opens it again, as a message would; none
    /// where it stays awake.
    pub async fn sleep_and_wake(
        endpoint: Endpoint,
        lets_log_go: bool,
    ) -> Option<Result<Endpoint, String>> {
        let Endpoint { hosted, site, .. } = endpoint;
        if let Some(applied) = hosted.group.applied().filter(|_| lets_log_go) {
            hosted.group.settle(applied).await.ok()?;
        }
        if !hosted.stop_if_idle().await {
            return None;
        }
        if let Err(why) = hosted.group.close_for_sleep().await {
            return Some(Err(why));
        }
        site.recorder.lock().counts.sleeps += 1;
        Some(site.serve().await)
    }
}

/// The other nodes, as a replica that must be rebuilt sees them.
struct Peers {
    net: Arc<Net>,
    node: NodeId,
    recorder: Arc<Recorder>,
}

impl Peers {
    /// The state machine as it is, or rebuilt from a peer where the log does not reach back; waits
    /// for one that can do it. The network's faults do not touch the transfer: it only has to come.
    async fn rebuilt(
        &self,
        log: &NodeLog,
        mut machine: Box<dyn StateMachine>,
    ) -> Result<Box<dyn StateMachine>, String> {
        let group = GroupId::Partition(PARTITION);
        let missing = rebuild::missing_upto(log, group, machine.as_ref());
        let Some(upto) = missing else { return Ok(machine) };
        loop {
            let others = NODES.into_iter().filter(|node| *node != self.node);
            for endpoint in others.filter_map(|node| self.net.endpoint(node)) {
                // One that crashes meanwhile never answers.
                let snapshot = rt::timeout(REBUILD_TIMEOUT, endpoint.hosted.group.snapshot()).await;
                let Ok(Ok((head, chunks))) = snapshot else { continue };
                let (back, done) = rebuild::install(machine, upto, &head, chunks).await;
                machine = back;
                match done {
                    Ok(_) => {
                        self.recorder.lock().counts.rebuilds += 1;
                        return Ok(machine);
                    }
                    Err(RebuildError::TooOld { .. }) => {}
                    Err(why @ (RebuildError::Head | RebuildError::Install(_))) => {
                        return Err(broken(why));
                    }
                }
            }
            rt::sleep(REBUILD_BACKOFF).await;
        }
    }
}
