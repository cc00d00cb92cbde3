//! Probes the cluster for the permissions of a set of credentials. The console evaluates no policies itself.
//!
//! Each probe goes to all nodes concurrently, so that a region that is down causes no delay.
//!
//! Tested by `tests/console/test_console_access.py`.

use super::credentials::Credentials;
use anyhow::{bail, ensure};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use meridian_admin::ErrorCode;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_client::cluster_file::{Cluster, Node};
use meridian_client::dynamo::{Operation, Outcome, is_refusal};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a probe that a page waits for.
const PAGE_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout for a probe at startup or sign-in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(5);

/// A permission of the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Read,
    Operate,
}

impl Permission {
    pub fn name(self) -> &'static str {
        match self {
            Permission::Read => "read",
            Permission::Operate => "operate",
        }
    }

    /// A call that needs the permission and changes nothing. No table can be named `-`.
    fn probe(self) -> Call<Value> {
        match self {
            Permission::Read => calls::regions().verbatim(),
            Permission::Operate => calls::conflicts("-").verbatim(),
        }
    }
}

/// Returns the first conclusive result of the probes, if one arrives in time.
pub async fn first_conclusive_result<T>(
    probes: impl IntoIterator<Item = impl Future<Output = Option<T>>>,
    time: Duration,
) -> Option<T> {
    let mut pending: FuturesUnordered<_> = probes.into_iter().collect();
    let conclusive = async {
        loop {
            if let Some(result) = pending.next().await? {
                return Some(result);
            }
        }
    };
    timeout(time, conclusive).await.ok()?
}

/// Returns `None` if no node responds.
pub async fn has_permission(
    credentials: &Credentials,
    cluster: &Cluster,
    permission: Permission,
) -> Option<bool> {
    let probes: Vec<_> =
        cluster.nodes().map(|(_, node)| node_permits(credentials, node, permission)).collect();
    first_conclusive_result(
        probes,
        if permission == Permission::Read { PAGE_TIMEOUT } else { SIGN_IN_TIMEOUT },
    )
    .await
}

async fn node_permits(
    credentials: &Credentials,
    node: &Node,
    permission: Permission,
) -> Option<bool> {
    match credentials.admin(&node.admin).send(&permission.probe()).await {
        Ok(_) => Some(true),
        Err(CallError::Refused { code: ErrorCode::TableNotFound, .. }) => Some(true),
        Err(CallError::Refused { status: 403, .. }) => Some(false),
        Err(_) => None,
    }
}

/// Whether the node's DynamoDB API accepts the signature, regardless of what the policies allow.
async fn api_accepts(credentials: &Credentials, region: &str, node: &Node) -> Option<bool> {
    let client = credentials.api(&node.endpoint, region).ok()?;
    match client.call(Operation::ListTables, &json!({"Limit": 1})).await {
        Outcome::Ok(_) => Some(true),
        Outcome::Failed { code, .. } if is_refusal(&code) => Some(code == "AccessDeniedException"),
        Outcome::NotSent(_) | Outcome::Failed { .. } | Outcome::Unknown(_) => None,
    }
}

async fn requires_keys(region: &str, node: &Node) -> Option<bool> {
    api_accepts(&Credentials::default(), region, node).await.map(|accepts| !accepts)
}

/// Whether the cluster has a secret or requires access keys, or `None` if no node responds.
pub async fn is_protected(cluster: &Cluster) -> Option<bool> {
    async fn probe_node(region: &str, node: &Node) -> Option<bool> {
        let is_open = node_permits(&Credentials::default(), node, Permission::Read).await?;
        Some(!is_open || requires_keys(region, node).await?)
    }
    let probes: Vec<_> = cluster.nodes().map(|(region, node)| probe_node(region, node)).collect();
    first_conclusive_result(probes, PAGE_TIMEOUT).await
}

/// Fails unless a node responds, and all that respond refuse unsigned requests.
pub async fn all_require_keys(cluster: &Cluster) -> anyhow::Result<()> {
    let probe_node = |(region, node)| timeout(SIGN_IN_TIMEOUT, requires_keys(region, node));
    let responses = join_all(cluster.nodes().map(probe_node).collect::<Vec<_>>()).await;
    for ((_, node), response) in cluster.nodes().zip(&responses) {
        if *response == Ok(Some(false)) {
            bail!("node {} accepts unsigned requests; set require_access_keys = true", node.id);
        }
    }
    ensure!(
        responses.contains(&Ok(Some(true))),
        "cannot verify this, because no node is responding"
    );
    Ok(())
}

/// Whether a node has verified the signature of an access key, or `None` if no node responds.
pub async fn is_authentic(credentials: &Credentials, cluster: &Cluster) -> Option<bool> {
    async fn probe_node(credentials: &Credentials, region: &str, node: &Node) -> Option<bool> {
        // The admin API does not know the keys of a credentials file, and the DynamoDB API may check no keys at all.
        Some(
            node_permits(credentials, node, Permission::Read).await?
                || (requires_keys(region, node).await?
                    && api_accepts(credentials, region, node).await?),
        )
    }
    let probes: Vec<_> =
        cluster.nodes().map(|(region, node)| probe_node(credentials, region, node)).collect();
    first_conclusive_result(probes, SIGN_IN_TIMEOUT).await
}
