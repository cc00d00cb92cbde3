//! The work in flight and the waiting work of one class, by table.
//!
//! # Invariants
//!
//! - The work of one table is admitted in the order of its arrival.
//! - `turns` lists exactly the tables that have waiting work.
//!
//! Tested by `admission/tests.rs`.

use meridian_base::TableId;
use meridian_runtime as rt;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::oneshot;

/// Among this many tables at the front of the queue, the one with the least work in flight is chosen.
const CANDIDATES: usize = 8;
/// A table that has waited this long is not passed over, because its work in flight may be stuck.
const PASSED_OVER_MAX: Duration = Duration::from_millis(250);

/// Admitted work.
#[derive(Debug, Clone, Copy)]
pub struct Grant {
    pub table: TableId,
    pub cost: u64,
    pub admitted_at: rt::Instant,
}

pub struct Waiter {
    pub cost: u64,
    pub arrived: rt::Instant,
    /// Dropping this sender refuses the work.
    pub turn: oneshot::Sender<Grant>,
}

#[derive(Default)]
pub struct Share {
    pub in_flight: u64,
    pub waiting_cost: u64,
    pub waiting: VecDeque<Waiter>,
}

#[derive(Default)]
pub struct FairQueue {
    shares: BTreeMap<TableId, Share>,
    turns: VecDeque<TableId>,
}

impl FairQueue {
    pub fn share(&self, table: TableId) -> Option<&Share> {
        self.shares.get(&table)
    }

    /// The tables that have work in flight or waiting.
    pub fn active_tables(&self) -> u64 {
        self.shares.len() as u64
    }

    pub fn waiting_tables(&self) -> u64 {
        self.turns.len() as u64
    }

    pub fn begin(&mut self, grant: Grant) {
        self.shares.entry(grant.table).or_default().in_flight += grant.cost;
    }

    pub fn end(&mut self, grant: Grant) {
        let Some(share) = self.shares.get_mut(&grant.table) else { return };
        share.in_flight -= grant.cost;
        if share.in_flight == 0 && share.waiting.is_empty() {
            self.shares.remove(&grant.table);
        }
    }

    pub fn push(&mut self, table: TableId, waiter: Waiter) {
        let share = self.shares.entry(table).or_default();
        if share.waiting.is_empty() {
            self.turns.push_back(table);
        }
        share.waiting_cost += waiter.cost;
        share.waiting.push_back(waiter);
        debug_assert!(self.turns.len() <= self.shares.len(), "a table has more than one turn");
    }

    /// Removes the work whose turn is next.
    pub fn pop(&mut self, now: rt::Instant) -> Option<(TableId, Waiter)> {
        let candidates = self.turns.iter().take(CANDIDATES).enumerate();
        let (index, table) = candidates.min_by_key(|(_, table)| {
            let share = &self.shares[*table];
            let has_waited_long =
                share.waiting.front().is_some_and(|it| it.arrived + PASSED_OVER_MAX < now);
            if has_waited_long { 0 } else { share.in_flight }
        })?;
        let table = *table;
        let share = self.shares.get_mut(&table)?;
        let waiter = share.waiting.pop_front()?;
        share.waiting_cost -= waiter.cost;
        debug_assert!(
            !share.waiting.is_empty() || share.waiting_cost == 0,
            "a table has a waiting cost but no waiting work"
        );
        self.turns.remove(index);
        if !share.waiting.is_empty() {
            self.turns.push_back(table);
        } else if share.in_flight == 0 {
            self.shares.remove(&table);
        }
        Some((table, waiter))
    }

    /// Refuses the work that has waited for longer than `wait_max`.
    pub fn expire(&mut self, now: rt::Instant, wait_max: Duration) {
        let shares = &mut self.shares;
        self.turns.retain(|table| {
            let Some(share) = shares.get_mut(table) else { return false };
            while let Some(cost) =
                share.waiting.front().filter(|it| it.arrived + wait_max < now).map(|it| it.cost)
            {
                share.waiting.pop_front();
                share.waiting_cost -= cost;
            }
            let has_waiters = !share.waiting.is_empty();
            if !has_waiters && share.in_flight == 0 {
                shares.remove(table);
            }
            has_waiters
        });
    }
}
