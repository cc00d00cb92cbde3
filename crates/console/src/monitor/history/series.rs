//! Series of fixed size, each kept at several resolutions.
//!
//! # Invariants
//!
//! - A subject's memory is allocated with its first sample and never grows, and the number of subjects is limited.
//! - A slot that no sample has covered is a gap, never a zero or an interpolation.
//!
//! Tested below.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub const RETENTION_S: u64 = 24 * 3600;
/// Samples that are further apart leave a gap.
pub const SAMPLE_INTERVAL_S_MAX: u64 = 30;
/// The longest name of a table. A subject with a longer name is not recorded.
pub const NAME_BYTES_MAX: usize = 255;
/// Neighboring slots are merged until a line has about this many points.
const POINTS_MAX: u64 = 300;
/// An upper bound of what the allocator adds to an allocation.
pub const ALLOCATION_BYTES: usize = 32;
/// The encoding of a missing value. It would decode to NaN.
const MISSING: u16 = u16::MAX;

/// Rates are per second, latencies and lags in milliseconds, sizes in bytes, and CPU time in percent of one core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    Requests,
    Reads,
    Writes,
    Refused,
    Throttled,
    Failed,
    MedianLatency,
    TailLatency,
    Lag,
    Cpu,
    Memory,
    FreeDisk,
    Size,
}

/// The values of one subject, such as a node or a table, at one time.
pub type Sample = (String, Vec<(Metric, Option<f64>)>);
/// Pairs of a time, in seconds relative to the present, and the value at that time. A missing value breaks the line.
pub type Points = Vec<(f64, Option<f64>)>;

/// One resolution.
pub struct Tier {
    pub step_s: u64,
    pub slots: u64,
}

/// What is recorded for one kind of subject.
pub struct Layout {
    /// Ordered from the finest resolution to the coarsest.
    pub tiers: &'static [Tier],
    pub metrics: &'static [Metric],
    pub subjects_max: usize,
}

/// Combines values into the maximum of a latency or a lag, and into the mean of any other metric.
#[derive(Clone, Copy, Default)]
struct Summary {
    value: f64,
    weight: f64,
}

impl Summary {
    fn add(&mut self, metric: Metric, value: f64, weight: f64) {
        self.weight += weight;
        self.value = match metric {
            Metric::MedianLatency | Metric::TailLatency | Metric::Lag => self.value.max(value),
            _ => self.value + (value - self.value) * (weight / self.weight),
        };
    }
}

/// Keeps the exponent and the first 8 bits of the fraction of an `f32`, which rounds by at most 0.2 %.
fn encode(value: f64) -> u16 {
    ((value.clamp(0.0, 1e30) as f32).to_bits().wrapping_add(1 << 14) >> 15) as u16
}

fn decode(cell: u16) -> Option<f64> {
    (cell != MISSING).then(|| f64::from(f32::from_bits(u32::from(cell) << 15)))
}

/// The slots of one tier.
struct Ring {
    /// For each slot, one cell per metric.
    cells: Box<[u16]>,
    /// The unrounded values of the newest slot.
    newest: Box<[Summary]>,
}

impl Ring {
    fn cells_of(&self, tier: &Tier, slot: u64) -> std::ops::Range<usize> {
        let start = (slot % tier.slots) as usize * self.newest.len();
        start..start + self.newest.len()
    }
}

/// The series of one subject.
struct Track {
    /// The last second that has been recorded.
    last_s: u64,
    rings: Box<[Ring]>,
}

impl Track {
    fn new(layout: &Layout, first_s: u64) -> Track {
        let columns = layout.metrics.len();
        let ring = |tier: &Tier| Ring {
            cells: vec![MISSING; tier.slots as usize * columns].into_boxed_slice(),
            newest: vec![Summary::default(); columns].into_boxed_slice(),
        };
        Track { last_s: first_s, rings: layout.tiers.iter().map(ring).collect() }
    }

    /// The seconds must not begin before `last_s`.
    fn record(
        &mut self,
        layout: &Layout,
        seconds: &RangeInclusive<u64>,
        values: &[(Metric, Option<f64>)],
    ) {
        let first_s = *seconds.start();
        let last_s = *seconds.end();
        for (tier, ring) in layout.tiers.iter().zip(self.rings.iter_mut()) {
            let previous = self.last_s / tier.step_s;
            let last = last_s / tier.step_s;
            if last - previous >= tier.slots {
                ring.cells.fill(MISSING);
            } else {
                for slot in previous + 1..=last {
                    let cells = ring.cells_of(tier, slot);
                    ring.cells[cells].fill(MISSING);
                }
            }
            for slot in first_s / tier.step_s..=last {
                if slot > previous {
                    ring.newest.fill(Summary::default());
                }
                let begin_s = slot * tier.step_s;
                let start = ring.cells_of(tier, slot).start;
                let covered_s = (last_s + 1).min(begin_s + tier.step_s) - first_s.max(begin_s);
                for (metric, value) in values {
                    let column = layout.metrics.iter().position(|candidate| candidate == metric);
                    if let Some((column, value)) = column.zip(value.filter(|it| it.is_finite())) {
                        ring.newest[column].add(*metric, value, covered_s as f64);
                        ring.cells[start + column] = encode(ring.newest[column].value);
                    }
                }
            }
        }
        self.last_s = last_s;
    }

    fn bytes(&self) -> usize {
        let ring = |ring: &Ring| {
            size_of_val(&*ring.cells) + size_of_val(&*ring.newest) + 2 * ALLOCATION_BYTES
        };
        size_of_val(&*self.rings) + ALLOCATION_BYTES + self.rings.iter().map(ring).sum::<usize>()
    }
}

/// The series of all subjects of one kind. Times are seconds on a clock that never goes back.
pub struct Family {
    layout: &'static Layout,
    tracks: BTreeMap<String, Track>,
    sampled_s: Option<u64>,
    /// The number of subjects in the last sample that exceeded the limit.
    pub omitted: usize,
}

impl Family {
    pub fn new(layout: &'static Layout) -> Family {
        Family { layout, tracks: BTreeMap::new(), sampled_s: None, omitted: 0 }
    }

    /// The time since the last sample, or `None` before the first.
    pub fn age_s(&self, now_s: u64) -> Option<u64> {
        self.sampled_s.map(|sampled_s| now_s.saturating_sub(sampled_s))
    }

    /// Records samples that cover the time since the previous call. A subject without a sample gets a gap.
    pub fn record(&mut self, now_s: u64, samples: Vec<Sample>) {
        let seconds = match self.age_s(now_s) {
            Some(age_s @ 1..=SAMPLE_INTERVAL_S_MAX) => now_s + 1 - age_s..=now_s,
            _ => now_s..=now_s,
        };
        self.sampled_s = Some(now_s);
        let mut new = Vec::new();
        for (name, values) in samples {
            match self.tracks.get_mut(&name) {
                Some(track) => track.record(self.layout, &seconds, &values),
                None if name.len() <= NAME_BYTES_MAX => new.push((name, values)),
                None => {}
            }
        }
        self.make_room(now_s, new.len());
        let room = self.layout.subjects_max.saturating_sub(self.tracks.len());
        self.omitted = new.len().saturating_sub(room);
        for (mut name, values) in new.into_iter().take(room) {
            let mut track = Track::new(self.layout, *seconds.start());
            track.record(self.layout, &seconds, &values);
            name.shrink_to_fit();
            self.tracks.insert(name, track);
        }
    }

    /// Drops expired subjects, and then enough absent ones to fit `wanted` new ones, starting with the longest absent.
    fn make_room(&mut self, now_s: u64, wanted: usize) {
        self.tracks.retain(|_, track| track.last_s + RETENTION_S >= now_s);
        let excess = (self.tracks.len() + wanted).saturating_sub(self.layout.subjects_max);
        if excess > 0 {
            let absent = self.tracks.iter().filter(|(_, track)| track.last_s < now_s);
            let mut absent: Vec<(u64, String)> =
                absent.map(|(name, track)| (track.last_s, name.clone())).collect();
            absent.sort();
            for (_, name) in absent.into_iter().take(excess) {
                self.tracks.remove(&name);
            }
        }
    }

    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        self.tracks.keys().map(String::as_str)
    }

    /// The last `span_s` seconds, from the finest tier that covers them.
    pub fn points(&self, subject: &str, metric: Metric, now_s: f64, span_s: f64) -> Points {
        let column = self.layout.metrics.iter().position(|candidate| *candidate == metric);
        let Some((track, column)) = self.tracks.get(subject).zip(column) else { return Vec::new() };
        let tiers = self.layout.tiers;
        let covering = tiers.iter().position(|tier| (tier.step_s * tier.slots) as f64 >= span_s);
        let tier_index = covering.unwrap_or(tiers.len() - 1);
        let tier = &tiers[tier_index];
        let ring = &track.rings[tier_index];
        let last = track.last_s / tier.step_s;
        let first = (now_s - span_s).max(0.0) as u64 / tier.step_s;
        let first = first.max((last + 1).saturating_sub(tier.slots));
        let width = (span_s as u64 / tier.step_s).div_ceil(POINTS_MAX).max(1);
        let mut points = Points::new();
        // Groups are aligned, so that a point keeps its value from one refresh to the next.
        for group in first / width..=last / width {
            let begin = first.max(group * width);
            let end = (last + 1).min((group + 1) * width);
            let mut summary = Summary::default();
            let mut has_gap_before = false;
            let mut has_gap_after = false;
            for slot in begin..end {
                match decode(ring.cells[ring.cells_of(tier, slot).start + column]) {
                    Some(value) => summary.add(metric, value, 1.0),
                    None if summary.weight > 0.0 => has_gap_after = true,
                    None => has_gap_before = true,
                }
            }
            let at_s = (((begin + end) * tier.step_s) as f64 / 2.0 - now_s).min(0.0);
            if has_gap_before && points.last().is_some_and(|point| point.1.is_some()) {
                points.push((at_s, None));
            }
            if summary.weight > 0.0 {
                points.push((at_s, Some(summary.value)));
            }
            if has_gap_after {
                points.push((at_s, None));
            }
        }
        points
    }

    /// An upper bound of the allocated memory. A node of a B-tree is at least a third full.
    pub fn bytes(&self) -> usize {
        let entry = 3 * size_of::<(String, Track)>() + ALLOCATION_BYTES;
        self.tracks.iter().map(|(name, track)| entry + name.capacity() + track.bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static LAYOUT: Layout = Layout {
        tiers: &[Tier { step_s: 1, slots: 600 }, Tier { step_s: 300, slots: 288 }],
        metrics: &[Metric::Requests, Metric::Lag],
        subjects_max: 3,
    };

    fn sample(name: &str, value: f64) -> Sample {
        (name.to_owned(), vec![(Metric::Lag, Some(value)), (Metric::Requests, Some(value))])
    }

    fn gaps(points: &Points) -> Vec<f64> {
        points.iter().filter(|point| point.1.is_none()).map(|point| point.0).collect()
    }

    #[test]
    fn a_cell_keeps_small_and_large_values() {
        assert_eq!([0.0, -3.0, 511.0].map(|it| decode(encode(it))), [0.0, 0.0, 511.0].map(Some));
        for value in [0.0123, 1234.5, 7.7e12] {
            assert!((decode(encode(value)).unwrap() / value - 1.0).abs() < 0.002, "{value}");
        }
        assert!(decode(encode(f64::MAX)).is_some_and(f64::is_finite));
    }

    #[test]
    fn two_days_leave_the_last_one_with_its_means_peaks_and_gaps_in_the_same_memory() {
        let mut family = Family::new(&LAYOUT);
        let end_s = 2 * RETENTION_S;
        family.record(0, vec![sample("a", 1.0)]);
        let bytes = family.bytes();
        // The console is stopped for the hour that ends 10 hours before the end.
        let stopped = end_s - 11 * 3600..end_s - 10 * 3600;
        for now_s in (14..end_s).step_by(15).filter(|tier_index| !stopped.contains(tier_index)) {
            let value = match now_s {
                ..RETENTION_S => 500.0,
                _ if now_s == end_s - 3600 + 29 => 210.0,
                _ => 10.0,
            };
            family.record(now_s, vec![sample("a", value)]);
        }
        assert_eq!(family.bytes(), bytes);
        for (metric, peak) in [(Metric::Requests, 20.0), (Metric::Lag, 210.0)] {
            let points = family.points("a", metric, end_s as f64, RETENTION_S as f64);
            assert_eq!(points[0], (150.0 - RETENTION_S as f64, Some(10.0)));
            assert_eq!(gaps(&points), [150.0 - 11.0 * 3600.0]);
            let unusual: Vec<_> = points.iter().filter(|it| it.1 > Some(10.0)).collect();
            assert_eq!((points.len(), unusual), (288 - 12 + 1, vec![&(-3450.0, Some(peak))]));
        }
    }

    #[test]
    fn a_sample_covers_the_time_since_the_previous_one_unless_that_is_long() {
        let mut family = Family::new(&LAYOUT);
        for now_s in [1000, 1015, 1016, 1016, 1021, 1030, 1070, 1071] {
            let is_down = now_s == 1021;
            family.record(now_s, if is_down { Vec::new() } else { vec![sample("a", 5.0)] });
        }
        let points = family.points("a", Metric::Requests, 1072.0, 100.0);
        assert_eq!(gaps(&points), [1017.5 - 1072.0, 1031.5 - 1072.0]);
        assert_eq!(points.iter().filter(|point| point.1 == Some(5.0)).count(), 17 + 9 + 2);

        // The ring has wrapped around meanwhile.
        family.record(1700, vec![sample("a", 7.0)]);
        assert_eq!(
            family.points("a", Metric::Requests, 1701.0, 600.0).last().unwrap().1,
            Some(7.0)
        );
        assert_eq!(family.points("a", Metric::Requests, 1701.0, 600.0).len(), 1);
        assert!(family.points("a", Metric::Requests, 9000.0, 60.0).is_empty());
    }

    #[test]
    fn a_new_subject_displaces_only_the_one_that_has_been_absent_longest() {
        let mut family = Family::new(&LAYOUT);
        let mut record = |now_s: u64, names: &str| {
            family.record(now_s, names.split(' ').map(|name| sample(name, 1.0)).collect());
            (family.subjects().collect::<Vec<_>>().join(" "), family.omitted)
        };
        assert_eq!(record(1, "b c d"), ("b c d".to_owned(), 0));
        assert_eq!(record(2, "a b c d"), ("b c d".to_owned(), 1));
        assert_eq!(record(3, "b d"), ("b c d".to_owned(), 0));
        assert_eq!(record(4, "a d"), ("a b d".to_owned(), 0));
        assert_eq!(record(5 + RETENTION_S, "d"), ("d".to_owned(), 0));
    }
}
