//! Recognizes the second record of a partition, in which each side took the other for absent.
//!
//! # Invariants
//!
//! - A record is omitted only if it shows no harm, and another record proves that its stopped routers were running.
//! - Stranded writes that have not been counted completely may be harm.
//! - Of the records of one partition, at least one remains.
//!
//! Tested by `tests.rs`.

use meridian_control::outages::{Downtime, History, Impact, Outage};

pub(super) fn is_redundant(outage: &Outage, history: &History) -> bool {
    let replaces = |other: &Outage| {
        let is_earlier =
            other.began_ms.cmp(&outage.began_ms).then(other.id.cmp(&outage.id)).is_lt();
        is_other_side(outage, other) && (is_earlier || !is_harmless(other))
    };
    is_harmless(outage) && history.outages.iter().any(|other| replaces(other))
}

/// Whether the outage is nothing but a silence of the region and of some routers.
fn is_harmless(outage: &Outage) -> bool {
    let has_action = outage.drill.is_some()
        || outage.drain_began_ms.is_some()
        || outage.lost_ms.is_some()
        || outage.returned.is_some()
        || outage.departures().next().is_some();
    let is_complete = outage.tables_omitted == 0
        && !outage.has_omitted_observations
        && outage.observations.values().all(|it| it.is_settled && it.incomplete_reason.is_none());
    let is_unharmed = |impact: &Impact| {
        impact.failed == 0
            && impact.severity() == 0
            && impact.failback.is_none_or(|it| it == Downtime::default())
    };
    let has_none_stranded = !outage.awaits_stranded_count()
        && outage.stranded.as_ref().is_some_and(|it| it.is_complete && it.tables.is_empty());
    !has_action
        && is_complete
        && has_none_stranded
        && outage.observations.values().flat_map(|it| it.tables.values()).all(is_unharmed)
}

/// Whether all routers that seemed to stop in `outage` have watched `other`, and took those of `outage` for stopped.
fn is_other_side(outage: &Outage, other: &Outage) -> bool {
    let has_watched = |process_id: &String| {
        other.observations.values().any(|witness| {
            witness.process_id() == process_id.as_str()
                && outage
                    .observations
                    .values()
                    .any(|it| witness.lost_routers.contains(it.process_id()))
        })
    };
    let lost_routers = || outage.observations.values().flat_map(|it| &it.lost_routers);
    other.region != outage.region
        && other.began_ms <= outage.ended_ms().unwrap_or(u64::MAX)
        && outage.began_ms <= other.ended_ms().unwrap_or(u64::MAX)
        && lost_routers().next().is_some()
        && lost_routers().all(has_watched)
}
