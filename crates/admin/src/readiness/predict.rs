//! The readiness for the loss of each region, and the findings about its survivors and the routers.
//!
//! # Invariants
//!
//! - Evidence that is missing never reads as ready: a running region without a view is a problem.
//!
//! Tested by `readiness/tests.rs`.

use super::evidence::{Cluster, Evidence};
use super::loss::Loss;
use super::{capacity, consequences, tables};
use crate::types::{Headroom, Readiness, RegionReadiness, RouterOutlook};

/// Has no regions if no node has provided a view.
pub fn predict(evidence: &Evidence) -> Readiness {
    let Some(cluster) = Cluster::of(evidence) else { return Readiness::default() };
    let mut regions = Vec::new();
    for region in cluster.regions() {
        regions.push(of_loss(&Loss::of(&cluster, &region.name)));
    }
    Readiness { regions }
}

fn of_loss(loss: &Loss<'_>) -> RegionReadiness {
    let (evidence, tables) = (loss.after.cluster.evidence, tables::outlooks(loss));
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
    for estimate in &row.estimates {
        match estimate.headroom {
            Headroom::Insufficient => row.problems.push(estimate.summary.clone()),
            Headroom::Tight => row.concerns.push(estimate.summary.clone()),
            _ => {}
        }
    }
    row.is_ready = row.problems.is_empty() && !row.tables.iter().any(|it| it.prevents_readiness);
    row
}

fn check_control(loss: &Loss<'_>, row: &mut RegionReadiness) {
    if !loss.after.has_serving_region() && !loss.reactivates_standby() {
        row.problems
            .push("no other region takes traffic; add a region, or fail one back".to_owned());
    } else if !loss.after.has_global_majority() {
        row.concerns.push(format!(
            "the global group would lose its majority, so {} could be marked Lost only with --without-majority; \
             a third region prevents that",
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

fn check_region(loss: &Loss<'_>, region: &str, row: &mut RegionReadiness) {
    let (world, cluster) = (&loss.before, loss.before.cluster);
    if !world.is_up(region) {
        let findings = if world.is_lost(region) { &mut row.concerns } else { &mut row.problems };
        findings.push(format!("{region} is down already; see `meridian admin status`"));
        return;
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
        row.problems.push(format!("{region} is degraded; see `meridian admin status`"));
    }
    let nodes = cluster.nodes_in(region);
    let hears = |id: &u64| nodes.iter().any(|node| node.live_nodes.contains(id));
    for other in cluster.regions().iter().filter(|other| loss.after.is_running(&other.name)) {
        if !other.nodes.iter().any(hears) {
            let other = &other.name;
            row.problems.push(format!("{region} reaches no node of {other}; repair the network"));
        }
    }
}

fn check_routers(loss: &Loss<'_>, row: &mut RegionReadiness) {
    let routers = &loss.after.cluster.evidence.routers;
    let world = if loss.reactivates_standby() { &loss.marked } else { &loss.after };
    let targets = Vec::from_iter(routers.iter().map(|(_, router)| world.target(router)));
    let (mut is_split, mut may_split) = (false, false);
    for (at, (url, router)) in routers.iter().enumerate() {
        row.routers.push(RouterOutlook {
            router: url.clone(),
            traffic_now: router.region.clone(),
            traffic_then: targets[at].map(str::to_owned),
        });
        if targets[at].is_none() && world.has_serving_region() {
            row.problems.push(format!(
                "the router at {url} has no region to move to; add one to its `regions`, or fail back those that it has left"
            ));
        }
        for ((_, other), target) in routers.iter().zip(&targets).take(at) {
            // Routers with different orders may use different regions on purpose, but not begin to in an outage.
            let is_group = other.group == router.group;
            let differs = target.zip(targets[at]).is_some_and(|(one, other)| one != other);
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
