//! How a drill's clients reach the cluster: through a router, or through a load balancer or a DNS name.
//!
//! # Invariants
//!
//! - Everything is learned from responses to the clients' URL, so a load balancer needs no admin interface.
//!
//! Tested by `rehearsal.rs`, and with HAProxy by `tests/operations/drills/test_load_balancer.py`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::try_join_all;
use http::{Request, header};
use http_body_util::Full;
use meridian_client::cluster_file::Cluster;
use meridian_client::dynamo::{Client, Operation, Outcome};
use meridian_client::http::{Endpoint, NODE_HEADER, authority, trust_load_balancer};
use serde_json::json;

use crate::cluster::admin::QUICK_TIMEOUT;
use crate::workload::load::retry;

/// The clients of a load balancer replace each connection after this time. Otherwise they would never follow a change
/// in DNS while the old region responds.
pub const CONNECTION_AGE_MAX: Duration = Duration::from_secs(5);
/// Longest wait for a load balancer to have a healthy backend.
const BACKEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of new connections that must lead to the same region.
const SAMPLED_CONNECTIONS: usize = 8;

/// What the clients' URL leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ingress {
    /// The router of the cluster file.
    Router,
    /// A load balancer in front of routers, any of which may fail with its region.
    BalancedRouters,
    /// A load balancer in front of the nodes. No handover protects its clients.
    Nodes,
}

impl Ingress {
    /// `via` is the URL of `--via`. A cluster file without `router_admin` may name a load balancer as its router.
    pub async fn detect(cluster: &Cluster, via: Option<&str>) -> anyhow::Result<Ingress> {
        let may_be_balancer = cluster.router_admin.is_none() && cluster.regions.len() > 1;
        if via.is_none() && !may_be_balancer {
            return Ok(Ingress::Router);
        }
        via.map(trust_load_balancer).transpose()?;
        let url = via.unwrap_or(&cluster.router);
        let is_node = retry(BACKEND_TIMEOUT, async || leads_to_node(url).await).await;
        match is_node {
            Ok(true) => Ok(Ingress::Nodes),
            // A proxy in front of the cluster file's router need not pass health checks through.
            _ if via.is_none() => Ok(Ingress::Router),
            Ok(false) => Ok(Ingress::BalancedRouters),
            Err(error) => {
                Err(error.context(format!("--via {url} leads to no ready router or node")))
            }
        }
    }

    pub fn is_balanced(self) -> bool {
        self != Ingress::Router
    }

    /// The subject of a sentence about where requests go.
    pub fn name(self) -> &'static str {
        if self.is_balanced() { "the load balancer" } else { "the router" }
    }
}

/// Whether a node responds at the URL itself, without a router in between.
async fn leads_to_node(url: &str) -> anyhow::Result<bool> {
    let endpoint = Endpoint::new(authority(url)?);
    let request = Request::get("/health/ready").header(header::HOST, endpoint.host());
    let response = endpoint.call(request.body(Full::default())?, QUICK_TIMEOUT).await?;
    ensure!(response.status().is_success(), "/health/ready returned {}", response.status());
    Ok(response.headers().contains_key(NODE_HEADER))
}

/// The one region to which new connections to `cluster.router` lead, or `None` if a response names no region. `table`
/// need not exist.
pub async fn serving_region(cluster: &Cluster, table: &str) -> anyhow::Result<Option<String>> {
    let url = &cluster.router;
    let regions = try_join_all((0..SAMPLED_CONNECTIONS).map(|_| responding_region(url, table)));
    let regions: Option<BTreeSet<String>> = regions.await?.into_iter().collect();
    let Some(mut regions) = regions else { return Ok(None) };
    ensure!(
        regions.len() == 1,
        "{url} spreads its connections over {}, but a drill follows the clients of one region; make one region \
         the primary and the others backups",
        Vec::from_iter(regions).join(" and ")
    );
    let region = regions.pop_first().unwrap_or_default();
    cluster.region(&region).with_context(|| format!("{url} leads to another cluster"))?;
    Ok(Some(region))
}

/// Waits until [`serving_region`] has a result, and fails if the responses name no region.
pub async fn await_serving_region(cluster: &Cluster, table: &str) -> anyhow::Result<String> {
    let region = retry(BACKEND_TIMEOUT, async || serving_region(cluster, table).await).await?;
    region.with_context(|| {
        format!(
            "the responses of {} name no region, so the drill could not see its clients move; check that the URL is \
             not an admin port, and that every load balancer or proxy passes the header x-meridian-region",
            cluster.router
        )
    })
}

async fn responding_region(url: &str, table: &str) -> anyhow::Result<Option<String>> {
    let client = Client::with_timeout(url, QUICK_TIMEOUT)?;
    let request = json!({ "TableName": table });
    match client.call_with_region(Operation::DescribeTable, &request).await {
        (Outcome::NotSent(reason) | Outcome::Unknown(reason), None) => {
            bail!("{url} does not respond: {reason}")
        }
        (Outcome::Failed { code, .. }, None) if code == "ServiceUnavailableException" => {
            bail!("{url} reaches no region")
        }
        (_, region) => Ok(region),
    }
}
