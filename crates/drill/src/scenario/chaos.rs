//! `meridian drill chaos`: overlapping faults and operator actions, drawn from a seed.
//!
//! # Invariants
//!
//! - The steps depend only on the seed, the length and the topology.
//! - At most one region is disrupted as a whole at a time, so that clients have a region to go to.
//! - At most one clock is wrong at a time, and only that of one node in a region of three or more.
//! - Every fault ends within the length of the run.
//!
//! Tested below.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use meridian_admin::fault::{FaultKind, Location, Traffic};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Action, Disruption, Operation, Scenario, Scope, Step};
use crate::cli::args::LoadArgs;

/// Time between two draws.
const INTERVAL_MS: Range<u64> = 2_000..7_000;
/// Duration of a fault.
const DURATION_MS: Range<u64> = 6_000..18_000;
/// Time from the end of a region's disruption to its failback.
const FAILBACK_DELAY: Duration = Duration::from_secs(3);
/// Time that a region is given for its failback before another one is disrupted as a whole.
const FAILBACK_TIME: Duration = Duration::from_secs(8);

pub fn scenario(length: Duration) -> Scenario {
    Scenario {
        name: "chaos".to_owned(),
        fault: "random".to_owned(),
        description:
            "Random overlapping faults and operator actions; then the cluster is healed and every \
                      acknowledged write is checked."
                .to_owned(),
        chaos: Some(length),
        load: LoadArgs { trials: Some(1), rate: Some(100.0), ..LoadArgs::default() },
        ..Scenario::default()
    }
}

pub fn draw(seed: u64, length: Duration, nodes: &[Location]) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let regions = nodes.iter().map(|location| &location.region).collect::<BTreeSet<_>>().len();
    let mut steps = Vec::new();
    let mut at = Duration::ZERO;
    // The earliest times at which a region, and a clock, may be disrupted again.
    let mut region_free = Duration::ZERO;
    let mut clock_free = Duration::ZERO;
    while at + Duration::from_millis(DURATION_MS.start) <= length {
        let duration = Duration::from_millis(random.random_range(DURATION_MS)).min(length - at);
        // Routers start in the first region, so half of the draws go there.
        let candidates = if random.random() {
            nodes.iter().filter(|node| node.region == nodes[0].region).count()
        } else {
            nodes.len()
        };
        let node = &nodes[random.random_range(0..candidates)];
        let region = Some(node.region.clone());
        let fault = |kind, scope| Action::Fault {
            disruption: Disruption::Admin(kind),
            scope,
            duration: Some(duration),
        };
        let region_size = nodes.iter().filter(|other| other.region == node.region).count();
        let is_whole =
            regions > 1 && at >= region_free && (region_size < 3 || random.random_bool(0.6));
        if is_whole {
            let action = match random.random_range(0..8) {
                0 => Action::Operate(Operation::Evacuate),
                1 => Action::Operate(Operation::Fail),
                2 => fault(FaultKind::PauseReplication { tables: Vec::new() }, Scope::Region),
                _ => fault(draw_kind(&mut random), Scope::Region),
            };
            steps.push(Step { at, action, region: region.clone() });
            let failback = at + duration + FAILBACK_DELAY;
            steps.push(Step { at: failback, action: Action::Operate(Operation::Failback), region });
            region_free = failback + FAILBACK_TIME;
        } else if region_size >= 3 && at >= clock_free && random.random_bool(0.15) {
            let offset_ms =
                random.random_range(60_000..300_000) * if random.random() { 1 } else { -1 };
            steps.push(Step {
                at,
                action: fault(FaultKind::Clock { offset_ms }, Scope::Node(node.node)),
                region,
            });
            clock_free = at + duration + FAILBACK_DELAY;
        } else if region_size >= 3 || regions == 1 {
            let scope = if random.random() {
                Scope::Node(node.node)
            } else {
                Scope::Zone(node.zone.clone())
            };
            steps.push(Step { at, action: fault(draw_kind(&mut random), scope), region });
        } else {
            let delay = FaultKind::Delay { delay_ms: random.random_range(20..200) };
            steps.push(Step { at, action: fault(delay, Scope::Node(node.node)), region });
        }
        at += Duration::from_millis(random.random_range(INTERVAL_MS));
    }
    steps.sort_by_key(|step| step.at);
    steps
}

/// A fault that can hit a node, a zone or a region.
fn draw_kind(random: &mut StdRng) -> FaultKind {
    let traffic = [Traffic::Both, Traffic::Inbound, Traffic::Outbound, Traffic::Control];
    match random.random_range(0..8) {
        0 | 1 => FaultKind::Crash,
        2 | 3 => FaultKind::Blackhole,
        4 | 5 => FaultKind::Isolate { traffic: traffic[random.random_range(0..traffic.len())] },
        6 => FaultKind::Delay { delay_ms: random.random_range(20..200) },
        _ => FaultKind::FullDisk,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::nine_nodes;

    const LENGTH: Duration = Duration::from_secs(180);

    /// The periods of the faults that `wanted` selects.
    fn periods(
        steps: &[Step],
        wanted: impl Fn(&Disruption, &Scope) -> bool,
    ) -> Vec<Range<Duration>> {
        let period = |step: &Step| match &step.action {
            Action::Fault { disruption, scope, duration } if wanted(disruption, scope) => {
                Some(step.at..step.at + duration.unwrap())
            }
            _ => None,
        };
        steps.iter().filter_map(period).collect()
    }

    fn overlap(periods: &[Range<Duration>]) -> bool {
        periods.windows(2).any(|pair| pair[1].start < pair[0].end)
    }

    #[test]
    fn a_seed_decides_the_steps() {
        assert_eq!(draw(7, LENGTH, &nine_nodes()), draw(7, LENGTH, &nine_nodes()));
        assert_ne!(draw(7, LENGTH, &nine_nodes()), draw(8, LENGTH, &nine_nodes()));
    }

    #[test]
    fn faults_overlap_within_the_limits_and_every_kind_occurs() {
        let mut seen = BTreeSet::new();
        for seed in 0..50 {
            let steps = draw(seed, LENGTH, &nine_nodes());
            let all = periods(&steps, |_, _| true);
            assert!(overlap(&all) && all.iter().all(|period| period.end <= LENGTH), "seed {seed}");
            assert!(!overlap(&periods(&steps, |_, scope| *scope == Scope::Region)), "seed {seed}");
            let is_clock = |node: &Disruption, _: &Scope| {
                matches!(node, Disruption::Admin(FaultKind::Clock { .. }))
            };
            assert!(!overlap(&periods(&steps, is_clock)), "seed {seed}");
            seen.extend(steps.iter().map(|step| match &step.action {
                Action::Fault { disruption: Disruption::Admin(kind), .. } => kind.name().to_owned(),
                other => format!("{other:?}"),
            }));
        }
        assert_eq!(seen.len(), 7 + 3, "{seen:?}");
    }
}
