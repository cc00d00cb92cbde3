//! Converts a node's configuration to its options, and starts the node.

use super::{archive, buckets};
use crate::node::kind::Kind;
use anyhow::Context;
use meridian_api::RequestContext;
use meridian_api::memory::RequestMemory;
use meridian_base::NodeId;
use meridian_client::tls::TlsMode;
use meridian_config::{EngineChoice, FailurePolicy, NodeConfig, StaleRegionPolicy};
use meridian_control::NodeAddresses;
use meridian_node::{ClientService, Node, NodeOptions};
use meridian_replica::options::{DataDir, Options, SystemClock, system_resolver};
use meridian_runtime::os;
use meridian_server::ApiHandler;
use meridian_server::http::RequestHandler;
use meridian_server::load_shedding::{self, DEV_BYTES_MIN, NODE_BYTES_MIN};
use meridian_storage::EngineKind;
use meridian_transport::{Delays, Switch};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The environment variable that marks the nodes of a playground, which accept injected faults.
pub const PLAYGROUND_VARIABLE: &str = "MERIDIAN_REHEARSES";

/// The maximum length of the cluster secret.
const SECRET_BYTES_MAX: usize = 4096;

/// A node that was started.
pub struct LaunchedNode {
    pub handler: Arc<dyn RequestHandler>,
    pub node: Arc<Node>,
}

/// Whether this process is a node of a playground.
pub fn is_playground() -> bool {
    std::env::var_os(PLAYGROUND_VARIABLE).is_some()
}

/// Starts a node that accepts peer connections on `peers`.
pub async fn start(
    config: &NodeConfig,
    kind: Kind,
    peers: TcpListener,
    switch: Switch,
) -> anyhow::Result<LaunchedNode> {
    match kind {
        Kind::Cluster => load_shedding::require_memory("a node", NODE_BYTES_MIN)?,
        Kind::Dev => load_shedding::require_memory("`meridian dev`", DEV_BYTES_MIN)?,
    }
    let options = options(config, kind, switch).await?;
    let node = Node::start(options, peers).await.context("the node cannot start")?;
    let context = RequestContext {
        region: config.region.clone(),
        endpoint: config.advertise_client.to_string(),
        require_s3_permissions: config.require_s3_permissions,
    };
    let handler = Arc::new(ApiHandler::new(node.clone(), context));
    Ok(LaunchedNode { handler, node })
}

/// Fails if the data directory needs `upgrade_without_rollback` and the configuration lacks it. Call this before
/// anything writes to the directory, so that a refused node can return to the release that it ran.
pub fn check_upgrade(config: &NodeConfig) -> anyhow::Result<()> {
    if matches!(config.engine, EngineChoice::Memory) {
        return Ok(());
    }
    let node = NodeId(config.node_id);
    meridian_node::check_upgrade(
        &config.data_dir,
        node,
        &config.region,
        config.upgrade_without_rollback,
    )
    .context("the node cannot start")
}

pub async fn options(
    config: &NodeConfig,
    kind: Kind,
    switch: Switch,
) -> anyhow::Result<NodeOptions> {
    check_upgrade(config)?;
    let secret_bytes = config.cluster_secret.as_ref().map_or(0, |s| s.reveal().len());
    anyhow::ensure!(
        secret_bytes <= SECRET_BYTES_MAX,
        "cluster_secret_file: the cluster secret has {secret_bytes} bytes; it must have 16 to \
         {SECRET_BYTES_MAX}"
    );
    let (data, engine) = match config.engine {
        EngineChoice::Lsm => (DataDir::Path(config.data_dir.clone()), EngineKind::Lsm),
        EngineChoice::Sled => (DataDir::Path(config.data_dir.clone()), EngineKind::Sled),
        EngineChoice::Memory => (DataDir::Memory, EngineKind::Memory),
    };
    let rehearses = is_playground();
    let memory = match kind {
        Kind::Cluster if rehearses => EngineMemory::for_machine(0),
        // A machine of unknown size gets the minimum.
        Kind::Cluster => EngineMemory::for_machine(os::memory_bytes().unwrap_or(0)),
        Kind::Dev => DEV_MEMORY,
    }
    .with_overrides(config);
    let request_memory_bytes = match config.request_memory_bytes {
        Some(bytes) => usize::try_from(bytes)?,
        None => load_shedding::default_limit(),
    };
    let silence_ms = u64::try_from(config.silence.as_millis())?;
    let options = Options {
        node: NodeId(config.node_id),
        region: config.region.clone(),
        zone: config.zone.clone(),
        addresses: NodeAddresses {
            peer: config.advertise_peer.to_string(),
            client: config.advertise_client.to_string(),
            admin: config.advertise_admin.to_string(),
        },
        seeds: config.seeds.iter().map(ToString::to_string).collect(),
        resolver: system_resolver(),
        auto_join: config.auto_join,
        read_leases: config.read_leases,
        predecessor_silence: meridian_replica::options::PREDECESSOR_SILENCE,
        data,
        engine,
        cipher: None,
        engine_memory_bytes: usize::try_from(memory.write_buffer_bytes)?,
        engine_cache_bytes: memory.cache_bytes,
        vector_cache_bytes: config.vector_cache_bytes.unwrap_or(memory.cache_bytes),
        request_memory: RequestMemory::new(request_memory_bytes),
        partitions: config.partitions,
        splits: meridian_replica::options::SplitLimits {
            bytes: config.split_bytes,
            requests_per_second: config.split_requests_per_second,
            ..Default::default()
        },
        secret: config.cluster_secret.clone(),
        encryption: config.tls.for_nodes(),
        delays: Delays::to_others(config.latency / 2),
        stale_wait: match config.stale_region_policy {
            StaleRegionPolicy::Serve => Some(config.stale_wait),
            StaleRegionPolicy::Wait => None,
        },
        auto_fail_ms: match config.region_failure_policy {
            FailurePolicy::Auto => Some(silence_ms),
            FailurePolicy::Manual => None,
        },
        comparison: meridian_replica::options::ComparisonOptions {
            interval: Some(std::time::Duration::from_secs(config.comparison.interval_s))
                .filter(|it| !it.is_zero()),
            bytes_per_s_max: config.comparison.bytes_per_s_max,
        },
        repair_delay_ms: config.repair_delay_ms,
        operation_deadline: std::time::Duration::from_secs(config.operation_deadline_s),
        snapshot_bytes_per_s_max: config.snapshot_bytes_per_s_max,
        rollback_check_timeout: meridian_replica::options::ROLLBACK_CHECK_TIMEOUT,
        index_read_wait: config.index_read_wait,
        disk_free_bytes_min: config.disk_free_bytes_min,
        busy_disk_bytes_per_s: config.busy_disk_bytes_per_s,
        free_bytes: Arc::new(meridian_storage::free_bytes),
        switch,
        clock: Arc::new(SystemClock),
        rehearses,
        alone: kind == Kind::Dev,
    };
    let archive = archive::options(config, kind).await?;
    let master_key = match &config.encryption {
        Some(keys) => Some(keys.read().await.map_err(anyhow::Error::msg)?),
        None => None,
    };
    let mut named_keys = BTreeMap::new();
    for (name, keys) in &config.named_keys {
        let key =
            keys.read().await.map_err(|error| anyhow::anyhow!("named_keys.{name}.{error}"))?;
        named_keys.insert(name.clone(), key);
    }
    let buckets = buckets::open(config)?;
    let vaults = archive::open_vaults(config).await?;
    let destinations = crate::node::destinations::from_config(config)?;
    let credentials = config.credentials.clone();
    let file_keys = Arc::new(move |id: &str| credentials.as_ref()?.get(id));
    Ok(NodeOptions {
        options,
        archive,
        buckets,
        vaults,
        destinations,
        master_key,
        named_keys,
        file_keys,
        clients: client_service(config),
        // A listener that requires TLS receives no unencrypted calls, so it always requires nonces.
        require_admin_nonces: config.require_admin_nonces || config.tls.admin == TlsMode::Required,
        require_named_keys: config.require_named_keys,
        upgrade_without_rollback: config.upgrade_without_rollback,
    })
}

fn client_service(config: &NodeConfig) -> ClientService {
    let mut service = ClientService {
        requires_keys: config.require_access_keys,
        file_key_ids: None,
        cpu_quota_cores: os::cpu_quota_cores(),
    };
    if let Some(credentials) = config.credentials.clone() {
        service.file_key_ids = Some(Arc::new(move || credentials.ids()));
    }
    service
}

/// The memory limits of `dev`. The engine reaches them only if that much data is written and read.
const DEV_MEMORY: EngineMemory =
    EngineMemory { write_buffer_bytes: 64 << 20, cache_bytes: 64 << 20 };

/// The memory limits of the storage engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EngineMemory {
    write_buffer_bytes: u64,
    cache_bytes: u64,
}

impl EngineMemory {
    /// The default limits for a machine with this much memory. Pass 0 for the minimum, as on a shared machine.
    fn for_machine(machine_bytes: u64) -> EngineMemory {
        let mb = 1 << 20;
        EngineMemory {
            write_buffer_bytes: (machine_bytes / 64).clamp(16 * mb, 256 * mb),
            cache_bytes: (machine_bytes / 8).clamp(8 * mb, 4096 * mb),
        }
    }

    /// Replaces each limit that the configuration sets.
    fn with_overrides(self, config: &NodeConfig) -> EngineMemory {
        EngineMemory {
            write_buffer_bytes: config.engine_memory_bytes.unwrap_or(self.write_buffer_bytes),
            cache_bytes: config.engine_cache_bytes.unwrap_or(self.cache_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_takes_what_fits_the_machine() {
        let mb = 1 << 20;
        assert_eq!(
            EngineMemory::for_machine(0),
            EngineMemory { write_buffer_bytes: 16 * mb, cache_bytes: 8 * mb }
        );
        assert_eq!(
            EngineMemory::for_machine(16 << 30),
            EngineMemory { write_buffer_bytes: 256 * mb, cache_bytes: 2048 * mb }
        );
    }
}
