//! `admin operations`: lists, follows and cancels long operations.

use super::ask::Cluster;
use anyhow::{Context, bail};
use clap::Subcommand;
use meridian_admin::types::{CancelRequest, OperationState, Operations};
use meridian_admin::{Body, calls};
use meridian_drill::errln;
use serde_json::Value;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The operations, and a warning for each region that did not respond.
async fn collect(cluster: &Cluster) -> anyhow::Result<(Operations, Vec<String>)> {
    let mut responses = Vec::new();
    let mut failures = Vec::new();
    for (region, response) in cluster.query_each_region(&calls::operations()).await {
        match response {
            Ok(response) => responses.push(response),
            Err(error) => failures.push((region.unwrap_or("a node".to_owned()), error)),
        }
    }
    if responses.is_empty()
        && let Some((_, error)) = failures.pop()
    {
        return Err(error);
    }
    let warning = |(region, error)| format!("the operations of {region} are not listed: {error}");
    Ok((Operations::merged(responses), failures.into_iter().map(warning).collect()))
}

/// Long operations.
#[derive(Debug, Subcommand)]
pub enum OperationsCommand {
    /// Cancel an operation that is listed as cancellable.
    Cancel {
        /// Its id, such as drain/4.
        id: String,
    },
}

pub(super) async fn list(cluster: &Cluster) -> anyhow::Result<Value> {
    let (operations, warnings) = collect(cluster).await?;
    warnings.iter().for_each(|warning| errln!("warning: {warning}"));
    Ok(operations.to_json())
}

pub(super) async fn cancel(cluster: &Cluster, id: String) -> anyhow::Result<Value> {
    cluster
        .send_change_where_known(&calls::cancel_operation(&CancelRequest { id }).verbatim())
        .await
}

/// Prints the progress of an operation until it has ended, and fails unless it completes.
pub(super) async fn follow(cluster: &Cluster, id: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut last_printed = String::new();
    let continuation_hint = || {
        format!(
            "{id} continues without this command: repeat it to wait again, or see `admin operations`"
        )
    };
    while began.elapsed() < cluster.timeout() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (listed, _) = collect(cluster).await.with_context(continuation_hint)?;
        let Some(operation) = listed.operations.into_iter().find(|it| it.id == id) else {
            continue;
        };
        match operation.state {
            OperationState::Completed => return Ok(()),
            OperationState::Running if operation.progress == last_printed => {}
            OperationState::Running => errln!("{}", operation.progress),
            OperationState::Cancelled => bail!("{id} was cancelled"),
            _ => bail!("{id} failed: {}", operation.progress),
        }
        last_printed = operation.progress;
    }
    bail!("{last_printed}; {}", continuation_hint())
}
