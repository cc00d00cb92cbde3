//! Keeps connections open to the nodes of every region, so that no move of the traffic waits for TCP and TLS
//! handshakes.
//!
//! Their number follows the request rate and the path's round trip, and never the latency: delay would otherwise cause
//! handshakes, which cause more delay.
//!
//! Tested below and by `tests/fast_failover.rs`.

use crate::Shared;
use crate::nodes::node::Node;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_client::open_files::Budget;
use meridian_routing::admission::LIMIT_INITIAL;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The bounds of the connections that are kept to each node.
pub(crate) const CONNECTIONS_MIN: usize = 8;
const CONNECTIONS_MAX: usize = 512;
/// Assumed time that a node takes for a request, beyond the round trip.
const SERVICE_TIME: Duration = Duration::from_millis(10);
/// Capacity beyond the current request rate, because the nodes of a region do not get equal shares.
const HEADROOM: f64 = 3.0;
/// For about this long, requests accumulate before a failover.
const BACKLOG_TIME: Duration = Duration::from_secs(1);

pub(crate) async fn keep_warm(shared: Arc<Shared>) {
    let descriptors = Budget::current().router_clients;
    let mut counted = 0;
    let mut since = Instant::now();
    // A node that hangs must not delay the others, so each round skips the nodes that are still busy.
    let mut busy: Vec<Arc<Node>> = Vec::new();
    let mut warming = FuturesUnordered::new();
    loop {
        let next_round = since + CHECK_INTERVAL;
        while let Ok(Some(done)) = timeout_at(next_round, warming.next()).await {
            busy.retain(|node| !Arc::ptr_eq(node, &done));
        }
        tokio::time::sleep_until(next_round).await;
        let mut nodes = shared.nodes().clone();
        let requests: u64 = nodes.iter().map(|node| node.admission.admitted()).sum();
        let per_second = requests.saturating_sub(counted) as f64 / since.elapsed().as_secs_f64();
        counted = requests;
        since = Instant::now();
        nodes.retain(|node| node.is_healthy());
        for node in &nodes {
            if busy.iter().any(|it| Arc::ptr_eq(it, node)) {
                continue;
            }
            let region_size = nodes.iter().filter(|it| it.region == node.region).count();
            let rate = per_second / region_size as f64;
            let steady = steady_connections(rate, node.admission.round_trip());
            let wanted = steady.max(backlog_connections(rate)).min(descriptors / nodes.len());
            node.admission.set_baseline(steady.min(wanted));
            let node = Arc::clone(node);
            busy.push(Arc::clone(&node));
            warming.push(async move {
                node.warm(CONNECTIONS_MIN, wanted).await;
                node
            });
        }
    }
}

/// A connection carries one request at a time, so the number in use is the rate times the latency.
fn steady_connections(per_second: f64, round_trip: Duration) -> usize {
    let in_use = per_second * (round_trip + SERVICE_TIME).as_secs_f64();
    ((in_use * HEADROOM) as usize).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

/// The backlog of a failover fills the node's initial limit, and lets it grow.
fn backlog_connections(per_second: f64) -> usize {
    (per_second * BACKLOG_TIME.as_secs_f64()).min(2.0 * LIMIT_INITIAL as f64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_follows_the_load_within_bounds() {
        let rates = [0.0, 20.0, 201.0, 1e9];
        let steady = rates.map(|rate| steady_connections(rate, Duration::from_millis(60)));
        assert_eq!(steady, [CONNECTIONS_MIN, CONNECTIONS_MIN, 42, CONNECTIONS_MAX]);
        assert_eq!(rates.map(backlog_connections), [0, 20, 96, 96]);
    }
}
