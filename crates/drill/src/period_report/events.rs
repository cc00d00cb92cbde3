//! Groups the runs and the cluster's outage records into events, so that each event counts once, whoever observed it.
//!
//! # Invariants
//!
//! - Every run and every record of the period belongs to exactly one event.
//! - A record that a drill caused, and what a monitor observed of that drill, belong to the drill.
//! - An event is the loss of a region only if a drill took that region down, or the cluster knows it as an outage.
//!
//! Tested by `period_report/tests`.

use meridian_admin::types::{OutageKind, OutageRecord, RegionOutage, Run, RunKind, RunVerdict};

use super::date_time;
use super::evidence::{Evidence, Period};

/// How far the times of one event may differ between a tool's clock and the cluster's.
const CLOCK_ERROR_MS: u64 = 5_000;
/// How long after a monitor saw the traffic recover an operator may have marked the region Lost or failed it back.
const MARKING_DELAY_MS: u64 = 15 * 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventKind {
    Drill,
    Outage,
    PlannedMove,
}

/// A run, or a record of the cluster, with its position among those of the period, counted from 1.
#[derive(Debug)]
pub(super) struct Numbered<'a, T> {
    pub number: usize,
    pub item: &'a T,
}

#[derive(Debug)]
pub(super) struct Event<'a> {
    pub kind: EventKind,
    /// Set only if the event is evidence for the loss of that region.
    pub lost_region: Option<&'a str>,
    /// The drill, if there is one, and then the runs of monitors.
    pub runs: Vec<Numbered<'a, Run>>,
    /// Only a drill can have several.
    pub records: Vec<Numbered<'a, OutageRecord>>,
}

/// Whether the cluster recorded the event. Otherwise the record was derived from the state of its region.
pub(super) fn is_recorded(record: &OutageRecord) -> bool {
    !record.id.is_empty()
}

/// The records of the period, oldest first, with those outages of the regions' state that have no record.
pub(super) fn records(evidence: &Evidence, period: Period, now_ms: u64) -> Vec<OutageRecord> {
    let is_in_period = |record: &OutageRecord| {
        let removed_ms = evidence.removed_regions.get(&record.region).copied();
        let ended_ms = record.returned_ms.or(removed_ms).unwrap_or(u64::MAX);
        period.overlaps(record.began_ms, ended_ms.max(record.began_ms))
    };
    let recorded = &evidence.outage_records.records;
    let mut records = recorded.clone();
    records.retain(is_in_period);
    for outage in &evidence.last_outages {
        let derived = derive_record(outage, now_ms);
        let has_record = recorded.iter().any(|record| is_same_absence(record, &derived));
        // An outage without a date may have begun in any period.
        if !has_record && (known_time_ms(outage).is_none() || is_in_period(&derived)) {
            records.push(derived);
        }
    }
    records.sort_by_key(|record| record.began_ms);
    records
}

/// The earliest time at which the region is known to have been away. It is absent during the failback of a region that
/// was never marked Lost.
fn known_time_ms(outage: &RegionOutage) -> Option<u64> {
    outage.lost_ms.or(outage.returned_ms)
}

fn derive_record(outage: &RegionOutage, now_ms: u64) -> OutageRecord {
    let cause = match known_time_ms(outage) {
        Some(_) => "not recorded",
        None => "not recorded; it began at an unknown time before this report",
    };
    OutageRecord {
        kind: if outage.lost_ms.is_some() { OutageKind::RegionLoss } else { OutageKind::Failover },
        region: outage.region.clone(),
        cause: cause.to_owned(),
        began_ms: known_time_ms(outage).unwrap_or(now_ms),
        lost_ms: outage.lost_ms,
        returned_ms: outage.returned_ms,
        ..OutageRecord::default()
    }
}

/// Whether both have the same region and overlap in time.
pub(super) fn is_same_absence(one: &OutageRecord, other: &OutageRecord) -> bool {
    one.region == other.region
        && one.began_ms <= other.returned_ms.unwrap_or(u64::MAX)
        && other.began_ms <= one.returned_ms.unwrap_or(u64::MAX)
}

pub(super) fn group<'a>(evidence: &'a Evidence, records: &'a [OutageRecord]) -> Vec<Event<'a>> {
    let mut events = Vec::new();
    let mut observed = Vec::new();
    for (number, item) in (1..).zip(&evidence.runs) {
        let run = Numbered { number, item };
        if item.kind == RunKind::Outage {
            observed.push(run);
            continue;
        }
        let is_loss =
            item.kind == RunKind::Drill && !item.is_planned && item.verdict != RunVerdict::Skipped;
        events.push(Event {
            kind: EventKind::Drill,
            lost_region: item.region.as_deref().filter(|_| is_loss),
            runs: vec![run],
            records: Vec::new(),
        });
    }
    for (number, item) in (1..).zip(records) {
        add_record(&mut events, Numbered { number, item });
    }
    for run in observed {
        add_monitor_run(&mut events, run);
    }
    events.sort_by_key(Event::began_ms);
    events
}

fn add_record<'a>(events: &mut Vec<Event<'a>>, record: Numbered<'a, OutageRecord>) {
    let item = record.item;
    let is_cause = |drill: &Run| match &item.drill {
        Some(id) => *id == drill.id,
        None => {
            !is_recorded(item)
                && may_concern(drill, Some(&item.region))
                && (drill.began_ms..=drill.ended_ms).contains(&item.began_ms)
        }
    };
    if let Some(event) = events.iter_mut().rfind(|event| event.drill().is_some_and(is_cause)) {
        event.records.push(record);
        return;
    }
    let kind = match &item.kind {
        _ if item.drill.is_some() => EventKind::Drill,
        OutageKind::Evacuation => EventKind::PlannedMove,
        _ => EventKind::Outage,
    };
    let is_loss = kind == EventKind::Outage && !matches!(item.kind, OutageKind::Other(_));
    let lost_region = is_loss.then_some(item.region.as_str());
    events.push(Event { kind, lost_region, runs: Vec::new(), records: vec![record] });
}

/// Adds the run to the event of the nearest record that it observed, or else to that of a simultaneous run.
fn add_monitor_run<'a>(events: &mut Vec<Event<'a>>, run: Numbered<'a, Run>) {
    let item = run.item;
    let mut candidates = Vec::new();
    for (index, event) in events.iter().enumerate() {
        for record in event.records.iter().filter(|record| has_observed(item, record.item)) {
            candidates.push((record.item.began_ms.abs_diff(item.began_ms), index));
        }
    }
    let nearest = candidates.into_iter().min().map(|candidate| candidate.1);
    let is_simultaneous = |other: &Numbered<'_, Run>| {
        may_concern(other.item, item.region.as_ref())
            && other.item.began_ms <= item.ended_ms
            && item.began_ms <= other.item.ended_ms
    };
    let simultaneous = || events.iter().rposition(|event| event.runs.iter().any(is_simultaneous));
    match nearest.or_else(simultaneous) {
        Some(index) => events[index].runs.push(run),
        None => events.push(Event {
            kind: if item.is_planned { EventKind::PlannedMove } else { EventKind::Outage },
            lost_region: None,
            runs: vec![run],
            records: Vec::new(),
        }),
    }
}

fn may_concern(run: &Run, region: Option<&String>) -> bool {
    run.verdict != RunVerdict::Skipped
        && run.region.as_ref().zip(region).is_none_or(|regions| regions.0 == regions.1)
}

/// Whether the cluster saw the absence begin. Otherwise the record begins when the region was marked Lost or failed back.
fn has_seen_beginning(record: &OutageRecord) -> bool {
    let mut steps_ms = record.lost_ms.into_iter().chain(record.failback_began_ms);
    is_recorded(record) && steps_ms.all(|ms| record.began_ms < ms)
}

/// A run that names no region matches only the start and the return, because a region can be away for days.
fn has_observed(run: &Run, record: &OutageRecord) -> bool {
    let span_with = |delay_ms: u64| Period {
        from_ms: Some(run.began_ms.saturating_sub(CLOCK_ERROR_MS)),
        until_ms: Some(run.ended_ms.saturating_add(delay_ms)),
    };
    let delay_ms = if has_seen_beginning(record) { CLOCK_ERROR_MS } else { MARKING_DELAY_MS };
    let span = span_with(delay_ms);
    let returned_ms = record.returned_ms.unwrap_or(u64::MAX);
    match &run.region {
        Some(region) => *region == record.region && span.overlaps(record.began_ms, returned_ms),
        None => {
            let return_began_ms = record.failback_began_ms.or(record.returned_ms);
            span.overlaps(record.began_ms, record.began_ms)
                || return_began_ms
                    .is_some_and(|ms| span_with(CLOCK_ERROR_MS).overlaps(ms, returned_ms))
        }
    }
}

impl<'a> Event<'a> {
    pub fn drill(&self) -> Option<&'a Run> {
        self.runs.first().map(|run| run.item).filter(|run| run.kind != RunKind::Outage)
    }

    /// Whether it is a real outage for which there is neither a record of the cluster nor a monitor's verdict.
    pub fn lacks_observer(&self) -> bool {
        let verdicts = [RunVerdict::Passed, RunVerdict::ObjectiveMissed, RunVerdict::Failed];
        self.kind == EventKind::Outage
            && !self.records.iter().any(|record| is_recorded(record.item))
            && !self.runs.iter().any(|run| verdicts.contains(&run.item.verdict))
    }

    /// `the outage of us-east-1 at 2027-01-01 07:30:00 UTC`
    pub fn name(&self) -> String {
        let noun = match self.kind {
            EventKind::Drill => "drill",
            EventKind::Outage => "outage",
            EventKind::PlannedMove => "evacuation",
        };
        let recorded = self.records.first().map(|record| &record.item.region);
        let region = recorded.or_else(|| self.runs.iter().find_map(|run| run.item.region.as_ref()));
        let place = region.map(|region| format!(" of {region}")).unwrap_or_default();
        format!("the {noun}{place} at {} UTC", date_time(self.began_ms()))
    }

    pub fn began_ms(&self) -> u64 {
        let runs = self.runs.iter().map(|run| run.item.began_ms);
        runs.chain(self.records.iter().map(|record| record.item.began_ms)).min().unwrap_or(0)
    }
}
