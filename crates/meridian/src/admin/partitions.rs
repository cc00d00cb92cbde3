//! `admin partition`: lists and splits the partitions of a table.

use super::args::PartitionCommand;
use super::ask::Cluster;
use anyhow::Context;
use meridian_drill::cluster::url::escaped;
use meridian_drill::health::list;
use serde_json::{Value, json};

pub(super) async fn run(cluster: &Cluster, command: &PartitionCommand) -> anyhow::Result<Value> {
    match command {
        PartitionCommand::List { table } => cluster.everywhere(&path(table)).await,
        PartitionCommand::Split { table, partition } => {
            split(cluster.only()?, table, *partition).await
        }
    }
}

fn path(table: &str) -> String {
    format!("/admin/partitions/{}", escaped(table))
}

/// Splits one partition at a time, so that writes pause in only one.
async fn split(cluster: &Cluster, table: &str, only: Option<u64>) -> anyhow::Result<Value> {
    let parents = match only {
        Some(partition) => vec![partition],
        None => {
            let listed = cluster.first(&path(table)).await?;
            let routed = list(&listed, "partitions").iter();
            routed.filter_map(|one| one["partition"].as_u64()).collect()
        }
    };
    let mut splits = Vec::new();
    for (done, partition) in parents.iter().enumerate() {
        let body = json!({ "table": table, "partition": partition });
        let split = cluster.change("/admin/partition/split", &body, None).await;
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
