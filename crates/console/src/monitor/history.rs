//! The series and events of the last hour.
//!
//! # Invariants
//!
//! - A period without data is a gap in a series, never a zero or an interpolation.
//!
//! Tested below.

use super::rates::Requests;
use super::snapshot::Snapshot;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

const RETENTION: Duration = Duration::from_secs(3600);
const EVENTS_MAX: usize = 200;
/// A chart has at most this many points per line.
const POINTS_MAX: f64 = 300.0;
/// Samples that are further apart are not connected.
const GAP_S: f64 = 3.0;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Series {
    Requests { region: String },
    Failed,
    Refused,
    MedianLatency,
    TailLatency,
    Lag { origin: String, target: String },
}

#[derive(Default)]
pub struct History {
    series: BTreeMap<Series, VecDeque<(Instant, f64)>>,
    events: VecDeque<(Instant, String)>,
    /// The last description of each subject whose changes are events.
    states: BTreeMap<String, String>,
}

impl History {
    pub fn sample(&mut self, snapshot: &Snapshot, now: Instant) {
        let nodes = snapshot.rates(None);
        let routers =
            snapshot.routers.values().filter_map(|router| router.current()?.rates.as_ref());
        let all = Requests::sum(nodes.iter().chain(routers));
        self.push(Series::Failed, now, all.as_ref().map(|rates| rates.failed));
        self.push(Series::Refused, now, all.map(|rates| rates.refused));
        self.push(
            Series::MedianLatency,
            now,
            nodes.as_ref().and_then(|rates| rates.latency_ms(0.5)),
        );
        self.push(Series::TailLatency, now, nodes.and_then(|rates| rates.latency_ms(0.99)));
        for name in snapshot.region_names() {
            let rate = snapshot.rates(Some(name)).map(|rates| rates.all);
            self.push(Series::Requests { region: name.to_owned() }, now, rate);
            for (origin, lag_ms) in snapshot.region(name).into_iter().flat_map(|view| &view.lag_ms)
            {
                self.push(
                    Series::Lag { origin: origin.clone(), target: name.to_owned() },
                    now,
                    *lag_ms,
                );
            }
            if snapshot.is_down(name) {
                self.note(name, format!("{name} is down"), now);
            } else if let Some(state) = snapshot.region(name).and(snapshot.region_state(name)) {
                let state = if state == "Active" { "up" } else { state };
                self.note(name, format!("{name} is {state}"), now);
            }
        }
        if let Some(region) = snapshot.routed_region() {
            self.note("/router", format!("traffic to {region}"), now);
        }
        self.series.retain(|_, points| {
            while points.front().is_some_and(|(at, _)| now - *at > RETENTION) {
                points.pop_front();
            }
            !points.is_empty()
        });
    }

    fn push(&mut self, series: Series, now: Instant, value: Option<f64>) {
        if let Some(value) = value {
            self.series.entry(series).or_default().push_back((now, value));
        }
    }

    fn note(&mut self, subject: &str, state: String, now: Instant) {
        if self.states.insert(subject.to_owned(), state.clone()).is_some_and(|old| old != state) {
            self.events.push_back((now, state));
            self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
        }
    }

    /// To be called when polling pauses, because the time of a change during the pause is unknown.
    pub fn forget_states(&mut self) {
        self.states.clear();
    }

    pub fn series(&self) -> impl Iterator<Item = &Series> {
        self.series.keys()
    }

    /// The points of the last `span_s` seconds, with times relative to `now`. Neighbors are merged into their maximum.
    pub fn points(&self, series: &Series, now: Instant, span_s: f64) -> Vec<(f64, Option<f64>)> {
        let samples = self.series.get(series).into_iter().flatten();
        let samples = samples.map(|(at, value)| (-(now - *at).as_secs_f64(), *value));
        let (mut points, mut previous) = (Vec::<(f64, Option<f64>)>::new(), None);
        for (at, value) in samples.filter(|(at, _)| *at >= -span_s) {
            if previous.replace(at).is_some_and(|previous| at - previous > GAP_S) {
                points.push((at, None));
            }
            match points.last_mut() {
                Some((begin, Some(highest))) if at - *begin < span_s / POINTS_MAX => {
                    *highest = highest.max(value)
                }
                _ => points.push((at, Some(value))),
            }
        }
        points
    }

    /// The events, with times relative to `now`.
    pub fn events(&self, now: Instant) -> Vec<(f64, String)> {
        self.events.iter().map(|(at, what)| (-(now - *at).as_secs_f64(), what.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_span_keeps_peaks_and_gaps() {
        let (mut history, start) = (History::default(), Instant::now());
        for second in (0..1000).chain(2000..3000) {
            let value = if second == 505 { 99.0 } else { 1.0 };
            history.push(Series::Failed, start + Duration::from_secs(second), Some(value));
        }
        let points = history.points(&Series::Failed, start + Duration::from_secs(3000), 3600.0);
        assert!(points.len() < 200 && points.iter().any(|point| point.1 == Some(99.0)));
        let gaps: Vec<_> = points.iter().filter(|point| point.1.is_none()).collect();
        assert_eq!(gaps, [&(-1000.0, None)]);
    }
}
