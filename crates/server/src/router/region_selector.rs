//! Selects the region that receives traffic, as a function of probes, region records and time.
//!
//! Times are durations since the router started, so that nothing here reads a clock.
//!
//! # Invariants
//!
//! - A region is abandoned only for another that can take over at once.
//! - An abandoned region receives no traffic until it is restored, either because its record has
//!   advanced and is Active again or because an operator returned it, unless it is the last resort.
//! - A rebuilt region receives no traffic until the cluster reports that its backfill is complete,
//!   or an operator returns it.
//! - Draining keeps its traffic; Evacuated, Lost and Recovering take none. The exception is a region that still serves
//!   although the `auto` policy has marked it Lost.
//!
//! `order` ranks the regions, `handover` decides when traffic returns to a preferred one, and `rejoin` when the router
//! has missed too much to know. `notices` tracks the abandoned regions of a group of routers, and `targets` has the
//! rules that use the nodes' health reports. `currency` avoids regions that lack the traffic's writes. Tested by `region_selector/tests.rs`.

mod currency;
mod handover;
mod homes;
mod notices;
mod order;
mod rejoin;
mod status;
mod targets;
#[cfg(test)]
mod tests;

pub use handover::Waiting;
pub use notices::Abandoned;

use meridian_admin::notice::Notice;
use meridian_control::global::{RegionRecord, RegionStatus};
use meridian_control::health::ProbeHealth;
use std::collections::VecDeque;
use std::time::Duration;

/// How many of the latest moves the status lists.
const MOVES_MAX: usize = 32;
/// How long writes and strong reads wait after the traffic has left a region that still responds, so that the
/// writes which that region has acknowledged arrive first.
pub const HOLD: Duration = Duration::from_secs(1);

/// The router's settings that concern the choice of region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    pub leave_after: Duration,
    pub leave_degraded: bool,
    pub follow_routers: bool,
    /// How long the current region may catch up before the traffic leaves it.
    pub catch_up_grace: Duration,
}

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
    /// The target of its evacuation. Below the feature level of handovers, only a Draining region has one.
    pub target: Option<String>,
    /// It is Lost or Recovering because of the `auto` policy.
    pub is_automatic: bool,
}

impl From<&RegionRecord> for Record {
    fn from(region: &RegionRecord) -> Self {
        let evacuated_to = region.handover.evacuated_to.as_ref();
        let (status, target) = match &region.status {
            RegionStatus::Active => (Status::Active, None),
            RegionStatus::Draining { target } => (Status::Draining, Some(target)),
            RegionStatus::Evacuated => (Status::Evacuated, evacuated_to),
            RegionStatus::Lost => (Status::Lost, evacuated_to),
            RegionStatus::Recovering => (Status::Recovering, evacuated_to),
        };
        Record {
            status,
            epoch: region.epoch,
            restored_ms: region.restored_ms.unwrap_or(0),
            incarnation: region.id.incarnation.into(),
            target: target.cloned(),
            is_automatic: region.automatic_loss.is_some(),
        }
    }
}

/// Why a region was left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// All its nodes failed their probes.
    Silent,
    /// It has crashed, and all its nodes refuse connections.
    Refused,
    /// Its nodes report that it cannot serve writes in time.
    Degraded,
    /// It has been away, and has not caught up with the other regions in time.
    Behind,
    /// Another router of the group has left it.
    Notice,
    /// The cluster says that it takes no traffic.
    Recorded(Status),
    /// A region of higher preference can take the traffic again.
    Preference,
    /// The same, but its handover was forced, or this router overrode the fence or could not rejoin its group, so
    /// updates may be lost.
    Unproven,
}

impl Reason {
    /// The name in the router's status.
    fn name(self) -> String {
        match self {
            Reason::Silent => "silent".to_owned(),
            Reason::Refused => "refused".to_owned(),
            Reason::Degraded => "degraded".to_owned(),
            Reason::Behind => "behind".to_owned(),
            Reason::Notice => "notice".to_owned(),
            Reason::Recorded(status) => status.name().to_ascii_lowercase(),
            Reason::Preference => "preference".to_owned(),
            Reason::Unproven => "unproven".to_owned(),
        }
    }
}

/// A move of the traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    pub from: usize,
    pub to: usize,
    pub reason: Reason,
    /// Whether `to` had been abandoned, and was taken because no other region was usable.
    pub is_last_resort: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Region {
    name: String,
    number: Option<u64>,
    record: Option<Record>,
    /// The last answered probe of any node.
    last_ok: Option<Duration>,
    /// Since when some node has been responding without a gap of `leave_after`.
    healthy_since: Option<Duration>,
    abandoned: Option<Abandoned>,
    /// The latest notice of this router's group about it, unless that is void.
    notice: Option<Notice>,
    /// What its nodes reported last, and when that probe was sent.
    report: Option<(Duration, ProbeHealth)>,
    /// Rebuilt, and not returned since.
    is_rebuilt: bool,
    /// It was silent, and has not yet reported that it has what the other regions wrote meanwhile.
    is_catching_up: bool,
    /// Has definitely failed, as `liveness` defines it.
    has_crashed: bool,
    /// Set while its only node may be restarting: for how long it may be silent.
    restart_grace: Option<Duration>,
    currency: currency::Known,
    handover: handover::Return,
    seen: rejoin::Seen,
    /// The target of the drain that this router observed, in a cluster that does not record it.
    drained_to: Option<usize>,
}

impl Region {
    fn is_left(&self) -> bool {
        self.abandoned.is_some() || self.is_rebuilt
    }
}

/// The regions in their configured order, and the one that takes the traffic.
#[derive(Debug, Clone)]
pub struct RegionSelector {
    regions: Vec<Region>,
    current: usize,
    policy: Policy,
    /// The region that was left while it responded, and when the hold ends.
    hold: Option<(usize, Duration)>,
    /// The latest moves with their times, oldest first.
    moves: VecDeque<(Move, Duration)>,
    fenced: Option<handover::Fenced>,
    rejoin: Option<rejoin::Rejoin>,
    declined_returns: u64,
    /// Whether the current region has been able to serve writes at any time since the router started.
    has_served: bool,
}

impl RegionSelector {
    /// Starts with the first region.
    pub fn new(names: impl Iterator<Item = String>, policy: Policy) -> Self {
        RegionSelector {
            regions: names.map(|name| Region { name, ..Region::default() }).collect(),
            current: 0,
            policy,
            hold: None,
            moves: VecDeque::new(),
            fenced: None,
            rejoin: None,
            declined_returns: 0,
            has_served: false,
        }
    }

    /// The region that takes the traffic.
    pub fn current(&self) -> usize {
        self.current
    }

    pub fn last_move_at(&self) -> Option<Duration> {
        self.moves.back().map(|(_, at)| *at)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.regions.iter().position(|region| region.name == name)
    }

    /// A node of `region` was ready, or served a request, at about the time `sent`.
    pub fn answered(&mut self, region: usize, sent: Duration) {
        let leave_after = self.policy.leave_after;
        let Some(region) = self.regions.get_mut(region) else { return };
        let pause = region.last_ok.map_or(Duration::MAX, |last| sent.saturating_sub(last));
        if pause >= leave_after {
            region.healthy_since = Some(sent);
            region.is_catching_up = region.last_ok.is_some();
        }
        region.last_ok = region.last_ok.max(Some(sent));
    }

    /// The router itself stood still for `pause`: no silence within it counts.
    pub fn discount_stall(&mut self, pause: Duration, now: Duration) {
        for region in &mut self.regions {
            // A probe may have succeeded since the stall ended.
            region.last_ok = region.last_ok.map(|last| now.min(last + pause));
            region.handover.discount_stall(pause, now);
        }
    }

    /// Whether the probes prove at present that `region` has crashed.
    pub fn set_crashed(&mut self, region: usize, has_crashed: bool) {
        if let Some(region) = self.regions.get_mut(region) {
            region.has_crashed = has_crashed;
        }
    }

    /// The only node of `region` has announced its shutdown, or with `None` is ready again.
    pub fn set_restart_grace(&mut self, region: usize, grace: Option<Duration>) {
        if let Some(region) = self.regions.get_mut(region) {
            region.restart_grace = grace;
        }
    }

    /// The cluster's record of a region. Older ones than the one known change nothing.
    pub fn recorded(&mut self, name: &str, record: Record) {
        let Some(at) = self.position(name) else { return };
        let region = &mut self.regions[at];
        if region.record.as_ref().is_some_and(|known| known.epoch >= record.epoch) {
            return;
        }
        let known = region.record.as_ref();
        region.is_rebuilt |= known.is_some_and(|known| known.incarnation < record.incarnation);
        let forgotten = known
            .filter(|it| {
                it.incarnation == record.incarnation && it.restored_ms > record.restored_ms
            })
            .cloned();
        region.record = Some(record);
        forgotten.inspect(|record| self.preserve_failback(at, record));
        self.observe_drain(at);
        self.review_abandonment(at);
    }

    /// Whether a node of the region has responded recently.
    pub fn is_healthy(&self, at: usize, now: Duration) -> bool {
        !self.is_silent(at, now) && !self.has_crashed(at)
    }

    /// Since when a healthy region has been responding. Zero before its first response.
    pub fn healthy_since(&self, at: usize, now: Duration) -> Option<Duration> {
        let since = self.regions.get(at)?.healthy_since.unwrap_or_default();
        self.is_healthy(at, now).then_some(since)
    }

    fn has_crashed(&self, at: usize) -> bool {
        self.regions.get(at).is_some_and(|region| region.has_crashed)
    }

    fn is_silent(&self, at: usize, now: Duration) -> bool {
        let last = self.regions.get(at).and_then(|r| r.last_ok).unwrap_or_default();
        now.saturating_sub(last) >= self.policy.leave_after
    }

    /// Such a region keeps its traffic, but is no target.
    fn is_restarting(&self, at: usize, now: Duration) -> bool {
        let Region { last_ok, restart_grace, .. } = &self.regions[at];
        last_ok.zip(*restart_grace).is_some_and(|(last, grace)| now < last + grace)
    }

    /// As `is_healthy`, but false before the first response.
    fn responds(&self, at: usize, now: Duration) -> bool {
        self.is_healthy(at, now) && self.regions.get(at).is_some_and(|r| r.last_ok.is_some())
    }

    /// Whether the region serves its regional tables, even if it takes no other traffic.
    pub fn serves_own_tables(&self, at: usize, now: Duration) -> bool {
        self.responds(at, now)
            && self.refuses(at) != Some(Status::Lost)
            && !self.regions[at].is_rebuilt
    }

    /// Whether the region could take the traffic.
    pub fn is_usable(&self, at: usize, now: Duration) -> bool {
        self.is_in_service(at, now) && !self.regions[at].is_left()
    }

    /// The same, whether or not it is abandoned.
    fn is_in_service(&self, at: usize, now: Duration) -> bool {
        // Proven for as long as it takes to be left, so that of regions that start together
        // the preferred one is not left for one that was faster by a moment.
        let since = self.regions.get(at).and_then(|region| region.healthy_since);
        let is_proven = since.is_some_and(|since| now >= since + self.policy.leave_after);
        is_proven && self.refuses(at).is_none() && self.is_healthy(at, now)
    }

    /// The recorded status of a region, if it is one in which the region takes no traffic.
    pub fn refuses(&self, at: usize) -> Option<Status> {
        let status = self.regions.get(at)?.record.as_ref()?.status;
        (!status.takes_traffic()).then_some(status)
    }

    /// Whether a region takes traffic, and is neither abandoned nor rebuilt.
    fn is_open(&self, at: usize) -> bool {
        self.refuses(at).is_none() && !self.regions[at].is_left()
    }

    /// The other regions that could take the traffic, in order of preference.
    fn usable(&self, now: Duration) -> impl Iterator<Item = usize> {
        self.order().filter(move |at| *at != self.current && self.is_usable(*at, now))
    }

    /// The region that would take the traffic if the current one failed now.
    pub fn next(&self, now: Duration) -> Option<usize> {
        let open = |at: &usize| self.is_healthy(*at, now) && !self.regions[*at].is_left();
        let draining_to = self.successor(self.current).filter(|at| self.is_usable(*at, now));
        let target = self.evacuation_target(self.current).filter(open).or(draining_to);
        target.or_else(|| self.usable(now).next())
    }

    /// The regions that a request served by `serving` could not use: those that are down or out of service, those
    /// that the router waits to return to, and the current one if the traffic has moved since.
    pub fn unavailable(&self, serving: usize, now: Duration) -> Vec<usize> {
        let regions = self.regions.iter().enumerate().filter(|(at, region)| {
            let is_down = self.refuses(*at).is_some() || !self.is_healthy(*at, now);
            let is_wanted = self.is_preferred(*at) || *at == self.current;
            *at != serving && (region.is_left() || is_down || is_wanted)
        });
        regions.map(|(at, _)| at).collect()
    }

    /// The region whose last writes the router is waiting for, while it holds writes and strong reads. The hold ends
    /// early if that region stops responding, because it then sends nothing.
    pub fn held_for(&self, now: Duration) -> Option<usize> {
        let (from, until) = self.hold?;
        (now < until && from != self.current && self.is_healthy(from, now)).then_some(from)
    }

    /// Moves the traffic where it must or may.
    pub fn decide(&mut self, now: Duration) -> Option<Move> {
        self.review_rejoin(now);
        let step = if self.is_rejoining() {
            self.finish_rejoin(now)
        } else if let Some((to, reason)) = self.choose(now) {
            Some(self.move_to(to, reason, now))
        } else {
            self.decline_returns(now)
        };
        self.mark_seen();
        self.note_service(now);
        let step = step?;
        if self.moves.len() == MOVES_MAX {
            self.moves.pop_front();
        }
        self.moves.push_back((step, now));
        Some(step)
    }

    fn move_to(&mut self, to: usize, reason: Reason, now: Duration) -> Move {
        let from = self.current;
        let step = Move { from, to, reason, is_last_resort: self.regions[to].abandoned.is_some() };
        let is_automatic = self.regions[from].record.as_ref().is_some_and(|it| it.is_automatic);
        // The group takes the first region without a notice, so those that did not qualify get one too.
        let skipped: Vec<usize> = match reason {
            _ if !self.policy.follow_routers => Vec::new(),
            Reason::Degraded => {
                self.preceding(to).filter(|at| *at != from && self.is_usable(*at, now)).collect()
            }
            Reason::Silent | Reason::Refused | Reason::Behind | Reason::Recorded(Status::Lost)
                if self.has_served =>
            {
                self.stale_before(to, now)
            }
            _ => Vec::new(),
        };
        skipped.into_iter().for_each(|at| self.abandon_as(at, "skipped".to_owned()));
        match reason {
            // One that never answered, or never served, had nothing of this router's clients.
            Reason::Silent | Reason::Refused if self.regions[from].last_ok.is_none() => {}
            Reason::Behind | Reason::Recorded(_) if !self.has_served => {}
            // The group has left it already.
            Reason::Silent | Reason::Refused | Reason::Behind | Reason::Recorded(_)
                if self.policy.follow_routers && self.is_under_notice(from) => {}
            Reason::Silent | Reason::Refused | Reason::Behind | Reason::Degraded => {
                self.abandon(from, reason);
            }
            // Without a notice, another router of the group could stay there.
            Reason::Recorded(_) if is_automatic => self.abandon(from, reason),
            Reason::Notice | Reason::Recorded(_) | Reason::Preference | Reason::Unproven => {}
        }
        if matches!(reason, Reason::Degraded | Reason::Notice) {
            self.hold = Some((from, now + HOLD));
        }
        if step.is_last_resort {
            self.take_back(to);
        }
        self.current = to;
        self.forget_other_drains();
        self.renew_unused_tokens();
        step
    }

    fn choose(&self, now: Duration) -> Option<(usize, Reason)> {
        let from = self.current;
        let outage = match self.refuses(from) {
            // The group has left by a handover, whose fence the target of this evacuation may lack.
            Some(_) if self.is_released(now) => return self.return_target(now),
            Some(status) => Some(Reason::Recorded(status)),
            None if self.is_silent(from, now) && !self.is_restarting(from, now) => {
                Some(Reason::Silent)
            }
            None if self.has_crashed(from) => Some(Reason::Refused),
            None => None,
        };
        if let Some(reason) = outage {
            return Some((self.failover_target(reason, now)?, reason));
        }
        if self.policy.follow_routers && self.is_under_notice(from) {
            // If every region has a notice, the group meets in the first one that can serve.
            let to = self.followed_target(now).or_else(|| self.last_resort(from, now))?;
            return (!self.keeps_traffic_from(to, now)).then_some((to, Reason::Notice));
        }
        if self.stays_behind(now)
            && let Some(to) = self.failover_target(Reason::Behind, now)
        {
            return Some((to, Reason::Behind));
        }
        let degraded = self.degraded_target(now).map(|to| (to, Reason::Degraded));
        degraded.or_else(|| self.return_target(now))
    }

    /// Whether the traffic should return to a region, provided that it responds.
    fn would_return(&self, at: usize, now: Duration) -> bool {
        self.is_preferred(at)
            && self.is_open(at)
            && !self.is_avoided(at, now)
            && !self.keeps_traffic_from(at, now)
    }

    fn is_avoided(&self, at: usize, now: Duration) -> bool {
        self.policy.leave_degraded && self.is_degraded(at, now)
    }
}
