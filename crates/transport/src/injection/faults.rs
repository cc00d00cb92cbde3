//! Injected network faults that drop, delay and limit traffic without root privileges.
//!
//! The node installs [`FaultRules`] on its [`crate::Switch`]. They apply at once to every connection behind that
//! switch, whether it is new or already open.
//!
//! # Invariants
//!
//! - Without rules, a read, a write or a message costs at most two atomic loads.
//! - A change of the rules wakes everything that the previous rules held back.
//!
//! Tested by `tests/faults.rs`.

mod bandwidth;
mod frames;
mod io;

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use meridian_base::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::Kind;
use crate::poison::lock;

pub use bandwidth::Bandwidth;
pub(crate) use frames::ImpairedFrames;
pub(crate) use io::ImpairedIo;

/// The effect of injected faults on one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Effect {
    /// Nothing gets through, and neither end is notified.
    pub is_cut: bool,
    pub delay: Duration,
}

/// The effect of injected faults on both directions of the connections with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Impairment {
    pub inbound: Effect,
    pub outbound: Effect,
}

/// The network faults of a node. The methods are called for every read and write, and must not block.
pub trait FaultRules: Send + Sync + 'static {
    /// What happens to the traffic with a peer. `node` is 0 if the peer has no id yet.
    fn peer(&self, node: NodeId, region: &str) -> Impairment;

    /// The limit that all connections with the peers of a region share.
    fn bandwidth(&self, _region: &str) -> Option<Arc<Bandwidth>> {
        None
    }

    /// The delay of everything that clients send.
    fn client_delay(&self) -> Duration;

    /// Whether a request, or a transfer with this header, is dropped when it is sent or received.
    fn drops(&self, kind: Kind, payload: &[u8]) -> bool;
}

type Rules = Option<Arc<dyn FaultRules>>;

/// The rules in effect; clones share them.
#[derive(Clone, Default)]
pub(crate) struct Faults(Arc<Shared>);

#[derive(Default)]
struct Shared {
    is_active: AtomicBool,
    rules: watch::Sender<Rules>,
}

impl Faults {
    pub(crate) fn set(&self, rules: Rules) {
        self.0.rules.send_modify(|current| {
            self.0.is_active.store(rules.is_some(), Ordering::SeqCst);
            *current = rules;
        });
    }

    fn is_active(&self) -> bool {
        self.0.is_active.load(Ordering::SeqCst)
    }

    pub(crate) fn drops(&self, kind: Kind, payload: &[u8]) -> bool {
        self.is_active()
            && self.0.rules.borrow().as_ref().is_some_and(|rules| rules.drops(kind, payload))
    }

    /// Waits until neither direction to a peer is cut, as a TCP handshake does.
    pub(crate) async fn wait_until_reachable(&self, node: NodeId, region: &str) {
        let is_reachable = |rules: &Rules| {
            let impairment = rules.as_ref().map(|rules| rules.peer(node, region));
            impairment.is_none_or(|both| !both.inbound.is_cut && !both.outbound.is_cut)
        };
        // The sender is held by `self`.
        let _ = self.0.rules.subscribe().wait_for(is_reachable).await;
    }
}

/// The kind of process at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Party {
    Client,
    /// A peer that has not identified itself yet. No rule applies to it.
    Unidentified,
    Peer(NodeId, String),
}

/// A connection to which the rules apply. Clones share their state.
#[derive(Clone)]
pub(crate) struct Path {
    pub(crate) faults: Faults,
    party: Arc<Mutex<Party>>,
}

impl Path {
    pub(crate) fn new(faults: Faults, party: Party) -> Path {
        Path { faults, party: Arc::new(Mutex::new(party)) }
    }

    pub(crate) fn identify(&self, party: Party) {
        *lock(&self.party) = party;
    }
}

type Timer = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;

/// Follows the rules on behalf of one direction of a connection.
struct Watcher {
    path: Path,
    rules: watch::Receiver<Rules>,
    timer: Option<(Instant, Timer)>,
}

impl Watcher {
    fn new(path: Path) -> Watcher {
        Watcher { rules: path.faults.0.rules.subscribe(), path, timer: None }
    }

    fn is_active(&self) -> bool {
        self.path.faults.is_active()
    }

    fn impairment(&mut self) -> Impairment {
        let Some(rules) = self.rules.borrow_and_update().clone() else {
            return Impairment::default();
        };
        match &*lock(&self.path.party) {
            Party::Client => {
                let inbound = Effect { is_cut: false, delay: rules.client_delay() };
                Impairment { inbound, outbound: Effect::default() }
            }
            Party::Unidentified => Impairment::default(),
            Party::Peer(node, region) => rules.peer(*node, region),
        }
    }

    fn bandwidth(&mut self) -> Option<Arc<Bandwidth>> {
        let rules = self.rules.borrow_and_update().clone()?;
        match &*lock(&self.path.party) {
            Party::Peer(_, region) => rules.bandwidth(region),
            Party::Client | Party::Unidentified => None,
        }
    }

    /// Ready at `due`, or when the rules have changed since they were last read.
    fn poll_until(&mut self, cx: &mut Context<'_>, due: Instant) -> Poll<()> {
        self.timer.take_if(|(at, _)| *at != due);
        let (_, timer) = self.timer.get_or_insert_with(|| {
            let mut rules = self.rules.clone();
            (due, Box::pin(async move { drop(timeout_at(due, rules.changed()).await) }))
        });
        ready!(timer.as_mut().poll(cx));
        self.timer = None;
        Poll::Ready(())
    }
}
