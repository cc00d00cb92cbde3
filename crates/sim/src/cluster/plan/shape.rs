//! The regions, nodes and zones of a cluster, and its feature level.

use super::Plan;
use crate::cluster::record::event::Event;
use crate::random::Random;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use std::fmt;
use std::ops::Range;

pub const REGIONS: [&str; 4] = ["ap-sim-1", "eu-sim-1", "us-sim-1", "za-sim-1"];

/// One generation of a region. Rebuilding a region without its data begins a new generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// The region's index in [`REGIONS`].
    pub region: usize,
    pub generation: u32,
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REGIONS[self.region])
    }
}

/// Whether a seed has three regions of three nodes.
pub fn is_large(seed: u64) -> bool {
    seed.is_multiple_of(10)
}

impl Plan {
    pub(super) fn draw_regions(&mut self, mut random: Random) {
        let (shape, regions) = match random.below(100) {
            _ if is_large(self.seed) => (Some(Event::NineNodes), 3),
            0..8 => (Some(Event::OneRegion), 1),
            8..30 => (Some(Event::TwoRegions), 2),
            30..38 => (Some(Event::WitnessRegion), 3),
            38..44 => (Some(Event::FourRegions), 4),
            _ => (None, 3),
        };
        self.enabled_events.extend(shape);
        self.nodes = vec![if is_large(self.seed) { 3 } else { 1 }; regions];
        self.home = random.index(self.regions().len());
        self.nodes[self.home] = 3;
        if random.chance(200) {
            self.enabled_events.insert(Event::SharedZones);
        }
        if is_large(self.seed) {
            return;
        }
        if random.chance(if regions == 1 { 500 } else { 80 }) {
            self.enabled_events.insert(Event::FiveNodeRegion);
            self.nodes[self.home] = 5;
        } else if regions > 1 && random.chance(if regions == 2 { 500 } else { 200 }) {
            let away = self.random_other_region(&mut random);
            self.nodes[away] = 3;
        }
    }

    pub(super) fn draw_feature_level(&mut self, mut random: Random) {
        if random.below(100) < 30 {
            self.enabled_events.insert(Event::FeatureLevel5);
            self.feature_level = FeatureLevel::FLOOR;
        }
    }

    /// The indexes in [`REGIONS`] of the regions that have tables and clients.
    pub fn regions(&self) -> Range<usize> {
        0..self.nodes.len() - usize::from(self.enabled_events.contains(&Event::WitnessRegion))
    }

    /// [`Plan::regions`], and the region that is only a witness.
    pub fn all_regions(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// The region that is only a witness.
    pub fn witness(&self) -> Option<usize> {
        self.enabled_events.contains(&Event::WitnessRegion).then(|| self.regions().end)
    }

    /// A random region of [`Plan::regions`] other than the home region. The plan must have such a region.
    pub fn random_other_region(&self, random: &mut Random) -> usize {
        let regions = self.regions().len();
        (self.home + 1 + random.index(regions - 1)) % regions
    }

    pub fn zone(&self, node: NodeId) -> String {
        format!("zone-{}", if self.enables(Event::SharedZones) { node.0 % 2 } else { node.0 })
    }
}
