//! The address book of a node and calls to those in it.
//!
//! # Invariants
//!
//! - A node is dialled as soon as it is added to the address book, not at the first call, so the
//!   silence of every peer is known.
//! - This node is never in its own book.
//!
//! Tested by `tests/`.

use meridian_derive::ThreadSafe;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use meridian_base::{NodeId, boxed};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::client::lanes::Lanes;
use crate::client::session::{self, Reader};
use crate::connection::dial::{DialError, Purpose, dial};
use crate::connection::frame_reader::Heard;
use crate::meter::Meter;
use crate::{CallError, Kind, LinkState, Payload, PeerAddress, PeerConfig, transfer};

/// The peers of a node. Clones are the same; the last one to go closes every connection.
#[derive(Clone, ThreadSafe)]
pub struct Peers(Arc<Inner>);

struct Inner {
    config: PeerConfig,
    links: RwLock<BTreeMap<NodeId, Arc<Lanes>>>,
    meter: Meter,
    changes: Arc<watch::Sender<u64>>,
}

impl Peers {
    /// An empty address book. Needs a tokio runtime from the first address on.
    pub fn new(config: PeerConfig) -> Peers {
        Peers(Arc::new(Inner {
            config,
            links: RwLock::default(),
            meter: Meter::new(),
            changes: Arc::new(watch::Sender::new(0)),
        }))
    }

    /// What this node presents to its peers in handshakes.
    pub fn identity(&self) -> &crate::Identity {
        &self.0.config.identity
    }

    /// Enters a peer, or moves it. The same address again changes nothing; this node itself and
    /// node 0 are left out.
    pub fn set_address(&self, node: NodeId, address: PeerAddress) {
        if node == NodeId(0) || node == self.0.config.identity.node() {
            return;
        }
        let mut links = self.0.links.write().unwrap_or_else(PoisonError::into_inner);
        match links.get(&node) {
            Some(lanes) => lanes.follow(&address),
            None => {
                let Inner { config, meter, changes, .. } = &*self.0;
                let lanes = Lanes::start(node, &address, config, meter, changes);
                links.insert(node, Arc::new(lanes));
            }
        }
    }

    /// Forgets a peer. Calls on their way still get their answers.
    pub fn remove_address(&self, node: NodeId) {
        self.0.links.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
    }

    /// Where a peer is, as far as known.
    pub fn address(&self, node: NodeId) -> Option<PeerAddress> {
        Some(self.find(node)?.address())
    }

    /// Calls a peer and waits for its answer, at most `timeout`; with [`Kind::Replicate`] that long again
    /// whenever the answers on its connection have come nearer to it meanwhile.
    pub async fn call(
        &self,
        to: NodeId,
        kind: Kind,
        payload: impl Payload,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.find(to).ok_or(CallError::NotSent)?;
        link.call(kind, payload, timeout).await
    }

    /// Calls whichever node listens at an address, on a separate connection; used for seeds. A
    /// refused handshake (wrong secret, another cluster) returns [`CallError::Refused`] with the
    /// reason.
    pub async fn call_addr(
        &self,
        addr: &str,
        kind: Kind,
        payload: impl Payload,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let config = &self.0.config;
        let deadline = Instant::now() + timeout;
        let address = PeerAddress { addr: addr.to_owned(), region: String::new() };
        let dialling = dial(config, &address, NodeId(0), Purpose::Session, Heard::new());
        let dialled = match timeout_at(deadline, dialling).await {
            Ok(Ok(dialled)) => dialled,
            Ok(Err(refused @ DialError::Refused { .. })) => {
                return Err(CallError::Refused(refused.to_string()));
            }
            Ok(Err(DialError::Unreachable { .. })) | Err(_) => return Err(CallError::NotSent),
        };
        let (session, reader) = session::start(dialled, true, &config.timing, &self.0.meter);
        tokio::select! {
            biased;
            result = session.call(kind, payload, deadline) => result,
            never = listen(reader) => match never {},
        }
    }

    /// Whether a process with this node's id, and not of another cluster, answers at an address.
    #[boxed]
    pub async fn has_own_id(&self, addr: &str, timeout: Duration) -> bool {
        let config = &self.0.config;
        let address = PeerAddress { addr: addr.to_owned(), region: String::new() };
        let dialling = dial(config, &address, NodeId(0), Purpose::Session, Heard::new());
        let dialled = tokio::time::timeout(timeout, dialling).await;
        matches!(dialled, Ok(Err(DialError::Refused { is_same_id: true, .. })))
    }

    /// Sends a stream of chunks to a peer, on a connection of its own and as fast as the peer
    /// takes them, and waits for its answer. An `Err` chunk gives up, and the peer is told.
    /// There is no deadline; a peer that is silent for too long ends it as unknown.
    pub async fn transfer<S>(
        &self,
        to: NodeId,
        kind: Kind,
        header: impl Payload,
        chunks: S,
    ) -> Result<Bytes, CallError>
    where
        S: Stream<Item = Result<Bytes, String>> + Send + 'static,
    {
        let address = self.address(to).ok_or(CallError::NotSent)?;
        let dialled =
            match dial(&self.0.config, &address, to, Purpose::Transfer, Heard::new()).await {
                Ok(dialled) => dialled,
                Err(_) => return Err(CallError::NotSent),
            };
        let timing = &self.0.config.timing;
        transfer::send(dialled, kind, header, chunks, timing, self.0.meter.clone()).await
    }

    /// Whether an injected fault would drop this request.
    pub fn drops(&self, kind: Kind, payload: &[u8]) -> bool {
        self.0.config.switch.faults().drops(kind, payload)
    }

    /// How the link to a peer is; not connected and never heard if it is not in the book.
    pub fn link(&self, node: NodeId) -> LinkState {
        self.find(node).map(|link| link.state()).unwrap_or_default()
    }

    /// The version of the peer protocol that is spoken with a peer; none while it is not connected.
    pub fn protocol(&self, node: NodeId) -> Option<u32> {
        self.find(node)?.protocol()
    }

    /// The network round trip to a peer: the fastest recent call of [`Kind::Control`]. None while the peer is not
    /// connected, or if there was no such call.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.find(node)?.round_trip()
    }

    /// How all links are.
    pub fn links(&self) -> BTreeMap<NodeId, LinkState> {
        let links = self.0.links.read().unwrap_or_else(PoisonError::into_inner);
        links.iter().map(|(node, link)| (*node, link.state())).collect()
    }

    /// Changes whenever a link connects or breaks: a hint to check [`Peers::links`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    fn find(&self, node: NodeId) -> Option<Arc<Lanes>> {
        self.0.links.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }
}

/// Listens until the session ends, then ends its calls and waits for ever.
async fn listen(mut reader: Reader) -> std::convert::Infallible {
    reader.run().await;
    drop(reader);
    std::future::pending().await
}
