//! Degraded regions and slow nodes, as the nodes themselves judge them. Releases before 0.4.0 report neither.
//!
//! Tested below, and by `tests/operations/cluster/test_status_findings.py`.

use super::report::{NextStep, Report, Runbook};
use crate::types::{Cause, ClusterStatus, Condition, NodeHealth, RegionHealth, Verdict};
use meridian_control::health as control;

pub fn find(status: &ClusterStatus, report: &mut Report) {
    for health in status.health.iter().flatten() {
        of_region(health, report);
        health.nodes.iter().for_each(|node| of_node(&health.region, node, report));
    }
}

fn unchecked(subject: &str, value: &str, report: &mut Report) {
    report.warning(
        Runbook::Degraded,
        format!("the health of {subject} was not checked (unknown value `{value}`)"),
        NextStep::admin("use the release that the nodes run", "status"),
    );
}

fn in_words(cause: &Cause) -> String {
    match cause {
        Cause::SlowDisks => control::Cause::SlowDisks.to_string(),
        Cause::SlowNetwork => control::Cause::SlowNetwork.to_string(),
        Cause::FullDisks => control::Cause::FullDisks.to_string(),
        Cause::SilentNodes => control::Cause::SilentNodes.to_string(),
        Cause::Other(name) => name.clone(),
    }
}

fn of_region(health: &RegionHealth, report: &mut Report) {
    let RegionHealth { region, partitions, partitions_impaired, .. } = health;
    let cause =
        health.cause.as_ref().map(|cause| format!(" by {}", in_words(cause))).unwrap_or_default();
    let extent = format!("{partitions_impaired} of {partitions} partitions are impaired{cause}");
    match &health.condition {
        Condition::Healthy => {}
        Condition::Other(value) => unchecked(&format!("region {region}"), value, report),
        Condition::Degraded => report.problem(
            Runbook::Degraded,
            format!("region {region} is degraded: {extent}"),
            NextStep::admin(
                "repair the cause, or move its traffic while it still commits writes",
                format!("region evacuate {region}"),
            ),
        ),
        Condition::Damaged => report.concern(
            Runbook::Degraded,
            format!("region {region} is damaged: {extent}"),
            NextStep::admin("repair its impaired nodes; to list them", "status --output json"),
        ),
        Condition::Overloaded => report.concern(
            Runbook::Degraded,
            format!("region {region} is overloaded"),
            NextStep::admin("reduce its load, or start another node, then", "node add ID"),
        ),
    }
}

fn of_node(region: &str, health: &NodeHealth, report: &mut Report) {
    let NodeHealth { node, sync_ms, round_trip_ms, .. } = health;
    let symptom = match &health.verdict {
        Verdict::Healthy => return,
        Verdict::Other(value) => return unchecked(&format!("node {node}"), value, report),
        Verdict::Stalled => format!("its disk has stalled (last sync {sync_ms} ms)"),
        Verdict::SlowDisk => format!("its disk is slow (last sync {sync_ms} ms)"),
        Verdict::SlowNetwork => format!("its network is slow (round trip {round_trip_ms} ms)"),
    };
    let eviction = if health.is_evicted { ", so it gives up its leaderships" } else { "" };
    report.concern(
        Runbook::Degraded,
        format!("node {node} of {region} is slow: {symptom}{eviction}"),
        NextStep::admin(
            "repair or restart it, or move its replicas away",
            format!("node drain {node}"),
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn report(condition: &str, verdict: &str) -> Report {
        let node = json!({
            "node": 4, "verdict": verdict, "sync_ms": 400, "round_trip_ms": 1,
            "is_busy": false, "is_impaired": true, "is_evicted": false,
        });
        let health = json!({
            "region": "eu", "condition": condition, "cause": "slow-disks", "degraded_ms": null, "partitions": 8,
            "partitions_impaired": 6, "is_target": false, "is_withdrawn": false, "lag_ms": {}, "nodes": [node],
        });
        let mut report = Report::default();
        let health = Some(vec![serde_json::from_value(health).unwrap()]);
        find(&ClusterStatus { health, ..ClusterStatus::default() }, &mut report);
        report
    }

    #[test]
    fn only_a_degraded_region_blocks_a_restart() {
        let counts = |condition, verdict| {
            let Report { problems, concerns, warnings } = report(condition, verdict);
            [problems.len(), concerns.len(), warnings.len()]
        };
        assert_eq!(counts("healthy", "healthy"), [0, 0, 0]);
        assert_eq!(counts("healthy", "stalled"), [0, 1, 0]);
        assert_eq!(counts("damaged", "slow-network"), [0, 2, 0]);
        assert_eq!(counts("overloaded", "healthy"), [0, 1, 0]);
        assert_eq!(counts("degraded", "healthy"), [1, 0, 0]);
        assert_eq!(counts("of-a-later-release", "healthy"), [0, 0, 1]);
        let slow = &report("healthy", "slow-disk").concerns[0];
        assert_eq!(slow.what, "node 4 of eu is slow: its disk is slow (last sync 400 ms)");
    }
}
