//! The annotated timeline of one trial, as HTML.

use std::fmt::Write as _;

use super::chart::{Line, TimeChart, escape, for_both_widths};
use super::{Bucket, TrialReport};
use crate::measure::rpo_rto::percentile;

/// Seconds that the close-up shows before T0 and after the recovery.
const MARGIN_S: f64 = 1.0;
/// Seconds in each close-up of a long trial with many faults.
const STRIP_S: f64 = 20.0;

impl TrialReport {
    /// The marks in order of time.
    pub(super) fn events(&self) -> Vec<(f64, &str)> {
        let mut events: Vec<_> =
            self.marks.iter().map(|(time, name)| (*time, name.as_str())).collect();
        events.sort_by(|event, other| event.0.total_cmp(&other.0));
        events
    }
}

/// The charts of a trial and the list of its events; `from_t0` if its RTO counts from T0.
pub(super) fn timeline(result: &TrialReport, from_t0: bool) -> String {
    let events = result.events();
    let mut html = String::new();
    if !result.buckets.is_empty() {
        html = for_both_widths(|width| charts(result, &events, from_t0, width));
    }
    html.push_str("<ol class=\"events\">");
    for (time, name) in events {
        let _ = write!(html, "<li><time>{time:.2} s</time> {}</li>", escape(name));
    }
    html + "</ol>"
}

fn charts(result: &TrialReport, events: &[(f64, &str)], from_t0: bool, width: f64) -> String {
    let line = |name, class, of: fn(&Bucket) -> Option<f64>| Line {
        name,
        class,
        points: result.buckets.iter().map(|bucket| (bucket.at_s, of(bucket))).collect(),
    };
    // An event long after the load, such as a failback on the next day, is only listed.
    let end = result.buckets.last().map_or(0.0, |bucket| bucket.at_s) + MARGIN_S;
    let near = events.iter().map(|event| event.0).filter(|time| *time <= end);
    let times = result.buckets.iter().map(|bucket| bucket.at_s).chain(near);
    let span =
        times.fold((0.0, 1.0), |span: (f64, f64), time| (span.0.min(time), span.1.max(time)));
    let rto_s = result.trial.rto_ms.map_or(span.1, |ms| ms / 1000.0);
    let band = from_t0.then_some((0.0, rto_s, "RTO"));
    let mut requests = vec![
        line("served", "served", |bucket| Some(bucket.served)),
        line("failed", "failed", |bucket| Some(bucket.failed)),
        line("unknown outcome", "unknown", |bucket| Some(bucket.unknown)),
    ];
    requests.retain(|line| {
        line.class == "served" || line.points.iter().any(|point| point.1 > Some(0.0))
    });
    // The chart is capped, because a router forwards the requests that it held in one burst, far above the load's rate.
    let totals: Vec<f64> = result
        .buckets
        .iter()
        .map(|bucket| bucket.served + bucket.failed + bucket.unknown)
        .filter(|all| *all > 0.0)
        .collect();
    let ceiling = 1.5 * percentile(&totals, 50.0).unwrap_or(0.0);
    let title = "Throughput";
    let unit = "requests/s, by completion time";
    let whole = TimeChart {
        title,
        unit,
        span,
        ends_now: false,
        width,
        height: 130.0,
        ceiling,
        events,
        labelled: true,
        band,
    };
    let mut html = whole.draw(&requests);
    let close = (span.0.max(-MARGIN_S), rto_s + MARGIN_S);
    if from_t0 && 3.0 * (close.1 - close.0) < span.1 - span.0 {
        let steps: Vec<Line> = requests.iter().map(steps).collect();
        html += &TimeChart { title: "Close-up of the fault", span: close, ..whole }.draw(&steps);
    } else if !from_t0 && span.1 - span.0 > 2.0 * STRIP_S {
        html.push_str("<details><summary>Close-ups of each part of the timeline</summary>");
        for strip in 0..((span.1 - span.0) / STRIP_S).ceil() as u32 {
            let from = span.0 + f64::from(strip) * STRIP_S;
            html +=
                &TimeChart { span: (from, from + STRIP_S), height: 70.0, ..whole }.draw(&requests);
        }
        html.push_str("</details>");
    }
    let small = TimeChart {
        unit: "ms",
        height: 70.0,
        ceiling: f64::MAX,
        labelled: false,
        band: None,
        ..whole
    };
    let latency = line("p99 of served requests", "served", |bucket| bucket.latency_ms);
    html += &TimeChart { title: "Latency", ..small }.draw(&[latency]);
    // Markers are written less often than once a bucket, which must not break the line.
    let mut lag = line("to the slowest region", "lag", |bucket| bucket.lag_ms);
    lag.points.retain(|point| point.1.is_some());
    if !lag.points.is_empty() {
        html += &TimeChart { title: "Replication lag", ..small }.draw(&[lag]);
    }
    html
}

/// The line with each value held for the length of its bucket.
fn steps<'a>(line: &Line<'a>) -> Line<'a> {
    let half = line.points.windows(2).next().map_or(0.0, |pair| (pair[1].0 - pair[0].0) / 2.0);
    let points =
        line.points.iter().flat_map(|(time, value)| [(time - half, *value), (time + half, *value)]);
    Line { points: points.collect(), ..*line }
}
