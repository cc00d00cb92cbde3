//! The state of the cluster and its one next step, as `meridian status` shows them.
//!
//! # Invariants
//!
//! - A button that marks a region Lost in a way that can split the cluster is never the visible action.
//! - While the console runs a drill, no step is advised, because the drill restores what it has taken down.
//!
//! Tested by `tests/console/test_console_journey.py`.

use crate::monitor::health::Verdict;
use crate::pages::format::plural;
use crate::pages::widgets::{self, command, review_button};
use crate::parameters::link;
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::health::summary::Step;
use meridian_admin::health::{Command, Finding, Runbook};

pub fn card(visit: &PageRequest) -> Html {
    let health = visit.health();
    let summary = &health.summary;
    let (tone, label) = widgets::cluster_state(health);
    html! {
        h2.verdict.(tone.class()) { (tone.symbol()) " " (label) }
        @if health.verdict == Verdict::Checking {
            p.dim { "Waiting for the nodes to respond." }
        } @else {
            p #headline { (summary.headline.trim_start_matches("Healthy. ")) }
            @if !summary.findings.is_empty() {
                ul.findings { @for finding in &summary.findings { li { p.sentence { (finding) } } } }
            }
            @if visit.app.jobs.running_drill().is_some() {
                div.step { p { "A drill is running, and restores what it takes down. Wait for it, or stop it." } }
            } @else if let Some(step) = &summary.next {
                (next_step(visit, step))
            }
        }
        (details(visit))
    }
}

fn next_step(visit: &PageRequest, step: &Step) -> Html {
    html! {
        div.step #next {
            p.split { span { strong { "Next: " } (widgets::message(&step.advice)) (if step.command.is_some() { ":" } else { "." }) } @if let Some(runbook) = step.runbook { (runbook_link(runbook)) } }
            @if let Some(line) = &step.command { (action(visit, line)) }
            @if let Some(otherwise) = &step.otherwise {
                details {
                    summary { "If that is not possible" }
                    p.sentence { (widgets::message(&otherwise.advice)) ":" }
                    @if let Some(line) = &otherwise.command { (action(visit, line)) }
                }
            }
        }
    }
}

/// The button for a command, if the console can perform it, and its command line.
fn action(visit: &PageRequest, line: &Command) -> Html {
    html! {
        @if let Some(button) = button(visit, line) { div.row.main-action { (button) } }
        (command_line(visit, line))
    }
}

fn button(visit: &PageRequest, line: &Command) -> Option<Html> {
    let flag = |is_set: bool| if is_set { "yes" } else { "" };
    match line {
        Command::Fail { region, is_without_majority, is_forced } => {
            let fields = [
                ("region", region.as_str()),
                ("without-majority", flag(*is_without_majority)),
                ("force", flag(*is_forced)),
            ];
            Some(review_button("mark-lost", &fields, &format!("Mark {region} Lost"), ""))
        }
        Command::Failback { region, .. } => Some(review_button(
            "fail-back",
            &[("region", region.as_str()), ("return-write-regions", "yes")],
            &format!("Fail back to {region}"),
            "",
        )),
        Command::Protect { table } => {
            let assessment =
                visit.snapshot.current_assessments()?.iter().find(|it| it.table == *table)?;
            let fields =
                [("region", assessment.copies.first()?.region.as_str()), ("table", table.as_str())];
            Some(
                html! { a.button href={ (link("/table", &fields)) "#protect" } { "Protect " (table) } },
            )
        }
        Command::Admin(arguments) => {
            if let Some(id) = arguments.strip_prefix("node start ") {
                return Some(review_button(
                    "start-node",
                    &[("node", id)],
                    &format!("Start node {id}"),
                    "",
                ));
            }
            let id = arguments.strip_prefix("fault stop ")?;
            Some(review_button("stop-fault", &[("fault", id)], "Stop the fault", ""))
        }
        _ => None,
    }
}

fn command_line(visit: &PageRequest, line: &Command) -> Html {
    match line {
        Command::Host(line) => command(line),
        _ => command(&format!("{line} {}", visit.displayed_flags())),
    }
}

fn runbook_link(runbook: Runbook) -> Html {
    html! { a href=(link("/runbook", &[("name", runbook.page())])) { "Runbook" } }
}

/// Every finding of `admin status`.
fn details(visit: &PageRequest) -> Html {
    let report = &visit.health().report;
    let kinds = [
        ("problem", &report.problems),
        ("concern", &report.concerns),
        ("warning", &report.warnings),
    ];
    let present = kinds.iter().filter(|kind| !kind.1.is_empty());
    let counts = Vec::from_iter(present.map(|kind| plural(kind.1.len(), kind.0)));
    html! {
        @if !counts.is_empty() {
            details #findings {
                summary.dim { "Details: " (counts.join(", ")) }
                ul.findings { @for found in kinds.iter().flat_map(|kind| kind.1) { (finding(visit, found)) } }
            }
        }
    }
}

fn finding(visit: &PageRequest, finding: &Finding) -> Html {
    // The next step of the cluster already covers a region that is down.
    let has_advice = finding.silent_region().is_none() && visit.app.jobs.running_drill().is_none();
    html! {
        li {
            p.split { strong.sentence { (finding.what) } (runbook_link(finding.runbook)) }
            @for detail in &finding.details { p { span.sentence { (detail) } } }
            @if has_advice {
                p.dim.sentence { (widgets::message(&finding.next.advice)) @if finding.next.command.is_some() { ":" } }
                @if let Some(line) = &finding.next.command { (command_line(visit, line)) }
            }
        }
    }
}
