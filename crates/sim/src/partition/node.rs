//! One node: the state that outlives its processes, and the assembly of a process from production components.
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
use crate::random::Random;
use meridian_base::{Clock, GroupId, NodeId, PartitionId, RegionId, TableId};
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
use meridian_storage::engine::lsm::Sizes;
use meridian_storage::sim_disk::SimDisk;
use meridian_storage::{
    Cipher, Disk, Engine, LogOptions as SegmentOptions, SegmentedLog, StorageError,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const PARTITION: PartitionId = PartitionId(GroupId::FIRST_PARTITION);

/// Small enough that a run flushes and compacts many files.
const SIZES: Sizes =
    Sizes { memtable: 6 * 1024, table: 16 * 1024, block: 256, cache: 64 * 1024, open_files: 256 };
/// Small segments, so that a run fills and removes many.
const SEGMENT_BYTES: u32 = 16 * 1024;
/// The segment size for a disk that skips syncs. The log would detect the loss of a whole segment as damage, but the
/// planted bug must cause a silent loss.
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

/// The components from which a process is assembled.
pub struct ProcessParts {
    pub node: NodeId,
    pub lifeline: Arc<Lifeline>,
    pub disk: SimDisk,
    pub engine: EngineDisk,
    /// True from the quarantine of the engine until the replica is rebuilt.
    pub is_engine_lost: Arc<AtomicBool>,
    /// Encrypts both disks from now on.
    pub cipher: Option<Cipher>,
    pub clock: Arc<SimClock>,
    pub net: Arc<Net>,
    pub recorder: Arc<Recorder>,
    /// The random stream of the engine and of the recording state machine.
    pub random: Random,
    pub batches_heartbeats: bool,
    pub has_read_leases: bool,
    pub bug: Option<Bug>,
}

/// Backoff between requests for a peer's snapshot.
const REBUILD_BACKOFF: Duration = Duration::from_millis(50);
/// How long a peer may take to provide its snapshot.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(1);

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl ProcessParts {
    /// Opens the log, the engine, the Raft group and the pipeline.
    ///
    /// # Errors
    ///
    /// Describes the failure that prevents the process from serving.
    pub async fn open(self) -> Result<Endpoint, String> {
        let log = self.log()?;
        let was_damaged = self.engine.is_damaged.load(Ordering::Relaxed);
        let is_lost = Arc::clone(&self.is_engine_lost);
        let engine: Arc<dyn Engine> = Arc::new(self.engine().map_err(error_text)?);
        if !log.has_group(GroupId::Partition(PARTITION).to_u64()) {
            PartitionReplica::for_install(Arc::clone(&engine), spec())
                .destroy()
                .map_err(error_text)?;
        }
        let group = GroupId::Partition(PARTITION);
        let recovered = (log.clone(), Arc::clone(&self.recorder));
        let network = Arc::new(NodeNetwork { net: Arc::clone(&self.net), node: self.node });
        let has_read_leases = self.has_read_leases;
        let site = Arc::new(ReplicaHost {
            heartbeats: Heartbeats::new(
                network,
                Timing::REGIONAL,
                Arc::default(),
                Box::new(move || has_read_leases),
            ),
            batches_heartbeats: self.batches_heartbeats,
            node: self.node,
            lifeline: self.lifeline,
            log,
            engine,
            clock: self.clock,
            net: self.net,
            recorder: self.recorder,
            random: self.random,
            bug: self.bug,
        });
        let (log, recorder) = recovered;
        let may_lack = was_damaged || is_lost.load(Ordering::Relaxed);
        let (_, machine) = site.machine()?;
        if !may_lack && rebuild::required_snapshot_index(&log, group, machine.as_ref()).is_some() {
            // The log purges only entries that the engine holds durably.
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
            let lifeline = Arc::clone(&self.lifeline);
            let recorder = Arc::clone(&self.recorder);
            SimEngine::open(self.engine.clone(), settings, lifeline, self.random.clone(), recorder)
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
        let skips_syncs = self.bug == Some(Bug::AckBeforeFsync);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let disk = if skips_syncs { Arc::new(LyingDisk(disk)) } else { disk };
        let segments = SegmentOptions {
            segment_bytes: if skips_syncs { ONE_SEGMENT_BYTES } else { SEGMENT_BYTES },
            preallocate_bytes: 2 * 1024,
            create: true,
            // Encryption would begin another segment.
            cipher: self.cipher.clone().filter(|_| !skips_syncs),
        };
        let (log, recovered) = SegmentedLog::open(disk, segments).map_err(error_text)?;
        let lifeline = Arc::clone(&self.lifeline);
        let options = LogOptions {
            fatal: Arc::new(move |_| lifeline.die()),
            simulated_sync: Some(Arc::new(sync_duration)),
        };
        Ok(NodeLog::start(log, recovered, options))
    }
}

/// A process with its log and engine, in which the replica can be closed and opened again.
pub struct ReplicaHost {
    pub heartbeats: Arc<Heartbeats>,
    batches_heartbeats: bool,
    node: NodeId,
    lifeline: Arc<Lifeline>,
    log: NodeLog,
    engine: Arc<dyn Engine>,
    clock: Arc<SimClock>,
    net: Arc<Net>,
    recorder: Arc<Recorder>,
    random: Random,
    bug: Option<Bug>,
}

impl ReplicaHost {
    fn machine(&self) -> Result<(SharedReplica, Box<dyn StateMachine>), String> {
        let replica = PartitionReplica::open_or_empty(Arc::clone(&self.engine), spec());
        let replica = SharedReplica::new(replica.map_err(error_text)?);
        let recorder = Arc::clone(&self.recorder);
        let random = self.random.clone();
        let machine = RecordedMachine::new(replica.clone(), self.node, recorder, random, self.bug);
        Ok((replica, Box::new(machine)))
    }

    /// Opens the Raft group and the pipeline.
    async fn serve(self: Arc<Self>) -> Result<Endpoint, String> {
        let (replica, machine) = self.machine()?;
        let net = Arc::clone(&self.net);
        let recorder = Arc::clone(&self.recorder);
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
        .map_err(error_text)?;
        if self.batches_heartbeats {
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
            pacing: Arc::default(),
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
            indexed: tokio::sync::watch::Sender::default(),
            transactions: tokio::sync::watch::Sender::new(0),
            uses: AtomicU64::new(0),
            load: Default::default(),
            range_reads: Default::default(),
            admission: Arc::default(),
            rpo_gate: Arc::default(),
            parked_hold: Arc::default(),
            pacing: Arc::default(),
        };
        Ok(Endpoint { lifeline: Arc::clone(&self.lifeline), hosted: Arc::new(hosted), site: self })
    }

    /// Puts a replica to sleep if its pipeline is idle, and reopens it as a message would. Returns `None` if the
    /// replica stays awake.
    pub async fn sleep_and_wake(
        endpoint: Endpoint,
        purges_log: bool,
    ) -> Option<Result<Endpoint, String>> {
        let Endpoint { hosted, site, .. } = endpoint;
        if let Some(applied) = hosted.group.applied().filter(|_| purges_log) {
            hosted.group.persist_and_purge(applied).await.ok()?;
        }
        if !hosted.stop_if_idle().await {
            return None;
        }
        if let Err(reason) = hosted.group.close_for_sleep().await {
            return Some(Err(reason.to_string()));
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
    /// Returns the state machine, after rebuilding it from a peer's snapshot if the log lacks entries that it needs.
    /// Waits until a peer has a recent enough snapshot. Network faults do not affect the transfer.
    async fn rebuilt(
        &self,
        log: &NodeLog,
        mut machine: Box<dyn StateMachine>,
    ) -> Result<Box<dyn StateMachine>, String> {
        let group = GroupId::Partition(PARTITION);
        let missing = rebuild::required_snapshot_index(log, group, machine.as_ref());
        let Some(upto) = missing else { return Ok(machine) };
        loop {
            let others = NODES.into_iter().filter(|node| *node != self.node);
            for endpoint in others.filter_map(|node| self.net.endpoint(node)) {
                // A peer that crashes meanwhile never responds.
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
                    Err(reason @ (RebuildError::InvalidHeader | RebuildError::Install(_))) => {
                        return Err(error_text(reason));
                    }
                }
            }
            rt::sleep(REBUILD_BACKOFF).await;
        }
    }
}
