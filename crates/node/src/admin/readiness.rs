//! The evidence for `admin readiness`, and what `admin status` reports about the work of a silent region.
//!
//! # Invariants
//!
//! - No partition is woken, and the number of messages does not depend on the number of tables.
//!
//! Tested by `cluster_tests/regions/readiness.rs`.

use super::regions::lags_in;
use super::table_access::Callers;
use crate::node::Node;
use meridian_admin::readiness;
use meridian_admin::types::{
    LocalTableFacts, NodeEvidence, PlanGapKind, RegionEvidence, StoppedPlan, TableLoad,
    TableProtection, ThroughputLimitFacts, TriggerProgress, TriggerState, UnavailableTable,
};
use meridian_backup::plans::{checks, protection};
use meridian_control::backup_plan::Planning;
use meridian_control::global::GlobalState;
use meridian_control::region::TableRecord;
use meridian_delivery::subscription::KINESIS;
use meridian_monitors::readiness::{node_evidence, own_evidence, view};
use meridian_replica::partitions::table_keys::{KeyMismatch, key_mismatch};
use meridian_replica::throughput_buckets::Access;
use meridian_replication::replication_status::RegionReplicationStatus;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};

/// Rates over a shorter time would be noise.
const WINDOW_MS_MIN: u64 = 1_000;

pub async fn evidence(node: &Node, node_only: bool) -> NodeEvidence {
    let view = if node_only {
        None
    } else {
        let replication = node.replication.status_of_region(&node.context.options.region).await;
        Some(rt::long_work::run(|| full_view(node, &replication)).await)
    };
    let fault = node.context.disk_space.fault().map(|fault| (node.context.id(), fault));
    let disk_finding = super::health::disk_findings(node, fault.into_iter().collect()).pop();
    NodeEvidence {
        disk_condition: disk_finding.map(|finding| finding.condition),
        is_ready: node.readiness.ready().is_ok(),
        disk_room_bytes: node.context.disk_space.spare_bytes(),
        cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        cpu_quota_cores: node.clients.cpu_quota_cores,
        cores_used: node.context.performance.cores_used(),
        load: load(node),
        view,
        ..node_evidence(&node.context)
    }
}

fn load(node: &Node) -> Vec<TableLoad> {
    let top = node.recent_requests.top(&node.context);
    let catalog = node.context.catalog();
    let seconds = top.window_ms.max(WINDOW_MS_MIN) as f64 / 1000.0;
    let mut loads: BTreeMap<(String, bool), TableLoad> = BTreeMap::new();
    for row in top.tables {
        let load = loads.entry((row.table, row.is_write)).or_default();
        load.requests_per_s = row.requests as f64 / seconds;
    }
    for ((table, access), units_per_s) in node.item_access.limits.consumed_per_s() {
        let load =
            loads.entry((node.context.table_name(table), access == Access::Write)).or_default();
        load.units_per_s = Some(units_per_s);
    }
    let rows = loads.into_iter().map(|((table, is_write), load)| {
        let item_bytes = catalog.table(&table).and_then(|record| item_bytes(node, record));
        TableLoad { table, is_write, item_bytes, ..load }
    });
    rows.collect()
}

fn item_bytes(node: &Node, table: &TableRecord) -> Option<u64> {
    let contents = table.partitions.iter().filter_map(|id| node.context.hosting.contents(*id));
    let sizes = contents.filter_map(|contents| contents.sizes.first().copied());
    let (items, bytes) = sizes.fold((0_u64, 0_u64), |sum, size| (sum.0 + size.0, sum.1 + size.1));
    bytes.checked_div(items)
}

fn full_view(node: &Node, replication: &RegionReplicationStatus) -> RegionEvidence {
    let mut view = view(&node.context);
    let catalog = node.context.catalog();
    let mut lags: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
    for lag in lags_in(node, replication).lag {
        lags.entry(lag.table).or_default().extend(lag.lag_ms.map(|ms| (lag.origin, ms)));
    }
    let mut backups: BTreeMap<String, TableProtection> =
        protection::list(&node.context).into_iter().map(|row| (row.table.clone(), row)).collect();
    let global = node.context.control.global_state();
    let callers = Callers::of(node, global.tables().len());
    for facts in &mut view.tables {
        let Some(table) = catalog.table(&facts.name) else { continue };
        let backup = backups.remove(&facts.name).unwrap_or_default();
        let callers = callers.as_ref().filter(|_| global.tables().contains_key(&facts.name));
        *facts = LocalTableFacts {
            lag_ms: lags.remove(&facts.name).unwrap_or_default(),
            unconfirmed_changes: unconfirmed_changes(table, replication),
            unconfirmed_changes_by: unconfirmed_changes_by(node, table, replication),
            access: callers.map(|callers| callers.access_to(table)),
            protections: protections(node, table),
            has_kinesis: table.enabled_kinesis_destination().is_some(),
            plans: backup.plans,
            vault_copy_age_s: backup.copy_age_s,
            limits: limits(node, table),
            ..facts.clone()
        };
    }
    let lacks_store = |kind: &PlanGapKind| {
        matches!(kind, PlanGapKind::MissingArchive | PlanGapKind::MissingVault)
    };
    let mut unable = checks::list(&node.plans);
    unable.retain(|check| check.gaps.iter().any(|gap| lacks_store(&gap.kind)));
    view.unable_plans = unable.into_iter().map(|check| check.plan).collect();
    view.triggers = meridian_delivery::triggers::list(&global).triggers;
    view
}

fn unconfirmed_changes(table: &TableRecord, replication: &RegionReplicationStatus) -> Option<u64> {
    let mut total: u64 = 0;
    for id in table.retired_partitions().chain(table.partitions.iter().copied()) {
        let led = replication.led.get(&id)?;
        total = total.saturating_add(led.position.saturating_sub(*led.acked.values().max()?));
    }
    Some(total)
}

/// The changes that each region has not acknowledged. A region is absent unless every partition has reported it.
fn unconfirmed_changes_by(
    node: &Node,
    table: &TableRecord,
    replication: &RegionReplicationStatus,
) -> BTreeMap<String, u64> {
    let ids = Vec::from_iter(table.retired_partitions().chain(table.partitions.iter().copied()));
    let changes_for = |region: &u16| {
        ids.iter().try_fold(0_u64, |total, id| {
            let led = replication.led.get(id)?;
            Some(total.saturating_add(led.position.saturating_sub(*led.acked.get(region)?)))
        })
    };
    let mut changes = BTreeMap::new();
    let Some(first) = ids.first().and_then(|id| replication.led.get(id)) else { return changes };
    for region in first.acked.keys() {
        if let Some(count) = changes_for(region) {
            changes.insert(node.context.region_name(*region), count);
        }
    }
    changes
}

fn protections(node: &Node, table: &TableRecord) -> Vec<String> {
    let has_key = table.definition.key_in(&node.context.options.region).is_some()
        && matches!(key_mismatch(&node.context, table), None | Some(KeyMismatch::Unconfirmed));
    let all = [
        ("point-in-time recovery", table.own.recovery.is_some()),
        ("deletion protection", table.definition.deletion_protection),
        ("resource policy", table.own.policy.is_some()),
        ("named encryption key", has_key),
        ("Kinesis destination", table.enabled_kinesis_destination().is_some()),
    ];
    all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.to_owned()).collect()
}

fn limits(node: &Node, table: &TableRecord) -> Vec<ThroughputLimitFacts> {
    let limits = node.item_access.limits.rates_of(table).into_iter();
    let rows = limits.map(|(id, access, units_per_s)| ThroughputLimitFacts {
        table: node.context.table_name(id),
        is_write: access == Access::Write,
        units_per_s,
    });
    rows.collect()
}

/// The tables, triggers and backup plans that have stopped in the regions that this node cannot reach.
#[derive(Default)]
pub(super) struct Outage {
    pub tables: Vec<UnavailableTable>,
    pub triggers: Vec<TriggerProgress>,
    pub plans: Vec<StoppedPlan>,
}

pub(super) fn outage(node: &Node) -> Outage {
    let global = node.context.control.global_state();
    let state = node.context.control.region_state();
    let mut silent = Vec::from_iter(global.regions().keys());
    silent.retain(|region| {
        global.nodes_of(region).next().is_some() && !node.context.is_region_alive(region)
    });
    if silent.is_empty() {
        return Outage::default();
    }
    let nodes = silent.iter().flat_map(|region| global.nodes_of(region));
    let silence = nodes.filter_map(|(id, _)| node.context.peers.link(id).silent).min();
    let silent_ms = silence.and_then(|it| u64::try_from(it.as_millis()).ok()).unwrap_or(u64::MAX);
    let tables = readiness::unavailable_tables(
        &own_evidence(&node.context),
        &node.context.options.region,
        silent_ms,
    );
    let mut outage = Outage { tables, ..Outage::default() };
    let planning = Planning::new(&global, &state, node.context.options.clock.now_ms());
    for region in silent {
        outage.triggers.extend(stopped_triggers(&global, region));
        for (name, plan) in global.backup_plans().iter().filter(|(_, it)| !it.settings.is_paused) {
            outage.plans.push(StoppedPlan {
                plan: name.clone(),
                region: region.clone(),
                global_tables: planning.global_tables_backed_up_in(plan, region),
            });
        }
    }
    outage
}

/// Only a region itself knows the Kinesis destinations and origin-mode triggers of its regional tables.
fn stopped_triggers(global: &GlobalState, region: &str) -> Vec<TriggerProgress> {
    let mut stopped: BTreeSet<(&str, &str)> = BTreeSet::new();
    for (name, trigger) in global.triggers() {
        let table = &trigger.source.table;
        let is_there = match &trigger.source.region {
            Some(own) => own == region,
            None => global.tables().get(table).is_some_and(|it| it.replicas.contains_key(region)),
        };
        if is_there {
            stopped.insert((table.as_str(), name.as_str()));
        }
    }
    for (_, it) in global.deliveries().filter(|(_, it)| it.region == region) {
        if it.trigger.is_none() && (it.version_ms.is_some() || it.backlog > 0) {
            stopped.insert((it.table_name.as_str(), KINESIS));
        }
    }
    let rows = stopped.into_iter().map(|(table, trigger)| TriggerProgress {
        region: region.to_owned(),
        table: table.to_owned(),
        trigger: trigger.to_owned(),
        state: TriggerState::Stopped,
        error: Some(format!("no node of {region} responds")),
        ..TriggerProgress::default()
    });
    rows.collect()
}
