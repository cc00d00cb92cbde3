//! The bugs that can be planted in the nodes, and the seeds that are likely to reveal them.

use crate::cluster::outcome::Outcome;
use crate::cluster::plan::{Plan, Step};
use crate::cluster::record::event::{Event, Kind};
use crate::cluster::run::Settings;
use crate::cluster::workload::tables::{
    ACCOUNTS, COLD, ITEMS, MOVED, REGISTERS, RETURNING, ROAMING, STRONG,
};
use meridian_runtime::Planted;

/// How many seeds a search may take.
const SEARCH_SEEDS_MAX: usize = 160;
/// The maximum number of seeds that are examined, so that a search ends even if no plan meets the bug's requirements.
const CANDIDATE_SEEDS_MAX: u64 = 10_000_000;
/// With steps up to this size, the old images of any two items exceed the bound of a command.
const TINY_STEP_BYTES_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bug {
    /// Its name on the command line.
    pub name: &'static str,
    pub(super) planted: Planted,
    /// The property whose violation reveals the bug. `None` if the bug damages replicas, because any property may then
    /// fail first.
    property: Option<&'static str>,
    /// The events that a seed must enable to have a fair chance of revealing the bug.
    needs: &'static [Event],
    /// The table that the seed must have, or `None` if any table suffices.
    table: Option<&'static str>,
    /// The events that the seed must not enable, because they hide the bug or displace the events in `needs`.
    avoids: &'static [Event],
    /// Whether the events in `needs` seldom reveal the bug. The script must then repeat them, and other actions are
    /// omitted.
    is_rare: bool,
    /// The table that the seed must split.
    split_table: Option<&'static str>,
    /// Whether the seed must set an RPO limit. Otherwise it must not, because a limit reduces the writes under faults.
    is_bounded: bool,
    /// The kind of strong table that the seed must have. With `None`, the seed must have no strong table.
    strong: Option<Strong>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strong {
    /// The table stays strong throughout the run.
    Steady,
    /// The operator converts the table between strong and regional.
    Changing,
}

/// The actions that move the routers to another region, after which an evacuation no longer affects routed traffic.
const FAILOVERS: [Event; 3] = [Event::RegionOutage, Event::RegionDestroyed, Event::RouterCutOff];

pub const BUGS: &[Bug] = &[
    bug("stale-region-serves", Planted::StaleRegionServes, &[Event::RegionReturns])
        .on(RETURNING)
        .rare()
        .violating("stale-regions"),
    bug(
        "router-follows-automatic-loss",
        Planted::RouterFollowsAutomaticLoss,
        &[Event::RegionReturns],
    )
    .on(RETURNING)
    .rare()
    .violating("stale-regions"),
    bug(
        "stale-background-writes",
        Planted::StaleBackgroundWrites,
        &[Event::RegionReturns, Event::Rewinds],
    )
    .on(RETURNING)
    .rare()
    .violating("rewinds"),
    bug("early-cursor", Planted::EarlyCursor, &[Event::RegionOutage]).violating("cursors"),
    // A drop raises the resend limits, so older writes are discarded instead of resurrecting their items.
    bug("early-tombstone-drop", Planted::EarlyTombstoneDrop, &[Event::RegionOutage])
        .rare()
        .violating("cursors"),
    bug("evacuation-without-proof", Planted::EvacuationWithoutProof, &[Event::Evacuation])
        .violating("evacuation"),
    bug(
        "return-without-handover",
        Planted::ReturnWithoutHandover,
        &[Event::Evacuation, Event::Counters],
    )
    .avoiding(&[Event::RouterCutOff])
    .rare()
    .violating("counters"),
    bug(
        "forward-without-token",
        Planted::ForwardWithoutToken,
        &[Event::Evacuation, Event::Counters],
    )
    .avoiding(&FAILOVERS)
    .violating("counters"),
    bug(
        "move-without-proof",
        Planted::MoveWithoutProof,
        &[Event::TableMoved, Event::RegionsSeparated],
    )
    .avoiding(&FAILOVERS)
    .on(MOVED)
    .violating("moves"),
    bug("incomplete-replica-serves", Planted::IncompleteReplicaServes, &[Event::ReplicaCycled])
        .on(ROAMING)
        .violating("cold-items"),
    bug("takeover-without-proof", Planted::TakeoverWithoutProof, &[Event::ReplicaCycled])
        .on(ROAMING)
        .avoiding(&FAILOVERS)
        .violating("takeover"),
    bug("kept-table-never-frozen", Planted::KeptTableNeverFrozen, &[Event::TableKept])
        .on_any_table()
        .avoiding(&FAILOVERS),
    bug("unfenced-import", Planted::UnfencedJobWrites, &[Event::Import])
        .on_any_table()
        .rare()
        .violating("job-writes"),
    bug("unfenced-bulk-put", Planted::UnfencedJobWrites, &[Event::BulkPut])
        .on_any_table()
        .rare()
        .violating("job-writes"),
    bug("early-sleeping-timestamp", Planted::EarlySleepingTimestamp, &[Event::NodeIsolated])
        .on(COLD)
        .rare()
        .violating("closed-timestamps"),
    bug("skipped-index-update", Planted::SkippedIndexUpdate, &[Event::PowerLoss])
        .violating("cursors"),
    bug("only-initial-peers", Planted::OnlyInitialPeers, &[Event::AllNodesReplaced])
        .on_any_table()
        .violating("liveness"),
    bug("early-expiry", Planted::EarlyExpiry, &[Event::TimeToLive, Event::RegionsSeparated])
        .rare()
        .violating("time-to-live"),
    bug("unbounded-expiry", Planted::UnboundedExpiry, &[Event::TimeToLive]).violating("no-panic"),
    bug("early-index-handover", Planted::EarlyIndexHandover, &[])
        .splitting(ITEMS)
        .violating("indexes"),
    bug("early-trigger-handover", Planted::EarlyTriggerHandover, &[Event::Triggers])
        .splitting(ITEMS)
        .violating("triggers"),
    bug("skipped-delivery", Planted::SkippedDelivery, &[Event::Triggers]).violating("triggers"),
    bug("early-child", Planted::EarlyChild, &[]).splitting(REGISTERS),
    bug("newborn-deleted", Planted::NewbornDeleted, &[]).splitting(REGISTERS),
    bug("retired-owner", Planted::RetiredOwner, &[Event::AllNodesReplaced]).splitting(ITEMS),
    bug("parent-deletes-items", Planted::ParentDeletesItems, &[]).splitting(REGISTERS),
    bug("forgotten-token", Planted::ForgottenToken, &[])
        .splitting(ACCOUNTS)
        .violating("transactions"),
    bug("abort-after-seal", Planted::AbortAfterSeal, &[]).splitting(REGISTERS),
    bug("early-parent-removal", Planted::EarlyParentRemoval, &[])
        .splitting(ACCOUNTS)
        .violating("transactions"),
    bug("unarchived-parent", Planted::UnarchivedParent, &[Event::Restore]).splitting(ITEMS),
    bug("forgotten-parent", Planted::ForgottenParent, &[Event::Restore])
        .splitting(ITEMS)
        .violating("restore"),
    // A plan with the table `items` never advances the clocks by days.
    bug("premature-deletion", Planted::PrematureDeletion, &[Event::DaysPass]).on_any_table(),
    bug("parked-change-acknowledged", Planted::ParkedChangeAcknowledged, &[Event::AllClocksStep])
        .violating("clock-steps"),
    bug("clock-step-unrecorded", Planted::ClockStepUnrecorded, &[Event::AllClocksStep])
        .violating("clock-steps"),
    bug("rpo-by-status", Planted::RpoByStatus, &[Event::RegionOutage])
        .bounded()
        .violating("rpo-limit"),
    bug("rpo-open-at-start", Planted::RpoOpenAtStart, &[Event::IsolationBeyondRpoLimit])
        .bounded()
        .rare()
        .violating("rpo-stop"),
    bug("rpo-renewed-while-lost", Planted::RpoRenewedWhileLost, &[Event::ReachableRegionFailed])
        .avoiding(&[Event::WrongClock, Event::RegionPowerLoss, Event::Kill, Event::PowerLoss])
        .bounded()
        .rare()
        .violating("rpo-stop"),
    bug("rpo-without-grace", Planted::RpoWithoutGrace, &[])
        .on(COLD)
        .bounded()
        .violating("rpo-availability"),
    bug("strong-read-without-quorum", Planted::StrongReadWithoutQuorum, &[Event::LeaderIsolated])
        .strong(Strong::Steady)
        .violating("linearizable"),
    bug("strong-read-before-apply", Planted::StrongReadBeforeApply, &[])
        .strong(Strong::Steady)
        .violating("linearizable"),
    bug("strong-second-group", Planted::StrongSecondGroup, &[]).strong(Strong::Changing),
    bug("strong-voters-replaced", Planted::StrongVotersReplaced, &[]).strong(Strong::Steady),
    bug("strong-ended-without-proof", Planted::StrongEndedWithoutProof, &[])
        .strong(Strong::Changing),
    bug("strong-shared-cursors", Planted::StrongSharedCursors, &[])
        .strong(Strong::Changing)
        .violating("archive-cursors"),
    bug(
        "strong-regional-rollback-check",
        Planted::StrongRegionalRollbackCheck,
        &[Event::RegionDestroyed, Event::RegionRolledBack],
    )
    .strong(Strong::Steady)
    .violating("loss-reported"),
    bug(
        "expiry-under-old-definition",
        Planted::ExpiryUnderOldDefinition,
        &[Event::TimeToLive, Event::StrongSessions, Event::ExpiryDisabled],
    )
    .strong(Strong::Steady)
    .on(ITEMS)
    .violating("time-to-live"),
    bug(
        "reversal-without-drain",
        Planted::ReversalWithoutDrain,
        &[
            Event::StrongAccounts,
            Event::SeparateConversions,
            Event::KeeperDrawn,
            Event::ModeChanged,
        ],
    )
    .strong(Strong::Changing)
    .on(ACCOUNTS)
    .rare()
    .violating("transactions"),
    bug("seal-after-two-confirmations", Planted::SealAfterTwoConfirmations, &[])
        .strong(Strong::Steady)
        .splitting(STRONG)
        .violating("partition-map"),
];

const fn bug(name: &'static str, planted: Planted, needs: &'static [Event]) -> Bug {
    Bug {
        name,
        planted,
        property: None,
        needs,
        table: Some(ITEMS),
        avoids: &[],
        is_rare: false,
        split_table: None,
        is_bounded: false,
        strong: None,
    }
}

impl Bug {
    const fn violating(self, property: &'static str) -> Bug {
        Bug { property: Some(property), ..self }
    }

    const fn avoiding(self, avoids: &'static [Event]) -> Bug {
        Bug { avoids, ..self }
    }

    const fn splitting(self, table: &'static str) -> Bug {
        Bug { split_table: Some(table), table: Some(table), ..self }
    }

    const fn on(self, table: &'static str) -> Bug {
        Bug { table: Some(table), ..self }
    }

    const fn on_any_table(self) -> Bug {
        Bug { table: None, ..self }
    }

    const fn rare(self) -> Bug {
        Bug { is_rare: true, ..self }
    }

    const fn bounded(self) -> Bug {
        Bug { is_bounded: true, ..self }
    }

    const fn strong(self, strong: Strong) -> Bug {
        Bug { strong: Some(strong), table: Some(STRONG), ..self }
    }

    pub fn named(name: &str) -> Option<Bug> {
        BUGS.iter().copied().find(|bug| bug.name == name)
    }

    /// An assertion can fail before the property is violated, and that ends the run.
    pub fn is_revealed_by(self, outcome: &Outcome) -> bool {
        match self.property {
            Some(property) => outcome.violates(property) || outcome.violates("no-panic"),
            None => !outcome.violations.is_empty(),
        }
    }

    /// The runs that a search tries.
    pub fn runs(self) -> impl Iterator<Item = (u64, Settings)> {
        self.seeds().map(move |seed| {
            let is_kept = |step: &&Step| {
                self.needs.contains(&step.event)
                    || step.event.kind() == Kind::Fault && !self.avoids.contains(&step.event)
            };
            let kept = || Plan::of(seed).steps.iter().filter(is_kept).map(|it| it.number).collect();
            (
                seed,
                Settings { bug: Some(self), steps: self.is_rare.then(kept), ..Settings::default() },
            )
        })
    }

    /// The seeds that a search tries: small clusters with one table, which enable the events in `needs` and no other
    /// features.
    fn seeds(self) -> impl Iterator<Item = u64> {
        let is_promising = move |seed: &u64| {
            let plan = Plan::of(*seed);
            let needs_sleep = self.is_bounded || self.planted == Planted::EarlySleepingTimestamp;
            let sleeps = plan.idle_before_sleep.is_some() || !needs_sleep;
            let split_table = plan.enables(Event::PartitionSplit).then_some(plan.split_table);
            let needs_lag = self.planted == Planted::EarlyIndexHandover;
            let strong = plan
                .strong
                .map(|it| if it.changes_mode { Strong::Changing } else { Strong::Steady });
            // The home region is never evacuated, and the routers prefer the first region.
            let moves_routers = self.property != Some("counters") || plan.home != 0;
            let needs_policy = self.planted == Planted::RouterFollowsAutomaticLoss;
            let needs_tiny_steps = self.planted == Planted::UnboundedExpiry;
            let has_tiny_steps = plan.step_bytes.is_some_and(|bytes| bytes <= TINY_STEP_BYTES_MAX);
            sleeps
                && (has_tiny_steps || !needs_tiny_steps)
                && (plan.auto_fail_ms.is_some() || !needs_policy)
                && moves_routers
                && plan
                    .enabled_events()
                    .all(|it| it.kind() == Kind::Table || self.needs.contains(&it))
                && plan.workloads().count() == 1
                && self.table.is_none_or(|table| plan.has_table(table))
                && (plan.index_batch_interval.is_some() || !needs_lag)
                && plan.nodes.iter().sum::<usize>() == 5
                && plan.splits == Default::default()
                && plan.rpo_limit.is_some() == self.is_bounded
                && strong == self.strong
                && (self.split_table.is_none() || split_table == self.split_table)
                && self.needs.iter().all(|event| plan.enables(*event))
                && match self.is_rare {
                    true => self.needs.iter().all(|event| is_repeated(&plan, *event)),
                    false => !self.avoids.iter().any(|event| plan.enables(*event)),
                }
        };
        (1..=CANDIDATE_SEEDS_MAX).filter(is_promising).take(SEARCH_SEEDS_MAX)
    }
}

fn is_repeated(plan: &Plan, event: Event) -> bool {
    let count = plan.steps.iter().filter(|step| step.event == event).count();
    match event.kind() {
        Kind::Fault => count >= 4,
        Kind::Action => count >= 2,
        _ => true,
    }
}
