//! `admin cluster init`.
//!
//! Tested by `tests/operations/cluster/test_command_line.py`.

use super::ask::Cluster;
use anyhow::anyhow;
use meridian_client::admin::CallError;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

const PATH: &str = "/admin/cluster/init";
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// What precedes the cluster id when a node refuses a second bootstrap, in this release and in 0.2.0.
const ALREADY_BOOTSTRAPPED: [&str; 2] =
    ["the cluster was already bootstrapped, as ", "the cluster was founded already, as "];

pub(super) async fn run(cluster: &Cluster, nodes: Option<u64>) -> anyhow::Result<Value> {
    cluster.change(PATH, &json!({ "nodes": nodes }), None).await
}

/// Retries until the cluster is bootstrapped. That is safe, because an attempt completes an earlier one.
pub(super) async fn if_needed(cluster: &Cluster, nodes: Option<u64>) -> anyhow::Result<Value> {
    let mut last_reason = "no node responds".to_owned();
    let attempts = async {
        loop {
            let error = match run(cluster, nodes).await {
                Ok(mut response) => {
                    response["already_bootstrapped"] = json!(false);
                    return Ok(response);
                }
                Err(error) => error,
            };
            if let Some(CallError::Refused { status, text }) = error.downcast_ref() {
                if let Some(id) = existing_cluster(text) {
                    return Ok(json!({"cluster_id": id, "already_bootstrapped": true}));
                }
                if matches!(status, 400 | 403 | 404) {
                    return Err(error);
                }
            }
            let reason = format!("{error:#}");
            if reason != last_reason {
                let _ = writeln!(std::io::stderr(), "waiting to bootstrap the cluster: {reason}");
                last_reason = reason;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    };
    let result = tokio::time::timeout(cluster.time(), attempts).await;
    result.unwrap_or_else(|_| {
        let timeout = humantime::format_duration(cluster.time());
        Err(anyhow!("the bootstrap is not confirmed after {timeout}: {last_reason}"))
    })
}

fn existing_cluster(refusal: &str) -> Option<&str> {
    let rest = ALREADY_BOOTSTRAPPED.iter().find_map(|words| refusal.strip_prefix(words))?;
    rest.split(|c: char| !c.is_ascii_hexdigit()).next()
}
