//! Collects the evidence: one request to each node and router, and three more to one node of each region. A
//! prediction also asks one node for the outage records.
//!
//! # Invariants
//!
//! - Gathering changes nothing and wakes no partition, and the number of requests does not depend on the number of
//!   tables.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::objectives::add_records;
use super::predict::predict;
use crate::client::{AdminClient, CallError};
use crate::cluster_model::evidence::Evidence;
use crate::health::routers::RouterCheck;
use crate::types::{
    Measurements, NodeEvidence, Objectives, OutageRecords, Readiness, ReadinessQuery,
};
use crate::{calls, objectives};
use anyhow::anyhow;
use futures_util::future::{BoxFuture, join, join_all, join3};
use futures_util::stream::{FuturesUnordered, StreamExt};
use meridian_client::cluster_file::Cluster;
use meridian_client::operator_key;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for the clients of [`Sources`].
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a small response. A server that hangs delays the prediction by this much.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take for the outage records before another one is also asked.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(500);

/// The admin listeners to ask.
pub struct Sources {
    pub nodes: Vec<AdminClient>,
    pub routers: Vec<AdminClient>,
}

impl Sources {
    /// The nodes and the routers of a cluster file, with its secret or the process's access key.
    pub fn of(cluster: &Cluster) -> Sources {
        let client = |url: &str| {
            let client = AdminClient::new(url, cluster.secret.clone(), TIMEOUT);
            match operator_key::get() {
                Some(key) => client.with_access_key(key.clone()),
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

/// Fails if no node provides its view.
pub fn gather_from(sources: Sources) -> BoxFuture<'static, anyhow::Result<Readiness>> {
    Box::pin(async move { Ok(predict(&gather_for_prediction(sources).await?)) })
}

/// The evidence of [`gather_from`], for a caller that adds to it.
pub fn gather_for_prediction(sources: Sources) -> BoxFuture<'static, anyhow::Result<Evidence>> {
    Box::pin(async move {
        let (evidence, outages) = join(ask_cluster(&sources), ask_outages(&sources.nodes)).await;
        let mut evidence = evidence?;
        add_outages(&mut evidence, outages);
        Ok(evidence)
    })
}

/// Every node has the records of all regions.
async fn ask_outages(clients: &[AdminClient]) -> Result<OutageRecords, CallError> {
    let call = calls::outage_records();
    let mut requests = Vec::new();
    for client in clients {
        requests.push(client.send(&call));
    }
    first_records(requests).await
}

/// Starts the next request only if the earlier ones fail or are slow, because a response can have several megabytes.
async fn first_records<F>(mut requests: Vec<F>) -> Result<OutageRecords, CallError>
where
    F: Future<Output = Result<OutageRecords, CallError>>,
{
    requests.reverse();
    let mut asked = FuturesUnordered::new();
    let mut failure = None;
    loop {
        asked.extend(requests.pop());
        match tokio::time::timeout(NEXT_NODE_DELAY, asked.next()).await {
            Ok(Some(Ok(outages))) => return Ok(outages),
            Ok(Some(Err(error))) => failure = Some(error),
            Ok(None) => return failure.map_or(Ok(OutageRecords::default()), Err),
            Err(_) => {}
        }
    }
}

fn add_outages(evidence: &mut Evidence, outages: Result<OutageRecords, CallError>) {
    match outages {
        Ok(outages) => add_records(evidence, outages),
        Err(error) if evidence.objectives.values().any(|it| it.rto_ms_max.is_some()) => {
            evidence.problems.push(format!(
                "the RTO objectives were not checked, because the outage records cannot be read: {error}"
            ));
        }
        Err(_) => {}
    }
}

/// The evidence of [`gather_from`], without the outage records, which the assessment of tables does not need.
pub fn gather_evidence(sources: Sources) -> BoxFuture<'static, anyhow::Result<Evidence>> {
    Box::pin(async move { ask_cluster(&sources).await })
}

async fn ask_cluster(sources: &Sources) -> anyhow::Result<Evidence> {
    let mut routers = Vec::new();
    for client in &sources.routers {
        routers.push(RouterCheck::query(client, SHORT_TIMEOUT));
    }
    let (evidence, routers) = join(ask_nodes(&sources.nodes), join_all(routers)).await;
    let mut evidence = evidence?;
    add_routers(&mut evidence, routers);
    Ok(evidence)
}

async fn ask_node(client: &AdminClient) -> Result<NodeEvidence, CallError> {
    let call = calls::readiness_evidence(&ReadinessQuery { node_only: true });
    client.send_within(&call, SHORT_TIMEOUT).await
}

async fn ask_nodes(clients: &[AdminClient]) -> anyhow::Result<Evidence> {
    let asked = Vec::from_iter(clients.iter().map(ask_node));
    let responses = join_all(asked).await;
    let mut evidence = Evidence::default();
    let mut errors = Vec::new();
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
    Err(match errors.into_iter().max_by_key(CallError::is_denied) {
        Some(error) => error.into(),
        None => anyhow!("no node is ready; see `meridian status`"),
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
    let objectives = calls::objectives();
    let measurements = calls::measurements();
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
    let mut has_measurements = false;
    for response in responses {
        has_measurements |= response.measurements.is_ok();
        add_region(evidence, &mut stored, response);
    }
    evidence.objectives = objectives::merged(stored).tables;
    if !has_measurements && evidence.objectives.values().any(|it| it.rto_ms_max.is_some()) {
        let problem =
            "the RTO objectives were not checked, because no region reported its measured RTOs";
        evidence.problems.push(problem.to_owned());
    }
}

fn add_region(evidence: &mut Evidence, stored: &mut Vec<Objectives>, response: RegionResponse) {
    let RegionResponse { node, objectives, measurements } = response;
    let region = &node.region;
    match objectives {
        Ok(objectives) => stored.push(objectives),
        Err(error) => {
            evidence.problems.push(format!("cannot read the objectives in {region}: {error}"));
        }
    }
    match measurements {
        Ok(all) => evidence.measurements.extend(all.measurements),
        Err(error) => {
            evidence.concerns.push(format!("cannot read the measured RTOs in {region}: {error}"));
        }
    }
    evidence.nodes.retain(|known| known.node != node.node);
    evidence.nodes.push(node);
}

fn add_routers(evidence: &mut Evidence, routers: Vec<RouterCheck>) {
    if routers.is_empty() {
        evidence.concerns.push(
            "no router was checked, so clients are assumed to move to the oldest surviving region; list the routers \
             in the cluster file"
                .to_owned(),
        );
    }
    for RouterCheck { admin: url, status, .. } in routers {
        match status {
            Ok(status) => {
                if status.failover_order.is_none() {
                    evidence.concerns.push(format!(
                        "the router at {url} was checked only in part, because it requires the cluster secret"
                    ));
                }
                evidence.routers.push((url, status));
            }
            Err(error) => {
                evidence.problems.push(format!("the router at {url} was not checked: {error}"));
                evidence.unchecked_routers.push(url);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Objective, TableObjective};

    #[tokio::test(start_paused = true)]
    async fn another_node_is_asked_for_the_records_only_after_a_slow_one() {
        let request = |node: u64, delay_ms: u64| async move {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            Ok(OutageRecords { recorded_since_ms: Some(node), ..OutageRecords::default() })
        };
        let requests = vec![request(1, 60_000), request(2, 100), request(3, 1)];
        assert_eq!(first_records(requests).await.unwrap().recorded_since_ms, Some(2));
    }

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

    #[test]
    fn an_rto_objective_is_not_ready_if_the_measurements_cannot_be_read() {
        let objective = TableObjective { rto_ms_max: Some(1_000), rpo_ms_max: None };
        let region = RegionResponse {
            node: NodeEvidence::default(),
            objectives: Ok(Objectives {
                tables: [("t".to_owned(), objective)].into(),
                ..Objectives::default()
            }),
            measurements: Err(CallError::Broken { address: "a".to_owned() }),
        };
        let mut evidence = Evidence::default();
        add_regions(&mut evidence, [region]);
        assert!(evidence.problems[0].starts_with("the RTO objectives were not checked"));
    }
}
