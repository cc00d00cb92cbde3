//! Charts as inline SVG. Reports and the console share them.
//!
//! # Invariants
//!
//! - Colours come from the page's CSS classes, so charts suit both its light and its dark scheme.
//! - Labels never overlap: events that are too dense for their text are shown by number.
//!
//! Tested below.

use std::fmt::Write as _;

/// The rules for the classes of charts. The page defines the colours that they use.
pub const STYLE: &str = include_str!("chart.css");

/// The usual width of a chart and the margins that hold its scales, in user units.
pub const WIDTH: f64 = 920.0;
/// The width of a chart on a phone.
const NARROW_WIDTH: f64 = 360.0;
const LEFT: f64 = 52.0;
const RIGHT: f64 = 20.0;
const TOP: f64 = 10.0;
const BOTTOM: f64 = 24.0;
/// The height of a row of labels. `CHARACTER` is an upper estimate of the width of one character.
const ROW: f64 = 16.0;
const CHARACTER: f64 = 7.0;
/// Rows of labels above which events are shown by number.
const ROWS_MAX: usize = 10;

/// A line of a chart; a missing value breaks it.
pub struct Line<'a> {
    pub name: &'a str,
    /// CSS class that gives the colour.
    pub class: &'static str,
    pub points: Vec<(f64, Option<f64>)>,
}

/// A line chart whose horizontal axis is in seconds.
#[derive(Clone, Copy)]
pub struct TimeChart<'a> {
    pub title: &'a str,
    pub unit: &'a str,
    /// The seconds that are shown.
    pub span: (f64, f64),
    /// Whether 0 is the present, so that the axis shows ages.
    pub ends_now: bool,
    pub width: f64,
    /// Height of the plot, in user units.
    pub height: f64,
    /// Values above this are cut off, so that a spike does not flatten everything else.
    pub ceiling: f64,
    /// Events in order of time; they are numbered from 1.
    pub events: &'a [(f64, &'a str)],
    pub labelled: bool,
    /// Seconds that are shaded, and what the shade means.
    pub band: Option<(f64, f64, &'a str)>,
}

/// A position in user units.
#[derive(Clone, Copy)]
struct Point {
    x: f64,
    y: f64,
}

fn point(x: f64, y: f64) -> Point {
    Point { x, y }
}

/// The text of an event above the plot.
#[derive(Debug)]
struct Label {
    /// The horizontal position of the event.
    x: f64,
    /// The left and right edges of the text.
    extent: (f64, f64),
    row: usize,
    text: String,
}

impl TimeChart<'_> {
    fn x(&self, time: f64) -> f64 {
        LEFT + (time - self.span.0) / (self.span.1 - self.span.0) * (self.width - LEFT - RIGHT)
    }

    fn shows(&self, time: f64) -> bool {
        (self.span.0..=self.span.1).contains(&time)
    }

    pub fn draw(&self, lines: &[Line]) -> String {
        let shown = |line: &Line| -> Vec<_> {
            line.points.iter().copied().filter(|point| self.shows(point.0)).collect()
        };
        let highest = lines.iter().flat_map(shown).filter_map(|point| point.1).fold(0.0, f64::max);
        let top = round_scale(highest.min(self.ceiling));
        let cut =
            if highest > top { format!("; peak of {highest:.0} cut off") } else { String::new() };
        let labels = if self.labelled { self.labels() } else { Vec::new() };
        let head = TOP + ROW * labels.iter().map(|label| label.row + 1).max().unwrap_or(0) as f64;
        let floor = head + self.height;
        let y = |value: f64| floor - value.min(top) / top * self.height;
        let mut keys: Vec<(&str, &str)> =
            lines.iter().map(|line| (line.class, line.name)).collect();
        keys.extend(self.band.map(|band| ("band", band.2)));
        let mut svg = open(self.title, &format!("{}{cut}", self.unit), &keys, self.width, floor);
        if let Some((from, to, _)) = self.band {
            let from = self.x(from.max(self.span.0));
            let to = self.x(to.min(self.span.1));
            rectangle(&mut svg, "band", point(from, head), to - from, self.height, "");
        }
        scale(&mut svg, self.width, top, y);
        for (time, label) in self.ticks() {
            text(&mut svg, "middle", point(self.x(time), floor + 17.0), &label);
        }
        for (time, _) in self.events.iter().filter(|event| self.shows(event.0)) {
            segment(&mut svg, "mark", point(self.x(*time), head), point(self.x(*time), floor));
        }
        for label in &labels {
            segment(
                &mut svg,
                "mark",
                point(label.x, ROW * label.row as f64 + 3.0),
                point(label.x, head),
            );
        }
        for label in &labels {
            let baseline = ROW * label.row as f64 + 13.0;
            match label.extent.0 < label.x {
                true => {
                    text(&mut svg, "event end", point(label.extent.1 - 4.0, baseline), &label.text)
                }
                false => text(&mut svg, "event", point(label.x + 4.0, baseline), &label.text),
            }
        }
        for line in lines.iter().rev() {
            let path = path(&shown(line), |time| self.x(time), y);
            let _ = write!(svg, "<path class=\"{}\" d=\"{path}\"/>", line.class);
        }
        svg + "</svg></figure>"
    }

    fn ticks(&self) -> impl Iterator<Item = (f64, String)> {
        let spacing = (self.span.1 - self.span.0) / (12.0 * self.width / WIDTH);
        let (seconds, unit) = match self.ends_now {
            true if spacing > 1200.0 => (3600.0, "h"),
            true if spacing > 30.0 => (60.0, "min"),
            _ => (1.0, "s"),
        };
        let step = round_scale(spacing / seconds) * seconds;
        let ticks = (self.span.0 / step).ceil() as i64..=(self.span.1 / step).floor() as i64;
        ticks.map(move |tick| {
            let time = tick as f64 * step;
            match tick {
                0 if self.ends_now => (time, "now".to_owned()),
                _ => (time, format!("{:.1$} {unit}", time / seconds, usize::from(step < seconds))),
            }
        })
    }

    /// Labels the events by name, staggered so that no line crosses a later text. If names do not fit, numbers are used.
    fn labels(&self) -> Vec<Label> {
        let shown = || (1..).zip(self.events).filter(|(_, event)| self.shows(event.0));
        let mut labels: Vec<Label> = Vec::new();
        for (_, (time, name)) in shown() {
            let x = self.x(*time);
            let width = CHARACTER * name.chars().count() as f64 + 8.0;
            let extent = if x + width <= self.width { (x, x + width) } else { (x - width, x) };
            let overlapping = labels.iter().filter(|other| other.extent.1 > extent.0);
            let row = overlapping.map(|other| other.row + 1).max().unwrap_or(0);
            labels.push(Label { x, extent, row, text: (*name).to_owned() });
        }
        if labels.iter().all(|label| label.row < ROWS_MAX && label.extent.0 >= 0.0) {
            return labels;
        }
        labels.clear();
        let mut first = 0;
        for (number, (time, _)) in shown() {
            let x = self.x(*time);
            // The last label absorbs the events that have no room before the right edge.
            if labels
                .last()
                .is_none_or(|last| x >= last.extent.1 && x < self.width - 8.0 * CHARACTER)
            {
                first = number;
                labels.push(Label { x, extent: (x, x), row: 0, text: String::new() });
            }
            if let Some(last) = labels.last_mut() {
                last.text = if first == number {
                    format!("{first}")
                } else {
                    format!("{first}–{number}")
                };
                last.extent.1 = last.x + CHARACTER * last.text.chars().count() as f64 + 8.0;
            }
        }
        labels
    }
}

/// Draws charts for a wide and for a narrow screen, because scaled text would be unreadable. A report's style sheet shows
/// one of the two.
pub(crate) fn for_both_widths(draw: impl Fn(f64) -> String) -> String {
    let wide = draw(WIDTH);
    if wide.is_empty() {
        return wide;
    }
    let narrow = draw(NARROW_WIDTH);
    format!("<div class=\"on-wide\">{wide}</div><div class=\"on-narrow\">{narrow}</div>")
}

/// One bar for each `item`, such as a trial, with a line at the limit; an infinite value is a full bar.
pub fn bars(title: &str, unit: &str, item: &str, values: &[f64], limit: Option<f64>) -> String {
    bars_of_width(title, unit, item, values, limit, WIDTH)
}

pub(crate) fn bars_of_width(
    title: &str,
    unit: &str,
    item: &str,
    values: &[f64],
    limit: Option<f64>,
    chart_width: f64,
) -> String {
    const HEIGHT: f64 = 110.0;
    let finite = values.iter().copied().chain(limit).filter(|value| value.is_finite());
    let top = round_scale(finite.fold(0.0, f64::max));
    let width = (chart_width - LEFT - RIGHT) / values.len().max(1) as f64;
    let floor = TOP + HEIGHT;
    let y = |value: f64| floor - value.min(top) / top * HEIGHT;
    let keys: Vec<(&str, &str)> = limit.map(|_| ("failed", "objective")).into_iter().collect();
    let mut svg = open(title, unit, &keys, chart_width, floor);
    scale(&mut svg, chart_width, top, y);
    let every = round_scale(4.0 * CHARACTER / width).max(1.0) as usize;
    for (number, value) in (1..).zip(values) {
        let middle = LEFT + width * (number as f64 - 0.5);
        let bar = (width * 0.7).min(60.0);
        let class = if *value > limit.unwrap_or(f64::MAX) { "failed" } else { "served" };
        let height = (floor - y(*value)).max(1.0);
        let hint = format!("{item} {number}: {value:.0} {unit}");
        rectangle(&mut svg, class, point(middle - bar / 2.0, y(*value)), bar, height, &hint);
        if number % every == 0 {
            text(&mut svg, "middle", point(middle, floor + 17.0), &number.to_string());
        }
    }
    if let Some(limit) = limit {
        segment(&mut svg, "limit", point(LEFT, y(limit)), point(chart_width - RIGHT, y(limit)));
    }
    svg + "</svg></figure>"
}

fn open(title: &str, unit: &str, keys: &[(&str, &str)], width: f64, floor: f64) -> String {
    let key = |(class, name): &(&str, &str)| {
        format!(" <span class=\"key {class}\">{}</span>", escape(name))
    };
    let title = escape(title);
    let unit = escape(unit);
    let keys = keys.iter().map(key);
    format!(
        "<figure><figcaption>{title} <small>{unit}</small>{}</figcaption>\
         <svg viewBox=\"0 0 {width} {}\" role=\"img\" aria-label=\"{title}\">",
        keys.collect::<String>(),
        floor + BOTTOM
    )
}

fn scale(svg: &mut String, width: f64, top: f64, y: impl Fn(f64) -> f64) {
    for value in [0.0, top / 2.0, top] {
        segment(svg, "grid", point(LEFT, y(value)), point(width - RIGHT, y(value)));
        let label = ((value * 1e6).round() / 1e6).to_string();
        text(svg, "end", point(LEFT - 6.0, y(value) + 4.0), &label);
    }
}

fn text(svg: &mut String, class: &str, position: Point, text: &str) {
    let Point { x, y } = position;
    let _ =
        write!(svg, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", escape(text));
}

fn segment(svg: &mut String, class: &str, from: Point, to: Point) {
    let Point { x: x1, y: y1 } = from;
    let Point { x: x2, y: y2 } = to;
    let _ = write!(
        svg,
        "<line class=\"{class}\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>"
    );
}

fn rectangle(svg: &mut String, class: &str, corner: Point, width: f64, height: f64, hint: &str) {
    let Point { x, y } = corner;
    let _ = write!(
        svg,
        "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{:.1}\">\
         <title>{}</title></rect>",
        width,
        height,
        escape(hint)
    );
}

fn path(points: &[(f64, Option<f64>)], x: impl Fn(f64) -> f64, y: impl Fn(f64) -> f64) -> String {
    let mut path = String::new();
    let mut pen_down = false;
    for (time, value) in points {
        if let Some(value) = value {
            let command = if pen_down { 'L' } else { 'M' };
            let _ = write!(path, "{command}{:.1} {:.1}", x(*time), y(*value));
            if !pen_down {
                // A point alone would be invisible.
                path.push_str("h0.1");
            }
        }
        pen_down = value.is_some();
    }
    path
}

/// Rounds up to 1, 2 or 5 times a power of ten.
pub(crate) fn round_scale(value: f64) -> f64 {
    if value <= 0.0 || !value.is_finite() {
        return 1.0;
    }
    let power = 10f64.powf(value.log10().floor());
    let factor = [1.0, 2.0, 5.0, 10.0].into_iter().find(|factor| value <= factor * power);
    factor.unwrap_or(10.0) * power
}

/// Escapes text for an element or an attribute, and replaces the control characters that XML forbids.
pub(crate) fn escape(text: &str) -> String {
    let text = text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_end_at_round_numbers() {
        let cases =
            [(0.0, 1.0), (0.3, 0.5), (1.0, 1.0), (37.0, 50.0), (99.0, 100.0), (600.0, 1000.0)];
        for (value, expected) in cases {
            assert!((round_scale(value) - expected).abs() < 1e-9, "{value}");
        }
    }

    #[test]
    fn a_missing_value_breaks_the_line() {
        let points = [(0.0, Some(1.0)), (1.0, Some(2.0)), (2.0, None), (3.0, Some(1.0))];
        let path = path(&points, |x| x, |y| y);
        assert_eq!(path, "M0.0 1.0h0.1L1.0 2.0M3.0 1.0h0.1");
    }

    #[test]
    fn an_axis_that_ends_now_counts_minutes() {
        let chart = TimeChart {
            title: "",
            unit: "",
            span: (-3600.0, 0.0),
            ends_now: true,
            width: WIDTH / 2.0,
            height: 9.0,
            ceiling: 1.0,
            events: &[],
            labelled: false,
            band: None,
        };
        let labels: Vec<String> = chart.ticks().map(|tick| tick.1).collect();
        assert_eq!((labels.len(), &*labels[0], &*labels[6]), (7, "-60 min", "now"));
        let day = TimeChart { span: (-86_400.0, 0.0), ..chart };
        assert_eq!(day.ticks().next(), Some((-72_000.0, "-20 h".to_owned())));
    }

    #[test]
    fn labels_stay_inside_and_do_not_overlap() {
        for (count, step, named) in [(4, 0.1, true), (4, 10.0, true), (300, 0.1, false)] {
            let events: Vec<(f64, &str)> =
                (0..count).map(|n| (f64::from(n) * step, "router moved to eu-west-1")).collect();
            let span = (-5.0, 30.0);
            let events = &events[..];
            let chart = TimeChart {
                title: "",
                unit: "",
                span,
                ends_now: false,
                width: WIDTH,
                height: 9.0,
                ceiling: 1.0,
                events,
                labelled: true,
                band: None,
            };
            let labels = chart.labels();
            assert_eq!(labels[0].text.starts_with("router"), named);
            for (place, point) in labels.iter().enumerate() {
                assert!(point.extent.0 >= 0.0 && point.extent.1 <= WIDTH + 8.0, "{point:?}");
                let apart =
                    |other: &Label| other.row != point.row || other.extent.1 <= point.extent.0;
                assert!(labels[..place].iter().all(apart), "{labels:?}");
            }
        }
    }
}
