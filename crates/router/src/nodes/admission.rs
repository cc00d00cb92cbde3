//! Lets requests wait at the [`Gate`] of one node.
//!
//! It needs no timer: responses and probes advance the gate, and each request has its own deadline.
//!
//! Tested by `tests/overload.rs`, and the decisions by `meridian-routing`.

use meridian_routing::admission::{Gate, Sample, Ticket};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Identifies a table in the queue, by a hash of its name. Requests whose table is not known share the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableKey(u32);

impl TableKey {
    pub(crate) fn of(name: &str) -> Self {
        TableKey(crc32fast::hash(name.as_bytes()))
    }
}

type NodeGate = Gate<TableKey, oneshot::Sender<()>>;

pub(crate) struct Admission {
    gate: Mutex<NodeGate>,
    started: Instant,
}

impl Admission {
    pub(crate) fn new() -> Self {
        Admission { gate: Mutex::default(), started: Instant::now() }
    }

    fn gate(&self) -> MutexGuard<'_, NodeGate> {
        self.gate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update<T>(&self, change: impl FnOnce(&mut NodeGate, Duration) -> T) -> T {
        let mut gate = self.gate();
        let now = self.started.elapsed();
        let result = change(&mut gate, now);
        gate.advance(now, |turn| turn.send(()).is_ok());
        result
    }

    /// Admits a request if it need not wait.
    pub(crate) fn try_enter(&self, table: TableKey) -> Option<Slot<'_>> {
        let is_admitted = self.gate().try_enter(table);
        is_admitted.then(|| Slot { admission: self, table, is_sent: false, response: None })
    }

    /// Waits for the request's turn. Returns `None` if the request is throttled, which a held one never is.
    pub(crate) async fn enter(&self, table: TableKey, is_held: bool) -> Option<Slot<'_>> {
        let (sender, turn) = oneshot::channel();
        let ticket = self.update(|gate, now| gate.push(table, is_held, sender, now));
        let mut waiting = Waiting { admission: self, table, ticket, turn };
        (&mut waiting.turn).await.ok()?;
        Some(Slot { admission: self, table, is_sent: false, response: None })
    }

    pub(crate) fn record_probe(&self, took: Duration) {
        self.update(|gate, now| gate.record_probe(took, now));
    }

    /// See [`Gate::set_baseline`].
    pub(crate) fn set_baseline(&self, requests: usize) {
        self.gate().set_baseline(requests as u64);
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.gate().has_waiters()
    }

    pub(crate) fn is_saturated(&self) -> bool {
        self.gate().is_saturated(self.started.elapsed())
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.gate().in_flight() as usize
    }

    pub(crate) fn admitted(&self) -> u64 {
        self.gate().admitted()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.gate().round_trip()
    }
}

/// A place among the requests in flight, until it is dropped.
pub(crate) struct Slot<'a> {
    admission: &'a Admission,
    table: TableKey,
    is_sent: bool,
    pub(crate) response: Option<Sample>,
}

impl Slot<'_> {
    /// Records that the request has a connection. Returns whether the gate has recently throttled other requests.
    pub(crate) fn record_sent(&mut self) -> bool {
        let mut gate = self.admission.gate();
        if !std::mem::replace(&mut self.is_sent, true) {
            gate.record_sent();
        }
        gate.is_throttling(self.admission.started.elapsed())
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.admission.update(|gate, now| {
            if let Some(response) = self.response {
                gate.record_response(response, now);
            }
            gate.leave(self.table, self.is_sent);
        });
    }
}

/// A queued request. Dropping it frees its place in the queue, or a slot that it was given just before.
struct Waiting<'a> {
    admission: &'a Admission,
    table: TableKey,
    ticket: Ticket,
    turn: oneshot::Receiver<()>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.turn.is_terminated() {
            return;
        }
        self.admission.update(|gate, _| match self.turn.try_recv() {
            Ok(()) => gate.leave(self.table, false),
            Err(_) => gate.cancel(self.table, self.ticket),
        });
    }
}
