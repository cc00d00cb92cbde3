//! The end of `admin region failback`, which offers to return the write regions that the outage moved.
//!
//! Tested by `tests/operations/regions/test_way_back.py`.

use crate::admin::ask::Cluster;
use anyhow::Context;
use meridian_admin::types::{Failback, MoveRequest};
use meridian_admin::{Body, calls};
use meridian_drill::errln;
use serde_json::{Value, json};
use std::io::{IsTerminal, Write, stderr, stdin, stdout};
use std::time::Duration;

/// Timeout for the prompt, because a script can inherit a terminal that nobody watches.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct WriteRegionArgs {
    /// Also return the write regions that a failover or an evacuation moved away. On a terminal, the
    /// default is to ask.
    #[arg(long)]
    return_write_regions: bool,
    /// Leave those write regions where they are, without asking.
    #[arg(long, conflicts_with = "return_write_regions")]
    keep_write_regions: bool,
}

/// Returns the command's output, in which the tables that were moved are `returned_tables`.
pub(super) async fn offer_return(
    cluster: &Cluster,
    mut failback: Failback,
    args: &WriteRegionArgs,
) -> anyhow::Result<Value> {
    if failback.displaced_tables.is_empty() {
        return Ok(failback.to_json());
    }
    let region = failback.region.clone();
    let names = failback.displaced_tables.join(",");
    let command = format!("meridian admin table move {names} --to {region}");
    errln!("{region} was the write region of these tables before it left service: {names}");
    if !should_return(args).await? {
        errln!(
            "until they return, transactions with other tables can be refused. To return them: {command}"
        );
        return Ok(failback.to_json());
    }
    let returned = move_back(cluster, &mut failback).await?;
    let mut output = failback.to_json();
    output["returned_tables"] = json!(returned);
    Ok(output)
}

/// Makes the region the write region of its displaced tables again, and returns their names.
pub async fn move_back(cluster: &Cluster, failback: &mut Failback) -> anyhow::Result<Vec<String>> {
    let tables = std::mem::take(&mut failback.displaced_tables);
    if tables.is_empty() {
        return Ok(tables);
    }
    let region = &failback.region;
    let command = format!("meridian admin table move {} --to {region}", tables.join(","));
    let request = MoveRequest { tables, write_region: Some(region.clone()) };
    let moved = cluster.send_change_where_known(&calls::move_tables(&request)).await.with_context(|| {
        format!(
            "{region} is in service, but its write regions were not returned. Repeat this command, or run `{command}`"
        )
    })?;
    Ok(moved.tables)
}

async fn should_return(args: &WriteRegionArgs) -> anyhow::Result<bool> {
    if args.return_write_regions {
        return Ok(true);
    }
    let is_interactive = stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal();
    if args.keep_write_regions || !is_interactive {
        return Ok(false);
    }
    let limit = PROMPT_TIMEOUT.as_secs();
    let _ = write!(
        stderr(),
        "Return them now? That holds their writes briefly. The default applies after {limit} s. [y/N] "
    );
    // Use a thread, because the runtime would wait for a blocking task before the program exits.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(stdin().lines().next().transpose()));
    let Ok(reply) = tokio::time::timeout(PROMPT_TIMEOUT, receiver).await else {
        errln!("");
        return Ok(false);
    };
    let reply = reply??;
    Ok(matches!(reply.unwrap_or_default().trim().to_lowercase().as_str(), "y" | "yes"))
}
