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
use crate::visit::{Refusal, Visit};
use maud::{Markup, html};
use meridian_admin::types::Split;
use meridian_client::json::{list, text};
use meridian_drill::cli::progress::EVENT_PREFIX;
use meridian_drill::report::chart::TimeChart;
use serde_json::Value;
use std::time::Instant;

/// The timeline of a drill covers at least this many seconds.
const SPAN_S_MIN: f64 = 30.0;

pub fn page(visit: &Visit) -> Result<Page, Refusal> {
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
        (command(&job.about.command))
        div #job data-live {
            @if job.is_drill() {
                section.card { h2 { "Timeline" } (timeline(visit, &job)) (story(&job)) }
            } @else {
                (result(&job))
                (rewound_items(&job))
            }
            (log(&job))
        }
    };
    Ok(Page::new(Section::Drills, &job.about.title, body).with_controls(controls).live(
        visit,
        1,
        &[],
    ))
}

pub fn verdict_badge(verdict: &str) -> Markup {
    let tone = match verdict {
        "passed" => Tone::Good,
        "failed" => Tone::Bad,
        _ => Tone::Doubtful,
    };
    badge(tone, &format::words(verdict))
}

pub fn state(job: &Job) -> Markup {
    let progress = job.progress.borrow();
    match &progress.end {
        None if progress.is_interrupted => badge(Tone::Doubtful, "Reverting its changes"),
        None => badge(
            Tone::Neutral,
            &format!("Running for {}", format::duration(job.started.elapsed())),
        ),
        Some(end) if end.output["verdict"].is_string() => {
            verdict_badge(text(&end.output, "verdict"))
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

/// What a drill has done so far, and its conclusion.
pub fn story(job: &Job) -> Markup {
    let (events, progress) = (events(job), job.progress.borrow());
    let last_line = progress
        .lines
        .iter()
        .rev()
        .map(|(_, line)| line)
        .find(|line| !line.starts_with(EVENT_PREFIX));
    html! {
        ol.events { @for (at, what) in &events { li { time { (format!("{at:.1} s")) } (what) } } }
        @match (&progress.end, &job.about.kind) {
            (Some(end), Kind::Drill(report)) if end.output["statement"].is_string() => {
                p { (text(&end.output, "statement")) }
                @for reason in list(&end.output, "reasons") { p.bad { (reason.as_str().unwrap_or_default()) } }
                a.button.primary href=(link("/report", &[("name", report)])) { "Open the report" }
            }
            _ => { @if let Some(line) = last_line { p.dim.sentence { (line) } } }
        }
    }
}

fn timeline(visit: &Visit, job: &Job) -> Markup {
    let (now, events) = (Instant::now(), events(job));
    let end = job.progress.borrow().end.as_ref().map_or(now, |end| end.at);
    let events: Vec<(f64, &str)> = events.iter().map(|(at, what)| (*at, what.as_str())).collect();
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

/// The plain fields of a command's result. Its lists can contain keys of items, which need the permission `operate`.
fn result(job: &Job) -> Markup {
    let progress = job.progress.borrow();
    let Some(Value::Object(fields)) = progress.end.as_ref().map(|end| &end.output) else {
        return html! {};
    };
    let splits = fields.get("splits").cloned().map(serde_json::from_value::<Vec<Split>>);
    html! {
        section.card {
            h2 { "Result" }
            dl.terms {
                @for (name, value) in fields.iter().filter(|(_, value)| value.is_string() || value.is_number()) {
                    dt { (format::words(name)) }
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

fn rewound_items(job: &Job) -> Markup {
    let progress = job.progress.borrow();
    match (&job.about.kind, &progress.end) {
        (Kind::Rewind(review), Some(end)) => rewind::items(&end.output, review.as_deref()),
        _ => html! {},
    }
}

fn log(job: &Job) -> Markup {
    let progress = job.progress.borrow();
    html! {
        @if !progress.lines.is_empty() {
            section.card { h2 { "Output" } pre.json tabindex="0" { @for (_, line) in &progress.lines { (line) "\n" } } }
        }
    }
}
