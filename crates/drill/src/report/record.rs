//! Converts a report to a run, and stores it in the cluster's history.
//!
//! Tested below.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use meridian_admin::types::{Run, RunKind, RunVerdict};
use meridian_admin::{Body as _, calls};
use meridian_client::cluster_file::Cluster;
use tokio::time::Instant;

use super::{Report, TableTrial, Verdict};
use crate::cluster::any_node::AnyNode;

/// Below the limit for the body of an admin call.
const RUN_BYTES_MAX: usize = 900 * 1024;
/// The cluster truncates a reason to this length.
const REASON_CHARACTERS_MAX: usize = 1000;
/// Longest time for which recording is retried.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);
const STORE_BACKOFF: Duration = Duration::from_millis(500);

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

impl Report {
    /// The run begins at the report's date. A drill ends now, and an outage ends with its recovery. The run's region
    /// is the one with stranded writes; a caller that knows the affected region replaces it.
    pub fn record(&self, id: &str, kind: RunKind) -> Run {
        let rto_ms = self.rto_ms().upper_bound();
        let began_ms =
            humantime::parse_rfc3339(&self.environment.date).map_or_else(|_| now_ms(), unix_ms);
        let recovered_ms = rto_ms.filter(|_| kind == RunKind::Outage).map(|rto| began_ms + rto);
        let mut regions: Vec<String> =
            self.trials.iter().filter_map(|result| result.region.clone()).collect();
        regions.dedup();
        let reasons = if self.verdict() == Verdict::Passed && !self.is_green() {
            self.qualified_pass()
        } else {
            self.reasons().join("; ").replace(".; ", "; ")
        };
        let reason: String = reasons.chars().take(REASON_CHARACTERS_MAX).collect();
        Run {
            id: id.to_owned(),
            kind,
            scenario: self.scenario.clone(),
            region: regions.pop().filter(|_| regions.is_empty()),
            began_ms,
            ended_ms: recovered_ms.unwrap_or_else(now_ms).max(began_ms),
            verdict: RunVerdict::from(self.recorded_verdict().name().to_owned()),
            reason: (!reason.is_empty()).then_some(reason),
            version: self.environment.node_versions(),
            rto_ms,
            rpo_ms: self.rpo_ms().upper_bound(),
            tables: self.tables_by_name().into_iter().map(TableTrial::into_recorded).collect(),
            ..Run::default()
        }
    }
}

/// Omits the tables with the best results until the run fits into one call.
fn truncate_to_fit(mut run: Run) -> Run {
    run.sort_worst_first();
    while !run.tables.is_empty() && run.to_json().to_string().len() > RUN_BYTES_MAX {
        let omitted = run.tables.len().div_ceil(10);
        run.tables.truncate(run.tables.len() - omitted);
        run.tables_omitted += omitted as u64;
    }
    run
}

/// Records a run through any node, with retries.
pub async fn store(cluster: &Cluster, run: &Run) -> anyhow::Result<()> {
    let nodes = AnyNode::of(cluster)?;
    let deadline = Instant::now() + STORE_TIMEOUT;
    let call = calls::record_run(&truncate_to_fit(run.clone()));
    loop {
        let sent = nodes.send(&call).await.map(drop);
        if sent.is_ok() || Instant::now() >= deadline {
            return sent.context("cannot record the run in the cluster");
        }
        tokio::time::sleep(STORE_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Ending, Trial, TrialReport};
    use meridian_admin::types::TableResult;

    #[test]
    fn a_run_has_the_worst_trial_and_the_reports_verdict() {
        let trial = |rto_ms| TrialReport {
            trial: Trial { rto_ms, regions_equal: true, ..Trial::default() },
            region: Some("a".to_owned()),
            ..TrialReport::default()
        };
        let trials = vec![trial(Some(900.2)), trial(Some(300.0))];
        let mut report = Report { trials, ..Report::default() };
        let run = report.record("r", RunKind::Outage);
        assert_eq!((run.verdict, run.reason, run.rto_ms), (RunVerdict::Passed, None, Some(901)));
        assert_eq!((run.region.as_deref(), run.ended_ms - run.began_ms), (Some("a"), 901));
        report.trials.push(trial(None));
        let run = report.record("r", RunKind::Drill);
        assert_eq!((run.verdict, run.rto_ms), (RunVerdict::Failed, None));
        let skipped = Report { ending: Ending::Skipped("busy".to_owned()), ..Report::default() };
        let run = skipped.record("r", RunKind::Drill);
        assert_eq!(
            (run.verdict, run.reason.as_deref()),
            (RunVerdict::Skipped, Some("Skipped: busy"))
        );
    }

    #[test]
    fn an_interrupted_run_keeps_the_failure_or_the_miss_of_a_completed_trial() {
        let trial = |rto_ms, lost| TrialReport {
            trial: Trial { rto_ms: Some(rto_ms), lost, regions_equal: true, ..Trial::default() },
            ..TrialReport::default()
        };
        let recorded = |trials| {
            let mut report = Report { trials, ending: Ending::Interrupted, ..Report::default() };
            report.objectives.rto_max = Some(Duration::from_secs(1));
            report.record("r", RunKind::Drill).verdict
        };
        assert_eq!(recorded(Vec::new()), RunVerdict::Interrupted);
        assert_eq!(recorded(vec![trial(300.0, 0)]), RunVerdict::Interrupted);
        assert_eq!(recorded(vec![trial(2_000.0, 0)]), RunVerdict::ObjectiveMissed);
        assert_eq!(recorded(vec![trial(300.0, 1)]), RunVerdict::Failed);
    }

    #[test]
    fn a_run_has_upper_bounds_or_no_figures() {
        let trial = Trial { rto_ms: Some(0.0), rpo_ms: 29.0, ..Trial::default() };
        let trials = vec![TrialReport { trial, ..TrialReport::default() }];
        let mut report = Report { rate: 20.0, trials, ..Report::default() };
        assert_eq!(report.record("r", RunKind::Drill).rpo_ms, Some(50));
        report.scenario = "growth".to_owned();
        let run = report.record("r", RunKind::Drill);
        assert_eq!((run.rto_ms, run.rpo_ms), (None, None));
    }

    #[test]
    fn an_rpo_that_is_only_a_lower_bound_meets_no_objective() {
        let report = |rpo_writes, rpo_ms| {
            let trial = Trial {
                rto_ms: Some(0.0),
                rpo_writes,
                rpo_ms,
                regions_equal: true,
                ..Trial::default()
            };
            let rpo_gap = Some("reads failed".to_owned());
            let trials = vec![TrialReport { trial, rpo_gap, ..TrialReport::default() }];
            let mut report = Report { rate: 20.0, trials, ..Report::default() };
            report.objectives.rpo_max = Some(Duration::from_secs(60));
            let run = report.record("r", RunKind::Outage);
            assert_eq!((run.verdict, run.rpo_ms), (RunVerdict::ObjectiveMissed, None));
            report.json()
        };
        let unknown = report(0, 0.0);
        assert_eq!(unknown["figures"]["rpo_ms"]["kind"], "unknown");
        assert!(unknown["trials"][0]["rpo_ms"].is_null());
        assert!(unknown["statement"].as_str().unwrap().contains("missing is unknown"));
        assert_eq!(report(3, 150.0)["figures"]["rpo_ms"]["kind"], "at_least");
    }

    #[test]
    fn a_large_run_keeps_the_tables_that_missed_their_objectives() {
        let result = |number: u64| TableResult {
            table: format!("{number:0>200}"),
            is_met: Some(number != 2999),
            ..TableResult::default()
        };
        let run =
            truncate_to_fit(Run { tables: (0..3000).map(result).collect(), ..Run::default() });
        assert!(run.tables_omitted > 0 && run.to_json().to_string().len() <= RUN_BYTES_MAX);
        assert_eq!(run.tables.len() as u64 + run.tables_omitted, 3000);
        assert_eq!(run.tables[0].is_met, Some(false));
    }
}
