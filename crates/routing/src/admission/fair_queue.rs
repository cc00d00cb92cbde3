//! The work in flight and the waiting work, by table.
//!
//! A table's queue *stands* from the time at which its work waits too long until it is empty. More work then arrives
//! than can be served, and in the order of arrival every client would time out just before its response.
//!
//! # Invariants
//!
//! - `turns` lists exactly the tables that have waiting work.
//! - A table whose work gets its turns promptly loses none of it.
//! - Held work is never shed, and neither is a backlog that is shrinking.
//!
//! Tested by `tests.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Among this many tables at the front of the queue, the one with the least work in flight is chosen.
const CANDIDATES: usize = 8;
/// A table that has had no turn for this long is not passed over, because its work in flight may be stuck.
const PASSED_OVER_MAX: Duration = Duration::from_millis(100);
/// A queue begins to stand when it has more than its table's share of these waiters, and the oldest has waited for
/// `STANDING_WAIT`.
const SHORT_QUEUE_WAITERS_MAX: usize = 64;
const STANDING_WAIT: Duration = Duration::from_millis(100);
/// A standing queue sheds the work that has waited for this long.
const SHED_AFTER: Duration = Duration::from_millis(250);
/// Even a short queue stands once its oldest work has waited for this long.
const SHORT_QUEUE_WAIT_MAX: Duration = Duration::from_millis(500);
/// The period over which the work that enters and leaves the queue is compared.
const FLOW_PERIOD: Duration = Duration::from_millis(125);

/// The order in which the work of one table is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    /// The oldest work goes first until the queue stands.
    NewestFirstIfStanding,
}

/// Identifies waiting work, so that it can be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug)]
pub struct Waiter<T> {
    pub cost: u64,
    pub arrived: Duration,
    /// Whether the work has already waited for a failover or a handover. It then keeps its own deadline, and takes
    /// only the capacity that a standing queue leaves.
    pub is_held: bool,
    /// The queue drops this to refuse the work.
    pub turn: T,
}

/// Waiters in the order of their tickets.
type Line<T> = VecDeque<(Ticket, Waiter<T>)>;

struct Share<T> {
    in_flight: u64,
    fresh: Line<T>,
    held: Line<T>,
    is_standing: bool,
    /// When the table last had a turn, or began to wait for one.
    last_turn: Duration,
}

impl<T> Default for Share<T> {
    fn default() -> Self {
        Share {
            in_flight: 0,
            fresh: Line::new(),
            held: Line::new(),
            is_standing: false,
            last_turn: Duration::ZERO,
        }
    }
}

impl<T> Share<T> {
    fn waiters(&self) -> usize {
        self.fresh.len() + self.held.len()
    }

    fn longest_wait(&self, now: Duration) -> Duration {
        let oldest = self.fresh.front().into_iter().chain(self.held.front());
        oldest.map(|(_, waiter)| now.saturating_sub(waiter.arrived)).max().unwrap_or_default()
    }

    fn update_standing(&mut self, waiting_tables: usize, now: Duration) {
        let is_long = self.waiters() * waiting_tables > SHORT_QUEUE_WAITERS_MAX;
        let wait_max = if is_long { STANDING_WAIT } else { SHORT_QUEUE_WAIT_MAX };
        self.is_standing |= self.longest_wait(now) > wait_max;
    }

    fn pop(&mut self, order: Order) -> Option<Waiter<T>> {
        let next = if self.is_standing && order == Order::NewestFirstIfStanding {
            self.fresh.pop_back().or_else(|| self.held.pop_back())
        } else {
            self.held.pop_front().or_else(|| self.fresh.pop_front())
        };
        next.map(|(_, waiter)| waiter)
    }

    /// Returns the number of refused waiters.
    fn refuse_older_than(&mut self, wait: Duration, now: Duration) -> usize {
        let count = self.fresh.iter().take_while(|(_, it)| it.arrived + wait < now).count();
        self.fresh.drain(..count);
        count
    }
}

/// Tells an overload from a burst, by the work that passes through the queue.
#[derive(Default)]
struct Flow {
    period_began: Duration,
    /// Without the held work, which arrives all at once.
    arrived: u64,
    admitted: u64,
    /// Whether the queue failed to shrink in each of the last two periods.
    has_kept_growing: [bool; 2],
}

impl Flow {
    fn advance(&mut self, now: Duration) {
        if now < self.period_began + FLOW_PERIOD {
            return;
        }
        let has_grown = self.arrived > 0 && 9 * self.arrived >= 8 * self.admitted;
        let is_recent = now < self.period_began + 4 * FLOW_PERIOD;
        let has_kept_growing = [has_grown && is_recent, self.has_kept_growing[0]];
        *self = Flow { period_began: now, arrived: 0, admitted: 0, has_kept_growing };
    }

    fn is_sustained(&self) -> bool {
        self.has_kept_growing == [true; 2]
    }
}

/// A queue in which tables, identified by `K`, take turns. `T` wakes a waiter.
pub struct FairQueue<K, T> {
    order: Order,
    shares: BTreeMap<K, Share<T>>,
    turns: VecDeque<K>,
    tickets: u64,
    flow: Flow,
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    pub fn new(order: Order) -> Self {
        FairQueue {
            order,
            shares: BTreeMap::new(),
            turns: VecDeque::new(),
            tickets: 0,
            flow: Flow::default(),
        }
    }

    pub fn has_waiters(&self) -> bool {
        !self.turns.is_empty()
    }

    pub fn waiters(&self, table: K) -> usize {
        self.shares.get(&table).map_or(0, Share::waiters)
    }

    /// Whether work may pass the busy tables and exceed the limit, because its table uses less than half of its share.
    /// `load` is the cost in flight of all tables.
    pub fn is_below_share(&self, table: K, cost: u64, load: u64, limit: u64) -> bool {
        let in_flight = self.shares.get(&table).map_or(0, |share| share.in_flight);
        self.waiters(table) == 0
            && 2 * (in_flight + cost) * self.shares.len() as u64 <= limit
            && load < 2 * limit
    }

    pub fn begin(&mut self, table: K, cost: u64) {
        self.shares.entry(table).or_default().in_flight += cost;
    }

    pub fn end(&mut self, table: K, cost: u64) {
        let Some(share) = self.shares.get_mut(&table) else { return };
        share.in_flight -= cost;
        if share.in_flight == 0 && share.waiters() == 0 {
            self.shares.remove(&table);
        }
    }

    pub fn push(&mut self, table: K, waiter: Waiter<T>) -> Ticket {
        self.flow.advance(waiter.arrived);
        self.flow.arrived += u64::from(!waiter.is_held);
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let share = self.shares.entry(table).or_default();
        if share.waiters() == 0 {
            share.last_turn = waiter.arrived;
            share.is_standing = false;
            self.turns.push_back(table);
        }
        let line = if waiter.is_held { &mut share.held } else { &mut share.fresh };
        line.push_back((ticket, waiter));
        debug_assert!(self.turns.len() <= self.shares.len(), "a table has more than one turn");
        ticket
    }

    /// Removes work if it is still waiting.
    pub fn cancel(&mut self, table: K, ticket: Ticket) {
        let Some(share) = self.shares.get_mut(&table) else { return };
        for line in [&mut share.fresh, &mut share.held] {
            if let Ok(index) = line.binary_search_by_key(&ticket, |(ticket, _)| *ticket) {
                line.remove(index);
            }
        }
        if share.waiters() == 0 {
            self.visit_waiting_tables(|_| {});
        }
    }

    /// Removes the work whose turn is next.
    pub fn pop(&mut self, now: Duration) -> Option<(K, Waiter<T>)> {
        let candidates = self.turns.iter().copied().take(CANDIDATES).enumerate();
        let (index, table) = candidates.min_by_key(|(_, table)| {
            let share = &self.shares[table];
            if share.last_turn + PASSED_OVER_MAX < now { 0 } else { share.in_flight }
        })?;
        let share = self.shares.get_mut(&table)?;
        share.update_standing(self.turns.len(), now);
        let waiter = share.pop(self.order)?;
        self.flow.advance(now);
        self.flow.admitted += 1;
        share.last_turn = now;
        self.turns.remove(index);
        if share.waiters() > 0 {
            self.turns.push_back(table);
        } else if share.in_flight == 0 {
            self.shares.remove(&table);
        }
        Some((table, waiter))
    }

    /// Refuses the work that a standing queue is unlikely to reach. Returns the number of refusals.
    pub fn shed(&mut self, now: Duration) -> usize {
        self.flow.advance(now);
        if !self.flow.is_sustained() {
            return 0;
        }
        let mut refused = 0;
        let waiting_tables = self.turns.len();
        self.visit_waiting_tables(|share| {
            share.update_standing(waiting_tables, now);
            if share.is_standing {
                refused += share.refuse_older_than(SHED_AFTER, now);
            }
        });
        refused
    }

    /// Refuses the work that has waited for longer than `wait_max`, unless it is held.
    pub fn expire(&mut self, now: Duration, wait_max: Duration) {
        self.visit_waiting_tables(|share| {
            share.refuse_older_than(wait_max, now);
        });
    }

    /// Also removes the turns of the tables that no longer have waiters.
    fn visit_waiting_tables(&mut self, mut visit: impl FnMut(&mut Share<T>)) {
        let shares = &mut self.shares;
        self.turns.retain(|table| {
            let Some(share) = shares.get_mut(table) else { return false };
            visit(share);
            let has_waiters = share.waiters() > 0;
            if !has_waiters && share.in_flight == 0 {
                shares.remove(table);
            }
            has_waiters
        });
    }
}
