//! What a seed simulates: a cluster, one to three tables, and a script of faults and operator actions.
//!
//! Each seed selects a small random part of what is possible, so that a few things are frequent in it, and combine in
//! ways that an even mix would rarely produce (swarm testing).

mod chances;
mod placement;
mod script;
mod shape;
mod sizes;
#[cfg(test)]
mod tests;

pub use placement::StrongPlan;
pub use script::{Step, When};
pub use shape::{REGIONS, Site, is_large};

use crate::cluster::record::event::{Event, Kind};
use crate::cluster::workload::tables::{COLD, ITEMS, MOVED, RETURNING};
use crate::cluster::workload::{WORKLOADS, Workload};
use crate::random::Random;
use meridian_base::NodeId;
use meridian_control::feature_level::FeatureLevel;
use meridian_control::rpo_limit::RpoLimit;
use meridian_replica::options::SplitLimits;
use std::collections::BTreeSet;
use std::time::Duration;

/// Wall clocks are off by at most this, so that any two are within the documented 250 ms.
pub const CLOCK_OFFSET_MS_MAX: u64 = 100;
/// The greatest offset of a clock that is wrong.
pub const WRONG_CLOCK_MS_MAX: u64 = 60_000;
/// With those offsets, no region is further from the median than the 500 ms at which it would correct its clocks.
const REGION_CLOCK_STEP_MS: u64 = 250;
const TABLES_MAX: u64 = 3;

#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    /// The number of nodes in each region.
    pub nodes: Vec<usize>,
    /// The region of the regional tables, and of the stream reader and the restores of `items`. It has at least three
    /// nodes and never loses its data.
    pub home: usize,
    pub partitions: u32,
    /// The one-way latency between regions.
    pub inter_region_latency_ms: u64,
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
    /// The RPO limit of [`Plan::bounded_tables`].
    pub rpo_limit: Option<RpoLimit>,
    pub strong: Option<StrongPlan>,
    /// Makes global indexes lag, so that splits and leader changes find changes undelivered.
    pub index_batch_interval: Option<Duration>,
    /// Makes requests wait for admission, and expire there.
    pub point_cost_max: Option<u64>,
    /// Makes backfills, jobs and scans take many batches.
    pub batch_size_max: Option<usize>,
    /// Makes expiry, transactions and replicated batches take many commands.
    pub step_bytes: Option<usize>,
    /// The level at which the cluster is bootstrapped.
    pub feature_level: FeatureLevel,
    /// The longest time for which a proposal or a planner's step is held.
    pub hold_ms_max: u64,
    /// The enabled cluster shapes, tables, features and placements.
    enabled_events: BTreeSet<Event>,
    /// In the order of their times.
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn of(seed: u64) -> Plan {
        let mut random = Random::of(seed, "limits");
        let mut plan = Plan {
            seed,
            nodes: Vec::new(),
            home: 0,
            partitions: if random.chance(600) { 1 } else { 2 },
            inter_region_latency_ms: random.between(5, 80),
            sync_ms_max: random.between(0, 8),
            has_sync_stalls: random.chance(300),
            memtable_bytes: 16 << random.between(10, 13),
            segment_bytes: 16 << random.between(10, 14),
            auto_join: random.chance(600),
            auto_fail_ms: random.chance(250).then_some(3_000),
            repair_delay_ms: if random.chance(300) { 4_000 } else { 300_000 },
            idle_before_sleep: random.chance(700).then_some(Duration::from_secs(2)),
            awaits_cleanup: random.chance(500),
            splits: split_limits(&mut random),
            split_table: ITEMS,
            rpo_limit: random.chance(300).then_some(RpoLimit::MIN),
            strong: None,
            index_batch_interval: random.chance(250).then_some(Duration::from_secs(2)),
            point_cost_max: random.chance(200).then_some(2),
            batch_size_max: random.chance(400).then(|| 3 + random.index(6)),
            step_bytes: sizes::draw_step_bytes(seed),
            feature_level: FeatureLevel::LATEST,
            hold_ms_max: if random.chance(150) { 60_000 } else { 15_000 },
            enabled_events: BTreeSet::new(),
            steps: Vec::new(),
        };
        plan.draw_regions(Random::of(seed, "regions"));
        plan.draw_feature_level(Random::of(seed, "feature level"));
        plan.draw_tables(Random::of(seed, "tables"));
        for feature in Event::of_kind(Kind::Feature) {
            let is_drawn = Random::of(seed, feature.name()).chance(plan.chance(feature, 300));
            plan.enabled_events.extend(is_drawn.then_some(feature));
        }
        plan.draw_placement();
        plan.steps = script::draw(&plan);
        plan
    }

    /// Three regions of three nodes with read leases and the default limits, and without tables or faults.
    #[cfg(test)]
    pub(super) fn quiet(partitions: u32) -> Plan {
        let has_leases = |plan: &Plan| (1..=3).all(|node| plan.has_read_leases(NodeId(node)));
        Plan {
            nodes: vec![3; 3],
            home: 0,
            partitions,
            inter_region_latency_ms: 1,
            memtable_bytes: 16 << 20,
            segment_bytes: 16 << 20,
            auto_join: false,
            auto_fail_ms: None,
            splits: SplitLimits::default(),
            rpo_limit: None,
            strong: None,
            feature_level: FeatureLevel::LATEST,
            enabled_events: BTreeSet::new(),
            steps: Vec::new(),
            ..(0..).map(Plan::of).find(has_leases).expect("most nodes have read leases")
        }
    }

    fn draw_tables(&mut self, mut random: Random) {
        let tickets = |it: &'static Workload| std::iter::repeat_n(it, it.weight);
        let possible = WORKLOADS.iter().filter(|it| self.chance(it.event, 1) > 0);
        let mut tickets: Vec<_> = possible.flat_map(tickets).collect();
        for _ in 0..random.between(1, TABLES_MAX) {
            let Some(drawn) = random.pick(&tickets) else { break };
            tickets.retain(|it| it.event != drawn.event);
            self.enabled_events.insert(drawn.event);
        }
        let tables: Vec<_> = self.workloads().map(|it| it.table).collect();
        self.split_table = random.pick(&tables).unwrap_or(ITEMS);
        self.strong =
            self.enables(Event::StrongTable).then(|| StrongPlan::draw(self, 400, &mut random));
        if self.regions().len() == 1 || self.bounded_tables().next().is_none() {
            self.rpo_limit = None;
        }
    }

    /// Keeps only the steps with these numbers.
    pub fn keep_steps(&mut self, numbers: &BTreeSet<usize>) {
        self.steps.retain(|step| numbers.contains(&step.number));
    }

    pub(super) fn workloads(&self) -> impl Iterator<Item = &'static Workload> {
        WORKLOADS.iter().filter(|it| self.enables(it.event))
    }

    pub fn has_table(&self, name: &str) -> bool {
        self.workloads().any(|it| it.table == name)
    }

    /// The tables that have a replica in each of [`Plan::regions`].
    pub fn global_tables(&self) -> impl Iterator<Item = &'static str> {
        [ITEMS, COLD, MOVED, RETURNING].into_iter().filter(|name| self.has_table(name))
    }

    /// The tables that get the RPO limit, if there is one.
    pub fn bounded_tables(&self) -> impl Iterator<Item = &'static str> {
        [ITEMS, COLD].into_iter().filter(|name| self.has_table(name))
    }

    /// The enabled cluster shapes, tables, features and placements.
    pub fn enabled_events(&self) -> impl Iterator<Item = Event> {
        self.enabled_events.iter().copied()
    }

    /// Whether the event is an enabled shape, table or feature, or occurs in the script.
    pub fn enables(&self, event: Event) -> bool {
        self.enabled_events.contains(&event) || self.steps.iter().any(|step| step.event == event)
    }

    /// How far the clocks of a region are ahead. An RPO limit is checked in true time, so a plan with a limit has no
    /// such offset.
    pub fn clock_lead(&self, region: usize) -> Duration {
        let differ =
            self.rpo_limit.is_none() && self.strong.is_some_and(|it| it.has_regional_clocks);
        Duration::from_millis(if differ { REGION_CLOCK_STEP_MS * region as u64 } else { 0 })
    }

    /// One node in five has read leases disabled, and must honour the leases of the others.
    pub fn has_read_leases(&self, node: NodeId) -> bool {
        Random::of(self.seed, "read leases").fork(node.0).chance(800)
    }
}

/// An item has about 15 bytes, and a busy table gets about 20 requests per second.
fn split_limits(random: &mut Random) -> SplitLimits {
    let mut limits = SplitLimits::default();
    if random.chance(200) {
        limits.bytes = random.between(300, 700);
    }
    if random.chance(150) {
        (limits.requests_per_second, limits.sustained) = (4, Duration::from_secs(6));
    }
    limits
}
