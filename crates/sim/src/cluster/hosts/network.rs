//! The network between hosts: addresses, listeners and connection setup.

use crate::cluster::hosts::pipe::{Link, Pipe};
use crate::environment::lifeline::Lifeline;
use async_trait::async_trait;
use meridian_base::NodeId;
use meridian_runtime as rt;
use meridian_transport::{Duplex, MessageSink, SimulatedNetwork};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::mpsc;

/// Connections that wait for a process to accept them.
const BACKLOG_MAX: usize = 1024;
/// Interval between attempts to reach a host that does not respond.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(200);

/// A node's address. Its port is the node's id; no socket is ever opened.
pub fn address_of(node: NodeId) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], u16::try_from(node.0).expect("a run has few nodes")))
}

/// A process as the network knows it.
struct ListeningProcess {
    region: usize,
    lifeline: Arc<Lifeline>,
    /// A host without power neither closes nor refuses connections.
    has_power: AtomicBool,
    backlog: mpsc::Sender<Duplex>,
}

#[derive(Default)]
struct Topology {
    /// The latest process of each host.
    hosts: BTreeMap<NodeId, Arc<ListeningProcess>>,
    links: BTreeMap<(NodeId, NodeId), Arc<Link>>,
}

pub struct Network {
    inter_region_latency_ms: u64,
    topology: Mutex<Topology>,
}

impl Network {
    /// A network with this one-way latency between regions.
    pub fn new(inter_region_latency_ms: u64) -> Network {
        Network { inter_region_latency_ms, topology: Mutex::default() }
    }

    fn topology(&self) -> MutexGuard<'_, Topology> {
        self.topology.lock().expect("the lock is not poisoned")
    }

    /// The link between two hosts that have been started at least once.
    pub fn link(&self, from: NodeId, to: NodeId) -> Arc<Link> {
        let mut topology = self.topology();
        let region = |node| topology.hosts.get(&node).map(|host| host.region);
        let latency_ms = if region(from) == region(to) { 0 } else { self.inter_region_latency_ms };
        let link = topology.links.entry((from, to));
        Arc::clone(link.or_insert_with(|| Arc::new(Link::new(latency_ms))))
    }

    /// Binds a new process to its host's address.
    pub fn listen(
        self: &Arc<Self>,
        node: NodeId,
        region: usize,
        lifeline: Arc<Lifeline>,
    ) -> Endpoint {
        let (backlog, accepted) = mpsc::channel(BACKLOG_MAX);
        let own = Arc::new(ListeningProcess { region, lifeline, has_power: true.into(), backlog });
        self.topology().hosts.insert(node, Arc::clone(&own));
        Endpoint { network: Arc::clone(self), node, own, accepted: accepted.into() }
    }

    pub fn has_power(&self, node: NodeId) -> bool {
        self.topology().hosts.get(&node).is_some_and(|host| host.has_power.load(Relaxed))
    }

    /// Makes a host drop all packets until its next process listens.
    pub fn power_off(&self, node: NodeId) {
        if let Some(host) = self.topology().hosts.get(&node) {
            host.has_power.store(false, Relaxed);
        }
    }
}

/// The sending half of a socket, which the kernel closes when its process ends.
struct Socket {
    pipe: Arc<Pipe>,
    owner: Arc<ListeningProcess>,
}

impl Socket {
    fn into_sink(self) -> MessageSink {
        Box::new(move |message| {
            let socket = &self;
            if !socket.owner.lifeline.is_dead() {
                socket.pipe.send(Some(message));
            }
        })
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.owner.has_power.load(Relaxed) {
            self.pipe.send(None);
        }
    }
}

/// The network as one process sees it.
pub struct Endpoint {
    network: Arc<Network>,
    node: NodeId,
    own: Arc<ListeningProcess>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<Duplex>>,
}

#[async_trait]
impl SimulatedNetwork for Endpoint {
    fn local_addr(&self) -> SocketAddr {
        address_of(self.node)
    }

    async fn connect(&self, address: &str) -> io::Result<Duplex> {
        let address: SocketAddr = address.parse().map_err(io::Error::other)?;
        let to = NodeId(address.port().into());
        let listening = || self.network.topology().hosts.get(&to).cloned();
        listening().ok_or(ErrorKind::HostUnreachable)?;
        let out = self.network.link(self.node, to);
        let back = self.network.link(to, self.node);
        rt::sleep(out.delay() + back.delay()).await;
        let peer = loop {
            match listening().filter(|peer| peer.has_power.load(Relaxed)) {
                Some(peer) if !out.is_cut() && !back.is_cut() => break peer,
                _ => rt::sleep(RETRANSMIT_INTERVAL).await,
            }
        };
        if peer.lifeline.is_dead() {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let (ours, their_reader) = out.open();
        let (theirs, our_reader) = back.open();
        let sink = Socket { pipe: theirs, owner: Arc::clone(&peer) }.into_sink();
        let accepted = peer.backlog.try_send(Duplex { sink, stream: Box::pin(their_reader) });
        accepted.map_err(|_| ErrorKind::ConnectionRefused)?;
        let sink = Socket { pipe: ours, owner: Arc::clone(&self.own) }.into_sink();
        Ok(Duplex { sink, stream: Box::pin(our_reader) })
    }

    async fn accept(&self) -> Duplex {
        self.accepted.lock().await.recv().await.expect("the endpoint holds a sender")
    }
}
