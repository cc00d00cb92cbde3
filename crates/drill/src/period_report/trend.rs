//! Plots the runs and outages of a period over time, as inline SVG.
//!
//! # Invariants
//!
//! - Every run and every real outage has a mark in every chart. One without a value is below the axis, never at zero.
//! - The shape of a mark indicates the verdict, so a chart is readable without colour.
//!
//! Tested by `period_report/tests`.

use std::fmt::Write as _;

use meridian_admin::types::{Run, RunKind, RunVerdict};

use super::date_time;
use super::observations::{is_down, value_of};
use super::outages::{Outage, OutageVerdict};
use super::summary::Summary;
use crate::report::chart::{WIDTH, escape, for_both_widths, round_scale};
use crate::report::duration;

/// The edges of the plot, in user units.
const LEFT: f64 = 70.0;
const RIGHT_MARGIN: f64 = 20.0;
const TOP: f64 = 14.0;
const FLOOR: f64 = 124.0;
/// The vertical position of the runs without a value.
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
fn style(verdict: &RunVerdict) -> (&'static str, &'static str) {
    match verdict {
        RunVerdict::Passed => ("good", CIRCLE),
        RunVerdict::Failed | RunVerdict::Undone => ("bad", CROSS),
        RunVerdict::ObjectiveMissed => ("bad", TRIANGLE),
        RunVerdict::Skipped | RunVerdict::Interrupted | RunVerdict::Other(_) => {
            ("doubtful", SQUARE)
        }
    }
}

/// A pass with reservations is amber.
pub(super) fn run_style(run: &Run) -> (&'static str, &'static str) {
    if run.verdict == RunVerdict::Passed && !run.is_green() {
        return ("doubtful", CIRCLE);
    }
    style(&run.verdict)
}

pub(super) fn outage_style(verdict: OutageVerdict) -> (&'static str, &'static str) {
    style(&match verdict {
        OutageVerdict::Failed => RunVerdict::Failed,
        OutageVerdict::ObjectiveMissed => RunVerdict::ObjectiveMissed,
        OutageVerdict::NotMeasured | OutageVerdict::Unavailable | OutageVerdict::NoTraffic => {
            RunVerdict::Skipped
        }
        OutageVerdict::Passed => RunVerdict::Passed,
    })
}

/// A run or a real outage.
struct Mark {
    began_ms: u64,
    is_outage: bool,
    label: String,
    style: (&'static str, &'static str),
    own_rto_ms: Option<u64>,
    table_rto_ms: Option<u64>,
    rpo_ms: Option<u64>,
}

impl Mark {
    fn of_run(number: usize, run: &Run) -> Mark {
        let recovered = run.tables.iter().filter(|table| !is_down(table));
        Mark {
            began_ms: run.began_ms,
            is_outage: run.kind == RunKind::Outage,
            label: format!("Run {number}, {}, {}", run.scenario, run.verdict),
            style: run_style(run),
            own_rto_ms: run.rto_ms,
            table_rto_ms: recovered.filter_map(|table| table.rto_ms).max(),
            rpo_ms: run.tables.iter().filter_map(|table| table.rpo_ms).max().max(run.rpo_ms),
        }
    }

    /// `own_rto_ms` is that of the monitor that observed it.
    fn of_outage(outage: &Outage, own_rto_ms: Option<u64>) -> Mark {
        let verdict = outage.verdict.unwrap_or(OutageVerdict::NotMeasured);
        Mark {
            began_ms: outage.began_ms,
            is_outage: true,
            label: format!("Record {}, {}, {}", outage.number, outage.region, verdict.label()),
            style: outage_style(verdict),
            own_rto_ms,
            table_rto_ms: outage.tables.iter().filter_map(|table| value_of(&table.rto_ms)).max(),
            rpo_ms: outage.tables.iter().filter_map(|table| value_of(&table.rpo_ms)).max(),
        }
    }
}

/// The oldest first. An outage replaces the run of its monitor.
fn marks(summary: &Summary) -> Vec<Mark> {
    let mut marks = Vec::new();
    for (number, run) in (1..).zip(&summary.runs) {
        marks.push(match summary.outages.iter().find(|outage| outage.run == Some(number)) {
            Some(outage) => Mark::of_outage(outage, run.rto_ms),
            None => Mark::of_run(number, run),
        });
    }
    let unobserved = summary.outages.iter().filter(|outage| outage.run.is_none());
    marks.extend(unobserved.map(|outage| Mark::of_outage(outage, None)));
    marks.sort_by_key(|mark| mark.began_ms);
    marks
}

/// Returns an empty string if there are no runs and no outages.
pub(super) fn charts(summary: &Summary) -> String {
    let marks = marks(summary);
    if marks.is_empty() {
        return String::new();
    }
    let mut html = String::from("<p class=\"note legend\">");
    for (verdict, name) in [
        (RunVerdict::Passed, "passed"),
        (RunVerdict::ObjectiveMissed, "objective missed"),
        (RunVerdict::Failed, "failed or undone"),
        (RunVerdict::Skipped, "any other verdict"),
    ] {
        let (class, shape) = style(&verdict);
        let _ = write!(
            html,
            "<svg viewBox=\"0 0 14 14\" aria-hidden=\"true\"><path class=\"{class}\" d=\"M7 7{shape}\"/></svg>{name} "
        );
    }
    html.push_str(
        "· An amber circle is a pass with reservations. A vertical line marks a real outage.</p>\n",
    );
    let draw = |title: &str, value: fn(&Mark) -> Option<u64>| {
        for_both_widths(|width| chart(title, &marks, value, width))
    };
    html.push_str(&draw("RTO of the drill's or the monitor's own table", |mark| mark.own_rto_ms));
    if marks.iter().any(|mark| mark.table_rto_ms.is_some()) {
        html.push_str(&draw("Longest known RTO of the application tables", |mark| {
            mark.table_rto_ms
        }));
    }
    html.push_str(&draw("Longest known RPO of any table", |mark| mark.rpo_ms));
    html
}

fn chart(title: &str, marks: &[Mark], value: fn(&Mark) -> Option<u64>, width: f64) -> String {
    let right = width - RIGHT_MARGIN;
    let highest = marks.iter().filter_map(value).max().unwrap_or(0);
    let top = round_scale((highest as f64).max(10.0));
    let y = |ms: f64| FLOOR - ms / top * (FLOOR - TOP);
    let [first_ms, last_ms] =
        [marks.first(), marks.last()].map(|mark| mark.map_or(0, |mark| mark.began_ms));
    let x = |ms: u64| {
        let part = ms.saturating_sub(first_ms);
        let whole = last_ms.saturating_sub(first_ms);
        LEFT + INSET + part as f64 / whole.max(1) as f64 * (right - LEFT - 2.0 * INSET)
    };
    let mut svg = format!(
        "<figure><figcaption>{title}</figcaption>\
         <svg viewBox=\"0 0 {width} {HEIGHT}\" role=\"img\" aria-label=\"{title}\">"
    );
    let scale = [0.0, top / 2.0, top].map(|ms| (y(ms), duration(ms)));
    for (position, label) in scale.into_iter().chain([(LANE, "no value".to_owned())]) {
        let _ = write!(
            svg,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{position:.1}\" y2=\"{position:.1}\"/>\
             <text class=\"end\" x=\"{}\" y=\"{:.1}\">{label}</text>",
            LEFT - 6.0,
            position + 4.0
        );
    }
    let middle_ms = first_ms.midpoint(last_ms);
    let ticks =
        [("start", LEFT, first_ms), ("end", right, last_ms), ("middle", x(middle_ms), middle_ms)];
    let ticks_max = if width < WIDTH { 2 } else { 3 };
    for (class, position, ms) in
        ticks.into_iter().take(if first_ms == last_ms { 1 } else { ticks_max })
    {
        let baseline = HEIGHT - 6.0;
        let time = date_time(ms);
        let _ = write!(
            svg,
            "<text class=\"{class}\" x=\"{position:.1}\" y=\"{baseline}\">{time}</text>"
        );
    }
    for mark in marks {
        let position = x(mark.began_ms);
        let ms = value(mark).map(|ms| ms as f64);
        if mark.is_outage {
            let _ = write!(
                svg,
                "<line class=\"mark\" x1=\"{position:.1}\" x2=\"{position:.1}\" y1=\"{TOP}\" y2=\"{LANE}\"/>"
            );
        }
        let (class, shape) = mark.style;
        let shown = ms.map_or_else(|| "no value".to_owned(), duration);
        let hint = escape(&format!("{}: {shown}", mark.label));
        let _ = write!(
            svg,
            "<path class=\"{class}\" d=\"M{position:.1} {:.1}{shape}\"><title>{hint}</title></path>",
            ms.map_or(LANE, y)
        );
    }
    svg + "</svg></figure>\n"
}

/// Plots a table's values on a scale from zero to their maximum. Returns an empty string for fewer than two values.
pub(super) fn sparkline(values_ms: &[u64]) -> String {
    if values_ms.len() < 2 {
        return String::new();
    }
    let top = values_ms.iter().copied().fold(1, u64::max) as f64;
    let step = 56.0 / (values_ms.len() - 1) as f64;
    let mut points = String::new();
    let mut labels = Vec::new();
    for (index, &ms) in values_ms.iter().enumerate() {
        let _ = write!(
            points,
            "{:.0},{:.0} ",
            2.0 + step * index as f64,
            16.0 - 14.0 * ms as f64 / top
        );
        labels.push(duration(ms as f64));
    }
    format!(
        "<svg class=\"spark\" viewBox=\"0 0 60 18\" role=\"img\"><title>{}</title><polyline points=\"{points}\"/></svg>",
        labels.join(", ")
    )
}
