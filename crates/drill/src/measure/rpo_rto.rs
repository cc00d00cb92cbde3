//! Computes the RTO from the clients' records. `rpo_rto/losses.rs` computes the RPO and classifies missing writes.
//!
//! # Invariants
//!
//! - Only client-side times on one monotonic clock are compared.
//! - Latency counts from a call's intended start, and an outage ends when a call completes, so neither waiting
//!   clients nor a router that holds requests hide a stall.
//! - A write with an unknown outcome counts neither as missing if it is absent, nor as unexpected if it is present.
//!
//! Tested by `rpo_rto/tests.rs` on histories written by hand.

mod losses;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::{RangeBounds, RangeInclusive};

pub use losses::{Contents, Evidence, Losses, PastTrials, ReplicationCheck, losses};

use crate::workload::record::{CallStatus, Nanos, Record};

/// Nanoseconds in a millisecond.
pub const MS: Nanos = 1_000_000;
/// Nanoseconds in a second.
pub const SECOND: Nanos = 1_000_000_000;

/// The percentage of a window's calls that must be served within the latency limit.
const SERVED_PERCENT_MIN: usize = 99;

/// Shortest window that shows a recovery between two events.
const WINDOW_MIN: Nanos = SECOND / 2;

/// The condition under which the load counts as recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryRule {
    /// Length of the window.
    pub window: Nanos,
    /// Limit of the 99th percentile of the latency within it.
    pub latency_max: Nanos,
    /// Calls that the window should hold at the intended rate.
    pub calls: usize,
}

impl RecoveryRule {
    fn is_met_by(&self, call: &Record) -> bool {
        call.is_served() && call.latency() <= self.latency_max
    }
}

/// The intended start of the first call in `period` that failed or was too slow.
pub fn first_disturbance(
    records: &[Record],
    period: RangeInclusive<Nanos>,
    rule: &RecoveryRule,
) -> Option<Nanos> {
    let bad = records.iter().filter(|call| !rule.is_met_by(call)).map(|call| call.intended);
    bad.filter(|due| period.contains(due)).min()
}

/// The RTO of a fault at `began` (T0): the time until the first call completes of the first window in which at
/// least 99 % of the calls at the intended rate are served within the limit. It is never shorter than the longest
/// time between T0 and `until` in which no call was served. `None` if there is no such window before `until`.
///
/// If requests fail again within a window, the search continues with a later window.
pub fn recovery(
    records: &[Record],
    began: Nanos,
    until: Nanos,
    rule: &RecoveryRule,
) -> Option<Nanos> {
    let recovered = recovered_at(records, began, until, rule)?;
    let served = records.iter().filter(|record| record.is_served() && record.ended >= began);
    let mut ends: Vec<Nanos> = served.map(|record| record.ended).collect();
    // An interruption that has begun by `until` counts to its end. The time after the last response does not count,
    // because the load has been stopped.
    let next = ends.iter().copied().filter(|end| *end >= until).min();
    let last = next.or(ends.iter().copied().max()).unwrap_or(began);
    ends.retain(|end| *end <= last);
    Some((recovered - began).max(gap_within(ends, began, last)))
}

/// The worst RTO of several events, given in order of time. Clients have recovered from an event if the load is
/// good for half of the time until the next event, or for the whole window if that is shorter. Otherwise the outage
/// is measured from the earlier event.
pub fn worst_recovery(
    records: &[Record],
    events: &[Nanos],
    until: Nanos,
    rule: &RecoveryRule,
) -> Option<Nanos> {
    let mut began = *events.first()?;
    let mut worst = 0;
    for next in events.iter().copied().skip(1) {
        let window = rule.window.min(next.saturating_sub(began) / 2);
        let calls = (rule.calls as f64 * window as f64 / rule.window as f64) as usize;
        if window >= rule.window.min(WINDOW_MIN)
            && let Some(rto) =
                recovery(records, began, next, &RecoveryRule { window, calls, ..*rule })
        {
            began = next;
            worst = worst.max(rto);
        }
    }
    recovery(records, began, until, rule).map(|rto| rto.max(worst))
}

/// When the first call of the first good window completed.
fn recovered_at(
    records: &[Record],
    began: Nanos,
    until: Nanos,
    rule: &RecoveryRule,
) -> Option<Nanos> {
    let mut calls: Vec<&Record> =
        records.iter().filter(|record| record.intended >= began).collect();
    calls.sort_unstable_by_key(|record| record.intended);
    let good = |record: &Record| rule.is_met_by(record);
    // bad_before[i]: calls among the first i that were not served, or too late.
    let mut bad_before = vec![0usize];
    for call in &calls {
        bad_before.push(bad_before.last().copied().unwrap_or(0) + usize::from(!good(call)));
    }
    let mut end = 0;
    for (first, call) in calls.iter().enumerate() {
        let close = call.intended + rule.window;
        if close > until {
            return None;
        }
        end = end.max(first);
        while calls.get(end).is_some_and(|later| later.intended < close) {
            end += 1;
        }
        let all = end - first;
        let bad = bad_before[end] - bad_before[first];
        let few_bad = bad * 100 <= all * (100 - SERVED_PERCENT_MIN);
        // The edges of a window cut off up to one call.
        let enough = (all + 1) * 100 >= rule.calls * SERVED_PERCENT_MIN;
        if good(call) && few_bad && enough {
            return calls[first..end]
                .iter()
                .filter(|record| good(record))
                .map(|record| record.ended)
                .min();
        }
    }
    None
}

/// The longest time without a served call within `period`, for any group of calls, such as a client or a
/// partition. A gap that began before the period is measured from its own beginning.
pub fn longest_gap<G: Ord>(
    records: &[Record],
    period: RangeInclusive<Nanos>,
    group: impl Fn(&Record) -> Option<G>,
) -> Nanos {
    let (from, until) = period.into_inner();
    let mut served: BTreeMap<G, Vec<Nanos>> = BTreeMap::new();
    for record in records {
        if let Some(name) = group(record) {
            let ends = served.entry(name).or_default();
            if record.is_served() && record.ended <= until {
                ends.push(record.ended);
            }
        }
    }
    served.into_values().map(|ends| gap_within(ends, from, until)).max().unwrap_or(0)
}

fn gap_within(mut ends: Vec<Nanos>, from: Nanos, until: Nanos) -> Nanos {
    ends.sort_unstable();
    let after = ends.partition_point(|end| *end <= from);
    let mut last = if after == 0 { from } else { ends[after - 1] };
    let mut longest = 0;
    for end in ends[after..].iter().copied().chain(std::iter::once(until)) {
        longest = longest.max(end.saturating_sub(last));
        last = end;
    }
    longest
}

/// Counts the calls with the given status whose intended start is within `period`.
pub fn count(records: &[Record], status: CallStatus, period: impl RangeBounds<Nanos>) -> u64 {
    let found = records
        .iter()
        .filter(|record| record.status == status && period.contains(&record.intended))
        .count();
    u64::try_from(found).unwrap_or(u64::MAX)
}

/// The nearest-rank percentile of the values, or `None` if there are no values.
pub fn percentile(values: &[f64], percent: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (percent / 100.0 * sorted.len() as f64).ceil().max(1.0);
    sorted.get(rank as usize - 1).or(sorted.last()).copied()
}
