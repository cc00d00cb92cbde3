//! The startup options of a node.

use crate::health::disk_space::FreeBytes;
use crate::volume::{Directory, Volume};
use meridian_api::memory::RequestMemory;
use meridian_base::limits::{SPLIT_BYTES_DEFAULT, SPLIT_REQUESTS_PER_SECOND_DEFAULT};
use meridian_base::{Clock, NodeId};
use meridian_control::NodeAddresses;
use meridian_storage::{Cipher, EngineKind};
use meridian_transport::{Delays, Encryption, Secret, Switch};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Where a node keeps its data.
#[derive(Clone)]
pub enum DataDir {
    /// In a directory: the log under `log`, the engine under `engine`.
    Path(PathBuf),
    /// In memory, so that the data is lost when the process ends.
    Memory,
    /// On the disks of a simulation.
    Simulated(Arc<dyn Volume>),
}

impl DataDir {
    /// None if nothing outlives the process.
    pub fn volume(&self) -> Option<Arc<dyn Volume>> {
        match self {
            DataDir::Path(dir) => Some(Arc::new(Directory(dir.clone()))),
            DataDir::Memory => None,
            DataDir::Simulated(volume) => Some(Arc::clone(volume)),
        }
    }
}

/// Returns all addresses of a `host:port`. It may block.
pub type Resolver = Arc<dyn Fn(&str) -> std::io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The operating system's resolver.
pub fn system_resolver() -> Resolver {
    Arc::new(|address| Ok(address.to_socket_addrs()?.collect()))
}

/// The background comparison of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ComparisonOptions {
    /// `None` compares only on request.
    pub interval: Option<Duration>,
    /// At least 1.
    pub bytes_per_s_max: u64,
}

impl Default for ComparisonOptions {
    /// Only on request, and without a rate limit.
    fn default() -> Self {
        ComparisonOptions { interval: None, bytes_per_s_max: u64::MAX }
    }
}

/// The limits above which a partition is split automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitLimits {
    /// The size of the partition's items, as DynamoDB counts it.
    pub bytes: u64,
    pub requests_per_second: u64,
    /// How long that rate must be sustained.
    pub sustained: Duration,
}

impl Default for SplitLimits {
    fn default() -> Self {
        SplitLimits {
            bytes: SPLIT_BYTES_DEFAULT,
            requests_per_second: SPLIT_REQUESTS_PER_SECOND_DEFAULT,
            sustained: Duration::from_secs(60),
        }
    }
}

/// The startup options of a node.
pub struct Options {
    /// The node's id, which is unique in the cluster.
    pub node: NodeId,
    pub region: String,
    /// The failure domain within the region.
    pub zone: String,
    /// The addresses at which peers and clients reach the node.
    pub addresses: NodeAddresses,
    /// Peer addresses of other nodes, which the node contacts until it has discovered its cluster.
    pub seeds: Vec<String>,
    pub resolver: Resolver,
    /// Joins the cluster of its seeds without `node add`, and rejoins it with an empty data directory.
    pub auto_join: bool,
    /// Whether leaders serve strong reads under a lease.
    pub read_leases: bool,
    /// How long the previous process with this id must be silent before an empty data directory replaces it.
    pub predecessor_silence: Duration,
    pub data: DataDir,
    pub engine: EngineKind,
    /// Encrypts the data on disk. The node creates it from its master key when it starts.
    pub cipher: Option<Cipher>,
    /// The memory for writes that the engine has not flushed to files yet.
    pub engine_memory_bytes: usize,
    /// The size of the engine's read cache.
    pub engine_cache_bytes: u64,
    /// The memory for the derived structures of vector indexes.
    pub vector_cache_bytes: u64,
    /// The budget for requests of clients and peers, shared with the client listener.
    pub request_memory: RequestMemory,
    /// The minimum number of partitions of a new table.
    pub partitions: u32,
    pub splits: SplitLimits,
    pub comparison: ComparisonOptions,
    pub secret: Option<Secret>,
    /// The encryption of peer connections; `None` leaves them unencrypted.
    pub encryption: Option<Encryption>,
    /// The delays that are injected into messages to other regions.
    pub delays: Delays,
    /// A region is marked Lost when a majority of the others has not heard from it for this long. `None` leaves that to
    /// the operator.
    pub auto_fail_ms: Option<u64>,
    /// How long a region that has been away waits for a current one before it serves anyway; none waits for an operator.
    pub stale_wait: Option<Duration>,
    /// The replicas of a node that has been unreachable for longer are recreated on other nodes.
    pub repair_delay_ms: u64,
    /// How long an operation may make no progress before it is abandoned.
    pub operation_deadline: Duration,
    /// Combined rate of the snapshots that this node sends; 0 for no limit.
    pub snapshot_bytes_per_s_max: u64,
    /// How long a start waits for each peer while it checks whether its data directory was rolled back.
    pub rollback_check_timeout: Duration,
    /// The longest time that a read of a global index waits for the writes that this node's partitions have
    /// acknowledged.
    pub index_read_wait: Duration,
    /// The free disk space below which the node accepts no writes.
    pub disk_free_bytes_min: u64,
    /// Disk I/O above which the node is busy, so that slow syncs do not degrade its region.
    pub busy_disk_bytes_per_s: u64,
    /// Measures the free disk space.
    pub free_bytes: FreeBytes,
    /// The black-hole switch, shared with the client listener.
    pub switch: Switch,
    pub clock: Arc<dyn Clock>,
    /// Whether the node accepts injected clock and disk faults, as a node of a playground does.
    pub rehearses: bool,
    /// Bootstraps a single-node cluster at the first start (`dev`).
    pub alone: bool,
}

/// The value of [`Options::rollback_check_timeout`]. Nodes that start together all wait for this long.
pub const ROLLBACK_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The value of [`Options::predecessor_silence`]. Safety does not depend on it: it only prevents a node that is
/// restarting from being replaced.
pub const PREDECESSOR_SILENCE: Duration = Duration::from_secs(10);

/// The system's wall clock.
pub struct SystemClock;

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }
}
