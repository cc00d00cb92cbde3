//! The limit of one class of work, and the rules by which it changes.
//!
//! Tested by `admission/tests.rs`.

use super::Class;
use meridian_base::TableId;
use meridian_routing::admission::{FairQueue, Order, RefusalPace, Ticket, Waiter};
use meridian_runtime as rt;
use std::time::Duration;
use tokio::sync::oneshot;

/// The items in flight that keep one core busy, with batches of an efficient size.
const POINT_COST_PER_CORE: u64 = 64;
const POINT_COST_MAX: u64 = 1 << 16;
/// If a ready task waits longer than this, the processor is saturated. The value includes the timer's resolution of 1
/// ms.
const LAG_MAX: Duration = Duration::from_millis(3);
/// The bounds of the uncommitted bytes on a link.
const LINK_BYTES_MIN: u64 = 1 << 20;
const LINK_BYTES_MAX: u64 = 64 << 20;
/// If a write takes this much longer than two round trips, its link is saturated.
const LINK_DELAY_MAX: Duration = Duration::from_millis(250);
/// Work counts against the limit for between one and two such periods.
const LEASE_PERIOD: Duration = Duration::from_millis(125);
/// The point requests that a core refuses in a second without delay, because even a refusal takes up to 0.1 ms.
const REFUSALS_PER_CORE: u64 = 2_000;
/// The requests of one table that may wait in a class.
const WAITERS_MAX: usize = 1 << 16;
/// Half of the requests that a peer's session serves at once, which leaves room for those without a class.
const FORWARDED_WAITERS_MAX: usize = 2048;
/// The bounds of the duration that is assumed for one piece of work when the pause of its class is computed.
const WORK_TIME_MIN: Duration = Duration::from_millis(1);
const WORK_TIME_MAX: Duration = Duration::from_millis(100);

/// The greatest demand of the higher classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    None,
    ScansWait,
    PointRequestsWait,
}

/// Admitted work.
#[derive(Debug, Clone, Copy)]
pub struct Grant {
    table: TableId,
    cost: u64,
    admitted_at: rt::Instant,
}

pub enum Entry {
    Admitted(Grant),
    Queued(Ticket, oneshot::Receiver<Grant>),
    Refused,
}

pub struct Lane {
    class: Class,
    cores: u64,
    limit: u64,
    queue: FairQueue<TableId, oneshot::Sender<Grant>>,
    /// The queue's times count from this moment.
    created: rt::Instant,
    /// The cost in flight that began in the current lease period, and in the previous one.
    leased: [u64; 2],
    period_began: rt::Instant,
    /// A lower class admits nothing before this time.
    resumes_at: rt::Instant,
    /// When the limit of a link was last reduced.
    reduced_at: rt::Instant,
    refusals: RefusalPace,
}

impl Lane {
    pub fn new(class: Class, cores: u64, now: rt::Instant) -> Lane {
        let order =
            if class.is_point() { Order::NewestFirstIfStanding } else { Order::OldestFirst };
        let mut lane = Lane {
            class,
            cores,
            limit: 0,
            queue: FairQueue::new(order),
            created: now,
            leased: [0; 2],
            period_began: now,
            resumes_at: now,
            reduced_at: now,
            refusals: RefusalPace::new(REFUSALS_PER_CORE * cores),
        };
        lane.limit = lane.limit_min();
        lane
    }

    fn limit_min(&self) -> u64 {
        match self.class {
            Class::Point => rt::knobs().point_cost_max.unwrap_or(POINT_COST_PER_CORE * self.cores),
            // Forwarded requests were already admitted by another node, so refusing them wastes the work of two nodes.
            Class::Forwarded => {
                rt::knobs().point_cost_max.unwrap_or(4 * POINT_COST_PER_CORE * self.cores)
            }
            Class::Scan => self.cores,
            // A chunk spends about half of its time waiting for the disk or a peer.
            Class::Background => 2 * self.cores,
            Class::StrongCommit | Class::StrongForward(_) => LINK_BYTES_MIN,
        }
    }

    /// The lower classes leave a core to the point requests that they would otherwise delay.
    fn limit(&self, has_clients: bool) -> u64 {
        match self.class {
            Class::Scan if has_clients => (self.cores - 1).max(1),
            Class::Background if has_clients => self.cores,
            _ => self.limit,
        }
    }

    /// The longest wait for admission. Together, the waits of a forwarded write within a region are shorter than its
    /// sender's timeout, after which its outcome is unknown.
    fn wait_max(&self) -> Option<Duration> {
        match self.class {
            Class::Point => Some(Duration::from_secs(1)),
            Class::Forwarded | Class::StrongCommit | Class::StrongForward(_) => {
                Some(Duration::from_millis(400))
            }
            Class::Scan => Some(Duration::from_millis(1500)),
            Class::Background => None,
        }
    }

    fn is_link(&self) -> bool {
        matches!(self.class, Class::StrongCommit | Class::StrongForward(_))
    }

    pub fn has_waiters(&self) -> bool {
        self.queue.has_waiters()
    }

    fn load(&self) -> u64 {
        self.leased[0] + self.leased[1]
    }

    /// Begins a new lease period when one is due. Links have none, because their bytes count until they are committed.
    fn renew_lease(&mut self, now: rt::Instant) {
        if self.is_link() || now < self.period_began + LEASE_PERIOD {
            return;
        }
        if now < self.period_began + 2 * LEASE_PERIOD {
            self.leased = [0, self.leased[0]];
            self.period_began += LEASE_PERIOD;
        } else {
            self.leased = [0; 2];
            self.period_began = now;
        }
    }

    fn begin(&mut self, table: TableId, cost: u64, now: rt::Instant) -> Grant {
        // Another thread may have begun a period since `now` was read.
        let grant = Grant { table, cost, admitted_at: now.max(self.period_began) };
        self.leased[0] += cost;
        self.queue.begin(table, cost);
        grant
    }

    fn end(&mut self, grant: Grant) {
        self.queue.end(grant.table, grant.cost);
        if grant.admitted_at >= self.period_began {
            self.leased[0] -= grant.cost;
        } else if grant.admitted_at + LEASE_PERIOD >= self.period_began {
            self.leased[1] -= grant.cost;
        }
    }

    pub fn enter(
        &mut self,
        table: TableId,
        cost: u64,
        now: rt::Instant,
        has_clients: bool,
    ) -> Entry {
        self.renew_lease(now);
        let load = self.load();
        let limit = self.limit(has_clients);
        let is_paused = !self.class.is_point() && now < self.resumes_at;
        if !self.has_waiters() && !is_paused && (load == 0 || load + cost <= limit) {
            return Entry::Admitted(self.begin(table, cost, now));
        }
        if (self.class.is_point() || self.is_link())
            && self.queue.is_below_share(table, cost, load, limit)
        {
            return Entry::Admitted(self.begin(table, cost, now));
        }
        let waiters_max =
            if self.class == Class::Forwarded { FORWARDED_WAITERS_MAX } else { WAITERS_MAX };
        if self.wait_max().is_some() && self.queue.waiters(table) >= waiters_max {
            return Entry::Refused;
        }
        let (turn, granted) = oneshot::channel();
        let waiter = Waiter { cost, arrived: now - self.created, is_held: false, turn };
        Entry::Queued(self.queue.push(table, waiter), granted)
    }

    pub fn cancel(&mut self, table: TableId, ticket: Ticket) {
        self.queue.cancel(table, ticket);
    }

    pub fn leave(
        &mut self,
        grant: Grant,
        now: rt::Instant,
        pressure: Pressure,
        round_trip: Duration,
    ) {
        self.end(grant);
        let took = now.saturating_duration_since(grant.admitted_at);
        // A pause of n times the work leaves the class 1 / (n + 1) of a core.
        let pause = match (self.class, pressure) {
            (Class::Scan, Pressure::PointRequestsWait) => 3,
            (Class::Background, Pressure::PointRequestsWait) => 9,
            (Class::Background, Pressure::ScansWait) => 1,
            _ => 0,
        };
        if pause > 0 {
            self.resumes_at =
                self.resumes_at.max(now) + took.clamp(WORK_TIME_MIN, WORK_TIME_MAX) * pause;
        }
        if !self.is_link() {
            return;
        }
        if took <= 2 * round_trip + LINK_DELAY_MAX {
            let growth = if self.has_waiters() { grant.cost / 4 } else { 0 };
            self.limit = (self.limit + growth).min(LINK_BYTES_MAX);
        } else if grant.admitted_at >= self.reduced_at {
            self.limit = (self.limit / 2).max(LINK_BYTES_MIN);
            self.reduced_at = now;
        }
    }

    /// Admits waiting work until the limit is reached. The last piece may exceed it, so a large one needs no idle lane.
    pub fn dispatch(&mut self, now: rt::Instant, has_clients: bool) {
        if !self.has_waiters() || !self.class.is_point() && now < self.resumes_at {
            return;
        }
        self.renew_lease(now);
        let limit = self.limit(has_clients);
        while self.load() < limit
            && let Some((table, waiter)) = self.queue.pop(now - self.created)
        {
            let grant = self.begin(table, waiter.cost, now);
            if waiter.turn.send(grant).is_err() {
                self.end(grant);
            }
        }
    }

    pub fn refusal_delay(&mut self, now: rt::Instant) -> Duration {
        self.refusals.delay(now - self.created)
    }

    pub fn expire(&mut self, now: rt::Instant) {
        if self.class.is_point() {
            self.queue.shed(now - self.created);
        }
        if let Some(wait_max) = self.wait_max() {
            self.queue.expire(now - self.created, wait_max);
        }
    }

    /// Raises the limit of point requests while they wait although the processor has room, and lowers it otherwise.
    /// Returns whether the limit needs further adjustments.
    pub fn adjust(&mut self, lag: Duration) -> bool {
        if !self.class.is_point() || rt::knobs().point_cost_max.is_some() {
            return false;
        }
        let limit = if lag > LAG_MAX {
            self.limit - self.limit / 8
        } else if self.has_waiters() {
            self.limit + self.limit / 8
        } else if self.load() < self.limit / 2 {
            self.limit - self.limit.div_ceil(64)
        } else {
            self.limit
        };
        self.limit = limit.clamp(self.limit_min(), POINT_COST_MAX.max(self.limit_min()));
        self.has_waiters() || self.limit > self.limit_min()
    }
}
