//! The age of each table's last backup, copy and restore test.

use crate::pages::format::{self, or_unknown};
use crate::pages::widgets::{self, Tone, badge};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::types::TableProtection;
use std::time::Duration;

/// `tables` are the names on the current page.
pub fn table(visit: &PageRequest<'_>, region: &str, tables: &[String]) -> Html {
    let all = visit.snapshot.region(region).map_or(&[][..], |view| &view.status.backups);
    let shown: Vec<&TableProtection> =
        all.iter().filter(|row| tables.contains(&row.table)).collect();
    if shown.is_empty() {
        return widgets::empty_state(
            "None of these tables has a backup or a backup plan in this region.",
        );
    }
    let age = |seconds: Option<u64>| {
        or_unknown(seconds, |it| format!("{} ago", format::duration(Duration::from_secs(it))))
    };
    let rows = html! {
        @for row in shown {
            tr data-protected=(row.table) {
                th.value scope="row" { (row.table) }
                td.value { (row.plans.join(", ")) }
                td { (state(row)) }
                td.number { (age(row.backup_age_s)) }
                td.number { (age(row.copy_age_s)) }
                td.number { (age(row.restore_test_age_s)) }
                td.number { (or_unknown(row.restore_ms, |ms| format::milliseconds(ms as f64))) }
            }
        }
    };
    let headings = [
        "Table",
        "Plans",
        "State",
        "#Last backup",
        "#Last copy",
        "#Last restore test",
        "#Restore time",
    ];
    html! { (widgets::stale_badge(visit, region)) (widgets::table("Protection", &headings, rows)) }
}

fn state(row: &TableProtection) -> Html {
    let errors =
        [("Restore test failed", &row.restore_test_error), ("Copy failed", &row.copy_error)];
    let damaged = Vec::from_iter(row.damaged_backups.iter().map(u64::to_string)).join(", ");
    let is_healthy = row.overdue.is_empty()
        && damaged.is_empty()
        && errors.iter().all(|(_, error)| error.is_none());
    html! {
        @for overdue_step in &row.overdue { (badge(Tone::Bad, &format!("Overdue {overdue_step}"))) " " }
        @if !damaged.is_empty() { (badge(Tone::Bad, "Damaged")) small.reason { "Backups " (damaged) } }
        @for (label, error) in errors {
            @if let Some(error) = error { (badge(Tone::Bad, label)) small.reason { (error) } }
        }
        @if is_healthy && !row.plans.is_empty() { (badge(Tone::Good, "On schedule")) }
    }
}
