//! One router: what `server::router::probe` and `server::router::publisher` do over sockets, done by direct calls.

use super::properties::Checks;
use crate::cluster::hosts::host::Host;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use meridian_control::global::{RegionRecord, RegionStatus};
use meridian_server::router::region_selector::{Policy, Reason, Record, RegionSelector, Status};
use std::sync::Arc;
use std::time::Duration;

/// The settings of a new topology.
const POLICY: Policy =
    Policy { leave_after: Duration::from_secs(1), leave_degraded: true, follow_routers: true };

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
    pub(super) cuts: [u32; REGIONS.len()],
    /// The number of faults that pause it. It then forwards requests by what it knew before, as a process does in the
    /// moment after it resumes.
    pub(super) pauses: u32,
    was_paused: bool,
    checks: Checks,
}

impl Router {
    pub(super) fn new(number: usize) -> Router {
        Router {
            number,
            selector: RegionSelector::new(REGIONS.into_iter().map(str::to_owned), POLICY),
            started: Duration::ZERO,
            now: Duration::ZERO,
            healthy: Vec::new(),
            cuts: Default::default(),
            pauses: 0,
            was_paused: false,
            checks: Checks::default(),
        }
    }

    /// Replaces the process by one that has only its state file.
    pub(super) fn restart(&mut self, journal: &Journal) {
        let started = Duration::from_millis(journal.elapsed_ms());
        let mut new =
            Router { started, cuts: self.cuts, pauses: self.pauses, ..Router::new(self.number) };
        new.selector.restore(self.selector.abandoned(), self.selector.notices());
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
        let newest = states.max_by_key(|state| state.applied());
        for (name, region) in newest.iter().flat_map(|state| state.regions()) {
            self.selector.recorded(name, record(region));
        }
        for notice in nodes.iter().flat_map(|(_, node)| node.notices.list()) {
            self.checks.pass_notice(&mut self.selector, notice);
        }
        self.checks.replay_notices(&self.selector, now, journal);
        if let Some(step) = self.selector.decide(now) {
            let (number, to, reason) = (self.number, REGIONS[step.to], step.reason);
            journal.event(Event::RouterMoved, format_args!("router {number} to {to}, {reason:?}"));
            if reason == Reason::Notice {
                journal.count(Event::RouterFollowed);
            }
            self.checks.moved(step, degraded[step.to], journal);
        }
        self.checks.review(&self.selector);
        for (_, node) in &nodes {
            node.notices.add(self.selector.notices()).expect("one group has few notices");
        }
    }

    /// None during a hold, so that the client's request has no effect.
    pub(super) fn targets(&self) -> Vec<Arc<Host>> {
        let region = self.selector.current();
        let is_open = self.cuts[region] == 0 && self.selector.held_for(self.now).is_none();
        self.healthy.iter().filter(|host| is_open && host.site.region == region).cloned().collect()
    }
}

fn record(region: &RegionRecord) -> Record {
    let target = match &region.status {
        RegionStatus::Draining { target } => Some(target.clone()),
        _ => None,
    };
    Record {
        status: Status::parse(region.status.name()).expect("the router knows every status"),
        epoch: region.epoch,
        restored_ms: region.restored_ms.unwrap_or(0),
        incarnation: region.id.incarnation.into(),
        target,
    }
}
