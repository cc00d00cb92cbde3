//! Regions of one node each, in one process, with their data in memory.

use meridian_admin::fault::{Fault, FaultKind, Target};
use meridian_api::backend::{Backend, BackendError, Consistency, ReplicaChange};
use meridian_api::memory::RequestMemory;
use meridian_backup::buckets::Buckets;
use meridian_base::{CLOCK_SKEW_MS_MAX, NodeId, PartitionId};
use meridian_control::NodeAddresses;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::region::{LocalChange, TableRecord};
use meridian_control::table::{BillingMode, OnDemandMaximum, ReplicaStatus, TableDefinition};
use meridian_membership::bootstrap::record;
use meridian_model::{AttributeValue, Item, Key, KeyAttribute, KeyKind, KeySchema};
use meridian_node::Node;
use meridian_node::NodeOptions;
use meridian_partition::{Action, GetOutcome, Returns, Write, WriteOutcome};
use meridian_replica::identity::{Bootstrap, BootstrapNode};
use meridian_replica::options::{DataDir, Options, SystemClock, system_resolver};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_storage::EngineKind;
use meridian_transport::{Delays, Switch};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};

/// How long anything may take on a loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster.
pub struct Cluster {
    pub nodes: Vec<Arc<Node>>,
}

/// The only node of a region of its own, with its data in memory.
pub fn options(id: u64, peer: String) -> NodeOptions {
    enable_log();
    // The nodes of all concurrent tests share the limit of one process.
    meridian_client::open_files::raise_limit();
    let options = Options {
        node: NodeId(id),
        region: format!("region-{id}"),
        zone: "z".into(),
        addresses: NodeAddresses { peer, client: String::new(), admin: String::new() },
        seeds: Vec::new(),
        resolver: system_resolver(),
        auto_join: false,
        read_leases: true,
        predecessor_silence: Duration::ZERO,
        data: DataDir::Memory,
        engine: EngineKind::Memory,
        cipher: None,
        engine_memory_bytes: 4 << 20,
        engine_cache_bytes: 1 << 20,
        vector_cache_bytes: 1 << 20,
        request_memory: RequestMemory::new(1 << 30),
        partitions: 2,
        secret: None,
        encryption: None,
        delays: Delays::default(),
        auto_fail_ms: None,
        stale_wait: Some(Duration::from_secs(10)),
        repair_delay_ms: 300_000,
        operation_deadline: Duration::from_secs(24 * 3600),
        snapshot_bytes_per_s_max: 0,
        rollback_check_timeout: meridian_replica::options::ROLLBACK_CHECK_TIMEOUT,
        index_read_wait: Duration::ZERO,
        splits: Default::default(),
        comparison: Default::default(),
        disk_free_bytes_min: 0,
        // The nodes of all tests share the I/O counters of one process.
        busy_disk_bytes_per_s: u64::MAX,
        free_bytes: Arc::new(meridian_storage::free_bytes),
        switch: Switch::new(),
        clock: Arc::new(SystemClock),
        rehearses: false,
        alone: false,
    };
    NodeOptions {
        file_keys: Arc::new(|_| None),
        clients: meridian_node::ClientService::default(),
        options,
        archive: None,
        buckets: Buckets::default(),
        destinations: Default::default(),
        vaults: BTreeMap::new(),
        master_key: None,
        named_keys: BTreeMap::new(),
        require_admin_nonces: false,
        require_named_keys: false,
        upgrade_without_rollback: false,
    }
}

thread_local! {
    /// The sockets that reserve the ports of a test. Every test has its own thread.
    pub static RESERVATIONS: RefCell<Vec<TcpSocket>> = const { RefCell::new(Vec::new()) };
}

/// Listens on a new port, and returns the address too.
///
/// The port stays reserved until the test ends. Otherwise another test could be given the port of a stopped node. That
/// node could not restart, and its peers would dial a node of the other test.
pub async fn listen() -> (TcpListener, String) {
    let reservation = TcpSocket::new_v4().unwrap();
    reservation.set_reuseaddr(true).unwrap();
    reservation.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = reservation.local_addr().unwrap();
    // Linux never assigns a bound port, but lets a listener share it with a socket that does not listen.
    if cfg!(target_os = "linux") {
        RESERVATIONS.with_borrow_mut(|all| all.push(reservation));
    } else {
        drop(reservation);
    }
    (TcpListener::bind(address).await.unwrap(), address.to_string())
}

/// Listens for the peers of a node, where it did before if it was started before; gives the address too.
pub async fn listen_again(addresses: &mut BTreeMap<u64, String>, id: u64) -> (TcpListener, String) {
    let Some(address) = addresses.get(&id) else {
        let (listener, address) = listen().await;
        addresses.insert(id, address.clone());
        return (listener, address);
    };
    // The previous listener may not be closed yet.
    let listener = answered(async || TcpListener::bind(address.as_str()).await).await;
    (listener, address.clone())
}

impl Cluster {
    /// Regions `region-1` to `region-N`.
    pub async fn start(regions: u64) -> Cluster {
        Cluster::start_with(regions, |_| ()).await
    }

    /// The same, with other options.
    pub async fn start_with(regions: u64, change: impl Fn(&mut NodeOptions)) -> Cluster {
        Cluster::start_at(FeatureLevel::LATEST, regions, change).await
    }

    /// An upgraded cluster that has not been finalized.
    pub async fn start_unfinalized(regions: u64) -> Cluster {
        Cluster::start_at(FeatureLevel::FLOOR, regions, |_| ()).await
    }

    async fn start_at(
        feature_level: FeatureLevel,
        regions: u64,
        change: impl Fn(&mut NodeOptions),
    ) -> Cluster {
        let mut nodes = Vec::new();
        for id in 1..=regions {
            let (listener, peer) = listen().await;
            let mut options = options(id, peer);
            change(&mut options);
            nodes.push(Node::start(options, listener).await.unwrap());
        }
        let founders: BTreeMap<u64, BootstrapNode> =
            nodes.iter().map(|node| (node.context.id().0, node.context.bootstrap_node())).collect();
        let founded = Bootstrap { feature_level, ..record::plan(founders, new_cluster_id(), 1) };
        for node in &nodes {
            node.membership.groups.store_bootstrap_and_open(&founded).await.unwrap();
        }
        await_formed(&nodes).await;
        Cluster { nodes }
    }

    /// The node of a region.
    pub fn node(&self, region: usize) -> &Arc<Node> {
        &self.nodes[region - 1]
    }

    /// Makes a table in region 1.
    pub async fn make_table(&self) {
        make_table(self.node(1)).await;
    }

    /// Adds a replica of it, and waits until all of its regions show it Active.
    pub async fn add_replica(&self, region: usize) {
        let node = self.node(1);
        let name = format!("region-{region}");
        let create = vec![ReplicaChange::Create(name.clone())];
        let is_added = || {
            let table = node.table("t").unwrap();
            table.global.as_ref().is_some_and(|global| global.replicas.contains_key(&name))
        };
        change(async || node.update_replicas("t", create.clone()).await, is_added).await;
        eventually("the replica is shown", async || is_added()).await;
        self.await_replicas().await;
    }

    async fn await_replicas(&self) {
        let is_active = |table: Arc<TableRecord>| {
            let global = table.global.clone()?;
            Some(global.replicas.values().all(|status| *status == ReplicaStatus::Active))
        };
        let count = || {
            let table = self.node(1).table("t")?;
            Some(table.global.as_ref()?.replicas.len())
        };
        eventually("every replica is active", async || {
            let holders: Vec<_> = self.nodes.iter().filter_map(|node| node.table("t")).collect();
            count() == Some(holders.len())
                && holders.into_iter().all(|table| is_active(table) == Some(true))
        })
        .await;
    }

    /// A table with replicas everywhere.
    pub async fn global_table(regions: u64) -> Cluster {
        let cluster = Cluster::start(regions).await;
        cluster.make_table().await;
        for region in 2..=regions {
            cluster.add_replica(usize::try_from(region).unwrap()).await;
        }
        cluster
    }

    /// Puts an item in a region.
    pub async fn put(&self, region: usize, key: &str, value: &str) {
        put(self.node(region), key, value).await;
    }

    /// What a region shows under a key.
    pub async fn get(&self, region: usize, key: &str) -> Option<String> {
        get(self.node(region), key).await
    }

    /// Waits until a region shows a value under a key.
    pub async fn shows(&self, region: usize, key: &str, value: &str) {
        answered(async || match self.get(region, key).await {
            Some(shown) if shown == value => Ok(()),
            shown => Err(format!("region {region} shows {key}={shown:?} instead of {value}")),
        })
        .await;
    }

    pub async fn stop(self) {
        futures_util::future::join_all(self.nodes.iter().map(|node| node.stop())).await;
    }
}

/// Waits until the nodes of a new cluster are ready, and each knows and reaches all others. Readiness alone requires
/// only a node's own registration and a majority of its region.
pub async fn await_formed(nodes: impl IntoIterator<Item = &Arc<Node>>) {
    let nodes = Vec::from_iter(nodes);
    for node in &nodes {
        answered(async || node.ready()).await;
        eventually("a node knows and reaches all others", async || {
            let global = node.context.control.global_state();
            let mut ids = nodes.iter().map(|other| other.context.id());
            ids.all(|id| global.nodes().contains_key(&id) && node.context.is_alive(id))
        })
        .await;
    }
}

/// A fault that is aimed at a region.
pub fn region_fault(kind: FaultKind, region: u64) -> Fault {
    Fault { id: "f1".into(), kind, target: Target::Region { region: format!("region-{region}") } }
}

/// Pauses the replication of all tables to and from a region.
pub fn pause_replication(region: u64) -> Fault {
    region_fault(FaultKind::PauseReplication { tables: Vec::new() }, region)
}

/// Makes the table of these tests.
pub async fn make_table(node: &Node) {
    eventually("a table is made", async || {
        node.create_table("t", definition(), Vec::new()).await.is_ok() || node.table("t").is_some()
    })
    .await;
    eventually("it serves", async || node.table("t").is_some_and(|t| t.serves())).await;
}

pub async fn put(node: &Node, key: &str, value: &str) {
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let item = Item::from([("pk".to_owned(), text(key)), ("v".to_owned(), text(value))]);
    write_with_retries(node, "t", key, &Action::Put(item.into())).await;
}

pub async fn delete(node: &Node, key: &str) {
    write_with_retries(node, "t", key, &Action::Delete).await;
}

/// Writes, again where a leader went: what was written already is not written twice.
pub async fn write_with_retries(node: &Node, table: &str, key: &str, action: &Action) {
    let deadline = rt::now() + TIMEOUT;
    // `answered` would keep callers from spawning this future.
    let table = loop {
        if let Some(table) = node.table(table) {
            break table;
        }
        assert!(rt::now() < deadline, "the node does not know the table {table}");
        rt::sleep(Duration::from_millis(10)).await;
    };
    loop {
        let write = Write {
            key: Key { partition: AttributeValue::S(key.to_owned()), sort: None },
            action: action.clone(),
            condition: None,
            returns: Returns::default(),
        };
        let done = node.write(&table, write, None).await;
        if matches!(done, Ok(WriteOutcome::Done(_))) {
            return;
        }
        assert!(rt::now() < deadline, "{done:?}");
        rt::sleep(Duration::from_millis(10)).await;
    }
}

/// Turns point-in-time recovery on, for so many days, or off.
pub async fn set_recovery(node: &Node, days: Option<u32>) {
    eventually("recovery is set", async || {
        node.change_local_settings("t", LocalChange::Recovery(days)).await.is_ok()
    })
    .await;
}

/// What a node shows under a key.
pub async fn get(node: &Node, key: &str) -> Option<String> {
    let table = node.table("t")?;
    let key = Key { partition: AttributeValue::S(key.to_owned()), sort: None };
    value(node.get(&table, key, Consistency::Eventual, None).await.ok()?)
}

/// What a table of the region holds under a key, whichever node has it.
pub async fn strong_get(node: &Node, table: &str, key: &str) -> Option<String> {
    let key = Key { partition: AttributeValue::S(key.to_owned()), sort: None };
    let found = answered(async || {
        let Some(table) = node.table(table) else { return Err(BackendError::ResourceNotFound) };
        node.get(&table, key.clone(), Consistency::Strong, None).await
    });
    value(found.await)
}

fn value(found: GetOutcome) -> Option<String> {
    match found.item?.into_item().unwrap().get("v") {
        Some(AttributeValue::S(text)) => Some(text.clone()),
        _ => None,
    }
}

/// What the table of these tests is.
pub fn definition() -> TableDefinition {
    TableDefinition {
        attributes: vec![KeyAttribute::new("pk", KeyKind::S)],
        key: KeySchema::simple("pk", KeyKind::S),
        local_indexes: Vec::new(),
        global_indexes: Vec::new(),
        billing: BillingMode::PayPerRequest,
        throughput: None,
        stream: None,
        class: None,
        deletion_protection: false,
        on_demand: OnDemandMaximum::default(),
        warm: None,
        encryption: None,
        ttl: None,
        overrides: BTreeMap::new(),
        scaling: Vec::new(),
    }
}

/// Asks until there is an answer: a leader may stand still or go.
pub async fn answered<T, E: Debug>(mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = rt::now() + TIMEOUT;
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(why) => assert!(rt::now() < deadline, "{why:?}"),
        }
        rt::sleep(Duration::from_millis(10)).await;
    }
}

/// Has a change made. One that was made though its answer was lost is refused the second time: then
/// it counts that it shows.
pub async fn change<T, E: Debug>(
    mut ask: impl AsyncFnMut() -> Result<T, E>,
    shows: impl Fn() -> bool,
) {
    answered(async || match ask().await {
        Err(_) if shows() => Ok(()),
        answer => answer.map(drop),
    })
    .await;
}

/// Clusters with different ids refuse each other, should a node ever dial a port that another test has been given.
pub fn new_cluster_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1000);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// The node's replica of a partition, which is woken if it sleeps. An unused partition falls asleep within seconds.
pub async fn awake(node: &Node, id: PartitionId) -> Arc<HostedPartition> {
    answered(async || node.context.hosting.wake(id).await.ok_or("it is not open")).await
}

/// Returns a time that is later than every timestamp closed so far. A new leader closes timestamps ahead of its clock.
pub async fn after_closed_timestamps(node: &Node) -> u64 {
    let closed_ms = node.now_ms() + CLOCK_SKEW_MS_MAX;
    eventually("that time has passed", async || node.now_ms() > closed_ms).await;
    node.now_ms()
}

/// Waits for a condition.
pub async fn eventually(what: &str, holds: impl AsyncFnMut() -> bool) {
    within(TIMEOUT, what, holds).await;
}

/// Waits for a condition for so long.
pub async fn within(timeout: Duration, what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = rt::now() + timeout;
    while !holds().await {
        assert!(rt::now() < deadline, "in vain: {what}");
        rt::sleep(Duration::from_millis(10)).await;
    }
}

/// Suspends or resumes the tasks that place replicas and complete the operations on tables.
pub fn suspend_planner(node: &Node, is_suspended: bool) {
    for task in ["planner", "global planner", "table operations", "restore jobs"] {
        node.context.tasks.set_suspended(task, is_suspended);
    }
}

/// Shows the nodes' warnings in the output of a test that fails. `RUST_LOG` selects other messages.
fn enable_log() {
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "meridian=warn".to_owned());
    // It fails if another test was first.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .with_test_writer()
        .try_init();
}
