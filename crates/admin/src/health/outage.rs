//! Silent regions, and the tables, triggers and backup plans that have stopped with them.
//!
//! # Invariants
//!
//! - A node's report counts only if no other node reaches the silent regions, because the reporting node may itself be
//!   cut off.
//! - A silent region has one problem. The other checks mark their findings about it as effects of that problem.
//!
//! Tested below, and by `tests/operations/regions/test_readiness.py`.

use super::evidence::Evidence;
use super::report::{
    Cause, Command, Finding, NextStep, Report, Role, Runbook, format_table_names, named,
};
use crate::fault::{ActiveFault, FaultKind, Location};
use crate::tool_tables::is_application_table;
use crate::types::{
    ClusterStatus, NodeStatus, RegionState, RouterStatus, TriggerState, UnavailableTable,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Removes duplicate reports of a table, plan or trigger from a merged status, and all reports about a region that has
/// a live node.
pub(super) fn reconcile(status: &mut ClusterStatus) {
    let live = status.nodes.iter().filter(|node| node.alive && node.is_member());
    let live_regions: BTreeSet<String> = live.map(|node| node.region.clone()).collect();
    let mut tables = BTreeSet::new();
    let mut plans = BTreeSet::new();
    let mut triggers = BTreeSet::new();
    status.unavailable_tables.retain(|it| {
        !it.silent_regions.iter().any(|region| live_regions.contains(region))
            && tables.insert(it.table.clone())
    });
    status.stopped_plans.retain(|it| {
        !live_regions.contains(&it.region) && plans.insert((it.plan.clone(), it.region.clone()))
    });
    status.triggers.retain(|it| {
        it.state != TriggerState::Stopped
            || !live_regions.contains(&it.region)
                && triggers.insert((it.region.clone(), it.table.clone(), it.trigger.clone()))
    });
}

/// Adds the tables that exist only in a silent region. The other regions do not know them, but routers do.
pub fn add_regional_tables(status: &mut ClusterStatus, router: &RouterStatus) {
    for region in &router.regions {
        add_tables_of(status, &region.name, &region.unreachable_tables);
    }
}

/// Adds tables that exist only in `region`, if that is silent.
pub fn add_tables_of(status: &mut ClusterStatus, region: &str, tables: &[String]) {
    if status.has_live_node(region) || status.members(region).is_empty() {
        return;
    }
    let mut known: BTreeSet<String> =
        status.unavailable_tables.iter().map(|it| it.table.clone()).collect();
    for table in tables {
        if is_application_table(table) && known.insert(table.clone()) {
            status.unavailable_tables.push(UnavailableTable {
                table: table.clone(),
                silent_regions: vec![region.to_owned()],
                ..UnavailableTable::default()
            });
        }
    }
}

/// The regions of which no node responds to the tool or to another node. Those that are not yet Lost come first.
pub(super) fn down_regions<'s>(
    status: &'s ClusterStatus,
    evidence: &Evidence,
    silent: &[&'s str],
) -> Vec<&'s str> {
    let members = status.nodes.iter().filter(|node| node.is_member());
    let mut names: BTreeSet<&str> = members.map(|node| node.region.as_str()).collect();
    names.extend(silent);
    let mut down = Vec::from_iter(names);
    down.retain(|name| {
        !status.has_live_node(name) && evidence.observer_of(|node| node.region == *name).is_none()
    });
    down.sort_by_key(|name| is_lost(status, name));
    down
}

fn is_lost(status: &ClusterStatus, region: &str) -> bool {
    status.region_state(region) == Some(&RegionState::Lost)
}

/// Puts the silent regions first, because they are the most urgent problems.
pub(super) fn find(
    status: &ClusterStatus,
    evidence: &Evidence,
    silent: &[&str],
    report: &mut Report,
) {
    let down = down_regions(status, evidence, silent);
    let only_to_tool = silent.iter().filter(|region| !down.contains(*region));
    let mut problems = Vec::new();
    for &region in down.iter().chain(only_to_tool) {
        let what = format!("no node of region {region} responds");
        let mut finding =
            Finding::new(Runbook::LostRegion, what, next_step(status, evidence, region));
        finding.role = Role::Cause(Cause::Region(region.to_owned()));
        if down.contains(&region) {
            finding.details.extend(describe_nodes(status, region));
            finding.details.extend(describe_tables(status, &down, region, &BTreeSet::new()));
        }
        problems.push(finding);
    }
    problems.append(&mut report.problems);
    report.problems = problems;
    find_stopped(status, report);
}

fn describe_nodes(status: &ClusterStatus, region: &str) -> Option<String> {
    let members = status.members(region);
    let mut text = format!("node {} of {region} does not answer", members.first()?.id);
    for other in &members[1..] {
        text += &format!(", nor does node {}", other.id);
    }
    if let Some(silent_ms) = members.iter().filter_map(|node| node.silent_ms).min() {
        let silence = meridian_client::readable::duration(Duration::from_millis(silent_ms));
        text += &format!(" (silent for {silence})");
    }
    Some(text)
}

/// How an outage affects a table. Tables with the same impact are named together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Impact<'a> {
    /// Whether the table stays unavailable until a silent region returns, even if that region is marked Lost.
    needs_region: bool,
    still_accepts_writes: bool,
    is_unreadable: bool,
    regions: &'a [String],
}

/// A table that several regions have stopped is described with the first of them in `down`. The `unreadable` tables
/// are known to have no copy in a running region.
pub(super) fn describe_tables(
    status: &ClusterStatus,
    down: &[&str],
    region: &str,
    unreadable: &BTreeSet<&str>,
) -> Vec<String> {
    let mut groups: BTreeMap<Impact<'_>, BTreeSet<&str>> = BTreeMap::new();
    for row in &status.unavailable_tables {
        let regions = &row.silent_regions;
        let first = down.iter().find(|name| regions.iter().any(|it| it == **name));
        if first == Some(&region) && regions.iter().all(|it| down.contains(&it.as_str())) {
            let key = Impact {
                needs_region: !row.resumes_if_lost,
                still_accepts_writes: row.stops_in_ms.is_some(),
                is_unreadable: unreadable.contains(row.table.as_str()),
                regions,
            };
            groups.entry(key).or_default().insert(&row.table);
        }
    }
    let mut lines = Vec::new();
    for (impact, names) in groups {
        let tables = format_table_names(&names);
        let silent = impact.regions.join(" and ");
        let fail = if impact.still_accepts_writes { "will fail at the RPO limit" } else { "fail" };
        let requests = if impact.is_unreadable { "all requests" } else { "writes" };
        lines.push(match impact.needs_region {
            true => format!(
                "{requests} to {tables} {fail} until the return of {silent}, or a restore from a backup"
            ),
            false => format!("writes to {tables} {fail} until {silent} returns or is marked Lost"),
        });
    }
    lines
}

/// The one step for a silent region. It is a command that the cluster accepts in its present state.
fn next_step(status: &ClusterStatus, evidence: &Evidence, region: &str) -> NextStep {
    if let Some(observer) = evidence.observer_of(|node| node.region == region) {
        return NextStep::admin(
            format!("node {observer} still reaches it, so check the route to its admin addresses"),
            "regions",
        );
    }
    if evidence.is_empty() {
        return NextStep::host("check the network, or on its hosts", "systemctl start meridian");
    }
    let standby = status.unavailable_tables.iter().find_map(|table| table.standby.as_deref());
    let is_forced = standby.is_some_and(|it| is_lost(status, it));
    let fail = |is_without_majority| Command::Fail {
        region: region.to_owned(),
        is_without_majority,
        is_forced,
    };
    let action = match standby {
        Some(standby) if is_lost(status, standby) => format!(
            "reactivate {standby} in its place, although that is Lost and may lack many writes"
        ),
        Some(standby) => format!("reactivate {standby} in its place"),
        None => "mark it Lost, so that the other regions stop waiting for it".to_owned(),
    };
    if evidence.regions_with_lost_majority(status).contains(&region) {
        return NextStep::run(
            format!(
                "start its nodes, or only if {region} is permanently lost and all its nodes are stopped, {action}"
            ),
            fail(true),
        );
    }
    if evidence.lacks_global_leader() {
        return NextStep::admin(
            "start its nodes or repair the network; no region can be marked Lost without a leader, so ask every node",
            "status --cluster FILE",
        );
    }
    if status.currency.iter().any(|it| it.unconfirmed_losses.iter().any(|lost| lost == region)) {
        return NextStep::run(
            format!(
                "{region} was marked Lost automatically and may still serve clients; if it does not, confirm the loss"
            ),
            Command::fail(region),
        );
    }
    if evidence.is_lost(region) {
        return NextStep::admin(
            "start its nodes and then fail back, or if they are permanently lost, start new ones and run",
            format!("region rebuild {region}"),
        );
    }
    let hosts = host_addresses(&status.members(region));
    NextStep::run(
        format!("start the nodes of {region}{hosts}, or if it will not return soon, {action}"),
        fail(false),
    )
}

/// The hosts of the nodes in parentheses after a space, or nothing if they are unknown.
pub(super) fn host_addresses(nodes: &[&NodeStatus]) -> String {
    let hosts = nodes.iter().filter_map(|node| node.client.rsplit_once(':'));
    let hosts = Vec::from_iter(BTreeSet::from_iter(hosts.map(|(host, _)| host)));
    if hosts.is_empty() { String::new() } else { format!(" ({})", hosts.join(", ")) }
}

/// A region that an injected fault has silenced returns when the fault ends.
pub(super) fn advise_ending_faults(
    status: &ClusterStatus,
    faults: &[ActiveFault],
    report: &mut Report,
) {
    for finding in &mut report.problems {
        let Some(region) = finding.silent_region() else { continue };
        let locations = Vec::from_iter(status.members(region).into_iter().map(|node| Location {
            node: node.id,
            region: node.region.clone(),
            zone: node.zone.clone(),
        }));
        let fault = faults.iter().map(|active| &active.fault).find(|fault| {
            let silences = matches!(
                fault.kind,
                FaultKind::Crash | FaultKind::Blackhole | FaultKind::Isolate { .. }
            );
            silences && locations.iter().any(|it| fault.target.contains(it))
        });
        if let Some(fault) = fault {
            finding.runbook = Runbook::Drills;
            finding.next = NextStep::admin(
                "wait for the end of the injected fault, or end it now",
                format!("fault stop {}", fault.id),
            );
        }
    }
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
        let plan = &row.plan;
        let region = &row.region;
        let what = format!("backup plan {plan} has stopped in {region}");
        let names: BTreeSet<&str> = row.global_tables.iter().map(String::as_str).collect();
        let advice = match names.is_empty() {
            true => "tables that exist only there get no backups until it returns; see".to_owned(),
            false => format!(
                "another region backs up {} once {region} is marked Lost; see",
                format_table_names(&names)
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
        let [outage] = &found.problems[..] else { panic!("{found:?}") };
        assert_eq!(
            outage.details,
            [
                "node 1 of us does not answer (silent for 9 s)",
                "writes to table orders fail until us returns or is marked Lost",
                "writes to table carts fail until the return of us, or a restore from a backup",
            ]
        );
        assert!(outage.to_string().ends_with("meridian admin region fail us"), "{outage}");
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
