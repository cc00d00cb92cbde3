//! This node's identity and its settings for peer connections.
//!
//! # Invariants
//!
//! - A node's id and cluster are set at most once: from unknown to known.
//!
//! Tested by `tests/`.

use meridian_derive::ThreadSafe;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_base::NodeId;
use meridian_client::tls::Encryption;
use tokio::sync::watch;

use crate::incarnations::Incarnations;
use crate::protocol::Protocols;
use crate::simulated::SimulatedNetwork;
use crate::{Secret, Starts, Switch};

/// Largest payload of a message, and largest chunk of a transfer. It holds the largest entry that a Raft log accepts,
/// which release 0.6.0 could store but not send.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 98 * 1024 * 1024;
/// Largest frame that is decoded: one payload of the largest size with its envelope.
pub(crate) const FRAME_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 64 * 1024;
/// Requests of one session that are handled at the same time.
pub(crate) const IN_FLIGHT_MAX: usize = 4096;
/// HTTP/2 window of a stream: 4 MiB in flight fill 60 ms of 500 Mbit/s.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// HTTP/2 window of a connection. It carries one stream.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Largest HTTP/2 frame.
pub(crate) const H2_FRAME_BYTES: u32 = 256 * 1024;

/// The id of a cluster, chosen when it is initialised; never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What a node states about itself in a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    /// 0 while the id is unknown.
    pub(crate) node: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) region: String,
    pub(crate) protocols: Protocols,
}

/// This node's identity, shared by all its connections.
#[derive(Clone)]
pub struct Identity {
    info: Arc<watch::Sender<NodeInfo>>,
    pub(crate) incarnations: Arc<Incarnations>,
    pub(crate) starts: Arc<OnceLock<Arc<dyn Starts>>>,
    is_stopped: Arc<AtomicBool>,
}

impl Identity {
    /// Creates the identity of a node. `node` is `NodeId(0)` if the id is not known yet.
    pub fn new(node: NodeId, region: impl Into<String>) -> Identity {
        let region = region.into();
        let protocols = Protocols::SUPPORTED;
        let info = watch::Sender::new(NodeInfo { node, cluster: None, region, protocols });
        Identity {
            info: Arc::new(info),
            incarnations: Arc::default(),
            starts: Arc::default(),
            is_stopped: Arc::default(),
        }
    }

    /// Prevents further handshakes as a client. Tasks can outlive a stopped node, and must not speak for it.
    pub fn mark_stopped(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Sets the node id once it is known. Existing sessions reconnect with the new id.
    pub fn set_node(&self, node: NodeId) {
        self.info.send_if_modified(|info| {
            let unknown = info.node == NodeId(0) && node != NodeId(0);
            if unknown {
                info.node = node;
            }
            unknown
        });
    }

    /// Sets the cluster once it is known; from then on nodes of other clusters are refused.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.info.send_if_modified(|info| {
            let unknown = info.cluster.is_none();
            if unknown {
                info.cluster = Some(cluster);
            }
            unknown
        });
    }

    /// This node, 0 while unknown.
    pub fn node(&self) -> NodeId {
        self.info.borrow().node
    }

    /// The cluster, once known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.info.borrow().cluster
    }

    pub fn region(&self) -> String {
        self.info.borrow().region.clone()
    }

    /// Refuses connections from peers that support only protocol versions below this one. Existing
    /// connections stay open.
    pub fn require_protocol(&self, oldest: u32) {
        self.info.send_if_modified(|info| {
            info.protocols.oldest = info.protocols.oldest.max(oldest);
            false
        });
    }

    /// Overrides the supported protocol versions, to imitate another release.
    #[cfg(test)]
    pub(crate) fn set_protocols(&self, oldest: u32, newest: u32) {
        self.info.send_modify(|info| info.protocols = Protocols { oldest, newest });
    }

    pub(crate) fn info(&self) -> NodeInfo {
        self.info.borrow().clone()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<NodeInfo> {
        self.info.subscribe()
    }
}

/// Delay added to what is sent to other regions, one way.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delays {
    pub to: BTreeMap<String, Duration>,
    /// The delay to any other region that `to` does not list.
    pub others: Duration,
}

impl Delays {
    /// The same delay to every other region.
    pub fn to_others(one_way: Duration) -> Delays {
        Delays { to: BTreeMap::new(), others: one_way }
    }

    /// The delay from a region to another; none within a region.
    pub fn one_way(&self, own: &str, other: &str) -> Duration {
        if own == other {
            Duration::ZERO
        } else {
            self.to.get(other).copied().unwrap_or(self.others)
        }
    }
}

/// The transport's timeouts and intervals. The defaults suit real clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The interval between the keepalives of an idle session.
    pub keepalive: Duration,
    /// A session that receives nothing for this long is closed.
    pub silence_max: Duration,
    /// How long a call waits for a connection, or for room in the queue.
    pub connect_grace: Duration,
    /// How long one attempt to connect may take.
    pub connect_max: Duration,
    /// Timeout for the handshake.
    pub handshake_timeout: Duration,
    /// Added to `connect_max`, `handshake_timeout` and `silence_max` for a peer in another region. It allows for round
    /// trips of 600 ms and two retransmissions of a lost packet.
    pub cross_region_allowance: Duration,
    /// Backoff after the first failed connection attempt. It doubles with each failure.
    pub backoff_min: Duration,
    /// Maximum backoff between attempts.
    pub backoff_max: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            keepalive: Duration::from_millis(500),
            silence_max: Duration::from_secs(2),
            connect_grace: Duration::from_millis(200),
            connect_max: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            cross_region_allowance: Duration::from_secs(3),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(500),
        }
    }
}

/// The configuration that a node's [`crate::Peers`] and [`crate::serve`] share.
#[derive(Clone, ThreadSafe)]
pub struct PeerConfig {
    pub identity: Identity,
    /// The cluster's secret. Without one, the node communicates only with loopback peers.
    pub secret: Option<Secret>,
    /// Delay added to what is sent to other regions.
    pub delays: Delays,
    /// The black-hole switch of this node.
    pub switch: Switch,
    pub timing: Timing,
    /// This node's certificate, and whether TLS is required. `None` disables TLS.
    pub encryption: Option<Encryption>,
    /// The network of a simulation. If it is `None`, peers are dialled over TCP.
    pub simulated: Option<Arc<dyn SimulatedNetwork>>,
}

impl PeerConfig {
    /// Creates a configuration with default timeouts, and without a secret, delays or TLS.
    pub fn new(identity: Identity) -> PeerConfig {
        PeerConfig {
            identity,
            secret: None,
            delays: Delays::default(),
            switch: Switch::new(),
            timing: Timing::default(),
            encryption: None,
            simulated: None,
        }
    }

    /// The delay from this node to a node of another region.
    pub(crate) fn delay_to(&self, region: &str) -> Duration {
        self.delays.one_way(&self.identity.info.borrow().region, region)
    }

    /// How long a peer in the given region may send nothing before its session is closed.
    pub(crate) fn silence_max(&self, region: &str) -> Duration {
        self.timing.silence_max + self.extra_timeout_for(region)
    }

    /// The additional timeout for a peer in another region. An empty `region` is unknown, and counts as another one.
    pub(crate) fn extra_timeout_for(&self, region: &str) -> Duration {
        if region == self.identity.info.borrow().region {
            return Duration::ZERO;
        }
        // The handshake takes two round trips, and the delay may be known to the peer only.
        let longest = self.delays.to.values().copied().fold(self.delays.others, Duration::max);
        self.timing.cross_region_allowance + longest * 4
    }
}
