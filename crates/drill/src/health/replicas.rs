//! How well the partitions are replicated: leaders, live replicas and zones.
//!
//! Everything is derived from fields that all versions of the nodes report. A node that does not report learners has
//! them counted as voters.
//!
//! Tested below.

use super::report::{Report, Runbook, list, members, named_tables, text};
use meridian_control::planner::Limits;
use meridian_control::strong;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of the replicas that vote.
fn voters(partition: &Value) -> impl Iterator<Item = &Value> {
    list(partition, "replicas").iter().filter(|id| !list(partition, "learners").contains(id))
}

/// Whether a node's replicas count towards a quorum.
fn is_live(node: &Value) -> bool {
    node["alive"] == true && (node["state"] == "Active" || node["state"] == "Draining")
}

/// Adds `live_replicas` and `shares_a_zone` to every partition.
pub fn annotate(status: &mut Value) {
    let nodes = list(status, "nodes").to_vec();
    let partitions = status.get_mut("partitions").and_then(Value::as_array_mut);
    for partition in partitions.into_iter().flatten().filter(|one| one.is_object()) {
        let holders =
            voters(partition).filter_map(|id| nodes.iter().find(|node| node["id"] == *id));
        let holders: Vec<&Value> = holders.collect();
        let zones: BTreeSet<&str> = holders.iter().map(|node| text(node, "zone")).collect();
        partition["live_replicas"] = json!(holders.iter().filter(|node| is_live(node)).count());
        partition["shares_a_zone"] = json!(zones.len() < holders.len());
    }
}

/// A leader without a majority still reports itself. A partition that sleeps elects a leader when it is asked for.
pub fn lacks_leader(partition: &Value) -> bool {
    match partition["has_majority"].as_bool() {
        Some(false) => true,
        Some(true) if partition["asleep"] == true => false,
        Some(true) | None => partition["leader"].is_null(),
    }
}

fn live_replicas(partition: &Value) -> usize {
    partition["live_replicas"].as_u64().and_then(|count| count.try_into().ok()).unwrap_or(0)
}

/// One row for each table of each region, from annotated partitions.
pub fn tables(partitions: &[Value]) -> Vec<Value> {
    let mut tables: BTreeMap<(&str, &str), Vec<&Value>> = BTreeMap::new();
    for partition in partitions {
        let name = (text(partition, "region"), text(partition, "table"));
        tables.entry(name).or_default().push(partition);
    }
    let rows = tables.into_iter().map(|((region, table), partitions)| {
        json!({
            "region": region,
            "table": table,
            "partitions": partitions.len(),
            "splitting": partitions.iter().filter(|one| one["state"] == "Splitting").count(),
            "without_leader": partitions.iter().filter(|one| lacks_leader(one)).count(),
            "fewest_replicas": partitions.iter().map(|one| live_replicas(one)).min(),
            "sharing_a_zone": partitions.iter().filter(|one| one["shares_a_zone"] == true).count(),
            "bytes": total(partitions.iter().copied(), "bytes"),
        })
    });
    rows.collect()
}

/// One row for each region of each strong table, with its role, its voters and the partitions that it leads.
pub fn strong_tables(partitions: &[Value]) -> Vec<Value> {
    let mut copies: BTreeMap<(&str, &str), Vec<&Value>> = BTreeMap::new();
    for one in partitions.iter().filter(|one| one["strong"] == true) {
        copies.entry((text(one, "table"), text(one, "region"))).or_default().push(one);
    }
    let rows = copies.into_iter().map(|((name, region), partitions)| {
        let witnessed = name.strip_suffix(strong::WITNESS_SUFFIX);
        json!({
            "table": witnessed.unwrap_or(name),
            "region": region,
            "role": if witnessed.is_some() { "witness" } else { "replica" },
            "voters": partitions.iter().map(|one| voters(one).count()).min(),
            "leads": partitions.iter().filter(|one| one["leader_region"] == region).count(),
        })
    });
    rows.collect()
}

/// The sum of a field over the partitions that report it; none if none does.
pub fn total<'v>(partitions: impl Iterator<Item = &'v Value>, field: &str) -> Option<u64> {
    partitions.filter_map(|one| one[field].as_u64()).reduce(u64::saturating_add)
}

/// One row for each replica that is being created.
pub fn moves(partitions: &[Value]) -> Vec<Value> {
    let rows = partitions.iter().flat_map(|one| {
        list(one, "learners").iter().enumerate().map(move |(number, to)| {
            json!({
                "region": one["region"],
                "table": one["table"],
                "partition": one["partition"],
                "from": one["replaces"][number],
                "to": to,
                "bytes": one["bytes"],
            })
        })
    });
    rows.collect()
}

/// The findings about the partitions of an annotated status.
pub fn find(status: &Value, report: &mut Report) {
    let mut regions: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for partition in list(status, "partitions") {
        regions.entry(text(partition, "region")).or_default().push(partition);
    }
    for (name, partitions) in regions {
        let region = Region { name, nodes: members(status, name), partitions };
        region.check_leaders(report);
        region.check_replicas(report);
        region.check_zones(report);
        region.check_strong(report);
    }
}

struct Region<'v> {
    name: &'v str,
    nodes: Vec<&'v Value>,
    partitions: Vec<&'v Value>,
}

impl Region<'_> {
    /// How many partitions match, and where they are; none if none does.
    fn affected(&self, matches: impl Fn(&Value) -> bool) -> Option<(usize, String)> {
        let affected: Vec<&&Value> = self.partitions.iter().filter(|one| matches(one)).collect();
        let tables: BTreeSet<&str> = affected.iter().map(|one| text(one, "table")).collect();
        let place = || format!("in {} ({})", self.name, named_tables(&tables));
        (!affected.is_empty()).then(|| (affected.len(), place()))
    }

    fn check_leaders(&self, report: &mut Report) {
        let Some((count, place)) = self.affected(lacks_leader) else { return };
        report.problem(Runbook::LostNode,
            format!("{count} of {} partitions have no leader, {place}", self.partitions.len()),
            "start the nodes that hold their replicas; to list those: meridian admin status --output json",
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
                "start another node, then: meridian admin node add ID",
            );
        }
        // A strong table has fewer voters here if the other regions could not outvote three.
        let wanted_of = |one: &Value| match one["strong"] == true {
            true => wanted.min(voters(one).count()),
            false => wanted,
        };
        let lacking = self.affected(|one| live_replicas(one) < wanted_of(one));
        let Some((count, place)) = lacking else { return };
        let holds = |node: &Value| {
            self.partitions.iter().any(|one| voters(one).any(|id| *id == node["id"]))
        };
        let down = self.nodes.iter().find(|node| node["alive"] == false && holds(node));
        let usable = self.nodes.iter().filter(|node| is_live(node) && node["state"] == "Active");
        let next = match (down.map(|node| &node["id"]), usable.count() >= wanted) {
            (Some(id), true) => format!(
                "start node {id}, wait for the repair after repair_delay_ms, or repair now: meridian admin node remove {id}"
            ),
            (Some(id), false) => {
                format!("start node {id}, or start a new node, then: meridian admin node add ID")
            }
            (None, true) => {
                "new replicas are being created; to follow that: meridian admin status".to_owned()
            }
            (None, false) => "start another node, then: meridian admin node add ID".to_owned(),
        };
        report.problem(
            Runbook::LostNode,
            format!("{count} partitions {place} have fewer than {wanted} live replicas"),
            next,
        );
    }

    fn check_strong(&self, report: &mut Report) {
        let lacks_region =
            |one: &Value| one["voters"].as_object().is_some_and(|all| all.len() < strong::REGIONS);
        if let Some((count, place)) = self.affected(lacks_region) {
            report.problem(
                Runbook::LostRegion,
                format!("{count} strong partitions {place} have voters in fewer than three regions"),
                "wait for the change of mode, or replace a removed region: meridian admin region rebuild REGION",
            );
        }
        let full = strong::VOTERS_PER_REGION;
        let is_small = |one: &Value| one["strong"] == true && voters(one).count() < full;
        if let Some((count, place)) = self.affected(is_small) {
            report.warning(
                Runbook::FirstCluster,
                format!(
                    "{count} strong partitions {place} have fewer than {full} voters there, and can lose writes \
                     if a region and another node are lost"
                ),
                format!("give each of the table's regions {full} nodes: meridian admin node add ID"),
            );
        }
    }

    fn check_zones(&self, report: &mut Report) {
        let Some((count, place)) = self.affected(|one| one["shares_a_zone"] == true) else {
            return;
        };
        let zones: BTreeSet<&str> = self.nodes.iter().map(|node| text(node, "zone")).collect();
        let what = format!("{count} partitions {place} have two or more replicas in one zone");
        let add = "start a node in another zone, then: meridian admin node add ID";
        match zones.len() {
            // Such a region was not meant to survive the loss of a zone.
            0 | 1 => report.warning(
                Runbook::FirstCluster,
                what,
                format!("all of its nodes have the same `zone`; {add}"),
            ),
            zones if zones < Limits::default().replicas => {
                report.problem(Runbook::LostNode, what, add)
            }
            _ => report.problem(
                Runbook::LostNode,
                what,
                format!(
                    "they move when every zone has a live node with free space; otherwise {add}"
                ),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings and the table's row for one partition on nodes 1 to 3, with a learner on node 4.
    fn check(zones: &str, dead: u64) -> (Report, Value) {
        let nodes = (1..).zip(zones.chars()).map(|(id, zone): (u64, char)| {
            json!({"id": id, "region": "eu", "zone": zone, "state": "Active", "alive": id != dead})
        });
        let partition = json!({"table": "t", "region": "eu", "leader": 1, "replicas": [1, 2, 3, 4], "learners": [4]});
        let mut status = json!({"nodes": nodes.collect::<Vec<_>>(), "partitions": [partition]});
        annotate(&mut status);
        let mut report = Report::default();
        find(&status, &mut report);
        (report, tables(list(&status, "partitions")).remove(0))
    }

    #[test]
    fn neither_a_dead_replica_nor_a_learner_counts() {
        let (report, row) = check("abca", 0);
        assert!(report.problems.is_empty() && report.warnings.is_empty(), "{report:?}");
        assert_eq!(row["fewest_replicas"], 3);
        let (report, row) = check("abca", 3);
        assert_eq!(row["fewest_replicas"], 2);
        assert!(report.problems[0].next.ends_with("meridian admin node remove 3"), "{report:?}");
        assert!(check("abc", 3).0.problems[0].next.ends_with("meridian admin node add ID"));
    }

    #[test]
    fn a_strong_table_needs_three_voters_in_each_of_three_regions() {
        let check = |replicas: Value, voters: Value| {
            let node = |id| json!({"id": id, "region": "eu", "zone": format!("z{id}"), "state": "Active", "alive": true});
            let partition = json!({
                "table": "t#witness", "region": "eu", "strong": true, "leader": 9, "leader_region": "us",
                "replicas": replicas, "voters": voters,
            });
            let mut status =
                json!({"nodes": [node(1), node(2), node(3)], "partitions": [partition]});
            annotate(&mut status);
            let mut report = Report::default();
            find(&status, &mut report);
            (
                report.problems.len(),
                report.warnings.len(),
                strong_tables(list(&status, "partitions")),
            )
        };
        let row = |voters| {
            vec![
                json!({"table": "t", "region": "eu", "role": "witness", "voters": voters, "leads": 0}),
            ]
        };
        assert_eq!(check(json!([1, 2, 3]), json!({"ap": 3, "eu": 3, "us": 3})), (0, 0, row(3)));
        assert_eq!(check(json!([1]), json!({"ap": 1, "eu": 1, "us": 1})), (0, 1, row(1)));
        assert_eq!(check(json!([1, 2, 3]), json!({"eu": 3, "us": 3})), (1, 0, row(3)));
    }

    #[test]
    fn a_learner_is_listed_as_a_move() {
        let partition =
            |learners| json!({"partition": 16, "learners": learners, "replaces": [1], "bytes": 9});
        let [row] = &moves(&[partition(json!([])), partition(json!([4]))])[..] else { panic!() };
        assert_eq!([&row["from"], &row["to"], &row["bytes"]], [1, 4, 9]);
    }

    #[test]
    fn a_shared_zone_is_a_problem_unless_the_region_has_only_one() {
        for zones in ["aab", "aabc"] {
            let (report, row) = check(zones, 0);
            assert!(
                report.problems[0].what.contains("(table t) have two or more replicas in one zone")
            );
            assert_eq!(row["sharing_a_zone"], 1);
        }
        let (report, _) = check("aaa", 0);
        assert!(report.problems.is_empty() && report.warnings[0].what.contains("in one zone"));
    }

    #[test]
    fn a_partition_without_its_majority_lacks_a_leader() {
        assert!(!lacks_leader(&json!({"leader": null, "asleep": true, "has_majority": true})));
        assert!(lacks_leader(&json!({"leader": 1, "asleep": true, "has_majority": false})));
        assert!(lacks_leader(&json!({"leader": 1, "asleep": false, "has_majority": false})));
        assert!(lacks_leader(&json!({"leader": null, "asleep": false, "has_majority": true})));
    }
}
