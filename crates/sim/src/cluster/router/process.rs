//! One router: what `server::router::probe` and `server::router::publisher` do over sockets, done by direct calls.

use super::properties::Checks;
use crate::cluster::hosts::host::Host;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use meridian_admin::backend::{AdminBackend, AdminCall};
use meridian_control::feature_level::Feature;
use meridian_runtime as rt;
use meridian_server::router::region_selector::{Policy, Reason, RegionSelector, Status};
use std::sync::Arc;
use std::time::Duration;

/// The settings of a new topology.
const POLICY: Policy =
    Policy { leave_after: Duration::from_secs(1), leave_degraded: true, follow_routers: true };

/// Interval between requests for a handover.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// The same during a rejoin, in which a router does not back off.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Router {
    number: usize,
    pub(super) selector: RegionSelector,
    /// The time of the run at which this process started. The selector's times count from it.
    started: Duration,
    /// The selector's time at the last probe.
    now: Duration,
    /// The hosts that passed their last probe.
    healthy: Vec<Arc<Host>>,
    /// For each region, the number of faults that cut this router's link to it.
    pub(super) cuts: Vec<u32>,
    /// The number of faults that pause it. It then forwards requests by what it knew before, as a process does in the
    /// moment after it resumes.
    pub(super) pauses: u32,
    was_paused: bool,
    /// The selector's time at its latest request for a handover.
    requested: Option<Duration>,
    checks: Checks,
}

impl Router {
    pub(super) fn new(number: usize, regions: usize) -> Router {
        Router {
            number,
            selector: RegionSelector::new(
                REGIONS.into_iter().take(regions).map(str::to_owned),
                POLICY,
            ),
            started: Duration::ZERO,
            now: Duration::ZERO,
            healthy: Vec::new(),
            cuts: vec![0; regions],
            pauses: 0,
            was_paused: false,
            requested: None,
            checks: Checks::default(),
        }
    }

    /// Replaces the process by one that has only its state file.
    pub(super) fn restart(&mut self, journal: &Journal) {
        let started = Duration::from_millis(journal.elapsed_ms());
        let mut new = Router {
            started,
            cuts: self.cuts.clone(),
            pauses: self.pauses,
            ..Router::new(self.number, self.cuts.len())
        };
        new.selector.restore(self.selector.abandoned(), self.selector.notices());
        self.selector.waiting().into_iter().for_each(|waiting| new.selector.resume(waiting));
        new.checks = std::mem::take(&mut self.checks).after_restart();
        *self = new;
    }

    pub(super) fn probe(&mut self, hosts: &[Arc<Host>], journal: &Journal) {
        if self.pauses > 0 {
            self.was_paused = true;
            return;
        }
        let now = Duration::from_millis(journal.elapsed_ms()) - self.started;
        if std::mem::take(&mut self.was_paused) {
            self.selector.discount_stall(now - self.now, now);
        }
        self.now = now;
        let is_linked = |host: &&Arc<Host>| self.cuts[host.site.region] == 0;
        self.healthy = hosts.iter().filter(is_linked).filter(|it| it.is_ready()).cloned().collect();
        let nodes = self.healthy.iter().filter_map(|host| Some((host.site.region, host.node()?)));
        let nodes: Vec<_> = nodes.collect();
        let mut degraded = [false; REGIONS.len()];
        for (region, node) in &nodes {
            let health = node.performance.probe();
            degraded[*region] = health.degraded_ms.is_some();
            self.selector.answered(*region, now);
            self.selector.reported(*region, now, health);
        }
        let states = nodes.iter().map(|(_, node)| node.control.global_state());
        let newest = states.max_by_key(|state| state.revision());
        let has_handovers =
            newest.as_ref().is_some_and(|it| it.feature_level().allows(Feature::Handovers));
        for (name, region) in newest.iter().flat_map(|state| state.regions()) {
            self.selector.recorded(name, region.into());
            if has_handovers {
                self.selector.handover_recorded(name, region.handover.clone());
            }
        }
        for notice in nodes.iter().flat_map(|(_, node)| node.notices.list()) {
            self.checks.pass_notice(&mut self.selector, notice);
        }
        self.checks.replay_notices(&self.selector, now, journal);
        // A failback and the next move can fall into the same step.
        self.checks.review(&self.selector);
        let declined = self.selector.declined_returns();
        if let Some(step) = self.selector.decide(now) {
            let left = newest.as_ref().and_then(|state| state.regions().get(REGIONS[step.from]));
            let target = left.and_then(|region| region.handover.evacuated_to.as_deref());
            let is_evacuation =
                matches!(step.reason, Reason::Recorded(Status::Evacuated | Status::Recovering))
                    && target == Some(REGIONS[step.to]);
            if step.reason != Reason::Preference && !is_evacuation {
                journal.count(Event::RouterFailedOver);
            }
            let (number, to, reason) = (self.number, REGIONS[step.to], step.reason);
            journal.event(Event::RouterMoved, format_args!("router {number} to {to}, {reason:?}"));
            if reason == Reason::Notice {
                journal.count(Event::RouterFollowed);
            }
            self.checks.moved(step, degraded[step.to], journal);
        }
        if self.selector.declined_returns() > declined {
            journal.event(
                Event::RouterFailedOver,
                format_args!("router {} does not return", self.number),
            );
        }
        self.request_handover(journal);
        self.checks.review(&self.selector);
        for (_, node) in &nodes {
            let abandoned = self.selector.abandoned().into_iter();
            node.notices.add_abandoned(
                abandoned.filter_map(|it| Some((it.region, it.restored_ms?))).collect(),
            );
            node.notices.add(self.selector.notices()).expect("one group has few notices");
        }
    }

    fn request_handover(&mut self, journal: &Journal) {
        let interval =
            if self.selector.is_rejoining() { REJOIN_INTERVAL } else { REQUEST_INTERVAL };
        let is_due = self.requested.is_none_or(|at| self.now >= at + interval);
        let wanted = self.selector.wanted_handover(self.now).filter(|_| is_due);
        let Some((region, token)) = wanted else { return };
        self.requested = Some(self.now);
        let call = AdminCall::RegionHandover { region: REGIONS[region].to_owned(), token };
        let turn = usize::try_from(self.now.as_secs()).expect("a run is short");
        if let Some(host) = self.healthy.get(turn % self.healthy.len().max(1)) {
            journal.event(
                Event::HandoverRequested,
                format_args!("router {} to {}", self.number, REGIONS[region]),
            );
            // The router learns the outcome from the records.
            host.call(|node| async move { node.call(call).await }).map(rt::spawn);
        }
    }

    /// A fence has refused a request.
    pub(super) fn fenced(&mut self, journal: &Journal) {
        if self.selector.fenced(self.now) {
            journal.event(
                Event::RouterFailedOver,
                format_args!("router {} overrides a fence", self.number),
            );
        }
    }

    /// Whether it serves requests by current records, with a token for every region that it may return to.
    pub(super) fn is_settled(&self) -> bool {
        let current = self.selector.current();
        let tokens = self.selector.tokens().to_string();
        self.pauses == 0
            && !self.was_paused
            && !self.targets().is_empty()
            && REGIONS[..current].iter().all(|region| tokens.contains(region))
    }

    /// None during a hold, so that the client's request has no effect.
    pub(super) fn targets(&self) -> Vec<Arc<Host>> {
        let region = self.selector.current();
        let is_open = self.cuts[region] == 0 && self.selector.held_for(self.now).is_none();
        self.healthy.iter().filter(|host| is_open && host.site.region == region).cloned().collect()
    }
}
