//! The property `routers`: stale notices change nothing, and degradation moves traffic at most once and never to a
//! degraded region. `properties::routers` checks convergence.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::journal::Journal;
use meridian_admin::notice::Notice;
use meridian_server::router::region_selector::{Move, Reason, RegionSelector};
use std::time::Duration;

pub const PROPERTY: &str = "routers";

/// The history of one router.
#[derive(Default)]
pub(super) struct Checks {
    /// Every notice that this process has been given.
    given: Vec<Notice>,
    /// The region that it left as degraded, until that is no longer abandoned.
    left_degraded: Option<usize>,
}

impl Checks {
    pub(super) fn after_restart(self) -> Checks {
        Checks { given: Vec::new(), ..self }
    }

    pub(super) fn pass_notice(&mut self, selector: &mut RegionSelector, notice: Notice) {
        if !self.given.contains(&notice) {
            self.given.push(notice.clone());
        }
        selector.noticed(notice);
    }

    /// Gives each earlier notice to a copy of the selector again, as a node that was cut off would.
    pub(super) fn replay_notices(
        &self,
        selector: &RegionSelector,
        now: Duration,
        journal: &Journal,
    ) {
        for notice in &self.given {
            let mut copy = selector.clone();
            copy.noticed(notice.clone());
            if (copy.abandoned(), copy.notices()) != (selector.abandoned(), selector.notices()) {
                let status = selector.status(now);
                journal.violation(PROPERTY, format!("the stale {notice:?} changes {status:?}"));
            }
        }
    }

    pub(super) fn moved(&mut self, step: Move, is_target_degraded: bool, journal: &Journal) {
        if step.reason != Reason::Degraded {
            return;
        }
        if is_target_degraded {
            journal.violation(PROPERTY, format!("{step:?} goes to a degraded region"));
        }
        if let Some(earlier) = self.left_degraded.replace(step.from) {
            let name = REGIONS[earlier];
            journal.violation(PROPERTY, format!("{step:?} precedes the return of {name}"));
        }
    }

    pub(super) fn review(&mut self, selector: &RegionSelector) {
        let abandoned = selector.abandoned();
        self.left_degraded.take_if(|at| abandoned.iter().all(|it| it.region != REGIONS[*at]));
    }
}
