//! The property `routers`: stale notices change nothing, and degradation moves traffic at most once and never to a
//! degraded region. `properties::routers` checks convergence.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::journal::Journal;
use meridian_admin::notice::Notice;
use meridian_server::router::region_selector::{Abandoned, Move, Reason, RegionSelector};
use std::time::Duration;

pub const PROPERTY: &str = "routers";

/// The history of one router.
#[derive(Default)]
pub(super) struct Checks {
    /// Every notice that this process has held.
    given: Vec<Notice>,
    /// The region that it left as degraded, until that is no longer abandoned.
    left_degraded: Option<Abandoned>,
}

impl Checks {
    pub(super) fn restarted(&mut self) {
        self.given.clear();
    }

    /// Gives each earlier notice to a copy of the selector again, as a node that was cut off would.
    pub(super) fn replay_notices(
        &mut self,
        selector: &RegionSelector,
        now: Duration,
        journal: &Journal,
    ) {
        let mut new = selector.notices();
        new.retain(|notice| !self.given.contains(notice));
        self.given.extend(new);
        for notice in &self.given {
            let mut copy = selector.clone();
            copy.noticed(notice.clone());
            if (copy.abandoned(), copy.notices()) != (selector.abandoned(), selector.notices()) {
                let status = selector.status(now);
                journal.violation(PROPERTY, format!("the stale {notice:?} changes {status:?}"));
            }
        }
    }

    pub(super) fn moved(
        &mut self,
        step: Move,
        selector: &RegionSelector,
        now: Duration,
        journal: &Journal,
    ) {
        self.review(selector);
        if step.reason != Reason::Degraded {
            return;
        }
        if selector.status(now).regions[step.to].degraded {
            journal.violation(PROPERTY, format!("{step:?} goes to a degraded region"));
        }
        let left = selector.abandoned().into_iter().find(|it| it.region == REGIONS[step.from]);
        if let Some(Abandoned { region, .. }) = std::mem::replace(&mut self.left_degraded, left) {
            journal.violation(PROPERTY, format!("{step:?} precedes the return of {region}"));
        }
    }

    pub(super) fn review(&mut self, selector: &RegionSelector) {
        self.left_degraded.take_if(|left| !selector.abandoned().contains(left));
    }
}
