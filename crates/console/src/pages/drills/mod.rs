//! Starts drills, evacuations and failbacks, and lists past drills, outages and reports.
//!
//! Tested by `tests/console`.

pub mod job;
mod records;

use super::format::{self, count, or_unknown};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, command, review_button};
use crate::actions::REPORT_PERIODS;
use crate::options::Source;
use crate::parameters::link;
use crate::reports::{self, SavedReport};
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_admin::health::summary::{RegionCondition, RegionLine};
use meridian_admin::types::RegionState;
use meridian_client::json::{list, text};
use meridian_drill::report::chart::bars;

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let root = visit.app.options.reports.clone();
    let saved = tokio::task::spawn_blocking(move || reports::drills(&root));
    let recorded = records::sections(visit).await;
    let reports = saved.await.unwrap_or_default();
    let body = html! {
        div #running data-live {
            @if let Some(drill) = visit.app.jobs.running_drill() {
                (widgets::notice(Tone::Neutral, html! { p { a href=(link("/job", &[("id", &drill.id.to_string())])) { (drill.description.title) } " is running." } }))
            }
        }
        div.halves {
            section.card { h2 { "Start a drill" } (start_form(visit)?) }
            div.stack {
                section.card #regions data-live { h2 { "Evacuation and failback" } (regions(visit)) }
                @if matches!(visit.app.options.source, Source::File(_)) { section.card { h2 { "Recovery report" } (period_form(visit)) } }
            }
        }
        (recorded)
        div #reports data-live {
            @if !reports.is_empty() { section.card { h2 { "Reports of this console's drills" } (report_list(&reports)) } }
        }
    };
    Ok(Page::new(Section::Drills, "Drills", body).live(visit, 2, &[]))
}

/// The one action that the state of the region allows.
pub fn region_buttons(visit: &PageRequest, name: &str) -> Html {
    let regions = &visit.health().summary.regions;
    let Some(region) = visit.health().region(name).filter(|_| regions.len() > 1) else {
        return html! {};
    };
    let is_unmarked = |line: &RegionLine| {
        line.condition == RegionCondition::Down && line.recorded_state == RegionState::Active
    };
    let fields = [("region", name)];
    match region.condition {
        RegionCondition::Down if is_unmarked(region) => {
            review_button("mark-lost", &fields, "Mark Lost", name)
        }
        RegionCondition::AwaitingFailback
        | RegionCondition::Evacuated
        | RegionCondition::FailingBack => review_button(
            "fail-back",
            &[("region", name), ("return-write-regions", "yes")],
            "Fail back",
            &format!("to {name}"),
        ),
        // An evacuation would wait for a region that is down until that is marked Lost.
        RegionCondition::Serving | RegionCondition::Ready | RegionCondition::Degraded
            if !regions.iter().any(is_unmarked) =>
        {
            review_button("evacuate", &fields, "Evacuate", name)
        }
        _ => html! {},
    }
}

fn start_form(visit: &PageRequest) -> Result<Html, Refusal> {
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
                @for (index, scenario) in visit.app.scenarios.iter().enumerate() {
                    label {
                        input type="radio" name="scenario" value=(scenario.name) checked[index == 0];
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

fn regions(visit: &PageRequest) -> Html {
    let snapshot = &visit.snapshot;
    let rows = html! {
        @for name in snapshot.region_names() {
            @let (tone, state) = widgets::region_state(visit, name);
            tr {
                th scope="row" { (name) }
                td { (widgets::badge(tone, &state)) }
                td { @if snapshot.routed_region() == Some(name) { "Sends traffic here" } }
                td.actions { @if visit.app.jobs.running_drill().is_none() { (region_buttons(visit, name)) } }
            }
        }
    };
    html! {
        p.dim { "An evacuation moves the traffic out of a region without losing a write. A failback returns a region to service." }
        (widgets::table("Regions", &["Region", "State", "Router", ""], rows))
    }
}

fn period_form(visit: &PageRequest) -> Html {
    let content = html! {
        p.dim { "One printable page judges the drills, outages and restore tests of a period by the objectives." }
        div.row {
            label { "Period" select name="period" {
                @for (period, description) in REPORT_PERIODS { option value=(period) selected[period == "90d"] { (format::sentence_case(description)) } }
            } }
            button.primary { "Create the report" }
        }
    };
    widgets::action_form(visit, "report", &[], content)
}

/// The figure of the worst trial. It is infinite if the cluster did not recover, and absent without a trial.
fn worst_trial_value(report: &SavedReport, figure: &str) -> Option<f64> {
    let values = list(&report.content, "trials")
        .iter()
        .map(|trial| trial[figure].as_f64().unwrap_or(f64::INFINITY));
    values.reduce(f64::max)
}

fn report_list(reports: &[SavedReport]) -> Html {
    let measured: Vec<&SavedReport> = reports
        .iter()
        .rev()
        .filter(|report| worst_trial_value(report, "rto_ms").is_some())
        .collect();
    // The chart escapes all its texts.
    let chart = |title, figure| {
        Html::from_already_escaped(bars(
            title,
            "ms",
            "drill",
            &measured
                .iter()
                .filter_map(|report| worst_trial_value(report, figure))
                .collect::<Vec<_>>(),
            None,
        ))
    };
    let rows = html! {
        @for report in reports {
            tr {
                td.number { (or_unknown(measured.iter().position(|other| other.directory == report.directory), |index| (index + 1).to_string())) }
                td { a href=(link("/report", &[("name", &report.directory)])) { (format::time(report.written)) } }
                td.value { (text(&report.content, "scenario")) }
                td { (job::report_badge(&report.content)) }
                td.number { (or_unknown(worst_trial_value(report, "rto_ms"), format::milliseconds)) }
                td.number { (or_unknown(worst_trial_value(report, "stranded"), count)) }
                td.number { (or_unknown(worst_trial_value(report, "lost"), count)) }
            }
        }
    };
    html! {
        @if measured.len() > 1 { div.wide-only { (chart("RTO of each drill, oldest first", "rto_ms")) } }
        (widgets::table("Reports", &["#Drill", "Report", "Scenario", "Verdict", "#RTO", "#Stranded", "#Lost"], rows))
    }
}
