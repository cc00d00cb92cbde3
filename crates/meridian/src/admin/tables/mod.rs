//! `admin table`: moves traffic, sets RPO limits, converts, rewinds and renames tables and discards unwanted restored ones.

pub mod args;
mod conversion;
pub(super) mod list;
pub mod rewind;

use super::ask::Cluster;
use super::show;
use crate::output;
use args::TableCommand;
use meridian_admin::types::{
    ConvertRequest, DropRequest, MoveRequest, PromoteRequest, ReadShare, RegionsQuery,
    RevertRequest, SetRpoRequest, ShareReadsRequest, SwapRequest, Tables, WaiveRequest,
};
use meridian_admin::{Body, calls};
use meridian_control::rpo_limit::RpoLimit;
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::time::Duration;

/// How long to wait for a change to reach every node.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(
    cluster: &Cluster,
    command: &TableCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let result = match command {
        TableCommand::Rewind(args) => {
            return rewind::run(cluster, args, globals).await;
        }
        TableCommand::Swap { first, second } => swap(cluster.single_region()?, first, second).await,
        TableCommand::Drop { table, force } => {
            let call = calls::drop_table(&DropRequest { table: table.clone(), force: *force });
            cluster.single_region()?.send_change(&call.verbatim(), None).await
        }
        TableCommand::SetRpo { table, limit } => set_rpo(cluster, table, limit.0).await,
        TableCommand::Convert { tables, replicas, witness, no_wait } => {
            let call = |check_only| {
                calls::convert_tables(&ConvertRequest {
                    tables: tables.clone(),
                    replicas: replicas.clone(),
                    witness: witness.clone(),
                    check_only,
                })
            };
            conversion::run(cluster, &call(false), (!no_wait).then(|| call(true))).await
        }
        TableCommand::Revert { tables, no_wait } => {
            let call = |check_only| {
                calls::revert_tables(&RevertRequest { tables: tables.clone(), check_only })
            };
            conversion::run(cluster, &call(false), (!no_wait).then(|| call(true))).await
        }
        TableCommand::Move { tables, to, anywhere: _ } => {
            let body = MoveRequest { tables: tables.clone(), write_region: to.clone() };
            let moved = cluster.send_change_where_known(&calls::move_tables(&body)).await?;
            if moved.took_ms.is_none() {
                errln!("nothing was changed: the tables already have this write region");
            }
            Ok(moved.to_json())
        }
        TableCommand::ShareReads { tables, to, percent, off: _ } => {
            let share = to.clone().zip(*percent);
            let read_share = share.map(|(region, percent)| ReadShare { region, percent });
            let body = ShareReadsRequest { tables: tables.clone(), read_share };
            cluster.send_change(&calls::share_reads(&body).verbatim(), None).await
        }
        TableCommand::Promote { table } => {
            let call = calls::promote_table(&PromoteRequest { table: table.clone() });
            cluster.send_change_where_known(&call.verbatim()).await
        }
        TableCommand::Waive { table } => {
            let call = calls::waive_settings(&WaiveRequest { table: table.clone() });
            cluster.single_region()?.send_change(&call.verbatim(), None).await
        }
        TableCommand::Routes => Ok(
            json!({"table_routes": cluster.regions(&RegionsQuery::default()).await?.table_routes}),
        ),
    };
    output::print_result(globals.output, &result?, show::text);
    Ok(())
}

/// Sets the limit, and waits until every node of the table's regions enforces it.
async fn set_rpo(cluster: &Cluster, table: &str, limit: Option<RpoLimit>) -> anyhow::Result<Value> {
    let limit_ms = limit.map(RpoLimit::ms);
    let body = SetRpoRequest { table: table.to_owned(), rpo_limit_ms: limit_ms };
    let set = cluster.send_change_where_known(&calls::set_rpo_limit(&body)).await?;
    let mut result = set.to_json();
    let regions = set.regions;
    let has_limit = |tables: &Tables| {
        let mut rows = tables.tables.iter();
        rows.any(|row| row.name == table && row.rpo_limit_ms == limit_ms)
    };
    let is_current = |tables: &Tables| !regions.contains(&tables.region) || has_limit(tables);
    let (responses, behind) = wait_for_propagation(cluster, is_current).await;
    let unchecked =
        unchecked_regions(&regions, &responses, has_limit, |name| cluster.lists_region(name))?;
    result["unchecked_regions"] = json!(unchecked);
    result["nodes_that_have_not_heard"] = json!(behind);
    Ok(result)
}

/// Returns the regions in which no node was queried, because of `--endpoint` or `--in`. Fails if a region was queried
/// and none of its nodes has the limit.
fn unchecked_regions<'r>(
    regions: &'r [String],
    responses: &[Tables],
    has_limit: impl Fn(&Tables) -> bool,
    is_listed: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<&'r str>> {
    let mut pending = Vec::new();
    let mut unchecked = Vec::new();
    for region in regions.iter().map(String::as_str) {
        let mut region_responses =
            responses.iter().filter(|tables| tables.region == region).peekable();
        if region_responses.peek().is_none() && !is_listed(region) {
            unchecked.push(region);
        } else if !region_responses.any(&has_limit) {
            pending.push(region);
        }
    }
    anyhow::ensure!(
        pending.is_empty(),
        "the change is recorded, but no node of {} has confirmed it; a region applies it when it reaches the global \
         group, see `meridian admin status`",
        pending.join(", ")
    );
    Ok(unchecked)
}

/// Waits up to `PROPAGATION_TIMEOUT` until every node's list of tables is current. Returns the last lists, and the
/// nodes whose list is missing or stale.
async fn wait_for_propagation(
    cluster: &Cluster,
    is_current: impl Fn(&Tables) -> bool,
) -> (Vec<Tables>, Vec<String>) {
    let deadline = tokio::time::Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let mut responses = Vec::new();
        let mut stale_nodes = Vec::new();
        for (node, tables) in cluster.query_each_node(&calls::tables()).await {
            if !tables.as_ref().is_some_and(&is_current) {
                stale_nodes.push(node);
            }
            responses.extend(tables);
        }
        if stale_nodes.is_empty() || tokio::time::Instant::now() > deadline {
            return (responses, stale_nodes);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Swaps the names of two tables, and waits until every node uses the new names.
async fn swap(cluster: &Cluster, first: &str, second: &str) -> anyhow::Result<Value> {
    let body = SwapRequest { first: first.to_owned(), second: second.to_owned() };
    let swapped = cluster.send_change(&calls::swap_tables(&body), None).await?;
    let is_current = |known: &Tables| {
        swapped.tables.iter().all(|new| {
            known.tables.iter().any(|table| table.name == new.table && Some(table.id) == new.id)
        })
    };
    let (_, behind) = wait_for_propagation(cluster, is_current).await;
    let mut result = swapped.to_json();
    result["nodes_that_have_not_heard"] = json!(behind);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_has_the_limit_lacks_it_or_is_reported_as_unchecked() {
        let regions = ["a", "b"].map(str::to_owned);
        let check = |responses: &[(&str, bool)], listed: &[&str]| {
            let responses = responses.iter().map(|(region, has)| Tables {
                region: (*region).to_owned(),
                tables: Vec::from_iter(has.then(Default::default)),
            });
            let responses = Vec::from_iter(responses);
            let has_limit = |it: &Tables| !it.tables.is_empty();
            unchecked_regions(&regions, &responses, has_limit, |name| listed.contains(&name)).ok()
        };
        assert_eq!(check(&[("a", true), ("b", false), ("b", true)], &["a", "b"]), Some(vec![]));
        assert_eq!(check(&[("a", true)], &["a"]), Some(vec!["b"]));
        assert_eq!(check(&[("a", true)], &["a", "b"]), None);
        assert_eq!(check(&[("a", true), ("b", false)], &[]), None);
    }
}
