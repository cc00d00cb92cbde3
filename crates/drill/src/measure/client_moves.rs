//! When a load balancer has moved the clients, according to the regions that their responses name.
//!
//! # Invariants
//!
//! - A move needs a response from the new region. Failed requests and silence prove none.
//! - A move is complete only when the last client has followed it.
//!
//! Tested below.

use std::ops::RangeInclusive;

use crate::workload::record::{Nanos, Record};

/// The first response in `period` from which on only wanted regions responded. `None` unless the other regions have
/// been silent for at least `quiet` at the end of the period.
pub fn settled_at(
    records: &[Record],
    period: RangeInclusive<Nanos>,
    quiet: Nanos,
    is_wanted: impl Fn(u8) -> bool,
) -> Option<Nanos> {
    let responses = || responses(records, period.clone());
    let unwanted = responses().filter(|response| !is_wanted(response.region));
    let last_unwanted = unwanted.map(|response| response.time).max().unwrap_or(*period.start());
    if period.end().saturating_sub(last_unwanted) < quiet {
        return None;
    }
    let wanted = responses().filter(|response| is_wanted(response.region));
    wanted.map(|response| response.time).filter(|time| *time >= last_unwanted).min()
}

/// A served call that names its region.
pub struct Response {
    /// The index of the region in the cluster file.
    pub region: u8,
    pub time: Nanos,
}

pub fn responses(
    records: &[Record],
    period: RangeInclusive<Nanos>,
) -> impl Iterator<Item = Response> {
    let served =
        records.iter().filter(move |call| call.is_served() && period.contains(&call.ended));
    served.filter_map(|call| Some(Response { region: call.region?, time: call.ended }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{CallResult, CallStatus, ItemRequest, Key, PendingCall};

    /// One call ends at each time from 0. A digit is the region that served it, `x` is an error of region 1, and `?` is
    /// a response that names no region.
    fn history(calls: &str) -> Vec<Record> {
        let record = |(time, call): (Nanos, u8)| {
            let result = match call {
                b'x' => CallResult { region: Some(1), ..CallStatus::Failed.into() },
                b'?' => CallStatus::Ok.into(),
                digit => CallResult { region: Some(digit - b'0'), ..CallStatus::Ok.into() },
            };
            PendingCall::unscheduled(0, Key::Pool(0), ItemRequest::Get, time).complete(result, time)
        };
        (0..).zip(calls.bytes()).map(record).collect()
    }

    #[test]
    fn clients_have_left_when_only_other_regions_serve_them() {
        for (calls, expected, case) in [
            ("0001111111", Some(3), "no request fails"),
            ("00xxx12121", Some(5), "an outage"),
            ("0010101111", Some(6), "a gradual move"),
            ("0011111101", None, "one client has stayed"),
            ("0000000000", None, "no move"),
            ("00xxxxxxxx", None, "the new region only fails"),
            ("00????????", None, "responses name no region"),
        ] {
            let left = settled_at(&history(calls), 1..=9, 3, |region| region != 0);
            assert_eq!(left, expected, "{case}");
        }
    }

    #[test]
    fn a_return_after_the_period_does_not_undo_a_move() {
        assert_eq!(settled_at(&history("0111111000"), 0..=6, 3, |region| region != 0), Some(1));
    }
}
