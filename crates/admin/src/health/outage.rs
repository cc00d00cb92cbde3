//! The tables, triggers and backup plans that have stopped because a region is silent.
//!
//! # Invariants
//!
//! - What one node reports counts only if no other node hears those regions, because the reporter may be the one that
//!   is cut off.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::evidence::Evidence;
use super::report::{Finding, NextStep, Report, Runbook, named, named_tables};
use crate::tool_tables::is_application_table;
use crate::types::{ClusterStatus, RegionState, RouterStatus, TriggerState, UnavailableTable};
use std::collections::{BTreeMap, BTreeSet};

/// Keeps one report of each table and plan in a merged status, and none about a region that is heard.
pub(super) fn reconcile(status: &mut ClusterStatus) {
    let live = status.nodes.iter().filter(|node| node.alive && node.is_member());
    let heard: BTreeSet<String> = live.map(|node| node.region.clone()).collect();
    let (mut tables, mut plans, mut triggers) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    status.unavailable_tables.retain(|it| {
        !it.silent_regions.iter().any(|region| heard.contains(region))
            && tables.insert(it.table.clone())
    });
    status.stopped_plans.retain(|it| {
        !heard.contains(&it.region) && plans.insert((it.plan.clone(), it.region.clone()))
    });
    status.triggers.retain(|it| {
        it.state != TriggerState::Stopped
            || !heard.contains(&it.region)
                && triggers.insert((it.region.clone(), it.table.clone(), it.trigger.clone()))
    });
}

/// Adds the tables that exist only in a silent region. The other regions do not know them, but routers do.
pub fn add_regional_tables(status: &mut ClusterStatus, router: &RouterStatus) {
    let mut known: BTreeSet<String> =
        status.unavailable_tables.iter().map(|it| it.table.clone()).collect();
    for region in &router.regions {
        if status.hears(&region.name) || status.members(&region.name).is_empty() {
            continue;
        }
        for table in &region.unreachable_tables {
            if is_application_table(table) && known.insert(table.clone()) {
                status.unavailable_tables.push(UnavailableTable {
                    table: table.clone(),
                    silent_regions: vec![region.name.clone()],
                    ..UnavailableTable::default()
                });
            }
        }
    }
}

/// The problems about tables come first, because they say how urgent the others are.
pub(super) fn find(status: &ClusterStatus, evidence: &Evidence, report: &mut Report) {
    let is_silent = |region: &str| evidence.witness(|node| node.region == region).is_none();
    // By whether marking the regions Lost does not help, whether the tables still accept writes, and the regions.
    let mut groups: BTreeMap<(bool, bool, &[String]), BTreeSet<&str>> = BTreeMap::new();
    for row in &status.unavailable_tables {
        if row.silent_regions.iter().all(|region| is_silent(region)) {
            let key = (!row.resumes_if_lost, row.stops_in_ms.is_some(), &row.silent_regions[..]);
            groups.entry(key).or_default().insert(&row.table);
        }
    }
    let mut problems = Vec::new();
    for ((needs_region, is_later, regions), names) in groups {
        let (tables, silent) = (named_tables(&names), regions.join(" and "));
        let what = match is_later {
            true => format!(
                "writes to {tables} will fail at the RPO limit, because no node of {silent} responds"
            ),
            false => format!("writes to {tables} fail, because no node of {silent} responds"),
        };
        let next = match needs_region {
            true => NextStep::admin(
                format!(
                    "marking a region Lost does not help, so bring {silent} back, or restore from a backup; to list those"
                ),
                "archive list --in REGION",
            ),
            false => mark_lost(status, evidence, regions),
        };
        problems.push(Finding { what, next, runbook: Runbook::LostRegion });
    }
    problems.append(&mut report.problems);
    report.problems = problems;
    find_stopped(status, report);
}

fn mark_lost(status: &ClusterStatus, evidence: &Evidence, regions: &[String]) -> NextStep {
    let is_unmarked = |name: &&str| status.region_state(name) != Some(&RegionState::Lost);
    let region = regions.iter().map(String::as_str).find(is_unmarked).unwrap_or("REGION");
    let standby = status.unavailable_tables.iter().find_map(|table| table.standby.as_deref());
    let is_lost = |name: &str| status.region_state(name) == Some(&RegionState::Lost);
    let force = if standby.is_some_and(is_lost) { " --force" } else { "" };
    let action = match standby {
        Some(standby) if is_lost(standby) => {
            format!(
                "reactivate {standby} in its place, although that is Lost and may lack many writes"
            )
        }
        Some(standby) => format!("reactivate {standby} in its place"),
        None => "restore their service now".to_owned(),
    };
    if evidence.regions_with_lost_majority(status).contains(&region) {
        return NextStep::admin(
            format!(
                "start its nodes, or only if {region} is permanently lost and all its nodes are stopped, {action}"
            ),
            format!("region fail {region} --without-majority{force}"),
        );
    }
    NextStep::admin(
        format!("unless {region} is about to return, {action}"),
        format!("region fail {region}{force}"),
    )
}

fn find_stopped(status: &ClusterStatus, report: &mut Report) {
    let mut triggers: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for row in status.triggers.iter().filter(|it| it.state == TriggerState::Stopped) {
        triggers.entry(&row.region).or_default().insert(&row.trigger);
    }
    for (region, names) in triggers {
        report.concern(
            Runbook::Triggers,
            format!("delivery has stopped in {region} for {}", named("trigger", &names)),
            NextStep::admin(
                "it continues when the region returns or is rebuilt; see",
                "trigger status",
            ),
        );
    }
    for row in &status.stopped_plans {
        let (plan, region) = (&row.plan, &row.region);
        let what = format!("backup plan {plan} has stopped in {region}");
        let names: BTreeSet<&str> = row.global_tables.iter().map(String::as_str).collect();
        let advice = match names.is_empty() {
            true => "tables that exist only there get no backups until it returns; see".to_owned(),
            false => format!(
                "another region backs up {} once {region} is marked Lost; see",
                named_tables(&names)
            ),
        };
        report.concern(Runbook::BackupPlans, what, NextStep::admin(advice, "backup status"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::{node, view};
    use crate::health::{merged, problems};
    use crate::types::{NodeStatus, Region, RoutedRegion, StoppedPlan, TriggerProgress};

    /// The status of node `own`, which hears only itself. Node 1 is in `us`, and node 2 in `eu`.
    fn alone(own: u64) -> ClusterStatus {
        let (region, other) = if own == 1 { ("us", "eu") } else { ("eu", "us") };
        let nodes = [(1, "us"), (2, "eu")].map(|(id, region)| NodeStatus {
            silent_ms: Some(if id == own { 0 } else { 9_000 }),
            ..node(id, region, id == own)
        });
        ClusterStatus {
            unavailable_tables: vec![UnavailableTable {
                table: "orders".into(),
                silent_regions: vec![other.into()],
                resumes_if_lost: true,
                standby: None,
                stops_in_ms: None,
            }],
            triggers: vec![TriggerProgress {
                region: other.into(),
                trigger: "mail".into(),
                state: TriggerState::Stopped,
                ..TriggerProgress::default()
            }],
            stopped_plans: vec![StoppedPlan {
                plan: "daily".into(),
                region: other.into(),
                global_tables: vec!["orders".into()],
            }],
            ..view(own, region, nodes.to_vec())
        }
    }

    fn report(status: &ClusterStatus, evidence: &Evidence) -> Report {
        let mut report = Report::default();
        problems::find(status, evidence, &[], &mut report);
        report
    }

    #[test]
    fn the_tables_come_first_with_one_step() {
        let mut status = merged(vec![alone(2)]);
        let tables = ["orders", "carts", "meridian-monitor"].map(str::to_owned).to_vec();
        let us =
            RoutedRegion { name: "us".into(), unreachable_tables: tables, ..Default::default() };
        add_regional_tables(&mut status, &RouterStatus { regions: vec![us], ..Default::default() });
        let found = report(&status, &Evidence::of([&status]));
        let [orders, carts, _] = &found.problems[..] else { panic!("{found:?}") };
        assert_eq!(orders.what, "writes to table orders fail, because no node of us responds");
        assert!(orders.to_string().ends_with("meridian admin region fail us"), "{orders}");
        assert!(carts.to_string().starts_with("writes to table carts fail"), "{carts}");
        assert!(!carts.to_string().contains("region fail"), "{carts}");
        let concerns = Vec::from_iter(found.concerns.iter().map(|it| it.what.as_str()));
        assert_eq!(
            concerns,
            ["delivery has stopped in us for trigger mail", "backup plan daily has stopped in us"]
        );
    }

    #[test]
    fn the_step_overrides_a_majority_that_is_certainly_lost() {
        let status = merged(vec![alone(2)]);
        let mut evidence = Evidence::of([&status]);
        let votes = |name: &str| Region { name: name.into(), votes: Some(1), ..Region::default() };
        evidence.set_regions(vec![votes("us"), votes("eu")]);
        let step = report(&status, &evidence).problems[0].next.to_string();
        assert!(step.ends_with("region fail us --without-majority"), "{step}");
    }

    #[test]
    fn the_step_for_the_last_serving_region_names_its_standby() {
        let mut status = merged(vec![alone(2)]);
        status.unavailable_tables[0].standby = Some("eu".into());
        let step = report(&status, &Evidence::of([&status])).problems[0].next.to_string();
        assert!(step.contains("reactivate eu") && step.ends_with("region fail us"), "{step}");
    }

    #[test]
    fn a_region_that_is_cut_off_does_not_speak_for_the_other() {
        let status = merged(vec![alone(1), alone(2)]);
        assert!(status.unavailable_tables.is_empty() && status.stopped_plans.is_empty());
        assert!(status.triggers.is_empty());
    }
}
