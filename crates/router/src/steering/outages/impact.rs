//! Assigns the interruptions of a table to an absence of a region, or to its failback.
//!
//! Tested by `tests.rs`.

use meridian_admin::types::{Interruption, TableTraffic};
use meridian_control::outages::Downtime;
use std::ops::Range;

/// An interruption by the absent region that begins this soon belongs to its departure, even if it returns at once.
const DEPARTURE_MS: u64 = 2_000;

/// The times of a reported absence, including its aftermath.
#[derive(Clone)]
pub(super) struct Absence {
    pub(super) region: String,
    pub(super) times_ms: Range<u64>,
}

/// The times and regions by which interruptions are assigned.
pub(super) struct Period<'a> {
    pub(super) region: &'a str,
    /// The current and earlier absences. The interruptions of another region during its absence are not counted here.
    pub(super) absences: &'a [Absence],
    /// When the departure of the region may have interrupted requests in other regions.
    pub(super) transitions_ms: &'a [Range<u64>],
    /// Interruptions count if they overlap these times.
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    /// When the router noticed the absence.
    pub(super) noticed_ms: u64,
    /// From when the return of the region may have interrupted requests.
    pub(super) failback_ms: Option<u64>,
}

pub(super) struct Assigned<'t> {
    pub(super) outage: Vec<&'t Interruption>,
    pub(super) failback: Vec<&'t Interruption>,
}

impl Period<'_> {
    pub(super) fn assign<'t>(&self, table: &'t TableTraffic) -> Assigned<'t> {
        let counts = |it: &&Interruption| {
            // A doubt has no failed request and never ends, but concerns only the absence in which it arose.
            let doubted_ms = it.last_failed_ms.filter(|_| it.failed == 0);
            it.began_ms < self.until_ms
                && doubted_ms.is_none_or(|doubted_ms| doubted_ms >= self.from_ms)
                && it.ended_ms.is_none_or(|ended_ms| ended_ms > self.from_ms)
                && (it.region == self.region || self.may_have_caused(it))
        };
        let is_failback = |it: &&Interruption| {
            self.failback_ms.is_some_and(|failback_ms| it.began_ms >= failback_ms)
                && (it.region != self.region || it.began_ms > self.noticed_ms + DEPARTURE_MS)
        };
        let (failback, outage) = table.interruptions.iter().filter(counts).partition(is_failback);
        Assigned { outage, failback }
    }

    /// Whether this absence may have caused an interruption in another region.
    fn may_have_caused(&self, interruption: &Interruption) -> bool {
        let began_ms = interruption.began_ms;
        let explains =
            |it: &Absence| it.region == interruption.region && it.times_ms.contains(&began_ms);
        let is_near = self.transitions_ms.iter().any(|it| it.contains(&began_ms))
            || self.failback_ms.is_some_and(|failback_ms| began_ms >= failback_ms);
        is_near && !self.absences.iter().any(explains)
    }
}

/// The longest of some interruptions, if there are any. One that lasts counts until its newest failure.
pub(super) fn downtime(interruptions: &[&Interruption]) -> Option<Downtime> {
    let duration_ms = |it: &&Interruption| {
        it.ended_ms.or(it.last_failed_ms).map_or(0, |end_ms| end_ms.saturating_sub(it.began_ms))
    };
    let ms = interruptions.iter().map(duration_ms).max()?;
    Some(Downtime { ms, is_open: interruptions.iter().any(|it| it.ended_ms.is_none()) })
}
