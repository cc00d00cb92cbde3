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
use crate::connection::dial::{DialError, Dialled, Purpose, TlsStatus, dial};
use crate::connection::frame_reader::Activity;
use crate::meter::{Meter, PeerMeter};
use crate::poison::lock;
use crate::{CallError, PeerConfig};

/// The network address and region of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    pub addr: String,
    /// The peer's region, which determines the delay until the handshake reports it. Empty if unknown.
    pub region: String,
}

/// The state of the link to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinkState {
    /// Whether the link has a session that accepts calls.
    pub connected: bool,
    /// The time since data last arrived from the peer; `None` if none ever did. A live peer sends at least once per
    /// keepalive interval (500 ms).
    pub silent: Option<Duration>,
    /// How long the link has had no session, counted from its creation if it never had one. A peer
    /// that refuses the handshake resets `silent`, but stays disconnected. `None` while connected,
    /// or without a link.
    pub disconnected: Option<Duration>,
    /// The reason why the link is disconnected, if it is known.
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
    /// The peer's metrics. Only the urgent link has them, because its state represents the peer.
    peer_meter: Option<PeerMeter>,
    address: watch::Sender<PeerAddress>,
    session: watch::Sender<Option<Arc<Session>>>,
    /// Wakes the calls that wait for a session. A watch channel would wake them in a random order.
    session_changed: Notify,
    /// The activity of the last connection whose handshake the peer completed or refused. Other connections do not
    /// count: a node that is cut off by a fault still accepts them, because it cannot identify the caller before the
    /// handshake.
    activity: Mutex<Arc<Activity>>,
    disconnected_at: Mutex<Option<Instant>>,
    problem: Mutex<Option<String>>,
    /// Incremented whenever an urgent link of this node connects or disconnects.
    changes: Arc<watch::Sender<u64>>,
    /// Notified when the urgent link loses its session. All links to one peer share it.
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
            activity: Mutex::new(Activity::new()),
            disconnected_at: Mutex::new(Some(Instant::now())),
            problem: Mutex::new(None),
            changes,
            urgent_lost,
        });
        shared.meter_connected(false);
        let task = rt::spawn(shared.clone().run()).abort_handle();
        Link { shared, task }
    }

    /// Switches the link to an address, if it has changed.
    pub(crate) fn set_address(&self, address: PeerAddress) {
        self.shared.address.send_if_modified(|current| {
            let is_changed = *current != address;
            if is_changed {
                *current = address;
            }
            is_changed
        });
    }

    pub(crate) fn address(&self) -> PeerAddress {
        self.shared.address.borrow().clone()
    }

    pub(crate) fn state(&self) -> LinkState {
        LinkState {
            connected: self.shared.session.borrow().is_some(),
            silent: lock(&self.shared.activity).silence(),
            disconnected: lock(&self.shared.disconnected_at).map(|at| at.elapsed()),
            problem: lock(&self.shared.problem).clone(),
        }
    }

    /// The protocol version of the current session, if there is one.
    pub(crate) fn protocol(&self) -> Option<u32> {
        self.shared.session.borrow().as_ref().map(|session| session.protocol())
    }

    /// The round trip that the session measured, if there is one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.shared.session.borrow().as_ref()?.round_trip()
    }

    /// Returns the current session, and waits briefly for one if necessary.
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
            let activity = Activity::new();
            let dialling =
                dial(&self.config, &address, self.to, Purpose::Session, activity.clone());
            let dialled = tokio::select! {
                biased;
                () = self.target_changed(&address, node) => continue,
                dialled = dialling => dialled,
            };
            if !matches!(dialled, Err(DialError::Unreachable { .. }))
                && activity.silence().is_some()
            {
                *lock(&self.activity) = activity;
            }
            match dialled {
                Ok(dialled) => {
                    if let Some(meter) = &self.peer_meter {
                        self.log_connected(&address, &dialled);
                        meter.encrypted(dialled.tls_status == TlsStatus::Encrypted);
                    }
                    let (session, reader) =
                        session::start(dialled, self.lane, &timing, &self.meter);
                    if !std::mem::take(&mut first)
                        && let Some(meter) = &self.peer_meter
                    {
                        meter.reconnected();
                    }
                    let begin = Instant::now();
                    self.run_session(session, reader, &address, node).await;
                    // A long-lived session is redialled immediately, and a short-lived one after
                    // the backoff.
                    if begin.elapsed() >= timing.backoff_max {
                        backoff = timing.backoff_min;
                        continue;
                    }
                }
                Err(error) => self.report_failure(&error),
            }
            tokio::select! {
                biased;
                () = self.target_changed(&address, node) => backoff = timing.backoff_min,
                () = sleep(backoff) => {}
            }
            backoff = (backoff * 2).min(timing.backoff_max);
        }
    }

    fn log_connected(&self, address: &PeerAddress, Dialled { peer, tls_status, .. }: &Dialled) {
        let address = &address.addr;
        let region = &peer.region;
        tracing::info!(peer = %self.to, address, region, "connected to a peer");
        if let TlsStatus::Missing(reason) = tls_status {
            tracing::warn!(peer = %self.to, address, reason, "the connection to a peer is not encrypted");
        }
    }

    /// Waits until the peer's address or this node's id changes.
    async fn target_changed(&self, address: &PeerAddress, node: NodeId) {
        let mut addresses = self.address.subscribe();
        let mut identity = self.config.identity.watch();
        // Neither channel can close, because `self` holds both senders.
        tokio::select! {
            biased;
            _ = addresses.wait_for(|current| current != address) => {}
            _ = identity.wait_for(|info| info.node != node) => {}
        }
    }

    /// Makes a session available to callers, and reads its responses until it ends.
    async fn run_session(
        &self,
        session: Session,
        mut reader: Reader,
        address: &PeerAddress,
        node: NodeId,
    ) {
        self.connected(Some(Arc::new(session)));
        *lock(&self.problem) = None;
        let activity = Arc::clone(reader.activity());
        let urgent_lost_while_dormant = async {
            loop {
                self.urgent_lost.notified().await;
                if activity.is_dormant() {
                    return;
                }
            }
        };
        let end = tokio::select! {
            biased;
            () = self.target_changed(address, node) => End::Closing,
            () = urgent_lost_while_dormant => End::Lost("the urgent connection was lost".to_owned()),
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

    fn report_failure(&self, error: &DialError) {
        let text = error.to_string();
        let mut problem = lock(&self.problem);
        if problem.as_ref() == Some(&text) {
            return;
        }
        match error {
            // Only the urgent link logs, so that a problem appears once per peer.
            _ if self.lane != Lane::Urgent => {}
            DialError::Refused { .. } => tracing::warn!(peer = %self.to, error = text, "refused"),
            DialError::Unreachable { .. } => tracing::info!(peer = %self.to, error = text),
        }
        *problem = Some(text);
    }
}
