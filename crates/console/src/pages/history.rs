//! The charts and events of one node or one table. They remain available after its removal.

use super::charts::{self, BYTES, HALF, Span};
use super::events;
use super::format::count;
use super::layout::{Page, Section};
use super::listing;
use super::widgets::{self, Tone};
use crate::monitor::history::events::{Change, Kind};
use crate::monitor::history::{Metric, Scope};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use std::time::Instant;

/// The title of a chart, its unit, and its lines.
type Chart = (&'static str, &'static str, &'static [(&'static str, Metric)]);

const NODE_CHARTS: &[Chart] = &[
    ("Throughput", "requests/s", &[("requests", Metric::Requests)]),
    (
        "Latency",
        "ms",
        &[("median", Metric::MedianLatency), ("99th percentile", Metric::TailLatency)],
    ),
    (
        "Errors",
        "requests/s",
        &[("refused (4xx)", Metric::Refused), ("failed (5xx)", Metric::Failed)],
    ),
    ("CPU", "% of one core", &[("used", Metric::Cpu)]),
    ("Memory", BYTES, &[("resident", Metric::Memory)]),
    ("Disk", BYTES, &[("free", Metric::FreeDisk)]),
    ("Data", BYTES, &[("items in its replicas", Metric::Size)]),
];
const TABLE_CHARTS: &[Chart] = &[
    ("Throughput", "requests/s", &[("reads", Metric::Reads), ("writes", Metric::Writes)]),
    ("Latency", "ms", &[("99th percentile", Metric::TailLatency)]),
    ("Errors", "requests/s", &[("throttled", Metric::Throttled), ("failed (5xx)", Metric::Failed)]),
    ("Replication lag", "ms", &[("slowest link", Metric::Lag)]),
    ("Size", BYTES, &[("largest replica", Metric::Size)]),
];

/// A node or a table, as the series and the event log identify it.
struct Subject<'a> {
    scope: Scope,
    kind: Kind,
    name: &'a str,
}

pub fn node(visit: &PageRequest) -> Result<Page, Refusal> {
    visit.require_read()?;
    let id = visit.parameters.text("id");
    let span = Span::from_parameters(visit, Span::TEN_MINUTES);
    let member = visit.snapshot.cluster.nodes().find(|(_, node)| node.id.to_string() == id);
    let title = match member {
        Some((region, _)) => format!("Node {id} of {region}"),
        None => format!("Node {id}"),
    };
    let note = "Requests are those that this node received from clients and routers.";
    let body = content(
        visit,
        span,
        Subject { scope: Scope::Node, kind: Kind::Node, name: id },
        NODE_CHARTS,
        note,
        member.is_some(),
    )
    .ok_or_else(|| Refusal::not_found("The console has no history of such a node."))?;
    Ok(Page::new(Section::Nodes, title, body).with_controls(span.tabs(visit)).live(visit, 2, &[]))
}

pub fn table(visit: &PageRequest) -> Result<Page, Refusal> {
    visit.require_read()?;
    let name = visit.parameters.text("table");
    let span = Span::from_parameters(visit, Span::TEN_MINUTES);
    let mut regions = visit.snapshot.region_names().into_iter();
    let region =
        regions.find(|region| listing::polled_tables(visit, region).any(|table| table == name));
    let exists = region.is_some() || visit.snapshot.is_pending();
    let note = "Requests are summed over the nodes of all regions that respond, and averaged over 30 to 60 seconds.";
    let body = content(
        visit,
        span,
        Subject { scope: Scope::Table, kind: Kind::Table, name },
        TABLE_CHARTS,
        note,
        exists,
    )
    .ok_or_else(|| Refusal::not_found("The console has no history of such a table."))?;
    let controls = html! {
        (span.tabs(visit))
        @if let Some(region) = region { a.button href=(link("/table", &[("region", region), ("table", name)])) { "Details" } }
    };
    let page = Page::new(Section::Tables, format!("History of {name}"), body);
    Ok(page.with_controls(controls).live(visit, 2, &[]))
}

/// Returns `None` if the subject does not exist and has no history.
fn content(
    visit: &PageRequest,
    span: Span,
    subject: Subject<'_>,
    definitions: &[Chart],
    note: &str,
    exists: bool,
) -> Option<Html> {
    let Subject { scope, kind, name: subject } = subject;
    let is_about = |change: &Change| change.kind == kind && change.subject == subject;
    let (is_recorded, omitted, own_events) = visit.app.monitor.with_history(|history| {
        let is_recorded = history.subjects(scope).any(|name| name == subject);
        (
            is_recorded,
            history.omitted(scope),
            history.events(Instant::now(), span.seconds, is_about),
        )
    });
    if !exists && !is_recorded && own_events.is_empty() {
        return None;
    }
    let chart = |(title, unit, lines): Chart| {
        charts::recent_chart(
            visit,
            span,
            title,
            unit,
            HALF,
            &charts::series_by_metric(scope, subject, lines),
        )
    };
    Some(html! {
        (events::incomplete_history_notice(visit))
        section.card #charts data-live {
            @if !is_recorded && omitted > 0 {
                (widgets::notice(Tone::Warning, html! { p {
                    "The history is full, and omits this and others, " (count(omitted as f64)) " in all. Use Prometheus for a cluster of this size."
                } }))
            }
            p.dim { (note) " A gap means that nothing was measured. Vertical lines mark the events of regions and routers." }
            div.halves { @for definition in definitions { (chart(*definition)) } }
        }
        section.card #events data-live { h2 { "Events" } (events::list(visit, &own_events)) }
    })
}
