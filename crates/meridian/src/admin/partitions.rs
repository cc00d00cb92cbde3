//! `admin partition`: lists and splits the partitions of a table.

use super::ask::{self, Cluster};
use super::receipts::Receipt;
use crate::terminal::confirm_on_terminal;
use anyhow::{Context, bail};
use clap::Subcommand;
use meridian_admin::calls;
use meridian_admin::types::{OperationState, SplitRequest, TableSplitRequest};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The partitions of a table.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Show each partition's range, state, size, load and replicas.
    List {
        /// Name of the table, or TABLE/INDEX for a global index.
        table: String,
    },
    /// Split every partition of a table in two, in one region. Partitions are never merged again.
    Split {
        /// Name of the table, or TABLE/INDEX for a global index.
        table: String,
        /// Split only this partition.
        #[arg(long, value_name = "ID")]
        partition: Option<u64>,
        /// Do not ask before the split. Without a terminal, the command never asks.
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

pub(super) async fn run(cluster: &Cluster, command: &PartitionCommand) -> anyhow::Result<Value> {
    match command {
        PartitionCommand::List { table } => cluster.listing(calls::partitions(table)).await,
        PartitionCommand::Split { table, partition, yes } => {
            let cluster = cluster.single_region()?;
            if !yes {
                let which =
                    partition.map_or("every partition".to_owned(), |id| format!("partition {id}"));
                let question = format!(
                    "Partitions are never merged again. Split {which} of {table} in the cluster {}?",
                    cluster.name()
                );
                confirm_on_terminal(&question).await?;
            }
            match partition {
                Some(partition) => split_partition(cluster, table, *partition).await,
                None => split_table(cluster, table).await,
            }
        }
    }
}

/// Starts an operation that splits every partition, and waits for it. The timeout applies to each partition.
async fn split_table(cluster: &Cluster, table: &str) -> anyhow::Result<Value> {
    let send = async |request: TableSplitRequest| {
        cluster.send_change(&calls::split_table(&request), None).await
    };
    let start = TableSplitRequest { table: table.to_owned(), ..TableSplitRequest::default() };
    let mut split = send(start.clone()).await?;
    let mut last_progress = Instant::now();
    let poll =
        TableSplitRequest { number: Some(split.number), table_id: split.table_id.clone(), ..start };
    while split.state == OperationState::Running {
        let failure = match send(poll.clone()).await {
            Ok(latest) if latest == split => "no partition was split in time".to_owned(),
            Ok(latest) => {
                split = latest;
                last_progress = Instant::now();
                continue;
            }
            Err(error) if ask::is_not_found(&error) => return Err(error),
            Err(error) => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                format!("{error:#}")
            }
        };
        if last_progress.elapsed() >= cluster.timeout() {
            bail!(
                "{failure}; the split of table {table} continues: repeat the command to wait for it"
            );
        }
    }
    cluster.receipts.add(Receipt::TableSplit(poll));
    if split.state != OperationState::Completed {
        let done = split.splits.len();
        let rest = &split.pending;
        bail!(
            "{done} of {} partitions of table {table} were split; use --partition for the others, {rest:?}: {}",
            done + rest.len(),
            split.failure.as_deref().unwrap_or("the operation was cancelled")
        );
    }
    Ok(json!({ "table": table, "splits": split.splits }))
}

async fn split_partition(cluster: &Cluster, table: &str, partition: u64) -> anyhow::Result<Value> {
    let body = SplitRequest { table: table.to_owned(), partition };
    let split = cluster.send_change(&calls::split_partition(&body).verbatim(), None).await;
    let split =
        split.with_context(|| format!("cannot split partition {partition} of table {table}"))?;
    Ok(json!({ "table": table, "splits": [split] }))
}
