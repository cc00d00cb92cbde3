//! A region of three nodes with their data on disk, each of which can be stopped and started.

use crate::cluster_tests::harness::testing::{
    answered, await_formed, eventually, listen_again, make_table, options,
};
use meridian_api::backend::Backend;
use meridian_archive::MasterKey;
use meridian_backup::archive::{ArchiveOptions, Vault};
use meridian_backup::buckets::Buckets;
use meridian_base::Clock;
use meridian_membership::bootstrap::record;
use meridian_node::Node;
use meridian_node::StartError;
use meridian_replica::identity::BootstrapNode;
use meridian_replica::options::{DataDir, SystemClock};
use meridian_storage::EngineKind;
use object_store::ObjectStore;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const NODES: u64 = 3;
/// Below this a node is short of disk.
pub const FREE_MIN: u64 = 1000;

/// A clock that may be ahead, by ms: with all others, and by itself.
struct Ahead(Arc<AtomicU64>, Arc<AtomicU64>);

impl Clock for Ahead {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + self.0.load(Ordering::Relaxed) + self.1.load(Ordering::Relaxed)
    }
}

/// The region.
pub struct Region {
    folder: tempfile::TempDir,
    engine: EngineKind,
    addresses: BTreeMap<u64, String>,
    /// The seeds of nodes that are started from now on.
    pub seeds: Vec<String>,
    pub nodes: BTreeMap<u64, Arc<Node>>,
    /// How much each node believes to be free on its disk.
    free: BTreeMap<u64, Arc<AtomicU64>>,
    /// How much the clocks of all nodes are ahead, ms.
    pub ahead_ms: Arc<AtomicU64>,
    /// How much more each one is.
    pub own_ahead_ms: BTreeMap<u64, Arc<AtomicU64>>,
    /// Where all nodes archive to.
    pub archive: ArchiveOptions,
    /// The buckets of all nodes.
    pub buckets: Buckets,
    pub handlers: super::handler::Handlers,
    vaults: BTreeMap<String, Vault>,
    /// The master key of nodes that are started from now on.
    pub master_key: Option<MasterKey>,
    /// Their repair delay.
    pub repair_delay_ms: u64,
    /// Their limit on sending snapshots.
    pub snapshot_bytes_per_s_max: u64,
    /// Their named keys.
    pub named_keys: BTreeMap<String, MasterKey>,
    pub require_named_keys: bool,
}

impl Region {
    /// Three nodes and a table of two partitions.
    pub async fn start(engine: EngineKind) -> Region {
        let store = Arc::new(object_store::memory::InMemory::new());
        Region::start_archiving(engine, ArchiveOptions::new(store, MasterKey::new([7; 32]))).await
    }

    /// The same, with a store for the archive, and how long what was put there stays in change logs. Partitions
    /// upload their own segments, as they do while bundles are overdue.
    pub async fn start_with(
        engine: EngineKind,
        store: Arc<dyn ObjectStore>,
        readback_interval: Duration,
    ) -> Region {
        let defaults = ArchiveOptions::new(store, MasterKey::new([7; 32]));
        Region::start_archiving(
            engine,
            ArchiveOptions { readback_interval, tail_age: Duration::ZERO, ..defaults },
        )
        .await
    }

    pub async fn start_archiving(engine: EngineKind, archive: ArchiveOptions) -> Region {
        let region = Region::found(engine, 7, archive).await;
        make_table(region.node(1)).await;
        let serves = |node: &Arc<Node>| node.table("t").is_some_and(|table| table.serves());
        eventually("every node serves the table", async || region.nodes.values().all(serves)).await;
        region
    }

    /// Three nodes of a cluster of that id, without a table.
    pub async fn found(engine: EngineKind, cluster: u64, archive: ArchiveOptions) -> Region {
        Region::found_with_vaults(engine, cluster, archive, BTreeMap::new()).await
    }

    pub async fn found_with_vaults(
        engine: EngineKind,
        cluster: u64,
        archive: ArchiveOptions,
        vaults: BTreeMap<String, Vault>,
    ) -> Region {
        let folder = tempfile::tempdir().unwrap();
        let free = (1..=NODES).map(|id| (id, Arc::new(AtomicU64::new(u64::MAX)))).collect();
        let addresses = BTreeMap::new();
        let nodes = BTreeMap::new();
        let buckets = Buckets::in_memory();
        let mut region = Region {
            folder,
            engine,
            addresses,
            seeds: Vec::new(),
            nodes,
            free,
            ahead_ms: Arc::default(),
            own_ahead_ms: (1..=NODES).map(|id| (id, Arc::default())).collect(),
            archive,
            buckets,
            handlers: Default::default(),
            vaults,
            master_key: None,
            repair_delay_ms: 300_000,
            snapshot_bytes_per_s_max: 0,
            named_keys: BTreeMap::new(),
            require_named_keys: false,
        };
        for id in 1..=NODES {
            region.start_node(id).await;
        }
        let founders: BTreeMap<u64, BootstrapNode> = region
            .nodes
            .values()
            .map(|node| (node.context.id().0, node.context.bootstrap_node()))
            .collect();
        let founded = record::plan(founders, cluster, 1);
        for node in region.nodes.values() {
            node.membership.groups.store_bootstrap_and_open(&founded).await.unwrap();
        }
        await_formed(region.nodes.values()).await;
        region
    }

    /// Lets all clocks show another time, and waits until the nodes go by it.
    pub async fn set_ahead(&self, ms: u64) {
        self.ahead_ms.store(ms, Ordering::Relaxed);
        for node in self.nodes.values() {
            eventually("a node goes by its clock", async || {
                node.context.clock.wall_ahead_ms().abs() < 100
            })
            .await;
        }
    }

    /// Lets time pass, on all clocks.
    pub async fn pass(&self, ms: u64) {
        self.set_ahead(self.ahead_ms.load(Ordering::Relaxed) + ms).await;
    }

    /// Where a node keeps its data.
    pub fn data(&self, id: u64) -> PathBuf {
        self.folder.path().join(id.to_string())
    }

    /// Where a node listens for its peers.
    pub fn peer_address(&self, id: u64) -> String {
        self.addresses[&id].clone()
    }

    /// One of the nodes.
    pub fn node(&self, id: u64) -> &Arc<Node> {
        &self.nodes[&id]
    }

    /// The node that leads the region group.
    pub async fn region_leader(&self) -> u64 {
        let leads = |node: &Arc<Node>| {
            node.context.hosting.group(meridian_base::GroupId::Region)?.leader_term()
        };
        let find = async || {
            self.nodes.iter().find(|(_, node)| leads(node).is_some()).map(|(id, _)| *id).ok_or(())
        };
        answered(find).await
    }

    /// Starts a node, for the first time or again.
    pub async fn start_node(&mut self, id: u64) {
        self.try_start_node(id).await.unwrap();
    }

    /// The same with one that may refuse.
    pub async fn try_start_node(&mut self, id: u64) -> Result<(), StartError> {
        let (listener, peer) = listen_again(&mut self.addresses, id).await;
        let mut options = options(id, peer);
        options.options.region = "region-1".into();
        options.options.data = DataDir::Path(self.data(id));
        options.options.engine = self.engine;
        // On a busy machine, peers can take longer than the default, and a rollback would go undetected.
        options.options.rollback_check_timeout = Duration::from_secs(5);
        options.options.seeds = self.seeds.clone();
        let own = Arc::clone(self.own_ahead_ms.entry(id).or_default());
        options.options.clock = Arc::new(Ahead(Arc::clone(&self.ahead_ms), own));
        options.archive = Some(self.archive.clone());
        options.buckets = self.buckets.clone();
        options.vaults = self.vaults.clone();
        options.destinations = self.handlers.destinations();
        options.options.disk_free_bytes_min = FREE_MIN;
        let free = Arc::clone(self.free.entry(id).or_insert_with(|| Arc::new(u64::MAX.into())));
        options.options.free_bytes = Arc::new(move |_| Ok(free.load(Ordering::Relaxed)));
        options.options.repair_delay_ms = self.repair_delay_ms;
        options.options.snapshot_bytes_per_s_max = self.snapshot_bytes_per_s_max;
        options.master_key = self.master_key.clone();
        options.named_keys = self.named_keys.clone();
        options.require_named_keys = self.require_named_keys;
        let node = Node::start(options, listener).await?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Stops all nodes, which have other addresses when they start again.
    pub async fn stop_and_move(&mut self) {
        self.stop_nodes().await;
        self.addresses.clear();
    }

    /// Stops all nodes together and waits until their files are closed.
    pub async fn stop_nodes(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        futures_util::future::join_all(nodes.values().map(|node| node.stop())).await;
        drop(nodes);
        for id in 1..=NODES {
            closed(&self.data(id)).await;
        }
    }

    /// Waits until every node serves.
    pub async fn is_ready(&self) {
        for node in self.nodes.values() {
            answered(async || node.ready()).await;
        }
    }

    /// Stops a node and waits until its files are closed.
    pub async fn stop_node(&mut self, id: u64) {
        let node = self.nodes.remove(&id).unwrap();
        node.stop().await;
        drop(node);
        closed(&self.data(id)).await;
    }

    /// Lets a node believe that so much is free.
    pub fn set_free(&self, id: u64, bytes: u64) {
        self.free[&id].store(bytes, Ordering::Relaxed);
    }

    /// Lets every log of a node go behind what its engine holds.
    pub async fn release(&self, id: u64) {
        for group in self.node(id).context.hosting.groups() {
            eventually("a log is purged", async || {
                let Some(applied) = group.status().applied else { return false };
                group.purge_log(applied).await.is_ok() && group.log_bounds().0.is_some()
            })
            .await;
        }
    }

    /// The replicas of every partition hold the same, and each has three voters.
    pub async fn is_whole(&self) {
        eventually("the replicas are whole and equal", async || {
            let partitions = self.node(1).context.control.region_state().partitions().clone();
            !partitions.is_empty()
                && partitions.values().all(|record| {
                    let replicas = self.nodes.values().filter_map(|node| {
                        // One that the test has not used sleeps after some seconds.
                        if node.context.hosting.sleeping_partition(record.id).is_some() {
                            node.context.hosting.request_wake(record.id, true);
                        }
                        let hosted = node.context.hosting.partition(record.id)?;
                        let replica = hosted.replica.lock();
                        Some((replica.applied(), replica.state_hash().ok()?))
                    });
                    let replicas: Vec<_> = replicas.collect();
                    record.replicas.voters.len() == 3
                        && replicas.len() == 3
                        && replicas.iter().all(|replica| *replica == replicas[0])
                })
        })
        .await;
    }

    pub async fn stop(self) {
        futures_util::future::join_all(self.nodes.values().map(|node| node.stop())).await;
    }
}

/// Waits until a stopped node's log and engine are let go: the engine closes some time after the log.
pub async fn closed(data: &Path) {
    let locks = ["log/lock", "engine/lock"].map(|lock| data.join(lock));
    let is_held = |lock: &PathBuf| {
        matches!(std::fs::File::open(lock).map(|file| file.try_lock()), Ok(Err(_)))
    };
    eventually("the files are closed", async || !locks.iter().any(is_held)).await;
}
