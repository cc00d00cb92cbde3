//! Collects what the cluster has recorded, from the most current node of each region.
//!
//! # Invariants
//!
//! - A region that does not respond is reported as missing evidence. The command fails only if no region responds.
//!
//! Tested by `tests/console/test_period_report.py`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use meridian_admin::calls;
use meridian_admin::client::AdminClient;
use meridian_admin::members::{refresh_members_with, signed_client};
use meridian_admin::types::{
    ClusterStatus, Objectives, OutageRecords, RecoveryHistory, RegionOutage, RegionState, Regions,
    Runs, RunsQuery, Tables,
};
use meridian_admin::{objectives, readiness};
use meridian_client::cluster_file::{Cluster, Region};

use super::events::is_same_absence;
use super::evidence::{ClusterName, Evidence, Period};

/// Longest wait for a node while the most current one is chosen.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The responses of one node.
struct Responses {
    regions: Regions,
    status: ClusterStatus,
    tables: Tables,
    runs: Runs,
    objectives: Objectives,
    history: RecoveryHistory,
    outage_records: OutageRecords,
}

pub(super) async fn collect(known: &Cluster, period: Period) -> anyhow::Result<Evidence> {
    let cluster =
        refresh_members_with(known.clone(), |url| signed_client(known, url, CHOICE_TIMEOUT)).await;
    let requests = cluster.regions.iter().map(|region| query_region(&cluster, region, period));
    let mut responses = Vec::new();
    let mut failures = Vec::new();
    for (region, result) in cluster.regions.iter().zip(join_all(requests).await) {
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
            "Region {region} could not be read, so its restore tests, the objectives of its regional tables and \
             the outages that only it has recorded are missing: {error:#}."
        ));
    }
    let mut evidence = merge_responses(responses);
    evidence.gaps.extend(gaps);
    match readiness::gather(&cluster).await {
        Ok(readiness) => evidence.assessments = readiness.assessments,
        Err(error) => {
            evidence
                .notes
                .push(format!("The present condition of the tables is unknown: {error:#}."));
        }
    }
    Ok(evidence)
}

async fn query_region(
    cluster: &Cluster,
    region: &Region,
    period: Period,
) -> anyhow::Result<Responses> {
    let (client, regions) = most_current_node(cluster, region).await?;
    let query =
        RunsQuery { from_ms: period.from_ms, until_ms: period.until_ms, ..RunsQuery::default() };
    Ok(Responses {
        regions,
        status: client.send(&calls::status()).await?,
        tables: client.send(&calls::tables()).await?,
        runs: client.send(&calls::runs(&query)).await?,
        objectives: client.send(&calls::objectives()).await?,
        history: client.send(&calls::recovery_history()).await?,
        outage_records: client.send(&calls::outage_records()).await?,
    })
}

async fn most_current_node(
    cluster: &Cluster,
    region: &Region,
) -> anyhow::Result<(AdminClient, Regions)> {
    let clients = region.nodes.iter().map(|node| signed_client(cluster, &node.admin, READ_TIMEOUT));
    let clients: Vec<AdminClient> = clients.collect();
    let call = calls::regions();
    let results =
        join_all(clients.iter().map(|client| client.send_within(&call, CHOICE_TIMEOUT))).await;
    let mut responding = Vec::new();
    let mut failure = anyhow::anyhow!("the region has no nodes");
    for (client, result) in clients.into_iter().zip(results) {
        match result {
            Ok(regions) => responding.push((client, regions)),
            Err(error) => failure = error.into(),
        }
    }
    responding.into_iter().max_by_key(|(_, regions)| regions.applied).ok_or(failure)
}

fn merge_responses(mut responses: Vec<Responses>) -> Evidence {
    responses.sort_by_key(|response| Reverse(response.regions.applied));
    let mut evidence = Evidence { cluster: cluster_name(&responses), ..Evidence::default() };
    if let Some(newest) = responses.first() {
        add_last_outages(newest, &mut evidence);
    }
    evidence.objectives =
        objectives::merged(responses.iter().map(|it| it.objectives.clone()).collect());
    let mut runs = BTreeMap::new();
    for response in responses {
        let stored = response.runs;
        for run in stored.runs {
            runs.entry(run.id.clone()).or_insert(run);
        }
        evidence.runs_dropped_until_ms =
            evidence.runs_dropped_until_ms.max(stored.dropped_until_ms);
        let region = response.regions.own;
        if response.objectives.objectives != evidence.objectives.objectives {
            evidence.gaps.push(format!(
                "Region {region} has missed a change of the objectives, so those of its regional tables are missing."
            ));
        }
        add_copies(&region, response.tables, &mut evidence);
        add_records(response.outage_records, &mut evidence.outage_records);
        let history = response.history;
        evidence.restore_tests.extend(history.restore_tests);
        evidence.tests_dropped_until_ms =
            evidence.tests_dropped_until_ms.max(history.tests_dropped_until_ms);
    }
    evidence.runs = runs.into_values().map(crate::legacy::convert_run).collect();
    evidence
}

fn add_copies(region: &str, listed: Tables, evidence: &mut Evidence) {
    // The name of a global index has a slash.
    for table in listed.tables.into_iter().filter(|table| !table.name.contains('/')) {
        let copies = evidence.tables.entry(table.name).or_default();
        copies.extend(table.replicas.into_iter().map(|replica| replica.region));
        copies.insert(region.to_owned());
        if let Some(witness) = &table.witness {
            copies.remove(witness);
        }
    }
}

/// Adds the records of a region that is less current than those before it. It may know an outage that it could not
/// yet share with them.
fn add_records(region: OutageRecords, merged: &mut OutageRecords) {
    merged.recorded_since_ms = merged.recorded_since_ms.or(region.recorded_since_ms);
    merged.dropped_until_ms = merged.dropped_until_ms.max(region.dropped_until_ms);
    let mut records = region.records;
    records.retain(|record| {
        !merged.records.iter().any(|known| known.id == record.id || is_same_absence(known, record))
    });
    merged.records.extend(records);
}

/// Identifies the cluster. `responses` must have the newest response first.
fn cluster_name(responses: &[Responses]) -> ClusterName {
    let Some(newest) = responses.first() else { return ClusterName::default() };
    let nodes = responses
        .iter()
        .flat_map(|response| &response.status.nodes)
        .filter(|node| node.is_member());
    let mut versions: BTreeSet<String> = nodes.filter_map(|node| node.version.clone()).collect();
    versions.extend(responses.iter().filter_map(|response| response.regions.version.clone()));
    let regions = newest.status.regions.iter().map(|region| region.name.clone());
    ClusterName {
        id: newest.status.cluster_id.clone(),
        created_ms: newest.status.cluster_created_ms,
        regions: regions.filter(|name| !newest.status.members(name).is_empty()).collect(),
        versions,
        feature_level: newest.status.feature_level,
    }
}

fn add_last_outages(newest: &Responses, evidence: &mut Evidence) {
    evidence.last_outages.clone_from(&newest.history.outages);
    for region in newest.regions.regions.iter().filter(|region| region.state == RegionState::Lost) {
        if region.endpoints.is_empty() {
            evidence.removed_regions.insert(region.name.clone(), region.since_ms);
        }
        evidence.last_outages.push(RegionOutage {
            region: region.name.clone(),
            lost_ms: Some(region.since_ms),
            returned_ms: None,
        });
    }
}
