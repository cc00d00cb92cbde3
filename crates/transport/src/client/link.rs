//! A link to one peer, which dials it, maintains a session and reconnects.
//!
//! # Invariants
//!
//! - At most one session takes calls at any time.
//! - A changed address or node id takes effect immediately. Failed attempts back off from
//!   `backoff_min` to `backoff_max`.
//! - When the urgent session is lost, the dormant ones are replaced, because they would not notice the same fault.
//! - A problem is logged when it appears or changes, not at every attempt.
//!
//! Tested by `tests/links.rs`.

use meridian_derive::ThreadSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use meridian_base::NodeId;
use meridian_runtime as rt;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::lanes::Lane;
use crate::client::session::{self, End, Reader, Session};
use crate::connection::dial::{DialError, Dialled, Purpose, Secrecy, dial};
use crate::connection::frame_reader::Heard;
use crate::meter::{Meter, PeerMeter};
use crate::poison::lock;
use crate::{CallError, PeerConfig};

/// Where a peer is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    pub addr: String,
    /// Its region, for the delay before the peer itself has said it; empty when not known.
    pub region: String,
}

/// How the link to a peer is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinkState {
    /// Whether calls go out now.
    pub connected: bool,
    /// How long ago the peer was last heard; `None` if never. A peer that lives is heard every
    /// keepalive interval (500 ms).
    pub silent: Option<Duration>,
    /// For how long there has been no session, counted from the link's creation if there never was one. A peer
    /// that refuses the handshake is heard, but stays disconnected. `None` while connected, or without a link.
    pub disconnected: Option<Duration>,
    /// Why it is not connected, as far as known.
    pub problem: Option<String>,
}

/// A link to one peer. Dropping it ends its session.
pub(crate) struct Link {
    shared: Arc<Shared>,
    task: AbortHandle,
}

#[derive(ThreadSafe)]
struct Shared {
    to: NodeId,
    lane: Lane,
    config: PeerConfig,
    meter: Meter,
    /// Of the lane that tells how the peer is.
    peer_meter: Option<PeerMeter>,
    address: watch::Sender<PeerAddress>,
    session: watch::Sender<Option<Arc<Session>>>,
    /// Wakes the calls that wait for a session. A watch channel would wake them in a random order.
    session_changed: Notify,
    /// Of the last connection whose handshake the peer completed or refused. A node that is cut off by a fault
    /// still accepts connections, because it cannot tell who calls before the handshake.
    heard: Mutex<Arc<Heard>>,
    disconnected_at: Mutex<Option<Instant>>,
    problem: Mutex<Option<String>>,
    /// Counts what happens to the links of this node.
    changes: Arc<watch::Sender<u64>>,
    /// Shared by the links to one peer.
    urgent_lost: Arc<Notify>,
}

impl Link {
    /// Starts to dial a peer.
    pub(crate) fn start(
        to: NodeId,
        lane: Lane,
        address: PeerAddress,
        config: PeerConfig,
        meter: Meter,
        changes: Arc<watch::Sender<u64>>,
        urgent_lost: Arc<Notify>,
    ) -> Link {
        let shared = Arc::new(Shared {
            to,
            lane,
            config,
            meter,
            peer_meter: (lane == Lane::Urgent).then(|| PeerMeter::new(to)),
            address: watch::Sender::new(address),
            session: watch::Sender::new(None),
            session_changed: Notify::new(),
            heard: Mutex::new(Heard::new()),
            disconnected_at: Mutex::new(Some(Instant::now())),
            problem: Mutex::new(None),
            changes,
            urgent_lost,
        });
        shared.meter_connected(false);
        let task = rt::spawn(shared.clone().run()).abort_handle();
        Link { shared, task }
    }

    /// Follows the peer to an address, if it is a new one.
    pub(crate) fn follow(&self, address: PeerAddress) {
        self.shared.address.send_if_modified(|current| {
            let moved = *current != address;
            if moved {
                *current = address;
            }
            moved
        });
    }

    /// Where the peer is.
    pub(crate) fn address(&self) -> PeerAddress {
        self.shared.address.borrow().clone()
    }

    /// How the link is.
    pub(crate) fn state(&self) -> LinkState {
        LinkState {
            connected: self.shared.session.borrow().is_some(),
            silent: lock(&self.shared.heard).ago(),
            disconnected: lock(&self.shared.disconnected_at).map(|at| at.elapsed()),
            problem: lock(&self.shared.problem).clone(),
        }
    }

    /// The version of the peer protocol that the session speaks, if there is one.
    pub(crate) fn protocol(&self) -> Option<u32> {
        self.shared.session.borrow().as_ref().map(|session| session.protocol())
    }

    /// The round trip that the session measured, if there is one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.shared.session.borrow().as_ref()?.round_trip()
    }

    /// The session that takes calls; waits briefly for one.
    pub(crate) async fn session(&self, deadline: Instant) -> Result<Arc<Session>, CallError> {
        if let Some(session) = &*self.shared.session.borrow() {
            return Ok(session.clone());
        }
        // Boxed, because it is rare and would enlarge the future of every call.
        Box::pin(self.next_session(deadline)).await
    }

    async fn next_session(&self, deadline: Instant) -> Result<Arc<Session>, CallError> {
        let grace = deadline.min(Instant::now() + self.shared.config.timing.connect_grace);
        loop {
            let changed = self.shared.session_changed.notified();
            if let Some(session) = &*self.shared.session.borrow() {
                return Ok(session.clone());
            }
            timeout_at(grace, changed).await.map_err(|_| CallError::NotSent)?;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        self.shared.meter_connected(false);
    }
}

impl Shared {
    async fn run(self: Arc<Shared>) {
        let timing = self.config.timing.clone();
        let mut backoff = timing.backoff_min;
        let mut first = true;
        loop {
            let address = self.address.borrow().clone();
            let node = self.config.identity.node();
            let heard = Heard::new();
            let dialling = dial(&self.config, &address, self.to, Purpose::Session, heard.clone());
            let dialled = tokio::select! {
                biased;
                () = self.moved(&address, node) => continue,
                dialled = dialling => dialled,
            };
            if !matches!(dialled, Err(DialError::Unreachable { .. })) && heard.ago().is_some() {
                *lock(&self.heard) = heard;
            }
            match dialled {
                Ok(dialled) => {
                    if let Some(meter) = &self.peer_meter {
                        self.report(&address, &dialled);
                        meter.encrypted(dialled.secrecy == Secrecy::Encrypted);
                    }
                    let (session, reader) =
                        session::start(dialled, self.lane == Lane::Urgent, &timing, &self.meter);
                    if !std::mem::take(&mut first)
                        && let Some(meter) = &self.peer_meter
                    {
                        meter.reconnected();
                    }
                    let begin = Instant::now();
                    self.live(session, reader, &address, node).await;
                    // A session that lived is dialled again at once; one that did not, is not.
                    if begin.elapsed() >= timing.backoff_max {
                        backoff = timing.backoff_min;
                        continue;
                    }
                }
                Err(error) => self.failed(&error),
            }
            tokio::select! {
                biased;
                () = self.moved(&address, node) => backoff = timing.backoff_min,
                () = sleep(backoff) => {}
            }
            backoff = (backoff * 2).min(timing.backoff_max);
        }
    }

    fn report(&self, address: &PeerAddress, Dialled { peer, secrecy, .. }: &Dialled) {
        let (address, region) = (&address.addr, &peer.region);
        tracing::info!(peer = %self.to, address, region, "connected to a peer");
        if let Secrecy::Missing(reason) = secrecy {
            tracing::warn!(peer = %self.to, address, reason, "the connection to a peer is not encrypted");
        }
    }

    /// Waits until the peer or this node is no longer who or where it was.
    async fn moved(&self, address: &PeerAddress, node: NodeId) {
        let mut addresses = self.address.subscribe();
        let mut identity = self.config.identity.watch();
        // Neither sender can be gone: both are held by `self`.
        tokio::select! {
            biased;
            _ = addresses.wait_for(|current| current != address) => {}
            _ = identity.wait_for(|who| who.node != node) => {}
        }
    }

    /// Lets a session take calls until it ends.
    async fn live(
        &self,
        session: Session,
        mut reader: Reader,
        address: &PeerAddress,
        node: NodeId,
    ) {
        self.connected(Some(Arc::new(session)));
        *lock(&self.problem) = None;
        let heard = Arc::clone(reader.heard());
        let is_doubtful = async {
            loop {
                self.urgent_lost.notified().await;
                if heard.is_dormant() {
                    return;
                }
            }
        };
        let end = tokio::select! {
            biased;
            () = self.moved(address, node) => End::Closing,
            () = is_doubtful => End::Lost("the urgent connection was lost".to_owned()),
            end = reader.run() => end,
        };
        self.connected(None);
        match end {
            End::Closing => {
                rt::spawn(reader.drain());
            }
            End::Lost(reason) => {
                let lane = self.lane;
                tracing::info!(peer = %self.to, ?lane, address = address.addr, reason, "lost the connection to a peer");
                *lock(&self.problem) = Some(reason);
                if lane == Lane::Urgent {
                    self.urgent_lost.notify_waiters();
                }
            }
        }
    }

    fn connected(&self, session: Option<Arc<Session>>) {
        self.meter_connected(session.is_some());
        *lock(&self.disconnected_at) = session.is_none().then(Instant::now);
        self.session.send_replace(session);
        self.session_changed.notify_waiters();
        if self.lane == Lane::Urgent {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    fn meter_connected(&self, connected: bool) {
        if let Some(meter) = &self.peer_meter {
            meter.connected(connected);
        }
    }

    fn failed(&self, error: &DialError) {
        let text = error.to_string();
        let mut problem = lock(&self.problem);
        if problem.as_ref() == Some(&text) {
            return;
        }
        match error {
            // Once for each peer.
            _ if self.lane != Lane::Urgent => {}
            DialError::Refused { .. } => tracing::warn!(peer = %self.to, error = text, "refused"),
            DialError::Unreachable { .. } => tracing::info!(peer = %self.to, error = text),
        }
        *problem = Some(text);
    }
}
