//! The latency of each table, the latest slow requests and the hottest keys, as `admin top` shows them.
//!
//! Tested by `tests/console`.

use super::format::{self, count, milliseconds, or_unknown};
use super::layout::{Page, Section};
use super::widgets::{self, Tone};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::types::{HotKeysQuery, InsightsSubject, SlowRequest, Top};
use meridian_admin::{Body, top};
use std::time::{Duration, UNIX_EPOCH};

const TIMEOUT: Duration = Duration::from_secs(2);
const TABLE_ROWS_MAX: usize = 50;
const TABLE_HEADINGS: [&str; 8] =
    ["Table", "Region", "Access", "#Requests/s", "#p50", "#p99", "#Throttled", "#Failed"];
const SLOW_HEADINGS: [&str; 10] = [
    "Ended",
    "Operation",
    "Table",
    "Partition",
    "Nodes",
    "#Total",
    "#Queued",
    "#Forwarded",
    "#Raft",
    "#Disk",
];

/// The response of each node by its id, or `None` after a timeout.
async fn query_all<R: Body>(
    visit: &PageRequest<'_>,
    call: &Call<R>,
) -> Vec<(u64, Option<Result<R, CallError>>)> {
    let mut queries = Vec::new();
    for region in visit.snapshot.region_names() {
        for node in visit.snapshot.nodes_of(region) {
            let id = node.id;
            let client = visit.credentials().admin(&node.admin);
            queries.push(async move {
                (id, tokio::time::timeout(TIMEOUT, client.send(call)).await.ok())
            });
        }
    }
    join_all(queries).await
}

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let mut nodes = Vec::new();
    let mut missing = Vec::new();
    for (id, response) in query_all(visit, &calls::top()).await {
        match response {
            Some(Ok(top)) => nodes.push(top),
            Some(Err(_)) | None => missing.push(id.to_string()),
        }
    }
    let body = html! {
        section.card #latency data-live {
            h2 { "Latency by table" }
            @if !missing.is_empty() {
                (widgets::notice(Tone::Warning, html! { "These nodes are not included, because they did not respond: " (missing.join(", ")) "." }))
            }
            (tables(&nodes))
        }
        section.card #slow data-live { h2 { "Slow requests" } (slow_requests(&nodes)) }
        section.card #keys data-live { h2 { "Hot keys" } (insights(&nodes)) }
    };
    Ok(Page::new(Section::Requests, "Requests", body).live(visit, 2, &[]))
}

fn tables(nodes: &[Top]) -> Html {
    let rows = top::tables(nodes);
    if rows.is_empty() {
        return widgets::empty_state("There are no recent item requests.");
    }
    let rows = html! {
        @for row in rows.iter().take(TABLE_ROWS_MAX) {
            tr {
                td.value { (row.table) }
                td { (row.region) }
                td { (row.access) }
                td.number { (count(row.requests_per_s)) }
                td.number { (milliseconds(row.p50_ms)) }
                td.number { (milliseconds(row.p99_ms)) }
                td.number { (count(row.throttled as f64)) }
                td.number { (count(row.failed as f64)) }
            }
        }
    };
    html! { p.dim { "Measured by the nodes over the last 30 to 60 seconds." } (widgets::table("Latency by table", &TABLE_HEADINGS, rows)) }
}

fn slow_requests(nodes: &[Top]) -> Html {
    let slow = top::slow_requests(nodes, None);
    if slow.is_empty() {
        return widgets::empty_state("No slow requests have been recorded.");
    }
    widgets::table(
        "Slow requests",
        &SLOW_HEADINGS,
        html! { @for request in slow { (slow_row(request)) } },
    )
}

fn slow_row(slow: &SlowRequest) -> Html {
    html! {
        tr {
            td { (format::time(UNIX_EPOCH + Duration::from_millis(slow.at_ms))) }
            td title={ "Request " (slow.request_id) } { (slow.operation) @if let Some(error) = &slow.error { small.reason { (error) } } }
            td.value { (slow.table) }
            td { (or_unknown(slow.partition, |id| id.to_string())) }
            td { (slow.node) @if let Some(other) = slow.served_by.filter(|it| *it != slow.node) { " to " (other) } }
            @for ms in [slow.total_ms, slow.queued_ms, slow.forwarded_ms, slow.raft_ms, slow.disk_ms] { td.number { (milliseconds(ms)) } }
        }
    }
}

fn name_of(subject: &InsightsSubject) -> String {
    subject.index.iter().fold(subject.table.clone(), |table, index| format!("{table}/{index}"))
}

/// Shows only links, because the audit log records each reading of hot keys.
fn insights(nodes: &[Top]) -> Html {
    let subjects = top::insights(nodes);
    if subjects.is_empty() {
        return widgets::empty_state(
            "Keys are counted for tables with Contributor Insights. Enable it with UpdateContributorInsights.",
        );
    }
    html! {
        ul {
            @for subject in subjects {
                @let fields = [("table", subject.table.as_str()), ("index", subject.index.as_deref().unwrap_or_default())];
                li { a href=(link("/requests/keys", &fields)) { (name_of(subject)) } }
            }
        }
    }
}

pub async fn keys(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let index = Some(visit.parameters.text("index").to_owned()).filter(|name| !name.is_empty());
    let subject =
        InsightsSubject { table: visit.parameters.text("table").to_owned(), index: index.clone() };
    let mut nodes = Vec::new();
    let mut refusal = Refusal::not_found("No node responded.");
    for (_, response) in
        query_all(visit, &calls::hot_keys(&subject.table, &HotKeysQuery { index })).await
    {
        match response {
            Some(Ok(keys)) => nodes.push(keys),
            Some(Err(CallError::Refused { status: 403, text, .. })) => {
                return Err(Refusal::new(http::StatusCode::FORBIDDEN, text));
            }
            Some(Err(error)) => refusal = Refusal::not_found(error.to_string()),
            None => {}
        }
    }
    if nodes.is_empty() {
        return Err(refusal);
    }
    let rows = top::keys(&subject, &nodes);
    let body = html! {
        section.card #keys {
            p.dim { "The last 30 to 60 seconds. A row without a sort key counts all items and queries of its partition key." }
            @if rows.is_empty() { (widgets::empty_state("No key accesses have been recorded recently.")) } @else {
                (widgets::table("Hot keys", &["Key", "Region", "#Accesses/s", "#Throttled"], html! {
                    @for row in &rows {
                        tr {
                            td.value { (format::key(&row.key)) }
                            td { (row.region) }
                            td.number { (count(row.accesses_per_s)) }
                            td.number { (count(row.throttled as f64)) }
                        }
                    }
                }))
            }
        }
    };
    Ok(Page::new(Section::Requests, format!("Hot keys of {}", name_of(&subject)), body))
}
