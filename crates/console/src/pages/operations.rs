//! The long operations of the cluster, wherever they were started, and the actions taken through this console.

use super::drills::job;
use super::format::{self, or_unknown};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge, review_button};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_admin::calls;
use meridian_admin::types::{Operation, OperationState, Operations};
use std::time::{Duration, UNIX_EPOCH};

const ACTIONS_SHOWN: usize = 10;
const HEADINGS: [&str; 6] = ["Operation", "State", "Progress", "Started", "Ended", ""];
/// Longer than a node waits for an executor that does not respond.
const TIMEOUT: Duration = Duration::from_secs(3);

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    visit.require_read()?;
    let regions = visit.snapshot.region_names();
    let results =
        join_all(regions.iter().map(|region| read(visit, region)).collect::<Vec<_>>()).await;
    let operations = Operations::merged(results.iter().flatten().cloned().collect()).operations;
    let body = html! {
        section.card #operations data-live {
            h2 { "Long operations of the cluster" }
            @for (region, result) in regions.iter().zip(&results) {
                @if let Err(message) = result {
                    (widgets::notice(Tone::Warning, html! { "The operations on nodes and tables of " (region) " are not included. " (message) }))
                }
            }
            @if operations.is_empty() { (widgets::empty_state("There are no running or recent operations.")) }
            @else { (widgets::table("Operations", &HEADINGS, html! { @for operation in &operations { (row(operation)) } })) }
        }
        section.card #actions data-live { h2 { "Recent actions in this console" } (recent_actions(visit)) }
    };
    Ok(Page::new(Section::Operations, "Operations", body).live(visit, 2, &[]))
}

fn recent_actions(visit: &PageRequest) -> Html {
    let jobs = visit.jobs();
    if jobs.is_empty() {
        return widgets::empty_state("No action has been taken since the console started.");
    }
    let rows = html! {
        @for job in jobs.iter().enumerate().filter(|(index, job)| *index < ACTIONS_SHOWN || job.is_running()).map(|(_, job)| job) {
            tr {
                td { (format::time(job.started_at)) }
                td.value { a href=(link("/job", &[("id", &job.id.to_string())])) { (job.description.title) } }
                td { (job::state(job)) }
            }
        }
    };
    widgets::table("Recent actions", &["Started", "Action", "State"], rows)
}

async fn read(visit: &PageRequest<'_>, region: &str) -> Result<Operations, String> {
    let client = visit.credentials().admin(&visit.nodes_in(region).await?[0].admin);
    let response = tokio::time::timeout(TIMEOUT, client.send(&calls::operations())).await;
    response.map_err(|_| "The request timed out.")?.map_err(|error| error.to_string())
}

fn row(operation: &Operation) -> Html {
    let time = |ms| or_unknown(ms, |ms| format::time(UNIX_EPOCH + Duration::from_millis(ms)));
    let tone = match operation.state {
        OperationState::Completed => Tone::Good,
        OperationState::Failed => Tone::Bad,
        _ => Tone::Warning,
    };
    html! {
        tr {
            td.value { (operation.id) }
            td { (badge(tone, operation.state.as_str())) }
            td.value { (operation.progress) }
            td { (time(operation.started_ms)) }
            td { (time(operation.ended_ms)) }
            td { @if operation.cancellable { (review_button("cancel-operation", &[("id", &operation.id)], "Cancel", &operation.id)) } }
        }
    }
}
