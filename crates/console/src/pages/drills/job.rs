//! An admin command or a drill, while it runs and afterwards.
//!
//! Tested by `tests/console`.

use crate::jobs::{Job, Kind};
use crate::pages::backups::rewind;
use crate::pages::charts::{self, WIDE};
use crate::pages::format;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::{Tone, action_form, badge, command};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_admin::types::{Evacuation, Split};
use meridian_client::json::{list, text};
use meridian_drill::cli::progress::EVENT_PREFIX;
use meridian_drill::report::chart::TimeChart;
use serde_json::Value;
use std::time::Instant;

/// The timeline of a drill covers at least this many seconds.
const SPAN_S_MIN: f64 = 30.0;

pub fn page(visit: &PageRequest) -> Result<Page, Refusal> {
    let job = visit
        .job("id")
        .ok_or_else(|| Refusal::not_found("This action is no longer in the console's history."))?;
    let can_stop = job.is_drill() && job.is_running() && !job.progress.borrow().is_interrupted;
    let controls = html! {
        span #state data-live { (state(&job)) }
        div #stop data-live {
            @if can_stop { (action_form(visit, "stop-drill", &[("id", &job.id.to_string())], html! { button.danger title="The equivalent of Ctrl-C: the drill reverts its changes" { "Stop the drill" } })) }
        }
    };
    let body = html! {
        (command(&job.description.command))
        div #job data-live {
            @if job.is_drill() {
                section.card { h2 { "Timeline" } (timeline(visit, &job)) (event_list(&job)) }
            } @else {
                (outcome(&job))
            }
            (log(&job))
        }
    };
    let section = match job.description.kind {
        Kind::Drill(_) | Kind::Report(_) => Section::Drills,
        Kind::Rewind(_) => Section::Backups,
        Kind::Protection(_) => Section::Tables,
        Kind::Request | Kind::Admin => Section::Operations,
    };
    Ok(Page::new(section, &job.description.title, body).with_controls(controls).live(visit, 1, &[]))
}

/// `is_green` is absent if the report does not state it.
pub fn verdict_badge(verdict: &str, is_green: Option<bool>) -> Html {
    match (verdict, is_green) {
        ("passed", Some(true)) => badge(Tone::Good, "Passed"),
        ("passed", Some(false)) => badge(Tone::Warning, "Passed with reservations"),
        ("passed", None) => badge(Tone::Neutral, "Passed"),
        ("failed", _) => badge(Tone::Bad, "Failed"),
        _ => badge(Tone::Warning, &format::sentence_case(verdict)),
    }
}

/// The verdict in the JSON of a drill or of the report of a period.
pub fn report_badge(report: &Value) -> Html {
    verdict_badge(text(report, "verdict"), report["is_green"].as_bool())
}

pub fn state(job: &Job) -> Html {
    let progress = job.progress.borrow();
    match &progress.end {
        None if progress.is_interrupted => badge(Tone::Warning, "Reverting its changes"),
        None => badge(
            Tone::Neutral,
            &format!("Running for {}", format::duration(job.started.elapsed())),
        ),
        Some(end) if end.output["verdict"].is_string() => report_badge(&end.output),
        Some(end) if end.succeeded && matches!(job.description.kind, Kind::Rewind(Some(_))) => {
            badge(Tone::Neutral, "Preview only")
        }
        Some(end) if end.succeeded => badge(Tone::Good, "Done"),
        Some(_) => badge(Tone::Bad, "Failed"),
    }
}

/// The events of a drill, in seconds after its start.
fn events(job: &Job) -> Vec<(f64, String)> {
    let event = |(at, line): &(Instant, String)| {
        Some(((*at - job.started).as_secs_f64(), line.strip_prefix(EVENT_PREFIX)?.to_owned()))
    };
    job.progress.borrow().lines.iter().filter_map(event).collect()
}

/// The events of a drill so far, and its conclusion.
pub fn event_list(job: &Job) -> Html {
    let events = events(job);
    let progress = job.progress.borrow();
    let last_line = progress
        .lines
        .iter()
        .rev()
        .map(|(_, line)| line)
        .find(|line| !line.starts_with(EVENT_PREFIX));
    html! {
        ol.events { @for (at, description) in &events { li { time { (format!("{at:.1} s")) } (description) } } }
        @match (&progress.end, &job.description.kind) {
            (Some(end), Kind::Drill(report)) if end.output["statement"].is_string() => {
                p { (text(&end.output, "statement")) }
                @for reason in list(&end.output, "reasons") { p.bad { (reason.as_str().unwrap_or_default()) } }
                a.button.primary href=(link("/report", &[("name", report)])) { "Open the report" }
            }
            _ => { @if let Some(line) = last_line { p.dim.sentence { (line) } } }
        }
    }
}

fn timeline(visit: &PageRequest, job: &Job) -> Html {
    let now = Instant::now();
    let events = events(job);
    let end = job.progress.borrow().end.as_ref().map_or(now, |end| end.at);
    let events: Vec<(f64, &str)> =
        events.iter().map(|(at, description)| (*at, description.as_str())).collect();
    let chart = TimeChart {
        title: "Throughput",
        unit: "requests/s",
        span: (0.0, (end - job.started).as_secs_f64().max(SPAN_S_MIN)),
        ends_now: false,
        width: WIDE,
        height: 130.0,
        ceiling: f64::MAX,
        events: &events,
        labelled: true,
        band: None,
    };
    charts::draw(
        visit,
        &chart,
        &charts::requests_by_region(visit),
        now,
        (now - job.started).as_secs_f64(),
    )
}

/// The result of a command that has ended.
fn outcome(job: &Job) -> Html {
    let progress = job.progress.borrow();
    let Some(end) = progress.end.as_ref().filter(|end| end.output.is_object()) else {
        return html! {};
    };
    match &job.description.kind {
        Kind::Rewind(review) => rewind::result(&end.output, review.as_deref()),
        Kind::Report(name) => html! {
            section.card {
                h2 { "Result" }
                p.sentence { (text(&end.output, "statement")) }
                p { a.button.primary href=(link("/report", &[("name", name)])) { "Open the report" } }
            }
        },
        Kind::Protection(table_page) => html! {
            section.card {
                h2 { "Result" }
                @if end.succeeded { p { "The table has the protection that you requested." } }
                @for omission in list(&end.output, "omissions") { p.bad { (omission.as_str().unwrap_or_default()) } }
                p { a.button.primary href=(table_page) { "Open the table" } }
            }
        },
        _ if end.succeeded
            && end.output["target"].is_string()
            && end.output["traffic"].is_object() =>
        {
            evacuation(&end.output)
        }
        _ => result(&end.output),
    }
}

fn evacuation(output: &Value) -> Html {
    let evacuation = serde_json::from_value::<Evacuation>(output.clone());
    let fate = evacuation.map_or("", |evacuation| evacuation.fate_of_writes());
    html! {
        section.card {
            h2 { "Result" }
            p { (text(output, "region")) " is evacuated to " (text(output, "target")) ". " (fate) }
            @for warning in list(output, "warnings") { p.doubtful { (warning.as_str().unwrap_or_default()) } }
            p { a href="/" { "Back to the overview" } }
        }
    }
}

/// The plain fields of a command's result. Its lists can contain keys of items, which need the permission `operate`.
fn result(output: &Value) -> Html {
    let Some(fields) = output.as_object() else { return html! {} };
    let splits = fields.get("splits").cloned().map(serde_json::from_value::<Vec<Split>>);
    html! {
        section.card {
            h2 { "Result" }
            dl.terms {
                @for (name, value) in fields.iter().filter(|(_, value)| value.is_string() || value.is_number()) {
                    dt { (format::sentence_case(name)) }
                    dd.value { @if let Some(text) = value.as_str() { (text) } @else { (value) } }
                }
                @for split in splits.into_iter().flatten().flatten() {
                    dt { "Partition " (split.partition) }
                    dd.value { "children " (split.children.iter().map(u64::to_string).collect::<Vec<_>>().join(" and ")) }
                }
            }
            p { @if fields.contains_key("stranded") { a href="/replication#stranded" { "See the stranded writes" } } @else { a href="/" { "Back to the overview" } } }
        }
    }
}

fn log(job: &Job) -> Html {
    let progress = job.progress.borrow();
    html! {
        @if !progress.lines.is_empty() {
            section.card { h2 { "Output" } pre.json tabindex="0" { @for (_, line) in &progress.lines { (line) "\n" } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_pass_without_reservations_is_green() {
        let shown = |is_green: Option<bool>| {
            report_badge(&json!({"verdict": "passed", "is_green": is_green})).into_string()
        };
        assert_eq!(shown(Some(true)), badge(Tone::Good, "Passed").into_string());
        assert_eq!(
            shown(Some(false)),
            badge(Tone::Warning, "Passed with reservations").into_string()
        );
        assert_eq!(shown(None), badge(Tone::Neutral, "Passed").into_string());
    }
}
