//! Replication that has stalled between regions that are both running.
//!
//! Tested below, and by `tests/operations/cluster/test_status_findings.py`.

use super::evidence::Evidence;
use super::report::{Cause, Finding, NextStep, Report, Role, Runbook, format_table_names};
use crate::types::{ClusterStatus, Lag, NodeStatus, RegionState};
use std::collections::{BTreeMap, BTreeSet};

/// A greater lag is a problem. Elections and restarts cause a few seconds.
const LAG_MS_MAX: u64 = 20_000;
/// A region that has had no contact with any node of another region for longer is considered cut off from it.
const SILENT_MS_MAX: u64 = 10_000;

/// `lags` are the entries of `/admin/lag` of all regions. A region that is Lost or down has its own finding.
pub(super) fn find(status: &ClusterStatus, lags: &[Lag], evidence: &Evidence, report: &mut Report) {
    let regions = status.regions.iter().filter(|region| region.state != RegionState::Lost);
    let is_running = |name: &&str| evidence.observer_of(|node| node.region == *name).is_some();
    let running: Vec<&str> =
        regions.map(|region| region.name.as_str()).filter(is_running).collect();
    let mut stalled: BTreeMap<(&str, &str), (u64, BTreeSet<&str>)> = BTreeMap::new();
    for lag in lags.iter().filter(|lag| is_stalled(lag)) {
        let (ms, tables) = stalled.entry((lag.origin.as_str(), lag.target.as_str())).or_default();
        *ms = lag.lag_ms.unwrap_or(0).max(*ms);
        tables.insert(lag.table.as_str());
    }
    for (origin, target) in running.iter().flat_map(|a| running.iter().map(move |b| (*a, *b))) {
        let lag = stalled.get(&(origin, target));
        let lag = lag.map(|(ms, tables)| {
            format!("{} s behind in {}", ms / 1000, format_table_names(tables))
        });
        // A target that has restarted since it was cut off knows no lag.
        let cut = is_cut_off(evidence, origin, target)
            .then(|| format!("{target} reaches no node of {origin}"));
        let next = match (&lag, &cut) {
            (None, None) => continue,
            (_, Some(_)) => NextStep::admin(
                format!(
                    "repair the network between the peer addresses of {origin} and {target}, and check"
                ),
                "regions",
            ),
            (_, None) => NextStep::admin(
                "check their bandwidth, disks and clocks, and look for failing tasks",
                "tasks",
            ),
        };
        let role = if cut.is_some() { Role::Cause(Cause::Link) } else { Role::Independent };
        let symptoms: Vec<String> = lag.into_iter().chain(cut).collect();
        let what = format!(
            "replication from {origin} to {target} is stalled: {}",
            symptoms.join(", and ")
        );
        report.problems.push(Finding { role, ..Finding::new(Runbook::LostRegion, what, next) });
    }
    let mut unknown: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for lag in lags.iter().filter(|lag| lag.lag_ms.is_none()) {
        unknown.entry((&lag.origin, &lag.target)).or_default().insert(&lag.table);
    }
    for (link, tables) in unknown {
        let origin = link.0;
        let target = link.1;
        let is_reported = stalled.contains_key(&link) || is_cut_off(evidence, origin, target);
        if running.contains(&origin) && running.contains(&target) && !is_reported {
            let tables = format_table_names(&tables);
            // A new replica has no lag until its backfill ends, which must not block a restart.
            report.concern(
                Runbook::LostRegion,
                format!("the lag from {origin} to {target} is unknown for {tables}"),
                NextStep::admin(
                    "this is normal while a replica is being filled; see",
                    "operations",
                ),
            );
        }
    }
}

/// Whether an entry of `/admin/lag` can cause a finding.
pub fn is_notable(lag: &Lag) -> bool {
    lag.lag_ms.is_none() || is_stalled(lag)
}

fn is_stalled(lag: &Lag) -> bool {
    lag.lag_ms > Some(LAG_MS_MAX)
}

pub(super) fn report_unchecked_region(region: &str, report: &mut Report) {
    let what =
        format!("replication to {region} was not checked, because its lag could not be read");
    report.problem(Runbook::LostRegion, what, NextStep::admin("try again", "lag"));
}

fn is_cut_off(evidence: &Evidence, origin: &str, target: &str) -> bool {
    let is_silent =
        |node: &&NodeStatus| !node.alive && node.silent_ms.is_none_or(|ms| ms > SILENT_MS_MAX);
    let nodes = evidence.views_of(target).flat_map(|view| &view.nodes);
    let nodes: Vec<&NodeStatus> = nodes.filter(|node| node.region == origin).collect();
    !nodes.is_empty() && nodes.iter().all(is_silent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::fixtures::{node, view, with_regions};

    /// `eu` last heard `us` so long ago, and `us` responds if `is_up`.
    fn problems(
        state: RegionState,
        is_up: bool,
        silent_ms: Option<u64>,
        lag_ms: Option<u64>,
    ) -> Vec<String> {
        let node = |id, region, silent_ms| NodeStatus {
            silent_ms,
            ..node(id, region, silent_ms == Some(0))
        };
        let view =
            |id, region, ms| view(id, region, vec![node(1, "eu", Some(0)), node(2, "us", ms)]);
        let views = [view(1, "eu", silent_ms), view(2, "us", Some(0))];
        let evidence = Evidence::of(&views[..=usize::from(is_up)]);
        let status = with_regions(&[("eu", RegionState::Active), ("us", state)]);
        let lags =
            [Lag { table: "orders".into(), origin: "us".into(), target: "eu".into(), lag_ms }];
        let mut report = Report::default();
        find(&status, &lags, &evidence, &mut report);
        report.problems.into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn a_long_lag_or_a_cut_link_is_a_problem() {
        let stalled = |symptom| [format!("replication from us to eu is stalled: {symptom}")];
        assert_eq!(
            problems(RegionState::Active, true, Some(0), Some(41_000)),
            stalled("41 s behind in table orders")
        );
        assert_eq!(
            problems(RegionState::Active, true, None, None),
            stalled("eu reaches no node of us")
        );
        assert_eq!(
            problems(RegionState::Active, true, Some(11_000), Some(11_000)),
            stalled("eu reaches no node of us")
        );
        assert!(problems(RegionState::Active, true, Some(4_000), Some(4_000)).is_empty());
    }

    #[test]
    fn a_region_that_is_lost_or_down_is_not_reported_twice() {
        assert!(problems(RegionState::Lost, true, None, Some(41_000)).is_empty());
        assert!(problems(RegionState::Active, false, None, Some(41_000)).is_empty());
    }
}
