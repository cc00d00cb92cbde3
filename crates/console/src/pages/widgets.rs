//! The elements that several pages share.
//!
//! # Invariants
//!
//! - A state is shown by a symbol and a word, in addition to its color.
//!
//! Tested by `tests/console`.

use super::format;
use crate::monitor::snapshot::Snapshot;
use crate::parameters::link;
use crate::visit::Visit;
use maud::{Markup, html};
use std::time::Duration;

/// The rows of one page of a list.
const PAGE_ROWS: usize = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Doubtful,
    Bad,
    Neutral,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Good => "good",
            Tone::Doubtful => "doubtful",
            Tone::Bad => "bad",
            Tone::Neutral => "neutral",
        }
    }

    pub fn symbol(self) -> &'static str {
        match self {
            Tone::Good => "✓",
            Tone::Doubtful => "▲",
            Tone::Bad => "✕",
            Tone::Neutral => "○",
        }
    }
}

pub fn badge(tone: Tone, text: &str) -> Markup {
    html! { span.badge.(tone.class()) { span aria-hidden="true" { (tone.symbol()) } " " (text) } }
}

/// The status of a table, an index, a replica or a backup.
pub fn status_badge(status: &str) -> Markup {
    let text = format::words(status);
    let tone = match text.as_str() {
        "Active" | "Available" => Tone::Good,
        "Creating" | "Updating" | "Deleting" => Tone::Doubtful,
        _ => Tone::Bad,
    };
    badge(tone, &text)
}

/// The state of a region, in one word if it is well.
pub fn region_state(snapshot: &Snapshot, name: &str) -> (Tone, String) {
    let recorded = snapshot.region_state(name).unwrap_or("Active");
    let is_whole = snapshot.ready_nodes(name).len() == snapshot.nodes_of(name).len();
    match (snapshot.is_down(name), snapshot.region(name), recorded) {
        (true, _, "Active") => (Tone::Bad, "Down".to_owned()),
        (true, _, state) => (Tone::Bad, format!("Down, {state}")),
        (false, None, _) => (Tone::Neutral, "Unknown".to_owned()),
        (false, Some(view), "Active") if is_whole && view.findings.problems.is_empty() => {
            (Tone::Good, "Active".to_owned())
        }
        (false, Some(_), "Active") => (Tone::Doubtful, "Degraded".to_owned()),
        (false, Some(_), state) => (Tone::Doubtful, state.to_owned()),
    }
}

pub fn staleness(age: Option<Duration>) -> String {
    age.map_or("no data".to_owned(), |age| format!("stale, {} old", format::duration(age)))
}

/// Marks what a region has reported, unless that is current.
pub fn if_stale(visit: &Visit, region: &str) -> Markup {
    let age = visit.snapshot.regions.get(region).and_then(|observed| observed.age());
    html! { @if visit.snapshot.region(region).is_none() { " " (badge(Tone::Neutral, &staleness(age))) } }
}

pub fn notice(tone: Tone, content: Markup) -> Markup {
    html! {
        div.notice.(tone.class()) role=(if tone == Tone::Bad { "alert" } else { "status" }) {
            span.symbol aria-hidden="true" { (tone.symbol()) }
            div { (content) }
        }
    }
}

pub fn error(message: &str) -> Markup {
    notice(Tone::Bad, html! { p { (message) } })
}

pub fn empty(message: &str) -> Markup {
    html! { p.empty { (message) } }
}

pub fn command(line: &str) -> Markup {
    html! { pre.command tabindex="0" aria-label="Command line" { code { (line) } } }
}

/// A table that scrolls in a narrow window. A heading that begins with `#` is that of a column of numbers.
pub fn table(label: &str, headings: &[&str], rows: Markup) -> Markup {
    html! {
        div.scroll tabindex="0" role="region" aria-label=(label) {
            table {
                thead { tr { @for heading in headings {
                    th.number[heading.starts_with('#')] scope="col" { (heading.trim_start_matches('#')) }
                } } }
                tbody { (rows) }
            }
        }
    }
}

pub fn hidden(fields: &[(&str, &str)]) -> Markup {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

/// A form that performs an action.
pub fn action_form(
    visit: &Visit,
    action: &str,
    fields: &[(&str, &str)],
    content: Markup,
) -> Markup {
    html! {
        form method="post" action={ "/do/" (action) } {
            (hidden(&[("csrf", &visit.session.csrf_token)])) (hidden(fields)) (content)
        }
    }
}

/// A button that leads to the page on which an action is reviewed.
pub fn review_button(action: &str, fields: &[(&str, &str)], label: &str, subject: &str) -> Markup {
    html! {
        a.button href=(link(&format!("/review/{action}"), fields)) { (label) span.unseen { " " (subject) } }
    }
}

/// Links of which one is current; each is its text, its target and whether it is the current one.
pub fn tabs(label: &str, links: impl IntoIterator<Item = (String, String, bool)>) -> Markup {
    html! {
        nav.tabs aria-label=(label) {
            @for (text, href, is_current) in links { a href=(href) aria-current=[is_current.then_some("true")] { (text) } }
        }
    }
}

/// Shows the page at `path` for another region.
pub fn region_tabs(visit: &Visit, path: &str, current: &str, fields: &[(&str, &str)]) -> Markup {
    let names = visit.snapshot.region_names();
    let tab = |name: &&str| {
        let text = if visit.snapshot.is_down(name) {
            format!("{name} (down)")
        } else {
            (*name).to_owned()
        };
        (text, link(path, &[&[("region", *name)], fields].concat()), *name == current)
    };
    html! { @if names.len() > 1 { (tabs("Region", names.iter().map(tab))) } }
}

/// The rows that the parameter `page` selects, and the links to the other pages.
pub fn paged<'r, T>(visit: &Visit, rows: &'r [T]) -> (&'r [T], Markup) {
    let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
    let page = visit.parameters.text("page").parse::<usize>().unwrap_or(1).clamp(1, pages);
    let to = |page: usize| visit.parameters.link_with(visit.path, &[("page", &page.to_string())]);
    let links = html! {
        @if pages > 1 {
            nav.row aria-label="Pages" {
                @if page > 1 { a.button href=(to(page - 1)) { "Previous page" } }
                @if page < pages { a.button href=(to(page + 1)) { "Next page" } }
                span.dim { "Page " (page) " of " (pages) }
            }
        }
    };
    (rows.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default(), links)
}

/// A field for the name of a table, with suggestions.
pub fn table_field<'n>(value: &str, names: impl Iterator<Item = &'n str>) -> Markup {
    html! {
        label { "Table" input name="table" value=(value) list="table-names" required autocomplete="off" spellcheck="false"; }
        datalist #table-names { @for name in names { option value=(name) {} } }
    }
}
