//! The progress of a table's triggers and of its Kinesis destination.

use crate::pages::format;
use crate::pages::widgets::{self, Tone, badge};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::types::TriggerState;

/// Renders nothing for a table without triggers or a Kinesis destination.
pub fn section(visit: &PageRequest<'_>, region: &str, table: &str) -> Html {
    let all = visit.snapshot.region(region).map_or(&[][..], |view| &view.status.triggers);
    let shown = Vec::from_iter(all.iter().filter(|row| row.table == table));
    let tone =
        |state: &TriggerState| if *state == TriggerState::Active { Tone::Good } else { Tone::Bad };
    let rows = html! {
        @for row in &shown {
            tr data-trigger=(row.trigger) {
                th.value scope="row" { (row.trigger) }
                td {
                    (badge(tone(&row.state), row.state.as_str()))
                    @if let Some(error) = &row.error { small.reason { (error) } }
                }
                td.number { (format::milliseconds(row.lag_ms as f64)) }
                td.number { (row.backlog) }
                td.number { (row.discarded) }
            }
        }
    };
    html! {
        @if !shown.is_empty() {
            section.card {
                h2 { "Triggers" }
                (widgets::stale_badge(visit, region))
                (widgets::table("Triggers", &["Trigger", "State", "#Lag", "#Backlog", "#Discarded"], rows))
            }
        }
    }
}
