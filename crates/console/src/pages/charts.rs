//! The charts of the console's history.
//!
//! Tested by `tests/console/test_console_history.py`.

use super::widgets::tabs;
use crate::monitor::history::events::{Change, Kind};
use crate::monitor::history::{Metric, Scope, Series};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_drill::report::chart::{Line, TimeChart};
use std::time::Instant;

/// The widths of a chart that fills a row, and of one that fills half of it, in user units.
pub const WIDE: f64 = 1100.0;
pub const HALF: f64 = 540.0;
/// The width of the copy of a chart that a phone shows.
const NARROW: f64 = 360.0;
/// A chart with this unit scales its values to kB, MB, GB or TB.
pub const BYTES: &str = "bytes";
/// The CSS classes of the lines. Each has its own color and dash pattern.
const CLASSES: [&str; 6] = ["s1", "s2", "s3", "s4", "s5", "s6"];
/// A chart marks only the latest events, and names them only if they are few.
const MARKS_MAX: usize = 100;
const LABELS_MAX: usize = 10;

/// The period that a page shows.
#[derive(Clone, Copy)]
pub struct Span {
    /// The value of the parameter `span`.
    pub name: &'static str,
    label: &'static str,
    pub seconds: f64,
}

impl Span {
    pub const MINUTE: Span = Span { name: "1m", label: "1 min", seconds: 60.0 };
    pub const TEN_MINUTES: Span = Span { name: "10m", label: "10 min", seconds: 600.0 };
    pub const DAY: Span = Span { name: "24h", label: "24 hours", seconds: 86_400.0 };
    const ALL: [Span; 5] = [
        Span::MINUTE,
        Span::TEN_MINUTES,
        Span { name: "1h", label: "1 hour", seconds: 3600.0 },
        Span { name: "6h", label: "6 hours", seconds: 21_600.0 },
        Span::DAY,
    ];

    pub fn from_parameters(visit: &PageRequest, default: Span) -> Span {
        let name = visit.parameters.text("span");
        Span::ALL.into_iter().find(|span| span.name == name).unwrap_or(default)
    }

    pub fn tabs(self, visit: &PageRequest) -> Html {
        let tab = |span: Span| {
            let href = visit.parameters.link_with(visit.path, &[("span", span.name), ("page", "")]);
            (span.label.to_owned(), href, span.name == self.name)
        };
        tabs("Time span", Span::ALL.map(tab))
    }
}

/// Lines, each with its name.
pub type NamedSeries = Vec<(String, Series)>;

/// Several metrics of one subject.
pub fn series_by_metric(scope: Scope, subject: &str, lines: &[(&str, Metric)]) -> NamedSeries {
    let series = |metric: Metric| Series { scope, subject: subject.to_owned(), metric };
    lines.iter().map(|(name, metric)| ((*name).to_owned(), series(*metric))).collect()
}

/// One metric of several subjects.
pub fn series_by_subject<'n>(
    scope: Scope,
    names: impl Iterator<Item = &'n str>,
    metric: Metric,
) -> NamedSeries {
    names
        .map(|name| (name.to_owned(), Series { scope, subject: name.to_owned(), metric }))
        .collect()
}

pub fn requests_by_region(visit: &PageRequest) -> NamedSeries {
    series_by_subject(Scope::Region, visit.snapshot.region_names().into_iter(), Metric::Requests)
}

/// A chart of the span that ends now. It marks the changes of regions and routers, and a wide chart also labels them.
pub fn recent_chart(
    visit: &PageRequest,
    span: Span,
    title: &str,
    unit: &str,
    width: f64,
    lines: &NamedSeries,
) -> Html {
    let now = Instant::now();
    let is_marked = |change: &Change| matches!(change.kind, Kind::Region | Kind::Router);
    let (events, now_s) = visit.app.monitor.with_history(|history| {
        (history.events(now, span.seconds, is_marked), history.seconds(now))
    });
    let latest = events.iter().take(MARKS_MAX).rev();
    let marks: Vec<(f64, &str)> =
        latest.map(|event| (event.at_s - now_s, event.change.text.as_str())).collect();
    let chart = TimeChart {
        title,
        unit,
        span: (-span.seconds, 0.0),
        ends_now: true,
        width,
        height: 110.0,
        ceiling: f64::MAX,
        events: &marks,
        labelled: width == WIDE && marks.len() <= LABELS_MAX,
        band: None,
    };
    draw(visit, &chart, lines, now, 0.0)
}

/// Draws series in a chart on whose axis `now` is at `now_s`.
pub fn draw(
    visit: &PageRequest,
    chart: &TimeChart,
    lines: &NamedSeries,
    now: Instant,
    now_s: f64,
) -> Html {
    let lines = lines.iter().zip(CLASSES.into_iter().cycle()).map(|((name, series), class)| {
        let points = visit
            .app
            .monitor
            .with_history(|history| history.points(series, now, now_s - chart.span.0));
        Line { name, class, points }
    });
    let mut lines: Vec<Line> = lines.collect();
    let values = lines.iter().flat_map(|line| &line.points).filter_map(|point| point.1);
    let highest = values.fold(0.0, f64::max);
    let mut multiples = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)].into_iter();
    let multiple = multiples.find(|(_, size)| chart.unit == BYTES && highest >= *size);
    let (unit, size) = multiple.unwrap_or((chart.unit, 1.0));
    for point in lines.iter_mut().flat_map(|line| &mut line.points) {
        *point = (point.0 + now_s, point.1.map(|value| value / size));
    }
    let wide = TimeChart { unit, ..*chart };
    let narrow = TimeChart { width: NARROW, labelled: false, ..wide };
    // The chart escapes all its texts.
    html! {
        div.wide-only { (Html::from_already_escaped(wide.draw(&lines))) }
        div.narrow-only { (Html::from_already_escaped(narrow.draw(&lines))) }
    }
}
