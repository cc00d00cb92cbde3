//! Findings about data directories that are lost, lack inodes, or cannot be checked.
//!
//! Tested below.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, DiskCondition, DiskFinding};

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    for finding in &status.disk_findings {
        let DiskFinding { region, node, condition, error } = finding;
        match condition {
            DiskCondition::Lost => report.problem(
                Runbook::DamagedData,
                format!(
                    "the data directory of node {node} of {region} was deleted, replaced or unmounted"
                ),
                loss_advice(status, finding),
            ),
            DiskCondition::ShortOfInodes => report.problem(
                Runbook::DiskFull,
                format!("node {node} of {region} is short of inodes"),
                NextStep::admin(
                    "delete other files on its volume, or move its replicas away",
                    format!("node drain {node}"),
                ),
            ),
            _ => report.concern(
                Runbook::DiskFull,
                format!(
                    "node {node} of {region} cannot check its data directory: {}",
                    error.as_deref().unwrap_or("the cause is unknown")
                ),
                NextStep::admin("check the volume and its permissions, and then", "tasks"),
            ),
        }
    }
}

/// Whether a finding of this module gives the cause for which a node reports that it is short of disk.
pub(super) fn explains_shortage(status: &ClusterStatus, node: u64) -> bool {
    status.disk_findings.iter().any(|it| {
        it.node == node
            && matches!(it.condition, DiskCondition::Lost | DiskCondition::ShortOfInodes)
    })
}

/// The open files of a running node may be the last copy, so replacing it is advised only if no other node is in doubt.
fn loss_advice(status: &ClusterStatus, lost: &DiskFinding) -> NextStep {
    let mut others = status.members(&lost.region);
    others.retain(|other| other.id != lost.node);
    let has_finding = |id: u64| status.disk_findings.iter().any(|it| it.node == id);
    if others.len() >= 2 && others.iter().all(|other| other.alive && !has_finding(other.id)) {
        return NextStep::admin(
            "put the directory back, or add a node and move the replicas away",
            format!("node drain {}", lost.node),
        );
    }
    "do not restart it, because its open files may be the last copy; put the directory back, or copy the \
     tables while it still serves reads"
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::node;
    use crate::health::{Evidence, problems};
    use crate::types::NodeStatus;

    /// Three nodes, of which the first ones have these conditions.
    fn report_of(conditions: &[DiskCondition]) -> Report {
        let mut status = ClusterStatus::default();
        for (position, id) in (1..=3).enumerate() {
            let condition = conditions.get(position);
            let short_of_disk = condition.is_some_and(|it| *it != DiskCondition::Unchecked);
            status.nodes.push(NodeStatus { short_of_disk, ..node(id, "eu", true) });
            status.disk_findings.extend(condition.map(|condition| DiskFinding {
                region: "eu".into(),
                node: id,
                condition: condition.clone(),
                error: None,
            }));
        }
        let mut report = Report::default();
        problems::find(&status, &Evidence::default(), &[], &mut report);
        report
    }

    #[test]
    fn each_condition_gives_one_finding() {
        for condition in [DiskCondition::Lost, DiskCondition::ShortOfInodes] {
            let problems = report_of(&[condition]).problems;
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].next.to_string().ends_with("node drain 1"), "{problems:?}");
        }
        let report = report_of(&[DiskCondition::Unchecked]);
        assert!(report.problems.is_empty() && report.concerns.len() == 1, "{report:?}");
    }

    #[test]
    fn a_node_that_may_have_the_last_copy_is_not_replaced() {
        for other in [DiskCondition::Lost, DiskCondition::Unchecked] {
            let report = report_of(&[DiskCondition::Lost, other]);
            assert!(report.problems[0].next.advice.starts_with("do not restart it"), "{report:?}");
        }
    }
}
