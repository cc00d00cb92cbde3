//! The readiness for the loss of each region, and the findings about its survivors and the routers.
//!
//! # Invariants
//!
//! - Missing evidence never counts as ready: a running region without a view is a problem, and an estimate that
//!   could not be made is a concern.
//!
//! Tested by `readiness/tests.rs`.

use super::{capacity, consequences, separation, tables};
use crate::assessment::assess;
use crate::cluster_model::evidence::{Cluster, Evidence, Table};
use crate::cluster_model::loss::Loss;
use crate::health::format_table_names;
use crate::types::{Headroom, Readiness, RegionReadiness, RegionState, RouterOutlook};
use std::collections::{BTreeMap, BTreeSet};

/// The result has no regions if no node has provided a view.
pub fn predict(evidence: &Evidence) -> Readiness {
    let mut regions = Vec::new();
    if let Some(cluster) = Cluster::of(evidence) {
        for region in cluster.regions() {
            regions.push(region_readiness(&Loss::of(&cluster, &region.name)));
        }
    }
    Readiness { regions, assessments: assess(evidence) }
}

fn region_readiness(loss: &Loss<'_>) -> RegionReadiness {
    let evidence = loss.after.cluster.evidence;
    let tables = tables::outlooks(loss);
    let mut row = RegionReadiness {
        region: loss.region.to_owned(),
        problems: evidence.problems.clone(),
        concerns: evidence.concerns.clone(),
        stopping: consequences::stopping(loss),
        missing_protections: consequences::missing_protections(loss),
        estimates: capacity::estimates(loss, &tables),
        tables,
        ..RegionReadiness::default()
    };
    check_control(loss, &mut row);
    for region in loss.before.region_names() {
        check_region(loss, region, &mut row);
    }
    check_routers(loss, &mut row);
    check_tables(loss, &mut row);
    check_separation(loss, &mut row);
    for estimate in &row.estimates {
        match estimate.headroom {
            Headroom::Insufficient => row.problems.push(estimate.summary.clone()),
            Headroom::Sufficient => {}
            _ => row.concerns.push(estimate.summary.clone()),
        }
    }
    row.is_ready = row.problems.is_empty() && !row.tables.iter().any(|it| it.prevents_readiness);
    row
}

/// Adds the findings about tables, once for all tables that share one.
fn check_tables(loss: &Loss<'_>, row: &mut RegionReadiness) {
    let mut problems: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    let mut concerns: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for outlook in &row.tables {
        for concern in &outlook.concerns {
            concerns.entry(concern.clone()).or_default().insert(&outlook.table);
        }
        let Some(table) = loss.after.cluster.tables.get(outlook.table.as_str()) else { continue };
        if let Some(problem) = missing_facts(loss, table) {
            problems.entry(problem).or_default().insert(&outlook.table);
        }
    }
    for (problem, tables) in problems {
        row.problems.push(format!("{}: {problem}", format_table_names(&tables)));
    }
    for (concern, tables) in concerns {
        row.concerns.push(format!("{}: {concern}", format_table_names(&tables)));
    }
}

/// The facts that the outlook of a global table assumes to be good, because no node has reported them.
fn missing_facts<'e>(loss: &Loss<'e>, table: &Table<'e>) -> Option<String> {
    let global = table.global?;
    let mut running = loss.after.region_names();
    running.retain(|region| loss.after.is_running(region) && table.is_complete_in(region));
    for region in &running {
        if loss.after.cluster.view(region).is_some() && table.copy_in(region).is_none() {
            return Some(format!(
                "{region} has not reported its replica; see `meridian admin status`"
            ));
        }
    }
    let limit_ms = global.rpo_limit_ms?;
    let may_be_stopped = |writer: &str| {
        let peers = running.iter().filter(|peer| **peer != writer);
        let lags = Vec::from_iter(peers.map(|peer| table.lag_ms(writer, peer)));
        lags.contains(&None) && lags.iter().flatten().all(|ms| *ms >= limit_ms)
    };
    let writer = running.iter().find(|writer| may_be_stopped(writer))?;
    Some(format!(
        "the RPO limit may stop the writes in {writer}, because the lag behind it is unknown; see `meridian admin lag`"
    ))
}

fn check_separation(loss: &Loss<'_>, row: &mut RegionReadiness) {
    let routers = &loss.after.cluster.evidence.routers;
    let mut concerns = BTreeMap::new();
    for (_, router) in routers {
        concerns.extend(separation::concerns(loss, router));
    }
    if routers.is_empty() {
        concerns.extend(separation::concerns(loss, &loss.before.assumed_router(loss.region)));
    }
    for (concern, tables) in concerns {
        for table in row.tables.iter_mut().filter(|it| tables.contains(it.table.as_str())) {
            table.concerns.push("it would be served apart from other tables".to_owned());
        }
        row.concerns.push(concern);
    }
}

fn check_control(loss: &Loss<'_>, row: &mut RegionReadiness) {
    if !loss.after.has_serving_region() && !loss.reactivates_standby() {
        row.problems
            .push("no other region takes traffic; add a region, or fail one back".to_owned());
    } else if !loss.after.has_global_majority() {
        let regions = loss.before.region_names();
        let remark = if regions.iter().any(|it| *it != loss.region && !loss.before.is_up(it)) {
            ", because another region is down"
        } else if regions.len() < 3 {
            "; a third region prevents that"
        } else {
            "; see `meridian admin regions`"
        };
        row.concerns.push(format!(
            "the global group would lose its majority, so {} could be marked Lost only with --without-majority{remark}",
            loss.region
        ));
    }
    let nodes = &loss.after.cluster.nodes;
    let automatic = nodes.iter().filter(|node| node.has_auto_policy).count();
    if automatic > 0 && automatic < nodes.len() {
        row.problems.push(
            "the nodes differ in region_failure_policy, so the outcome depends on which of them lead; \
             give all the same setting"
                .to_owned(),
        );
    }
}

/// Whether a running region is Lost, or is Active although a router has left it.
fn awaits_failback(cluster: &Cluster<'_>, region: &str) -> bool {
    let mut routed = cluster.evidence.routers.iter().flat_map(|(_, router)| &router.regions);
    match cluster.region(region).map(|it| &it.state) {
        Some(RegionState::Lost) => true,
        Some(RegionState::Active) => routed.any(|it| it.name == region && it.abandoned),
        _ => false,
    }
}

pub(super) fn failback_concern(region: &str) -> String {
    format!("{region} is running, but routers avoid it until its failback")
}

fn check_region(loss: &Loss<'_>, region: &str, row: &mut RegionReadiness) {
    let world = &loss.before;
    let cluster = loss.before.cluster;
    if !world.is_up(region) {
        let findings = if world.is_lost(region) { &mut row.concerns } else { &mut row.problems };
        findings.push(format!("{region} is down already; see `meridian status`"));
        return;
    }
    if awaits_failback(cluster, region) {
        row.concerns.push(failback_concern(region));
    }
    let Some(view) = cluster.view(region) else {
        // A cluster file need not list a witness, which has no tables to check.
        if world.is_witness(region) {
            return;
        }
        row.problems.push(format!(
            "the tables of {region} were not checked, because none of its nodes reported them; use a cluster file \
             that lists all regions, and upgrade their nodes"
        ));
        return;
    };
    if region == loss.region || world.is_lost(region) {
        return;
    }
    if view.is_degraded {
        row.problems.push(format!("{region} is degraded; see `meridian status`"));
    }
    let nodes = cluster.nodes_in(region);
    let reaches = |id: &u64| nodes.iter().any(|node| node.live_nodes.contains(id));
    for other in cluster.regions().iter().filter(|other| loss.after.is_running(&other.name)) {
        if !other.nodes.iter().any(reaches) {
            let other = &other.name;
            row.problems.push(format!("{region} reaches no node of {other}; repair the network"));
        }
    }
}

fn check_routers(loss: &Loss<'_>, row: &mut RegionReadiness) {
    let routers = &loss.after.cluster.evidence.routers;
    let world = if loss.reactivates_standby() { &loss.marked } else { &loss.after };
    let targets = Vec::from_iter(routers.iter().map(|(_, router)| world.target(router)));
    let mut is_split = false;
    let mut may_split = false;
    for (index, (url, router)) in routers.iter().enumerate() {
        row.routers.push(RouterOutlook {
            router: url.clone(),
            traffic_now: router.region.clone(),
            traffic_then: targets[index].map(str::to_owned),
        });
        if targets[index].is_none() && world.has_serving_region() {
            row.problems.push(format!(
                "the router at {url} has no region to move to; add one to its `regions`, or fail back those that it has left"
            ));
        }
        for ((_, other), target) in routers.iter().zip(&targets).take(index) {
            // Routers with different orders may use different regions on purpose, but an outage must not separate them.
            let is_group = other.group == router.group;
            let differs = target.zip(targets[index]).is_some_and(|(one, other)| one != other);
            is_split |= differs && (is_group || other.region == router.region);
            // The metrics of a router show neither of these settings.
            let are_known = router.leave_after_ms.is_some() && other.leave_after_ms.is_some();
            may_split |= is_group && are_known && !(router.follow_routers && other.follow_routers);
        }
    }
    if is_split {
        let targets = row.routers.iter().map(|it| {
            format!("{} to {}", it.router, it.traffic_then.as_deref().unwrap_or("no region"))
        });
        let targets = Vec::from_iter(targets).join(", ");
        row.problems.push(format!(
            "the routers would disagree, so updates could be lost: they would send {targets}; give them the same order of regions"
        ));
    }
    if may_split {
        row.concerns.push(
            "routers with the same order of regions do not follow each other, so a partial outage can split them; \
             set follow_routers"
                .to_owned(),
        );
    }
}
