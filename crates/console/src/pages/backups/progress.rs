//! The progress of a restore.

use crate::pages::format::{self, count, known};
use crate::pages::widgets;
use crate::visit::Visit;
use maud::{Markup, html};
use meridian_drill::cluster::url::escaped;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(500);

/// None unless the table was created by a restore, and the session may see that.
pub async fn of(visit: &Visit<'_>, region: &str, table: &str) -> Option<Markup> {
    let client = visit.credentials().admin(&visit.snapshot.ready_nodes(region).first()?.admin);
    let path = format!("/admin/restoring/{}", escaped(table));
    let restore = tokio::time::timeout(TIMEOUT, client.get(&path)).await.ok()?.ok()?;
    let is_complete = restore["status"] != "Creating";
    let (bytes, total) = (restore["bytes"].as_f64(), restore["bytes_total"].as_f64());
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
                    (known(restore["items"].as_f64(), count)) " items and " (known(bytes, format::bytes)) " of "
                    (known(total, format::bytes)) " are restored."
                    @if let Some(seconds) = restore["seconds_left"].as_f64() { " About " (format::milliseconds(seconds * 1e3)) " remain." }
                }
            }
        }
        @if let Some(failure) = restore["failure"].as_str() { (widgets::error(failure)) }
    })
}
