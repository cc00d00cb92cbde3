//! Problems of control groups, regions, nodes and identities, each with the command to run next.
//!
//! Tested below, and by the tests of `admin status`.

use super::evidence::Evidence;
use super::report::{Cause, Command, Finding, NextStep, Report, Role, Runbook};
use crate::fault::{ActiveFault, Fault};
use crate::types::{
    ClusterStatus, GroupStatus, IdentitiesStatus, NodeState, NodeStatus, Operation, OperationState,
    RegionState, RegionSummary, TrimmedStream,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// A node's copy of the identities that is older than this is reported as a problem. Each node checks the age of its
/// copy every 2 s.
const AGE_MS_MAX: u64 = 20_000;

/// `silent` are the regions of which no node responded to the tool.
pub fn find(status: &ClusterStatus, evidence: &Evidence, silent: &[&str], report: &mut Report) {
    if let Some(reason) = status.ready.as_deref() {
        super::nodes::report_unready(&status.node.to_string(), reason, report);
    }
    let down = super::outage::down_regions(status, evidence, silent);
    let silence_of = |region: &str| Some(Cause::Region(region.to_owned()));
    // Without a leader of the global group, the identities cannot be confirmed either.
    let leaderless = down.first().filter(|_| evidence.lacks_global_leader());
    let global_cause = leaderless.and_then(|region| silence_of(region));
    for group in &status.groups {
        let cause = if group.region.is_none() { global_cause.clone() } else { None };
        report.effects_of(cause, |report| check_group(status, group, evidence, report));
    }
    for region in &status.regions {
        report.effects_of(silence_of(&region.name), |report| check_region(status, region, report));
    }
    for node in status.nodes.iter().filter(|node| node.is_member()) {
        if down.contains(&node.region.as_str()) {
            report.effects_of(silence_of(&node.region), |report| check_node(status, node, report));
        } else {
            check_contact(status, node, evidence, report);
            check_node(status, node, report);
        }
    }
    status.incomplete_regions.iter().for_each(|addition| check_addition(addition, report));
    for identities in &status.identities {
        check_identities(identities, report);
        report.effects_of(global_cause.clone(), |report| check_identities_age(identities, report));
    }
    super::outage::find(status, evidence, silent, report);
    super::currency::find(status, report);
    super::differences::find(status, report);
    super::storage::find(status, report);
    super::backups::find(status, report);
    super::operations::find(status, report);
    super::plans::find(status, report);
    super::triggers::find(status, report);
    super::tables::find(status, report);
    status.trimmed_streams.iter().for_each(|stream| check_trimmed_stream(stream, report));
}

pub fn report_injected_fault(active: &ActiveFault, report: &mut Report) {
    let Fault { id, kind, target } = &active.fault;
    let end = format_remaining_time(active)
        .map_or("has no deadline".to_owned(), |it| format!("ends in {it}"));
    report.problem(
        Runbook::Drills,
        format!("injected fault: {kind} on {target} {end}"),
        NextStep::admin("to end it now", format!("fault stop {id}")),
    );
}

/// The formatted time until a fault expires.
pub fn format_remaining_time(active: &ActiveFault) -> Option<String> {
    let seconds = Duration::from_secs(active.remaining_ms?.div_ceil(1000));
    Some(humantime::format_duration(seconds).to_string())
}

/// Only a region's own nodes report its partitions.
pub(super) fn report_unchecked_regions(
    status: &ClusterStatus,
    is_wanted: impl Fn(&str) -> bool,
    report: &mut Report,
) {
    let is_checked =
        |name: &str| status.groups.iter().any(|group| group.region.as_deref() == Some(name));
    let names = status.regions.iter().map(|region| region.name.as_str());
    let names = names.filter(|name| is_wanted(name) && !is_checked(name));
    let names: Vec<&str> = names.filter(|name| !status.members(name).is_empty()).collect();
    if !names.is_empty() {
        report.warning(
            Runbook::FirstCluster,
            format!("the partitions of {} were not checked", names.join(", ")),
            NextStep::admin("use --cluster with a file that lists all regions", "cluster-file"),
        );
    }
}

fn start_or_fail_advice(region: &str) -> NextStep {
    NextStep::run("start the region's nodes, or if the region is lost", Command::fail(region))
}

fn check_group(
    status: &ClusterStatus,
    group: &GroupStatus,
    evidence: &Evidence,
    report: &mut Report,
) {
    if group.leader.is_some() {
        return;
    }
    let region = group.region.as_deref();
    let name = region.map_or("the global group".to_owned(), |it| format!("the region group {it}"));
    let (leaders, nodes_without_leader) = evidence.leaders_of(group);
    let ids = |ids: BTreeSet<u64>| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    if !leaders.is_empty() {
        let nodes_without_leader = ids(nodes_without_leader);
        let leaders = ids(leaders);
        return report.problem(
            Runbook::LostRegion,
            format!(
                "node {nodes_without_leader} knows no leader of {name}, but other nodes name node {leaders}"
            ),
            NextStep::admin(
                "if this persists, repair the network between them, and check",
                "regions",
            ),
        );
    }
    let next = match (region, evidence.regions_with_lost_majority(status).first()) {
        (Some(region), _) => start_or_fail_advice(region),
        (None, Some(lost)) => NextStep::admin(
            format!(
                "the reachable nodes lack its majority, so start the nodes that are down, or only if {lost} is permanently \
             lost and all its nodes are stopped"
            ),
            format!("region fail {lost} --without-majority"),
        ),
        (None, None) => NextStep::admin(
            "start the nodes that are down or repair the network, and ask every node",
            "status --cluster FILE",
        ),
    };
    report.problem(Runbook::LostRegion, format!("{name} has no leader"), next);
}

fn check_region(status: &ClusterStatus, region: &RegionSummary, report: &mut Report) {
    let name = region.name.as_str();
    let state = &region.state;
    let next = match state {
        RegionState::Active => return,
        // `region remove` keeps the record.
        RegionState::Lost if status.members(name).is_empty() => return,
        RegionState::Draining => NextStep::run(
            "wait for the evacuation, or undo it",
            Command::AbortEvacuation { region: name.to_owned() },
        ),
        RegionState::Recovering => NextStep::run("to complete its return", Command::failback(name)),
        _ => NextStep::run(
            "once its nodes are running, return it to service",
            Command::failback(name),
        ),
    };
    let runbook =
        if *state == RegionState::Draining { Runbook::Evacuation } else { Runbook::Failback };
    report.problem(runbook, format!("region {name} is {state}"), next);
}

fn check_addition(addition: &Operation, report: &mut Report) {
    let Operation { id, region, progress, .. } = addition;
    if addition.state == OperationState::Running {
        let what = format!("region {region} does not have all its nodes and tables yet");
        report.problem(Runbook::NewRegion, what, NextStep::admin("for the progress", "operations"));
    } else {
        let next = NextStep::admin("remove the cause, repeat the command, and check", "operations");
        report.warning(Runbook::NewRegion, format!("{id} has failed: {progress}"), next);
    }
}

/// Reports a node that does not answer, in a region that has other live nodes.
fn check_contact(
    status: &ClusterStatus,
    node: &NodeStatus,
    evidence: &Evidence,
    report: &mut Report,
) {
    if node.alive {
        return;
    }
    let NodeStatus { id, region, .. } = node;
    if evidence.observer_of(|other| other.id == *id).is_some() {
        return report.problem(
            Runbook::LostNode,
            format!("node {id} of {region} is running, but does not answer some other nodes"),
            NextStep::admin("repair the network between their peer addresses, and check", "status"),
        );
    }
    // Only its own region can remove a node, and that needs a leader of the region group.
    let lacks_leader = |it: &GroupStatus| it.region.as_ref() == Some(region) && it.leader.is_none();
    let what = format!("node {id} of {region} does not answer");
    if status.groups.iter().any(lacks_leader) {
        return report.problem(Runbook::LostRegion, what, start_or_fail_advice(region));
    }
    let next =
        NextStep::admin("start it, or if it is permanently lost", format!("node remove {id}"));
    let role = Role::Cause(Cause::Node(*id));
    report.problems.push(Finding { role, ..Finding::new(Runbook::LostNode, what, next) });
}

fn check_node(status: &ClusterStatus, node: &NodeStatus, report: &mut Report) {
    let id = &node.id;
    let region = node.region.as_str();
    let mut problem = |runbook, what: &str, next: NextStep| {
        report.problem(runbook, format!("node {id} of {region} {what}"), next)
    };
    let remove = |advice| NextStep::admin(advice, format!("node remove {id}"));
    match &node.state {
        NodeState::Active => {}
        NodeState::Draining => problem(
            Runbook::LostNode,
            "is Draining",
            remove("`admin operations` shows and cancels the drain; to complete it"),
        ),
        state => problem(
            Runbook::LostNode,
            &format!("is {state}"),
            remove("it rejoins by itself while it runs; otherwise"),
        ),
    }
    let drain = |advice| {
        NextStep::admin(format!("{advice}, or move its replicas away"), format!("node drain {id}"))
    };
    if node.short_of_disk && !super::storage::explains_shortage(status, *id) {
        problem(Runbook::DiskFull, "is short of disk space", drain("free or add space"));
    }
    if node.wrong_clock {
        problem(Runbook::LostNode, "has a wrong clock", drain("synchronize it by NTP"));
    }
}

fn check_trimmed_stream(stream: &TrimmedStream, report: &mut Report) {
    let table = stream.table.as_str();
    let region = stream.region.as_str();
    report.warning(
        Runbook::DiskFull,
        format!("the stream of table {table} in {region} keeps less than 24 hours because a disk was short of space"),
        "add disk space or nodes, and check whether its consumers missed records",
    );
}

fn check_identities(identities: &IdentitiesStatus, report: &mut Report) {
    if let Some(reason) = identities.problem.as_deref() {
        report.problem(Runbook::RefusedAccessKeys,
            format!("node {} cannot use the access keys of the cluster: {reason}", identities.node),
            NextStep::host("add the former cluster secret as the second line of its cluster_secret_file, then on its host", "systemctl restart meridian"),
        );
    }
    if identities.accepts_replays {
        report.warning(
            Runbook::RefusedAccessKeys,
            format!(
                "node {} accepts signed admin calls that an eavesdropper can replay",
                identities.node
            ),
            "upgrade the operators' commands, then set `require_admin_nonces = true` on every node",
        );
    }
}

fn check_identities_age(identities: &IdentitiesStatus, report: &mut Report) {
    let age = match identities.age_ms {
        Some(ms) if ms <= AGE_MS_MAX => return,
        Some(ms) => format!("are {} s old", ms / 1000),
        None => "it has not confirmed since its node started".to_owned(),
    };
    report.problem(
        Runbook::RefusedAccessKeys,
        format!("region {} authorizes requests with identities that {age}", identities.region),
        NextStep::admin("check its links to the other regions", "regions"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::{self, node, with_regions};
    use crate::types::Region;

    #[test]
    fn a_stream_that_was_trimmed_early_is_a_warning() {
        let mut report = Report::default();
        let trimmed_streams = vec![TrimmedStream { region: "a".into(), table: "orders".into() }];
        find(
            &ClusterStatus { trimmed_streams, ..Default::default() },
            &Evidence::default(),
            &[],
            &mut report,
        );
        assert!(report.warnings[0].what.starts_with("the stream of table orders in a keeps less"));
    }

    /// The view of one of the nodes 1 to 3, each of which is a region with one vote.
    fn view(own: u64, hears: &[u64], leader: Option<u64>) -> ClusterStatus {
        let nodes = (1..=3).map(|id| node(id, &format!("r{id}"), hears.contains(&id)));
        let groups = vec![GroupStatus { group: "global".into(), region: None, leader }];
        ClusterStatus { groups, ..fixtures::view(own, &format!("r{own}"), nodes.collect()) }
    }

    /// The problems of the first view, given all of them.
    fn problems(views: &[ClusterStatus]) -> Vec<String> {
        let mut evidence = Evidence::of(views);
        let mut report = Report::default();
        let votes = ["r1", "r2", "r3"].map(|name| Region {
            name: name.into(),
            votes: Some(1),
            ..Region::default()
        });
        evidence.set_regions(votes.to_vec());
        assert!(evidence.needs_all_views());
        find(&views[0], &evidence, &[], &mut report);
        report.problems.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn recreating_the_global_group_needs_evidence_from_every_reachable_node() {
        let alone = view(1, &[1], None);
        assert!(
            problems(std::slice::from_ref(&alone))[0]
                .ends_with("region fail r2 --without-majority")
        );
        for (others, reason) in [
            (view(2, &[2, 3], Some(3)), "another node has a leader"),
            (view(2, &[2, 3], None), "node 3 is heard and was not asked"),
            (view(2, &[2], None), "a majority is running"),
        ] {
            let found = problems(&[alone.clone(), others]);
            assert!(!found[0].contains("--without-majority"), "{reason}: {found:?}");
        }
        assert!(!problems(&[view(1, &[1, 2], None)])[0].contains("--without-majority"));
    }

    #[test]
    fn what_another_node_hears_is_not_given_up() {
        let views = [view(1, &[1], Some(1)), view(2, &[2, 3], Some(1))];
        let found = problems(&views);
        assert!(
            found.len() == 2 && found.iter().all(|one| one.contains("is running, but")),
            "{found:?}"
        );
        let mut report = Report::default();
        find(&views[0], &Evidence::of(&views), &["r3"], &mut report);
        assert!(
            report.problems[0].next.to_string().starts_with("node 2 still reaches it"),
            "{report:?}"
        );
    }

    #[test]
    fn a_silent_region_that_is_already_lost_needs_a_rebuild() {
        for (state, command) in
            [(RegionState::Active, "fail us"), (RegionState::Lost, "rebuild us")]
        {
            let mut report = Report::default();
            let status = with_regions(&[("us", state)]);
            find(&status, &Evidence::of([&status]), &["us"], &mut report);
            assert!(report.problems[0].next.to_string().ends_with(command), "{report:?}");
        }
    }

    #[test]
    fn the_command_fits_the_state_of_the_region() {
        let removed = NodeStatus { state: NodeState::Removed, ..node(3, "removed", false) };
        let status = ClusterStatus {
            groups: vec![GroupStatus {
                group: "region".into(),
                region: Some("down".into()),
                leader: Some(1),
            }],
            nodes: vec![node(1, "down", false), node(2, "lost", false), removed],
            ..with_regions(&[
                ("down", RegionState::Active),
                ("lost", RegionState::Lost),
                ("removed", RegionState::Lost),
            ])
        };
        let mut report = Report::default();
        find(&status, &Evidence::of([&status]), &[], &mut report);
        report.merge_effects();
        let commands =
            report.problems.iter().map(|one| one.next.command.as_ref().unwrap().to_string());
        let expected = ["meridian admin region fail down", "meridian admin region rebuild lost"];
        assert_eq!(commands.collect::<Vec<_>>(), expected);
        report_unchecked_regions(&status, |_| true, &mut report);
        assert!(
            report.warnings[0].what.starts_with("the partitions of lost were not"),
            "{report:?}"
        );
    }
}
