//! Problems of control groups, regions, nodes and identities, each with the command to run next.
//!
//! Tested below, and by the tests of `admin status`.

use super::evidence::Evidence;
use super::report::{NextStep, Report, Runbook};
use crate::fault::{ActiveFault, Fault};
use crate::types::{
    ClusterStatus, GroupStatus, IdentitiesStatus, NodeState, NodeStatus, Operation, OperationState,
    RegionState, RegionSummary, TrimmedStream,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// Identities older than this are reported as a problem. Nodes check the age of theirs every 2 s.
const AGE_MS_MAX: u64 = 20_000;

/// The nodes of the `silent` regions are not reported one by one for not responding.
pub fn find(status: &ClusterStatus, evidence: &Evidence, silent: &[&str], report: &mut Report) {
    if let Some(why) = status.ready.as_deref() {
        let what = format!("node {} is not ready: {why}", status.node);
        match status.cluster_id {
            None => report.problem(
                Runbook::FirstCluster,
                what,
                NextStep::admin(
                    "for a new cluster: meridian admin cluster init, or at a member",
                    "node add ID",
                ),
            ),
            Some(_) => report.problem(Runbook::LostNode, what, if_unready()),
        }
    }
    status.groups.iter().for_each(|group| of_group(status, group, evidence, report));
    status.regions.iter().for_each(|region| of_region(status, region, report));
    let nodes = status.nodes.iter().filter(|node| node.is_member());
    nodes.for_each(|node| of_node(status, node, evidence, silent, report));
    status.incomplete_regions.iter().for_each(|addition| of_addition(addition, report));
    status.identities.iter().for_each(|known| of_identities(known, report));
    super::outage::find(status, evidence, report);
    super::currency::find(status, report);
    super::differences::find(status, report);
    super::backups::find(status, report);
    super::operations::find(status, report);
    super::plans::find(status, report);
    super::triggers::find(status, report);
    super::tables::find(status, report);
    status.trimmed_streams.iter().for_each(|stream| of_trimmed_stream(stream, report));
}

/// Reports the nodes that are not ready, except for the reason that [`find`] takes from `status` itself.
pub fn unready_nodes(status: &ClusterStatus, unready: &[(String, String)], report: &mut Report) {
    for (node, why) in unready.iter().filter(|(_, why)| status.ready.as_ref() != Some(why)) {
        report.problem(Runbook::LostNode, format!("node {node} is not ready: {why}"), if_unready());
    }
}

pub fn injected_fault(active: &ActiveFault, report: &mut Report) {
    let Fault { id, kind, target } = &active.fault;
    let end = remaining(active).map_or("has no deadline".to_owned(), |it| format!("ends in {it}"));
    report.problem(
        Runbook::Drills,
        format!("injected fault: {kind} on {target} {end}"),
        NextStep::admin("to end it now", format!("fault stop {id}")),
    );
}

/// The time until a fault ends by itself, in words.
pub fn remaining(active: &ActiveFault) -> Option<String> {
    let seconds = Duration::from_secs(active.remaining_ms?.div_ceil(1000));
    Some(humantime::format_duration(seconds).to_string())
}

pub fn silent_region(region: &str, evidence: &Evidence, report: &mut Report) {
    let next = match evidence.witness(|node| node.region == region) {
        Some(witness) => NextStep::admin(
            format!("node {witness} still reaches it, so check the route to its admin addresses"),
            "regions",
        ),
        None if evidence.is_lost(region) => NextStep::admin(
            "start the region's nodes, or replace them",
            format!("region rebuild {region}"),
        ),
        None => start_or_fail(region),
    };
    report.problem(Runbook::LostRegion, format!("no node of region {region} responds"), next);
}

/// Only a region's own nodes report its partitions.
pub fn unchecked_regions(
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

fn if_unready() -> NextStep {
    NextStep::admin("if this persists, see its log and", "tasks")
}

fn start_or_fail(region: &str) -> NextStep {
    NextStep::admin(
        "start the region's nodes, or if the region is lost",
        format!("region fail {region}"),
    )
}

fn of_group(status: &ClusterStatus, group: &GroupStatus, evidence: &Evidence, report: &mut Report) {
    if group.leader.is_some() {
        return;
    }
    let region = group.region.as_deref();
    let name = region.map_or("the global group".to_owned(), |it| format!("the region group {it}"));
    let (leaders, unaware) = evidence.leaders_of(group);
    let ids = |ids: BTreeSet<u64>| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    if !leaders.is_empty() {
        let (unaware, leaders) = (ids(unaware), ids(leaders));
        return report.problem(
            Runbook::LostRegion,
            format!(
                "node {unaware} knows no leader of {name}, but other nodes name node {leaders}"
            ),
            NextStep::admin(
                "if this persists, repair the network between them, and check",
                "regions",
            ),
        );
    }
    let next = match (region, evidence.regions_with_lost_majority(status).first()) {
        (Some(region), _) => start_or_fail(region),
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

fn of_region(status: &ClusterStatus, region: &RegionSummary, report: &mut Report) {
    let (name, state) = (region.name.as_str(), &region.state);
    let next = match state {
        RegionState::Active => return,
        // `region remove` keeps the record.
        RegionState::Lost if status.members(name).is_empty() => return,
        RegionState::Draining => NextStep::admin(
            "wait for the evacuation, or undo it",
            format!("region evacuate {name} --abort"),
        ),
        RegionState::Recovering => {
            NextStep::admin("to complete its return", format!("region failback {name}"))
        }
        _ => NextStep::admin(
            "once its nodes are running, return it to service",
            format!("region failback {name}"),
        ),
    };
    let runbook =
        if *state == RegionState::Draining { Runbook::Evacuation } else { Runbook::Failback };
    report.problem(runbook, format!("region {name} is {state}"), next);
}

fn of_addition(addition: &Operation, report: &mut Report) {
    let Operation { id, region, progress, .. } = addition;
    if addition.state == OperationState::Running {
        let what = format!("region {region} does not have all its nodes and tables yet");
        report.problem(Runbook::NewRegion, what, NextStep::admin("for the progress", "operations"));
    } else {
        let next = NextStep::admin("remove the cause, repeat the command, and check", "operations");
        report.warning(Runbook::NewRegion, format!("{id} has failed: {progress}"), next);
    }
}

fn of_node(
    status: &ClusterStatus,
    node: &NodeStatus,
    evidence: &Evidence,
    silent: &[&str],
    report: &mut Report,
) {
    let (id, region) = (&node.id, node.region.as_str());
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
    let is_missing = !node.alive && !silent.contains(&region);
    if is_missing && evidence.witness(|other| other.id == *id).is_some() {
        let next =
            NextStep::admin("repair the network between their peer addresses, and check", "status");
        problem(Runbook::LostNode, "is running, but does not answer some other nodes", next);
    } else if is_missing {
        // Only its own region can remove a node.
        let has_live_peer = status.members(region).iter().any(|other| other.alive);
        let is_lost = status.region_state(region) == Some(&RegionState::Lost);
        let next = match (has_live_peer, is_lost) {
            (true, _) => remove("start it, or if it is permanently lost"),
            (false, false) => start_or_fail(region),
            (false, true) => NextStep::admin(
                "start it, or replace the region's nodes",
                format!("region rebuild {region}"),
            ),
        };
        problem(
            if has_live_peer { Runbook::LostNode } else { Runbook::LostRegion },
            "does not answer",
            next,
        );
    }
    let drain = |advice| {
        NextStep::admin(format!("{advice}, or move its replicas away"), format!("node drain {id}"))
    };
    if node.short_of_disk {
        problem(Runbook::DiskFull, "is short of disk space", drain("free or add space"));
    }
    if node.wrong_clock {
        problem(Runbook::LostNode, "has a wrong clock", drain("synchronize it by NTP"));
    }
}

fn of_trimmed_stream(stream: &TrimmedStream, report: &mut Report) {
    let (table, region) = (stream.table.as_str(), stream.region.as_str());
    report.warning(
        Runbook::DiskFull,
        format!("the stream of table {table} in {region} keeps less than 24 hours because a disk was short of space"),
        "add disk space or nodes, and check whether its consumers missed records",
    );
}

fn of_identities(known: &IdentitiesStatus, report: &mut Report) {
    if let Some(why) = known.problem.as_deref() {
        report.problem(Runbook::RefusedAccessKeys,
            format!("node {} cannot use the access keys of the cluster: {why}", known.node),
            NextStep::host("add the former cluster secret as the second line of its cluster_secret_file, then on its host", "systemctl restart meridian"),
        );
    }
    if known.accepts_replays {
        report.warning(
            Runbook::RefusedAccessKeys,
            format!(
                "node {} accepts signed admin calls that an eavesdropper can replay",
                known.node
            ),
            "upgrade the operators' commands, then set `require_admin_nonces = true` on every node",
        );
    }
    if let Some(ms) = known.age_ms.filter(|ms| *ms > AGE_MS_MAX) {
        report.problem(
            Runbook::RefusedAccessKeys,
            format!(
                "region {} authorizes requests with identities that are {} s old",
                known.region.as_str(),
                ms / 1000
            ),
            NextStep::admin("check its links to the other regions", "regions"),
        );
    }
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
        let (mut evidence, mut report) = (Evidence::of(views), Report::default());
        let votes = ["r1", "r2", "r3"].map(|name| Region {
            name: name.into(),
            votes: Some(1),
            ..Region::default()
        });
        evidence.set_regions(votes.to_vec());
        assert!(evidence.is_doubtful());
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
        for (others, why) in [
            (view(2, &[2, 3], Some(3)), "another node has a leader"),
            (view(2, &[2, 3], None), "node 3 is heard and was not asked"),
            (view(2, &[2], None), "a majority is running"),
        ] {
            let found = problems(&[alone.clone(), others]);
            assert!(!found[0].contains("--without-majority"), "{why}: {found:?}");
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
        silent_region("r3", &Evidence::of(&views), &mut report);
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
            silent_region("us", &Evidence::of([&with_regions(&[("us", state)])]), &mut report);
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
        find(&status, &Evidence::default(), &[], &mut report);
        let commands = report.problems.iter().map(|one| match &one.next.command {
            Some(crate::health::Command::Admin(arguments)) => arguments.as_str(),
            other => panic!("{other:?}"),
        });
        let expected = ["region failback lost", "region fail down", "region rebuild lost"];
        assert_eq!(commands.collect::<Vec<_>>(), expected);
        unchecked_regions(&status, |_| true, &mut report);
        assert!(
            report.warnings[0].what.starts_with("the partitions of lost were not"),
            "{report:?}"
        );
    }
}
