//! A node's address book, through which it calls its peers.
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

use crate::client::lanes::{Lane, Lanes};
use crate::client::session::{self, Reader};
use crate::connection::dial::{DialError, Purpose, dial};
use crate::connection::frame_reader::Activity;
use crate::meter::Meter;
use crate::{CallError, Kind, LinkState, Payload, PeerAddress, PeerConfig, transfer};

/// The peers of a node. Clones share their state, and dropping the last one closes every connection.
#[derive(Clone, ThreadSafe)]
pub struct Peers(Arc<Inner>);

struct Inner {
    config: PeerConfig,
    links: RwLock<BTreeMap<NodeId, Arc<Lanes>>>,
    meter: Meter,
    changes: Arc<watch::Sender<u64>>,
}

impl Peers {
    /// Creates an empty address book. Adding an address requires a tokio runtime.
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

    /// Adds a peer or updates its address. An unchanged address, this node's own id and the id 0 are ignored.
    pub fn set_address(&self, node: NodeId, address: PeerAddress) {
        if node == NodeId(0) || node == self.0.config.identity.node() {
            return;
        }
        let mut links = self.0.links.write().unwrap_or_else(PoisonError::into_inner);
        match links.get(&node) {
            Some(lanes) => lanes.set_address(&address),
            None => {
                let Inner { config, meter, changes, .. } = &*self.0;
                let lanes = Lanes::start(node, &address, config, meter, changes);
                links.insert(node, Arc::new(lanes));
            }
        }
    }

    /// Removes a peer. Calls in flight still receive their responses.
    pub fn remove_address(&self, node: NodeId) {
        self.0.links.write().unwrap_or_else(PoisonError::into_inner).remove(&node);
    }

    pub fn address(&self, node: NodeId) -> Option<PeerAddress> {
        Some(self.find(node)?.address())
    }

    /// Calls a peer and waits at most `timeout` for its response. For [`Kind::Replicate`], the timeout restarts as long
    /// as earlier calls on the same connection keep receiving responses.
    pub async fn call(
        &self,
        to: NodeId,
        kind: Kind,
        payload: impl Into<Payload>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.find(to).ok_or(CallError::NotSent)?;
        link.call(kind, payload.into(), timeout).await
    }

    /// Calls whichever node listens at an address, on a separate connection; used for seeds. A
    /// refused handshake (wrong secret, another cluster) returns [`CallError::Refused`] with the
    /// reason.
    pub async fn call_addr(
        &self,
        addr: &str,
        kind: Kind,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let config = &self.0.config;
        let deadline = Instant::now() + timeout;
        let address = PeerAddress { addr: addr.to_owned(), region: String::new() };
        let dialling = dial(config, &address, NodeId(0), Purpose::Session, Activity::new());
        let dialled = match timeout_at(deadline, dialling).await {
            Ok(Ok(dialled)) => dialled,
            Ok(Err(refused @ DialError::Refused { .. })) => {
                return Err(CallError::Refused(refused.to_string()));
            }
            Ok(Err(DialError::Unreachable { .. })) | Err(_) => return Err(CallError::NotSent),
        };
        let (session, reader) =
            session::start(dialled, Lane::Urgent, &config.timing, &self.0.meter);
        tokio::select! {
            biased;
            result = session.call(kind, payload, deadline) => result,
            never = listen(reader) => never,
        }
    }

    /// Whether the process at an address uses this node's id, and does not belong to another
    /// cluster.
    #[boxed]
    pub async fn has_same_node_id(&self, addr: &str, timeout: Duration) -> bool {
        let config = &self.0.config;
        let address = PeerAddress { addr: addr.to_owned(), region: String::new() };
        let dialling = dial(config, &address, NodeId(0), Purpose::Session, Activity::new());
        let dialled = tokio::time::timeout(timeout, dialling).await;
        matches!(dialled, Ok(Err(DialError::Refused { is_same_id: true, .. })))
    }

    /// Streams chunks to a peer on a separate connection with flow control, and waits for the response. An `Err` chunk
    /// aborts the transfer and notifies the peer. There is no deadline, but the outcome is unknown if the peer stays
    /// silent for too long.
    pub async fn transfer<S>(
        &self,
        to: NodeId,
        kind: Kind,
        header: Bytes,
        chunks: S,
    ) -> Result<Bytes, CallError>
    where
        S: Stream<Item = Result<Bytes, String>> + Send + 'static,
    {
        let address = self.address(to).ok_or(CallError::NotSent)?;
        let dialled =
            match dial(&self.0.config, &address, to, Purpose::Transfer, Activity::new()).await {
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

    /// The state of the link to a peer. A peer that is not in the address book appears as never connected.
    pub fn link(&self, node: NodeId) -> LinkState {
        self.find(node).map(|link| link.state()).unwrap_or_default()
    }

    /// Whether the last attempt to connect reached the peer, and either side refused because the peer's release is too
    /// old. Such a peer is running, although no call reaches it.
    pub fn is_outdated(&self, node: NodeId) -> bool {
        self.link(node).problem.is_some_and(|problem| crate::legacy::is_outdated(node, &problem))
    }

    /// The negotiated version of the peer protocol; `None` while the peer is not connected.
    pub fn protocol(&self, node: NodeId) -> Option<u32> {
        self.find(node)?.protocol()
    }

    /// The network round trip to a peer: the fastest recent call of [`Kind::Control`]. None while the peer is not
    /// connected, or if there was no such call.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.find(node)?.round_trip()
    }

    /// The states of the links to all peers.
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

/// Reads responses until the session ends, then fails its remaining calls. Never returns.
async fn listen(mut reader: Reader) -> ! {
    reader.run().await;
    drop(reader);
    std::future::pending().await
}
