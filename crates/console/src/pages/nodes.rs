//! The nodes of each region, the replicas that move between them, and their background tasks.
//!
//! Tested by `tests/console`.

use super::format::{self, UNKNOWN, count, or_unknown};
use super::layout::{Page, Section};
use super::widgets::{self, Tone, badge, review_button, staleness};
use crate::monitor::snapshot::{NodeView, Observed, Poll, Snapshot};
use crate::parameters::link;
use crate::visit::{PageRequest, Refusal};
use maud::{Html, html};
use meridian_admin::health::replicas::ReplicaMove;
use meridian_admin::types::{FailingTask, NodeState, NodeStatus};
use std::collections::BTreeSet;

const HEADINGS: [&str; 12] = [
    "Node",
    "State",
    "Addresses",
    "Zone",
    "#CPU",
    "#Memory",
    "#Free disk",
    "#Clock offset",
    "#Replicas",
    "#Requests/s",
    "Tasks",
    "",
];

pub fn page(visit: &PageRequest) -> Result<Page, Refusal> {
    visit.require_read()?;
    let snapshot = &visit.snapshot;
    let rows = html! {
        @for region in snapshot.region_names() {
            tr.group { th colspan=(HEADINGS.len()) scope="rowgroup" { (region) (widgets::stale_badge(visit, region)) } }
            @for id in ids(snapshot, region) { (row(snapshot, region, id)) }
        }
    };
    let body = html! {
        section.card #nodes data-live { (widgets::table("Nodes", &HEADINGS, rows)) }
        section.card #moves data-live { (moves(snapshot)) }
        section.card #tasks data-live { (failing_tasks(snapshot)) }
    };
    Ok(Page::new(Section::Nodes, "Nodes", body).live(visit, 2, &[]))
}

/// The region's members, including those that the console does not poll.
fn ids(snapshot: &Snapshot, region: &str) -> BTreeSet<u64> {
    let listed =
        snapshot.latest_region(region).map(|view| view.status.members(region)).unwrap_or_default();
    let listed = listed.into_iter().map(|node| node.id);
    snapshot.nodes_of(region).iter().map(|node| node.id).chain(listed).collect()
}

fn row(snapshot: &Snapshot, region: &str, id: u64) -> Html {
    // Other regions know the zone and the version of a node whose own region has never responded.
    let others = snapshot.regions.values().filter_map(Observed::latest);
    let mut records = snapshot
        .latest_region(region)
        .into_iter()
        .chain(others)
        .flat_map(|view| &view.status.nodes);
    let record = records.find(|node| node.id == id);
    let observed = snapshot.nodes.get(&id);
    let view = observed.and_then(Observed::latest);
    let current = observed.and_then(Observed::current);
    let placement = snapshot
        .latest_region(region)
        .map(|view| view.placement.get(&id).copied().unwrap_or_default());
    let id_text = id.to_string();
    let name = format!("node {id}");
    html! {
        tr.stale[current.is_none()] data-node=(id) {
            th scope="row" { a href=(link("/node", &[("id", &id_text)])) title="Charts and events" { span.unseen { "History of " } "node " (id) } }
            td { (state(observed, record)) }
            td { (addresses(record)) }
            td { (record.map_or(UNKNOWN, |node| &node.zone)) br; small { "release " (record.and_then(|node| node.version.as_deref()).unwrap_or(UNKNOWN)) } }
            td.number { (or_unknown(current.and_then(|view| view.cpu_percent), |percent| format!("{percent:.0} %"))) }
            td.number { (or_unknown(current.and_then(|view| view.resident_bytes), format::bytes)) }
            td.number { (or_unknown(view.and_then(|view| view.disk_free_bytes), format::bytes)) }
            td.number { (or_unknown(view.and_then(|view| view.clock_ahead_ms), format::milliseconds)) }
            td.number {
                @if let Some(held) = placement {
                    (count(held.replicas as f64)) @if let Some(bytes) = held.bytes { " (" (format::bytes(bytes as f64)) ")" }
                    br; small { "leads " (count(held.leaders as f64)) }
                } @else { (UNKNOWN) }
            }
            td.number { (or_unknown(current.and_then(|view| view.rates.as_ref()), |rates| count(rates.all))) }
            td { (tasks(current)) }
            td.actions {
                @if record.is_some_and(|node| node.state == NodeState::Active) { (review_button("drain", &[("node", &id_text)], "Drain", &name)) " " }
                (review_button("remove", &[("node", &id_text)], "Remove", &name))
            }
        }
    }
}

fn addresses(record: Option<&NodeStatus>) -> Html {
    let Some(node) = record else { return html! { (UNKNOWN) } };
    html! { (node.client) br; small { "admin " (node.admin) } }
}

fn state(observed: Option<&Observed<NodeView>>, record: Option<&NodeStatus>) -> Html {
    let Some(observed) = observed else { return badge(Tone::Neutral, "Not in the cluster file") };
    let Some(view) = observed.current() else {
        let (tone, word) = if observed.poll == Poll::Pending {
            (Tone::Neutral, "Unknown")
        } else {
            (Tone::Bad, "Unreachable")
        };
        return html! { span title=[observed.error()] { (badge(tone, word)) } br; small { (staleness(observed.age())) } };
    };
    match (&view.unready, record) {
        (Some(unready_reason), _) => {
            html! { (badge(Tone::Bad, "Not ready")) small.reason { (unready_reason) } }
        }
        (None, Some(node)) if node.short_of_disk => badge(Tone::Bad, "Low disk space"),
        (None, Some(node)) if node.wrong_clock => badge(Tone::Bad, "Wrong clock"),
        (None, Some(node)) if !node.alive => badge(Tone::Bad, "Unreachable from its peers"),
        (None, Some(node)) if node.state != NodeState::Active => {
            badge(Tone::Warning, node.state.as_str())
        }
        (None, _) => badge(Tone::Good, "Ready"),
    }
}

fn tasks(view: Option<&NodeView>) -> Html {
    let Some(tasks) = view.and_then(|view| view.tasks.as_ref()) else {
        return html! { (UNKNOWN) };
    };
    let working: u64 = tasks.tasks.iter().map(|task| task.working).sum();
    let failing: u64 = tasks.tasks.iter().map(|task| task.failing).sum();
    html! {
        (count(working as f64)) " running"
        @if failing > 0 { br; (badge(Tone::Bad, &format!("{} failing", count(failing as f64)))) }
    }
}

fn moves(snapshot: &Snapshot) -> Html {
    let views = snapshot.regions.values().filter_map(Observed::current);
    let moves: Vec<&ReplicaMove> = views.flat_map(|view| &view.moves).collect();
    let node = |id: u64| format!("node {id}");
    let rows = html! {
        @for replica_move in &moves {
            tr {
                td.value { (replica_move.table.as_deref().unwrap_or_default()) }
                td { (replica_move.partition) }
                td { (or_unknown(replica_move.from, node)) }
                td { (node(replica_move.to)) }
                td.number { (or_unknown(replica_move.bytes, |bytes| format::bytes(bytes as f64))) }
            }
        }
    };
    html! {
        h2 { "Moves" }
        @if moves.is_empty() {
            (widgets::empty_state("No replica is being moved or recreated."))
        } @else {
            (widgets::table("Moves", &["Table", "Partition", "From", "To", "#Size"], rows))
        }
    }
}

fn failing_tasks(snapshot: &Snapshot) -> Html {
    let views = snapshot.nodes.values().filter_map(Observed::current);
    let failing: Vec<&FailingTask> =
        views.flat_map(|view| &view.tasks).flat_map(|tasks| &tasks.failing).collect();
    let rows = html! {
        @for task in &failing {
            tr {
                td { (task.node) }
                td { (task.task) " " (task.about) }
                td { (task.table.as_deref().unwrap_or(UNKNOWN)) }
                td.number { (format::milliseconds(task.since_s as f64 * 1e3)) }
                td.value { (task.error) }
            }
        }
    };
    html! {
        h2 { "Failing tasks" }
        @if failing.is_empty() {
            (widgets::empty_state("No background task is failing on a reachable node."))
        } @else {
            (widgets::table("Failing tasks", &["Node", "Task", "Table", "#Failing for", "Last error"], rows))
        }
    }
}
