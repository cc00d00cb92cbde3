//! The judges of one region, which exchange their reports after every sample.

use super::*;
use Verdict::{Healthy, SlowDisk, SlowNetwork, Stalled};
use meridian_base::NodeId;
use std::collections::BTreeMap;

const BUSY_BYTES_PER_S: u64 = 1_000;

struct Region {
    judges: Vec<Judge>,
    /// What each node measures from now on. A pending sync stays pending.
    samples: Vec<Sample>,
    reports: BTreeMap<NodeId, NodeReport>,
}

impl Region {
    fn of(nodes: u64) -> Region {
        let sample = |id| Sample {
            elapsed_ms: SAMPLE_INTERVAL_MS,
            last_sync_ms: 2,
            round_trips_ms: (0..nodes).filter(|other| *other != id).map(|it| (it, 1)).collect(),
            nodes: usize::try_from(nodes).unwrap(),
            ..Sample::default()
        };
        let mut region = Region {
            judges: (0..nodes).map(|id| Judge::new(NodeId(id), BUSY_BYTES_PER_S)).collect(),
            samples: (0..nodes).map(sample).collect(),
            reports: BTreeMap::new(),
        };
        region.run(1_000);
        region
    }

    fn run(&mut self, ms: u64) -> &mut Region {
        for _ in 0..ms / SAMPLE_INTERVAL_MS {
            let before = self.reports.clone();
            for (id, (judge, sample)) in (0..).zip(self.judges.iter_mut().zip(&mut self.samples)) {
                let mut peers = before.clone();
                peers.remove(&NodeId(id));
                if sample.pending_sync_ms > 0 {
                    sample.pending_sync_ms += sample.elapsed_ms;
                }
                self.reports.insert(NodeId(id), judge.sample(sample.clone(), &peers));
            }
        }
        self
    }

    fn set(&mut self, nodes: &[usize], change: impl Fn(&mut Sample)) -> &mut Region {
        nodes.iter().for_each(|node| change(&mut self.samples[*node]));
        self
    }

    fn syncs(&mut self, nodes: &[usize], ms: u64) -> &mut Region {
        self.set(nodes, |sample| (sample.last_sync_ms, sample.pending_sync_ms) = (ms, 0))
    }

    fn hang(&mut self, nodes: &[usize]) -> &mut Region {
        self.set(nodes, |sample| sample.pending_sync_ms = 1)
    }

    fn delay(&mut self, links: &[(usize, usize)], ms: u64) -> &mut Region {
        for (from, to) in links.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]) {
            self.samples[from].round_trips_ms.insert(to as u64, ms);
        }
        self
    }

    fn each<T>(&self, field: impl Fn(&NodeReport) -> T) -> Vec<T> {
        self.reports.values().map(field).collect()
    }

    fn verdicts(&self) -> Vec<Verdict> {
        self.each(|report| report.verdict)
    }

    fn impaired_ms(&self) -> Option<u64> {
        self.reports[&NodeId(0)].impairment.map(|it| it.duration_ms)
    }
}

#[test]
fn a_disk_is_slow_if_it_is_usually_much_slower_than_its_peers() {
    let mut region = Region::of(3);
    assert_eq!(region.syncs(&[0], 400).run(1_400).verdicts(), [Healthy; 3]);
    assert_eq!(region.run(200).verdicts(), [SlowDisk, Healthy, Healthy]);
    assert_eq!(Region::of(3).syncs(&[0], 100).run(9_000).verdicts(), [Healthy; 3]);
    assert_eq!(Region::of(3).syncs(&[0, 1], 400).run(9_000).verdicts(), [Healthy; 3]);
    assert_eq!(Region::of(1).syncs(&[0], 400).run(9_000).verdicts(), [Healthy]);
}

#[test]
fn a_network_is_slow_only_if_most_peers_find_it_so() {
    let verdicts = |nodes, links| Region::of(nodes).delay(links, 200).run(2_000).verdicts();
    assert_eq!(verdicts(3, &[(0, 1), (0, 2)]), [SlowNetwork, Healthy, Healthy]);
    assert_eq!(verdicts(3, &[(0, 1)]), [Healthy; 3]);
    assert_eq!(verdicts(3, &[(0, 1), (0, 2), (1, 2)]), [Healthy; 3]);
    assert_eq!(verdicts(2, &[(0, 1)]), [Healthy; 2]);
}

#[test]
fn only_a_node_that_stalled_alone_is_put_on_probation() {
    let mut region = Region::of(3);
    assert_eq!(region.hang(&[0, 1, 2]).run(1_000).verdicts(), [Stalled; 3]);
    assert_eq!(region.syncs(&[0, 1, 2], 2).run(200).verdicts(), [Healthy; 3]);
    assert_eq!(region.hang(&[0]).run(1_000).verdicts(), [Stalled, Healthy, Healthy]);
    assert_eq!(region.syncs(&[0], 2).run(200).verdicts(), [SlowDisk, Healthy, Healthy]);
}

#[test]
fn probation_doubles_with_each_relapse_and_is_forgotten_after_ten_minutes() {
    let mut region = Region::of(3);
    let probation = |region: &mut Region, seconds: u64| {
        region.syncs(&[0], 400).run(2_000);
        assert_eq!(region.syncs(&[0], 60).run(700_000).verdicts()[0], SlowDisk, "above half");
        assert_eq!(region.syncs(&[0], 2).run(seconds * 1_000).verdicts()[0], SlowDisk);
        assert_eq!(region.run(2_000).verdicts()[0], Healthy, "{seconds}");
    };
    for seconds in [30, 60, 120, 240, 480, 600, 600] {
        probation(&mut region, seconds);
    }
    probation(region.run(600_000), 30);
    region.set(&[0], |sample| sample.io_bytes = BUSY_BYTES_PER_S).run(5_000);
    probation(&mut region, 30);
}

#[test]
fn a_third_of_the_nodes_is_evicted_unless_more_are_stalled() {
    let mut region = Region::of(7);
    let evicted = |region: &Region| region.each(|report| u8::from(report.is_evicted));
    assert_eq!(evicted(region.syncs(&[5], 400).run(3_000)), [0, 0, 0, 0, 0, 1, 0]);
    assert_eq!(evicted(region.syncs(&[1, 2], 400).run(3_000)).iter().sum::<u8>(), 2);
    assert_eq!(evicted(region.hang(&[0, 3, 4]).run(3_000)), [1, 0, 0, 1, 1, 0, 0]);
    assert_eq!(evicted(Region::of(2).syncs(&[0], 400).run(3_000)), [0, 0]);
}

#[test]
fn load_excuses_slowness_until_a_sync_has_been_pending_for_ten_seconds() {
    let mut region = Region::of(3);
    region.set(&[0], |sample| sample.io_bytes = BUSY_BYTES_PER_S).run(5_000);
    assert_eq!(region.syncs(&[0], 900).run(20_000).impaired_ms(), None);
    assert!(region.reports[&NodeId(0)].is_overloaded);
    region.hang(&[0]).set(&[0], |sample| sample.io_bytes = 0);
    assert_eq!(region.run(9_800).impaired_ms(), None);
    assert_eq!(region.run(200).impaired_ms(), Some(10_001));
}

#[test]
fn a_starved_processor_impairs_neither_the_node_nor_its_peers() {
    let mut region = Region::of(3);
    region.set(&[0, 1], |sample| sample.elapsed_ms = 300).run(800);
    region.syncs(&[0, 1], 400).delay(&[(0, 1), (0, 2), (1, 2)], 600).run(20_000);
    assert_eq!(region.each(|report| report.impairment), [None; 3]);
    let mut region = Region::of(3);
    region.set(&[0], |sample| sample.elapsed_ms = 300).delay(&[(0, 1), (0, 2)], 200);
    assert_eq!(region.run(20_000).verdicts(), [Healthy; 3]);
}

#[test]
fn a_pause_of_the_process_is_not_a_hung_disk() {
    let mut region = Region::of(3);
    region.hang(&[0]).set(&[0], |sample| sample.elapsed_ms = 60_000).run(200);
    assert_eq!((region.verdicts()[0], region.impaired_ms()), (Healthy, Some(500)));
}

#[test]
fn an_impairment_survives_an_occasional_fast_sync() {
    let mut region = Region::of(3);
    assert_eq!(region.syncs(&[0], 300).run(3_000).impaired_ms(), Some(2_800));
    assert_eq!(region.syncs(&[0], 2).run(200).impaired_ms(), None);
    assert_eq!(region.syncs(&[0], 300).run(200).impaired_ms(), Some(3_200));
    assert_eq!(region.syncs(&[0], 2).run(200).impaired_ms(), Some(3_400));
    assert_eq!(region.run(200).impaired_ms(), None);
    assert_eq!(region.syncs(&[0], 300).run(200).impaired_ms(), Some(0));
}

#[test]
fn slow_round_trips_and_a_full_disk_are_timed() {
    let mut region = Region::of(3);
    region.delay(&[(0, 1), (0, 2)], 300).set(&[1], |sample| sample.is_short_of_disk = true);
    let slow = Impairment { duration_ms: 800, cause: Cause::SlowNetwork };
    assert_eq!(region.run(1_000).each(|report| report.impairment), [Some(slow), None, None]);
    assert_eq!(region.each(|report| report.full_ms), [None, Some(800), None]);
}

#[test]
fn throttling_is_overload_and_impairs_no_node() {
    let mut region = Region::of(3);
    region.set(&[0], |sample| sample.is_throttling = true);
    assert_eq!(region.run(20_000).impaired_ms(), None);
    assert_eq!(region.each(|report| report.is_overloaded), [true, false, false]);
}
