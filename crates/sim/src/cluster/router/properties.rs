//! The property `routers`: connected routers converge, stale notices change nothing, and degradation moves traffic
//! at most once and never to a degraded region.

use crate::cluster::plan::REGIONS;
use crate::cluster::record::journal::Journal;
use crate::cluster::world::World;
use meridian_client::notice::Notice;
use meridian_control::global::RegionStatus;
use meridian_raft::rt;
use meridian_server::router::region_selector::{Move, Reason, RegionSelector};
use std::time::Duration;

const PROPERTY: &str = "routers";
/// It allows for a return to a preferred region, which waits for its nodes to start and for a handover.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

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
                journal.violation(PROPERTY, format!("the stale {notice:?} changes {status}"));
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

/// Waits until the routers use one region. It runs after the faults have ended and before the operator's last
/// failbacks, which would reunite the routers anyway.
pub async fn await_convergence(world: &World) {
    let deadline = rt::now() + CONVERGENCE_TIMEOUT;
    while let Some(regions) = split(world) {
        if rt::now() >= deadline {
            return world.journal.violation(PROPERTY, format!("the routers stay in {regions:?}"));
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// The routers' regions, if they differ although they must not. They may during an evacuation, whose target a router
/// can have missed, and after a rebuild, which the operator ends at each router.
fn split(world: &World) -> Option<Vec<&'static str>> {
    let are_active = (0..REGIONS.len()).all(|at| world.status(at) == Some(RegionStatus::Active));
    let is_rebuilt =
        world.routers.all().any(|it| it.selector.abandoned().iter().any(|it| it.rebuilt));
    let regions: Vec<_> = world.routers.all().map(|it| REGIONS[it.selector.current()]).collect();
    (are_active && !is_rebuilt && regions.iter().any(|name| *name != regions[0])).then_some(regions)
}
