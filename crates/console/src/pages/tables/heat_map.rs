//! The partitions of a table: their ranges, states, leaders and sizes, and the request rate of each replica.

use crate::monitor::partition_load::TableLoad;
use crate::monitor::snapshot::Partition;
use crate::pages::format::{self, UNKNOWN, count, or_unknown};
use crate::pages::widgets::{self, Tone, badge, review_button};
use crate::visit::PageRequest;
use maud::{Html, html};
use std::collections::BTreeSet;

/// The number of shades above zero.
const SHADES: f64 = 4.0;
/// The darkest shade stands for at least this rate, so that an idle table does not look hot.
const HOT_PER_S_MIN: f64 = 20.0;

/// Empty if the session may not see the partitions.
pub async fn section(visit: &PageRequest<'_>, region: &str, table: &str) -> Html {
    let Some(view) = visit.snapshot.latest_region(region).and_then(|view| view.tables.get(table))
    else {
        return html! {};
    };
    let load = visit
        .app
        .monitor
        .partition_loads
        .read(visit.credentials(), &visit.snapshot, region, table)
        .await;
    let nodes: BTreeSet<u64> =
        view.partitions.iter().flat_map(|partition| partition.replicas.iter().copied()).collect();
    let hottest =
        load.values().filter_map(|replica| replica.requests_per_s).fold(HOT_PER_S_MIN, f64::max);
    let is_current = visit.snapshot.region(region).is_some();
    let node_headings: Vec<String> = nodes.iter().map(|node| format!("#Node {node}")).collect();
    let headings = ["Partition", "First hash", "State", "Leader", "#Items", "#Size"]
        .into_iter()
        .chain(node_headings.iter().map(String::as_str))
        .chain([""]);
    let rows = html! {
        @for partition in &view.partitions {
            @let largest = partition.replicas.iter().filter_map(|node| load.get(&(partition.id, *node))).max_by_key(|replica| replica.bytes);
            tr.stale[!is_current] {
                th scope="row" { (partition.id) }
                td.value { @if partition.start.is_empty() { (UNKNOWN) } @else { (partition.start) } }
                td { (state(partition)) }
                td { (leader(partition)) }
                td.number { (or_unknown(largest, |replica| count(replica.items as f64))) }
                td.number { (or_unknown(largest, |replica| format::bytes(replica.bytes as f64))) }
                @for node in &nodes { (cell(partition, *node, &load, hottest)) }
                @let id = partition.id.to_string();
                td.actions { (review_button("split", &[("region", region), ("table", table), ("partition", &id)], "Split", &format!("partition {id}"))) }
            }
        }
    };
    html! {
        section.card {
            h2 { "Partitions" (widgets::stale_badge(visit, region)) }
            p.dim { "Each cell shows a replica's requests per second, shaded relative to the busiest. ★ marks the leader." }
            (widgets::table("Partitions", &headings.collect::<Vec<_>>(), rows))
        }
    }
}

fn state(partition: &Partition) -> Html {
    match (partition.is_splitting, partition.is_moving) {
        (true, _) => badge(Tone::Warning, "Splitting"),
        (false, true) => badge(Tone::Warning, "Moving"),
        (false, false) => html! { "Active" },
    }
}

fn leader(partition: &Partition) -> Html {
    match partition.leader {
        _ if partition.lacks_leader => badge(Tone::Bad, "No leader"),
        _ if partition.is_asleep => badge(Tone::Neutral, "Asleep"),
        leader => html! { (or_unknown(leader, |node| format!("node {node}"))) },
    }
}

fn cell(partition: &Partition, node: u64, load: &TableLoad, hottest: f64) -> Html {
    let rate = load.get(&(partition.id, node)).and_then(|replica| replica.requests_per_s);
    let shade = (rate.unwrap_or(0.0) / hottest * SHADES).ceil();
    html! {
        @if partition.replicas.contains(&node) {
            td class={ "number heat heat" (shade) } { @if partition.leader == Some(node) { "★ " } (or_unknown(rate, count)) }
        } @else {
            td {}
        }
    }
}
