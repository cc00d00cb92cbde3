//! `admin top`: the latency of each table, the latest slow requests and the hottest keys.

use super::ask::Cluster;
use super::show;
use crate::output;
use futures_util::future::join_all;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::CallError;
use meridian_admin::top::{self, KeyRow};
use meridian_admin::types::{HotKeysQuery, SlowRequest, Top};
use meridian_admin::{Body, ErrorCode};
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of tables in the text output.
const TABLE_ROWS_MAX: usize = 20;

/// Sends the call to all nodes concurrently, and returns each node's name and response.
async fn ask_all<R: Body>(
    cluster: &Cluster,
    call: &Call<R>,
) -> Vec<(String, Result<R, CallError>)> {
    let ask = async |(id, url): (Option<u64>, String)| {
        let response = cluster.client(&url, TIMEOUT).send(call).await;
        (id.map_or(url, |id| format!("node {id}")), response)
    };
    join_all(cluster.named_nodes().into_iter().map(ask)).await
}

pub(super) async fn run(
    cluster: &Cluster,
    table: Option<&str>,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let mut nodes = Vec::new();
    let mut warnings = BTreeSet::new();
    for (node, response) in ask_all(cluster, &calls::top()).await {
        match response {
            Ok(top) => nodes.push(top),
            Err(error) => drop(warnings.insert(format!("{node} is not included: {error}"))),
        }
    }
    anyhow::ensure!(!nodes.is_empty(), "{}", Vec::from_iter(warnings).join("; "));
    if let Some(table) = table {
        anyhow::ensure!(
            cluster.exists(&calls::replicas(table)).await?,
            "there is no table {table}"
        );
    }
    let mut tables = top::tables(&nodes);
    tables.retain(|row| table.is_none_or(|table| row.table == table));
    let keys = hot_keys(cluster, &nodes, table, &mut warnings).await;
    let slow = top::slow_requests(&nodes, table);
    warnings.iter().for_each(|warning| errln!("warning: {warning}"));
    let result = json!({"tables": tables, "slow_requests": slow, "hot_keys": keys});
    output::print_result(globals.output, &result, |_| {
        let tables = &tables[..tables.len().min(TABLE_ROWS_MAX)];
        let slow = slow.iter().map(|it| slow_row(it));
        show::text(
            &json!({"tables": tables, "slow requests": Value::from_iter(slow), "hot keys": keys}),
        )
    });
    Ok(())
}

async fn hot_keys(
    cluster: &Cluster,
    nodes: &[Top],
    table: Option<&str>,
    warnings: &mut BTreeSet<String>,
) -> Vec<KeyRow> {
    let mut rows = Vec::new();
    for subject in
        top::insights(nodes).into_iter().filter(|it| table.is_none_or(|table| it.table == table))
    {
        let call = calls::hot_keys(&subject.table, &HotKeysQuery { index: subject.index.clone() });
        let mut responses = Vec::new();
        for (_, response) in ask_all(cluster, &call).await {
            match response {
                Ok(keys) => responses.push(keys),
                Err(CallError::Refused { code: ErrorCode::Forbidden, text, .. }) => {
                    warnings.insert(format!("the keys of {} are not shown: {text}", subject.table));
                }
                // The table is not in the node's region, or a warning about the node has already been recorded.
                Err(_) => {}
            }
        }
        rows.extend(top::keys(subject, &responses));
    }
    rows
}

/// A compact row for a slow request, because the full record is too wide for a terminal.
fn slow_row(slow: &SlowRequest) -> Value {
    let age = SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_millis(slow.at_ms));
    json!({
        "age_s": age.unwrap_or_default().as_secs(),
        "operation": slow.operation,
        "table": slow.table,
        "partition": slow.partition,
        "node": slow.node,
        "served_by": slow.served_by,
        "total_ms": slow.total_ms,
        "queued": slow.queued_ms,
        "forwarded": slow.forwarded_ms,
        "raft": slow.raft_ms,
        "disk": slow.disk_ms,
        "error": slow.error,
        "request_id": slow.request_id,
    })
}
