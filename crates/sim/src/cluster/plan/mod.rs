//! What a seed simulates: the cluster's shape and limits, and which faults and actions are enabled.
//!
//! Each seed enables a random subset, so that a few faults are frequent in it and combine in ways
//! that an even mix of all faults would rarely produce.

use crate::cluster::record::event::{Event, Kind};
use crate::cluster::workload::tables::{ACCOUNTS, COLD, ITEMS, MOVED, REGISTERS, SCRATCH};
use crate::random::Dice;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::rpo_limit::RpoLimit;
use meridian_replica::options::SplitLimits;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use xxhash_rust::xxh64::xxh64;

pub const REGIONS: [&str; 3] = ["ap-sim-1", "eu-sim-1", "us-sim-1"];
/// Wall clocks are off by at most this, so that any two are within the documented 250 ms.
pub const CLOCK_OFFSET_MS_MAX: u64 = 100;
/// The greatest offset of a clock that is wrong.
pub const WRONG_CLOCK_MS_MAX: u64 = 60_000;
/// With those offsets, no region is further from the median than the 500 ms at which it would correct its clocks.
const REGION_CLOCK_STEP_MS: u64 = 250;

// The random streams of a plan's variants. They leave the fixed seeds of `xtask` the clusters in which they found bugs.
const TWO_REGIONS_STREAM: u64 = 4_165_828;
const FEATURE_LEVEL_STREAM: u64 = 5_008_983;
const TARGETED_STREAM: u64 = 6_000_061;
const TIME_TO_LIVE_STREAM: u64 = 7_000_018;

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

#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    /// The nodes of each region: nine in all for an even seed, four to seven for an odd one.
    pub nodes: Vec<usize>,
    /// The region of the regional tables, and of the stream reader and the restores of `items`. It has three nodes
    /// and never loses its data.
    pub home: usize,
    pub partitions: u32,
    /// For how long faults and operator actions are started.
    pub duration: Duration,
    pub between_faults_ms_max: u64,
    /// Faults begin before the cluster is bootstrapped.
    pub has_early_faults: bool,
    /// The one-way latency between regions.
    pub far_ms: u64,
    pub sync_ms_max: u64,
    pub has_sync_stalls: bool,
    pub memtable_bytes: usize,
    pub segment_bytes: u32,
    pub auto_join: bool,
    pub auto_fail_ms: Option<u64>,
    pub repair_delay_ms: u64,
    pub idle_before_sleep: Option<Duration>,
    /// The run lasts until the property `cleanup` holds, which takes several more seconds.
    pub awaits_cleanup: bool,
    pub splits: SplitLimits,
    /// The table whose partitions in the home region get most of the operator's splits.
    pub split_table: &'static str,
    /// The RPO limit of the tables that have a replica in every region.
    pub rpo_limit: Option<RpoLimit>,
    pub strong: Option<StrongPlan>,
    /// Makes global indexes lag, so that splits and leader changes find changes undelivered.
    pub index_batch_interval: Option<Duration>,
    /// Makes requests wait for admission, and expire there.
    pub point_cost_max: Option<u64>,
    /// The level at which the cluster is bootstrapped.
    pub feature_level: FeatureLevel,
    /// The longest time for which a proposal or a step is held.
    pub hold_ms_max: u64,
    enabled: BTreeSet<Event>,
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
    fn draw(home: usize, dice: &mut Dice) -> StrongPlan {
        let witness = dice.chance(500).then(|| (home + 1 + dice.place(2)) % REGIONS.len());
        let changes_mode = dice.chance(400);
        let starts_regional = changes_mode && dice.chance(500);
        StrongPlan { witness, changes_mode, starts_regional, has_regional_clocks: dice.chance(300) }
    }

    /// The regions that serve it while it is strong.
    pub fn replicas(self) -> impl Iterator<Item = usize> {
        (0..REGIONS.len()).filter(move |region| self.witness != Some(*region))
    }
}

/// Whether a seed has three regions of three nodes.
pub fn is_large(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

impl Plan {
    pub fn of(seed: u64) -> Plan {
        let mut dice = Dice::new(seed, 1);
        let home = dice.place(REGIONS.len());
        let mut nodes = vec![3; REGIONS.len()];
        if !is_large(seed) {
            nodes[(home + 1) % 3] = 1;
            nodes[(home + 2) % 3] = if dice.chance(300) { 3 } else { 1 };
        }
        let optional =
            Event::ALL.iter().filter(|event| !matches!(event.kind(), Kind::Shape | Kind::State));
        // By name, so that a new event does not change what else a seed enables.
        let dice_of = |event: &Event| Dice::new(seed, xxh64(format!("{event:?}").as_bytes(), 0));
        let enabled = optional.filter(|event| dice_of(event).chance(500)).copied().collect();
        let mut plan = Plan {
            seed,
            nodes,
            home,
            partitions: if dice.chance(600) { 1 } else { 2 },
            duration: Duration::from_secs(dice.between(20, 35)),
            between_faults_ms_max: dice.between(1_500, 6_000),
            has_early_faults: dice.chance(150),
            far_ms: dice.between(5, 80),
            sync_ms_max: dice.between(0, 8),
            has_sync_stalls: dice.chance(300),
            memtable_bytes: 16 << dice.between(10, 13),
            segment_bytes: 16 << dice.between(10, 14),
            auto_join: dice.chance(600),
            auto_fail_ms: dice.chance(250).then_some(3_000),
            repair_delay_ms: if dice.chance(300) { 4_000 } else { 300_000 },
            idle_before_sleep: dice.chance(700).then_some(Duration::from_secs(2)),
            awaits_cleanup: dice.chance(500),
            splits: split_limits(&mut dice),
            split_table: [ITEMS, ITEMS, COLD, REGISTERS, ACCOUNTS, SCRATCH][dice.place(6)],
            rpo_limit: dice.chance(300).then_some(RpoLimit::MIN),
            strong: dice.chance(400).then(|| StrongPlan::draw(home, &mut dice)),
            index_batch_interval: Dice::new(seed, xxh64(b"index lag", 0))
                .chance(250)
                .then_some(Duration::from_secs(2)),
            point_cost_max: Dice::new(seed, xxh64(b"admission", 0)).chance(200).then_some(2),
            feature_level: FeatureLevel::LATEST,
            hold_ms_max: 0,
            enabled,
        };
        plan.draw_regions(Dice::new(seed, TWO_REGIONS_STREAM));
        plan.draw_feature_level(Dice::new(seed, FEATURE_LEVEL_STREAM));
        plan.draw_targeted_faults(Dice::new(seed, TARGETED_STREAM));
        plan.enabled
            .extend(Dice::new(seed, TIME_TO_LIVE_STREAM).chance(250).then_some(Event::TimeToLive));
        for (shape, name) in [
            (Event::BackupPlan, "backup plan"),
            (Event::Triggers, "triggers"),
            (Event::VectorIndex, "vector index"),
            (Event::ShardRollover, "rollover"),
        ] {
            let is_drawn = Dice::new(seed, xxh64(name.as_bytes(), 0)).chance(300);
            plan.enabled
                .extend((is_drawn && plan.feature_level >= FeatureLevel(3)).then_some(shape));
        }
        for (action, level) in [
            (Event::ReplicaCycled, 3),
            (Event::TableKept, 4),
            (Event::Import, 4),
            (Event::BulkPut, 4),
        ] {
            if plan.feature_level < FeatureLevel(level) {
                plan.enabled.remove(&action);
            }
        }
        plan
    }

    fn draw_regions(&mut self, mut dice: Dice) {
        if is_large(self.seed) {
            self.enabled.insert(Event::NineNodes);
        } else if dice.chance(330) {
            (self.home, self.nodes, self.strong) = (dice.place(2), vec![3; 2], None);
            self.nodes[1 - self.home] = if dice.chance(600) { 3 } else { 1 };
            self.enabled.extend([Event::TwoRegions, Event::FailedWithoutMajority]);
            self.enabled.remove(&Event::ReplicaReadded);
            return;
        }
        self.enabled.remove(&Event::FailedWithoutMajority);
        self.enabled.remove(&Event::BothRegionsFailed);
    }

    fn draw_feature_level(&mut self, mut dice: Dice) {
        if !dice.chance(200) {
            self.enabled.remove(&Event::UpgradeFinalized);
        } else if dice.chance(600) {
            let is_third = dice.chance(500);
            self.feature_level = FeatureLevel(if is_third { 3 } else { 2 });
            self.enabled.insert(if is_third { Event::FeatureLevel3 } else { Event::FeatureLevel2 });
        } else {
            self.feature_level = FeatureLevel::BASELINE;
            self.enabled.insert(Event::FeatureLevel1);
            (self.auto_join, self.rpo_limit, self.strong) = (false, None, None);
        }
    }

    /// They slow the operator down, so half of the seeds have none. A long hold also prolongs the run.
    fn draw_targeted_faults(&mut self, mut dice: Dice) {
        if dice.chance(500) {
            self.hold_ms_max = if dice.chance(300) { 60_000 } else { 15_000 };
        } else {
            self.enabled.retain(|event| event.kind() != Kind::Targeted);
        }
    }

    /// The tables that have a replica in every region.
    pub fn global_tables(&self) -> impl Iterator<Item = &'static str> + use<> {
        [ITEMS, COLD].into_iter().chain(self.enables(Event::TableMoved).then_some(MOVED))
    }

    /// The positions in [`REGIONS`] of the cluster's regions.
    pub fn regions(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// Any region but the home region.
    pub fn away(&self, dice: &mut Dice) -> usize {
        (self.home + 1 + dice.place(self.nodes.len() - 1)) % self.nodes.len()
    }

    pub fn enabled(&self, kind: Kind) -> impl Iterator<Item = Event> {
        self.enabled.iter().copied().filter(move |event| event.kind() == kind)
    }

    /// How far the clocks of a region are ahead. An RPO limit is checked in true time, which excludes that.
    pub fn clock_lead(&self, region: usize) -> Duration {
        let differ =
            self.rpo_limit.is_none() && self.strong.is_some_and(|it| it.has_regional_clocks);
        Duration::from_millis(if differ { REGION_CLOCK_STEP_MS * region as u64 } else { 0 })
    }

    /// One node in five has the setting off, and must honour the leases of the others.
    pub fn has_read_leases(&self, node: NodeId) -> bool {
        Dice::new(self.seed, xxh64(b"read leases", node.0)).chance(800)
    }

    pub fn enables(&self, event: Event) -> bool {
        self.enabled.contains(&event)
    }

    /// One of the enabled events among `events`.
    pub fn choose(&self, events: &[Event], dice: &mut Dice) -> Option<Event> {
        let enabled: Vec<Event> = events.iter().copied().filter(|e| self.enables(*e)).collect();
        dice.pick(&enabled)
    }
}

/// An item has about 15 bytes, and a busy table gets about 20 requests per second.
fn split_limits(dice: &mut Dice) -> SplitLimits {
    let mut limits = SplitLimits::default();
    if dice.chance(300) {
        limits.bytes = dice.between(300, 700);
    }
    if dice.chance(200) {
        (limits.requests_per_second, limits.sustained) = (4, Duration::from_secs(6));
    }
    limits
}
