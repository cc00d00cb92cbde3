//! Collects what the cluster has recorded, from the most current node of each region.
//!
//! # Invariants
//!
//! - A region that does not respond is a gap in the report. The command fails only if no region responds.
//!
//! Tested by `tests/console/test_period_report.py`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use meridian_admin::calls::{self, Call};
use meridian_admin::client::{AdminClient, CallError};
use meridian_admin::members::{refreshed_by, signed_client};
use meridian_admin::types::{
    ClusterStatus, Objectives, RecoveryHistory, RegionOutage, RegionState, Regions, Runs,
    RunsQuery, Tables,
};
use meridian_admin::{Body, ErrorCode, objectives};
use meridian_client::cluster_file::{Cluster, Region};

use super::summary::{ClusterName, Evidence, Period};

/// Longest wait for a node while the most current one is chosen.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The feature level from which a cluster records runs and stores objectives.
const RECORDING_LEVEL: u32 = 4;

/// The responses of one node. Those that its release lacks are `None`.
struct Responses {
    regions: Regions,
    status: ClusterStatus,
    tables: Tables,
    runs: Option<Runs>,
    objectives: Option<Objectives>,
    history: Option<RecoveryHistory>,
}

pub(super) async fn collect(known: &Cluster, period: Period) -> anyhow::Result<Evidence> {
    let cluster =
        refreshed_by(known.clone(), |url| signed_client(known, url, CHOICE_TIMEOUT)).await;
    let asked = cluster.regions.iter().map(|region| ask_region(&cluster, region, period));
    let (mut responses, mut failures) = (Vec::new(), Vec::new());
    for (region, result) in cluster.regions.iter().zip(join_all(asked).await) {
        match result {
            Ok(response) => responses.push(response),
            Err(error) => failures.push((&region.name, error)),
        }
    }
    let mut gaps = Vec::new();
    for (region, error) in failures {
        if responses.is_empty() {
            return Err(error.context("no region of the cluster can be read"));
        }
        gaps.push(format!(
            "Region {region} could not be read, so its restore tests and the objectives of its regional tables \
             are missing: {error:#}."
        ));
    }
    Ok(Evidence { gaps, ..merged(responses, period) })
}

async fn ask_region(
    cluster: &Cluster,
    region: &Region,
    period: Period,
) -> anyhow::Result<Responses> {
    let (client, regions) = most_current(cluster, region).await?;
    let query =
        RunsQuery { from_ms: period.from_ms, until_ms: period.until_ms, ..RunsQuery::default() };
    Ok(Responses {
        regions,
        status: client.send(&calls::status()).await?,
        tables: client.send(&calls::tables()).await?,
        runs: optional(&client, &calls::runs(&query)).await?,
        objectives: optional(&client, &calls::objectives()).await?,
        history: optional(&client, &calls::recovery_history()).await?,
    })
}

async fn most_current(
    cluster: &Cluster,
    region: &Region,
) -> anyhow::Result<(AdminClient, Regions)> {
    let clients = region.nodes.iter().map(|it| signed_client(cluster, &it.admin, READ_TIMEOUT));
    let clients: Vec<AdminClient> = clients.collect();
    let call = calls::regions();
    let results = join_all(clients.iter().map(|it| it.send_within(&call, CHOICE_TIMEOUT))).await;
    let (mut responding, mut failure) = (Vec::new(), anyhow::anyhow!("the region has no nodes"));
    for (client, result) in clients.into_iter().zip(results) {
        match result {
            Ok(regions) => responding.push((client, regions)),
            Err(error) => failure = error.into(),
        }
    }
    responding.into_iter().max_by_key(|(_, regions)| regions.applied).ok_or(failure)
}

async fn optional<R: Body>(client: &AdminClient, call: &Call<R>) -> Result<Option<R>, CallError> {
    match client.send(call).await {
        Err(CallError::Refused { code: ErrorCode::UnknownRoute, .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn merged(mut responses: Vec<Responses>, period: Period) -> Evidence {
    responses.sort_by_key(|it| Reverse(it.regions.applied));
    let mut evidence = Evidence { cluster: name(&responses), ..Evidence::default() };
    if evidence.cluster.feature_level.is_none_or(|level| level < RECORDING_LEVEL) {
        evidence.notes.push(format!(
            "Below feature level {RECORDING_LEVEL}, the cluster stores no runs and no objectives, and only the last \
             restore tests of each table. Give the directories of drill and monitor reports with --include."
        ));
    }
    if let Some(newest) = responses.first() {
        evidence.outages = outages(newest, period);
    }
    let (mut runs, mut all_objectives) = (BTreeMap::new(), Vec::new());
    for response in responses {
        let stored = response.runs.unwrap_or_default();
        for run in stored.runs {
            runs.entry(run.id.clone()).or_insert(run);
        }
        evidence.runs_dropped_until_ms =
            evidence.runs_dropped_until_ms.max(stored.dropped_until_ms);
        all_objectives.extend(response.objectives);
        // The name of a global index has a slash.
        let tables = response.tables.tables.into_iter().map(|table| table.name);
        evidence.tables.extend(tables.filter(|name| !name.contains('/')));
        let Some(history) = response.history else {
            evidence.notes.push(format!(
                "The release of region {} does not list its restore tests; see `meridian admin backup status`.",
                response.regions.own
            ));
            continue;
        };
        evidence.restore_tests.extend(history.restore_tests);
        evidence.tests_dropped_until_ms =
            evidence.tests_dropped_until_ms.max(history.tests_dropped_until_ms);
    }
    evidence.runs = runs.into_values().collect();
    evidence.objectives = objectives::merged(all_objectives);
    evidence
}

/// The newest response comes first.
fn name(responses: &[Responses]) -> ClusterName {
    let Some(newest) = responses.first() else { return ClusterName::default() };
    let nodes = responses.iter().flat_map(|it| &it.status.nodes).filter(|node| node.is_member());
    let mut versions: BTreeSet<String> = nodes.filter_map(|node| node.version.clone()).collect();
    versions.extend(responses.iter().filter_map(|it| it.regions.version.clone()));
    let regions = newest.status.regions.iter().map(|region| region.name.clone());
    ClusterName {
        id: newest.status.cluster_id.clone(),
        regions: regions.filter(|name| !newest.status.members(name).is_empty()).collect(),
        versions,
        feature_level: newest.status.feature_level,
    }
}

fn outages(newest: &Responses, period: Period) -> Vec<RegionOutage> {
    let mut outages = newest.history.as_ref().map(|it| it.outages.clone()).unwrap_or_default();
    for region in newest.regions.regions.iter().filter(|it| it.state == RegionState::Lost) {
        // A removed region stays Lost, but its outage does not continue into later periods.
        let is_removed = region.endpoints.as_ref().is_some_and(Vec::is_empty);
        if !is_removed || period.overlaps(region.since_ms, region.since_ms) {
            let (region, lost_ms) = (region.name.clone(), Some(region.since_ms));
            outages.push(RegionOutage { region, lost_ms, returned_ms: None });
        }
    }
    outages
}
