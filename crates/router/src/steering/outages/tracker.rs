//! Opens a watch for each absence of a region, and decides when its observation is sent. Times are passed in.
//!
//! # Invariants
//!
//! - An observation is repeated until the global group has it, and then for a while in case that group is replaced.
//! - A router without traffic and without an absent region sends nothing.
//!
//! Tested by `tests.rs`.

use super::activity::Activity;
use super::impact::Absence;
use super::watch::{RegionFacts, Watch, is_open};
use meridian_admin::outages::messages::{HEARTBEAT_TABLES_MAX, HeardRouters, RouterHeartbeat};
use meridian_admin::types::RouterTraffic;
use meridian_control::outages::Observation;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// If more observations wait for the global group, the oldest are dropped.
const REPORTS_MAX: usize = 64;
/// A heartbeat lists the tables that had a request within this time.
const ACTIVE_MS: u64 = 60_000;
/// For how long empty heartbeats follow the last one with tables, so that every node gets one.
const EMPTY_HEARTBEATS_MS: u64 = 3_000;
/// The shortest time between two versions of an observation, and between two attempts to send one.
const INTERVAL_MS_MIN: u64 = 500;
/// While only its figures grow, an observation gets a new version when its age has grown by one part in this many.
const GROWTH_PARTS: u64 = 5;
/// How often, and for how long after its last version, an observation that the group has is repeated.
const REPEAT_INTERVAL_MS: u64 = 30_000;
const REPEAT_MS: u64 = 600_000;

pub(super) struct Tracker {
    activity: Activity,
    /// The regions that this process has seen in service.
    seen_in_service: BTreeSet<String>,
    watches_opened: u64,
    watches: Vec<Watch>,
    /// The absences whose watches have finished while others continue.
    finished: Vec<Absence>,
    reports: Vec<Report>,
}

/// The latest version of an observation, and its delivery.
struct Report {
    observation: Observation,
    published_ms: u64,
    is_stored: bool,
    is_in_flight: bool,
    sent_ms: Option<u64>,
}

impl Report {
    fn new(observation: Observation, published_ms: u64) -> Self {
        Report { observation, published_ms, is_stored: false, is_in_flight: false, sent_ms: None }
    }

    fn replace(&mut self, observation: Observation, now_ms: u64) {
        self.observation = Observation { version: self.observation.version + 1, ..observation };
        self.published_ms = now_ms;
        self.is_stored = false;
    }
}

impl Tracker {
    /// `saved` are the observations of an earlier process.
    pub(super) fn new(saved: Vec<Observation>) -> Self {
        Tracker {
            activity: Activity::default(),
            seen_in_service: BTreeSet::new(),
            watches_opened: 0,
            watches: Vec::new(),
            finished: Vec::new(),
            reports: saved.into_iter().map(|observation| Report::new(observation, 0)).collect(),
        }
    }

    /// Returns whether the result of [`Tracker::published`] has changed.
    pub(super) fn update(
        &mut self,
        regions: &[RegionFacts],
        traffic: &RouterTraffic,
        tables_of: impl Fn(&str) -> BTreeSet<String>,
    ) -> bool {
        let now_ms = traffic.now_ms;
        self.activity.record(traffic);
        let mut is_changed = false;
        for region in regions {
            self.follow_region(region, traffic, &tables_of);
            is_changed |= self.end_saved_observations(region, now_ms);
        }
        let members = regions.iter().filter(|it| !it.is_removed);
        let reaches_minority =
            2 * members.clone().filter(|it| it.responds).count() < members.count();
        let mut absences = self.finished.clone();
        absences.extend(self.watches.iter().filter_map(Watch::absence));
        for watch in &mut self.watches {
            watch.follow_traffic(traffic, &self.activity, &absences, reaches_minority);
            is_changed |= publish(&mut self.reports, watch, now_ms);
        }
        let finished = self.watches.iter().filter(|watch| watch.is_finished(now_ms));
        self.finished.extend(finished.filter_map(Watch::absence));
        self.watches.retain(|watch| !watch.is_finished(now_ms));
        if self.watches.is_empty() {
            self.finished.clear();
        }
        is_changed | self.forget_reports(now_ms)
    }

    fn follow_region(
        &mut self,
        region: &RegionFacts,
        traffic: &RouterTraffic,
        tables_of: &impl Fn(&str) -> BTreeSet<String>,
    ) {
        let now_ms = traffic.now_ms;
        if region.is_in_service() && !self.seen_in_service.contains(&region.name) {
            self.seen_in_service.insert(region.name.clone());
        }
        let mut latest = self.watches.iter_mut().rfind(|it| it.observation.region == region.name);
        if let Some(watch) = &mut latest {
            // A region that fails again at once, without a failback, continues its absence.
            if region.is_absent() && watch.observation.restored_ms == region.record.restored_ms {
                watch.observation.ended_ms = None;
            }
            watch.follow_region(region, now_ms);
            if watch.observation.ended_ms.is_none() {
                return;
            }
        }
        if !region.is_absent() {
            return;
        }
        self.watches_opened += 1;
        let id = format!("{}-{}", traffic.process_id, self.watches_opened);
        let is_late = !self.seen_in_service.contains(&region.name);
        let mut watch = Watch::open(id, region, is_late, tables_of(&region.name), now_ms);
        watch.follow_region(region, now_ms);
        if let Some(previous) = latest {
            previous.superseded_ms = Some(watch.observation.began_ms);
        }
        self.watches.push(watch);
    }

    /// Ends the observations that an earlier process left open. Returns whether there were any.
    fn end_saved_observations(&mut self, region: &RegionFacts, now_ms: u64) -> bool {
        let mut is_changed = false;
        for report in &mut self.reports {
            let observation = &report.observation;
            if observation.region == region.name
                && observation.ended_ms.is_none()
                && region.ends(observation)
                && self.watches.iter().all(|watch| watch.observation.id != observation.id)
            {
                let ended = Observation { ended_ms: Some(now_ms), ..observation.clone() };
                report.replace(ended, now_ms);
                is_changed = true;
            }
        }
        is_changed
    }

    /// Returns whether it has forgotten any.
    fn forget_reports(&mut self, now_ms: u64) -> bool {
        let count = self.reports.len();
        self.reports.retain(|it| {
            !it.is_stored
                || it.observation.ended_ms.is_none()
                || now_ms < it.published_ms + REPEAT_MS
        });
        while self.reports.len() > REPORTS_MAX {
            let ended = self.reports.iter().position(|it| it.observation.ended_ms.is_some());
            self.reports.remove(ended.unwrap_or(0));
        }
        self.reports.len() != count
    }

    pub(super) fn published(&self) -> Vec<Observation> {
        self.reports.iter().map(|report| report.observation.clone()).collect()
    }

    /// The observations to send now. [`Tracker::record_posted`] must follow for each.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Vec<Observation> {
        let mut due = Vec::new();
        for report in self.reports.iter_mut().filter(|report| !report.is_in_flight) {
            let interval_ms = if report.is_stored { REPEAT_INTERVAL_MS } else { INTERVAL_MS_MIN };
            if report.sent_ms.is_none_or(|sent_ms| now_ms >= sent_ms + interval_ms) {
                report.sent_ms = Some(now_ms);
                report.is_in_flight = true;
                due.push(report.observation.clone());
            }
        }
        due
    }

    pub(super) fn record_posted(&mut self, id: &str, version: u64, is_stored: bool) {
        if let Some(report) = self.reports.iter_mut().find(|it| it.observation.id == id) {
            report.is_in_flight = false;
            report.is_stored = is_stored && report.observation.version == version;
        }
    }

    pub(super) fn heartbeat(&self, traffic: &RouterTraffic) -> Option<RouterHeartbeat> {
        let now_ms = traffic.now_ms;
        let active_within = |period_ms: u64| {
            traffic.tables.iter().filter(move |table| now_ms < table.last_request_ms + period_ms)
        };
        let wants_routers = self.watches.iter().any(|watch| watch.wants_routers(now_ms));
        if !wants_routers && active_within(ACTIVE_MS + EMPTY_HEARTBEATS_MS).next().is_none() {
            return None;
        }
        let rates =
            active_within(ACTIVE_MS).map(|it| (&it.table, self.activity.rate(&it.table, now_ms)));
        let mut rates = Vec::from_iter(rates);
        rates.sort_by_key(|(_, rate)| Reverse(*rate));
        let is_partial = rates.len() > HEARTBEAT_TABLES_MAX || traffic.incomplete_reason.is_some();
        let busiest = rates.into_iter().take(HEARTBEAT_TABLES_MAX);
        Some(RouterHeartbeat {
            process_id: traffic.process_id.clone(),
            tables: busiest.map(|(table, rate)| (table.clone(), rate)).collect(),
            is_partial,
            wants_routers,
        })
    }

    pub(super) fn record_heard(&mut self, sent_ms: u64, routers: &HeardRouters) {
        // The response to an earlier heartbeat lists no routers.
        for watch in self.watches.iter_mut().filter(|watch| watch.has_asked_at(sent_ms)) {
            watch.lost_routers.record(sent_ms, routers);
        }
    }
}

/// Gives the observation of a watch a new version if that is due. Returns whether it has.
fn publish(reports: &mut Vec<Report>, watch: &Watch, now_ms: u64) -> bool {
    let current = &watch.observation;
    if !watch.is_reportable() {
        return false;
    }
    let Some(report) = reports.iter_mut().find(|it| it.observation.id == current.id) else {
        reports.push(Report::new(current.clone(), now_ms));
        return true;
    };
    let interval_ms = if watch.is_finished(now_ms) {
        0
    } else if has_only_grown(&report.observation, current) {
        (now_ms.saturating_sub(current.began_ms) / GROWTH_PARTS).max(2 * INTERVAL_MS_MIN)
    } else {
        INTERVAL_MS_MIN
    };
    if now_ms < report.published_ms + interval_ms {
        return false;
    }
    let next = Observation { version: report.observation.version, ..current.clone() };
    let is_changed = next != report.observation;
    if is_changed {
        report.replace(next, now_ms);
    }
    is_changed
}

/// Whether two versions differ only in interruptions that last.
fn has_only_grown(old: &Observation, new: &Observation) -> bool {
    let has_same_state = old.ended_ms == new.ended_ms
        && old.departure == new.departure
        && old.is_settled == new.is_settled
        && old.tables.len() == new.tables.len();
    let mut impacts = old.tables.values().zip(new.tables.values());
    has_same_state && impacts.all(|(old, new)| old == new || is_open(old) && is_open(new))
}
