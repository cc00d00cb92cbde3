//! Recovery windows on a timeline, on-demand backups, and restores in progress.
//!
//! Tested by `tests/console`.

pub mod forms;
pub mod progress;
mod protection;
pub mod rewind;

use super::format::{self, or_unknown};
use super::layout::{Page, Section};
use super::listing;
use super::widgets::{self, Tone, action_form, badge, paginate, region_tabs, status_badge};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_client::dynamo::Operation;
use meridian_client::json::{list, text};
use serde_json::{Value, json};
use std::time::SystemTime;

const BACKUPS_PER_PAGE: usize = 50;
/// The number of tables being created that are checked for a restore.
const RESTORES_MAX: usize = 10;

pub async fn page(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.chosen_region()?;
    let names = listing::matching_tables(visit, region).await;
    let (shown, pages) = paginate(visit, names.as_deref().unwrap_or_default());
    let (windows, backups, restores) = tokio::join!(
        listing::call_for_each(visit, region, shown, Operation::DescribeContinuousBackups),
        list_backups(visit, region),
        restores(visit, region)
    );
    let summaries =
        backups.as_ref().map(|response| list(response, "BackupSummaries")).unwrap_or_default();
    let body = html! {
        (region_tabs(visit, "/backups", region, &[]))
        div #restores data-live { (restores) }
        section.card {
            h2 { "Recovery windows" }
            (listing::filter_form(visit, region))
            div #windows data-live {
                @match &names {
                    Err(message) => (widgets::error(message)),
                    Ok(names) if names.is_empty() => (widgets::empty_state("No tables were found in this region.")),
                    Ok(_) => { (timeline(visit, region, shown, &windows, summaries)) (pages) }
                }
            }
        }
        section.card #protection data-live {
            h2 { "Protection" }
            (protection::table(visit, region, shown))
        }
        section.card #backups data-live {
            h2 { "Backups" }
            @match &backups {
                Err(message) => (widgets::error(message)),
                Ok(response) => (backup_list(visit, region, response)),
            }
        }
    };
    Ok(Page::new(Section::Backups, "Backups", body).live(visit, 3, &[]))
}

async fn list_backups(visit: &PageRequest<'_>, region: &str) -> Result<Value, String> {
    let mut request = json!({"BackupType": "ALL", "Limit": BACKUPS_PER_PAGE});
    if let Some(start) = visit.parameters.get("start") {
        request["ExclusiveStartBackupArn"] = json!(start);
    }
    visit.api(region).await?.call(Operation::ListBackups, &request).await.map_err(String::from)
}

async fn restores(visit: &PageRequest<'_>, region: &str) -> Html {
    let tables = visit.snapshot.region(region).into_iter().flat_map(|view| &view.tables);
    let creating = tables.filter(|(name, table)| table.status == "Creating" && !name.contains('/'));
    let names: Vec<&String> = creating.map(|(name, _)| name).take(RESTORES_MAX).collect();
    let progress = join_all(
        names.iter().map(|name| progress::render(visit, region, name)).collect::<Vec<_>>(),
    )
    .await;
    html! {
        @for (name, progress) in names.iter().zip(progress) {
            @if let Some(progress) = progress { section.card { h2 { "Restoring " (name) } (progress) } }
        }
    }
}

/// The earliest and the latest restorable time, in seconds since the epoch.
fn restorable_window(response: &Result<Value, String>) -> Option<(f64, f64)> {
    let recovery =
        &response.as_ref().ok()?["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
    recovery["EarliestRestorableDateTime"]
        .as_f64()
        .zip(recovery["LatestRestorableDateTime"].as_f64())
}

fn timeline(
    visit: &PageRequest,
    region: &str,
    tables: &[String],
    windows: &[Result<Value, String>],
    backups: &[Value],
) -> Html {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let backup_times = |table: &String| {
        let of_table = backups.iter().filter(|backup| backup["TableName"] == *table);
        of_table.filter_map(|backup| backup["BackupCreationDateTime"].as_f64()).collect::<Vec<_>>()
    };
    let times = windows
        .iter()
        .filter_map(restorable_window)
        .map(|window| window.0)
        .chain(tables.iter().flat_map(backup_times));
    let start = times.fold(now - 60.0, f64::min);
    let percent =
        |seconds: f64| format!("{:.2}%", (seconds / (now - start) * 96.0).clamp(0.0, 96.0));
    let x = |time: f64| percent(time - start + (now - start) * 0.01);
    let rows = html! {
        @for (table, response) in tables.iter().zip(windows) {
            @let fields = [("region", region), ("table", table.as_str())];
            tr data-table=(table) {
                th.value scope="row" { a href=(link("/table", &fields)) { (table) } }
                td.timeline {
                    svg width="100%" height="14" aria-hidden="true" {
                        line x1="0" x2="97%" y1="7" y2="7" {}
                        @if let Some((from, to)) = restorable_window(response) { rect x=(x(from)) width=(percent(to - from)) y="2" height="10" rx="2" {} }
                        @for time in backup_times(table) { circle cx=(x(time)) cy="7" r="5" {} }
                    }
                    @match (restorable_window(response), response) {
                        (Some((from, to)), _) => small.reason { (format::time_of_seconds(from)) " to " (format::time_of_seconds(to)) },
                        (None, Ok(_)) => small.reason { "Point-in-time recovery is off." },
                        (None, Err(message)) => small.reason { (badge(Tone::Neutral, "Unknown")) " " (message) },
                    }
                }
                td.actions { div.row {
                    @if restorable_window(response).is_some() {
                        a.button href=(link("/backups/restore", &fields)) { "Restore" span.unseen { " " (table) } }
                        a.button href=(link("/backups/rewind", &fields)) { "Rewind" span.unseen { " " (table) } }
                    }
                    @else if response.is_ok() { (action_form(visit, "enable-recovery", &fields, html! { button { "Enable recovery" span.unseen { " for " (table) } } })) }
                    @if response.is_ok() { a.button href=(link("/backups/new", &fields)) { "Back up" span.unseen { " " (table) } } }
                } }
            }
        }
    };
    let axis =
        format!("From {} ago to now; dots are backups", format::milliseconds((now - start) * 1e3));
    widgets::table("Recovery windows", &["Table", &axis, ""], rows)
}

fn backup_list(visit: &PageRequest, region: &str, response: &Value) -> Html {
    let backups = list(response, "BackupSummaries");
    if backups.is_empty() {
        return widgets::empty_state("No backups were found in this region.");
    }
    let rows = html! {
        @for backup in backups {
            @let fields = [("region", region), ("table", text(backup, "TableName")), ("backup", text(backup, "BackupArn"))];
            tr {
                th.value scope="row" { (text(backup, "BackupName")) }
                td.value { (text(backup, "TableName")) }
                td { (status_badge(text(backup, "BackupStatus"))) }
                td { (or_unknown(backup["BackupCreationDateTime"].as_f64(), format::time_of_seconds)) }
                td.number { (or_unknown(backup["BackupSizeBytes"].as_f64(), format::bytes)) }
                td.actions { a.button href=(link("/backups/restore", &fields)) { "Restore" span.unseen { " backup " (text(backup, "BackupName")) } } }
            }
        }
    };
    html! {
        (widgets::table("Backups", &["Name", "Table", "Status", "Created", "#Size", ""], rows))
        @if let Some(last) = response["LastEvaluatedBackupArn"].as_str() {
            a.button href=(visit.parameters.link_with("/backups", &[("start", last)])) { "More backups" }
        }
    }
}
