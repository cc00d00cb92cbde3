//! `admin partition`: lists and splits the partitions of a table.

use super::args::PartitionCommand;
use super::ask::Cluster;
use anyhow::Context;
use meridian_admin::calls;
use meridian_admin::types::SplitRequest;
use serde_json::{Value, json};

pub(super) async fn run(cluster: &Cluster, command: &PartitionCommand) -> anyhow::Result<Value> {
    match command {
        PartitionCommand::List { table } => cluster.listing(calls::partitions(table)).await,
        PartitionCommand::Split { table, partition } => {
            split(cluster.only()?, table, *partition).await
        }
    }
}

/// Splits one partition at a time, so that writes pause in only one.
async fn split(cluster: &Cluster, table: &str, only: Option<u64>) -> anyhow::Result<Value> {
    let parents = match only {
        Some(partition) => vec![partition],
        None => {
            let listed = cluster.first(&calls::partitions(table)).await?;
            listed.partitions.iter().map(|one| one.partition).collect()
        }
    };
    let mut splits = Vec::new();
    for (done, partition) in parents.iter().enumerate() {
        let body = SplitRequest { table: table.to_owned(), partition: *partition };
        let split = cluster.change(&calls::split_partition(&body).verbatim(), None).await;
        splits.push(split.with_context(|| match &parents[done..] {
            [_] if done == 0 => format!("cannot split partition {partition} of table {table}"),
            rest => format!(
                "{done} of {} partitions of table {table} were split; use --partition for the others, {rest:?}",
                parents.len()
            ),
        })?);
    }
    Ok(json!({ "table": table, "splits": splits }))
}
