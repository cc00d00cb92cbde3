//! Collects the evidence: one request to each node and router, and three more to one node of each region.
//!
//! # Invariants
//!
//! - It changes nothing and wakes no partition, and the number of requests does not depend on the number of tables.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::evidence::Evidence;
use super::predict::predict;
use crate::client::{AdminClient, CallError};
use crate::health::routers::status_of_metrics;
use crate::types::{
    Measurements, NodeEvidence, Objectives, Readiness, ReadinessQuery, RouterStatus,
};
use crate::{calls, objectives};
use anyhow::anyhow;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all, join3};
use http::Method;
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_key;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for the clients of [`Sources`].
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a small response. A server that hangs delays the prediction by this much.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The admin listeners to ask.
pub struct Sources {
    pub nodes: Vec<AdminClient>,
    pub routers: Vec<AdminClient>,
}

impl Sources {
    fn of(cluster: &Cluster) -> Sources {
        let client = |url: &str| {
            let client = AdminClient::new(url, cluster.secret.clone(), TIMEOUT);
            match operator_key::get() {
                Some(key) => client.signing(key.clone()),
                None => client,
            }
        };
        Sources {
            nodes: cluster.nodes().map(|(_, node)| client(&node.admin)).collect(),
            routers: cluster.all_router_admins().iter().map(|url| client(url)).collect(),
        }
    }
}

/// Asks the nodes and the routers of a cluster file, with its secret or the process's access key; see [`gather_from`].
pub async fn gather(cluster: &Cluster) -> anyhow::Result<Readiness> {
    gather_from(Sources::of(cluster)).await
}

/// Fails if no node provides its view, for example because their release precedes 0.5.0.
pub fn gather_from(sources: Sources) -> BoxFuture<'static, anyhow::Result<Readiness>> {
    Box::pin(async move {
        let routers = Vec::from_iter(sources.routers.iter().map(ask_router));
        let (evidence, routers) = join(ask_nodes(&sources.nodes), join_all(routers)).await;
        let mut evidence = evidence?;
        add_routers(&mut evidence, routers);
        Ok(predict(&evidence))
    })
}

fn is_denied(error: &CallError) -> bool {
    matches!(error, CallError::Refused { status: 401 | 403, .. })
}

fn is_unsupported(error: &CallError) -> bool {
    matches!(error, CallError::Refused { status: 404, .. })
}

async fn ask_node(client: &AdminClient) -> Result<NodeEvidence, CallError> {
    let call = calls::readiness_evidence(&ReadinessQuery { node_only: true });
    client.send_within(&call, SHORT_TIMEOUT).await
}

async fn ask_nodes(clients: &[AdminClient]) -> anyhow::Result<Evidence> {
    let asked = Vec::from_iter(clients.iter().map(ask_node));
    let responses = join_all(asked).await;
    let (mut evidence, mut errors) = (Evidence::default(), Vec::new());
    // A node that is not ready may lack tables.
    let mut ready: BTreeMap<String, Vec<&AdminClient>> = BTreeMap::new();
    for (client, response) in clients.iter().zip(responses) {
        match response {
            // Two URLs can name one node.
            Ok(node) if evidence.nodes.iter().any(|known| known.node == node.node) => {}
            Ok(node) => {
                if node.is_ready {
                    ready.entry(node.region.clone()).or_default().push(client);
                }
                evidence.nodes.push(node);
            }
            Err(error) => {
                let url = client.url();
                evidence.concerns.push(format!("the node at {url} was not checked: {error}"));
                errors.push(error);
            }
        }
    }
    let asked = Vec::from_iter(ready.into_values().map(ask_region));
    let responses = join_all(asked).await.into_iter();
    add_regions(&mut evidence, responses.filter_map(|it| it.map_err(|it| errors.push(it)).ok()));
    if evidence.nodes.iter().any(|node| node.view.is_some()) {
        return Ok(evidence);
    }
    Err(match errors.into_iter().max_by_key(|error| (is_denied(error), is_unsupported(error))) {
        Some(error) if is_unsupported(&error) => {
            anyhow!(
                "the nodes cannot report their readiness, because their release precedes 0.5.0; upgrade them"
            )
        }
        Some(error) => error.into(),
        None => anyhow!("no node is ready; see `meridian admin status`"),
    })
}

struct RegionResponse {
    node: NodeEvidence,
    objectives: Result<Objectives, CallError>,
    measurements: Result<Measurements, CallError>,
}

/// Asks the ready nodes of a region in turn.
async fn ask_region(clients: Vec<&AdminClient>) -> Result<RegionResponse, CallError> {
    let view = calls::readiness_evidence(&ReadinessQuery::default());
    let (objectives, measurements) = (calls::objectives(), calls::measurements());
    let mut failure = None;
    for client in clients {
        let (node, objectives, measurements) =
            join3(client.send(&view), client.send(&objectives), client.send(&measurements)).await;
        match node {
            Ok(node) => return Ok(RegionResponse { node, objectives, measurements }),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.expect("a region is listed only with a node"))
}

fn add_regions(evidence: &mut Evidence, responses: impl IntoIterator<Item = RegionResponse>) {
    let mut stored = Vec::new();
    for response in responses {
        add_region(evidence, &mut stored, response);
    }
    evidence.objectives = objectives::merged(stored).tables;
}

fn add_region(evidence: &mut Evidence, stored: &mut Vec<Objectives>, response: RegionResponse) {
    let RegionResponse { node, objectives, measurements } = response;
    let region = &node.region;
    match objectives {
        Ok(objectives) => stored.push(objectives),
        Err(error) if is_unsupported(&error) => {}
        Err(error) => {
            evidence.problems.push(format!("cannot read the objectives in {region}: {error}"));
        }
    }
    match measurements {
        Ok(all) => evidence.measurements.extend(all.measurements),
        Err(error) if is_unsupported(&error) => {}
        Err(error) => {
            evidence.concerns.push(format!("cannot read the measured RTOs in {region}: {error}"));
        }
    }
    evidence.nodes.retain(|known| known.node != node.node);
    evidence.nodes.push(node);
}

/// A router accepts no access keys, but its metrics need no credentials.
async fn ask_router(client: &AdminClient) -> (String, Result<RouterStatus, CallError>) {
    let call = calls::router_status();
    let status = match client.send_within(&call, SHORT_TIMEOUT).await {
        Err(error) if is_denied(&error) => {
            let page = client.call(Method::GET, "/metrics", Bytes::new(), SHORT_TIMEOUT).await.ok();
            page.and_then(|it| status_of_metrics(&String::from_utf8_lossy(it.body()))).ok_or(error)
        }
        status => status,
    };
    (client.url(), status)
}

fn add_routers(evidence: &mut Evidence, routers: Vec<(String, Result<RouterStatus, CallError>)>) {
    if routers.is_empty() {
        evidence.concerns.push(
            "no router was checked, so clients are assumed to move to the oldest surviving region; list the routers \
             in the cluster file"
                .to_owned(),
        );
    }
    for (url, status) in routers {
        match status {
            Ok(status) => {
                if status.failover_order.is_none() {
                    evidence.concerns.push(format!(
                        "the router at {url} was checked only in part, because it requires the cluster secret or its \
                         release precedes 0.5.0"
                    ));
                }
                evidence.routers.push((url, status));
            }
            Err(error) => {
                evidence.problems.push(format!("the router at {url} was not checked: {error}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Objective, TableObjective};

    #[test]
    fn an_objective_that_only_a_stale_region_has_is_ignored() {
        let region = |revision, name: &str| RegionResponse {
            node: NodeEvidence::default(),
            objectives: Ok(Objectives {
                objectives: vec![Objective { name: name.to_owned(), ..Objective::default() }],
                tables: [(name.to_owned(), TableObjective::default())].into(),
                revision,
                ..Objectives::default()
            }),
            measurements: Ok(Measurements::default()),
        };
        let mut evidence = Evidence::default();
        add_regions(&mut evidence, [region(9, "current"), region(3, "removed")]);
        assert_eq!(Vec::from_iter(evidence.objectives.keys()), ["current"]);
    }
}
