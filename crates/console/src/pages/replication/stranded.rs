//! The stranded writes that failbacks have listed.

use crate::pages::format::{self, plural};
use crate::pages::widgets::{self, Tone, badge};
use crate::parameters::link;
use crate::reports::{self, SavedReport};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_admin::Body;
use meridian_admin::types::{Failback, StrandedOutcome};

const ROWS_MAX: usize = 100;

pub async fn section(visit: &PageRequest<'_>) -> Html {
    let root = visit.app.options.reports.clone();
    let failbacks =
        tokio::task::spawn_blocking(move || reports::failbacks(&root)).await.unwrap_or_default();
    html! {
        section.card #stranded {
            h2 { "Stranded writes" }
            p.dim {
                "These writes were acknowledged by a region that failed before it had replicated them. Its failback "
                "merges each of them, unless a later write has overwritten the item. A drill's failback is listed only if it concerns your tables."
            }
            @if failbacks.is_empty() { (widgets::empty_state("No failback that was started from this console has reported stranded writes.")) }
            @for (index, saved) in failbacks.iter().enumerate() { details open[index == 0] { (failback(visit, saved)) } }
        }
    }
}

fn failback(visit: &PageRequest, saved: &SavedReport) -> Html {
    let Ok(Failback { region, stranded: writes, .. }) = Failback::from_json(&saved.content) else {
        return html! { summary { "The failback saved at " (format::time(saved.written)) " cannot be read." } };
    };
    let rows = html! {
        @for write in writes.iter().take(ROWS_MAX) {
            tr {
                td.value { (write.table) }
                td.value { a href=(link("/item", &[("table", write.table.as_str()), ("key", &write.key.to_string())])) { (format::key(&write.key)) } }
                td { (if write.deleted { "Delete" } else { "Write" }) }
                td { @if write.outcome == StrandedOutcome::Merged { (badge(Tone::Good, "Merged")) } @else { (badge(Tone::Warning, "Overwritten")) } }
            }
        }
    };
    html! {
        summary { "Failback of " (region) " at " (format::time(saved.written)) ": " (plural(writes.len(), "stranded write")) }
        @if !writes.is_empty() { (widgets::table("Stranded writes", &["Table", "Key", "Change", "Outcome"], rows)) }
        @if writes.len() > ROWS_MAX { p.dim { "The full list is in " code { (visit.app.options.reports.join(&saved.directory).display()) } "." } }
    }
}
