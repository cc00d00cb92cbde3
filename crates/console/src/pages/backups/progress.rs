//! The progress of a restore.

use crate::pages::format::{self, count, or_unknown};
use crate::pages::widgets;
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::calls;
use meridian_admin::types::TableState;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(500);

/// Returns `None` unless the table was created by a restore and the session may see its progress.
pub async fn render(visit: &PageRequest<'_>, region: &str, table: &str) -> Option<Html> {
    let client = visit.credentials().admin(&visit.snapshot.ready_nodes(region).first()?.admin);
    let call = calls::restore_progress(table);
    let restore = tokio::time::timeout(TIMEOUT, client.send(&call)).await.ok()?.ok()?;
    let is_complete = restore.status != TableState::Creating;
    let [items, bytes, total] = [restore.items, restore.bytes, restore.bytes_total]
        .map(|count| count.map(|count| count as f64));
    let share = if is_complete {
        Some(1.0)
    } else {
        bytes.zip(total).map(|(bytes, total)| bytes / total.max(1.0))
    };
    Some(html! {
        div.row {
            progress value=[share] aria-label={ "Restore of " (table) } {}
            span {
                @if is_complete { "The restore is complete." }
                @else {
                    (or_unknown(items, count)) " items and " (or_unknown(bytes, format::bytes)) " of "
                    (or_unknown(total, format::bytes)) " have been restored."
                    @if let Some(seconds) = restore.seconds_left { " About " (format::milliseconds(seconds as f64 * 1e3)) " remain." }
                }
            }
        }
        @if let Some(failure) = restore.failure.as_deref() { (widgets::error(failure)) }
    })
}
