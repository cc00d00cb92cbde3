//! The diagram of the router, the regions and the replication links between them.
//!
//! Tested by `tests/console`.

use crate::monitor::snapshot::Snapshot;
use crate::pages::format::{self, count, known};
use crate::pages::widgets::{Tone, region_state, staleness};
use maud::{Markup, html};

/// Sizes in user units. Each region has a column.
const COLUMN: f64 = 240.0;
const BOX_WIDTH: f64 = 204.0;
const BOX_HEIGHT: f64 = 116.0;
const ROUTER_HEIGHT: f64 = 36.0;
/// The distance between the router and the regions, and between the rows of links.
const ROUTE_HEIGHT: f64 = 64.0;
const LINK_SPACING: f64 = 34.0;

pub fn draw(snapshot: &Snapshot) -> Markup {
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
            @for (at, name) in names.iter().enumerate() {
                @for (other_at, other) in names.iter().enumerate().skip(at + 1) {
                    (replication_link(snapshot, (at, name), (other_at, other), bottom))
                }
                g transform={ "translate(" (center(at) - BOX_WIDTH / 2.0) " " (top) ")" } data-region=(name) {
                    (region(snapshot, name))
                }
            }
            @if !snapshot.routers.is_empty() {
                @for (at, name) in routes { (route(snapshot, name, width / 2.0, center(at), top)) }
                (router(snapshot, width / 2.0))
            }
        }
    }
}

fn center(column: usize) -> f64 {
    COLUMN * (column as f64 + 0.5)
}

fn router(snapshot: &Snapshot, x: f64) -> Markup {
    let responding = snapshot.routers.values().filter(|router| router.current().is_some()).count();
    let (tone, text) = match (responding, snapshot.routers.len()) {
        (0, _) if snapshot.is_pending() => (Tone::Neutral, "Router".to_owned()),
        (0, _) => (Tone::Bad, "Router unreachable".to_owned()),
        (1, 1) => (Tone::Good, "Router".to_owned()),
        (up, all) => {
            (if up == all { Tone::Good } else { Tone::Doubtful }, format!("{up} of {all} routers"))
        }
    };
    html! {
        rect.box x=(x - 90.0) y="1" width="180" height=(ROUTER_HEIGHT) rx="18" {}
        text.middle.name x=(x) y="24" { tspan.(tone.class()) { (tone.symbol()) } " " (text) }
    }
}

fn route(snapshot: &Snapshot, name: &str, from: f64, to: f64, top: f64) -> Markup {
    let routers: Vec<_> =
        snapshot.router_statuses().filter(|(status, _)| status.region == name).collect();
    let rate: f64 =
        routers.iter().filter_map(|(_, view)| view.rates.as_ref()).map(|rates| rates.all).sum();
    let (class, text) = match (routers.is_empty(), snapshot.is_abandoned(name)) {
        (false, _) => ("routed", format!("all traffic, {}/s", count(rate))),
        (true, true) => ("broken", "abandoned".to_owned()),
        (true, false) if snapshot.routed_region().is_none() => ("idle", "unknown".to_owned()),
        (true, false) => ("idle", "standby".to_owned()),
    };
    let bend = ROUTER_HEIGHT + 18.0;
    html! {
        path.link.(class) d={ "M" (from) " " (ROUTER_HEIGHT) "V" (bend) "H" (to) "V" (top) } {}
        text.middle.label.(class) x=(to) y=(top - 17.0) { (text) }
    }
}

fn region(snapshot: &Snapshot, name: &str) -> Markup {
    let (tone, state) = region_state(snapshot, name);
    let nodes = snapshot.nodes_of(name);
    let pitch = ((BOX_WIDTH - 28.0) / nodes.len() as f64).min(46.0);
    let detail = match snapshot.region(name) {
        Some(_) => {
            format!("{} requests/s", known(snapshot.rates(Some(name)), |rates| count(rates.all)))
        }
        None => staleness(snapshot.regions.get(name).and_then(|observed| observed.age())),
    };
    html! {
        rect.box.(tone.class()) width=(BOX_WIDTH) height=(BOX_HEIGHT) rx="8" {}
        text.name x="14" y="26" { (name) }
        text.state.(tone.class()) x="14" y="50" { (tone.symbol()) " " (state) }
        @for (at, node) in nodes.iter().enumerate() {
            @let (tone, word) = match snapshot.is_ready(node.id) {
                Some(true) => (Tone::Good, "ready"),
                Some(false) => (Tone::Bad, "not ready"),
                None => (Tone::Neutral, "unknown"),
            };
            text.(tone.class()) x=(14.0 + pitch * at as f64) y="77" {
                title { "node " (node.id) ": " (word) }
                (tone.symbol())
                @if pitch > 40.0 { tspan.dim { " " (node.id) } }
            }
        }
        text.dim x="14" y="101" { (detail) }
    }
}

fn replication_link(
    snapshot: &Snapshot,
    (left_at, left): (usize, &str),
    (right_at, right): (usize, &str),
    top: f64,
) -> Markup {
    let distance = (right_at - left_at) as f64;
    let (inset, y) = (60.0 / distance - 30.0, top + LINK_SPACING * distance);
    let (from, to) = (center(left_at) + inset, center(right_at) - inset);
    let lag = |origin, target| {
        snapshot.region(target).and_then(|view| view.lag_ms.get(origin).copied().flatten())
    };
    let shares = |origin, target| {
        snapshot.latest_region(target).is_some_and(|view| view.lag_ms.contains_key::<str>(origin))
    };
    let is_broken = snapshot.is_down(left) || snapshot.is_down(right);
    let (class, text) = if shares(left, right) || shares(right, left) {
        let [forward, back] = [lag(left, right), lag(right, left)]
            .map(|ms| ms.map_or("?".to_owned(), format::milliseconds));
        (if is_broken { "broken" } else { "replicating" }, format!("lag → {forward}  ← {back}"))
    } else {
        let is_known = snapshot.region(left).or(snapshot.region(right)).is_some();
        (
            if is_broken { "broken" } else { "idle" },
            if is_known { "no shared table" } else { "unknown" }.to_owned(),
        )
    };
    html! {
        path.link.(class) d={ "M" (from) " " (top) "V" (y) "H" (to) "V" (top) } {}
        text.middle.label.(class) x=((from + to) / 2.0) y=(y - 7.0) {
            title { "Replication between " (left) " and " (right) }
            (text)
        }
    }
}
