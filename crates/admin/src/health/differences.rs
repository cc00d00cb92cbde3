//! The differences that background comparisons have found. They are concerns, which fail only a strict check, so that
//! they do not block the upgrade that fixes their cause.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, DifferingItems, DifferingReplicas};
use std::collections::BTreeSet;

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    // Each region of a strong table reports the same replicas.
    let mut seen = BTreeSet::new();
    let replicas =
        status.differing_replicas.iter().filter(|it| seen.insert((it.partition, &it.minority)));
    replicas.for_each(|difference| report_replicas(difference, report));
    status.differing_items.iter().for_each(|difference| report_items(difference, report));
}

fn report_replicas(difference: &DifferingReplicas, report: &mut Report) {
    let DifferingReplicas { region, table, partition, majority, minority } = difference;
    let name = format!("partition {partition} of table {table}");
    let replace = format!("compare replace --partition {partition} --node");
    if majority.is_empty() {
        return report.concern(
            Runbook::Differences,
            format!("the replicas of {name} in {region} differ, and no majority of them is equal"),
            NextStep::admin(
                "find the correct one, and copy it to each of the others",
                format!("{replace} ID --from ID"),
            ),
        );
    }
    for node in minority {
        report.concern(
            Runbook::Differences,
            format!("the replica of {name} on node {node} differs from the majority"),
            NextStep::admin(
                "check that node's hardware, and replace the replica",
                format!("{replace} {node}"),
            ),
        );
    }
}

fn report_items(difference: &DifferingItems, report: &mut Report) {
    let DifferingItems { region, table, partition, other_region, repaired, .. } = difference;
    let name = format!("partition {partition} of table {table} in {region}");
    match difference.unrepaired() {
        0 => report.warning(
            Runbook::Differences,
            format!("{name} had outdated items, and {repaired} were repaired from {other_region}"),
            NextStep::admin("this indicates a defect, so collect the details", "debug-bundle"),
        ),
        count => report.concern(
            Runbook::Differences,
            format!("{name} differs from {other_region} in {count} of its items"),
            NextStep::admin("write or delete them again; to list them", "compare show --keys"),
        ),
    }
}
