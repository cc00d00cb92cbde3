//! Applies the decisions of `ejection` to the nodes, and reports them.

use super::Shared;
use super::ejection::NodePath;
use super::node::Node;
use serde_json::{Value, json};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn eject(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        (0..shared.config.regions.len()).for_each(|region| judge(&shared, region));
    }
}

fn judge(shared: &Shared, region: usize) {
    let mut nodes = shared.nodes().clone();
    nodes.retain(|node| node.region == region);
    let (healthy, down): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.is_healthy());
    let ejected = {
        let mut regions = shared.paths.lock().unwrap_or_else(PoisonError::into_inner);
        let mut locked: Vec<_> = healthy.iter().map(|node| node.path()).collect();
        let mut paths: Vec<&mut NodePath> = locked.iter_mut().map(|path| &mut **path).collect();
        regions[region].judge(&mut paths, nodes.len(), shared.since_begin())
    };
    healthy.iter().enumerate().for_each(|(at, node)| node.set_ejected(ejected.contains(&at)));
    down.iter().for_each(|node| node.set_ejected(false));
}

/// Adds to a node's entry in the router's status.
pub(super) fn describe_node(node: &Node, entry: &mut Value) {
    let path = node.path();
    entry["ejected"] = json!(node.is_ejected());
    entry["verdict"] = json!(path.verdict.map(|verdict| verdict.name()));
    entry["slow_path"] = json!(path.is_slow());
    entry["round_trip_ms"] = milliseconds(path.round_trip());
}

/// Adds to the regions' entries in the router's status.
pub(super) fn describe_regions(shared: &Shared, entries: &mut Value) {
    let paths = shared.paths.lock().unwrap_or_else(PoisonError::into_inner);
    for (entry, path) in entries.as_array_mut().into_iter().flatten().zip(paths.iter()) {
        entry["slow_path"] = json!(path.is_slow());
        entry["round_trip_ms"] = milliseconds(path.round_trip);
    }
}

fn milliseconds(time: Option<Duration>) -> Value {
    json!(time.map(|time| time.as_micros() as f64 / 1000.0))
}
