//! Admission control: decides when a piece of work may begin on this node.
//!
//! Each [`Class`] has a limit on the cost of its work in flight, and a queue in which tables take turns. Raft, health
//! checks, replication, archiving and the later steps of a transaction have no class and never wait here.
//! `docs/internals/admission.md` gives the limits and their reasons.
//!
//! # Invariants
//!
//! - Work is refused only before it has begun. Background work is never refused.
//! - Every class is admitted at some rate, whatever the others demand.
//! - Work that waits for something other than the processor stops counting after its lease, so it cannot block a class.
//!
//! Tested by `tests.rs`, and by `tests/operations/node/test_overload.py`.

mod lane;
#[cfg(test)]
mod tests;

use lane::{Entry, Grant, Lane, Pressure};
use meridian_api::timing::{self, Stage};
use meridian_base::TableId;
use meridian_derive::ThreadSafe;
use meridian_routing::admission::Ticket;
use meridian_runtime as rt;
use meridian_runtime::long_work::Priority;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// A write costs as much as one additional item for each 8 KiB.
const BYTES_PER_COST: usize = 8 << 10;
/// Interval between adjustments of the limits for point requests.
const ADJUST_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between checks of the other queues.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long after a point request the lower classes keep capacity free for further point requests.
const CLIENT_ACTIVITY: Duration = Duration::from_secs(1);
/// How long after a throttled request the node reports that it is overloaded.
const THROTTLING_MEMORY: Duration = Duration::from_secs(5);
/// The items and bytes in a piece of background work while clients are active.
const SHORT_CHUNK: Chunk = Chunk { items: 128, bytes: 96 << 10 };
/// A simulation reduces chunks to the size of its steps, but leaves room for several of its small items.
const SIMULATED_CHUNK_BYTES_MIN: usize = 512;

/// A kind of work, in descending order of priority except for the links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Requests of this node's clients. The cost is counted in items.
    Point,
    /// Point requests that other nodes have forwarded. A limit shared with `Point` would let two nodes wait for each
    /// other.
    Forwarded,
    /// Reads of large pages.
    Scan,
    /// One chunk of a backup, restore, import, backfill or replica move.
    Background,
    /// Uncommitted writes of the strong partitions that this node leads. The cost is in bytes, each of which crosses
    /// the link to every other region.
    StrongCommit,
    /// Writes that are forwarded to leaders of strong partitions in the region with this number, in bytes.
    StrongForward(u16),
}

impl Class {
    fn is_point(self) -> bool {
        matches!(self, Class::Point | Class::Forwarded)
    }

    fn label(self) -> &'static str {
        match self {
            Class::Point => "point",
            Class::Forwarded => "forwarded",
            Class::Scan => "scan",
            Class::Background => "background",
            Class::StrongCommit | Class::StrongForward(_) => "link",
        }
    }
}

/// The placeholder in the queues for work that belongs to no table: encoding pages, and moving replicas.
pub const NO_TABLE: TableId = TableId(0);

/// The work has not begun, because too much other work is waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overloaded;

/// The largest piece of background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    pub items: usize,
    pub bytes: usize,
}

/// The cost of a point request for this many items that writes this many bytes.
pub fn cost(items: usize, bytes: usize) -> u64 {
    (items + bytes / BYTES_PER_COST) as u64
}

#[derive(ThreadSafe)]
pub struct Admission {
    cores: u64,
    state: Mutex<State>,
    has_waiters: Notify,
}

#[derive(Default)]
struct State {
    lanes: BTreeMap<Class, Lane>,
    last_point_request: Option<rt::Instant>,
    last_throttled: Option<rt::Instant>,
}

impl State {
    fn pressure(&self) -> Pressure {
        let waits = |class| self.lanes.get(&class).is_some_and(Lane::has_waiters);
        if waits(Class::Point) || waits(Class::Forwarded) {
            Pressure::PointRequestsWait
        } else if waits(Class::Scan) {
            Pressure::ScansWait
        } else {
            Pressure::None
        }
    }

    fn has_clients(&self, now: rt::Instant) -> bool {
        self.last_point_request.is_some_and(|at| now < at + CLIENT_ACTIVITY)
    }
}

impl Default for Admission {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // A simulation must not depend on its machine.
        Admission::new(if rt::simulating() { 2 } else { cores as u64 })
    }
}

impl Admission {
    fn new(cores: u64) -> Self {
        Admission { cores, state: Mutex::default(), has_waiters: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Waits until a piece of work on a table is admitted. The work counts as in flight until the permit is dropped.
    pub async fn admit(
        &self,
        class: Class,
        table: TableId,
        cost: u64,
    ) -> Result<Permit<'_>, Overloaded> {
        self.enter(class, table, cost, class.is_point()).await
    }

    /// Waits for the turn of a Query or Scan, whose size is not known yet. It holds no permit, because it may have to
    /// wait again as a [`Class::Scan`].
    pub async fn await_page_turn(&self, class: Class, table: TableId) -> Result<(), Overloaded> {
        self.enter(class, table, 1, false).await.map(drop)
    }

    /// Records that a Query or Scan has turned out to be a point request.
    pub fn note_small_page(&self) {
        self.state().last_point_request = Some(rt::now());
    }

    async fn enter(
        &self,
        class: Class,
        table: TableId,
        cost: u64,
        is_point_request: bool,
    ) -> Result<Permit<'_>, Overloaded> {
        let now = rt::now();
        let cost = cost.max(1);
        let entry = {
            let mut state = self.state();
            if is_point_request {
                state.last_point_request = Some(now);
            }
            let has_clients = state.has_clients(now);
            let lane =
                state.lanes.entry(class).or_insert_with(|| Lane::new(class, self.cores, now));
            lane.enter(table, cost, now, has_clients)
        };
        let mut waited = Duration::ZERO;
        let grant = match entry {
            Entry::Admitted(grant) => Some(grant),
            Entry::Refused => None,
            Entry::Queued(ticket, turn) => {
                record_stage(class, Stage::Queued);
                self.has_waiters.notify_one();
                let mut waiting = Waiting { admission: self, class, table, ticket, turn };
                let grant = (&mut waiting.turn).await.ok();
                waited = now.elapsed();
                record_wait(class, waited);
                metrics::histogram!("meridian_admission_wait_seconds", "class" => class.label())
                    .record(waited);
                grant
            }
        };
        let Some(grant) = grant else {
            metrics::counter!("meridian_admission_refused_total", "class" => class.label())
                .increment(1);
            if class.is_point() {
                self.record_throttling();
            }
            if class == Class::Point {
                let delay =
                    self.state().lanes.get_mut(&class).map(|it| it.refusal_delay(rt::now()));
                rt::sleep(delay.unwrap_or_default()).await;
                record_wait(class, now.elapsed());
            }
            return Err(Overloaded);
        };
        record_stage(class, Stage::Admitted);
        Ok(Permit { admission: self, class, grant, waited, round_trip: Duration::ZERO })
    }

    /// Waits for the turn of one chunk of background work.
    #[track_caller]
    pub fn admit_background(&self, table: TableId) -> impl Future<Output = Permit<'_>> {
        let worker = std::panic::Location::caller().file();
        async move {
            rt::intercept(rt::Point::Progress(worker)).await;
            self.admit(Class::Background, table, 1).await.expect("background work is never refused")
        }
    }

    /// Whether point requests have arrived recently, so that other work must yield to them.
    pub fn has_clients(&self) -> bool {
        self.state().has_clients(rt::now())
    }

    /// Records that this node, or a router on its behalf, has throttled a request for lack of capacity.
    pub fn record_throttling(&self) {
        self.state().last_throttled = Some(rt::now());
    }

    /// Whether requests have recently been throttled.
    pub fn is_throttling(&self) -> bool {
        self.state().last_throttled.is_some_and(|at| at.elapsed() < THROTTLING_MEMORY)
    }

    /// The priority of the threads that read and encode large pages.
    pub fn scan_priority(&self) -> Priority {
        if self.has_clients() { Priority::Low } else { Priority::Normal }
    }

    /// Reduces the size of a chunk of background work if point requests would have to wait for it.
    pub fn limit_chunk(&self, largest: Chunk) -> Chunk {
        let bytes_max = rt::knobs().step_bytes.unwrap_or(usize::MAX).max(SIMULATED_CHUNK_BYTES_MIN);
        let largest =
            Chunk { items: rt::batch_size(largest.items), bytes: largest.bytes.min(bytes_max) };
        if !self.has_clients() {
            return largest;
        }
        Chunk {
            items: largest.items.min(SHORT_CHUNK.items),
            bytes: largest.bytes.min(SHORT_CHUNK.bytes),
        }
    }

    fn release(&self, class: Class, grant: Grant, round_trip: Duration) {
        let now = rt::now();
        let mut state = self.state();
        let is_lower = matches!(class, Class::Scan | Class::Background);
        let pressure = if is_lower { state.pressure() } else { Pressure::None };
        let has_clients = state.has_clients(now);
        if let Some(lane) = state.lanes.get_mut(&class) {
            lane.leave(grant, now, pressure, round_trip);
            lane.dispatch(now, has_clients);
        }
    }

    /// Adjusts the limits and expires waiting requests, until the node stops. It sleeps while nothing waits.
    pub async fn run(&self) {
        let mut lag = Duration::ZERO;
        loop {
            let Some(interval) = self.tick(lag) else {
                self.has_waiters.notified().await;
                lag = Duration::ZERO;
                continue;
            };
            let due = rt::now() + interval;
            rt::sleep_until(due).await;
            lag = due.elapsed();
        }
    }

    /// `lag` is how long a task that is ready waits for a thread. Returns the time until the next tick, if one is needed.
    fn tick(&self, lag: Duration) -> Option<Duration> {
        let now = rt::now();
        let mut state = self.state();
        let has_clients = state.has_clients(now);
        let intervals = state.lanes.values_mut().filter_map(|lane| {
            let is_adjusting = lane.adjust(lag);
            lane.expire(now);
            lane.dispatch(now, has_clients);
            if is_adjusting {
                Some(ADJUST_INTERVAL)
            } else {
                lane.has_waiters().then_some(CHECK_INTERVAL)
            }
        });
        intervals.min()
    }
}

fn record_stage(class: Class, stage: Stage) {
    if class == Class::Point {
        timing::record(|timing| timing.stage = timing.stage.max(stage));
    }
}

/// Records a wait for admission. A point request waits before it is divided into parts; any other wait belongs to a
/// part.
fn record_wait(class: Class, waited: Duration) {
    match class {
        Class::Point => timing::record(|timing| timing.queued = timing.queued.max(waited)),
        _ => timing::add(|phases| phases.queued += waited),
    }
}

/// The admission of a piece of work, which ends when the permit is dropped.
pub struct Permit<'a> {
    admission: &'a Admission,
    class: Class,
    grant: Grant,
    /// How long the work was queued.
    pub waited: Duration,
    round_trip: Duration,
}

impl Permit<'_> {
    /// Sets the round trip of a link, for which a write must wait even if the link is idle.
    pub fn with_round_trip(mut self, round_trip: Duration) -> Self {
        self.round_trip = round_trip;
        self
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.admission.release(self.class, self.grant, self.round_trip);
    }
}

/// A queued request. Dropping it frees its place in the queue, or a grant that it was given just before.
struct Waiting<'a> {
    admission: &'a Admission,
    class: Class,
    table: TableId,
    ticket: Ticket,
    turn: oneshot::Receiver<Grant>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.turn.is_terminated() {
            return;
        }
        self.turn.close();
        if let Ok(grant) = self.turn.try_recv() {
            self.admission.release(self.class, grant, Duration::ZERO);
        } else if let Some(lane) = self.admission.state().lanes.get_mut(&self.class) {
            lane.cancel(self.table, self.ticket);
        }
    }
}
