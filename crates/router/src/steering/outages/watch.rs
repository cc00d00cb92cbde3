//! Builds the observation of one absence of a region from the router's counts.
//!
//! # Invariants
//!
//! - A table has a downtime of zero only if a request for it has succeeded during the absence.
//!
//! Tested by `tests.rs`.

use super::activity::Activity;
use super::impact::{Absence, Period, downtime};
use super::lost_routers::LostRouters;
use meridian_admin::outages::messages::{HEARTBEAT_TABLES_MAX, OBSERVED_TABLES_MAX};
use meridian_admin::types::{RouterTraffic, TableTraffic};
use meridian_control::outages::{Downtime, Impact, Observation};
use meridian_routing::region_selector::{Record, Status};
use std::collections::BTreeSet;
use std::ops::Range;

/// A table had traffic if it had a request within these times of the beginning of the absence.
const TRAFFIC_BEFORE_MS: u64 = 10_000;
const TRAFFIC_AFTER_MS: u64 = 60_000;
/// How long before the router reads a region's new record a table move or a handover may have held requests.
const HANDOVER_MS_MAX: u64 = 5_000;
/// For how long a change of the region may cause interruptions in other regions.
const TRANSITION_MS: u64 = 60_000;
/// How long before the watch begins the router may have moved the traffic.
const NOTICE_DELAY_MS_MAX: u64 = 500;
/// The watch continues for at least and at most this long after the region's return.
const AFTERMATH_MS_MIN: u64 = 3_000;
const AFTERMATH_MS_MAX: u64 = 60_000;

/// The time after the region's return in which a router that was only unreachable is heard again.
const RECONNECT_MS_MAX: u64 = 20_000;

/// What the router knows about a region now.
#[derive(Debug, Clone)]
pub(super) struct RegionFacts {
    pub(super) name: String,
    pub(super) record: Record,
    pub(super) responds: bool,
    pub(super) last_response_ms: Option<u64>,
    /// Why the router has abandoned the region, if it has.
    pub(super) departure: Option<String>,
    pub(super) is_removed: bool,
}

impl RegionFacts {
    pub(super) fn is_in_service(&self) -> bool {
        self.record.status == Status::Active && self.responds && self.departure.is_none()
    }

    /// A region that has not responded since the router started is neither in service nor absent.
    pub(super) fn is_absent(&self) -> bool {
        let is_silent = !self.responds && self.last_response_ms.is_some();
        !self.is_removed
            && (self.record.status != Status::Active || self.departure.is_some() || is_silent)
    }

    pub(super) fn ends(&self, observation: &Observation) -> bool {
        self.record.restored_ms > observation.restored_ms || self.is_in_service() || self.is_removed
    }
}

pub(super) struct Watch {
    pub(super) observation: Observation,
    pub(super) lost_routers: LostRouters,
    /// The tables of the region when the absence began.
    copies: BTreeSet<String>,
    noticed_ms: u64,
    /// Interruptions that ended before this time do not count.
    from_ms: u64,
    /// When the next absence of the region began.
    pub(super) superseded_ms: Option<u64>,
    status: Status,
    /// The times around the beginning, the departure, the drain and each change of status.
    transitions_ms: Vec<Range<u64>>,
    recovering_since_ms: Option<u64>,
    /// Whether the absence was more than a silence that harmed no request.
    is_outage: bool,
    /// Most regions were silent when the other routers fell silent, so this router may be the one that is cut off.
    may_be_cut_off: bool,
}

impl Watch {
    pub(super) fn open(
        id: String,
        region: &RegionFacts,
        is_late: bool,
        copies: BTreeSet<String>,
        now_ms: u64,
    ) -> Self {
        let began_ms = region.last_response_ms.filter(|_| !region.responds).unwrap_or(now_ms);
        let is_planned = matches!(region.record.status, Status::Draining | Status::Evacuated);
        let lead_ms = if is_planned { HANDOVER_MS_MAX } else { NOTICE_DELAY_MS_MAX };
        Watch {
            observation: Observation {
                id,
                region: region.name.clone(),
                incarnation: region.record.incarnation,
                restored_ms: region.record.restored_ms,
                began_ms,
                is_late,
                ..Observation::default()
            },
            lost_routers: LostRouters::new(began_ms),
            copies,
            noticed_ms: now_ms,
            from_ms: began_ms.saturating_sub(lead_ms),
            superseded_ms: None,
            status: region.record.status,
            transitions_ms: vec![Range { start: 0, end: now_ms + TRANSITION_MS }],
            recovering_since_ms: None,
            is_outage: false,
            may_be_cut_off: false,
        }
    }

    /// Whether the cluster needs the observation. A router that started late reports only what no other has seen,
    /// and that it stays away from the region, which keeps the outage from expiring.
    pub(super) fn is_reportable(&self) -> bool {
        let Observation { is_late, departure, tables, .. } = &self.observation;
        let has_news = !tables.is_empty() || departure.is_some();
        self.is_outage && (!is_late || has_news)
    }

    pub(super) fn wants_routers(&self, now_ms: u64) -> bool {
        let is_unsettled = !self.observation.is_late
            && !self.lost_routers.is_settled
            && now_ms < self.observation.began_ms + TRAFFIC_AFTER_MS;
        let awaits_reconnection = !self.is_outage
            && self.observation.ended_ms.is_some()
            && !self.lost_routers.missing.is_empty();
        is_unsettled || awaits_reconnection
    }

    /// Whether other routers have stopped, and are not merely out of this router's reach.
    fn has_lost_routers(&self, now_ms: u64) -> bool {
        let lost = &self.lost_routers;
        let has_clients = lost.tables.values().any(|it| it.arrived_ms.is_some());
        let has_waited =
            self.observation.ended_ms.is_some_and(|it| now_ms >= it + RECONNECT_MS_MAX);
        let stay_silent = has_waited && !lost.missing.is_empty();
        !lost.stopped.is_empty() && (!self.may_be_cut_off || has_clients || stay_silent)
    }

    /// Whether a heartbeat that was sent at this time asked for the other routers.
    pub(super) fn has_asked_at(&self, sent_ms: u64) -> bool {
        sent_ms >= self.noticed_ms && self.wants_routers(sent_ms)
    }

    pub(super) fn is_finished(&self, now_ms: u64) -> bool {
        let Some(ended_ms) = self.observation.ended_ms else { return false };
        let is_pending =
            self.wants_routers(now_ms) || self.observation.tables.values().any(is_open);
        now_ms >= ended_ms + if is_pending { AFTERMATH_MS_MAX } else { AFTERMATH_MS_MIN }
    }

    pub(super) fn follow_region(&mut self, region: &RegionFacts, now_ms: u64) {
        if self.observation.ended_ms.is_some() {
            return;
        }
        if region.ends(&self.observation) {
            self.observation.ended_ms = Some(now_ms);
            return;
        }
        let has_departed = self.observation.departure.is_none() && region.departure.is_some();
        if has_departed || self.status != region.record.status || self.status == Status::Draining {
            self.status = region.record.status;
            self.record_transition(now_ms);
        }
        if has_departed {
            self.observation.departure.clone_from(&region.departure);
        }
        if region.record.status == Status::Recovering {
            self.recovering_since_ms.get_or_insert(now_ms);
        }
        self.is_outage |= region.departure.is_some() || region.record.status != Status::Active;
    }

    fn record_transition(&mut self, now_ms: u64) {
        let times_ms = now_ms.saturating_sub(HANDOVER_MS_MAX)..now_ms + TRANSITION_MS;
        match self.transitions_ms.last_mut() {
            Some(last) if last.end >= times_ms.start => last.end = times_ms.end,
            Some(_) | None => self.transitions_ms.push(times_ms),
        }
    }

    fn until_ms(&self) -> u64 {
        let end_ms = self.observation.ended_ms.map_or(u64::MAX, |at_ms| at_ms + AFTERMATH_MS_MIN);
        end_ms.min(self.superseded_ms.unwrap_or(u64::MAX))
    }

    /// The times of the absence, if the router reports it.
    pub(super) fn absence(&self) -> Option<Absence> {
        self.is_reportable().then(|| Absence {
            region: self.observation.region.clone(),
            times_ms: self.from_ms..self.until_ms(),
        })
    }

    pub(super) fn follow_traffic(
        &mut self,
        traffic: &RouterTraffic,
        activity: &Activity,
        absences: &[Absence],
        reaches_minority: bool,
    ) {
        let now_ms = traffic.now_ms;
        self.may_be_cut_off |= reaches_minority && !self.lost_routers.is_settled;
        self.lost_routers.update(activity, now_ms);
        self.observation.is_settled = self.lost_routers.is_settled;
        self.observation.lost_routers.clone_from(&self.lost_routers.stopped);
        self.is_outage |= self.has_lost_routers(now_ms);
        if self.lost_routers.is_partial {
            self.observation.incomplete_reason = Some(format!(
                "a router that stopped had traffic for more than {HEARTBEAT_TABLES_MAX} tables, or had not counted all"
            ));
        }
        if self.observation.incomplete_reason.is_none()
            && now_ms < self.noticed_ms + TRAFFIC_AFTER_MS
        {
            self.observation.incomplete_reason.clone_from(&traffic.incomplete_reason);
        }
        let region = self.observation.region.clone();
        let ended_ms = self.observation.ended_ms;
        let transitions_ms = self.transitions_ms.clone();
        let period = Period {
            region: &region,
            absences,
            transitions_ms: &transitions_ms,
            from_ms: self.from_ms,
            until_ms: self.until_ms(),
            noticed_ms: self.noticed_ms,
            failback_ms: self
                .recovering_since_ms
                .or(ended_ms.map(|it| it.saturating_sub(HANDOVER_MS_MAX))),
        };
        for table in Vec::from_iter(self.lost_routers.tables.keys().cloned()) {
            if let Some(impact) = self.row(&table) {
                impact.has_lost_router = true;
            }
        }
        for table in &traffic.tables {
            self.follow_table(table, &period, activity, now_ms);
        }
    }

    fn follow_table(
        &mut self,
        table: &TableTraffic,
        period: &Period<'_>,
        activity: &Activity,
        now_ms: u64,
    ) {
        let name = table.table.as_str();
        let assigned = period.assign(table);
        let began_ms = self.observation.began_ms;
        let is_beginning = !self.observation.is_late && now_ms < self.noticed_ms + TRAFFIC_AFTER_MS;
        let has_traffic = is_beginning && table.last_request_ms + TRAFFIC_BEFORE_MS >= began_ms;
        let is_interrupted = !assigned.outage.is_empty() || !assigned.failback.is_empty();
        if !has_traffic && !is_interrupted && !self.observation.tables.contains_key(name) {
            return;
        }
        self.is_outage |=
            assigned.outage.iter().any(|it| it.region == period.region && it.failed > 0);
        let takeover_ms = self.lost_routers.tables.get(name).and_then(|takeover| {
            // Some kinds of request may have been served before others.
            let arrived_ms = takeover.arrived_ms?;
            let own =
                assigned.outage.iter().filter(|it| it.began_ms <= arrived_ms + HANDOVER_MS_MAX);
            Some(takeover.bound_ms(own.filter_map(|it| it.ended_ms).fold(arrived_ms, u64::max)))
        });
        let was_served = takeover_ms.is_some()
            || is_beginning && activity.was_served_after(name, self.noticed_ms);
        let was_served_on_return = self
            .observation
            .ended_ms
            .is_some_and(|ended_ms| activity.was_served_after(name, ended_ms));
        let has_dropped =
            table.interruptions_dropped_until_ms.is_some_and(|it| it > period.from_ms);
        let may_have_lost_router = self.lost_routers.is_partial;
        let Some(impact) = self.row(name) else { return };
        let previous = impact.clone();
        let uninterrupted = |was_served: bool| was_served.then(Downtime::default);
        // An interruption that turns out to belong to the failback leaves the table served until then.
        let was_served = was_served || previous.downtime.is_some();
        impact.downtime = downtime(&assigned.outage).or(uninterrupted(was_served));
        impact.failed = assigned.outage.iter().map(|it| it.failed).sum();
        impact.failback = downtime(&assigned.failback)
            .or(previous.failback)
            .or(uninterrupted(was_served_on_return));
        impact.takeover_ms = takeover_ms;
        impact.has_lost_router |= may_have_lost_router;
        if has_dropped {
            impact.failed = impact.failed.max(previous.failed);
            impact.takeover_ms = impact.takeover_ms.max(previous.takeover_ms);
            if let Some((current, previous)) = impact.downtime.as_mut().zip(previous.downtime) {
                current.ms = current.ms.max(previous.ms);
            }
        }
    }

    /// The row of a table, which is added if there is room.
    fn row(&mut self, table: &str) -> Option<&mut Impact> {
        let Observation { tables, incomplete_reason, .. } = &mut self.observation;
        if !tables.contains_key(table) {
            if tables.len() >= OBSERVED_TABLES_MAX {
                *incomplete_reason =
                    Some(format!("a router reports at most {OBSERVED_TABLES_MAX} tables"));
                return None;
            }
            let had_copy = self.copies.contains(table);
            tables.insert(table.to_owned(), Impact { had_copy, ..Impact::default() });
        }
        tables.get_mut(table)
    }
}

pub(super) fn is_open(impact: &Impact) -> bool {
    impact.downtime.into_iter().chain(impact.failback).any(|it| it.is_open)
}
