//! `admin cluster init`.
//!
//! Tested by `tests/operations/cluster/test_command_line.py`.

use crate::admin::ask::Cluster;
use crate::admin::membership::regions::{Role, set_role};
use anyhow::{Context, anyhow};
use clap::Subcommand;
use meridian_admin::client::CallError;
use meridian_admin::types::InitRequest;
use meridian_admin::{ErrorCode, calls};
use serde_json::{Value, json};
use std::io::Write;
use std::time::{Duration, Instant};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Bootstrap the cluster, once, from the nodes that have discovered each other.
    Init {
        /// Refuse unless exactly this many nodes are known.
        #[arg(long)]
        nodes: Option<u64>,
        /// Succeed if the cluster is already bootstrapped, and wait for nodes that are still starting, for at most
        /// --timeout.
        #[arg(long)]
        if_needed: bool,
        /// Make this region a witness; may be repeated.
        #[arg(long, value_name = "REGION")]
        witness: Vec<String>,
    },
}

pub(in crate::admin) async fn run(cluster: &Cluster, nodes: Option<u64>) -> anyhow::Result<Value> {
    cluster.send_change(&calls::init_cluster(&InitRequest { nodes }).verbatim(), None).await
}

/// Retries until the cluster is bootstrapped. Retrying is safe, because each attempt continues the previous one.
pub(in crate::admin) async fn if_needed(
    cluster: &Cluster,
    nodes: Option<u64>,
) -> anyhow::Result<Value> {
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
            if let Some(CallError::Refused { status, code, cluster_id, .. }) = error.downcast_ref()
            {
                if *code == ErrorCode::AlreadyBootstrapped {
                    return Ok(json!({"cluster_id": cluster_id, "already_bootstrapped": true}));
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
    let result = tokio::time::timeout(cluster.timeout(), attempts).await;
    result.unwrap_or_else(|_| {
        let timeout = humantime::format_duration(cluster.timeout());
        Err(anyhow!("the bootstrap is not confirmed after {timeout}: {last_reason}"))
    })
}

/// Retries while the groups of the new cluster elect their leaders.
pub(in crate::admin) async fn declare_witness(
    cluster: &Cluster,
    region: &str,
) -> anyhow::Result<()> {
    let began = Instant::now();
    while let Err(error) = set_role(cluster, region, Role::Witness).await {
        let is_final =
            matches!(error.downcast_ref(), Some(CallError::Refused { status: 400..500, .. }));
        if is_final || began.elapsed() >= cluster.timeout() {
            return Err(error).with_context(|| {
                format!("the cluster is bootstrapped, but {region} is not a witness: see `region set-role`")
            });
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
    Ok(())
}
