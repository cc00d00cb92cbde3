//! Degraded regions and slow nodes, as the nodes themselves judge them.
//!
//! Tested below, and by `tests/operations/cluster/test_status_findings.py`.

use super::report::{self, Command, Finding, NextStep, Report, Runbook};
use crate::types::{Cause, ClusterStatus, Condition, NodeHealth, RegionHealth, Verdict};
use meridian_control::feature_level::FeatureLevel;
use meridian_control::health as control;

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    for health in &status.health {
        report.effects_of(Some(report::Cause::Region(health.region.clone())), |report| {
            check_region(health, report);
            health.nodes.iter().for_each(|node| check_node(&health.region, node, report));
        });
    }
    // A node that has not loaded its cluster yet measures nothing, and is reported as not ready.
    if status.feature_level < FeatureLevel::FLOOR.0 {
        return;
    }
    // Only a region that has responded reports its own group.
    for region in status.groups.iter().filter_map(|group| group.region.as_ref()) {
        if !status.health.iter().any(|health| health.region == *region) {
            report.problem(
                Runbook::Degraded,
                format!("the health of region {region} was not checked, because it reports none"),
                NextStep::admin("this is normal just after a start; if it persists, see", "tasks"),
            );
        }
    }
}

fn report_unknown_value(subject: &str, value: &str, report: &mut Report) {
    report.concern(
        Runbook::Degraded,
        format!("the health of {subject} was not checked (unknown value `{value}`)"),
        NextStep::admin("use the release that the nodes run", "status"),
    );
}

fn describe_cause(cause: &Cause) -> String {
    match cause {
        Cause::SlowDisks => control::Cause::SlowDisks.to_string(),
        Cause::SlowNetwork => control::Cause::SlowNetwork.to_string(),
        Cause::FullDisks => control::Cause::FullDisks.to_string(),
        Cause::SilentNodes => control::Cause::SilentNodes.to_string(),
        Cause::Other(name) => name.clone(),
    }
}

fn check_region(health: &RegionHealth, report: &mut Report) {
    let RegionHealth { region, partitions, partitions_impaired, .. } = health;
    let cause = health
        .cause
        .as_ref()
        .map(|cause| format!(" by {}", describe_cause(cause)))
        .unwrap_or_default();
    let extent = format!("{partitions_impaired} of {partitions} partitions are impaired{cause}");
    match &health.condition {
        Condition::Healthy => {}
        Condition::Other(value) => report_unknown_value(&format!("region {region}"), value, report),
        Condition::Degraded => report.problem(
            Runbook::Degraded,
            format!("region {region} is degraded: {extent}"),
            NextStep::run(
                "repair the cause, or move its traffic while it still commits writes",
                Command::Evacuate { region: region.clone() },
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

fn check_node(region: &str, health: &NodeHealth, report: &mut Report) {
    let NodeHealth { node, sync_ms, round_trip_ms, .. } = health;
    // A verdict outlasts its cause by a probation.
    let is_on_probation = health.verdict == Verdict::SlowDisk && *sync_ms < control::SLOW_SYNC_MS;
    let symptom = match &health.verdict {
        Verdict::Healthy => return,
        Verdict::Other(value) => {
            return report_unknown_value(&format!("node {node}"), value, report);
        }
        Verdict::Stalled => format!("is slow: its disk has stalled (last sync {sync_ms} ms)"),
        Verdict::SlowDisk if is_on_probation => {
            format!("is on probation: its disk was slow recently (last sync {sync_ms} ms)")
        }
        Verdict::SlowDisk => format!("is slow: its disk is slow (last sync {sync_ms} ms)"),
        Verdict::SlowNetwork => {
            format!("is slow: its network is slow (round trip {round_trip_ms} ms)")
        }
    };
    let eviction = if health.is_evicted { ", so it gives up its leaderships" } else { "" };
    let what = format!("node {node} of {region} {symptom}{eviction}");
    if is_on_probation {
        let advice = "wait, because the probation ends by itself if the disk stays fast";
        report.concerns.push(Finding::transient(Runbook::Degraded, what, advice));
        return;
    }
    report.concern(
        Runbook::Degraded,
        what,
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
        let health = vec![serde_json::from_value(health).unwrap()];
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
        assert_eq!(counts("of-a-later-release", "healthy"), [0, 1, 0]);
        let slow = &report("healthy", "slow-disk").concerns[0];
        assert_eq!(slow.what, "node 4 of eu is slow: its disk is slow (last sync 400 ms)");
    }

    #[test]
    fn a_disk_that_has_recovered_is_not_called_slow() {
        let health = json!({
            "node": 4, "verdict": "slow-disk", "sync_ms": 0, "round_trip_ms": 1,
            "is_busy": false, "is_impaired": false, "is_evicted": false,
        });
        let mut report = Report::default();
        check_node("eu", &serde_json::from_value(health).unwrap(), &mut report);
        let what = &report.concerns[0].what;
        assert!(what.contains("was slow recently") && !what.contains("is slow"), "{what}");
        assert_eq!(report.concerns[0].next.command, None);
    }
}
