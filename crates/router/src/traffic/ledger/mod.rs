//! The counts and interruptions of all tables. This module is pure: times and events are passed in.
//!
//! # Invariants
//!
//! - Nothing is stored for a table that does not exist, or for a sender that no node has authenticated.
//! - Every collection is bounded, and the report says when a bound has kept requests from being counted.
//! - No interruption begins without a silence, a move or a hold. Other trouble is a stall, which is reported apart.
//! - Counts never decrease, so errors that only a later event explains count both as application errors and as failed.
//!
//! Tested by `tests.rs`.

mod callers;
mod disturbances;
mod doubts;
mod flow;
mod observation;
mod stalls;
mod table;
#[cfg(test)]
mod tests;
mod timeline;

pub(crate) use observation::{Kind, Outcome, Rejection, Request, Sender, Unavailability};

use callers::{ADDRESSES_MAX, Callers, KEYS_MAX};
use disturbances::{Disturbance, Disturbances};
use flow::{Flow, FlowKey};
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{Interruption, TableTraffic};
use std::collections::BTreeMap;
use std::time::Duration;
use table::Table;

const TABLES_MAX: usize = 10_000;
/// The limit of all tables together, at about 500 bytes each.
const FLOWS_MAX: usize = 50_000;
/// Senders, flows and deleted tables are forgotten after this time without a request.
const IDLE_TIME_MAX: Duration = Duration::from_secs(3600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    tables: BTreeMap<String, Table>,
    flows: usize,
    callers: Callers,
    disturbances: Disturbances,
    /// When a table or a flow last found no room.
    overflowed: Option<Duration>,
    swept: Duration,
}

impl Ledger {
    /// Counts a request for one of its tables. `exists` is not called for a served request of a known table.
    pub(crate) fn record(
        &mut self,
        name: &str,
        sender: &Sender<'_>,
        request: &Request,
        outcome: Outcome,
        exists: impl Fn(&str) -> bool,
    ) {
        let now = request.completed;
        let is_served = matches!(outcome, Outcome::Succeeded | Outcome::Declined);
        let caller = if sender.is_authenticated {
            Some(self.callers.admit(sender, now))
        } else {
            self.callers.find(sender)
        };
        let Some(caller) = caller else { return };
        let has_room = self.tables.len() < TABLES_MAX;
        let table = match self.tables.get_mut(name) {
            Some(table) if is_served || exists(name) => table,
            Some(_) => return,
            None if !is_application_table(name) || !exists(name) => return,
            None if has_room => self.tables.entry(name.to_owned()).or_default(),
            None => {
                self.overflowed = Some(now);
                return;
            }
        };
        let key = FlowKey { caller, kind: request.kind };
        if self.flows >= FLOWS_MAX && !table.flows.contains_key(&key) {
            self.overflowed = Some(now);
            return;
        }
        let flows_before = table.flows.len();
        let has_failed = table.record(key, request, outcome, &self.disturbances);
        self.flows += table.flows.len() - flows_before;
        // No node may be able to authenticate the sender until the interruption ends.
        if has_failed {
            self.callers.admit(sender, now);
        }
    }

    /// Records that the traffic has left a region.
    pub(crate) fn record_move(&mut self, from: usize, now: Duration) {
        let moved = self.disturbances.record_move(from, now);
        self.explain_errors(&moved);
    }

    /// `silent_since` is `None` for a region that responds.
    pub(crate) fn record_health(
        &mut self,
        region: usize,
        silent_since: Option<Duration>,
        now: Duration,
    ) {
        if let Some(silence) = self.disturbances.record_health(region, silent_since, now) {
            self.explain_errors(&silence);
        }
    }

    fn explain_errors(&mut self, new: &Disturbance) {
        for table in self.tables.values_mut() {
            table.explain_errors(new, &self.disturbances);
        }
    }

    /// Forgets what has been idle, unless that was done recently.
    pub(crate) fn sweep(&mut self, now: Duration, exists: impl Fn(&str) -> bool) {
        if now < self.swept + SWEEP_INTERVAL {
            return;
        }
        self.swept = now;
        let oldest = now.saturating_sub(IDLE_TIME_MAX);
        self.callers.forget_before(oldest);
        self.tables.retain(|name, table| {
            table.forget_flows_before(oldest);
            table.last_request >= oldest || exists(name)
        });
        self.flows = self.tables.values().map(|table| table.flows.len()).sum();
        self.overflowed.take_if(|time| *time < oldest);
        self.callers.overflowed.take_if(|time| *time < oldest);
    }

    /// The number of tables whose interruption lasts.
    pub(crate) fn interrupted_tables(&mut self, now: Duration) -> usize {
        self.end_idle_flows(now);
        self.tables.values().filter(|table| table.timeline.is_open()).count()
    }

    fn end_idle_flows(&mut self, now: Duration) {
        self.tables.values_mut().for_each(|table| table.timeline.end_idle_flows(now));
    }

    /// `started_ms` is the Unix time from which the ledger's times count.
    pub(crate) fn report(
        &mut self,
        now: Duration,
        started_ms: u64,
        region_name: impl Fn(usize) -> String,
    ) -> Vec<TableTraffic> {
        self.end_idle_flows(now);
        let unix_ms = |time: Duration| started_ms + time.as_millis() as u64;
        let mut report = Vec::new();
        for (name, table) in &self.tables {
            let interruptions = table.timeline.periods().map(|(period, ended)| Interruption {
                region: region_name(period.region),
                began_ms: unix_ms(period.began),
                ended_ms: ended.map(unix_ms),
                failed: period.failed,
                last_failed_ms: period.last_failed.map(unix_ms),
                error: period.error.map(str::to_owned),
            });
            // A doubt is reported as an interruption that has neither a failed request nor an end.
            let doubts = table.timeline.doubts.iter().map(|doubt| Interruption {
                region: region_name(doubt.region),
                began_ms: unix_ms(doubt.began),
                ended_ms: None,
                failed: 0,
                last_failed_ms: Some(unix_ms(doubt.last_error)),
                error: Some(doubt.code.to_owned()),
            });
            let mut interruptions = Vec::from_iter(interruptions.chain(doubts));
            interruptions.sort_by_key(|it| it.began_ms);
            report.push(TableTraffic {
                table: name.clone(),
                succeeded: table.succeeded,
                application_errors: table.application_errors,
                failed: table.failed,
                last_request_ms: unix_ms(table.last_request),
                last_write_ms: table.last_write.map(unix_ms),
                interruptions,
                interruptions_dropped_until_ms: table.timeline.dropped_until().map(unix_ms),
            });
        }
        report
    }

    /// Adds the stalls of each table to the result of [`Ledger::report`], after its interruptions.
    pub(crate) fn add_stalls(&self, report: &mut [TableTraffic], started_ms: u64) {
        let unix_ms = |time: Duration| started_ms + time.as_millis() as u64;
        for traffic in report {
            let Some(table) = self.tables.get(&traffic.table) else { continue };
            let stalls = table.stalls.iter().chain(table.flows.values().filter_map(Flow::stall));
            traffic.interruptions.extend(stalls.map(|stall| stall.report(unix_ms)));
            let dropped_until_ms = table.stalls.dropped_until.map(unix_ms);
            traffic.interruptions_dropped_until_ms =
                traffic.interruptions_dropped_until_ms.max(dropped_until_ms);
        }
    }

    /// The limit that has kept requests from being counted within the last hour.
    pub(crate) fn exceeded_limit(&self) -> Option<String> {
        if self.overflowed.is_some() {
            return Some(format!(
                "the router counts at most {TABLES_MAX} tables, and {FLOWS_MAX} combinations of table, access key and \
                 operation"
            ));
        }
        self.callers.overflowed.map(|_| {
            format!("the router distinguishes at most {KEYS_MAX} access keys and {ADDRESSES_MAX} client addresses")
        })
    }
}
