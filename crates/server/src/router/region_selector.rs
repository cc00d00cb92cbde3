//! Selects the region that receives traffic, as a function of probes, region records and time.
//!
//! Times are durations since the router started, so that nothing here reads a clock.
//!
//! # Invariants
//!
//! - A region is abandoned only for another that can take over at once.
//! - An abandoned region receives no traffic until it is restored, either because its record has
//!   advanced and is Active again or because an operator returned it.
//! - A rebuilt region receives no traffic until an operator returns it, because only the operator
//!   knows when its backfill is complete.
//! - Draining keeps its traffic; Evacuated, Lost and Recovering take none.
//!
//! Tested by `region_selector/tests.rs`.

#[cfg(test)]
mod tests;

use serde_json::{Value, json};
use std::collections::VecDeque;
use std::time::Duration;

/// How many of the latest moves the status lists.
const MOVES_MAX: usize = 32;

/// The status of a region as the global group records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Active,
    Draining,
    Evacuated,
    Lost,
    Recovering,
}

impl Status {
    /// Reads a status as `/admin/regions` writes it.
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "active" => Some(Status::Active),
            "draining" => Some(Status::Draining),
            "evacuated" => Some(Status::Evacuated),
            "lost" => Some(Status::Lost),
            "recovering" => Some(Status::Recovering),
            _ => None,
        }
    }

    /// The name shown to operators and scripts.
    pub fn name(self) -> &'static str {
        match self {
            Status::Active => "Active",
            Status::Draining => "Draining",
            Status::Evacuated => "Evacuated",
            Status::Lost => "Lost",
            Status::Recovering => "Recovering",
        }
    }

    fn takes_traffic(self) -> bool {
        match self {
            Status::Active | Status::Draining => true,
            Status::Evacuated | Status::Lost | Status::Recovering => false,
        }
    }
}

/// A region's record in the global group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub status: Status,
    /// Grows with each change of the record.
    pub epoch: u64,
    /// When the region was last restored, ms since the Unix epoch; 0 for never.
    pub restored_ms: u64,
    /// Increases when the region is rebuilt without its data.
    pub incarnation: u64,
    /// Who takes over from a draining region.
    pub target: Option<String>,
}

/// Why a region was left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// All its nodes failed their probes.
    Silent,
    /// It has crashed, and all its nodes refuse connections.
    Refused,
    /// The cluster says that it takes no traffic.
    Recorded(Status),
    /// A region of higher preference can take the traffic again.
    Preference,
}

impl Reason {
    /// The name in the router's status.
    fn name(self) -> String {
        match self {
            Reason::Silent => "silent".to_owned(),
            Reason::Refused => "refused".to_owned(),
            Reason::Recorded(status) => status.name().to_ascii_lowercase(),
            Reason::Preference => "preference".to_owned(),
        }
    }
}

/// A move of the traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    pub from: usize,
    pub to: usize,
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Region {
    name: String,
    record: Option<Record>,
    /// The last answered probe of any node.
    last_ok: Option<Duration>,
    /// Since when some node has been responding without a gap of `leave_after`.
    healthy_since: Option<Duration>,
    /// Left by probes; holds when it was last restored then, once that is known.
    abandoned: Option<Option<u64>>,
    /// Rebuilt, and not returned since.
    is_rebuilt: bool,
    /// Has definitely failed, as `liveness` defines it.
    has_crashed: bool,
}

/// The regions in order of preference and the one that takes the traffic.
#[derive(Debug, Clone)]
pub struct RegionSelector {
    regions: Vec<Region>,
    current: usize,
    leave_after: Duration,
    /// Named by the current region's drain.
    target: Option<String>,
    /// Regions before this one are preferred to the current one. One that took over from a drained
    /// region keeps the traffic until that region is back.
    preferred_before: usize,
    /// The latest moves with their times, oldest first.
    moves: VecDeque<(Move, Duration)>,
}

impl RegionSelector {
    /// Starts with the first region.
    pub fn new(names: impl Iterator<Item = String>, leave_after: Duration) -> Self {
        let region = |name| Region {
            name,
            record: None,
            last_ok: None,
            healthy_since: None,
            abandoned: None,
            is_rebuilt: false,
            has_crashed: false,
        };
        let regions = names.map(region).collect();
        RegionSelector {
            regions,
            current: 0,
            leave_after,
            target: None,
            preferred_before: 0,
            moves: VecDeque::new(),
        }
    }

    /// The region that takes the traffic.
    pub fn current(&self) -> usize {
        self.current
    }

    /// Names of the abandoned regions, each with when it had last been restored, if known.
    pub fn abandoned(&self) -> Vec<(String, Option<u64>)> {
        let regions = self.regions.iter();
        let left = |r: &Region| r.abandoned.or(r.is_rebuilt.then_some(None));
        regions.filter_map(|r| Some((r.name.clone(), left(r)?))).collect()
    }

    /// Takes up where an earlier router stopped.
    pub fn abandon(&mut self, name: &str, restored_ms: Option<u64>) {
        if let Some(region) = self.regions.iter_mut().find(|r| r.name == name) {
            region.abandoned = Some(restored_ms);
        }
        let usable = self.regions.iter().position(|r| r.abandoned.is_none());
        self.current = usable.unwrap_or(self.current);
        self.preferred_before = self.current;
    }

    /// A node of `region` answered a probe that was sent at `sent`.
    pub fn answered(&mut self, region: usize, sent: Duration) {
        let leave_after = self.leave_after;
        let Some(region) = self.regions.get_mut(region) else { return };
        let pause = region.last_ok.map_or(Duration::MAX, |last| sent.saturating_sub(last));
        if pause >= leave_after {
            region.healthy_since = Some(sent);
        }
        region.last_ok = region.last_ok.max(Some(sent));
    }

    /// The router itself stood still for `pause`: no silence within it counts.
    pub fn discount_stall(&mut self, pause: Duration, now: Duration) {
        for region in &mut self.regions {
            // A probe may have succeeded since the stall ended.
            region.last_ok = region.last_ok.map(|last| now.min(last + pause));
        }
    }

    /// Whether the probes prove at present that `region` has crashed.
    pub fn set_crashed(&mut self, region: usize, has_crashed: bool) {
        if let Some(region) = self.regions.get_mut(region) {
            region.has_crashed = has_crashed;
        }
    }

    /// The cluster's record of a region. Older ones than the one known change nothing.
    pub fn recorded(&mut self, name: &str, record: Record) {
        let current = self.regions.get(self.current).is_some_and(|r| r.name == name);
        let Some(region) = self.regions.iter_mut().find(|r| r.name == name) else { return };
        if region.record.as_ref().is_some_and(|known| known.epoch >= record.epoch) {
            return;
        }
        let known = region.record.as_ref();
        region.is_rebuilt |= known.is_some_and(|known| known.incarnation < record.incarnation);
        match record.status {
            Status::Draining if current => self.target.clone_from(&record.target),
            Status::Active if current => self.target = None,
            Status::Active
            | Status::Draining
            | Status::Evacuated
            | Status::Lost
            | Status::Recovering => {}
        }
        match region.abandoned {
            Some(Some(was)) if record.restored_ms > was && record.status == Status::Active => {
                region.abandoned = None;
            }
            Some(None) => region.abandoned = Some(Some(record.restored_ms)),
            Some(Some(_)) | None => {}
        }
        region.record = Some(record);
    }

    /// An operator says that the region is restored. False when there is none of that name.
    pub fn readmit(&mut self, name: &str) -> bool {
        let Some(region) = self.regions.iter_mut().find(|r| r.name == name) else { return false };
        region.abandoned = None;
        region.is_rebuilt = false;
        true
    }

    /// Whether a node of the region answered of late.
    fn is_healthy(&self, at: usize, now: Duration) -> bool {
        !self.is_silent(at, now) && !self.has_crashed(at)
    }

    fn has_crashed(&self, at: usize) -> bool {
        self.regions.get(at).is_some_and(|region| region.has_crashed)
    }

    fn is_silent(&self, at: usize, now: Duration) -> bool {
        let last = self.regions.get(at).and_then(|r| r.last_ok).unwrap_or_default();
        now.saturating_sub(last) >= self.leave_after
    }

    /// Whether the region could take the traffic.
    pub fn is_usable(&self, at: usize, now: Duration) -> bool {
        self.regions.get(at).is_some_and(|region| {
            let taken = region.record.as_ref().is_none_or(|r| r.status.takes_traffic());
            // Proven for as long as it takes to be left, so that of regions that start together
            // the preferred one is not left for one that was faster by a moment.
            let proven = region.healthy_since.is_some_and(|s| now >= s + self.leave_after);
            region.abandoned.is_none()
                && !region.is_rebuilt
                && taken
                && proven
                && self.is_healthy(at, now)
        })
    }

    /// The recorded status of a region, if it is one in which the region takes no traffic.
    pub fn refuses(&self, at: usize) -> Option<Status> {
        let status = self.regions.get(at)?.record.as_ref()?.status;
        (!status.takes_traffic()).then_some(status)
    }

    /// The region that the current one's drain names, if it could take the traffic.
    fn usable_target(&self, now: Duration) -> Option<usize> {
        let name = self.target.as_ref()?;
        let at = self.regions.iter().position(|r| r.name == *name)?;
        (at != self.current && self.is_usable(at, now)).then_some(at)
    }

    fn first_usable(&self, before: usize, now: Duration) -> Option<usize> {
        (0..before).find(|at| *at != self.current && self.is_usable(*at, now))
    }

    /// The region that would take the traffic if the current one failed now.
    pub fn next(&self, now: Duration) -> Option<usize> {
        self.usable_target(now).or_else(|| self.first_usable(self.regions.len(), now))
    }

    /// The regions that a request served by `serving` could not use: those that are down or out of service, those
    /// that the router waits to return to, and the current one if the traffic has moved since.
    pub fn unavailable(&self, serving: usize, now: Duration) -> Vec<usize> {
        let regions = self.regions.iter().enumerate().filter(|(at, region)| {
            let is_left = region.abandoned.is_some() || region.is_rebuilt;
            let is_down = self.refuses(*at).is_some() || !self.is_healthy(*at, now);
            let is_wanted = *at < self.preferred_before || *at == self.current;
            *at != serving && (is_left || is_down || is_wanted)
        });
        regions.map(|(at, _)| at).collect()
    }

    /// Moves the traffic where it must or may.
    pub fn decide(&mut self, now: Duration) -> Option<Move> {
        let from = self.current;
        let reason = match self.refuses(from) {
            Some(status) => Some(Reason::Recorded(status)),
            None if self.is_silent(from, now) => Some(Reason::Silent),
            None if self.has_crashed(from) => Some(Reason::Refused),
            None => None,
        };
        let named = self.usable_target(now).filter(|_| reason.is_some());
        let until = if reason.is_some() { self.regions.len() } else { self.preferred_before };
        let to = named.or_else(|| self.first_usable(until, now))?;
        let reason = reason.unwrap_or(Reason::Preference);
        // One that never answered had nothing of this router's clients.
        if matches!(reason, Reason::Silent | Reason::Refused)
            && self.regions[from].last_ok.is_some()
        {
            let region = &mut self.regions[from];
            region.abandoned = Some(region.record.as_ref().map(|r| r.restored_ms));
        }
        self.current = to;
        self.preferred_before = if named.is_some() { to.min(from + 1) } else { to };
        self.target = None;
        let step = Move { from, to, reason };
        if self.moves.len() == MOVES_MAX {
            self.moves.pop_front();
        }
        self.moves.push_back((step, now));
        Some(step)
    }

    /// The status for operators and scripts.
    pub fn status(&self, now: Duration) -> Value {
        let regions = self.regions.iter().enumerate().map(|(at, region)| {
            let silent = region.last_ok.map(|last| now.saturating_sub(last).as_millis() as u64);
            json!({
                "name": region.name,
                "current": at == self.current,
                "healthy": self.is_healthy(at, now) && region.last_ok.is_some(),
                "abandoned": region.abandoned.is_some() || region.is_rebuilt,
                "state": region.record.as_ref().map(|r| r.status.name()),
                "epoch": region.record.as_ref().map(|r| r.epoch),
                "silent_ms": silent,
            })
        });
        let name = |at: usize| self.regions.get(at).map(|r| r.name.as_str());
        let moves = self.moves.iter().map(|(step, at)| {
            json!({
                "from": name(step.from),
                "to": name(step.to),
                "reason": step.reason.name(),
                "age_ms": now.saturating_sub(*at).as_millis() as u64,
            })
        });
        json!({
            "region": name(self.current),
            "moves": moves.collect::<Vec<_>>(),
            "regions": regions.collect::<Vec<_>>(),
        })
    }
}
