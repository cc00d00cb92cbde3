//! The application tables of the monitor: listed all the time, and probed only during an outage.
//!
//! # Invariants
//!
//! - The list keeps the tables of a region that does not respond.
//! - After an outage, a table is probed only until it accepts writes.
//! - An RPO is reported only after the failback of the lost region, which proves that its writes have arrived.
//!
//! Tested by `monitor/tests.rs`, and on real processes by `tests/operations/drills/test_table_rto.py`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{Objectives, RegionState, StrandedTables};
use meridian_admin::{calls, objectives};
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::dynamo::{Client, Operation};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::admin::Admin;
use crate::measure::probes::{Prober, application_tables};
use crate::report::{TableExposure, TableTerms, TableTrial, TrialReport};
use crate::workload::record::{Clock, Nanos};

/// Interval between readings of the tables and their objectives.
const REFRESH_PERIOD: Duration = Duration::from_secs(15);
/// The same without admin credentials, where each reading leaves entries in the audit log.
const AUDITED_REFRESH_PERIOD: Duration = Duration::from_secs(300);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between updates of a report while some of its tables are down.
const UPDATE_PERIOD: Duration = Duration::from_secs(10);
/// Interval between checks for the failback of the lost region.
const FAILBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);
const STRANDED_ATTEMPTS_MAX: u32 = 3;

#[derive(Default)]
struct Known {
    /// The names of the tables, by region.
    tables: BTreeMap<String, Vec<String>>,
    /// Absent until the admin API has returned them.
    objectives: Option<Objectives>,
    has_admin: bool,
}

/// The application tables and their objectives, as they were last read.
pub(super) struct Inventory {
    cluster: Cluster,
    own_table: String,
    known: RefCell<Known>,
}

impl Inventory {
    pub(super) fn new(cluster: Cluster, own_table: String) -> Inventory {
        Inventory { cluster, own_table, known: RefCell::default() }
    }

    /// Never returns.
    pub(super) async fn keep_current(&self) {
        loop {
            let mut has_admin = false;
            for region in &self.cluster.regions {
                let names: Option<Vec<String>> =
                    match application_tables(&self.cluster, &region.name).await {
                        Ok(tables) => {
                            has_admin = true;
                            Some(tables.into_iter().map(|table| table.name).collect())
                        }
                        Err(_) => list_tables(region).await,
                    };
                if let Some(mut names) = names {
                    names.retain(|name| *name != self.own_table && is_application_table(name));
                    self.known.borrow_mut().tables.insert(region.name.clone(), names);
                }
            }
            self.known.borrow_mut().has_admin |= has_admin;
            if has_admin && let Ok(stored) = objectives::of_cluster(&self.cluster).await {
                self.known.borrow_mut().objectives = Some(stored);
            }
            let is_audited = !self.known.borrow().has_admin;
            sleep(if is_audited { AUDITED_REFRESH_PERIOD } else { REFRESH_PERIOD }).await;
        }
    }

    /// A warning about what a report of an outage lacks.
    pub(super) fn problem(&self) -> Option<String> {
        let known = self.known.borrow();
        let has_tables = known.tables.values().any(|names| !names.is_empty());
        let problem = if known.tables.is_empty() {
            "Application tables were not measured, because the monitor cannot list them. Allow it \
             dynamodb:ListTables, or give --cluster-secret-file."
        } else if has_tables && known.objectives.is_none() {
            "The objectives and the RPO of application tables are unknown, because the monitor cannot \
             read the admin API. Give --cluster-secret-file."
        } else {
            return None;
        };
        Some(problem.to_owned())
    }

    /// Starts to probe the tables for an outage that began at `t0`. None if there are no tables.
    pub(super) fn probe(
        &self,
        clock: Clock,
        t0: Nanos,
        latency_limit: Duration,
    ) -> Option<OutageTables> {
        let known = self.known.borrow();
        let names: BTreeSet<String> = known.tables.values().flatten().cloned().collect();
        if names.is_empty() {
            return None;
        }
        let objectives = known.objectives.clone().unwrap_or_default();
        let router = (self.cluster.router.as_str(), clock);
        // It fails only for a URL that the monitor's own client would have refused.
        let prober = Prober::start(router, names, &objectives, latency_limit, Some(t0)).ok()?;
        Some(OutageTables {
            prober,
            objectives,
            t0,
            t0_ms: clock.unix_ms(t0),
            has_admin: known.has_admin,
            is_probing: true,
            judged_at: Instant::now(),
            stranded: None,
            listing: JoinSet::new(),
        })
    }
}

/// The names from the DynamoDB API of the first endpoint that returns them.
async fn list_tables(region: &Region) -> Option<Vec<String>> {
    for url in &region.endpoints {
        if let Ok(names) = list_tables_at(url).await {
            return Some(names);
        }
    }
    None
}

async fn list_tables_at(url: &str) -> anyhow::Result<Vec<String>> {
    let client = Client::with_timeout(url, LIST_TIMEOUT)?;
    let (mut names, mut request) = (Vec::new(), json!({}));
    loop {
        let page = client.must(Operation::ListTables, &request).await?;
        let listed = page["TableNames"].as_array().context("the response has no TableNames")?;
        names.extend(listed.iter().filter_map(|name| name.as_str()).map(str::to_owned));
        let Some(last) = page["LastEvaluatedTableName"].as_str() else { return Ok(names) };
        request = json!({ "ExclusiveStartTableName": last });
    }
}

/// Whether clients changed their region in an outage.
pub(super) enum Failover {
    None,
    From(String),
    Unknown,
}

/// The application tables in one outage.
pub(super) struct OutageTables {
    prober: Prober,
    objectives: Objectives,
    t0: Nanos,
    /// T0 since the Unix epoch.
    t0_ms: u64,
    has_admin: bool,
    pub(super) is_probing: bool,
    judged_at: Instant,
    stranded: Option<StrandedTables>,
    /// At most one task, which waits for the failback.
    listing: JoinSet<anyhow::Result<StrandedTables>>,
}

impl OutageTables {
    /// Returns the results at the end of the outage. With `keeps_probing`, the tables that are still down are followed.
    pub(super) fn conclude(
        &mut self,
        cluster: &Cluster,
        failover: Failover,
        keeps_probing: bool,
    ) -> Vec<TableTrial> {
        self.prober.wind_down();
        if !keeps_probing {
            self.prober.stop();
            self.is_probing = false;
        }
        match failover {
            Failover::None => self.stranded = Some(StrandedTables::default()),
            Failover::From(region) if self.has_admin => {
                self.listing.spawn(stranded_after_failback(cluster.clone(), region, self.t0_ms));
            }
            Failover::From(_) | Failover::Unknown => {}
        }
        self.judge()
    }

    /// Whether the results can still change.
    pub(super) fn is_pending(&self) -> bool {
        self.is_probing || !self.listing.is_empty()
    }

    /// Brings the results in `trial` up to date where that is due. Returns true if they have changed.
    pub(super) fn update(&mut self, trial: &mut TrialReport, is_last: bool) -> bool {
        let mut is_due = false;
        if self.is_probing {
            self.is_probing = !self.prober.tracks().all(|(_, track)| track.is_settled(0));
            is_due = !self.is_probing || is_last || self.judged_at.elapsed() >= UPDATE_PERIOD;
            if !self.is_probing {
                self.prober.stop();
            }
        }
        match self.listing.try_join_next() {
            Some(Ok(Ok(stranded))) => (self.stranded, is_due) = (Some(stranded), true),
            Some(Ok(Err(error))) => meridian_client::stderr::line(format!(
                "warning: the RPO of application tables was not measured: {error:#}"
            )),
            Some(Err(_)) | None => {}
        }
        if !is_due {
            return false;
        }
        let tables = self.judge();
        let has_changed = tables != trial.tables;
        trial.tables = tables;
        has_changed
    }

    fn judge(&mut self) -> Vec<TableTrial> {
        self.judged_at = Instant::now();
        let (starts, mut results) = ([self.t0], Vec::new());
        for (table, track) in self.prober.tracks() {
            let exposure = self.stranded.as_ref().map(|stranded| {
                let span = stranded.tables.get(table).copied().unwrap_or_default();
                TableExposure { stranded: span.writes, rpo_ms: span.rpo_ms(self.t0_ms) }
            });
            let objective = self.objectives.tables.get(table).copied().unwrap_or_default();
            let terms =
                TableTerms { starts: &starts, objective, exposure, ..TableTerms::default() };
            results.push(TableTrial::judge(table, &track, &terms));
        }
        results
    }
}

/// Waits until a region that was lost at `lost_ms` has been failed back, and summarizes its stranded writes.
async fn stranded_after_failback(
    cluster: Cluster,
    region: String,
    lost_ms: u64,
) -> anyhow::Result<StrandedTables> {
    let nodes: Vec<u64> = cluster.nodes().map(|(_, node)| node.id).collect();
    let mut attempts = 1;
    for node in nodes.into_iter().cycle() {
        sleep(FAILBACK_POLL_INTERVAL).await;
        let admin = Admin::of_node(&cluster, node)?;
        let Ok(listed) = admin.send(&calls::regions()).await else { continue };
        let is_back = listed.regions.iter().any(|it| {
            it.name == region && it.state == RegionState::Active && it.restored_ms >= Some(lost_ms)
        });
        if is_back {
            match admin.stranded_tables(&region, lost_ms).await {
                Err(_) if attempts < STRANDED_ATTEMPTS_MAX => attempts += 1,
                result => return result,
            }
        }
    }
    anyhow::bail!("the cluster has no node")
}
