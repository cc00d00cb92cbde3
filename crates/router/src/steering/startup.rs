//! What a router learns before it forwards its first request, and when it reports that it is ready.
//!
//! # Invariants
//!
//! - No request is forwarded before the router has asked every region that it can reach, and has
//!   acted on the responses.
//!
//! Tested by `tests/startup.rs`.

use crate::Shared;
use crate::nodes::node_admin::NodeAdmin;
use crate::steering::{probe, records};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for a region's first response, in addition to the injected latency. It includes the handshakes of a new
/// connection.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns when every region has responded, has refused the connections, or has timed out.
pub(crate) async fn ask_regions(shared: &Shared) {
    let limit = TIMEOUT + shared.config.latency;
    let asked = (0..shared.config.regions.len()).map(|region| async move {
        let both = async {
            tokio::join!(biased; read_records(shared, region, limit), await_probes(shared, region))
        };
        // The probes report a region that does not respond.
        let _ = timeout(limit, both).await;
    });
    join_all(asked).await;
}

async fn read_records(shared: &Shared, region: usize, limit: Duration) {
    let endpoints = shared.admin_endpoints(region);
    let calls = endpoints.iter().map(|endpoint| async move {
        NodeAdmin::new(shared, endpoint, limit).get("/admin/regions").await
    });
    let mut responses: FuturesUnordered<_> = calls.collect();
    while let Some(response) = responses.next().await {
        if let Ok(response) = response {
            return records::apply_response(shared, &response);
        }
    }
}

async fn await_probes(shared: &Shared, region: usize) {
    let is_pending = || shared.nodes().iter().any(|it| it.region == region && !it.was_probed());
    while !shared.has_healthy_node(region) && is_pending() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Shared {
    /// Waits until the router has made its first decision, which takes about a second at most.
    pub(crate) async fn await_first_decision(&self) {
        if !*self.has_decided.borrow() {
            // The sender lives as long as `self`.
            let _ = self.has_decided.subscribe().wait_for(|has_decided| *has_decided).await;
        }
    }

    /// The result of `/health/ready`: `Ok`, or the reason why requests would fail or have to wait.
    ///
    /// A router whose region has just stopped responding holds its requests, and stays ready for as long. All routers
    /// would otherwise leave their load balancer together.
    pub(crate) fn readiness(&self) -> Result<(), &'static str> {
        let region = self.routing_state.borrow().region;
        let last_response = self.selector().summary(region, self.uptime()).last_response;
        let is_holding =
            last_response.is_some_and(|last| self.uptime() < last + self.config.request_timeout);
        if !is_holding && self.pick(region, &[]).is_none() {
            return Err("no node answers");
        }
        if !*self.has_decided.borrow() {
            return Err("the router is asking the regions where its traffic belongs");
        }
        let nodes = self.nodes().clone();
        let mut selector = self.selector();
        let now = self.uptime();
        // A probe may have succeeded since the last decision.
        probe::report_currency(&mut selector, region, &nodes, now);
        if selector.is_starting(now) {
            return Err("the router's region is catching up with the others");
        }
        Ok(())
    }
}
