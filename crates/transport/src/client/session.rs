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

use crate::client::pending::Pending;
use crate::client::round_trip::RoundTrips;
use crate::config::PAYLOAD_BYTES_MAX;
use crate::connection::dial::{Dialled, Line};
use crate::connection::frame_reader::{FrameReader, Heard};
use crate::connection::keepalive::Keepalives;
use crate::connection::outbound;
use crate::connection::outbox::{Outbox, Outgoing};
use crate::injection::faults::Faults;
use crate::meter::Meter;
use crate::proto::{Message, Role};
use crate::protocol::DORMANT_SESSIONS;
use crate::{CallError, Kind, Payload, Timing};

/// How long a session that takes no new calls may wait for its last answers.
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

/// The listening side of a session.
pub(crate) struct Reader {
    ear: FrameReader,
    pending: Arc<Pending>,
    meter: Meter,
    _line: Line,
}

/// How a session ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum End {
    /// The peer stops and will still answer.
    Closing,
    /// The connection is of no more use.
    Lost(String),
}

/// Starts a session on a connection. Unless it is urgent, it becomes dormant while it is unused.
pub(crate) fn start(
    dialled: Dialled,
    is_urgent: bool,
    timing: &Timing,
    meter: &Meter,
) -> (Session, Reader) {
    let pending = Arc::new(Pending::new());
    let (outbox, packer) = Outbox::new(Some(pending.clone()), meter.clone());
    let (faults, round_trips) = (dialled.path.faults.clone(), RoundTrips::default());
    let may_be_dormant = !is_urgent && dialled.peer.protocol >= DORMANT_SESSIONS;
    // A listener in another region tolerates a longer silence, and nothing waits for it to notice one.
    let interval =
        timing.keepalive.max(if dialled.is_far { timing.far / 2 } else { Duration::ZERO });
    let keepalives = Keepalives::new(interval, dialled.ear.heard())
        .dormant_without(may_be_dormant.then(|| pending.clone()));
    let body = outbound::body(packer, keepalives, dialled.delay, dialled.path, &dialled.peer.fence);
    // If nobody takes it the connection is broken, which the reader finds out.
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
    let reader = Reader { ear: dialled.ear, pending, meter: meter.clone(), _line: dialled.line };
    (session, reader)
}

impl Session {
    /// The version of the peer protocol that both sides speak.
    pub(crate) fn protocol(&self) -> u32 {
        self.protocol
    }

    /// The fastest recent control call.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.fastest()
    }

    /// Calls the peer and waits for its response until the deadline. The timeout of a
    /// [`Kind::Replicate`] call restarts whenever responses to earlier calls have arrived, or have
    /// just passed it, because it was queued behind those calls.
    pub(crate) async fn call(
        &self,
        kind: Kind,
        payload: impl Payload,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let payload = payload.encode(self.protocol);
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
    pub(crate) fn heard(&self) -> &Arc<Heard> {
        self.ear.heard()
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
            match self.ear.next().await {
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

    /// Waits for the last answers.
    pub(crate) async fn drain(mut self) {
        let last = async { while self.run().await == End::Closing {} };
        // What has no answer by then ends as unknown.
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
