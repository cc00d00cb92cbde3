//! `admin compare`: shows and starts the background comparisons, and replaces a replica that differs.
//!
//! Tested by `tests/operations/cluster/test_compare.py`.

pub(super) mod args;

use super::ask::{Cluster, is_not_found};
use super::show;
use crate::output;
use anyhow::ensure;
use args::CompareCommand;
use meridian_admin::types::{
    Comparisons, ComparisonsQuery, ReplaceReplicaRequest, StartComparisonsRequest,
};
use meridian_admin::{Body, calls};
use meridian_drill::GlobalOptions;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(
    cluster: &Cluster,
    command: &CompareCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let response = match *command {
        CompareCommand::Show { keys } => fetch_results(cluster, keys).await?.to_json(),
        CompareCommand::Run { ref table } => {
            return compare_now(cluster, table.as_deref(), globals).await;
        }
        CompareCommand::Replace { partition, node, from } => {
            let call = calls::replace_replica(&ReplaceReplicaRequest { partition, node, from });
            cluster.send_change_where_known(&call.verbatim()).await?
        }
    };
    output::print_result(globals.output, &response, show::text);
    Ok(())
}

/// Fails unless every region responds, because a missing region would look like one without differences.
async fn fetch_results(cluster: &Cluster, keys: bool) -> anyhow::Result<Comparisons> {
    let mut all = Comparisons::default();
    for (_, response) in
        cluster.query_each_region(&calls::comparisons(&ComparisonsQuery { keys })).await
    {
        let Comparisons { regions, differing_replicas, differing_items } = response?;
        if !all.regions.iter().any(|known| regions.iter().any(|new| new.region == known.region)) {
            all.regions.extend(regions);
            all.differing_replicas.extend(differing_replicas);
            all.differing_items.extend(differing_items);
        }
    }
    Ok(all)
}

/// Starts the comparisons that a run still lacks, and returns their number in each region.
async fn start(
    cluster: &Cluster,
    request: &StartComparisonsRequest,
) -> anyhow::Result<Vec<Option<u64>>> {
    let responses = cluster.query_each_region(&calls::start_comparisons(request)).await;
    let is_started = responses.iter().any(|(_, response)| response.is_ok());
    let mut remaining = Vec::new();
    for (_, response) in responses {
        match response {
            Ok(started) => remaining.push(started.remaining),
            // A table need not exist in every region.
            Err(error) if is_started && is_not_found(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(remaining)
}

/// Whether every comparison has completed since the run began. A split or a move drops a pending request, so an idle
/// cluster does not prove this.
async fn confirm(cluster: &Cluster, request: &StartComparisonsRequest) -> anyhow::Result<bool> {
    match start(cluster, request).await {
        Ok(remaining) => Ok(remaining.iter().all(|count| *count == Some(0))),
        Err(error) if is_not_found(&error) => Err(error),
        // A node may be restarting.
        Err(_) => Ok(false),
    }
}

async fn compare_now(
    cluster: &Cluster,
    table: Option<&str>,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let run = Some(meridian_runtime::random());
    let request = StartComparisonsRequest { table: table.map(str::to_owned), run };
    start(cluster, &request).await?;
    let began = Instant::now();
    let mut is_confirmed = false;
    let (all, is_complete) = loop {
        // The results are read after the confirmation, so that they include every confirmed comparison.
        let all = fetch_results(cluster, false).await?;
        let is_idle = all.regions.iter().all(|it| it.pending == 0 && it.silent_nodes.is_empty());
        if is_idle && !is_confirmed && confirm(cluster, &request).await? {
            is_confirmed = true;
            continue;
        }
        let is_complete = is_idle && is_confirmed;
        if is_complete || began.elapsed() >= cluster.timeout() {
            break (all, is_complete);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    output::print_result(globals.output, &all.to_json(), show::text);
    ensure!(
        is_complete,
        "the comparisons have not completed, and continue; see `meridian admin compare show`"
    );
    ensure!(
        all.differing_replicas.is_empty()
            && all.differing_items.iter().all(|it| it.unrepaired() == 0),
        "there are differences; `meridian admin status` names the next step for each"
    );
    Ok(())
}
