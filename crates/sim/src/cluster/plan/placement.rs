//! Which tables of a plan are strong, at least for a time. These are called its *placed* tables.

use super::Plan;
use crate::cluster::record::event::{Event, Kind};
use crate::cluster::workload::tables::{ACCOUNTS, LEDGER, ORDERS, SESSIONS, STRONG};
use crate::random::Random;

/// The number of regions of a cluster that has a strong table.
pub(super) const STRONG_REGIONS: usize = 3;

/// Each table that can be placed, with the event that places it.
const PLACED: [(&str, Event); 5] = [
    (STRONG, Event::StrongTable),
    (ACCOUNTS, Event::StrongAccounts),
    (LEDGER, Event::StrongAccounts),
    (SESSIONS, Event::StrongSessions),
    (ORDERS, Event::StrongOrders),
];

/// The placement that all strong tables of a seed share.
#[derive(Debug, Clone, Copy)]
pub struct StrongPlan {
    /// The witness region, which is never the home region. Without a witness, a table has three replicas.
    pub witness: Option<usize>,
    /// Whether the operator converts the tables between strong and regional.
    pub changes_mode: bool,
    pub starts_regional: bool,
    /// The clocks of the regions differ by more than those within a region may.
    pub has_regional_clocks: bool,
}

impl StrongPlan {
    pub(super) fn draw(plan: &Plan, changing_permille: u64, random: &mut Random) -> StrongPlan {
        let witness = match plan.enables(Event::WitnessRegion) {
            true => Some(plan.regions().end),
            false => random.chance(500).then(|| plan.random_other_region(random)),
        };
        let changes_mode = random.chance(changing_permille);
        let starts_regional = changes_mode && random.chance(500);
        StrongPlan {
            witness,
            changes_mode,
            starts_regional,
            has_regional_clocks: random.chance(300),
        }
    }

    /// The regions that serve the tables while they are strong.
    pub fn replicas(self) -> impl Iterator<Item = usize> {
        (0..STRONG_REGIONS).filter(move |region| self.witness != Some(*region))
    }
}

impl Plan {
    pub(super) fn draw_placement(&mut self) {
        for event in Event::of_kind(Kind::Placement) {
            if !Random::of(self.seed, event.name()).chance(self.chance(event, 500)) {
                continue;
            }
            self.enabled_events.insert(event);
            if self.strong.is_none() {
                let mut random = Random::of(self.seed, "placement");
                self.strong = Some(StrongPlan::draw(self, 700, &mut random));
            }
        }
    }

    pub fn placed_tables(&self) -> Vec<&'static str> {
        let placed = PLACED.into_iter().filter(|(_, event)| self.enabled_events.contains(event));
        placed.map(|(name, _)| name).collect()
    }

    pub fn is_placed(&self, name: &str) -> bool {
        self.placed_tables().contains(&name)
    }

    /// Whether a reversal may take a table from the home region, which then loses its stream, archive and settings.
    pub fn may_leave_home(&self, name: &str) -> bool {
        self.enabled_events.contains(&Event::KeeperDrawn) && self.is_placed(name)
    }
}
