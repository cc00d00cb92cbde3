//! A router that chooses a region with the production `RegionSelector`. Its probes and requests
//! reach every running node at once.

use crate::cluster::hosts::host::Host;
use crate::cluster::plan::REGIONS;
use crate::cluster::record::event::Event;
use crate::cluster::record::journal::Journal;
use meridian_server::router::region_selector::{Policy, Record, RegionSelector, Status};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The default of `leave_after_ms`.
const LEAVE_AFTER: Duration = Duration::from_secs(1);

struct State {
    selector: RegionSelector,
    /// The hosts that passed their last probe.
    healthy: Vec<Arc<Host>>,
}

pub struct Router(Mutex<State>);

impl Router {
    pub fn new() -> Router {
        let policy =
            Policy { leave_after: LEAVE_AFTER, leave_degraded: false, follow_routers: false };
        let selector = RegionSelector::new(REGIONS.into_iter().map(str::to_owned), policy);
        Router(Mutex::new(State { selector, healthy: Vec::new() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Probes the hosts, learns the regions' records from them, and moves the traffic if it must.
    pub fn probe(&self, hosts: &[Arc<Host>], journal: &Journal) {
        let now = Duration::from_millis(journal.elapsed_ms());
        let State { selector, healthy } = &mut *self.state();
        *healthy = hosts.iter().filter(|host| host.is_ready()).cloned().collect();
        for host in healthy.iter() {
            selector.answered(host.site.region, now);
        }
        let states = healthy.iter().filter_map(|host| Some(host.node()?.control.global_state()));
        let newest = states.max_by_key(|state| state.applied());
        for (name, region) in newest.iter().flat_map(|state| state.regions()) {
            let target = match &region.status {
                meridian_control::global::RegionStatus::Draining { target } => Some(target.clone()),
                _ => None,
            };
            let record = Record {
                status: Status::parse(region.status.name()).expect("the router knows every status"),
                epoch: region.epoch,
                restored_ms: region.restored_ms.unwrap_or(0),
                incarnation: region.id.incarnation.into(),
                target,
            };
            selector.recorded(name, record);
        }
        if let Some(step) = selector.decide(now) {
            let (to, reason) = (REGIONS[step.to], step.reason);
            journal.event(Event::RouterMoved, format_args!("to {to}, {reason:?}"));
        }
    }

    /// The hosts to which a request may be forwarded.
    pub fn targets(&self) -> Vec<Arc<Host>> {
        let state = self.state();
        let current =
            state.healthy.iter().filter(|host| host.site.region == state.selector.current());
        current.cloned().collect()
    }

    /// Whether a region gets no traffic until its failback.
    pub fn has_abandoned(&self, region: usize) -> bool {
        self.state().selector.abandoned().iter().any(|it| it.region == REGIONS[region])
    }

    /// Lets the traffic return to a region, as `meridian admin` does after a failback or rebuild.
    pub fn readmit(&self, region: usize) {
        self.state().selector.readmit(REGIONS[region]);
    }
}
