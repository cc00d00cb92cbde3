//! How well the partitions are replicated: leaders, live replicas and zones.
//!
//! Tested below.

use super::report::{Cause, NextStep, Report, Runbook, format_table_names};
use crate::types::{ClusterStatus, NodeState, NodeStatus, PartitionState, PartitionStatus};
use meridian_control::planner::Limits;
use meridian_control::strong;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Whether a node's replicas count towards a quorum.
fn is_live(node: &NodeStatus) -> bool {
    node.alive && matches!(node.state, NodeState::Active | NodeState::Draining)
}

fn voters<'s>(
    partition: &PartitionStatus,
    status: &'s ClusterStatus,
) -> impl Iterator<Item = &'s NodeStatus> {
    partition.info.voters().filter_map(|id| status.nodes.iter().find(|node| node.id == id))
}

pub fn live_replicas(partition: &PartitionStatus, status: &ClusterStatus) -> usize {
    voters(partition, status).filter(|node| is_live(node)).count()
}

/// Whether two voters of the partition are in the same zone.
pub fn shares_a_zone(partition: &PartitionStatus, status: &ClusterStatus) -> bool {
    let mut zones = BTreeSet::new();
    !voters(partition, status).all(|node| zones.insert(&node.zone))
}

/// A leader without a majority still reports itself as the leader. A sleeping partition elects a leader when it
/// receives a request, and a loading partition does so when it has its items.
pub fn lacks_leader(partition: &PartitionStatus) -> bool {
    let elects_later = partition.asleep || partition.loading;
    !partition.has_majority || partition.info.leader.is_none() && !elects_later
}

#[derive(Debug, Serialize)]
pub struct TableRow {
    pub region: String,
    pub table: String,
    pub partitions: usize,
    pub splitting: usize,
    pub without_leader: usize,
    pub fewest_replicas: Option<usize>,
    pub sharing_a_zone: usize,
    pub bytes: Option<u64>,
}

/// One row for each table of each region.
pub fn tables(status: &ClusterStatus) -> Vec<TableRow> {
    let mut tables: BTreeMap<(&str, &str), Vec<&PartitionStatus>> = BTreeMap::new();
    for partition in &status.partitions {
        let name = (partition.info.region.as_str(), partition.table_name());
        tables.entry(name).or_default().push(partition);
    }
    let rows = tables.into_iter().map(|((region, table), partitions)| TableRow {
        region: region.to_owned(),
        table: table.to_owned(),
        partitions: partitions.len(),
        splitting: partitions
            .iter()
            .filter(|partition| partition.info.state == PartitionState::Splitting)
            .count(),
        without_leader: partitions.iter().filter(|partition| lacks_leader(partition)).count(),
        fewest_replicas: partitions.iter().map(|partition| live_replicas(partition, status)).min(),
        sharing_a_zone: partitions
            .iter()
            .filter(|partition| shares_a_zone(partition, status))
            .count(),
        bytes: total(partitions.iter().map(|partition| partition.info.bytes)),
    });
    rows.collect()
}

#[derive(Debug, Serialize)]
pub struct StrongTableRow {
    pub table: String,
    pub region: String,
    pub role: &'static str,
    pub voters: Option<usize>,
    pub leads: usize,
}

/// One row for each region of each strong table, with its role, its voters and the partitions that it leads.
pub fn strong_tables(partitions: &[PartitionStatus]) -> Vec<StrongTableRow> {
    let mut copies: BTreeMap<(&str, &str), Vec<&PartitionStatus>> = BTreeMap::new();
    for partition in partitions.iter().filter(|partition| partition.info.strong.is_some()) {
        copies
            .entry((partition.table_name(), partition.info.region.as_str()))
            .or_default()
            .push(partition);
    }
    let rows = copies.into_iter().map(|((name, region), partitions)| {
        let placements = partitions.iter().filter_map(|partition| partition.info.strong.as_ref());
        let witnessed = name.strip_suffix(strong::WITNESS_SUFFIX);
        StrongTableRow {
            table: witnessed.unwrap_or(name).to_owned(),
            region: region.to_owned(),
            role: if witnessed.is_some() { "witness" } else { "replica" },
            voters: partitions.iter().map(|partition| partition.info.voters().count()).min(),
            leads: placements
                .filter(|placement| placement.leader_region.as_deref() == Some(region))
                .count(),
        }
    });
    rows.collect()
}

/// The sum of the known values, or `None` if no value is known.
pub fn total(values: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    values.flatten().reduce(u64::saturating_add)
}

#[derive(Debug, Serialize)]
pub struct ReplicaMove {
    pub region: String,
    pub table: Option<String>,
    pub partition: u64,
    /// None if the new replica replaces no other.
    pub from: Option<u64>,
    pub to: u64,
    pub bytes: Option<u64>,
}

/// One row for each replica that is being created.
pub fn moves(partitions: &[PartitionStatus]) -> Vec<ReplicaMove> {
    let rows = partitions.iter().flat_map(|partition| {
        partition.info.learners.iter().enumerate().map(move |(number, to)| ReplicaMove {
            region: partition.info.region.clone(),
            table: partition.table.clone(),
            partition: partition.info.partition,
            from: partition.info.replaces.get(number).copied().flatten(),
            to: *to,
            bytes: partition.info.bytes,
        })
    });
    rows.collect()
}

/// The findings about the partitions of a status.
pub fn find(status: &ClusterStatus, report: &mut Report) {
    let mut regions: BTreeMap<&str, Vec<&PartitionStatus>> = BTreeMap::new();
    for partition in &status.partitions {
        regions.entry(partition.info.region.as_str()).or_default().push(partition);
    }
    for (name, partitions) in regions {
        let region = Region { status, name, nodes: status.members(name), partitions };
        region.check_leaders(report);
        region.check_replicas(report);
        region.check_zones(report);
        region.check_strong(report);
        region.check_draining_leaders(report);
    }
}

struct Region<'v> {
    status: &'v ClusterStatus,
    name: &'v str,
    nodes: Vec<&'v NodeStatus>,
    partitions: Vec<&'v PartitionStatus>,
}

impl Region<'_> {
    /// The number of matching partitions and a description of their region and tables, or `None` if no partition
    /// matches.
    fn describe_affected(
        &self,
        matches: impl Fn(&PartitionStatus) -> bool,
    ) -> Option<(usize, String)> {
        let affected: Vec<&&PartitionStatus> =
            self.partitions.iter().filter(|partition| matches(partition)).collect();
        let tables: BTreeSet<&str> =
            affected.iter().map(|partition| partition.table_name()).collect();
        let place = || format!("in {} ({})", self.name, format_table_names(&tables));
        (!affected.is_empty()).then(|| (affected.len(), place()))
    }

    fn check_leaders(&self, report: &mut Report) {
        let Some((count, place)) = self.describe_affected(lacks_leader) else { return };
        report.problem(
            Runbook::LostNode,
            format!("{count} of {} partitions have no leader, {place}", self.partitions.len()),
            NextStep::admin(
                "start the nodes that hold their replicas; to list those",
                "status --output json",
            ),
        );
    }

    fn check_replicas(&self, report: &mut Report) {
        let full = Limits::default().replicas;
        let wanted = full.min(self.nodes.len());
        if wanted < full {
            report.warning(
                Runbook::FirstCluster,
                format!(
                    "region {} has fewer than {full} nodes and does not survive the loss of one",
                    self.name
                ),
                NextStep::admin("start another node, then", "node add ID"),
            );
        }
        // A strong table has fewer than three voters in this region if the other regions could not outvote three.
        let wanted_replicas = |partition: &PartitionStatus| match partition.info.strong.is_some() {
            true => wanted.min(partition.info.voters().count()),
            false => wanted,
        };
        let lacking = self.describe_affected(|partition| {
            live_replicas(partition, self.status) < wanted_replicas(partition)
        });
        let Some((count, place)) = lacking else { return };
        let holds = |node: &NodeStatus| {
            self.partitions.iter().any(|partition| partition.info.voters().any(|id| id == node.id))
        };
        let down = self.nodes.iter().find(|node| !node.alive && holds(node));
        let usable =
            self.nodes.iter().filter(|node| is_live(node) && node.state == NodeState::Active);
        let next = match (down.map(|node| &node.id), usable.count() >= wanted) {
            (Some(id), true) => NextStep::admin(
                format!(
                    "start node {id}, wait for the repair after repair_delay_ms, or repair now"
                ),
                format!("node remove {id}"),
            ),
            (Some(id), false) => NextStep::admin(
                format!("start node {id}, or start a new node, then"),
                "node add ID",
            ),
            (None, true) => {
                NextStep::admin("new replicas are being created; to follow that", "status")
            }
            (None, false) => NextStep::admin("start another node, then", "node add ID"),
        };
        let what = format!("{count} partitions {place} have fewer than {wanted} live replicas");
        let cause = down.map(|node| Cause::Node(node.id));
        report.effects_of(cause, |report| report.problem(Runbook::LostNode, what, next));
    }

    fn check_strong(&self, report: &mut Report) {
        let lacks_region = |partition: &PartitionStatus| {
            let voters = partition.info.strong.as_ref().and_then(|strong| strong.voters.as_ref());
            voters.is_some_and(|all| all.len() < strong::REGIONS)
        };
        if let Some((count, place)) = self.describe_affected(lacks_region) {
            report.problem(
                Runbook::LostRegion,
                format!(
                    "{count} strong partitions {place} have voters in fewer than three regions"
                ),
                NextStep::admin(
                    "wait for the change of mode, or replace a removed region",
                    "region rebuild REGION",
                ),
            );
        }
        let full = strong::VOTERS_PER_REGION;
        let is_small = |partition: &PartitionStatus| {
            partition.info.strong.is_some() && partition.info.voters().count() < full
        };
        if let Some((count, place)) = self.describe_affected(is_small) {
            report.warning(
                Runbook::FirstCluster,
                format!(
                    "{count} strong partitions {place} have fewer than {full} voters there, and can lose writes \
                     if a region and another node are lost"
                ),
                NextStep::admin(format!("give each of the table's regions {full} nodes"), "node add ID"),
            );
        }
    }

    fn check_draining_leaders(&self, report: &mut Report) {
        for NodeStatus { id, .. } in
            self.nodes.iter().filter(|node| node.state == NodeState::Draining)
        {
            let led = self.describe_affected(|partition| {
                partition.info.strong.is_some() && partition.info.leader == Some(*id)
            });
            let Some((count, place)) = led else { continue };
            report.warning(
                Runbook::LostNode,
                format!("the drain of node {id} waits for another leader of {count} strong partitions {place}"),
                NextStep::admin(
                    "a witness cannot take over, so if this persists, start or add a node in a \
                     replica region",
                    "node add ID",
                ),
            );
        }
    }

    fn check_zones(&self, report: &mut Report) {
        let Some((count, place)) =
            self.describe_affected(|partition| shares_a_zone(partition, self.status))
        else {
            return;
        };
        let zones: BTreeSet<&str> = self.nodes.iter().map(|node| node.zone.as_str()).collect();
        let what = format!("{count} partitions {place} have two or more replicas in one zone");
        let add = |preface| {
            NextStep::admin(format!("{preface}start a node in another zone, then"), "node add ID")
        };
        match zones.len() {
            // Such a region was not meant to survive the loss of a zone.
            0 | 1 => report.warning(
                Runbook::FirstCluster,
                what,
                add("all of its nodes have the same `zone`; "),
            ),
            // Waiting does not resolve this finding, so it must not block a restart.
            zones if zones < Limits::default().replicas => {
                report.concern(Runbook::LostNode, what, add(""))
            }
            _ => report.problem(
                Runbook::LostNode,
                what,
                add("they move when every zone has a live node with free space; otherwise "),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::{node, view};
    use crate::types::{Partition, StrongPlacement};
    use serde_json::json;

    fn partition(table: &str, replicas: &[u64], learners: &[u64]) -> PartitionStatus {
        let info = Partition {
            region: "eu".into(),
            leader: Some(1),
            replicas: replicas.to_vec(),
            learners: learners.to_vec(),
            replaces: vec![Some(1)],
            bytes: Some(9),
            ..Default::default()
        };
        PartitionStatus {
            info,
            table: Some(table.to_owned()),
            has_majority: true,
            ..Default::default()
        }
    }

    /// The nodes are numbered from 1, and each has one letter of `zones`.
    fn judge(zones: &str, dead: u64, partition: PartitionStatus) -> (Report, ClusterStatus) {
        let nodes = (1..)
            .zip(zones.chars())
            .map(|(id, zone)| NodeStatus { zone: zone.into(), ..node(id, "eu", id != dead) });
        let status =
            ClusterStatus { partitions: vec![partition], ..view(1, "eu", nodes.collect()) };
        let mut report = Report::default();
        find(&status, &mut report);
        (report, status)
    }

    /// The findings and the table's row for one partition on nodes 1 to 3, with a learner on node 4.
    fn check(zones: &str, dead: u64) -> (Report, TableRow) {
        let (report, status) = judge(zones, dead, partition("t", &[1, 2, 3, 4], &[4]));
        (report, tables(&status).remove(0))
    }

    #[test]
    fn neither_a_dead_replica_nor_a_learner_counts() {
        let (report, row) = check("abca", 0);
        assert!(report.problems.is_empty() && report.warnings.is_empty(), "{report:?}");
        assert_eq!(row.fewest_replicas, Some(3));
        let (report, row) = check("abca", 3);
        assert_eq!(row.fewest_replicas, Some(2));
        assert!(
            report.problems[0].next.to_string().ends_with("meridian admin node remove 3"),
            "{report:?}"
        );
        assert!(
            check("abc", 3).0.problems[0].next.to_string().ends_with("meridian admin node add ID")
        );
    }

    #[test]
    fn a_strong_table_needs_three_voters_in_each_of_three_regions() {
        let check = |replicas: &[u64], voters| {
            let mut partition = partition("t#witness", replicas, &[]);
            let voters = serde_json::from_value(voters).unwrap();
            partition.info.strong =
                Some(StrongPlacement { strong: true, leader_region: Some("us".into()), voters });
            let (report, status) = judge("abc", 0, partition);
            (report.problems.len(), report.warnings.len(), json!(strong_tables(&status.partitions)))
        };
        let row = |voters| json!([{"table": "t", "region": "eu", "role": "witness", "voters": voters, "leads": 0}]);
        assert_eq!(check(&[1, 2, 3], json!({"ap": 3, "eu": 3, "us": 3})), (0, 0, row(3)));
        assert_eq!(check(&[1], json!({"ap": 1, "eu": 1, "us": 1})), (0, 1, row(1)));
        assert_eq!(check(&[1, 2, 3], json!({"eu": 3, "us": 3})), (1, 0, row(3)));
    }

    #[test]
    fn a_drain_that_waits_for_another_strong_leader_is_reported() {
        for (draining, is_reported) in [(0, true), (1, false)] {
            let mut partition = partition("t", &[1, 2, 3], &[]);
            partition.info.strong =
                Some(StrongPlacement { strong: true, leader_region: None, voters: None });
            let (mut report, mut status) = judge("abc", 0, partition);
            status.nodes[draining].state = NodeState::Draining;
            find(&status, &mut report);
            assert_eq!(report.warnings.len(), usize::from(is_reported), "{report:?}");
        }
    }

    #[test]
    fn a_learner_is_listed_as_a_move() {
        let [row] = &moves(&[partition("t", &[1], &[]), partition("t", &[1, 4], &[4])])[..] else {
            panic!()
        };
        assert_eq!((row.from, row.to, row.bytes), (Some(1), 4, Some(9)));
    }

    #[test]
    fn a_shared_zone_is_a_problem_only_if_the_region_has_three() {
        let (report, row) = check("aabc", 0);
        assert!(
            report.problems[0].what.contains("(table t) have two or more replicas in one zone")
        );
        assert_eq!(row.sharing_a_zone, 1);
        let (report, _) = check("aab", 0);
        assert!(report.problems.is_empty() && report.concerns[0].what.contains("in one zone"));
        let (report, _) = check("aaa", 0);
        assert!(report.problems.is_empty() && report.warnings[0].what.contains("in one zone"));
    }

    #[test]
    fn a_partition_without_its_majority_lacks_a_leader() {
        let lacks = |leader, asleep, has_majority| {
            let info = Partition { leader, ..Default::default() };
            lacks_leader(&PartitionStatus { info, asleep, has_majority, ..Default::default() })
        };
        assert!(!lacks(None, true, true));
        assert!(lacks(Some(1), true, false));
        assert!(lacks(Some(1), false, false));
        assert!(lacks(None, false, true));
    }
}
