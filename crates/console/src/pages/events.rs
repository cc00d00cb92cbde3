//! The event log.

use super::charts::Span;
use super::format::{self, count, plural};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge, hidden, paged};
use crate::monitor::history::Scope;
use crate::monitor::history::events::{Change, EVENTS_PER_KIND_MAX, Event, Kind};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use maud::{Markup, html};
use std::sync::Arc;
use std::time::Instant;

pub fn page(visit: &Visit) -> Result<Page, Refusal> {
    visit.require_read()?;
    let (span, text) = (Span::chosen(visit, Span::DAY), visit.parameters.text("text"));
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == visit.parameters.text("kind"));
    let wanted = text.trim().to_lowercase();
    let is_wanted = |change: &Change| {
        kind.is_none_or(|kind| kind == change.kind)
            && (wanted.is_empty() || change.text.to_lowercase().contains(&wanted))
    };
    let (events, bytes, tables) = visit.app.monitor.with_history(|history| {
        let events = history.events(Instant::now(), span.seconds, is_wanted);
        (events, history.bytes(), history.subjects(Scope::Table).count())
    });
    let body = html! {
        (if_incomplete(visit))
        section.card {
            form.row role="search" {
                (hidden(&[("span", span.name)]))
                label { "Kind" select name="kind" {
                    option value="" { "All" }
                    @for one in Kind::ALL { option selected[kind == Some(one)] { (one.name()) } }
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

/// Says what is missing from the history of a console whose own credentials the cluster refuses.
pub fn if_incomplete(visit: &Visit) -> Markup {
    html! {
        @if visit.app.monitor.is_refused() {
            (widgets::notice(Tone::Doubtful, html! { p {
                "While no page is open, this console records only nodes and routers, because it has no credentials "
                "that the cluster accepts. To record everything, start it with " code { "--access-key-file" }
                " and a key that has the permission " code { "read" } "."
            } }))
        }
    }
}

pub fn list(visit: &Visit, events: &[Arc<Event>]) -> Markup {
    if events.is_empty() {
        return widgets::empty("There are no such events in this period.");
    }
    let (shown, pages) = paged(visit, events);
    let rows = html! { @for event in shown { (row(visit, event)) } };
    html! { (widgets::table("Events", &["Time", "Kind", "Event", ""], rows)) (pages) }
}

fn row(visit: &Visit, event: &Event) -> Markup {
    let (change, span) = (&event.change, ("span", visit.parameters.text("span")));
    let subject = change.subject.as_str();
    let charts = match change.kind {
        _ if visit.path != "/events" => None,
        Kind::Node => Some(link("/node", &[("id", subject), span])),
        Kind::Table => Some(link("/table/history", &[("table", subject), span])),
        _ => None,
    };
    let tone = if change.is_bad { Tone::Bad } else { Tone::Neutral };
    html! {
        tr {
            td { (format::time(event.time)) }
            td { (badge(tone, change.kind.name())) }
            td.value.long { (change.text) }
            td.actions { @if let Some(href) = charts { a href=(href) { "History" span.unseen { " of " (subject) } } } }
        }
    }
}
