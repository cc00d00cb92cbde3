//! Sets the RPO limit of the table that a drill or the monitor writes to.
//!
//! Tested by `tests/operations/regions/test_rpo_limit.py`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::types::SetRpoRequest;
use meridian_client::cluster_file::Cluster;
use meridian_control::rpo_limit::RpoLimit;

use crate::cluster::admin::Admin;
use crate::workload::load::{eventually, retry};

/// Longest wait for a node to accept a limit, and then for all nodes to apply it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when the nodes that respond enforce the limit. It changes nothing if they already do.
pub async fn set(cluster: &Cluster, table: &str, limit: Option<RpoLimit>) -> anyhow::Result<()> {
    let nodes = cluster.nodes().map(|(_, node)| Admin::of_node(cluster, node.id));
    let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    let failed = || format!("cannot set the RPO limit of table {table}");
    ensure!(!nodes.is_empty(), "{}: the cluster file lists no admin URL of a node", failed());
    let limit_ms = limit.map(RpoLimit::ms);
    let list = calls::tables();
    let is_applied = async || {
        let lists = join_all(nodes.iter().map(|node| node.send(&list))).await;
        let rows = lists.iter().flatten().flat_map(|tables| &tables.tables);
        let mut rows = rows.filter(|row| row.name == table).peekable();
        rows.peek().is_some() && rows.all(|row| row.rpo_limit_ms == limit_ms)
    };
    if is_applied().await {
        return Ok(());
    }
    let mut turn = 0;
    let body = SetRpoRequest { table: table.to_owned(), rpo_limit_ms: limit_ms };
    let propose = async || {
        turn += 1;
        nodes[turn % nodes.len()].send(&calls::set_rpo_limit(&body)).await
    };
    retry(CHANGE_TIMEOUT, propose).await.with_context(failed)?;
    ensure!(
        eventually(CHANGE_TIMEOUT, is_applied).await,
        "{}: a node has not applied it",
        failed()
    );
    Ok(())
}
