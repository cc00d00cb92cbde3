//! The shape of a playground, which is its regions, nodes and ports, and the configuration that follows from it.
//!
//! # Invariants
//!
//! - A data directory stores its shape, and keeps it across restarts.
//! - Node `j` of region `i` has id `10 i + j + 1` and the ports of [`Ports`].
//!
//! Tested below.

use super::args::PlaygroundArgs;
use anyhow::{Context, bail, ensure};
use meridian_config::{
    Address, ArchiveConfig, EngineChoice, FailurePolicy, LogFormat, NodeConfig, PARTITIONS_DEFAULT,
    RouterConfig, RouterRegion, SILENCE_MS_DEFAULT, STALE_WAIT_DEFAULT, StaleRegionPolicy,
    TlsConfig,
};
use meridian_deploy::{Layout, LayoutRegion};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum number of regions. With more, the ports of the nodes and the router would overlap.
const REGIONS_MAX: usize = 9;
const REGIONS_DEFAULT: [&str; 3] = ["us-east-1", "eu-west-1", "ap-northeast-1"];
const NODES_PER_REGION_DEFAULT: u16 = 3;
const NODES_PER_REGION_MAX: u16 = 10;
const BASE_PORT_DEFAULT: u16 = 8000;
/// The file in the data directory that stores the shape.
const SHAPE_FILE: &str = "playground.json";
/// The router's request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The regions, nodes and ports of a playground, as stored in its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) layout: Option<Layout>,
    /// The data regions.
    pub(super) regions: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) witness: Option<String>,
    pub(super) nodes_per_region: u16,
    pub(super) base_port: u16,
    pub(super) engine: String,
    pub(super) partitions: u32,
}

impl Shape {
    /// The shape that the arguments request. Omitted arguments take the value stored in `folder`, or else the default.
    pub(super) fn of(args: &PlaygroundArgs, folder: &Path) -> anyhow::Result<Self> {
        let stored = Self::read_stored(folder)?;
        let data_regions = REGIONS_DEFAULT.len() - usize::from(args.witness.is_some());
        let mut previous = stored.clone().unwrap_or_else(|| Shape {
            layout: None,
            regions: REGIONS_DEFAULT.into_iter().take(data_regions).map(str::to_owned).collect(),
            witness: None,
            nodes_per_region: NODES_PER_REGION_DEFAULT,
            base_port: BASE_PORT_DEFAULT,
            engine: EngineChoice::Lsm.name().to_owned(),
            partitions: PARTITIONS_DEFAULT,
        });
        if let Some(layout) = args.layout {
            previous.adopt(layout);
        }
        let shape = Shape {
            layout: previous.layout,
            regions: args.regions.clone().unwrap_or(previous.regions),
            witness: args.witness.clone().or(previous.witness),
            nodes_per_region: args.nodes_per_region.unwrap_or(previous.nodes_per_region),
            base_port: args.base_port.unwrap_or(previous.base_port),
            engine: args.engine.map_or(previous.engine, |e| e.name().to_owned()),
            partitions: args.partitions.unwrap_or(previous.partitions),
        };
        shape.check()?;
        if let Some(stored) = stored {
            shape.ensure_compatible_with(&stored, folder)?;
        }
        Ok(shape)
    }

    fn adopt(&mut self, layout: Layout) {
        let regions = layout.regions();
        let names = |is_witness: bool| {
            regions.iter().filter(move |it| it.is_witness == is_witness).map(|it| it.name.clone())
        };
        self.layout = Some(layout);
        self.regions = names(false).collect();
        self.witness = names(true).next();
    }

    /// What the playground's layout specifies for a region, if it has a layout.
    pub(super) fn layout_region(&self, name: &str) -> Option<LayoutRegion> {
        self.layout?.regions().into_iter().find(|region| region.name == name)
    }

    fn read_stored(folder: &Path) -> anyhow::Result<Option<Self>> {
        let file = folder.join(SHAPE_FILE);
        match meridian_client::operator_file::read(&file) {
            Ok(text) => {
                let shape: Shape = serde_json::from_str(&text)
                    .with_context(|| format!("{} is invalid", file.display()))?;
                Ok(Some(shape))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    /// Writes the shape to the data directory.
    pub(super) fn store(&self, folder: &Path) -> anyhow::Result<()> {
        let file = folder.join(SHAPE_FILE);
        let text = serde_json::to_string_pretty(self)?;
        meridian_server::process::replace_file(&file, text.as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))
    }

    fn check(&self) -> anyhow::Result<()> {
        let count = self.all_regions().count();
        ensure!(
            (1..=REGIONS_MAX).contains(&count),
            "a playground has 1 to {REGIONS_MAX} regions; found {count}"
        );
        let distinct: BTreeSet<&String> = self.all_regions().collect();
        ensure!(distinct.len() == count, "a region is named twice");
        ensure!(
            (1..=NODES_PER_REGION_MAX).contains(&self.nodes_per_region),
            "a region of a playground has 1 to {NODES_PER_REGION_MAX} nodes; found {}",
            self.nodes_per_region
        );
        Ok(())
    }

    fn ensure_compatible_with(&self, stored: &Shape, folder: &Path) -> anyhow::Result<()> {
        let differs = |what: &str, previous: String, requested: String| {
            bail!("{} holds a playground with {what} {previous}, not {requested}", folder.display())
        };
        if self.layout != stored.layout {
            let name = |shape: &Shape| shape.layout.map_or("none", Layout::name).to_owned();
            return differs("layout", name(stored), name(self));
        }
        if self.regions != stored.regions {
            return differs("regions", stored.regions.join(","), self.regions.join(","));
        }
        if self.witness != stored.witness {
            let name = |shape: &Shape| shape.witness.clone().unwrap_or_else(|| "none".to_owned());
            return differs("witness", name(stored), name(self));
        }
        if self.nodes_per_region != stored.nodes_per_region {
            let previous = stored.nodes_per_region;
            let requested = self.nodes_per_region;
            return differs("nodes per region", previous.to_string(), requested.to_string());
        }
        if self.engine != stored.engine {
            return differs("engine", stored.engine.clone(), self.engine.clone());
        }
        Ok(())
    }

    /// The data regions, and then the witness.
    pub(super) fn all_regions(&self) -> impl Iterator<Item = &String> {
        self.regions.iter().chain(&self.witness)
    }

    /// The nodes that the playground starts initially, ordered by region.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeSlot> + '_ {
        self.slots().filter(|slot| slot.is_initial)
    }

    /// The nodes that `admin node start` can create in addition.
    pub(super) fn spares(&self) -> impl Iterator<Item = NodeSlot> + '_ {
        self.slots().filter(|slot| !slot.is_initial)
    }

    fn initial_node_count(&self, region: &str) -> u16 {
        let is_witness = self.witness.as_deref() == Some(region);
        let is_small = self.layout_region(region).is_some_and(|it| it.node_count == 1);
        if is_witness || is_small { 1 } else { self.nodes_per_region }
    }

    fn slots(&self) -> impl Iterator<Item = NodeSlot> + '_ {
        (0u16..).zip(self.all_regions()).flat_map(move |(i, region)| {
            let initial_count = self.initial_node_count(region);
            (0..NODES_PER_REGION_MAX).map(move |j| NodeSlot {
                id: u64::from(10 * i + j) + 1,
                region: region.clone(),
                number: j,
                is_initial: j < initial_count,
                ports: Ports::new(self.base_port, i, j),
            })
        })
    }

    /// The routers of a layout. Without a layout, the only router belongs to no region.
    pub(super) fn regional_routers(&self) -> impl Iterator<Item = RouterSlot> + '_ {
        let regions = self.regions.iter().filter(|_| self.layout.is_some());
        (1u16..).zip(regions).map(|(number, region)| {
            let client = self.router_port() + 2 * number;
            RouterSlot { region: region.clone(), client, regional: client + 1, admin: client + 100 }
        })
    }

    /// The port on which the router, or the load balancer of a layout, accepts clients.
    pub(super) fn router_port(&self) -> u16 {
        self.base_port + 90
    }

    /// The configuration of a node whose data is in `data_dir`.
    pub(super) fn node_config(
        &self,
        slot: &NodeSlot,
        data_dir: PathBuf,
        archive: ArchiveConfig,
        buckets: PathBuf,
        latency: Duration,
    ) -> NodeConfig {
        let seeds = self.nodes().map(|s| Address::from(loopback_address(s.ports.peer))).collect();
        let [client, admin, peer] =
            [slot.ports.client, slot.ports.admin, slot.ports.peer].map(loopback_address);
        let disk_free_bytes_min = crate::dev::disk_free_bytes_min(&data_dir);
        NodeConfig {
            node_id: slot.id,
            region: slot.region.clone(),
            // Spare nodes are assigned to the existing zones round-robin.
            zone: zone(slot.number % self.nodes_per_region),
            listen_client: client,
            listen_admin: admin,
            listen_peer: peer,
            advertise_client: client.into(),
            advertise_admin: admin.into(),
            advertise_peer: peer.into(),
            seeds,
            data_dir,
            engine: self.engine.parse().unwrap_or(EngineChoice::Lsm),
            encryption: None,
            named_keys: std::collections::BTreeMap::new(),
            engine_memory_bytes: None,
            engine_cache_bytes: None,
            vector_cache_bytes: None,
            request_memory_bytes: None,
            partitions: self.partitions,
            split_bytes: meridian_base::limits::SPLIT_BYTES_DEFAULT,
            split_requests_per_second: meridian_base::limits::SPLIT_REQUESTS_PER_SECOND_DEFAULT,
            cluster_secret_file: None,
            cluster_secret: None,
            credentials_file: None,
            credentials: None,
            require_access_keys: false,
            require_s3_permissions: false,
            require_admin_nonces: false,
            require_named_keys: false,
            upgrade_without_rollback: true,
            allow_faults: Some(true),
            auto_join: false,
            read_leases: true,
            latency,
            disk_free_bytes_min,
            busy_disk_bytes_per_s: meridian_config::BUSY_DISK_BYTES_PER_S_DEFAULT,
            region_failure_policy: FailurePolicy::Auto,
            stale_region_policy: StaleRegionPolicy::Serve,
            stale_wait: STALE_WAIT_DEFAULT,
            silence: Duration::from_millis(SILENCE_MS_DEFAULT),
            comparison: Default::default(),
            slow_request_ms: meridian_config::SLOW_REQUEST_MS_DEFAULT,
            traces: None,
            repair_delay_ms: meridian_config::REPAIR_DELAY_MS_DEFAULT,
            operation_deadline_s: meridian_config::OPERATION_DEADLINE_S_DEFAULT,
            snapshot_bytes_per_s_max: meridian_config::SNAPSHOT_BYTES_PER_S_MAX_DEFAULT,
            index_read_wait: Duration::ZERO,
            archive: Some(archive),
            restore_bytes_per_s_max: 0,
            archive_interval_s: None,
            destinations: std::collections::BTreeMap::new(),
            vaults: std::collections::BTreeMap::new(),
            backup_memory_bytes: None,
            bucket_dir: Some(buckets),
            buckets: std::collections::BTreeMap::new(),
            log_format: LogFormat::Text,
            log_level: "info".to_owned(),
            tls: TlsConfig::default(),
            audit: None,
        }
    }

    /// The configuration of the router.
    pub(super) fn router_config(&self, folder: &Path, latency: Duration) -> RouterConfig {
        let region = |name: &String| {
            let slots = || self.nodes().filter(|s| s.region == *name);
            RouterRegion {
                name: name.clone(),
                endpoints: slots().map(|s| loopback_address(s.ports.client).into()).collect(),
                admin_endpoints: slots().map(|s| loopback_address(s.ports.admin).into()).collect(),
            }
        };
        RouterConfig {
            listen: loopback_address(self.router_port()),
            listen_regional: Some(super::preferred_or_ephemeral_address(self.base_port + 91)),
            listen_admin: super::preferred_or_ephemeral_address(self.base_port + 190),
            regions: self.regions.iter().map(region).collect(),
            probe_interval: Duration::from_millis(100),
            leave_after: Duration::from_millis(1000),
            leave_refused_after: Some(RouterConfig::LEAVE_REFUSED_AFTER),
            leave_degraded: true,
            traces: None,
            follow_routers: true,
            request_timeout: REQUEST_TIMEOUT,
            latency,
            state_file: Some(folder.join("router.json")),
            cluster_secret_file: None,
            cluster_secret: None,
            log_format: LogFormat::Text,
            log_level: "info".to_owned(),
            tls: TlsConfig::default(),
        }
    }
}

/// The id, region and ports that a shape reserves for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeSlot {
    pub(super) id: u64,
    pub(super) region: String,
    /// The index of the node in its region, starting at 0.
    pub(super) number: u16,
    is_initial: bool,
    pub(super) ports: Ports,
}

/// The region and ports of one router of a layout.
#[derive(Debug, Clone)]
pub(super) struct RouterSlot {
    pub(super) region: String,
    pub(super) client: u16,
    pub(super) regional: u16,
    pub(super) admin: u16,
}

/// The ports of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) admin: u16,
    pub(super) peer: u16,
}

impl Ports {
    fn new(base: u16, region: u16, node: u16) -> Self {
        let client = base + 10 * region + node;
        Ports { client, admin: client + 100, peer: client + 200 }
    }
}

/// The loopback address with this port.
pub(super) fn loopback_address(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

fn zone(number: u16) -> String {
    let letters = "abcdefghij".get(usize::from(number)..).unwrap_or_default();
    letters.chars().take(1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args() -> PlaygroundArgs {
        PlaygroundArgs {
            sample: false,
            layout: None,
            regions: None,
            witness: None,
            nodes_per_region: None,
            base_port: None,
            data_dir: None,
            vault_dir: None,
            trigger: Vec::new(),
            latency: Duration::ZERO,
            engine: None,
            partitions: None,
            split_bytes: meridian_base::limits::SPLIT_BYTES_DEFAULT,
            restore_bytes_per_s_max: 0,
            credentials: None,
            require_access_keys: false,
            tls: false,
            console: Default::default(),
        }
    }

    #[test]
    fn ports_and_ids_are_as_documented() {
        let folder = tempfile::tempdir().unwrap();
        let shape = Shape::of(&args(), folder.path()).unwrap();
        let nodes: Vec<NodeSlot> = shape.nodes().collect();
        assert_eq!(nodes.len(), 9);
        let last = &nodes[8];
        assert_eq!((last.id, last.region.as_str()), (23, "ap-northeast-1"));
        assert_eq!(last.ports, Ports { client: 8022, admin: 8122, peer: 8222 });
        assert_eq!(shape.router_port(), 8090);
        let ids: BTreeSet<u64> = nodes.iter().map(|n| n.id).collect();
        assert_eq!(ids.len(), 9);
    }

    #[test]
    fn no_two_listeners_of_the_largest_playground_share_a_port() {
        let shape = Shape {
            layout: None,
            regions: (0..9).map(|i| format!("r{i}")).collect(),
            witness: None,
            nodes_per_region: 10,
            base_port: 8000,
            engine: "lsm".to_owned(),
            partitions: 4,
        };
        shape.check().unwrap();
        let of_nodes = shape.nodes().flat_map(|s| [s.ports.client, s.ports.admin, s.ports.peer]);
        let ports: Vec<u16> = of_nodes.chain([8090, 8091, 8190, 8290]).collect();
        let distinct: BTreeSet<u16> = ports.iter().copied().collect();
        assert_eq!(distinct.len(), ports.len());
    }

    #[test]
    fn a_witness_has_one_node_and_is_unknown_to_the_router() {
        let folder = tempfile::tempdir().unwrap();
        let args = PlaygroundArgs { witness: Some("witness".to_owned()), ..args() };
        let shape = Shape::of(&args, folder.path()).unwrap();
        assert_eq!(Vec::from_iter(shape.nodes().map(|slot| slot.id)), [1, 2, 3, 11, 12, 13, 21]);
        assert_eq!(shape.router_config(folder.path(), Duration::ZERO).regions.len(), 2);
    }

    #[test]
    fn a_layout_determines_the_regions_and_stays_with_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let of = |layout| Shape::of(&PlaygroundArgs { layout, ..args() }, folder.path());
        let ids = |shape: &Shape| Vec::from_iter(shape.nodes().map(|slot| slot.id));
        let ports = |shape: &Shape| Vec::from_iter(shape.regional_routers().map(|it| it.client));
        assert!(ports(&of(None).unwrap()).is_empty());
        assert_eq!(ports(&of(Some(Layout::ThreeRegions)).unwrap()), [8092, 8094, 8096]);
        let witness = of(Some(Layout::Witness)).unwrap();
        assert_eq!(ids(&witness), [1, 2, 3, 11, 12, 13, 21]);
        assert_eq!(ports(&witness), [8092, 8094]);
        let standby = of(Some(Layout::Standby)).unwrap();
        assert_eq!(ids(&standby), [1, 2, 3, 11]);

        standby.store(folder.path()).unwrap();
        assert_eq!(of(None).unwrap(), standby);
        let error = of(Some(Layout::Witness)).unwrap_err().to_string();
        assert!(error.contains("holds a playground with layout standby, not witness"), "{error}");
    }

    #[test]
    fn too_many_or_doubled_regions_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |regions: Vec<String>| {
            let args = PlaygroundArgs { regions: Some(regions), ..args() };
            Shape::of(&args, folder.path()).unwrap_err().to_string()
        };
        let many = refused((0..10).map(|i| format!("r{i}")).collect());
        assert_eq!(many, "a playground has 1 to 9 regions; found 10");
        assert_eq!(refused(vec!["a".into(), "a".into()]), "a region is named twice");
    }

    #[test]
    fn a_folder_keeps_its_shape() {
        let folder = tempfile::tempdir().unwrap();
        let first = PlaygroundArgs {
            regions: Some(vec!["a".into(), "b".into()]),
            base_port: Some(9000),
            engine: Some(EngineChoice::Sled),
            ..args()
        };
        let shape = Shape::of(&first, folder.path()).unwrap();
        shape.store(folder.path()).unwrap();
        assert_eq!(Shape::of(&args(), folder.path()).unwrap(), shape);
        let other = PlaygroundArgs { engine: Some(EngineChoice::Lsm), ..args() };
        let error = Shape::of(&other, folder.path()).unwrap_err().to_string();
        assert!(error.contains("holds a playground with engine sled, not lsm"), "{error}");
        let moved = PlaygroundArgs { base_port: Some(9500), ..args() };
        assert_eq!(Shape::of(&moved, folder.path()).unwrap().base_port, 9500);
    }

    #[test]
    fn written_configurations_read_back() {
        let folder = tempfile::tempdir().unwrap();
        let shape = Shape::of(&args(), folder.path()).unwrap();
        let latency = Duration::from_millis(60);
        for slot in shape.nodes() {
            let archive = crate::node::archive::config_in(folder.path());
            crate::node::archive::ensure_key(&archive).unwrap();
            let data = folder.path().join("data");
            let buckets = crate::node::buckets::folder_in(folder.path());
            let config = shape.node_config(&slot, data, archive, buckets, latency);
            let table = toml::from_str(&config.to_toml()).unwrap();
            assert_eq!(NodeConfig::from_table(table, &meridian_stores::Stores).unwrap(), config);
        }
        let router = shape.router_config(folder.path(), latency);
        let table = toml::from_str(&router.to_toml()).unwrap();
        assert_eq!(RouterConfig::from_table(table).unwrap(), router);
    }
}
