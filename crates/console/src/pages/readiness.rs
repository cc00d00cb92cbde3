//! What would happen if a region were lost now, as `admin readiness` predicts it.
//!
//! The page does not refresh itself, because each prediction asks every node.
//!
//! Tested by `tests/console/test_console_readiness.py`.

use super::format::{self, or_unknown};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use http::StatusCode;
use maud::{Html, html};
use meridian_admin::client::AdminClient;
use meridian_admin::health::format_table_names;
use meridian_admin::readiness::{Sources, TIMEOUT, gather_from, summary};
use meridian_admin::types::{
    Figure, Headroom, Outlook, RegionReadiness, TableAssessment, TableCondition, TableOutlook,
};
use std::time::{Duration, UNIX_EPOCH};

const SUMMARY_HEADINGS: [&str; 7] = [
    "Lost region",
    "Verdict",
    "#Unaffected",
    "#Fail over",
    "#Need an operator",
    "#Unavailable",
    "#Only copy",
];
const TABLE_HEADINGS: [&str; 7] = [
    "Table",
    "Outlook",
    "Served in",
    "#RPO now",
    "#Writes at risk",
    "Last measured RTO",
    "Details",
];

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let readiness = gather_from(sources(visit)).await.map_err(|error| {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("Cannot predict the loss of a region: {error:#}."),
        )
    })?;
    visit.use_readiness(readiness.clone());
    let regions = &readiness.regions;
    let chosen = match visit.parameters.get("region") {
        Some(name) => regions.iter().find(|it| it.region == name),
        None => regions.iter().min_by_key(|it| (it.is_ready, it.is_strictly_ready())),
    };
    let chosen = chosen.ok_or_else(|| Refusal::not_found("There is no such region."))?;
    let body = html! {
        section.card #readiness {
            p #headline { (summary::summarize(&readiness).headline) }
            p.dim { "What would happen if a region were lost now. Nothing is injected or changed; reload the page for a new prediction." }
            (widgets::table("Regions", &SUMMARY_HEADINGS, html! { @for region in regions { (summary_row(region)) } }))
            (widgets::command(format!("meridian readiness {}", visit.displayed_flags()).trim_end()))
        }
        (findings(chosen))
        (tables(visit, chosen, &readiness.assessments))
        (consequences(chosen))
        (capacity(chosen))
    };
    Ok(Page::new(Section::Readiness, "Readiness", body))
}

fn sources(visit: &PageRequest<'_>) -> Sources {
    let nodes = visit.snapshot.cluster.nodes();
    let routers = visit.snapshot.routers.keys();
    let credentials = visit.credentials();
    // Routers accept only the cluster secret. Without it, their public metrics supply most of the prediction's input.
    let router = |url: &String| {
        if credentials.uses_access_key() {
            AdminClient::new(url, None, TIMEOUT)
        } else {
            credentials.new_admin_client(url, TIMEOUT)
        }
    };
    Sources {
        nodes: nodes.map(|(_, node)| credentials.new_admin_client(&node.admin, TIMEOUT)).collect(),
        routers: routers.map(router).collect(),
    }
}

fn verdict(region: &RegionReadiness) -> Html {
    match region.caveat() {
        Some(caveat) => badge(Tone::Warning, &format!("Partly ready: {caveat}")),
        None if region.is_ready => badge(Tone::Good, "Ready"),
        None => badge(Tone::Bad, "Not ready"),
    }
}

fn table_names(tables: &[String]) -> String {
    format_table_names(&tables.iter().map(String::as_str).collect())
}

fn summary_row(region: &RegionReadiness) -> Html {
    let count =
        |outlook: &Outlook| region.tables.iter().filter(|it| it.outlook == *outlook).count();
    let counts = Vec::from_iter(Outlook::PREDICTED.iter().map(count));
    let only_copies = region.tables.iter().filter(|it| it.is_only_copy).count();
    let href = link("/readiness", &[("region", region.region.as_str())]);
    html! {
        tr data-region=(region.region) {
            th.value scope="row" { a href=(href) { (region.region) } }
            td { (verdict(region)) }
            @for tables in counts { td.number { (tables) } }
            td.number { (only_copies) }
        }
    }
}

fn findings(region: &RegionReadiness) -> Html {
    let routers = html! {
        @for router in &region.routers {
            tr {
                th.value scope="row" { (router.router) }
                td { (router.traffic_now) }
                td { (router.traffic_then.as_deref().unwrap_or("no region")) }
            }
        }
    };
    html! {
        section.card #loss {
            div.title { h2 { "Loss of " (region.region) } (verdict(region)) }
            @for problem in &region.problems { (widgets::notice(Tone::Bad, html! { p { (widgets::message(problem)) } })) }
            @for concern in &region.concerns { (widgets::notice(Tone::Warning, html! { p { (widgets::message(concern)) } })) }
            @if !region.routers.is_empty() {
                (widgets::table("Routers", &["Router", "Sends traffic to", "After the loss"], routers))
            }
        }
    }
}

fn tables(
    visit: &PageRequest<'_>,
    region: &RegionReadiness,
    assessments: &[TableAssessment],
) -> Html {
    let assessment_of =
        |table: &TableOutlook| assessments.iter().find(|it| it.table == table.table);
    let mut all = Vec::from_iter(&region.tables);
    all.sort_by_key(|table| (!table.prevents_readiness, table.is_strictly_ready()));
    let (shown, links) = widgets::paginate(visit, &all);
    html! {
        section.card #outlooks {
            h2 { "Tables" }
            @if all.is_empty() { (widgets::empty_state("The cluster has no application tables.")) }
            @else { (widgets::table("Tables", &TABLE_HEADINGS, html! { @for table in shown { (table_row(table, assessment_of(table))) } })) }
            (links)
        }
    }
}

/// What is at risk already, whichever region is lost.
fn present_risk(assessment: &TableAssessment) -> Html {
    html! {
        @if let Some(risk) = &assessment.risk { small.reason { "Now: " (risk) "." } }
        @if let Some(step) = &assessment.next_step {
            @if step.starts_with("meridian ") || step.starts_with("aws ") { (widgets::command(step)) }
            @else { small.reason { "Next: " (widgets::message(step)) "." } }
        }
    }
}

pub(super) fn outlook_badge(table: &TableOutlook, assessment: Option<&TableAssessment>) -> Html {
    let is_protected = assessment.is_some_and(|it| it.condition == TableCondition::Protected);
    let tone = match (table.prevents_readiness, table.is_strictly_ready() && is_protected) {
        (true, _) => Tone::Bad,
        (false, true) => Tone::Good,
        (false, false) => Tone::Warning,
    };
    badge(tone, &format::sentence_case(table.outlook.as_str()))
}

pub(super) fn measured_rto(table: &TableOutlook) -> Html {
    let Some(measured) = &table.last_measured else { return html! { (format::UNKNOWN) } };
    let rto = measured.rto_ms.map(Figure::measured).or_else(|| measured.rto_bound_ms.clone());
    let rto = rto.map(|rto| rto.describe(|ms| format::milliseconds(ms as f64)));
    html! {
        span.value { (rto.unwrap_or_else(|| format::sentence_case(measured.outcome.as_str()))) }
        br; small { (format::time(UNIX_EPOCH + Duration::from_millis(measured.at_ms))) }
    }
}

pub(super) fn outlook_details(table: &TableOutlook) -> Html {
    let copy = match table.vault_copy_age_s {
        Some(age_s) => format!(
            "Its newest copy in a vault is {} old.",
            format::duration(Duration::from_secs(age_s))
        ),
        None => "No vault has a copy.".to_owned(),
    };
    html! {
        @if let Some(reason) = table.reason.as_ref().or(table.objective_missed.as_ref()) { small.reason { (widgets::message(reason)) } }
        @for concern in &table.concerns { small.reason { (widgets::message(concern)) } }
        @if table.is_only_copy { small.reason { "This region has its only copy. " (copy) } }
        @if let Some(line) = &table.command { (widgets::command(line)) }
    }
}

fn table_row(table: &TableOutlook, assessment: Option<&TableAssessment>) -> Html {
    let at_risk = match table.writes_at_risk_max {
        _ if table.is_only_copy => "all".to_owned(),
        Some(0) => "0".to_owned(),
        writes => or_unknown(writes, |it| format!("at most {}", format::count(it as f64))),
    };
    html! {
        tr data-table=(table.table) {
            th.value scope="row" { (table.table) }
            td { (outlook_badge(table, assessment)) }
            td { (table.served_in.as_deref().unwrap_or(format::UNKNOWN)) }
            td.number { (or_unknown(table.rpo_ms, |ms| format::milliseconds(ms as f64))) }
            td.number { (at_risk) }
            td { (measured_rto(table)) }
            td {
                (outlook_details(table))
                @if let Some(assessment) = assessment { (present_risk(assessment)) }
            }
        }
    }
}

fn consequences(region: &RegionReadiness) -> Html {
    let stopping = html! {
        @for work in &region.stopping {
            tr {
                th.value scope="row" { (format::sentence_case(work.kind.as_str())) " " (work.name) }
                td.value { (table_names(&work.tables)) }
                td.value { (work.consequence) }
            }
        }
    };
    let protections = html! {
        @for missing in &region.missing_protections {
            tr {
                th scope="row" { (missing.region) }
                td { (missing.protection) }
                td.value { (table_names(&missing.tables)) }
            }
        }
    };
    html! {
        div.halves {
            section.card #stopping {
                h2 { "Triggers and plans" }
                @if region.stopping.is_empty() { (widgets::empty_state("No trigger or backup plan would stop.")) }
                @else { (widgets::table("Triggers and plans", &["Name", "Of", "Consequence"], stopping)) }
            }
            section.card #protections {
                h2 { "Missing protections" }
                @if region.missing_protections.is_empty() { (widgets::empty_state("No surviving replica lacks a protection that this region has.")) }
                @else { (widgets::table("Missing protections", &["Survivor", "Lacks", "For"], protections)) }
            }
        }
    }
}

fn headroom(headroom: &Headroom) -> Html {
    let tone = match headroom {
        Headroom::Sufficient => Tone::Good,
        Headroom::Tight => Tone::Warning,
        Headroom::Insufficient => Tone::Bad,
        _ => Tone::Neutral,
    };
    badge(tone, &format::sentence_case(headroom.as_str()))
}

fn capacity(region: &RegionReadiness) -> Html {
    let rows = html! {
        @for estimate in &region.estimates {
            tr {
                th scope="row" { (estimate.region) }
                td { (estimate.resource.as_str()) }
                td { (headroom(&estimate.headroom)) }
                td { span.reason { (estimate.summary) } }
            }
        }
    };
    html! {
        section.card #capacity {
            h2 { "Estimated capacity" }
            p.dim { "These are estimates from the load of the last minute. Only a drill under load measures them." }
            @if region.estimates.is_empty() { (widgets::empty_state("No other region is running.")) }
            @else { (widgets::table("Estimated capacity", &["Survivor", "Resource", "Headroom", "Estimate"], rows)) }
        }
    }
}
