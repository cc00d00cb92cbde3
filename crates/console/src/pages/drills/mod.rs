//! Starts drills, evacuations and failbacks, and lists past reports.
//!
//! Tested by `tests/console`.

pub mod job;

use super::format::{self, count, known};
use super::layout::{Page, Section};
use super::widgets::{self, command, review_button};
use crate::parameters::link;
use crate::reports::{self, Saved};
use crate::visit::{Refusal, Visit};
use maud::{Markup, PreEscaped, html};
use meridian_client::json::{list, text};
use meridian_drill::report::chart::bars;

const ACTIONS_SHOWN: usize = 10;

pub async fn page(visit: &Visit<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let root = visit.app.options.reports.clone();
    let reports =
        tokio::task::spawn_blocking(move || reports::drills(&root)).await.unwrap_or_default();
    let body = html! {
        div.halves {
            section.card { h2 { "Start a drill" } (start_form(visit)?) }
            section.card #regions data-live { h2 { "Evacuation and failback" } (regions(visit)) }
        }
        section.card #actions data-live { h2 { "Recent actions" } (recent_actions(visit)) }
        section.card #reports data-live { h2 { "Reports" } (report_list(&reports)) }
    };
    Ok(Page::new(Section::Drills, "Drills", body).live(visit, 2, &[]))
}

/// The button that fits the state of a region.
pub fn region_buttons(visit: &Visit, name: &str) -> Markup {
    let snapshot = &visit.snapshot;
    let is_in_service =
        snapshot.region_state(name) == Some("Active") && !snapshot.is_abandoned(name);
    html! {
        @if snapshot.regions.len() > 1 && snapshot.region(name).is_some() {
            @if is_in_service { (review_button("evacuate", &[("region", name)], "Evacuate", name)) }
            @else { (review_button("fail-back", &[("region", name)], "Fail back", &format!("to {name}"))) }
        }
    }
}

fn start_form(visit: &Visit) -> Result<Markup, Refusal> {
    if visit.snapshot.cluster.router.is_empty() {
        return Ok(
            html! { p { "Drills need a cluster with a router. This command starts one, with its own console:" } (command("meridian playground")) },
        );
    }
    let chosen = match visit.snapshot.drill_region() {
        Some(routed) if visit.parameters.get("region").is_none() => routed,
        _ => visit.chosen_region()?,
    };
    Ok(html! {
        form.stack action="/review/drill" {
            fieldset.choices {
                legend.unseen { "Scenario" }
                @for (at, scenario) in visit.app.scenarios.iter().enumerate() {
                    label {
                        input type="radio" name="scenario" value=(scenario.name) checked[at == 0];
                        span { strong { (scenario.name) } " " span.dim { (scenario.description) } }
                    }
                }
            }
            div.row {
                label { "Region" select name="region" {
                    @for name in visit.snapshot.region_names() { option selected[name == chosen] { (name) } }
                } }
                button.primary { "Review and start" }
            }
        }
    })
}

fn regions(visit: &Visit) -> Markup {
    let snapshot = &visit.snapshot;
    let rows = html! {
        @for name in snapshot.region_names() {
            @let (tone, state) = widgets::region_state(snapshot, name);
            tr {
                th scope="row" { (name) }
                td { (widgets::badge(tone, &state)) }
                td { @if snapshot.routed_region() == Some(name) { "Serving traffic" } @else if snapshot.is_abandoned(name) { "Abandoned" } }
                td.actions { (region_buttons(visit, name)) }
            }
        }
    };
    html! {
        p.dim { "An evacuation moves the traffic out of a region without losing a write. A failback returns a region to service." }
        (widgets::table("Regions", &["Region", "State", "Router", ""], rows))
    }
}

fn recent_actions(visit: &Visit) -> Markup {
    let jobs = visit.jobs();
    if jobs.is_empty() {
        return widgets::empty("No action has been taken since the console started.");
    }
    let rows = html! {
        @for job in jobs.iter().enumerate().filter(|(at, job)| *at < ACTIONS_SHOWN || job.is_running()).map(|(_, job)| job) {
            tr {
                td { (format::time(job.started_at)) }
                td.value { a href=(link("/job", &[("id", &job.id.to_string())])) { (job.about.title) } }
                td { (job::state(job)) }
            }
        }
    };
    widgets::table("Recent actions", &["Started", "Action", "State"], rows)
}

/// The figure of the worst trial. It is infinite if the cluster did not recover, and absent without a trial.
fn worst(report: &Saved, figure: &str) -> Option<f64> {
    let values = list(&report.content, "trials")
        .iter()
        .map(|trial| trial[figure].as_f64().unwrap_or(f64::INFINITY));
    values.reduce(f64::max)
}

fn report_list(reports: &[Saved]) -> Markup {
    if reports.is_empty() {
        return widgets::empty("No drill has written a report yet.");
    }
    let measured: Vec<&Saved> =
        reports.iter().rev().filter(|report| worst(report, "rto_ms").is_some()).collect();
    // The chart escapes all its texts.
    let chart = |title, figure| {
        PreEscaped(bars(
            title,
            "ms",
            "drill",
            &measured.iter().filter_map(|report| worst(report, figure)).collect::<Vec<_>>(),
            None,
        ))
    };
    let time = |ms: f64| if ms.is_finite() { format::milliseconds(ms) } else { "never".to_owned() };
    let rows = html! {
        @for report in reports {
            tr {
                td.number { (known(measured.iter().position(|other| other.directory == report.directory), |at| (at + 1).to_string())) }
                td { a href=(link("/report", &[("name", &report.directory)])) { (format::time(report.written)) } }
                td.value { (text(&report.content, "scenario")) }
                td { (job::verdict_badge(text(&report.content, "verdict"))) }
                td.number { (known(worst(report, "rto_ms"), time)) }
                td.number { (known(worst(report, "rpo_ms"), time)) }
                td.number { (known(worst(report, "stranded"), count)) }
                td.number { (known(worst(report, "lost"), count)) }
            }
        }
    };
    html! {
        @if measured.len() > 1 { (chart("RTO of each drill, oldest first", "rto_ms")) (chart("RPO of each drill, oldest first", "rpo_ms")) }
        (widgets::table("Reports", &["#Drill", "Report", "Scenario", "Verdict", "#RTO", "#RPO", "#Stranded", "#Lost"], rows))
    }
}
