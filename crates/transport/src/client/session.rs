//! The dialler's side of a session, which sends calls and receives responses.
//!
//! # Invariants
//!
//! - When the reader is dropped, every call of the session has ended.
//! - A session that the peer is closing accepts no new calls, but still receives its responses.
//!
//! Tested by `tests/calls.rs` and `tests/links.rs`.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use crate::client::lanes::Lane;
use crate::client::pending::Pending;
use crate::client::round_trip::RoundTrips;
use crate::config::PAYLOAD_BYTES_MAX;
use crate::connection::dial::{ConnectionGuard, Dialled};
use crate::connection::frame_reader::{Activity, FrameReader};
use crate::connection::keepalive::Keepalives;
use crate::connection::outbound;
use crate::connection::outbox::{Outbox, Outgoing};
use crate::injection::faults::Faults;
use crate::meter::Meter;
use crate::proto::{Message, Role};
use crate::{CallError, Kind, Timing};

/// How long a closing session may wait for its last responses.
const DRAIN_MAX: Duration = Duration::from_secs(30);

/// The calling side of a session.
pub(crate) struct Session {
    pending: Arc<Pending>,
    outbox: Outbox,
    meter: Meter,
    grace: Duration,
    protocol: u32,
    faults: Faults,
    round_trips: RoundTrips,
}

/// The half of a session that receives responses.
pub(crate) struct Reader {
    frame_reader: FrameReader,
    pending: Arc<Pending>,
    meter: Meter,
    _guard: ConnectionGuard,
}

/// How a session ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum End {
    /// The peer is stopping, but still responds to the calls that it has received.
    Closing,
    /// The connection failed, for this reason.
    Lost(String),
}

/// Starts a session on a connection. Unless it is urgent, it becomes dormant while it is unused.
pub(crate) fn start(
    dialled: Dialled,
    lane: Lane,
    timing: &Timing,
    meter: &Meter,
) -> (Session, Reader) {
    let pending = Arc::new(Pending::new());
    let (outbox, packer) = Outbox::new(Some(pending.clone()), meter.clone());
    let faults = dialled.path.faults.clone();
    let round_trips = RoundTrips::default();
    let may_be_dormant = lane != Lane::Urgent;
    // A listener in another region has a longer silence timeout, so keepalives can be less
    // frequent. No failure detection depends on that listener's timeout.
    let interval = timing.keepalive.max(if dialled.is_other_region {
        timing.cross_region_allowance / 2
    } else {
        Duration::ZERO
    });
    let keepalives = Keepalives::new(interval, dialled.frame_reader.activity())
        .dormant_when_idle(may_be_dormant.then(|| pending.clone()));
    let body = outbound::body(
        packer,
        keepalives,
        dialled.delay,
        dialled.path,
        &dialled.peer.incarnation_check,
    );
    // If the receiver is gone, the connection is broken, which the reader detects.
    let _ = dialled.body.send(body);
    let grace = timing.connect_grace;
    let protocol = dialled.peer.protocol;
    let session = Session {
        pending: pending.clone(),
        outbox,
        meter: meter.clone(),
        grace,
        protocol,
        faults,
        round_trips,
    };
    let reader = Reader {
        frame_reader: dialled.frame_reader,
        pending,
        meter: meter.clone(),
        _guard: dialled.guard,
    };
    (session, reader)
}

impl Session {
    /// The negotiated version of the peer protocol.
    pub(crate) fn protocol(&self) -> u32 {
        self.protocol
    }

    /// The fastest recent control call.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.fastest()
    }

    /// Calls the peer and waits for its response until the deadline. The timeout of a [`Kind::Replicate`] call restarts
    /// as long as earlier calls keep receiving responses, because the call is queued behind them.
    pub(crate) async fn call(
        &self,
        kind: Kind,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        check_size(&payload)?;
        if self.faults.drops(kind, &payload) {
            sleep_until(deadline).await;
            return Err(CallError::Unknown);
        }
        let begin = Instant::now();
        let time = deadline.saturating_duration_since(begin);
        let restart = (kind == Kind::Replicate).then_some(time);
        let call = self.pending.open(deadline, restart).ok_or(CallError::NotSent)?;
        let request =
            Outgoing::Message { id: call.id, kind: Some(kind), role: Role::Request, payload };
        self.outbox.push(request, self.grace.min(time)).await.map_err(|_| CallError::NotSent)?;
        let (result, ended) = call.await;
        if result.is_ok() {
            let took = ended - begin;
            self.meter.round_trip(kind, took);
            if kind == Kind::Control {
                self.round_trips.record(took);
            }
        }
        result
    }

    pub(crate) fn pending_calls(&self) -> usize {
        self.pending.count()
    }
}

/// Refuses a payload that no frame can carry.
pub(crate) fn check_size(payload: &Bytes) -> Result<(), CallError> {
    if payload.len() <= PAYLOAD_BYTES_MAX {
        return Ok(());
    }
    Err(CallError::Refused(format!(
        "a message of {} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}",
        payload.len()
    )))
}

impl Reader {
    pub(crate) fn activity(&self) -> &Arc<Activity> {
        self.frame_reader.activity()
    }

    /// Reads responses and enforces deadlines until the session ends. May be dropped and called again.
    pub(crate) async fn run(&mut self) -> End {
        let pending = Arc::clone(&self.pending);
        let mut reading = pin!(self.read());
        poll_fn(|cx| {
            pending.expire(cx);
            reading.as_mut().poll(cx)
        })
        .await
    }

    async fn read(&mut self) -> End {
        loop {
            match self.frame_reader.next().await {
                Ok(frame) => {
                    self.deliver(frame.messages);
                    if frame.closing {
                        return End::Closing;
                    }
                }
                Err(reason) => return End::Lost(reason),
            }
        }
    }

    /// Waits for the remaining responses.
    pub(crate) async fn drain(mut self) {
        let last = async { while self.run().await == End::Closing {} };
        // Calls without a response by then end with an unknown outcome.
        let _ = timeout(DRAIN_MAX, last).await;
    }

    fn deliver(&self, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        self.meter.received(&messages);
        self.pending.answer(messages.into_iter().filter_map(|message| {
            let answer = match message.role() {
                Role::Answer => Ok(message.payload),
                Role::Refusal => {
                    Err(CallError::Refused(String::from_utf8_lossy(&message.payload).into_owned()))
                }
                // Requests come from the dialler only.
                Role::Request => return None,
            };
            Some((message.id, answer))
        }));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.pending.end();
    }
}
