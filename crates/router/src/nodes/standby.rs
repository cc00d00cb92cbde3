//! Keeps connections open to the standby region, so that a failover does not wait for TCP and TLS
//! handshakes.
//!
//! Tested by `tests/fast_failover.rs`.

use crate::Shared;
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Idle connections to each node.
pub(crate) const CONNECTIONS_MIN: usize = 8;
const CONNECTIONS_MAX: usize = 128;
/// Assumed time that a node takes for a request, beyond the round trip.
const SERVICE_TIME: Duration = Duration::from_millis(10);
/// Capacity beyond the current request rate, for the requests that were held during the failover.
const HEADROOM: f64 = 3.0;

pub(crate) async fn keep_warm(shared: Arc<Shared>) {
    let mut counted = 0;
    let mut since = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let requests = shared.request_count.load(Ordering::Relaxed);
        let per_second = requests.wrapping_sub(counted) as f64 / since.elapsed().as_secs_f64();
        counted = requests;
        since = Instant::now();
        let Some(next) = shared.selector().next(shared.uptime()) else { continue };
        let mut nodes = shared.nodes().clone();
        nodes.retain(|node| node.region == next && node.is_healthy());
        let per_node = per_second / nodes.len().max(1) as f64;
        join_all(nodes.iter().map(|node| node.warm(connections(per_node, node.round_trip()))))
            .await;
    }
}

/// A connection carries one request at a time, so the number in use is the rate times the latency.
fn connections(per_second: f64, round_trip: Duration) -> usize {
    let in_use = per_second * (round_trip + SERVICE_TIME).as_secs_f64();
    ((in_use * HEADROOM) as usize).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_follows_the_load_within_bounds() {
        let sizes = [0.0, 201.0, 1e9].map(|rate| connections(rate, Duration::from_millis(60)));
        assert_eq!(sizes, [CONNECTIONS_MIN, 42, CONNECTIONS_MAX]);
    }
}
