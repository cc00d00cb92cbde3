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
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_base::NodeId;
use meridian_client::tls::Encryption;
use tokio::sync::watch;

use crate::incarnations::Incarnations;
use crate::protocol::Protocols;
use crate::simulated::SimulatedNetwork;
use crate::{Secret, Starts, Switch};

/// Largest payload of a message, and largest chunk of a transfer.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;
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

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    /// 0: not known yet.
    pub(crate) node: NodeId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) region: String,
    pub(crate) protocols: Protocols,
}

/// Who this node is, shared by everything that speaks for it.
#[derive(Clone)]
pub struct Identity {
    info: Arc<watch::Sender<NodeInfo>>,
    pub(crate) incarnations: Arc<Incarnations>,
    pub(crate) starts: Arc<OnceLock<Arc<dyn Starts>>>,
}

impl Identity {
    /// A node of a region; `NodeId(0)` when its id is not known yet.
    pub fn new(node: NodeId, region: impl Into<String>) -> Identity {
        let (region, protocols) = (region.into(), Protocols::OURS);
        let info = watch::Sender::new(NodeInfo { node, cluster: None, region, protocols });
        Identity { info: Arc::new(info), incarnations: Arc::default(), starts: Arc::default() }
    }

    /// Sets the id once it is known; existing sessions are dialled again under it.
    pub fn set_node(&self, node: NodeId) {
        self.info.send_if_modified(|who| {
            let unknown = who.node == NodeId(0) && node != NodeId(0);
            if unknown {
                who.node = node;
            }
            unknown
        });
    }

    /// Sets the cluster once it is known; from then on nodes of other clusters are refused.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.info.send_if_modified(|who| {
            let unknown = who.cluster.is_none();
            if unknown {
                who.cluster = Some(cluster);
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
        self.info.send_if_modified(|who| {
            who.protocols.oldest = who.protocols.oldest.max(oldest);
            false
        });
    }

    /// Makes this a node of another release.
    #[cfg(test)]
    pub(crate) fn speak(&self, oldest: u32, newest: u32) {
        self.info.send_modify(|who| who.protocols = Protocols { oldest, newest });
    }

    pub(crate) fn who(&self) -> NodeInfo {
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
    /// To every other region that is not this node's own.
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

/// How long transport waits for what. The defaults are for real clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The interval between the keepalives of an idle session.
    pub keepalive: Duration,
    /// A session that heard nothing for so long is given up.
    pub silence_max: Duration,
    /// How long a call waits for a connection, or for room in the queue.
    pub connect_grace: Duration,
    /// How long one attempt to connect may take.
    pub connect_max: Duration,
    /// Timeout for the handshake.
    pub handshake_timeout: Duration,
    /// How much longer the last two and `silence_max` are for a peer of another region: round trips of
    /// 600 ms, and a lost packet that is sent again, twice.
    pub far: Duration,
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
            far: Duration::from_secs(3),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(500),
        }
    }
}

/// What [`crate::Peers`] and [`crate::serve`] of one node share.
#[derive(Clone, ThreadSafe)]
pub struct PeerConfig {
    /// Who this node is.
    pub identity: Identity,
    /// The cluster's secret; without one only loopback peers are spoken to.
    pub secret: Option<Secret>,
    /// Delay added to what is sent to other regions.
    pub delays: Delays,
    /// The black-hole switch of this node.
    pub switch: Switch,
    pub timing: Timing,
    /// The certificate to show, and whether peers have to show theirs; none where nothing is encrypted.
    pub encryption: Option<Encryption>,
    /// Dials peers in a simulation; none uses sockets.
    pub simulated: Option<Arc<dyn SimulatedNetwork>>,
}

impl PeerConfig {
    /// A node without secret, delay, switch or certificate of its own.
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

    /// For how long a peer of a region may say nothing.
    pub(crate) fn silence_max(&self, region: &str) -> Duration {
        self.timing.silence_max + self.extra_timeout_for(region)
    }

    /// How much longer than within a region this node waits for a peer of a region; an empty one is not
    /// known.
    pub(crate) fn extra_timeout_for(&self, region: &str) -> Duration {
        if region == self.identity.info.borrow().region {
            return Duration::ZERO;
        }
        // The handshake takes two round trips, and the delay may be known to the peer only.
        let longest = self.delays.to.values().copied().fold(self.delays.others, Duration::max);
        self.timing.far + longest * 4
    }
}
