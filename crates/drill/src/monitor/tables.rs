//! The application tables of the monitor: listed all the time, and probed only during an outage or while a
//! region is overdue.
//!
//! # Invariants
//!
//! - The list keeps the tables of a region that does not respond.
//! - After an outage, every table is probed while a region is silent, because an RPO limit stops writes only later.
//!   Otherwise a table is probed only until it accepts writes.
//! - A table that was down until its only copy returned is unavailable, not recovered.
//! - An incomplete replica is no copy, and neither is an unrelated table of the same name.
//! - An RPO is reported only after the failback of the lost region, which proves that its writes have arrived.
//!
//! Tested below, by `monitor/tests.rs`, and on real processes by `tests/operations/drills/test_table_rto.py`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use meridian_admin::tool_tables::is_application_table;
use meridian_admin::types::{Objectives, RegionState, ReplicaState, StrandedTables, Table};
use meridian_admin::{calls, objectives};
use meridian_client::cluster_file::{Cluster, Region};
use meridian_client::dynamo::{CALL_TIMEOUT, Client, Operation};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::clients::Clients;
use super::failover::Failover;
use crate::cluster::admin::Admin;
use crate::measure::downtime::Availability;
use crate::measure::probes::{Prober, application_tables};
use crate::report::{TableCriteria, TableRpo, TableTrial, TrialReport};
use crate::workload::record::{Clock, Nanos};

/// Interval between readings of the tables and their objectives.
const REFRESH_PERIOD: Duration = Duration::from_secs(15);
/// The interval without admin credentials. It is longer because each reading then adds entries to the audit log.
const AUDITED_REFRESH_PERIOD: Duration = Duration::from_secs(300);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for which the tables of one region are described.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between updates of a report while some of its tables are down.
const UPDATE_PERIOD: Duration = Duration::from_secs(10);
/// Interval between checks for the failback of the lost region.
const FAILBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);
const STRANDED_ATTEMPTS_MAX: u32 = 3;

/// The tables of a region by name, each with the regions of its complete replicas if it has been described.
type RegionTables = BTreeMap<String, Option<Vec<String>>>;

fn complete_replicas(table: &Table) -> Vec<String> {
    let complete = table.replicas.iter().filter(|it| it.status == ReplicaState::Active);
    complete.map(|it| it.region.clone()).collect()
}

fn count_regions(tables: &BTreeMap<String, RegionTables>, name: &str) -> usize {
    tables.values().filter(|listed| listed.contains_key(name)).count()
}

/// Whether the table of this name in `region` has no complete replica elsewhere.
fn is_only_copy(tables: &BTreeMap<String, RegionTables>, region: &str, name: &str) -> bool {
    match tables.get(region).and_then(|listed| listed.get(name)) {
        None => false,
        Some(None) => count_regions(tables, name) == 1,
        Some(Some(replicas)) => replicas.iter().all(|it| it == region),
    }
}

/// Whether two regions have tables of this name that share no complete replica.
fn has_namesake(tables: &BTreeMap<String, RegionTables>, name: &str) -> bool {
    let mut copies: Vec<BTreeSet<&String>> = Vec::new();
    for (region, listed) in tables {
        if let Some(Some(replicas)) = listed.get(name) {
            copies.push(replicas.iter().chain([region]).collect());
        }
    }
    copies.iter().any(|one| copies.iter().any(|other| one.is_disjoint(other)))
}

#[derive(Default)]
struct TableCatalog {
    /// By region.
    tables: BTreeMap<String, RegionTables>,
    /// Absent until the admin API has returned them.
    objectives: Option<Objectives>,
    has_admin: bool,
}

/// The application tables and their objectives, as they were last read.
pub(super) struct Inventory {
    cluster: Cluster,
    clients: Clients,
    own_table: String,
    catalog: RefCell<TableCatalog>,
}

impl Inventory {
    pub(super) fn new(cluster: Cluster, clients: Clients, own_table: String) -> Inventory {
        Inventory { cluster, clients, own_table, catalog: RefCell::default() }
    }

    /// A probe is an operation of Meridian, which a store that `--endpoint` describes may lack.
    fn can_probe(&self) -> bool {
        self.cluster.nodes().next().is_some()
    }

    /// Refreshes the tables and their objectives periodically. Never returns.
    pub(super) async fn keep_current(&self) {
        if !self.can_probe() {
            return std::future::pending().await;
        }
        loop {
            self.refresh().await;
            let is_audited = !self.catalog.borrow().has_admin;
            sleep(if is_audited { AUDITED_REFRESH_PERIOD } else { REFRESH_PERIOD }).await;
        }
    }

    async fn refresh(&self) {
        let mut has_admin = false;
        let mut undescribed = Vec::new();
        for region in &self.cluster.regions {
            let listed: Option<RegionTables> =
                match application_tables(&self.cluster, &region.name).await {
                    Ok(tables) => {
                        has_admin = true;
                        let entry = |it: &Table| (it.name.clone(), Some(complete_replicas(it)));
                        Some(tables.iter().map(entry).collect())
                    }
                    Err(_) => {
                        let listed = self.list_without_admin(region).await;
                        undescribed.extend(listed.is_some().then_some(region));
                        listed
                    }
                };
            if let Some(mut listed) = listed {
                listed.retain(|name, _| *name != self.own_table && is_application_table(name));
                self.catalog.borrow_mut().tables.insert(region.name.clone(), listed);
            }
        }
        self.catalog.borrow_mut().has_admin |= has_admin;
        let earlier = self.catalog.borrow().objectives.clone();
        if has_admin && let Ok(stored) = objectives::refreshed(&self.cluster, earlier).await {
            self.catalog.borrow_mut().objectives = Some(stored);
        }
        for region in undescribed {
            let _ = timeout(DESCRIBE_TIMEOUT, self.describe_without_admin(region)).await;
        }
    }

    /// The names in a region that another region lists too, or that were described earlier. Any other table is an only
    /// copy.
    fn names_to_describe(&self, region: &str) -> Vec<String> {
        let catalog = self.catalog.borrow();
        let mut names = Vec::new();
        for (name, replicas) in catalog.tables.get(region).into_iter().flatten() {
            if replicas.is_some() || count_regions(&catalog.tables, name) > 1 {
                names.push(name.clone());
            }
        }
        names
    }

    async fn describe_without_admin(&self, region: &Region) {
        let Ok(mut clients) = self.clients.of_region(region, LIST_TIMEOUT) else { return };
        for name in self.names_to_describe(&region.name) {
            let Some(replicas) = describe_replicas(&mut clients, &name).await else { continue };
            let mut catalog = self.catalog.borrow_mut();
            catalog.tables.entry(region.name.clone()).or_default().insert(name, Some(replicas));
        }
    }

    /// Keeps the earlier descriptions.
    async fn list_without_admin(&self, region: &Region) -> Option<RegionTables> {
        let names = list_tables(&self.clients, region).await?;
        let catalog = self.catalog.borrow();
        let earlier = catalog.tables.get(&region.name);
        let mut listed = RegionTables::new();
        for name in names {
            let description = earlier.and_then(|tables| tables.get(&name)).cloned().flatten();
            listed.insert(name, description);
        }
        Some(listed)
    }

    /// A warning about what a report of an outage lacks.
    pub(super) fn problem(&self) -> Option<String> {
        let catalog = self.catalog.borrow();
        let has_tables = catalog.tables.values().any(|names| !names.is_empty());
        let problem = if !self.can_probe() {
            "Application tables were not measured, because that needs a Meridian cluster and --cluster."
        } else if catalog.tables.is_empty() {
            "Application tables were not measured, because the monitor cannot list them. Allow it \
             dynamodb:ListTables, or give --cluster-secret-file."
        } else if has_tables && catalog.objectives.is_none() {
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
        let catalog = self.catalog.borrow();
        let names: BTreeSet<String> =
            catalog.tables.values().flat_map(BTreeMap::keys).cloned().collect();
        if names.is_empty() {
            return None;
        }
        let objectives = catalog.objectives.clone().unwrap_or_default();

        // Starting fails only for an invalid URL, which the monitor's own client has already rejected.
        let client = self.clients.of_ingress(CALL_TIMEOUT.max(latency_limit)).ok()?;
        let prober = Prober::start_with(client, clock, names, &objectives, Some(t0));
        Some(OutageTables {
            prober,
            objectives,
            tables_by_region: catalog.tables.clone(),
            lost_region: None,
            t0,
            t0_ms: clock.unix_ms(t0),
            has_admin: catalog.has_admin,
            is_probing: true,
            judged_at: Instant::now(),
            stranded: None,
            listing: JoinSet::new(),
        })
    }
}

/// The names from the DynamoDB API of the first endpoint that returns them.
async fn list_tables(clients: &Clients, region: &Region) -> Option<Vec<String>> {
    for client in clients.of_region(region, LIST_TIMEOUT).ok()? {
        if let Ok(names) = list_tables_at(&client).await {
            return Some(names);
        }
    }
    None
}

/// The other regions with a complete replica, from the first endpoint that responds. That one is left first.
async fn describe_replicas(clients: &mut [Client], table: &str) -> Option<Vec<String>> {
    let request = json!({ "TableName": table });
    for _ in 0..clients.len() {
        if let Ok(response) = clients[0].call_checked(Operation::DescribeTable, &request).await {
            let replicas = response["Table"]["Replicas"].as_array().into_iter().flatten();
            let complete = replicas.filter(|it| it["ReplicaStatus"] == "ACTIVE");
            let regions = complete.filter_map(|it| it["RegionName"].as_str());
            return Some(regions.map(str::to_owned).collect());
        }
        clients.rotate_left(1);
    }
    None
}

async fn list_tables_at(client: &Client) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    let mut request = json!({});
    loop {
        let page = client.call_checked(Operation::ListTables, &request).await?;
        let listed = page["TableNames"].as_array().context("the response has no TableNames")?;
        names.extend(listed.iter().filter_map(|name| name.as_str()).map(str::to_owned));
        let Some(last) = page["LastEvaluatedTableName"].as_str() else { return Ok(names) };
        request = json!({ "ExclusiveStartTableName": last });
    }
}

/// The application tables in one outage.
pub(super) struct OutageTables {
    prober: Prober,
    objectives: Objectives,
    tables_by_region: BTreeMap<String, RegionTables>,
    lost_region: Option<String>,
    pub(super) t0: Nanos,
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
    /// Returns the results at the end of the outage. With `keeps_probing`, tables that are still down remain probed.
    pub(super) fn conclude(
        &mut self,
        cluster: &Cluster,
        failover: Failover,
        keeps_probing: bool,
    ) -> Vec<TableTrial> {
        if !keeps_probing {
            self.prober.stop();
            self.is_probing = false;
        }
        if let Failover::From(region) = &failover {
            self.lost_region = Some(region.clone());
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

    pub(super) fn stop_recovered_tables(&self) {
        self.prober.stop_recovered_tables();
    }

    /// Whether the results can still change.
    pub(super) fn is_pending(&self) -> bool {
        self.is_probing || !self.listing.is_empty()
    }

    /// Brings the results in `trial` up to date where that is due. Returns true if they have changed.
    pub(super) fn update(
        &mut self,
        trial: &mut TrialReport,
        is_last: bool,
        is_region_silent: bool,
    ) -> bool {
        let mut is_due = false;
        if self.is_probing {
            if !is_region_silent {
                self.prober.stop_recovered_tables();
            }
            self.is_probing =
                is_region_silent || !self.prober.tracks().all(|(_, track)| track.is_settled(0));
            is_due = !self.is_probing || is_last || self.judged_at.elapsed() >= UPDATE_PERIOD;
            if !self.is_probing {
                self.prober.stop();
            }
        }
        match self.listing.try_join_next() {
            Some(Ok(Ok(stranded))) => {
                self.stranded = Some(stranded);
                is_due = true;
            }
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
        let starts = [self.t0];
        let mut results = Vec::new();
        for (table, track) in self.prober.tracks() {
            let mut exposure = self.stranded.as_ref().map(|stranded| {
                let span = stranded.tables.get(table).copied().unwrap_or_default();
                TableRpo::measured(span.writes, span.rpo_ms(self.t0_ms))
            });
            let objective = self.objectives.tables.get(table).copied().unwrap_or_default();
            let has_copy = |listed: &RegionTables| listed.contains_key(table);
            let lost = self.lost_region.as_ref();
            let has_lost_copy = lost.and_then(|it| self.tables_by_region.get(it)).map(has_copy);
            let has_namesake = has_namesake(&self.tables_by_region, table);
            let only_region = lost.filter(|it| is_only_copy(&self.tables_by_region, it, table));
            let mut returned = None;
            let mut exemption = None;
            if let Some(region) = only_region {
                if has_namesake {
                    exposure = Some(TableRpo::of_only_copy(region));
                } else if let Availability::Down(down) = track.availability(&starts, Nanos::MAX)
                    // Clients also leave a region that continues to serve its regional tables.
                    && down.has_failures
                {
                    exposure = Some(TableRpo::of_only_copy(region));
                    returned = down.until;
                    exemption = returned.map(|_| format!("it was down until {region} returned"));
                }
            }
            let criteria = TableCriteria {
                starts: &starts,
                ends: returned.as_slice(),
                exemption,
                objective,
                exposure,
                has_lost_copy,
                has_namesake,
                ..TableCriteria::default()
            };
            results.push(TableTrial::judge(table, &track, &criteria));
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
    let mut incarnation = None;
    for node in nodes.into_iter().cycle() {
        sleep(FAILBACK_POLL_INTERVAL).await;
        let admin = Admin::of_node(&cluster, node)?;
        let Ok(listed) = admin.send(&calls::regions()).await else { continue };
        let Some(record) = listed.regions.iter().find(|it| it.name == region) else { continue };
        anyhow::ensure!(
            record.incarnation <= *incarnation.get_or_insert(record.incarnation),
            "region {region} was rebuilt, so the writes that only it had are gone and cannot be counted"
        );
        if record.state == RegionState::Active && record.restored_ms >= Some(lost_ms) {
            match admin.stranded_tables(&region, lost_ms).await {
                Err(_) if attempts < STRANDED_ATTEMPTS_MAX => attempts += 1,
                result => return result,
            }
        }
    }
    anyhow::bail!("the cluster has no node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::scripted::{Script, serve};
    use crate::monitor::routers::Routers;
    use meridian_admin::types::TableReplica;
    use meridian_client::aws_credentials::Credentials;

    /// The table `t` in the regions `a` and `b`.
    fn listed(table: Option<Table>) -> BTreeMap<String, RegionTables> {
        let tables = RegionTables::from([("t".to_owned(), table.as_ref().map(complete_replicas))]);
        BTreeMap::from([("a".to_owned(), tables.clone()), ("b".to_owned(), tables)])
    }

    #[test]
    fn neither_a_namesake_nor_an_incomplete_replica_is_a_second_copy() {
        let global = |status: ReplicaState| {
            let replicas = vec![
                TableReplica { region: "a".to_owned(), status: ReplicaState::Active },
                TableReplica { region: "b".to_owned(), status },
            ];
            listed(Some(Table { replicas, ..Table::default() }))
        };
        for (tables, expected) in [
            (global(ReplicaState::Active), [false, false]),
            (global(ReplicaState::Creating), [true, false]),
            (listed(Some(Table::default())), [true, true]),
            (listed(None), [false, false]),
        ] {
            assert_eq!([is_only_copy(&tables, "a", "t"), has_namesake(&tables, "t")], expected);
        }
    }

    #[tokio::test]
    async fn a_namesake_is_recognized_without_the_admin_api() {
        let region = |id: u64, name: &str, url: &str| json!({"name": name, "endpoints": [url], "nodes": [{"id": id, "endpoint": url, "admin": ""}]});
        for script in [Script::InMemoryStore, Script::RegionalTables] {
            let home = serve(script).await;
            let away = serve(script).await;
            let regions = [region(1, "home", &home), region(2, "away", &away)];
            let file = json!({"router": home, "regions": regions});
            let cluster = Cluster::parse_validated(&file.to_string()).unwrap();
            let clients =
                Clients::new(&cluster, Routers::first_of(&cluster), Credentials::placeholder());
            let inventory = Inventory::new(cluster, clients, "meridian-monitor".to_owned());
            inventory.refresh().await;
            let tables = inventory.catalog.borrow().tables.clone();
            let is_unrelated = matches!(script, Script::RegionalTables);
            assert_eq!(has_namesake(&tables, "orders"), is_unrelated);
            assert_eq!(is_only_copy(&tables, "home", "orders"), is_unrelated);
        }
    }
}
