//! The dialler's side of a session, which sends calls and receives responses.
//!
//! # Invariants
//!
//! - When the reader is dropped, every call of the session has ended.
//! - A session that the peer is closing accepts no new calls, but still receives its responses.
//!
//! Tested below, by `tests/calls.rs` and by `tests/links.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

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
    let pending = Arc::new(Pending::default());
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
        let (id, mut answer) = self.pending.open().ok_or(CallError::NotSent)?;
        let ticket = Ticket { pending: &self.pending, id };
        let request = Outgoing::Message { id, kind: Some(kind), role: Role::Request, payload };
        let time = deadline.saturating_duration_since(begin);
        self.outbox.push(request, self.grace.min(time)).await.map_err(|_| CallError::NotSent)?;
        let mut answered = (kind == Kind::Replicate).then(|| self.pending.last_answered());
        let mut waited = timeout_at(deadline, &mut answer).await;
        while waited.is_err()
            && answered.is_some_and(|before| before < self.pending.last_answered().min(id))
        {
            answered = Some(self.pending.last_answered());
            waited = timeout(time, &mut answer).await;
        }
        let result = match waited {
            Ok(Ok(result)) => result,
            // Whoever takes a call out of the table answers it.
            Ok(Err(_)) => Err(CallError::Unknown),
            Err(_) => match self.pending.give_up(id) {
                Some(error) => Err(error),
                None => answer.try_recv().unwrap_or(Err(CallError::Unknown)),
            },
        };
        drop(ticket);
        if result.is_ok() {
            let took = begin.elapsed();
            self.meter.round_trip(kind, took);
            if kind == Kind::Control {
                self.round_trips.record(took);
            }
        }
        result
    }
}

/// Takes a call out of the table when its caller goes away.
struct Ticket<'a> {
    pending: &'a Pending,
    id: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.pending.give_up(self.id);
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

    /// Reads answers until the session ends. May be dropped and called again.
    pub(crate) async fn run(&mut self) -> End {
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

#[cfg(test)]
mod tests {
    use futures_util::future::{join, join_all};

    use super::*;

    /// Five calls with a limit of 60 s, of which the given ones are answered, one every 35 s. Gives for each call
    /// whether it got its answer, and the second at which it ended.
    async fn ends(kind: Kind, answered: &[u64]) -> Vec<(bool, u64)> {
        let (pending, meter) = (Arc::new(Pending::default()), Meter::new());
        let (outbox, _packer) = Outbox::new(Some(pending.clone()), meter.clone());
        let session = Session {
            pending,
            outbox,
            meter,
            grace: Duration::ZERO,
            protocol: 1,
            faults: Faults::default(),
            round_trips: RoundTrips::default(),
        };
        let begin = Instant::now();
        let calls = (0..5).map(async |_| {
            let answer = session.call(kind, Bytes::new(), begin + Duration::from_secs(60)).await;
            (answer.is_ok(), begin.elapsed().as_secs())
        });
        let peer = async {
            for id in answered {
                tokio::time::sleep(Duration::from_secs(35)).await;
                session.pending.answer([(*id, Ok(Bytes::new()))].into_iter());
            }
        };
        join(join_all(calls), peer).await.0
    }

    #[tokio::test(start_paused = true)]
    async fn only_changes_wait_beyond_their_limit_behind_calls_that_are_answered() {
        assert_eq!(ends(Kind::Replicate, &[1, 2, 3, 4, 5]).await[4], (true, 175));
        assert_eq!(ends(Kind::Item, &[1, 2, 3, 4, 5]).await[4], (false, 60));
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_given_up_when_nothing_ahead_of_them_is_answered() {
        assert_eq!(ends(Kind::Replicate, &[]).await, [(false, 60); 5]);
        assert_eq!(ends(Kind::Replicate, &[1]).await[4], (false, 120));
        assert_eq!(ends(Kind::Replicate, &[2, 3, 4, 5]).await[0], (false, 120), "passed over");
    }
}
