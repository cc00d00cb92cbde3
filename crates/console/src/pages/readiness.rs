//! What would happen if a region were lost now, as `admin readiness` predicts it.
//!
//! The page does not refresh itself, because each prediction asks every node.
//!
//! Tested by `tests/console/test_console_readiness.py`.

use super::format::{self, known};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge};
use crate::parameters::link;
use crate::visit::{Refusal, Visit};
use http::StatusCode;
use maud::{Markup, html};
use meridian_admin::client::AdminClient;
use meridian_admin::health::named_tables;
use meridian_admin::readiness::{Sources, TIMEOUT, gather_from};
use meridian_admin::types::{Headroom, Outlook, RegionReadiness, TableOutlook};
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

pub async fn page(visit: &Visit<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let readiness = gather_from(sources(visit)).await.map_err(|error| {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("Cannot predict the loss of a region: {error:#}."),
        )
    })?;
    let regions = &readiness.regions;
    let chosen = match visit.parameters.get("region") {
        Some(name) => regions.iter().find(|it| it.region == name),
        None => regions.iter().find(|it| !it.is_ready).or(regions.first()),
    };
    let chosen = chosen.ok_or_else(|| Refusal::not_found("There is no such region."))?;
    let body = html! {
        section.card #readiness {
            p.dim { "What would happen if a region were lost now. Nothing is injected or changed; reload the page for a new prediction." }
            (widgets::table("Regions", &SUMMARY_HEADINGS, html! { @for region in regions { (summary_row(region)) } }))
            (widgets::command(format!("meridian admin readiness {}", visit.displayed_flags()).trim_end()))
        }
        (findings(chosen))
        (tables(visit, chosen))
        (consequences(chosen))
        (capacity(chosen))
    };
    Ok(Page::new(Section::Readiness, "Readiness", body))
}

fn sources(visit: &Visit<'_>) -> Sources {
    let (nodes, routers) = (visit.snapshot.cluster.nodes(), visit.snapshot.routers.keys());
    let credentials = visit.credentials();
    Sources {
        nodes: nodes.map(|(_, node)| credentials.new_admin_client(&node.admin, TIMEOUT)).collect(),
        // Routers get no credentials. The metrics of one that requires them suffice for most of the prediction.
        routers: routers.map(|url| AdminClient::new(url, None, TIMEOUT)).collect(),
    }
}

fn verdict(region: &RegionReadiness) -> Markup {
    if region.is_ready { badge(Tone::Good, "Ready") } else { badge(Tone::Bad, "Not ready") }
}

fn some_of(tables: &[String]) -> String {
    named_tables(&tables.iter().map(String::as_str).collect())
}

fn summary_row(region: &RegionReadiness) -> Markup {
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

fn findings(region: &RegionReadiness) -> Markup {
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
            @for problem in &region.problems { (widgets::notice(Tone::Bad, html! { p { (problem) } })) }
            @for concern in &region.concerns { (widgets::notice(Tone::Doubtful, html! { p { (concern) } })) }
            @if !region.routers.is_empty() {
                (widgets::table("Routers", &["Router", "Sends traffic to", "After the loss"], routers))
            }
        }
    }
}

fn tables(visit: &Visit<'_>, region: &RegionReadiness) -> Markup {
    let mut all = Vec::from_iter(&region.tables);
    all.sort_by_key(|table| (!table.prevents_readiness, table.outlook.is_served()));
    let (shown, links) = widgets::paged(visit, &all);
    html! {
        section.card #outlooks {
            h2 { "Tables" }
            @if all.is_empty() { (widgets::empty("The cluster has no application tables.")) }
            @else { (widgets::table("Tables", &TABLE_HEADINGS, html! { @for table in shown { (table_row(table)) } })) }
            (links)
        }
    }
}

fn table_row(table: &TableOutlook) -> Markup {
    let tone = match (table.prevents_readiness, table.outlook.is_served()) {
        (true, _) => Tone::Bad,
        (false, true) => Tone::Good,
        (false, false) => Tone::Doubtful,
    };
    let at_risk = match table.writes_at_risk_max {
        _ if table.is_only_copy => "all".to_owned(),
        Some(0) => "0".to_owned(),
        writes => known(writes, |it| format!("at most {}", format::count(it as f64))),
    };
    let rpo = known(table.rpo_ms, |ms| format::milliseconds(ms as f64));
    let measured = known(table.last_measured.as_ref(), |it| {
        let rto = it.rto_ms.map(|ms| format::milliseconds(ms as f64));
        let at = format::time(UNIX_EPOCH + Duration::from_millis(it.at_ms));
        format!("{} ({at})", rto.unwrap_or_else(|| format::words(it.outcome.as_str())))
    });
    let copy = match table.vault_copy_age_s {
        Some(age_s) => format!(
            "Its newest copy in a vault is {} old.",
            format::duration(Duration::from_secs(age_s))
        ),
        None => "No vault has a copy.".to_owned(),
    };
    html! {
        tr data-table=(table.table) {
            th.value scope="row" { (table.table) }
            td { (badge(tone, &format::words(table.outlook.as_str()))) }
            td { (table.served_in.as_deref().unwrap_or(format::UNKNOWN)) }
            td.number { (rpo) }
            td.number { (at_risk) }
            td { (measured) }
            td {
                @if let Some(reason) = table.reason.as_ref().or(table.objective_missed.as_ref()) { small.reason { (reason) } }
                @if table.is_only_copy { small.reason { "This region has its only copy. " (copy) } }
                @if let Some(line) = &table.command { (widgets::command(line)) }
            }
        }
    }
}

fn consequences(region: &RegionReadiness) -> Markup {
    let stopping = html! {
        @for work in &region.stopping {
            tr {
                th.value scope="row" { (format::words(work.kind.as_str())) " " (work.name) }
                td.value { (some_of(&work.tables)) }
                td.value { (work.consequence) }
            }
        }
    };
    let protections = html! {
        @for missing in &region.missing_protections {
            tr {
                th scope="row" { (missing.region) }
                td { (missing.protection) }
                td.value { (some_of(&missing.tables)) }
            }
        }
    };
    html! {
        div.halves {
            section.card #stopping {
                h2 { "Triggers and plans" }
                @if region.stopping.is_empty() { (widgets::empty("No trigger or backup plan would stop.")) }
                @else { (widgets::table("Triggers and plans", &["Name", "Of", "Consequence"], stopping)) }
            }
            section.card #protections {
                h2 { "Missing protections" }
                @if region.missing_protections.is_empty() { (widgets::empty("The survivors' replicas have the same protections.")) }
                @else { (widgets::table("Missing protections", &["Survivor", "Lacks", "For"], protections)) }
            }
        }
    }
}

fn headroom(headroom: &Headroom) -> Markup {
    let tone = match headroom {
        Headroom::Sufficient => Tone::Good,
        Headroom::Tight => Tone::Doubtful,
        Headroom::Insufficient => Tone::Bad,
        _ => Tone::Neutral,
    };
    badge(tone, &format::words(headroom.as_str()))
}

fn capacity(region: &RegionReadiness) -> Markup {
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
            @if region.estimates.is_empty() { (widgets::empty("No other region is running.")) }
            @else { (widgets::table("Estimated capacity", &["Survivor", "Resource", "Headroom", "Estimate"], rows)) }
        }
    }
}
