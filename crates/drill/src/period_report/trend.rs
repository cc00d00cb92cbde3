//! Plots the runs of a period over time, as inline SVG.
//!
//! # Invariants
//!
//! - Every run has a mark in every chart. One without a value is below the axis, never at zero.
//! - The shape of a mark tells the verdict, so a chart needs no colour.
//!
//! Tested by `period_report/tests.rs`.

use std::fmt::Write as _;

use meridian_admin::types::{Run, RunKind, RunVerdict};

use super::date_time;
use super::summary::is_down;
use crate::report::chart::{WIDTH, escape, nice};
use crate::report::duration;

/// The edges of the plot, in user units.
const LEFT: f64 = 90.0;
const RIGHT: f64 = WIDTH - 20.0;
const TOP: f64 = 14.0;
const FLOOR: f64 = 124.0;
/// The line of the runs without a value.
const LANE: f64 = FLOOR + 20.0;
const HEIGHT: f64 = LANE + 30.0;
/// The distance of the first and the last run from the edges.
const INSET: f64 = 14.0;

/// Outlines, relative to their centre.
const CIRCLE: &str = "m-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0";
const CROSS: &str = "m-4-4l8 8m0-8l-8 8";
const TRIANGLE: &str = "m0-5l5 9h-10z";
const SQUARE: &str = "m-4-4h8v8h-8z";

/// The class that gives a verdict its colour, and its shape.
pub(super) fn style(verdict: &RunVerdict) -> (&'static str, &'static str) {
    match verdict {
        RunVerdict::Passed => ("good", CIRCLE),
        RunVerdict::Failed | RunVerdict::Undone => ("bad", CROSS),
        RunVerdict::ObjectiveMissed => ("bad", TRIANGLE),
        RunVerdict::Skipped | RunVerdict::Interrupted | RunVerdict::Other(_) => {
            ("doubtful", SQUARE)
        }
    }
}

/// `runs` has the oldest first. Nothing if there is none.
pub(super) fn charts(runs: &[Run]) -> String {
    if runs.is_empty() {
        return String::new();
    }
    let mut html = String::from("<p class=\"note legend\">");
    for (verdict, name) in [
        (RunVerdict::Passed, "passed"),
        (RunVerdict::ObjectiveMissed, "objective missed"),
        (RunVerdict::Failed, "failed or undone"),
        (RunVerdict::Skipped, "skipped or interrupted"),
    ] {
        let (class, shape) = style(&verdict);
        let _ = write!(
            html,
            "<svg viewBox=\"0 0 14 14\" aria-hidden=\"true\"><path class=\"{class}\" d=\"M7 7{shape}\"/></svg>{name} "
        );
    }
    html.push_str("· A vertical line marks a real outage.</p>\n");
    html.push_str(&chart("RTO of the drill's or the monitor's own table", runs, |run| run.rto_ms));
    if runs.iter().any(|run| !run.tables.is_empty()) {
        html.push_str(&chart(
            "Longest RTO of the application tables that recovered",
            runs,
            |run| run.tables.iter().filter(|it| !is_down(it)).filter_map(|it| it.rto_ms).max(),
        ));
    }
    html.push_str(&chart("Longest RPO of any table", runs, |run| {
        run.tables.iter().filter_map(|it| it.rpo_ms).max().max(run.rpo_ms)
    }));
    html
}

fn chart(title: &str, runs: &[Run], value: fn(&Run) -> Option<u64>) -> String {
    let highest = runs.iter().filter_map(value).max().unwrap_or(0);
    let top = nice((highest as f64).max(10.0));
    let y = |ms: f64| FLOOR - ms / top * (FLOOR - TOP);
    let [first_ms, last_ms] = [runs.first(), runs.last()].map(|it| it.map_or(0, |it| it.began_ms));
    let x = |ms: u64| {
        let (part, whole) = (ms.saturating_sub(first_ms), last_ms.saturating_sub(first_ms));
        LEFT + INSET + part as f64 / whole.max(1) as f64 * (RIGHT - LEFT - 2.0 * INSET)
    };
    let mut svg = format!(
        "<figure><figcaption>{title}</figcaption>\
         <svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{title}\">"
    );
    let scale = [0.0, top / 2.0, top].map(|ms| (y(ms), duration(ms)));
    for (at, label) in scale.into_iter().chain([(LANE, "no value".to_owned())]) {
        let _ = write!(
            svg,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>\
             <text class=\"end\" x=\"{}\" y=\"{:.1}\">{label}</text>",
            LEFT - 6.0,
            at + 4.0
        );
    }
    let middle_ms = first_ms.midpoint(last_ms);
    let ticks =
        [("start", LEFT, first_ms), ("middle", x(middle_ms), middle_ms), ("end", RIGHT, last_ms)];
    for (class, at, ms) in ticks.into_iter().take(if first_ms == last_ms { 1 } else { 3 }) {
        let (baseline, time) = (HEIGHT - 6.0, date_time(ms));
        let _ = write!(svg, "<text class=\"{class}\" x=\"{at:.1}\" y=\"{baseline}\">{time}</text>");
    }
    for (number, run) in (1..).zip(runs) {
        let (at, ms) = (x(run.began_ms), value(run).map(|ms| ms as f64));
        if run.kind == RunKind::Outage {
            let _ = write!(
                svg,
                "<line class=\"mark\" x1=\"{at:.1}\" x2=\"{at:.1}\" y1=\"{TOP}\" y2=\"{LANE}\"/>"
            );
        }
        let (class, shape) = style(&run.verdict);
        let shown = ms.map_or_else(|| "no value".to_owned(), duration);
        let hint = escape(&format!("Run {number}, {}, {}: {shown}", run.scenario, run.verdict));
        let _ = write!(
            svg,
            "<path class=\"{class}\" d=\"M{at:.1} {:.1}{shape}\"><title>{hint}</title></path>",
            ms.map_or(LANE, y)
        );
    }
    svg + "</svg></figure>\n"
}

/// A line from zero to the highest of a table's values. Nothing for fewer than two.
pub(super) fn sparkline(values_ms: &[u64]) -> String {
    if values_ms.len() < 2 {
        return String::new();
    }
    let top = values_ms.iter().copied().fold(1, u64::max) as f64;
    let step = 56.0 / (values_ms.len() - 1) as f64;
    let (mut points, mut labels) = (String::new(), Vec::new());
    for (at, &ms) in values_ms.iter().enumerate() {
        let _ =
            write!(points, "{:.0},{:.0} ", 2.0 + step * at as f64, 16.0 - 14.0 * ms as f64 / top);
        labels.push(duration(ms as f64));
    }
    format!(
        "<svg class=\"spark\" viewBox=\"0 0 60 18\" role=\"img\"><title>{}</title><polyline points=\"{points}\"/></svg>",
        labels.join(", ")
    )
}
