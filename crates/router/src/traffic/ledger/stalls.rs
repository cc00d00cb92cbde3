//! A *stall* is a period in which a flow was not served, although no region was silent and no traffic moved. The loss of
//! a node causes such periods. Drills count them, and the records of regional outages do not.
//!
//! Tested below.

use meridian_admin::types::Interruption;
use std::collections::VecDeque;
use std::time::Duration;

/// A shorter period is within the variation of a healthy table.
pub(super) const STALL_TIME_MIN: Duration = Duration::from_secs(1);
const STALLS_MAX: usize = 32;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stall {
    pub(super) began: Duration,
    pub(super) ended: Option<Duration>,
    pub(super) failed: u64,
    pub(super) last_failed: Option<Duration>,
    pub(super) error: Option<&'static str>,
}

impl Stall {
    /// An interruption without a region. A single error that no request has followed is a doubt.
    pub(super) fn report(&self, unix_ms: impl Fn(Duration) -> u64) -> Interruption {
        let is_doubt = self.ended.is_none() && self.failed == 1;
        Interruption {
            region: String::new(),
            began_ms: unix_ms(self.began),
            ended_ms: self.ended.map(&unix_ms),
            failed: if is_doubt { 0 } else { self.failed },
            last_failed_ms: self.last_failed.map(&unix_ms),
            error: self.error.map(str::to_owned),
        }
    }
}

/// The stalls of one table that can no longer grow.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    kept: VecDeque<Stall>,
    pub(super) dropped_until: Option<Duration>,
}

impl Stalls {
    pub(super) fn iter(&self) -> impl Iterator<Item = Stall> {
        self.kept.iter().copied()
    }

    pub(super) fn add(&mut self, new: Stall) {
        if self.kept.len() >= STALLS_MAX {
            let dropped = self.kept.pop_front().and_then(|it| it.ended.or(it.last_failed));
            self.dropped_until = self.dropped_until.max(dropped);
        }
        self.kept.push_back(new);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, Ledger, Outcome, Request, Sender, Unavailability};
    use super::*;
    use meridian_admin::types::TableTraffic;
    use std::net::Ipv4Addr;
    use std::ops::Range;

    const OK: Outcome = Outcome::Succeeded;
    const TIMEOUT: Outcome = Outcome::Unavailable(Unavailability::Unanswered, "ClientDisconnected");
    const PUT: u16 = 0;
    const TRANSACT: u16 = 1;

    fn call(ledger: &mut Ledger, operation: u16, span_ms: Range<u64>, outcome: Outcome) {
        let request = Request {
            kind: Kind { operation, is_write: true, ..Kind::default() },
            arrived: Duration::from_millis(span_ms.start),
            completed: Duration::from_millis(span_ms.end),
            region: Some(0),
            waited_for: None,
            was_held: false,
        };
        let address = Ipv4Addr::LOCALHOST.into();
        let sender = Sender { key: b"shop", address, is_authenticated: true };
        ledger.record("orders", &sender, &request, outcome, |_| true);
    }

    fn warm() -> Ledger {
        let mut ledger = Ledger::default();
        call(&mut ledger, PUT, 0..1, OK);
        call(&mut ledger, TRANSACT, 0..1, OK);
        ledger
    }

    fn report(ledger: &mut Ledger) -> TableTraffic {
        let mut tables = ledger.report(Duration::from_secs(500), 0, |region| region.to_string());
        assert!(tables[0].interruptions.is_empty());
        ledger.add_stalls(&mut tables, 0);
        tables.remove(0)
    }

    fn stalls(ledger: &mut Ledger) -> Vec<String> {
        let describe =
            |it: &Interruption| format!("{} {:?} {}", it.began_ms, it.ended_ms, it.failed);
        report(ledger).interruptions.iter().map(describe).collect()
    }

    #[test]
    fn one_failing_operation_is_a_stall_while_others_succeed() {
        let mut ledger = warm();
        call(&mut ledger, TRANSACT, 1000..11_000, TIMEOUT);
        assert_eq!(stalls(&mut ledger), ["1000 None 0"]);
        call(&mut ledger, PUT, 11_500..11_510, OK);
        call(&mut ledger, TRANSACT, 12_000..16_000, TIMEOUT);
        assert_eq!(stalls(&mut ledger), ["1000 None 2"]);
        call(&mut ledger, TRANSACT, 17_000..17_010, OK);
        assert_eq!(stalls(&mut ledger), ["1000 Some(17010) 2"]);
        call(&mut ledger, TRANSACT, 30_000..30_010, TIMEOUT);
        call(&mut ledger, TRANSACT, 30_020..30_030, OK);
        assert_eq!(stalls(&mut ledger), ["1000 Some(17010) 2"], "a brief error is no stall");
    }

    #[test]
    fn a_slow_request_is_a_stall_unless_its_flow_was_served_meanwhile() {
        let mut ledger = warm();
        call(&mut ledger, PUT, 2000..2010, OK);
        call(&mut ledger, TRANSACT, 1000..5000, OK);
        call(&mut ledger, PUT, 1000..5000, OK);
        call(&mut ledger, PUT, 10_900..10_910, OK);
        call(&mut ledger, PUT, 1000..11_000, TIMEOUT);
        call(&mut ledger, PUT, 11_000..11_010, OK);
        assert_eq!(stalls(&mut ledger), ["1000 Some(5000) 0"]);
    }

    #[test]
    fn a_flow_that_is_usually_slow_stops_stalling() {
        let mut ledger = warm();
        for time in (1..100).map(|number| 2000 * number) {
            call(&mut ledger, PUT, time..time + 1500, OK);
        }
        assert_eq!(stalls(&mut ledger).len(), 10);
    }

    #[test]
    fn dropped_stalls_are_reported() {
        let mut ledger = warm();
        for time in (1..=STALLS_MAX as u64 + 2).map(|number| 10_000 * number) {
            call(&mut ledger, PUT, time..time + 2000, TIMEOUT);
            call(&mut ledger, PUT, time + 2000..time + 2010, OK);
        }
        assert_eq!(report(&mut ledger).interruptions_dropped_until_ms, Some(12_010));
    }
}
