//! Generates the evidence of clusters with a few faults, and the gaps that evidence can have, for property tests.

use super::evidence::Evidence;
use super::fixtures::{Case, REGIONS};
use crate::types::*;
use proptest::prelude::*;
use proptest::sample::select;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Dead,
    State,
    Stale,
    NoQuorum,
    NoPolicy,
    FullDisk,
    Busy,
    Degraded,
    Incomplete,
    Denied,
    ManualPolicy,
    BlindRouter,
    UnhealthyAtRouter,
    SlowRouter,
    SlowRun,
}

const FAULTS: [Fault; 15] = [
    Fault::Dead,
    Fault::State,
    Fault::Stale,
    Fault::NoQuorum,
    Fault::NoPolicy,
    Fault::FullDisk,
    Fault::Busy,
    Fault::Degraded,
    Fault::Incomplete,
    Fault::Denied,
    Fault::ManualPolicy,
    Fault::BlindRouter,
    Fault::UnhealthyAtRouter,
    Fault::SlowRouter,
    Fault::SlowRun,
];

/// A part of the evidence that is missing, because a server did not respond or did not report it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Gap {
    Node,
    View,
    Router,
    Lags,
    Replica,
    Changes,
    Access,
    CreationTime,
    Reactivation,
    Objectives,
    RouterDetails,
    Capacity,
    Measurements,
}

const GAPS: [Gap; 13] = [
    Gap::Node,
    Gap::View,
    Gap::Router,
    Gap::Lags,
    Gap::Replica,
    Gap::Changes,
    Gap::Access,
    Gap::CreationTime,
    Gap::Reactivation,
    Gap::Objectives,
    Gap::Measurements,
    Gap::RouterDetails,
    Gap::Capacity,
];

/// A gap in the evidence of the region or router at a position.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GapAt {
    pub gap: Gap,
    position: usize,
}

pub(crate) fn gaps() -> impl Strategy<Value = Vec<GapAt>> {
    let gap =
        (select(GAPS.to_vec()), 0..3_usize).prop_map(|(gap, position)| GapAt { gap, position });
    prop::collection::vec(gap, 1..4)
}

prop_compose! {
    pub(crate) fn evidence()(
        replicas in select(vec!["ab", "ac", "bc", "abc"]),
        routers in select(vec![vec!["abc"], vec!["abc", "abc"], vec!["abc", "cba"], vec!["abc", "a"]]),
        mode in 0..4_u8,
        has_objective in any::<bool>(),
        faults in prop::collection::vec((select(FAULTS.to_vec()), 0..3_usize), 0..3),
    ) -> Evidence {
        let mut case = Case::global(replicas).with_routers(&routers).automatic();
        match mode {
            0 => case.table().rpo_limit_ms = Some(5_000),
            1 => case.table().write_region = Some(replicas[..1].to_owned()),
            2 => case.table().is_strong = true,
            _ => {}
        }
        if has_objective {
            let objective = TableObjective { rto_ms_max: Some(5_000), rpo_ms_max: Some(2_000) };
            case.evidence.objectives.insert("t".to_owned(), objective);
        }
        for region in REGIONS {
            case.add_run(region, 1_000);
        }
        for (fault, position) in faults {
            inject(&mut case, fault, position);
        }
        case.evidence()
    }
}

fn inject(case: &mut Case, fault: Fault, position: usize) {
    let region = REGIONS[position];
    if case.evidence.nodes.iter().all(|node| node.region != region) {
        return;
    }
    let replica = case.table().replicas.iter().position(|it| it.region == region);
    let router = &mut case.evidence.routers[0].1;
    match (fault, replica) {
        (Fault::BlindRouter, _) => router.regions[position].knows_tables = Some(false),
        (Fault::UnhealthyAtRouter, _) => router.regions[position].healthy = false,
        (Fault::SlowRouter, _) => router.leave_after_ms = Some(60_000),
        (Fault::Dead, _) => case.kill(position as u64 + 1),
        (Fault::State, _) => case.shared.regions[position].state = RegionState::Lost,
        (Fault::FullDisk, _) => case.node(region).is_short_of_disk = true,
        (Fault::Busy, _) => case.node(region).cores_used = Some(9.0),
        (Fault::Degraded, _) => case.shared.is_degraded = true,
        (Fault::ManualPolicy, _) => case.node(region).has_auto_policy = false,
        (Fault::SlowRun, _) => case.add_run(region, 60_000),
        (_, None) => {}
        (Fault::Stale, _) => case.copy(region).lag_ms.values_mut().for_each(|ms| *ms = 60_000),
        (Fault::NoQuorum, _) => case.copy(region).lacks_quorum = true,
        (Fault::NoPolicy, _) => case.copy(region).lacks_policy = true,
        (Fault::Denied, _) => case.copy(region).access = Some(TableAccess::default()),
        (Fault::Incomplete, Some(at)) => {
            let replica = &mut case.table().replicas[at];
            replica.state = ReplicaState::Creating;
            replica.confirms_writes = false;
        }
    }
}

/// The evidence that `gather` would return with these gaps.
pub(crate) fn without(full: &Evidence, gaps: &[GapAt]) -> Evidence {
    let mut evidence = full.clone();
    for gap in gaps {
        drop_from_cluster(&mut evidence, *gap);
        if let Some(node) = evidence.nodes.get_mut(gap.position) {
            drop_from_node(node, gap.gap);
        }
    }
    evidence
}

fn drop_from_cluster(evidence: &mut Evidence, at: GapAt) {
    let position = at.position;
    let finding = format!("{at:?} was not checked");
    match at.gap {
        Gap::Node if position < evidence.nodes.len() => {
            evidence.nodes.remove(position);
        }
        Gap::Router if position < evidence.routers.len() => {
            let url = evidence.routers.remove(position).0;
            evidence.unchecked_routers.push(url);
            evidence.problems.push(finding);
        }
        Gap::RouterDetails if position < evidence.routers.len() => {
            let router = &mut evidence.routers[position].1;
            router.failover_order = None;
            router.leave_after_ms = None;
            router.regions.iter_mut().for_each(|region| region.knows_tables = None);
            evidence.concerns.push(finding);
        }
        Gap::Objectives => {
            evidence.objectives.clear();
            evidence.problems.push(finding);
        }
        Gap::Measurements => {
            evidence.measurements.clear();
            if !evidence.objectives.is_empty() {
                evidence.problems.push(finding);
            }
        }
        _ => {}
    }
}

fn drop_from_node(node: &mut NodeEvidence, gap: Gap) {
    match gap {
        Gap::View => node.view = None,
        Gap::Reactivation => node.reactivates_standbys = false,
        Gap::Capacity => {
            node.cores_used = None;
            node.disk_room_bytes = None;
        }
        Gap::Replica => {
            // A region need not report a replica that is still being created.
            let is_complete =
                |it: &ReplicaFacts| it.region == node.region && it.state == ReplicaState::Active;
            if let Some(view) = &mut node.view
                && view.global_tables[0].replicas.iter().any(is_complete)
            {
                view.tables.clear();
            }
        }
        _ => {}
    }
    for copy in node.view.iter_mut().flat_map(|view| &mut view.tables) {
        match gap {
            Gap::Lags => copy.lag_ms.clear(),
            Gap::Changes => copy.unconfirmed_changes_by.clear(),
            Gap::Access => copy.access = None,
            Gap::CreationTime => copy.created_ms = None,
            _ => {}
        }
    }
}
