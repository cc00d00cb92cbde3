//! Counts the acknowledged updates whose effect is missing from the final counters, by the move that lost them.
//!
//! # Invariants
//!
//! - The count is a lower bound: an update that was not acknowledged can hide a loss, but never adds one.
//! - A loss is attributed to a planned move only if no fault could have moved the traffic during its period.
//!
//! Tested below, and by `rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::timeline::{Event, EventKind, TrialLog};
use crate::measure::rpo_rto::SECOND;
use crate::scenario::Operation;
use crate::workload::counters::{Counter, Update};
use crate::workload::record::{CallStatus, Nanos};

/// A fault can still move traffic for this long after its end, for example while its nodes restart.
const FAULT_SETTLE_TIME: Nanos = 3 * SECOND;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LostUpdates {
    /// The updates lost in periods with a fault or a forced failover.
    pub failover: u64,
    /// The updates lost in an evacuation or a table move.
    pub evacuation: u64,
    /// The updates lost in a failback or in the abort of an evacuation.
    pub failback: u64,
    /// Counters that are higher than their updates can explain.
    pub excessive: Vec<Counter>,
}

/// Compares the updates with the values at which the regions have converged.
pub fn lost_updates(
    updates: &[Update],
    finals: &BTreeMap<Counter, u64>,
    log: &TrialLog,
) -> LostUpdates {
    let mut by_counter: BTreeMap<Counter, Vec<&Update>> = BTreeMap::new();
    for update in updates {
        by_counter.entry(update.counter).or_default().push(update);
    }
    let mut result = LostUpdates::default();
    for (counter, updates) in by_counter {
        let Some(last) = finals.get(&counter).copied() else { continue };
        let may_count =
            |update: &&&Update| matches!(update.status, CallStatus::Ok | CallStatus::Unknown);
        if last > updates.iter().filter(may_count).count() as u64 {
            result.excessive.push(counter);
        }
        let ended = updates.iter().map(|update| update.ended).max().unwrap_or(counter.period);
        *match planned_move(log, counter.period, ended) {
            None => &mut result.failover,
            Some(Operation::Failback) => &mut result.failback,
            Some(_) => &mut result.evacuation,
        } += count_lost(&updates, last);
    }
    result
}

/// A lower bound on the lost updates of a counter whose final value is `last`. At most `last` updates have survived,
/// and at most one of those that returned the same value.
fn count_lost(updates: &[&Update], last: u64) -> u64 {
    let acknowledged =
        updates.iter().filter(|update| update.status == CallStatus::Ok).count() as u64;
    let values = || updates.iter().filter_map(|update| update.value);
    let surviving: BTreeSet<u64> = values().filter(|value| *value <= last).collect();
    acknowledged.saturating_sub(last).max((values().count() - surviving.len()) as u64)
}

/// The planned move to which the losses of a period are attributed, or `None` if a fault may have caused them.
fn planned_move(log: &TrialLog, began: Nanos, ended: Nanos) -> Option<Operation> {
    // Requests of the first period can still be in flight during the first move.
    let moved = log.moves.iter().rfind(|planned| planned.began <= began).or(log.moves.first())?;
    let disturbs = |event: &Event| {
        // A failback begins by waiting until its region has recovered.
        let is_repaired = moved.operation == Operation::Failback && moved.region == event.region;
        let settle_time = if is_repaired { 0 } else { FAULT_SETTLE_TIME };
        matches!(event.kind, EventKind::Fault | EventKind::Operation(Operation::Fail))
            && event.began <= ended
            && event.ended.is_none_or(|end| end + settle_time > began)
    };
    (!log.events.iter().any(disturbs)).then_some(moved.operation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::timeline::PlannedMove;

    fn update(period_s: u64, status: CallStatus, value: Option<u64>) -> Update {
        let counter = Counter { period: period_s * SECOND, slot: 0 };
        Update { counter, status, value, ended: (period_s + 2) * SECOND }
    }

    /// A number is an increment that returned it; `t`, `u`, `r` and `f` are an acknowledged transaction, and an
    /// unknown, a refused and a failed update.
    fn judged(history: &str, last: u64) -> (u64, bool) {
        let updates = history.split(' ').map(|word| match word {
            "t" => update(0, CallStatus::Ok, None),
            "u" => update(0, CallStatus::Unknown, None),
            "r" => update(0, CallStatus::Refused, None),
            "f" => update(0, CallStatus::Failed, None),
            value => update(0, CallStatus::Ok, value.parse().ok()),
        });
        let updates: Vec<Update> = updates.collect();
        let finals = BTreeMap::from([(updates[0].counter, last)]);
        let found = lost_updates(&updates, &finals, &TrialLog::default());
        (found.failover, !found.excessive.is_empty())
    }

    #[test]
    fn only_acknowledged_updates_are_lost() {
        for (history, last, lost) in [
            ("1 2 t 4", 4, 0),
            ("1 u 3 u 4 r f", 4, 0),
            ("1 2 u", 3, 0),
            ("1 2 3 2 3 4", 4, 2),
            ("1 t 2 3", 3, 1),
            // Unknown updates that took effect make up for the total, but not for the duplicate.
            ("1 2 2 u u", 4, 1),
            // A stranded write has overwritten the newer ones.
            ("1 2 3 4 u u", 2, 2),
        ] {
            assert_eq!(judged(history, last), (lost, false), "{history}");
        }
    }

    #[test]
    fn an_update_that_was_applied_twice_or_despite_its_failure_is_found() {
        assert_eq!(judged("1 3", 3), (0, true));
        assert_eq!(judged("1 f r", 2), (0, true));
    }

    #[test]
    fn a_planned_move_is_blamed_only_without_a_fault() {
        let fault = |region: &str, began: u64, ended: u64| Event {
            region: region.to_owned(),
            began: began * SECOND,
            done: None,
            ended: Some(ended * SECOND),
            kind: EventKind::Fault,
            is_outage: true,
            cuts_replication: false,
        };
        let forced = Event { kind: EventKind::Operation(Operation::Fail), ..fault("a", 11, 20) };
        let table_move = Event { kind: EventKind::Routing, ..fault("a", 10, 11) };
        let moved = |operation, began: u64| PlannedMove {
            operation,
            region: "a".to_owned(),
            began: began * SECOND,
        };
        let moves = vec![moved(Operation::Evacuate, 10), moved(Operation::Failback, 20)];
        // One update is lost in the period from 10 to 12 s, and two in that from 20 to 22 s.
        let updates = [10, 10, 20, 20, 20].map(|period| update(period, CallStatus::Ok, Some(1)));
        let finals = updates.iter().map(|update| (update.counter, 1)).collect();
        for (events, expected) in [
            (vec![], (0, 1, 2)),
            (vec![fault("a", 11, 20)], (1, 0, 2)),
            (vec![table_move], (0, 1, 2)),
            (vec![forced], (1, 0, 2)),
            (vec![fault("a", 15, 21)], (2, 1, 0)),
            (vec![fault("b", 15, 19)], (2, 1, 0)),
            (vec![fault("b", 13, 16), fault("a", 23, 30)], (0, 1, 2)),
        ] {
            let log = TrialLog { events, moves: moves.clone(), ..TrialLog::default() };
            let found = lost_updates(&updates, &finals, &log);
            assert_eq!((found.failover, found.evacuation, found.failback), expected, "{log:?}");
        }
    }
}
