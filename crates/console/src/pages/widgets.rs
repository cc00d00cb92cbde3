//! The elements that several pages share.
//!
//! # Invariants
//!
//! - A state is shown by a symbol and a word, in addition to its color.
//!
//! Tested by `tests/console`.

use super::format;
use crate::monitor::health::{Health, Verdict};
use crate::parameters::link;
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::health::summary::{ClusterCondition, RegionCondition};
use std::time::Duration;

/// The rows of one page of a list.
const PAGE_ROWS: usize = 25;
/// The rest of a longer argument, such as an item, wraps like ordinary text.
const WORDS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Warning,
    Bad,
    Neutral,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Good => "good",
            Tone::Warning => "doubtful",
            Tone::Bad => "bad",
            Tone::Neutral => "neutral",
        }
    }

    pub fn symbol(self) -> &'static str {
        match self {
            Tone::Good => "✓",
            Tone::Warning => "▲",
            Tone::Bad => "✕",
            Tone::Neutral => "○",
        }
    }
}

pub fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone.class()) { span aria-hidden="true" { (tone.symbol()) } " " (text) } }
}

/// The status of a table, an index, a replica or a backup.
pub fn status_badge(status: &str) -> Html {
    let text = format::sentence_case(status);
    let tone = match text.as_str() {
        "Active" | "Available" => Tone::Good,
        "Creating" | "Updating" | "Deleting" => Tone::Warning,
        _ => Tone::Bad,
    };
    badge(tone, &text)
}

/// The tone and the label of the cluster's state.
pub fn cluster_state(health: &Health) -> (Tone, String) {
    let problems = format::plural(health.report.problems.len(), "problem");
    match (health.verdict, health.summary.condition) {
        (Verdict::Checking, _) => (Tone::Neutral, "Checking".to_owned()),
        (_, ClusterCondition::Healthy) => (Tone::Good, "Healthy".to_owned()),
        (_, ClusterCondition::NeedsAttention) => (Tone::Warning, "Needs attention".to_owned()),
        (_, ClusterCondition::Uninitialized) => (Tone::Warning, "Not initialized".to_owned()),
        (_, ClusterCondition::Unhealthy) => (Tone::Bad, problems),
        (_, ClusterCondition::Outage) => (Tone::Bad, "Outage".to_owned()),
    }
}

/// The tone and the label of a region's state.
pub fn region_state(visit: &PageRequest, name: &str) -> (Tone, String) {
    let line = visit.health().region(name);
    let condition = line.map_or(RegionCondition::Unchecked, |line| line.condition);
    let tone = match condition {
        // No region has reported, or the other regions have not noticed the failure yet.
        RegionCondition::Unchecked if visit.snapshot.is_down(name) => {
            return (Tone::Bad, "Not responding".to_owned());
        }
        RegionCondition::Unchecked => Tone::Neutral,
        RegionCondition::Down | RegionCondition::Degraded => Tone::Bad,
        _ if condition.is_normal() => Tone::Good,
        _ => Tone::Warning,
    };
    (tone, format::sentence_case(condition.label()))
}

pub fn staleness(age: Option<Duration>) -> String {
    age.map_or("no data".to_owned(), |age| format!("stale, {} old", format::duration(age)))
}

/// A badge that marks a region's data as stale, unless it is current.
pub fn stale_badge(visit: &PageRequest, region: &str) -> Html {
    let age = visit.snapshot.regions.get(region).and_then(|observed| observed.age());
    html! { @if visit.snapshot.region(region).is_none() { " " (badge(Tone::Neutral, &staleness(age))) } }
}

pub fn notice(tone: Tone, content: Html) -> Html {
    html! {
        div.notice.(tone.class()) role=(if tone == Tone::Bad { "alert" } else { "status" }) {
            span.symbol aria-hidden="true" { (tone.symbol()) }
            div { (content) }
        }
    }
}

pub fn error(message: &str) -> Html {
    notice(Tone::Bad, html! { p { (message) } })
}

pub fn empty_state(message: &str) -> Html {
    html! { p.empty { (message) } }
}

/// The words of a command line, which stay whole where the line wraps. A flag stays with its value.
fn code(line: &str) -> Html {
    let words = |part: &str| {
        html! {
            @for (index, word) in part.splitn(WORDS_MAX, ' ').enumerate() { @if index > 0 { " " } span { (word) } }
        }
    };
    html! {
        code.words {
            @for (index, part) in line.trim_end().split(" --").enumerate() {
                @if index == 0 { (words(part)) } @else { " " span { (words(&format!("--{part}"))) } }
            }
        }
    }
}

/// A message of the cluster, in which backticks enclose commands.
pub fn message(text: &str) -> Html {
    html! { @for (index, part) in text.split('`').enumerate() { @if index % 2 == 1 { (code(part)) } @else { (part) } } }
}

/// A command line with a button that copies it.
pub fn command(line: &str) -> Html {
    html! {
        div.copyable {
            pre.command tabindex="0" aria-label="Command line" { (code(line)) }
            button.copy type="button" aria-label="Copy the command" { "Copy" }
        }
    }
}

/// A table, whose cells the script stacks if they do not fit side by side. A heading that begins with `#` is that of a column of numbers.
pub fn table(label: &str, headings: &[&str], rows: Html) -> Html {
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

pub fn hidden_field(fields: &[(&str, &str)]) -> Html {
    html! { @for (name, value) in fields { input type="hidden" name=(name) value=(value); } }
}

/// A form that performs an action.
pub fn action_form(
    visit: &PageRequest,
    action: &str,
    fields: &[(&str, &str)],
    content: Html,
) -> Html {
    html! {
        form method="post" action={ "/do/" (action) } {
            (hidden_field(&[("csrf", &visit.session.csrf_token)])) (hidden_field(fields)) (content)
        }
    }
}

/// A button that leads to the page on which an action is reviewed.
pub fn review_button(action: &str, fields: &[(&str, &str)], label: &str, subject: &str) -> Html {
    html! {
        a.button href=(link(&format!("/review/{action}"), fields)) { (label) @if !subject.is_empty() { span.unseen { " " (subject) } } }
    }
}

/// Renders tabs. Each link consists of its text, its target, and whether it is the current tab.
pub fn tabs(label: &str, links: impl IntoIterator<Item = (String, String, bool)>) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for (text, href, is_current) in links { a href=(href) aria-current=[is_current.then_some("true")] { (text) } }
        }
    }
}

/// Tabs that link to the page at `path` for each region.
pub fn region_tabs(
    visit: &PageRequest,
    path: &str,
    current: &str,
    fields: &[(&str, &str)],
) -> Html {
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
pub fn paginate<'r, T>(visit: &PageRequest, rows: &'r [T]) -> (&'r [T], Html) {
    let pages = rows.len().div_ceil(PAGE_ROWS).max(1);
    let page = visit.parameters.text("page").parse::<usize>().unwrap_or(1).clamp(1, pages);
    let page_link =
        |page: usize| visit.parameters.link_with(visit.path, &[("page", &page.to_string())]);
    let links = html! {
        @if pages > 1 {
            nav.row aria-label="Pages" {
                @if page > 1 { a.button href=(page_link(page - 1)) { "Previous page" } }
                @if page < pages { a.button href=(page_link(page + 1)) { "Next page" } }
                span.dim { "Page " (page) " of " (pages) }
            }
        }
    };
    (rows.chunks(PAGE_ROWS).nth(page - 1).unwrap_or_default(), links)
}

/// A field for the name of a table, with suggestions.
pub fn table_field<'n>(value: &str, names: impl Iterator<Item = &'n str>) -> Html {
    html! {
        label { "Table" input name="table" value=(value) list="table-names" required autocomplete="off" spellcheck="false"; }
        datalist #table-names { @for name in names { option value=(name) {} } }
    }
}
