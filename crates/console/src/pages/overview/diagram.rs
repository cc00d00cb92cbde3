//! The diagram of the router, the regions and the replication links between them.
//!
//! Tested by `tests/console`.

use crate::monitor::snapshot::Snapshot;
use crate::pages::format::{count, or_unknown, plural};
use crate::pages::widgets::{Tone, badge, region_state, staleness};
use crate::visit::PageRequest;
use maud::{Html, html};
use meridian_client::readable;

/// Sizes in user units. Each region has a column.
const COLUMN: f64 = 240.0;
const BOX_WIDTH: f64 = 204.0;
const BOX_HEIGHT: f64 = 116.0;
const ROUTER_HEIGHT: f64 = 36.0;
/// The distance between the router and the regions, and between the rows of links.
const ROUTE_HEIGHT: f64 = 64.0;
const LINK_SPACING: f64 = 34.0;

/// A region and its position in the diagram.
struct Column<'a> {
    index: usize,
    region: &'a str,
}

pub fn draw(visit: &PageRequest) -> Html {
    let snapshot = &visit.snapshot;
    let names = snapshot.region_names();
    let width = COLUMN * names.len() as f64;
    let top = if snapshot.routers.is_empty() { 2.0 } else { ROUTER_HEIGHT + ROUTE_HEIGHT };
    let bottom = top + BOX_HEIGHT;
    let height = bottom + LINK_SPACING * (names.len() as f64 - 1.0) + 14.0;
    // The route that carries the traffic is drawn over the others.
    let mut routes: Vec<_> = names.iter().enumerate().collect();
    routes.sort_by_key(|(_, name)| snapshot.routed_region() == Some(name));
    html! {
        svg.diagram viewBox={ "0 0 " (width) " " (height) } width=(width) role="group" aria-label="Regions" {
            @for (column, name) in names.iter().enumerate() {
                @for (other_column, other) in names.iter().enumerate().skip(column + 1) {
                    (replication_link(snapshot, Column { index: column, region: name }, Column { index: other_column, region: other }, bottom))
                }
                g transform={ "translate(" (center(column) - BOX_WIDTH / 2.0) " " (top) ")" } data-region=(name) {
                    (region(visit, name))
                }
            }
            @if !snapshot.routers.is_empty() {
                @for (column, name) in routes { (route(snapshot, name, width / 2.0, center(column), top)) }
                (router(snapshot, width / 2.0))
            }
        }
    }
}

fn center(column: usize) -> f64 {
    COLUMN * (column as f64 + 0.5)
}

fn router(snapshot: &Snapshot, x: f64) -> Html {
    let responding = snapshot.routers.values().filter(|router| router.current().is_some()).count();
    let (tone, text) = match (responding, snapshot.routers.len()) {
        (0, _) if snapshot.is_pending() => (Tone::Neutral, "Router".to_owned()),
        (0, _) => (Tone::Bad, "Router unreachable".to_owned()),
        (1, 1) => (Tone::Good, "Router".to_owned()),
        (up, all) => {
            (if up == all { Tone::Good } else { Tone::Warning }, format!("{up} of {all} routers"))
        }
    };
    html! {
        rect.box x=(x - 90.0) y="1" width="180" height=(ROUTER_HEIGHT) rx="18" {}
        text.middle.name x=(x) y="24" { tspan.(tone.class()) { (tone.symbol()) } " " (text) }
    }
}

fn route(snapshot: &Snapshot, name: &str, from: f64, to: f64, top: f64) -> Html {
    let routers: Vec<_> =
        snapshot.router_statuses().filter(|(status, _)| status.region == name).collect();
    let rate: f64 =
        routers.iter().filter_map(|(_, view)| view.rates.as_ref()).map(|rates| rates.all).sum();
    let (class, text) = match (routers.is_empty(), snapshot.is_abandoned(name)) {
        (false, _) => ("routed", format!("all traffic, {}/s", count(rate))),
        (true, true) => ("broken", "no traffic".to_owned()),
        (true, false) if snapshot.routed_region().is_none() => ("idle", "unknown".to_owned()),
        (true, false) => ("idle", "standby".to_owned()),
    };
    let bend = ROUTER_HEIGHT + 18.0;
    html! {
        path.link.(class) d={ "M" (from) " " (ROUTER_HEIGHT) "V" (bend) "H" (to) "V" (top) } {}
        text.middle.label.(class) x=(to) y=(top - 17.0) { (text) }
    }
}

/// The tone and the text of the number of a region's nodes that are ready.
fn ready_nodes(snapshot: &Snapshot, name: &str) -> (Tone, String) {
    let nodes = snapshot.nodes_of(name);
    let all = plural(nodes.len(), "node");
    if nodes.iter().any(|node| snapshot.is_ready(node.id).is_none()) {
        return (Tone::Neutral, all);
    }
    let ready = snapshot.ready_nodes(name).len();
    let tone = if ready == nodes.len() { Tone::Neutral } else { Tone::Bad };
    (tone, format!("{ready} of {all} ready"))
}

/// What the diagram says about a region, for a window that is too narrow for the diagram.
pub fn region_text(visit: &PageRequest, name: &str) -> Html {
    let (tone, state) = region_state(visit, name);
    let (nodes_tone, nodes) = ready_nodes(&visit.snapshot, name);
    let replication = visit.health().region(name).and_then(|line| line.replication.as_deref());
    html! {
        p.split { strong { (name) } (badge(tone, &state)) }
        p.dim {
            span.(nodes_tone.class()) { (nodes) }
            @if visit.snapshot.routed_region() == Some(name) { "; has the traffic" }
            @if let Some(replication) = replication { "; replication: " (replication) }
        }
    }
}

fn region(visit: &PageRequest, name: &str) -> Html {
    let snapshot = &visit.snapshot;
    let (tone, state) = region_state(visit, name);
    let (nodes_tone, nodes) = ready_nodes(snapshot, name);
    let detail = match snapshot.region(name) {
        Some(_) => {
            format!(
                "{} requests/s",
                or_unknown(snapshot.rates(Some(name)), |rates| count(rates.all))
            )
        }
        None => staleness(snapshot.regions.get(name).and_then(|observed| observed.age())),
    };
    html! {
        rect.box.(tone.class()) width=(BOX_WIDTH) height=(BOX_HEIGHT) rx="8" {}
        text.name x="14" y="26" { (name) }
        text.state.(tone.class()) x="14" y="50" { (tone.symbol()) " " (state) }
        text.(nodes_tone.class()) x="14" y="77" { (nodes) }
        text.dim x="14" y="101" { (detail) }
    }
}

fn replication_link(snapshot: &Snapshot, left: Column<'_>, right: Column<'_>, top: f64) -> Html {
    let Column { index: left_index, region: left } = left;
    let Column { index: right_index, region: right } = right;
    let distance = (right_index - left_index) as f64;
    let inset = 60.0 / distance - 30.0;
    let y = top + LINK_SPACING * distance;
    let from = center(left_index) + inset;
    let to = center(right_index) - inset;
    let lag = |origin, target| {
        snapshot.region(target).and_then(|view| view.lag_ms.get(origin).copied().flatten())
    };
    let shares = |origin, target| {
        snapshot.latest_region(target).is_some_and(|view| view.lag_ms.contains_key::<str>(origin))
    };
    let is_broken = snapshot.is_down(left) || snapshot.is_down(right);
    let (class, text) = if shares(left, right) || shares(right, left) {
        let directions = [(left, right), (right, left)].into_iter().filter(|it| shares(it.0, it.1));
        let worst_ms = directions
            .map(|it| lag(it.0, it.1))
            .try_fold(0.0, |worst: f64, ms| Some(worst.max(ms?)));
        match worst_ms {
            _ if is_broken => ("broken", "interrupted".to_owned()),
            Some(ms) if readable::is_caught_up(ms) => ("replicating", readable::lag(ms)),
            Some(ms) => ("doubtful", readable::lag(ms)),
            None => ("idle", "lag unknown".to_owned()),
        }
    } else {
        let is_known = snapshot.region(left).or(snapshot.region(right)).is_some();
        ("idle", if is_known { "no shared table" } else { "unknown" }.to_owned())
    };
    html! {
        path.link.(class) d={ "M" (from) " " (top) "V" (y) "H" (to) "V" (top) } {}
        text.middle.label.(class) x=((from + to) / 2.0) y=(y - 7.0) {
            title { "Replication between " (left) " and " (right) }
            (text)
        }
    }
}
