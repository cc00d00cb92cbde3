//! The regions, nodes and zones of a cluster, and its feature level.

use super::Plan;
use crate::cluster::record::event::Event;
use crate::random::Dice;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use std::fmt;
use std::ops::Range;

pub const REGIONS: [&str; 4] = ["ap-sim-1", "eu-sim-1", "us-sim-1", "za-sim-1"];
/// The number of regions of a cluster that has a strong table.
pub(super) const STRONG_REGIONS: usize = 3;

/// A region until it is rebuilt without its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// Its position in [`REGIONS`].
    pub region: usize,
    pub generation: u32,
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REGIONS[self.region])
    }
}

/// The strong table of a seed.
#[derive(Debug, Clone, Copy)]
pub struct StrongPlan {
    /// Never the home region. Without one, the table has three replicas.
    pub witness: Option<usize>,
    /// The operator converts it back and forth.
    pub changes_mode: bool,
    pub starts_regional: bool,
    /// The clocks of the regions differ by more than those within a region may.
    pub has_regional_clocks: bool,
}

impl StrongPlan {
    pub(super) fn draw(plan: &Plan, dice: &mut Dice) -> StrongPlan {
        let witness = match plan.enables(Event::WitnessRegion) {
            true => Some(plan.regions().end),
            false => dice.chance(500).then(|| plan.away(dice)),
        };
        let changes_mode = dice.chance(400);
        let starts_regional = changes_mode && dice.chance(500);
        StrongPlan { witness, changes_mode, starts_regional, has_regional_clocks: dice.chance(300) }
    }

    /// The regions that serve it while it is strong.
    pub fn replicas(self) -> impl Iterator<Item = usize> {
        (0..STRONG_REGIONS).filter(move |region| self.witness != Some(*region))
    }
}

/// Whether a seed has three regions of three nodes.
pub fn is_large(seed: u64) -> bool {
    seed.is_multiple_of(10)
}

impl Plan {
    pub(super) fn draw_regions(&mut self, mut dice: Dice) {
        let (shape, regions) = match dice.below(100) {
            _ if is_large(self.seed) => (Some(Event::NineNodes), 3),
            0..8 => (Some(Event::OneRegion), 1),
            8..30 => (Some(Event::TwoRegions), 2),
            30..38 => (Some(Event::WitnessRegion), 3),
            38..44 => (Some(Event::FourRegions), 4),
            _ => (None, 3),
        };
        self.setting.extend(shape);
        self.nodes = vec![if is_large(self.seed) { 3 } else { 1 }; regions];
        self.home = dice.place(self.regions().len());
        self.nodes[self.home] = 3;
        if dice.chance(200) {
            self.setting.insert(Event::SharedZones);
        }
        if is_large(self.seed) {
            return;
        }
        if dice.chance(if regions == 1 { 500 } else { 80 }) {
            self.setting.insert(Event::FiveNodeRegion);
            self.nodes[self.home] = 5;
        } else if regions > 1 && dice.chance(if regions == 2 { 500 } else { 200 }) {
            let away = self.away(&mut dice);
            self.nodes[away] = 3;
        }
    }

    pub(super) fn draw_feature_level(&mut self, mut dice: Dice) {
        let (shape, level) = match dice.below(100) {
            0..5 => (Event::FeatureLevel1, 1),
            5..10 => (Event::FeatureLevel2, 2),
            10..20 => (Event::FeatureLevel3, 3),
            20..30 => (Event::FeatureLevel4, 4),
            _ => return,
        };
        self.setting.insert(shape);
        self.feature_level = FeatureLevel(level);
        if self.feature_level.is_baseline() {
            (self.auto_join, self.rpo_limit) = (false, None);
        }
    }

    /// The positions in [`REGIONS`] of the regions that have tables and clients.
    pub fn regions(&self) -> Range<usize> {
        0..self.nodes.len() - usize::from(self.setting.contains(&Event::WitnessRegion))
    }

    /// [`Plan::regions`], and the region that is only a witness.
    pub fn all_regions(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// The region that is only a witness.
    pub fn witness(&self) -> Option<usize> {
        self.setting.contains(&Event::WitnessRegion).then(|| self.regions().end)
    }

    /// Any of [`Plan::regions`] but the home region. There must be one.
    pub fn away(&self, dice: &mut Dice) -> usize {
        let regions = self.regions().len();
        (self.home + 1 + dice.place(regions - 1)) % regions
    }

    pub fn zone(&self, node: NodeId) -> String {
        format!("zone-{}", if self.enables(Event::SharedZones) { node.0 % 2 } else { node.0 })
    }
}
