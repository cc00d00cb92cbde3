//! The overview: health and problems, the regions, and live traffic.
//!
//! Tested by `tests/console`.

mod diagram;

use super::charts::{self, HALF, Span, WIDE};
use super::drills::{job, region_buttons};
use super::format::{self, count, known, plural};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, action_form, badge, command, review_button};
use crate::monitor::health::{self, Verdict};
use crate::monitor::history::{Metric, Scope};
use crate::parameters::link;
use crate::scenarios::REGION_LOSS;
use crate::visit::{Refusal, Visit};
use maud::{Markup, html};
use meridian_admin::health::{Command, Finding, problems};
use std::time::Duration;

/// How long the result of a drill stays on the overview.
const DRILL_SHOWN_FOR: Duration = Duration::from_secs(600);

pub fn page(visit: &Visit) -> Result<Page, Refusal> {
    visit.require_read()?;
    let span = Span::chosen(visit, Span::MINUTE);
    let body = html! {
        div.overview {
            div.stack {
                section.card #problems data-live { (problem_list(visit)) }
                div #drill data-live { (recent_drill(visit)) }
            }
            section.card {
                h2 { "Regions" }
                div.scroll tabindex="0" role="region" aria-label="Diagram of the regions" {
                    div #diagram data-live { (diagram::draw(&visit.snapshot)) }
                    div.columns #region-actions data-live {
                        @for name in visit.snapshot.region_names() { div.row { (region_actions(visit, name)) } }
                    }
                }
            }
        }
        section.card {
            div.title { h2 { "Traffic" } (span.tabs(visit)) }
            div #traffic data-live { (traffic(visit, span)) }
        }
        section.card #faults data-live { (faults(visit)) }
    };
    Ok(Page::new(Section::Overview, "Overview", body).live(visit, 1, &[]))
}

fn problem_list(visit: &Visit) -> Markup {
    let (verdict, report) = health::judge(&visit.snapshot);
    let (regions, nodes) = (visit.snapshot.regions.len(), visit.snapshot.nodes.len());
    html! {
        @match verdict {
            Verdict::Healthy => {
                h2.verdict.good { "✓ The cluster is healthy" }
                p.dim { (plural(nodes, "node")) " in " (plural(regions, "region")) ", all ready. Every partition can serve requests." }
            }
            Verdict::Checking => { h2.verdict.neutral { "○ Waiting for the nodes to respond" } }
            Verdict::Unhealthy => { h2.verdict.bad { "✕ " (plural(report.problems.len(), "problem")) } }
        }
        ul.findings { @for problem in &report.problems { (finding(visit, problem)) } }
        @if !report.concerns.is_empty() {
            details open {
                summary { (badge(Tone::Doubtful, &plural(report.concerns.len(), "concern"))) }
                ul.findings { @for concern in &report.concerns { (finding(visit, concern)) } }
            }
        }
        @if !report.warnings.is_empty() {
            details {
                summary { (badge(Tone::Doubtful, &plural(report.warnings.len(), "warning"))) }
                ul.findings { @for warning in &report.warnings { (finding(visit, warning)) } }
            }
        }
    }
}

fn finding(visit: &Visit, finding: &Finding) -> Markup {
    let line = finding.next.command.as_ref().map(|line| match line {
        Command::Admin(_) => format!("{line} {}", visit.displayed_flags()),
        Command::Host(_) => line.to_string(),
    });
    html! {
        li {
            p.split {
                strong.sentence { (finding.what) }
                a href=(link("/runbook", &[("name", finding.runbook.page())])) { "Runbook" }
            }
            p.dim.sentence { (finding.next.advice) @if line.is_some() { ":" } }
            @if let Some(line) = &line { (command(line.trim_end())) }
        }
    }
}

fn recent_drill(visit: &Visit) -> Markup {
    let drill = visit.jobs().into_iter().find(|job| job.is_drill());
    let drill = drill.filter(|job| {
        job.progress.borrow().end.as_ref().is_none_or(|end| end.at.elapsed() < DRILL_SHOWN_FOR)
    });
    html! {
        @if let Some(drill) = drill {
            section.card {
                div.title { h2 { a href=(link("/job", &[("id", &drill.id.to_string())])) { (drill.about.title) } } (job::state(&drill)) }
                (job::story(&drill))
                details { summary.dim { "Command line" } (command(&drill.about.command)) }
            }
        } @else if visit.app.options.is_playground && visit.snapshot.regions.len() > 1 {
            section.card {
                h2 { "Watch a region fail" }
                p {
                    "Click " strong { "Kill" } " below the region that has the traffic. A drill starts a load, kills the region's nodes, "
                    "waits for the failover and brings the region back. It then accounts for every write."
                }
            }
        }
    }
}

fn region_actions(visit: &Visit, name: &str) -> Markup {
    let snapshot = &visit.snapshot;
    // The drill measures a failover, so it refuses a standby region, and a cluster that is not healthy.
    let is_well = |name: &&str| {
        widgets::region_state(snapshot, name).0 == Tone::Good && !snapshot.is_abandoned(name)
    };
    let can_kill = visit.app.options.is_playground
        && snapshot.regions.len() > 1
        && snapshot.drill_region() == Some(name)
        && snapshot.region_names().iter().all(is_well);
    let fields = [("scenario", REGION_LOSS), ("region", name), ("watch", "overview")];
    html! {
        // A running drill restores the regions itself.
        @if visit.app.jobs.running_drill().is_none() {
            @if can_kill {
                (action_form(visit, "drill", &fields, html! {
                    button.danger title="Kills every node of the region under load, and then restarts the region" { "Kill" span.unseen { " " (name) } }
                }))
            }
            (region_buttons(visit, name))
        }
    }
}

fn traffic(visit: &Visit, span: Span) -> Markup {
    let rates = visit.snapshot.rates(None);
    let latency = |quantile| {
        known(rates.as_ref().and_then(|rates| rates.latency_ms(quantile)), format::milliseconds)
    };
    let latencies = [("median", Metric::MedianLatency), ("99th percentile", Metric::TailLatency)];
    let errors =
        [("refused (4xx)", Metric::Refused), ("failed (5xx, not delivered)", Metric::Failed)];
    let [latencies, errors] =
        [latencies, errors].map(|lines| charts::metrics(Scope::Cluster, "", &lines));
    html! {
        dl.figures {
            div { dt { "Requests/s" } dd { (known(rates.as_ref(), |rates| count(rates.all))) } }
            div { dt { "Median latency" } dd { (latency(0.5)) } }
            div { dt { "99th percentile" } dd { (latency(0.99)) } }
            div { dt { "Failed requests/s at nodes" } dd { (known(rates.as_ref(), |rates| count(rates.failed))) } }
        }
        (charts::recent(visit, span, ("Throughput", "requests/s"), WIDE, &charts::requests_by_region(visit)))
        div.halves {
            (charts::recent(visit, span, ("Latency", "ms"), HALF, &latencies))
            (charts::recent(visit, span, ("Errors", "requests/s"), HALF, &errors))
        }
    }
}

fn faults(visit: &Visit) -> Markup {
    let faults = visit.snapshot.faults();
    let rows = html! {
        @for active in &faults {
            tr {
                td { (active.fault.kind) }
                td { (active.fault.target) }
                td { (problems::remaining(active).unwrap_or_else(|| "no deadline".to_owned())) }
                td.actions { (review_button("stop-fault", &[("fault", &active.fault.id)], "Stop", &active.fault.id)) }
            }
        }
    };
    html! {
        h2 { "Active faults" }
        @if faults.is_empty() {
            (widgets::empty("No reachable node has an injected fault."))
        } @else {
            (widgets::table("Active faults", &["Fault", "Target", "Ends in", ""], rows))
        }
    }
}
