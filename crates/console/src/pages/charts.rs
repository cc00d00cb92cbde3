//! The charts of the console's history.

use super::widgets::tabs;
use crate::monitor::history::Series;
use crate::visit::Visit;
use maud::{Markup, PreEscaped};
use meridian_drill::report::chart::{Line, TimeChart};
use std::time::Instant;

/// The widths of a chart that fills a row, and of one that fills half of it, in user units.
pub const WIDE: f64 = 1100.0;
pub const HALF: f64 = 540.0;
/// The value of the parameter `span`, its label, and its seconds. The first is the default.
const SPANS: [(&str, &str, f64); 3] =
    [("", "1 min", 60.0), ("10m", "10 min", 600.0), ("1h", "1 hour", 3600.0)];
/// Each has its own color and dash pattern.
const CLASSES: [&str; 6] = ["s1", "s2", "s3", "s4", "s5", "s6"];

/// Lines, each with its name.
pub type Named = Vec<(String, Series)>;

fn span_s(visit: &Visit) -> f64 {
    SPANS.iter().find(|span| span.0 == visit.parameters.text("span")).unwrap_or(&SPANS[0]).2
}

pub fn span_tabs(visit: &Visit) -> Markup {
    let tab = |(value, label, seconds): (&str, &str, f64)| {
        (
            label.to_owned(),
            visit.parameters.link_with(visit.path, &[("span", value)]),
            seconds == span_s(visit),
        )
    };
    tabs("Time span", SPANS.map(tab))
}

pub fn requests_by_region(visit: &Visit) -> Named {
    let line = |name: &str| (name.to_owned(), Series::Requests { region: name.to_owned() });
    visit.snapshot.region_names().into_iter().map(line).collect()
}

/// A chart of the chosen span up to now. A wide one names the changes of regions and routers.
pub fn recent(visit: &Visit, (title, unit): (&str, &str), width: f64, lines: &Named) -> Markup {
    let (now, span_s) = (Instant::now(), span_s(visit));
    let events = visit.app.monitor.with_history(|history| history.events(now));
    let events: Vec<(f64, &str)> = events.iter().map(|(at, what)| (*at, what.as_str())).collect();
    let chart = TimeChart {
        title,
        unit,
        span: (-span_s, 0.0),
        ends_now: true,
        width,
        height: 110.0,
        ceiling: f64::MAX,
        events: &events,
        labelled: width == WIDE,
        band: None,
    };
    draw(visit, &chart, lines, now, 0.0)
}

/// Draws series in a chart on whose axis `now` is at `now_s`.
pub fn draw(visit: &Visit, chart: &TimeChart, lines: &Named, now: Instant, now_s: f64) -> Markup {
    let lines = lines.iter().zip(CLASSES.into_iter().cycle()).map(|((name, series), class)| {
        let points = visit
            .app
            .monitor
            .with_history(|history| history.points(series, now, now_s - chart.span.0));
        Line {
            name,
            class,
            points: points.into_iter().map(|(at, value)| (at + now_s, value)).collect(),
        }
    });
    // The chart escapes all its texts.
    PreEscaped(chart.draw(&lines.collect::<Vec<_>>()))
}
