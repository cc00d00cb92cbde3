//! Asks each node that the command names whether it is ready.
//!
//! Tested by `tests/operations/cluster/test_status.py`.

use crate::admin::ask::Cluster;
use crate::admin::faults::Survey;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, StatusCode};
use meridian_admin::health::nodes::{NodeCheck, NodeOutcome};
use meridian_admin::types::ClusterStatus;
use std::time::Duration;

/// A node that hangs delays the command by this much.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a node that its peers report as alive, which may only be busy.
const SECOND_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn query(cluster: &Cluster) -> Vec<NodeCheck> {
    let requests = cluster.named_nodes().into_iter().map(async |named| {
        let outcome = readiness(cluster, &named.1, FIRST_TIMEOUT).await;
        NodeCheck { node: named.0, admin: named.1, outcome }
    });
    join_all(requests).await
}

async fn readiness(cluster: &Cluster, url: &str, timeout: Duration) -> NodeOutcome {
    let client = cluster.client(url, timeout);
    match client.call(Method::GET, "/health/ready", Bytes::new(), timeout).await {
        Ok(response) if response.status().is_success() => NodeOutcome::Ready,
        Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => {
            NodeOutcome::NotReady(String::from_utf8_lossy(response.body()).trim().to_owned())
        }
        Ok(response) => NodeOutcome::Unchecked(format!("it responds with {}", response.status())),
        Err(error) => NodeOutcome::Unchecked(error.to_string()),
    }
}

/// Gives the nodes that should have responded more time, and marks those whose faults remain unknown.
pub(super) async fn complete(
    cluster: &Cluster,
    status: &ClusterStatus,
    survey: &mut Survey,
    checks: &mut [NodeCheck],
) {
    let url = |check: &NodeCheck| cluster.client(&check.admin, FIRST_TIMEOUT).url();
    let expected = checks.iter().filter(|check| !check.is_known_absent(status));
    let expected = Vec::from_iter(expected.map(url));
    let retries = checks.iter_mut().map(async |check| {
        if matches!(check.outcome, NodeOutcome::Unchecked(_)) && !check.is_known_absent(status) {
            check.outcome = readiness(cluster, &check.admin, SECOND_TIMEOUT).await;
        }
    });
    tokio::join!(join_all(retries), survey.retry(cluster, &expected));
    for check in checks.iter_mut().filter(|check| check.outcome == NodeOutcome::Ready) {
        let admin = url(check);
        if let Some(missed) = survey.unreached.iter().find(|it| it.admin == admin) {
            check.outcome =
                NodeOutcome::Unchecked(format!("its faults are unknown: {}", missed.reason));
        }
    }
}
