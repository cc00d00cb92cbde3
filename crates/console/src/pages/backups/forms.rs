//! The forms that create a backup and restore a table.

use crate::pages::format;
use crate::pages::layout::{Page, Section};
use crate::pages::widgets::action_form;
use crate::visit::{PageRequest, Refusal};
use maud::html;
use serde_json::Value;

pub(super) const TIME_EXAMPLES: &str = "10m ago, or 2026-11-28 07:30:59";

pub fn create(visit: &PageRequest) -> Result<Page, Refusal> {
    let region = visit.region("region")?;
    let table = visit.parameters.text("table");
    let content = html! {
        div.card.stack {
            label { "Name of the backup" input name="name" value=(visit.parameters.get("name").unwrap_or(table)) required autofocus spellcheck="false"; }
            div.row { button.primary { "Create backup" } }
        }
    };
    let form =
        action_form(visit, "create-backup", &[("region", region), ("table", table)], content);
    Ok(Page::new(Section::Backups, format!("Back up {table}"), form))
}

/// The times that point-in-time recovery can reach, as "from … to …".
pub(super) fn window(recovery: &Value) -> String {
    let earliest = recovery["EarliestRestorableDateTime"].as_f64().map(f64::ceil);
    let latest = recovery["LatestRestorableDateTime"].as_f64();
    let time = |seconds| format::or_unknown(seconds, format::time_of_seconds);
    format!("from {} to {}", time(earliest), time(latest))
}

/// Restores the backup of the parameter `backup`, or else a point in time.
pub async fn restore(visit: &PageRequest<'_>) -> Result<Page, Refusal> {
    let region = visit.region("region")?;
    let form = &visit.parameters;
    let table = form.text("table");
    let backup = form.text("backup");
    let recovery = if backup.is_empty() {
        Some(visit.api(region).await?.recovery(table).await?)
    } else {
        None
    };
    let target = form.get("target").map_or_else(|| format!("{table}-restored"), str::to_owned);
    let content = html! {
        div.card.stack {
            @if let Some(recovery) = recovery {
                p { "You can restore to any second " (window(&recovery)) "." }
                label { "Time in UTC, or empty for the latest" input name="time" placeholder=(TIME_EXAMPLES) autocomplete="off" value=(form.text("time")); }
            }
            label { "Name of the new table" input name="target" value=(target) required spellcheck="false"; }
            div.row { button.primary { "Restore" } }
        }
    };
    let fields = [("region", region), ("table", table), ("backup", backup)];
    let title = if backup.is_empty() {
        format!("Restore {table}")
    } else {
        format!("Restore a backup of {table}")
    };
    Ok(Page::new(Section::Backups, title, action_form(visit, "restore", &fields, content)))
}
