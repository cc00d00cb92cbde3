//! Derives the records of the admin API from the facts that the global group stores about each outage.
//!
//! # Invariants
//!
//! - A table that had traffic through a router that died has no measured RTO.
//! - Stranded writes are measured only after a failback has waited for them, or an evacuation has proved that there are none.
//!
//! Tested by `tests.rs`.

use super::partitions::is_redundant;
use crate::types::{Figure, OutageKind, OutageRecord, OutageRecords, TableOutage};
use meridian_control::outages::{Copies, Downtime, History, Impact, Observation, Outage};

const NO_REQUEST: &str = "no router has seen a request for the table at that time";
const ROUTER_LOST: &str =
    "a router stopped with its counts, and no other router is known to have taken over its clients";
const ROUTER_LATE: &str = "the routers that served the table started after the outage had begun";
const UNSETTLED: &str =
    "the routers have not established whether one of them stopped with its counts";
const ONLY_COPY: &str = "the region had the only copy of the table";

pub fn records(history: &History) -> OutageRecords {
    let events = history.outages.iter().filter(|outage| !is_redundant(outage, history));
    let mut records = Vec::from_iter(events.map(|outage| record(outage)));
    records.sort_by_key(|record| record.began_ms);
    OutageRecords {
        records,
        recorded_since_ms: history.recorded_since_ms,
        dropped_until_ms: history.dropped_until_ms,
    }
}

pub(super) fn record(outage: &Outage) -> OutageRecord {
    let kind = if outage.is_planned() {
        OutageKind::Evacuation
    } else if outage.lost_ms.is_some() {
        OutageKind::RegionLoss
    } else {
        OutageKind::Failover
    };
    let tables = outage.tables_by_severity().into_iter().map(|name| table(outage, name));
    OutageRecord {
        id: outage.id.clone(),
        kind,
        region: outage.region.clone(),
        cause: cause(outage),
        drill: outage.drill_id().map(str::to_owned),
        began_ms: outage.began_ms,
        lost_ms: outage.lost_ms,
        failback_began_ms: outage.failback_began_ms,
        returned_ms: outage.ended_ms(),
        tables: tables.collect(),
        tables_omitted: outage.tables_omitted,
        incomplete_reason: incomplete_reason(outage),
    }
}

fn cause(outage: &Outage) -> String {
    let mut events = Vec::new();
    let first_departure = outage.departures().min_by_key(|it| it.began_ms);
    match first_departure.and_then(|it| it.departure.as_deref()) {
        Some("silent") => events.push("the routers left the region because it stopped responding"),
        Some("refused") => {
            events.push("the routers left the region because it refused connections")
        }
        Some("degraded") => events.push("the routers left the region because it was degraded"),
        Some("behind") => events.push("the routers left the region because it lacked writes"),
        Some(_) => events.push("the routers left the region"),
        None => {}
    }
    if outage.evacuated_ms.is_some() {
        events.push("the region was evacuated");
    } else if outage.drain_undone_ms.is_some() {
        events.push("an evacuation was undone");
    } else if outage.drain_began_ms.is_some() {
        events.push("an evacuation began");
    }
    if outage.is_lost_automatically {
        events.push("the `auto` policy marked the region Lost");
    } else if outage.lost_ms.is_some() {
        events.push("`region fail` marked the region Lost");
    }
    if outage.is_discarded {
        events.push("the region was removed or rebuilt");
    }
    if !events.is_empty() {
        events.join("; ")
    } else if outage.observations.is_empty() {
        "the region was failed back, although no router reported leaving it".to_owned()
    } else {
        "the region stopped responding".to_owned()
    }
}

fn incomplete_reason(outage: &Outage) -> Option<String> {
    if outage.is_empty_witness {
        return None;
    }
    if !outage.was_witnessed() {
        return Some(
            "no router that was running when it began has reported its traffic".to_owned(),
        );
    }
    if outage.has_omitted_observations {
        return Some("more routers reported than a record can hold".to_owned());
    }
    if !is_settled(outage) {
        return Some(UNSETTLED.to_owned());
    }
    outage.observations.values().find_map(|it| it.incomplete_reason.clone())
}

/// Whether every router that had traffic is accounted for. A router that died before it settled is one that the others
/// report as lost.
fn is_settled(outage: &Outage) -> bool {
    let witnesses = || outage.observations.values().filter(|it| !it.is_late);
    let unsettled = witnesses().filter(|it| !it.is_settled).count();
    let routers_lost = witnesses().filter(|it| it.is_settled).map(|it| it.lost_routers.len()).max();
    !outage.has_omitted_observations && routers_lost.is_some_and(|lost| unsettled <= lost)
}

/// The entry of one table in one observation.
struct Row<'a> {
    observation: &'a Observation,
    impact: &'a Impact,
}

fn table(outage: &Outage, name: String) -> TableOutage {
    let observations = outage.observations.values();
    let rows = observations.filter_map(|observation| {
        Some(Row { observation, impact: observation.tables.get(&name)? })
    });
    let rows = Vec::from_iter(rows);
    // A table without traffic is listed only for its stranded writes.
    let copies = outage.copies.get(&name).copied().unwrap_or(Copies::Replicated);
    let Loss { stranded, rpo_ms } = loss(outage, &name, copies);
    TableOutage {
        had_copy: copies != Copies::Elsewhere,
        rto_ms: rto(outage, &rows),
        failed_requests: failed_requests(outage, &rows),
        stranded,
        rpo_ms,
        failback_interruption_ms: failback_interruption(outage, &rows),
        table: name,
    }
}

fn downtime_figure(Downtime { ms, is_open }: Downtime) -> Figure {
    if is_open { Figure::AtLeast { value: ms } } else { Figure::measured(ms) }
}

fn rto(outage: &Outage, rows: &[Row<'_>]) -> Figure {
    let takeover_ms = rows.iter().filter_map(|row| row.impact.takeover_ms).max();
    let seen = rows.iter().filter_map(|row| {
        let downtime = row.impact.downtime?;
        // The takeover ends the interruption that a dead router has left open.
        let is_open = downtime.is_open && (row.observation.is_settled || takeover_ms.is_none());
        Some(downtime_figure(Downtime { is_open, ..downtime }))
    });
    let seen = seen.reduce(Figure::max).unwrap_or_else(|| Figure::unknown(NO_REQUEST));
    let is_witnessed = |row: &Row<'_>| !row.observation.is_late && row.impact.downtime.is_some();
    if rows.iter().any(|row| row.impact.has_lost_router) {
        return match seen.upper_bound().zip(takeover_ms) {
            Some((own_ms, takeover_ms)) if is_settled(outage) => {
                Figure::AtMost { value: own_ms.max(takeover_ms) }
            }
            _ => Figure::unknown(ROUTER_LOST).max(seen),
        };
    }
    if rows.iter().any(|row| row.impact.downtime.is_some()) && !rows.iter().any(is_witnessed) {
        return Figure::unknown(ROUTER_LATE).max(seen);
    }
    if is_settled(outage) { seen } else { seen.max(Figure::unknown(UNSETTLED)) }
}

fn failback_interruption(outage: &Outage, rows: &[Row<'_>]) -> Figure {
    let failbacks = rows.iter().filter_map(|row| row.impact.failback).map(downtime_figure);
    if let Some(longest) = failbacks.reduce(Figure::max) {
        return longest;
    }
    let was_watched = !outage.has_omitted_observations
        && outage.observations.values().any(|it| it.ended_ms.is_some())
        && rows.iter().all(|row| row.observation.ended_ms.is_some());
    if outage.ended_ms().is_none() {
        Figure::unknown("the region has not returned")
    } else if was_watched {
        // The table had no request that the return could have interrupted.
        Figure::AtMost { value: 0 }
    } else {
        Figure::unknown("the routers of the table have not reported the return of the region")
    }
}

fn failed_requests(outage: &Outage, rows: &[Row<'_>]) -> Figure {
    let value = rows.iter().fold(0, |sum: u64, row| sum.saturating_add(row.impact.failed));
    let is_final = |row: &Row<'_>| {
        !row.impact.has_lost_router && !row.impact.downtime.is_some_and(|it| it.is_open)
    };
    let has_requests =
        rows.iter().any(|row| row.impact.downtime.is_some() || row.impact.has_lost_router);
    if !has_requests {
        Figure::unknown(NO_REQUEST)
    } else if is_settled(outage) && rows.iter().all(is_final) {
        Figure::measured(value)
    } else {
        Figure::AtLeast { value }
    }
}

struct Loss {
    stranded: Figure,
    rpo_ms: Figure,
}

impl Loss {
    fn none() -> Self {
        Loss { stranded: Figure::measured(0), rpo_ms: Figure::measured(0) }
    }

    fn unknown(reason: &str) -> Self {
        Loss { stranded: Figure::unknown(reason), rpo_ms: Figure::unknown(reason) }
    }
}

fn loss(outage: &Outage, table: &str, copies: Copies) -> Loss {
    if copies == Copies::Elsewhere {
        return Loss::none();
    }
    if copies == Copies::OnlyThere && (!outage.is_planned() || outage.lost_ms.is_some()) {
        let rpo_ms = Figure::Unbounded { reason: ONLY_COPY.to_owned() };
        return Loss { stranded: Figure::unknown(ONLY_COPY), rpo_ms };
    }
    if outage.is_planned() {
        let is_proven = outage.evacuated_ms.is_some() || outage.drain_undone_ms.is_some();
        return if is_proven {
            Loss::none()
        } else {
            Loss::unknown("the evacuation has not ended")
        };
    }
    if outage.is_discarded {
        return Loss::unknown(
            "the region was removed or rebuilt, which discarded its stranded writes",
        );
    }
    if outage.ended_ms().is_none() {
        return Loss::unknown("the region has not returned");
    }
    let Some(stranded) = outage.stranded.as_ref().filter(|_| !outage.awaits_stranded_count())
    else {
        return Loss::unknown("the cluster has not counted the stranded writes yet");
    };
    let has_caught_up = outage.returned.is_some_and(|it| it.has_caught_up);
    let is_complete = has_caught_up && stranded.is_complete;
    match stranded.tables.get(table) {
        Some(found) if is_complete && !found.is_truncated => {
            let value = found.rpo_ms;
            // Without a router's observation, the region may have failed before the outage's recorded beginning.
            let rpo_ms = if outage.was_witnessed() {
                Figure::measured(value)
            } else {
                Figure::AtMost { value }
            };
            Loss { stranded: Figure::measured(found.writes), rpo_ms }
        }
        Some(found) => Loss {
            stranded: Figure::AtLeast { value: found.writes },
            rpo_ms: Figure::AtLeast {
                value: if outage.was_witnessed() { found.rpo_ms } else { 0 },
            },
        },
        None if is_complete => Loss::none(),
        None if has_caught_up => {
            Loss::unknown("no other copy was in service to list the stranded writes")
        }
        None => Loss::unknown(
            "the region returned without a failback, which would have waited for its stranded writes",
        ),
    }
}
