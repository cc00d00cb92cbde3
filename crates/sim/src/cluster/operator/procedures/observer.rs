//! Reads the admin API as a monitoring system does, with the property `admin-reports`: during faults each response is
//! consistent in itself, and in the end every node describes the healthy cluster.

use super::queries::{expect_equal, expect_none, query, query_json};
use crate::cluster::hosts::host::Host;
use crate::cluster::operator::session::decode;
use crate::cluster::plan::REGIONS;
use crate::cluster::properties::convergence::eventually;
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::{Client, Route};
use crate::cluster::workload::tables::INDEX;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_admin::types::{
    ClusterStatus, Conflicts, Lags, NodeState, OperationState, Operations, Partition, Partitions,
    RegionState, Regions, Replicas, Table, TableFindingKind, Tables, Tasks,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const PROPERTY: &str = "admin-reports";
const PAUSE_MS_MAX: u64 = 2_000;
/// The limit allows for the interval of closed timestamps, the latency, and the offsets of the regions' clocks.
const LAG_MS_MAX: u64 = 5_000;

pub async fn run(world: Arc<World>) {
    if !world.plan.enables(Event::Observer) {
        return;
    }
    let mut pacing = Client::new(&world, Route::Router);
    while pacing.think(PAUSE_MS_MAX).await {
        let Some(host) = pacing.random.pick(&world.hosts()) else { continue };
        let Some(call) = pacing.random.pick(&calls(&world, &host)) else { continue };
        world.journal.set_waiting("observer", Some(format!("{call:?} on node {}", host.id)));
        // Faults can make any call fail.
        let Ok(response) = query_json(&world, &host, call.clone()).await else { continue };
        let checked = match call {
            AdminCall::Status => check_ranges_of_all(&decode(&response)),
            AdminCall::Partitions { .. } => {
                check_ranges(Vec::from_iter(&decode::<Partitions>(&response).partitions))
            }
            _ => Ok(()),
        };
        if let Err(reason) = checked {
            world.journal.violation(PROPERTY, format!("node {}: {reason}", host.id));
        }
    }
    world.journal.set_waiting("observer", None);
}

fn calls(world: &World, host: &Host) -> Vec<AdminCall> {
    let table = || world.plan.split_table.to_owned();
    let record = world.table(host.site.region, world.plan.split_table);
    let partition = record.and_then(|it| it.partitions.last().copied()).map_or(0, |id| id.0);
    vec![
        AdminCall::Status,
        AdminCall::Tables,
        AdminCall::Regions { survivors: true },
        AdminCall::Lag,
        AdminCall::Tasks,
        AdminCall::Top,
        AdminCall::Operations,
        AdminCall::Comparisons { keys: false },
        AdminCall::Partitions { table: table() },
        AdminCall::Replicas { table: table() },
        AdminCall::Conflicts { table: table() },
        AdminCall::Digest { table: table(), partition: None },
        AdminCall::Dump { table: table(), partition, after: None },
        AdminCall::Entries { table: table(), index: INDEX.to_owned(), partition, after: None },
    ]
}

fn check_ranges_of_all(status: &ClusterStatus) -> Result<(), String> {
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    for partition in status.partitions.iter().filter(|it| it.table.is_some()) {
        tables.entry(partition.table_name()).or_default().push(&partition.info);
    }
    tables.into_values().try_for_each(check_ranges)
}

/// The partitions that serve a table cover its keys exactly once.
fn check_ranges(partitions: Vec<&Partition>) -> Result<(), String> {
    let mut starts = Vec::from_iter(partitions.iter().map(|it| it.start.as_str()));
    let mut ends = Vec::from_iter(partitions.iter().filter_map(|it| it.end.as_deref()));
    starts.sort_unstable();
    ends.sort_unstable();
    let is_covered = starts
        .split_first()
        .is_some_and(|(first, others)| first.bytes().all(|digit| digit == b'0') && others == ends);
    if is_covered { Ok(()) } else { Err(format!("a table has the partitions {partitions:?}")) }
}

pub async fn check(world: &Arc<World>) {
    let events = [Event::Observer, Event::OperationCancelled, Event::GuestRegion];
    let attempts = eventually(world);
    for host in world.hosts_where(|_| events.iter().any(|it| world.plan.enables(*it))) {
        let at_node = |reason| format!("node {}: {reason}", host.id);
        while attempts.should_retry(PROPERTY, check_node(world, &host).await.map_err(at_node)).await
        {
        }
    }
}

async fn check_node(world: &Arc<World>, host: &Host) -> Result<(), String> {
    check_status(world, &query(world, host, AdminCall::Status).await?)?;
    check_regions(world, &query(world, host, AdminCall::Regions { survivors: true }).await?)?;
    let operations = query::<Operations>(world, host, AdminCall::Operations).await?.operations;
    expect_none("it runs", operations.iter().filter(|it| it.state == OperationState::Running))?;
    let tasks: Tasks = query(world, host, AdminCall::Tasks).await?;
    expect_none("a task fails", tasks.failing)?;
    if !world.plan.regions().contains(&host.site.region) {
        return Ok(());
    }
    let tables = query::<Tables>(world, host, AdminCall::Tables).await?.tables;
    check_lags(world, &tables, host, &query(world, host, AdminCall::Lag).await?)?;
    for name in world.plan.global_tables() {
        let table = tables.iter().find(|it| it.name == name);
        let table = table.ok_or_else(|| format!("{name} is not listed"))?;
        let mut replicas = BTreeSet::from_iter(table.replicas.iter().map(|it| it.region.as_str()));
        replicas.insert(REGIONS[host.site.region]);
        let expected = world.plan.regions().map(|region| REGIONS[region]).collect();
        expect_equal(&format!("the replicas of {name}"), replicas, expected)?;
    }
    match tables.iter().find(|it| it.name == world.plan.split_table && !it.is_witness) {
        Some(table) => check_table(world, host, table).await,
        None => Ok(()),
    }
}

fn check_status(world: &World, status: &ClusterStatus) -> Result<(), String> {
    expect_none("it is not ready", &status.ready)?;
    expect_none("a group has no leader", status.groups.iter().filter(|it| it.leader.is_none()))?;
    let members = || status.nodes.iter().filter(|it| it.is_member());
    let expected = world.hosts().iter().map(|host| (host.id.0, host.site.to_string())).collect();
    let found = Vec::from_iter(members().map(|it| (it.id, it.region.clone())));
    expect_equal("the members", found, expected)?;
    let unhealthy = members().filter(|it| {
        it.state != NodeState::Active || !it.alive || it.short_of_disk || it.wrong_clock
    });
    expect_none("a member is unwell", unhealthy)?;
    check_ranges_of_all(status)?;
    let unserved =
        status.partitions.iter().filter(|it| !it.has_majority || it.info.leader.is_none());
    expect_none("a partition is not served", unserved)?;
    expect_none("a region is incomplete", &status.incomplete_regions)?;
    expect_none("the archive fails", &status.archive_failures)?;
    // The simulated operator leaves write regions where a failover has put them.
    let findings = status.table_findings.iter();
    let findings = findings.filter(|it| it.kind != TableFindingKind::DisplacedWriteRegion);
    // The simulated policies name another account, so that they never affect a request.
    let findings = findings.filter(|it| it.kind != TableFindingKind::IneffectiveAllow);
    // A backup or a restore during a fault may rightly be incomplete.
    let findings = findings.filter(|it| it.kind != TableFindingKind::IncompleteResults);
    expect_none("a table needs an operator", findings)
}

fn check_regions(world: &World, listed: &Regions) -> Result<(), String> {
    // A removed region stays Lost.
    let serving = || listed.regions.iter().filter(|it| it.state != RegionState::Lost);
    let expected = world.plan.all_regions().map(|it| (REGIONS[it], RegionState::Active)).collect();
    let found = BTreeMap::from_iter(serving().map(|it| (it.name.as_str(), it.state.clone())));
    expect_equal("the regions", found, expected)?;
    expect_none("a region is unwell", serving().filter(|it| it.rival || !it.silent_to.is_empty()))
}

/// There is a short lag from each other replica of a table with eventual consistency, and none from elsewhere.
fn check_lags(world: &World, tables: &[Table], host: &Host, lags: &Lags) -> Result<(), String> {
    let eventual = tables.iter().filter(|it| !world.plan.is_placed(&it.name) && !it.is_witness);
    let origins = eventual.flat_map(|table| {
        table.replicas.iter().map(|it| (table.name.as_str(), it.region.as_str()))
    });
    let expected = origins.filter(|(_, origin)| *origin != REGIONS[host.site.region]).collect();
    let rows = || lags.lag.iter().filter(|it| !world.plan.is_placed(&it.table));
    let found = BTreeSet::from_iter(rows().map(|it| (it.table.as_str(), it.origin.as_str())));
    expect_equal("the origins with a lag", found, expected)?;
    expect_none("a replica lags", rows().filter(|it| it.lag_ms.is_none_or(|ms| ms > LAG_MS_MAX)))
}

async fn check_table(world: &Arc<World>, host: &Host, table: &Table) -> Result<(), String> {
    let name = || table.name.clone();
    let listed: Partitions = query(world, host, AdminCall::Partitions { table: name() }).await?;
    let ids = BTreeSet::from_iter(listed.partitions.iter().map(|it| it.partition));
    expect_equal("the partitions", ids, table.partitions.iter().copied().collect())?;
    let mut counts = BTreeMap::new();
    for holder in world.hosts_of(host.site.region) {
        let hosted_replicas: Replicas =
            query(world, &holder, AdminCall::Replicas { table: name() }).await?;
        let assigned = listed.partitions.iter().filter(|it| it.replicas.contains(&holder.id.0));
        let found = BTreeSet::from_iter(hosted_replicas.replicas.iter().map(|it| it.partition));
        let subject = format!("the replicas of node {}", holder.id);
        expect_equal(&subject, found, assigned.map(|it| it.partition).collect())?;
        counts.extend(hosted_replicas.replicas.iter().map(|it| (it.partition, it.items)));
    }
    let items = Client::new(world, Route::Node(host.id)).scan_as(&table.name, None, false).await;
    let scanned = items.map(|items| items.len() as u64);
    expect_equal(&format!("the items of {}", table.name), Ok(counts.values().sum()), scanned)?;
    let found: Conflicts = query(world, host, AdminCall::Conflicts { table: name() }).await?;
    let impossible = found.conflicts.iter().filter(|it| it.diverged || it.kept == it.lost);
    expect_none("a conflict is impossible", impossible)
}
