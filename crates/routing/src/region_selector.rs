//! Selects the region that receives traffic, as a function of probes, region records and time.
//!
//! Times are durations since the router started, so that nothing here reads a clock.
//!
//! # Invariants
//!
//! - A region is abandoned only for another that can take over immediately.
//! - An abandoned region receives no traffic until it is restored, either because its record has
//!   advanced and is Active again or because an operator returned it, unless it is the last resort.
//! - A rebuilt region receives no traffic until the cluster reports that its backfill is complete,
//!   or an operator returns it.
//! - Draining keeps its traffic; Evacuated, Lost and Recovering take none. The exception is a region that still serves
//!   although the `auto` policy has marked it Lost.
//!
//! `order` ranks the regions. `handover` decides when traffic returns to a preferred region. `rejoin` finds the group's
//! region after the router has missed changes of the records. `notices` tracks the abandoned regions of a group of
//! routers, and `targets` has the rules that use the nodes' health reports. `currency` avoids regions that lack the
//! traffic's writes. `pauses` delays a failover on a path that loses packets. `provisional` keeps an idle router from
//! moving its group. Tested by `region_selector/tests.rs`.

mod currency;
mod handover;
mod homes;
mod notices;
mod order;
mod pauses;
mod provisional;
mod rejoin;
mod status;
mod targets;
#[cfg(test)]
mod tests;

pub use handover::PendingReturn;
pub use notices::Abandoned;
pub use status::RegionSummary;
pub use targets::{Candidate, replacement_for_degraded};

use crate::notice::Notice;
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
    /// Whether a region that still serves may keep its traffic; see [`RegionSelector::must_withhold_traffic_from`]. Only a
    /// planted bug turns this off.
    pub protects_serving_region: bool,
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
    /// Parses a status as `/admin/regions` reports it.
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
    /// Increases with each change of the record.
    pub epoch: u64,
    /// When the region was last restored, in milliseconds since the Unix epoch; 0 if it never was.
    pub restored_ms: u64,
    /// Increases when the region is rebuilt without its data.
    pub incarnation: u64,
    /// The target of the region's evacuation.
    pub target: Option<String>,
    /// The region is Lost or Recovering because of the `auto` policy.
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

/// Why the traffic left a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// All of the region's nodes failed their probes.
    Silent,
    /// The region has crashed, and all its nodes refuse connections.
    Refused,
    /// The region's nodes report that it cannot serve writes in time.
    Degraded,
    /// The region may have missed writes, and has not caught up with the other regions in time.
    Behind,
    /// Another router of the group has left the region.
    Notice,
    /// The cluster has recorded a status in which the region takes no traffic.
    Recorded(Status),
    /// A region of higher preference can take the traffic again.
    Preference,
    /// Like `Preference`, but updates may be lost: the handover was forced, or this router overrode the fence or could
    /// not rejoin its group.
    Unproven,
}

impl Reason {
    /// The name in the router's status.
    pub fn name(self) -> String {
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
    /// The time of the last successful probe of any node.
    last_response: Option<Duration>,
    /// Since when some node has been responding without a pause as long as `leave_after`.
    healthy_since: Option<Duration>,
    abandoned: Option<Abandoned>,
    /// The router left the region while it was idle, and abandons it with its next write.
    is_left_provisionally: bool,
    /// The latest notice of this router's group about the region, unless that notice is void.
    notice: Option<Notice>,
    /// The send time of the latest probe that returned a health report, and that report.
    report: Option<(Duration, ProbeHealth)>,
    /// The region was rebuilt, and has not been returned to service since.
    is_rebuilt: bool,
    /// The region was unreachable, and has not yet reported that it has received what the other regions wrote
    /// meanwhile.
    is_catching_up: bool,
    /// The probes prove that the region has crashed.
    has_crashed: bool,
    /// How long the region may be silent. Set only while its only node may be restarting.
    restart_grace: Option<Duration>,
    pauses: pauses::Pauses,
    currency: currency::RegionCurrency,
    handover: handover::ReturnState,
    seen: rejoin::PreviousDecision,
}

impl Region {
    fn is_abandoned(&self) -> bool {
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
    fenced: Option<handover::FenceRefusals>,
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
        self.moves.back().map(|(_, time)| *time)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.regions.iter().position(|region| region.name == name)
    }

    /// Records that a node of `region` was ready, or served a request, at about the time `sent`.
    pub fn record_response(&mut self, region: usize, sent: Duration) {
        let leave_after = self.policy.leave_after;
        let Some(region) = self.regions.get_mut(region) else { return };
        let pause = region.last_response.map_or(Duration::MAX, |last| sent.saturating_sub(last));
        if pause >= leave_after {
            region.healthy_since = Some(sent);
            region.is_catching_up = region.last_response.is_some();
        }
        region.pauses.record(pause, sent, leave_after);
        region.last_response = region.last_response.max(Some(sent));
    }

    /// Records that the router process was paused for `pause`, which must not count as the silence of a region.
    pub fn discount_stall(&mut self, pause: Duration, now: Duration) {
        for region in &mut self.regions {
            // A probe may have succeeded since the stall ended.
            region.last_response = region.last_response.map(|last| now.min(last + pause));
            region.handover.discount_stall(pause, now);
        }
    }

    /// Records whether the probes currently prove that `region` has crashed.
    pub fn set_crashed(&mut self, region: usize, has_crashed: bool) {
        if let Some(region) = self.regions.get_mut(region) {
            region.has_crashed = has_crashed;
        }
    }

    /// Records that the only node of `region` has announced its shutdown or, with `None`, that it is ready again.
    pub fn set_restart_grace(&mut self, region: usize, grace: Option<Duration>) {
        if let Some(region) = self.regions.get_mut(region) {
            region.restart_grace = grace;
        }
    }

    /// Applies the cluster's record of a region, unless it is no newer than the known record.
    pub fn apply_record(&mut self, name: &str, record: Record) {
        let Some(index) = self.position(name) else { return };
        let region = &mut self.regions[index];
        if region.record.as_ref().is_some_and(|known| known.epoch >= record.epoch) {
            return;
        }
        let known = region.record.as_ref();
        region.is_rebuilt |= known.is_some_and(|known| known.incarnation < record.incarnation);
        region.is_left_provisionally &= known.is_none_or(|known| {
            known.incarnation == record.incarnation && known.restored_ms >= record.restored_ms
        });
        let forgotten = known
            .filter(|it| {
                it.incarnation == record.incarnation && it.restored_ms > record.restored_ms
            })
            .cloned();
        region.record = Some(record);
        forgotten.inspect(|record| self.preserve_failback(index, record));
        self.review_abandonment(index);
    }

    /// Whether a node of the region has responded recently.
    pub fn is_healthy(&self, index: usize, now: Duration) -> bool {
        !self.is_silent(index, now) && !self.has_crashed(index)
    }

    /// Since when a healthy region has been responding. Zero before its first response.
    pub fn healthy_since(&self, index: usize, now: Duration) -> Option<Duration> {
        let since = self.regions.get(index)?.healthy_since.unwrap_or_default();
        self.is_healthy(index, now).then_some(since)
    }

    fn has_crashed(&self, index: usize) -> bool {
        self.regions.get(index).is_some_and(|region| region.has_crashed)
    }

    fn is_silent(&self, index: usize, now: Duration) -> bool {
        let last = self.regions.get(index).and_then(|r| r.last_response).unwrap_or_default();
        now.saturating_sub(last) >= self.policy.leave_after
    }

    /// Whether the region's only node is within its restart grace. Such a region keeps its traffic, but is not a
    /// failover target.
    fn is_restarting(&self, index: usize, now: Duration) -> bool {
        let Region { last_response, restart_grace, .. } = &self.regions[index];
        last_response.zip(*restart_grace).is_some_and(|(last, grace)| now < last + grace)
    }

    /// Like `is_healthy`, but false before the first response.
    fn responds(&self, index: usize, now: Duration) -> bool {
        self.is_healthy(index, now)
            && self.regions.get(index).is_some_and(|r| r.last_response.is_some())
    }

    /// Whether the region serves its regional tables, even if it takes no other traffic.
    pub fn serves_own_tables(&self, index: usize, now: Duration) -> bool {
        self.responds(index, now)
            && self.out_of_service_status(index) != Some(Status::Lost)
            && !self.regions[index].is_rebuilt
    }

    /// Whether the region could take the traffic.
    pub fn is_usable(&self, index: usize, now: Duration) -> bool {
        self.is_in_service(index, now) && !self.regions[index].is_abandoned()
    }

    /// Like `is_usable`, but also true for an abandoned region.
    fn is_in_service(&self, index: usize, now: Duration) -> bool {
        // A region must have responded for `leave_after`. Otherwise, when regions start together, the traffic could
        // leave the preferred region for one that started a moment earlier.
        let since = self.regions.get(index).and_then(|region| region.healthy_since);
        let is_proven = since.is_some_and(|since| now >= since + self.policy.leave_after);
        is_proven && self.out_of_service_status(index).is_none() && self.is_healthy(index, now)
    }

    /// The recorded status of a region, if it is one in which the region takes no traffic.
    pub fn out_of_service_status(&self, index: usize) -> Option<Status> {
        let status = self.regions.get(index)?.record.as_ref()?.status;
        (!status.takes_traffic()).then_some(status)
    }

    /// Whether a region takes traffic, and is neither abandoned nor rebuilt.
    fn accepts_traffic(&self, index: usize) -> bool {
        self.out_of_service_status(index).is_none() && !self.regions[index].is_abandoned()
    }

    /// The other regions that could take the traffic, in order of preference.
    fn usable_alternatives(&self, now: Duration) -> impl Iterator<Item = usize> {
        self.order().filter(move |index| *index != self.current && self.is_usable(*index, now))
    }

    /// The region that would take the traffic if the current one failed now.
    pub fn next(&self, now: Duration) -> Option<usize> {
        let open =
            |index: &usize| self.is_healthy(*index, now) && !self.regions[*index].is_abandoned();
        let draining_to = self.successor(self.current).filter(|index| self.is_usable(*index, now));
        let target = self.evacuation_target(self.current).filter(open).or(draining_to);
        target.or_else(|| self.usable_alternatives(now).next())
    }

    /// The regions that a request served by `serving` could not use: those that are down or out of service, those
    /// that the router waits to return to, and the current one if the traffic has moved since.
    pub fn unavailable_regions(&self, serving: usize, now: Duration) -> Vec<usize> {
        let regions = self.regions.iter().enumerate().filter(|(index, region)| {
            let is_down =
                self.out_of_service_status(*index).is_some() || !self.is_healthy(*index, now);
            let is_wanted = self.is_preferred(*index) || *index == self.current;
            *index != serving && (region.is_abandoned() || is_down || is_wanted)
        });
        regions.map(|(index, _)| index).collect()
    }

    /// The region whose last writes the router is waiting for, while it holds writes and strong reads. The hold ends
    /// early if that region stops responding, because it then sends nothing.
    pub fn hold_source_region(&self, now: Duration) -> Option<usize> {
        let (from, until) = self.hold?;
        (now < until && from != self.current && self.is_healthy(from, now)).then_some(from)
    }

    /// Decides whether the traffic moves to another region, and returns the move.
    pub fn decide(&mut self, now: Duration) -> Option<Move> {
        self.review_rejoin(now);
        let step = if self.is_rejoining() {
            self.finish_rejoin(now)
        } else if let Some((to, reason)) = self.choose(now) {
            Some(self.move_to(to, reason, now))
        } else {
            self.decline_returns(now)
        };
        self.record_decision_inputs();
        self.record_service(now);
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
        // The group moves to the first region without a notice, so the regions that were passed over also get a notice.
        let skipped: Vec<usize> = match reason {
            _ if !self.policy.follow_routers => Vec::new(),
            Reason::Degraded => self
                .preceding_regions(to)
                .filter(|index| *index != from && self.is_usable(*index, now))
                .collect(),
            Reason::Silent | Reason::Refused | Reason::Behind | Reason::Recorded(Status::Lost)
                if self.has_served =>
            {
                self.stale_regions_before(to, now)
            }
            _ => Vec::new(),
        };
        skipped.into_iter().for_each(|index| self.abandon_as(index, "skipped".to_owned()));
        match reason {
            // A region that never responded or never served has no writes of this router's clients.
            Reason::Silent | Reason::Refused if self.regions[from].last_response.is_none() => {}
            Reason::Behind | Reason::Recorded(_) if !self.has_served => {}
            // The group of routers has already left this region, so no further notice is needed.
            Reason::Silent | Reason::Refused | Reason::Behind | Reason::Recorded(_)
                if self.policy.follow_routers && self.is_under_notice(from) => {}
            Reason::Silent => self.leave_silent_region(from, now),
            Reason::Refused | Reason::Behind | Reason::Degraded => self.abandon(from, reason),
            // The `auto` policy's decision needs a notice, because another router of the group could otherwise stay in
            // the region.
            Reason::Recorded(_) if is_automatic => self.abandon(from, reason),
            Reason::Notice | Reason::Recorded(_) | Reason::Preference | Reason::Unproven => {}
        }
        if matches!(reason, Reason::Degraded | Reason::Notice) {
            self.hold = Some((from, now + HOLD));
        }
        if step.is_last_resort {
            self.end_abandonment(to);
        }
        self.regions[to].is_left_provisionally = false;
        self.current = to;
        if matches!(reason, Reason::Preference | Reason::Unproven) {
            self.end_provisional_failovers_after_return();
        }
        self.renew_unused_tokens();
        step
    }

    fn choose(&self, now: Duration) -> Option<(usize, Reason)> {
        let from = self.current;
        let outage = match self.out_of_service_status(from) {
            // The group of routers has already left this region by a handover. The target of the evacuation may lack
            // that handover's fence, so the traffic follows the handover instead.
            Some(_) if self.is_return_allowed(now) => return self.return_target(now),
            Some(status) => Some(Reason::Recorded(status)),
            None if self.has_exceeded_tolerated_silence(from, now)
                && !self.is_restarting(from, now) =>
            {
                Some(Reason::Silent)
            }
            None if self.has_crashed(from) => Some(Reason::Refused),
            None => None,
        };
        if let Some(reason) = outage {
            return Some((self.failover_target(reason, now)?, reason));
        }
        if self.policy.follow_routers && self.is_under_notice(from) {
            // If every region has a notice, all routers of the group choose the first region that can serve.
            let to = self.followed_target(now).or_else(|| self.last_resort(from, now))?;
            return (!self.must_withhold_traffic_from(to, now)).then_some((to, Reason::Notice));
        }
        if self.has_exceeded_catch_up_grace(now)
            && let Some(to) = self.failover_target(Reason::Behind, now)
        {
            return Some((to, Reason::Behind));
        }
        let degraded = self.degraded_target(now).map(|to| (to, Reason::Degraded));
        degraded.or_else(|| self.return_target(now))
    }

    /// Whether the traffic should return to a region, provided that it responds.
    fn would_return(&self, index: usize, now: Duration) -> bool {
        self.is_preferred(index)
            && self.accepts_traffic(index)
            && !self.is_avoided(index, now)
            && !self.must_withhold_traffic_from(index, now)
    }

    fn is_avoided(&self, index: usize, now: Duration) -> bool {
        self.policy.leave_degraded && self.is_degraded(index, now)
    }
}
