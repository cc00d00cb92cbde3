//! The event log.

use super::charts::Span;
use super::format::{self, count, plural};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge, hidden_field, paginate};
use crate::monitor::history::Scope;
use crate::monitor::history::events::{Change, EVENTS_PER_KIND_MAX, Event, Kind, Severity};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use std::sync::Arc;
use std::time::Instant;

pub fn page(visit: &PageRequest) -> Result<Page, Refusal> {
    visit.require_read()?;
    let span = Span::from_parameters(visit, Span::DAY);
    let text = visit.parameters.text("text");
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == visit.parameters.text("kind"));
    let search_text = text.trim().to_lowercase();
    let is_wanted = |change: &Change| {
        kind.is_none_or(|kind| kind == change.kind)
            && (search_text.is_empty() || change.text.to_lowercase().contains(&search_text))
    };
    let (events, bytes, tables) = visit.app.monitor.with_history(|history| {
        let events = history.events(Instant::now(), span.seconds, is_wanted);
        (events, history.bytes(), history.subjects(Scope::Table).count())
    });
    let body = html! {
        (incomplete_history_notice(visit))
        section.card {
            form.row role="search" {
                (hidden_field(&[("span", span.name)]))
                label { "Kind" select name="kind" {
                    option value="" { "All" }
                    @for choice in Kind::ALL { option selected[kind == Some(choice)] { (choice.name()) } }
                } }
                label { "Text contains" input type="search" name="text" value=(text) spellcheck="false"; }
                button { "Filter" }
            }
            div #events data-live { (list(visit, &events)) }
        }
        p.dim #memory data-live {
            "An event has the time at which the console saw it. The log keeps the last " (count(EVENTS_PER_KIND_MAX as f64))
            " of each kind. The history covers " (plural(tables, "table")) " and uses " (format::bytes(bytes as f64)) "."
        }
    };
    Ok(Page::new(Section::Events, "Events", body).with_controls(span.tabs(visit)).live(
        visit,
        2,
        &[],
    ))
}

/// A notice that the history is incomplete, if the cluster refuses the console's own credentials.
pub fn incomplete_history_notice(visit: &PageRequest) -> Html {
    html! {
        @if visit.app.monitor.are_own_credentials_refused() {
            (widgets::notice(Tone::Warning, html! { p {
                "While no page is open, this console records only nodes and routers, because it has no credentials "
                "that the cluster accepts. To record everything, start it with " code { "--access-key-file" }
                " and a key that has the permission " code { "read" } "."
            } }))
        }
    }
}

pub fn list(visit: &PageRequest, events: &[Arc<Event>]) -> Html {
    if events.is_empty() {
        return widgets::empty_state("There are no such events in this period.");
    }
    let (shown, pages) = paginate(visit, events);
    let rows = html! { @for event in shown { (row(visit, event)) } };
    html! { (widgets::table("Events", &["Time", "Kind", "Event", ""], rows)) (pages) }
}

fn row(visit: &PageRequest, event: &Event) -> Html {
    let change = &event.change;
    let span = ("span", visit.parameters.text("span"));
    let subject = change.subject.as_str();
    let charts = match change.kind {
        _ if visit.path != "/events" => None,
        Kind::Node => Some(link("/node", &[("id", subject), span])),
        Kind::Table => Some(link("/table/history", &[("table", subject), span])),
        _ => None,
    };
    let tone = match change.severity {
        Severity::Bad => Tone::Bad,
        Severity::Info => Tone::Neutral,
    };
    html! {
        tr {
            td { (format::time(event.time)) }
            td { (badge(tone, change.kind.name())) }
            td.value.long { (change.text) }
            td.actions { @if let Some(href) = charts { a href=(href) { "History" span.unseen { " of " (subject) } } } }
        }
    }
}
