//! The property `routers`: stale notices change nothing, and degradation moves traffic at most once and never to a
//! degraded region. `properties::routers` checks convergence.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::journal::Journal;
use meridian_admin::notice::Notice;
use meridian_routing::region_selector::{Abandoned, Move, Reason, RegionSelector};
use std::time::Duration;

pub const PROPERTY: &str = "routers";

/// The history of one router.
#[derive(Default)]
pub(super) struct Checks {
    /// Every notice that the router's current process has held.
    seen_notices: Vec<Notice>,
    /// The region that the router left as degraded, for as long as the region is abandoned.
    left_degraded: Option<Abandoned>,
}

impl Checks {
    pub(super) fn record_restart(&mut self) {
        self.seen_notices.clear();
    }

    /// Gives each earlier notice to a copy of the selector again, as a node that was cut off would.
    pub(super) fn replay_notices(
        &mut self,
        selector: &RegionSelector,
        now: Duration,
        journal: &Journal,
    ) {
        let mut new = selector.notices();
        new.retain(|notice| !self.seen_notices.contains(notice));
        self.seen_notices.extend(new);
        for notice in &self.seen_notices {
            let mut copy = selector.clone();
            copy.apply_notice(notice.clone());
            if (copy.abandoned_regions(), copy.notices())
                != (selector.abandoned_regions(), selector.notices())
            {
                journal.violation(
                    PROPERTY,
                    format!("the stale {notice:?} changes {selector:?} at {now:?}"),
                );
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
        self.check_decisions(selector);
        if step.reason != Reason::Degraded {
            return;
        }
        if selector.summary(step.to, now).is_degraded {
            journal.violation(PROPERTY, format!("{step:?} goes to a degraded region"));
        }
        let abandoned_region =
            selector.abandoned_regions().into_iter().find(|it| it.region == REGIONS[step.from]);
        if let Some(Abandoned { region, .. }) =
            std::mem::replace(&mut self.left_degraded, abandoned_region)
        {
            journal.violation(PROPERTY, format!("{step:?} precedes the return of {region}"));
        }
    }

    pub(super) fn check_decisions(&mut self, selector: &RegionSelector) {
        self.left_degraded.take_if(|left| !selector.abandoned_regions().contains(left));
    }
}
