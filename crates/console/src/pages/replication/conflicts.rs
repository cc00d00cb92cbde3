//! The conflicts that the regions have recorded, each with its winner and its loser.

use crate::command_line;
use crate::pages::format::{self, or_unknown, plural};
use crate::pages::widgets::{self, command, table_field};
use crate::parameters::link;
use crate::visit::PageRequest;
use futures_util::future::join_all;
use maud::{Html, html};
use meridian_admin::calls;
use meridian_admin::client::CallError;
use meridian_admin::types::{Conflict, ConflictingWrite};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// If there are at most this many global tables, the conflicts of all of them are shown until the user chooses one.
const TABLES_MAX: usize = 5;
const ROWS_MAX: usize = 100;
/// Timeouts for a table that the user has chosen, and for the others.
const CHOSEN_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_millis(600);

pub async fn section(visit: &PageRequest<'_>) -> Html {
    let views = visit.snapshot.regions.values().filter_map(|region| region.latest());
    let global =
        views.flat_map(|view| &view.tables).filter(|(_, table)| !table.replicas.is_empty());
    let global: BTreeSet<&str> = global.map(|(name, _)| name.as_str()).collect();
    let (tables, timeout) = match visit.parameters.get("table") {
        Some(table) => (vec![table], CHOSEN_TIMEOUT),
        None => (global.iter().copied().filter(|_| global.len() <= TABLES_MAX).collect(), TIMEOUT),
    };
    let regions = visit.snapshot.region_names();
    let reads = tables
        .iter()
        .flat_map(|table| regions.iter().map(move |region| read(visit, region, table, timeout)));
    let mut conflicts = Vec::new();
    let mut errors = BTreeSet::new();
    let mut has_response = false;
    for result in join_all(reads.collect::<Vec<_>>()).await {
        match result {
            Ok(response) => {
                has_response |= response.is_some();
                conflicts.extend(response.into_iter().flatten());
            }
            Err(message) => drop(errors.insert(message)),
        }
    }
    conflicts.sort_by_key(|conflict| Reverse(conflict.found_ms));
    // Several regions record the same conflict.
    let mut seen = BTreeSet::new();
    conflicts.retain(|conflict| {
        seen.insert([
            conflict.table.clone(),
            conflict.key.to_string(),
            conflict.kept.version.clone(),
            conflict.lost.version.clone(),
        ])
    });
    let recorded: f64 = visit
        .snapshot
        .nodes
        .values()
        .filter_map(|node| node.latest())
        .map(|view| view.conflicts)
        .sum();
    html! {
        section.card #conflicts {
            h2 { "Conflicts" }
            p.dim {
                "Two regions wrote an item before either had seen the other's write, and the later write won. The nodes have counted "
                (plural(recorded as usize, "conflicting change")) " since they started."
            }
            form.row action="/replication" { (table_field(visit.parameters.text("table"), global.iter().copied())) button { "Show conflicts" } }
            @for message in &errors { (widgets::error(message)) }
            @if !conflicts.is_empty() { (rows(&conflicts)) }
            @else if has_response { (widgets::empty_state(&format!("No conflict was found in {}.", tables.join(", ")))) }
            @else if !tables.is_empty() { (widgets::empty_state("No reachable region has this table.")) }
            @if let [table] = tables[..] { (command(&format!("meridian admin conflicts {} {}", command_line::join(&[table]), visit.displayed_flags()))) }
        }
    }
}

/// Returns `None` if the region does not have the table.
async fn read(
    visit: &PageRequest<'_>,
    region: &str,
    table: &str,
    timeout: Duration,
) -> Result<Option<Vec<Conflict>>, String> {
    let failed = |reason_text: &str| {
        format!("The conflicts that {region} has recorded are not included. {reason_text}")
    };
    let nodes = visit.nodes_in(region).await.map_err(|reason_text| failed(&reason_text))?;
    let client = visit.credentials().admin(&nodes[0].admin);
    match tokio::time::timeout(timeout, client.send(&calls::conflicts(table))).await {
        Ok(Ok(response)) => Ok(Some(response.conflicts)),
        Ok(Err(CallError::Refused { status: 404, .. })) => Ok(None),
        Ok(Err(error)) => Err(failed(&format!("The node reports: {error}."))),
        Err(_) => Err(failed("The request timed out.")),
    }
}

fn rows(conflicts: &[Conflict]) -> Html {
    let side = |side: &ConflictingWrite| {
        // A version begins with its time in milliseconds.
        let ms = side.version.split(':').next().and_then(|ms| ms.parse::<u64>().ok());
        html! {
            (if side.deleted { "Delete" } else { "Write" }) " in " (side.region)
            small.reason { (or_unknown(ms, |ms| format::time_of_seconds(ms as f64 / 1e3).replace(" UTC", &format!(".{:03} UTC", ms % 1000)))) }
        }
    };
    let rows = html! {
        @for conflict in conflicts.iter().take(ROWS_MAX) {
            tr {
                td.value { (conflict.table) }
                td.value { a href=(link("/item", &[("table", conflict.table.as_str()), ("key", &conflict.key.to_string())])) { (format::key(&conflict.key)) } }
                td data-side="winner" { (side(&conflict.kept)) }
                td data-side="loser" { (side(&conflict.lost)) }
            }
        }
    };
    html! {
        (widgets::table("Conflicts", &["Table", "Key", "Winner", "Loser"], rows))
        @if conflicts.len() > ROWS_MAX { p.dim { "These are the newest " (ROWS_MAX) " of " (conflicts.len()) "." } }
    }
}
