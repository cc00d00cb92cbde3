//! The drills and outages that the cluster has recorded, wherever they were started.
//!
//! Tested by `tests/console/test_console_journey.py`.

use super::job::verdict_badge;
use crate::pages::format::{self, UNKNOWN, or_unknown, plural};
use crate::pages::widgets::{self, Tone, badge};
use crate::visit::PageRequest;
use futures_util::future::{join, select_ok};
use maud::{Html, html};
use meridian_admin::Body;
use meridian_admin::calls::{self, Call};
use meridian_admin::types::{Figure, OutageRecord, OutageRecords, Run, RunKind, Runs, RunsQuery};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
/// Only the newest drills and outages are listed. The recovery report has all of them.
const ROWS_MAX: usize = 20;
const DRILL_HEADINGS: [&str; 7] =
    ["Started", "Scenario", "Region", "Verdict", "#RTO", "#RPO", "Reason"];
const OUTAGE_HEADINGS: [&str; 7] =
    ["Began", "Event", "Region", "Duration", "Tables", "#Worst RTO", "#Worst RPO"];

pub async fn sections(visit: &PageRequest<'_>) -> Html {
    let runs = calls::runs(&RunsQuery { omit_tables: Some(true), ..RunsQuery::default() });
    let outages = calls::outage_records();
    let (runs, outages) = join(read(visit, &runs), read(visit, &outages)).await;
    let runs = runs.map(|runs| drill_list(&runs));
    let outages = outages.map(|outages| outage_list(&outages));
    let content = |list: Result<Html, String>| {
        list.unwrap_or_else(|message| widgets::notice(Tone::Warning, html! { p { (message) } }))
    };
    html! {
        section.card #runs data-live { h2 { "Past drills" } (content(runs)) }
        section.card #outages data-live { h2 { "Outages and evacuations" } (content(outages)) }
    }
}

/// Every node has all records. Only regions in service are asked, if there are any, because another may have missed some.
async fn read<R: Body>(visit: &PageRequest<'_>, call: &Call<R>) -> Result<R, String> {
    let snapshot = &visit.snapshot;
    let is_active = |name: &&str| snapshot.region_state(name).is_none_or(|state| state == "Active");
    let mut regions = snapshot.region_names();
    regions.retain(|name| !snapshot.admin_urls(name).is_empty());
    if regions.iter().any(is_active) {
        regions.retain(is_active);
    }
    let mut clients = Vec::new();
    for name in regions {
        clients.extend(snapshot.admin_urls(name).first().map(|url| visit.credentials().admin(url)));
    }
    let mut requests = Vec::new();
    for client in &clients {
        requests.push(Box::pin(client.send_within(call, TIMEOUT)));
    }
    if requests.is_empty() {
        return Err("The records cannot be read, because no node is ready.".to_owned());
    }
    match select_ok(requests).await {
        Ok((response, _)) => Ok(response),
        Err(error) => Err(format!("The records cannot be read: {error}.")),
    }
}

fn milliseconds(ms: u64) -> String {
    format::milliseconds(ms as f64)
}

fn time(ms: u64) -> String {
    format::time_of_seconds(ms as f64 / 1e3)
}

fn limited_table(label: &str, headings: &[&str], rows: &[Html]) -> Html {
    html! {
        (widgets::table(label, headings, html! { @for row in rows.iter().rev().take(ROWS_MAX) { (row) } }))
        @if rows.len() > ROWS_MAX { p.dim { "These are the newest " (ROWS_MAX) " of " (rows.len()) ". The recovery report lists all of them." } }
    }
}

fn drill_list(runs: &Runs) -> Html {
    let rows =
        Vec::from_iter(runs.runs.iter().filter(|run| run.kind == RunKind::Drill).map(drill_row));
    if rows.is_empty() {
        return widgets::empty_state(
            "The cluster has recorded no drill. Drills from the command line also appear here.",
        );
    }
    limited_table("Past drills", &DRILL_HEADINGS, &rows)
}

fn drill_row(run: &Run) -> Html {
    html! {
        tr {
            th scope="row" { (time(run.began_ms)) }
            td.value { (run.scenario) }
            td { (run.region.as_deref().unwrap_or(UNKNOWN)) }
            td { (verdict_badge(run.verdict.as_str(), Some(run.is_green()))) }
            td.number { (or_unknown(run.rto_ms, milliseconds)) }
            td.number { (or_unknown(run.rpo_ms, |ms| Figure::AtMost { value: ms }.describe(milliseconds))) }
            td { @if let Some(reason) = &run.reason { small.reason { (reason) } } }
        }
    }
}

fn outage_list(outages: &OutageRecords) -> Html {
    let rows =
        Vec::from_iter(outages.records.iter().filter(|it| it.drill.is_none()).map(outage_row));
    match outages.recorded_since_ms {
        _ if !rows.is_empty() => limited_table("Outages and evacuations", &OUTAGE_HEADINGS, &rows),
        Some(since_ms) => widgets::empty_state(&format!(
            "Apart from drills, there has been none since {}.",
            time(since_ms)
        )),
        None => widgets::empty_state("The cluster has not begun to record outages."),
    }
}

fn outage_row(record: &OutageRecord) -> Html {
    let worst = record.worst_figures();
    let describe = |figure: Option<Figure>| or_unknown(figure, |it| it.describe(milliseconds));
    let tables = record.application_tables().count() + record.tables_omitted as usize;
    html! {
        tr {
            th scope="row" { (time(record.began_ms)) }
            td { (format::sentence_case(record.kind.as_str())) }
            td { (record.region) }
            td {
                @match record.returned_ms {
                    Some(returned_ms) => (milliseconds(returned_ms.saturating_sub(record.began_ms))),
                    None => (badge(Tone::Warning, "Ongoing")),
                }
            }
            td {
                (plural(tables, "table")) " with traffic"
                @if let Some(reason) = &record.incomplete_reason { small.reason { "Tables may be missing: " (reason) } }
            }
            td.number.value { (describe(worst.rto_ms)) }
            td.number.value { (describe(worst.rpo_ms)) }
        }
    }
}
