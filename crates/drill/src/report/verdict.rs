//! The verdict of a report, and the checks from which it follows.
//!
//! # Invariants
//!
//! - A report without a trial has not passed.
//! - A missed objective is the verdict only if nothing else is wrong.
//! - An objective of the drill, or a table's stored one, is not met if it was not measured. The exception is the
//!   command of `--workload`, which may be a load that runs until the drill ends it.
//! - A report that lacks other evidence can pass, but says what it lacks and is not green.
//!
//! Tested by `report/tests`.

use std::process::ExitCode;
use std::time::Duration;

use super::figures::{count_of, duration};
use super::{Kind, Report, TrialReport, WORKLOAD_STATUS, tables};

/// How the run ended.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Ending {
    #[default]
    Completed,
    /// The run was rejected, or could not continue.
    Error(String),
    /// The stop condition of `--abort-unless` failed.
    Aborted(String),
    /// SIGINT, SIGTERM or SIGHUP ended the run.
    Interrupted,
    /// An unattended drill has found a reason not to begin.
    Skipped(String),
}

/// The stated limits. Each is compared with the worst trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Objectives {
    pub rto_max: Option<Duration>,
    /// Zero permits no missing write at all.
    pub rpo_max: Option<Duration>,
    /// Failed requests plus those with an unknown outcome.
    pub failed_requests_max: Option<u64>,
    /// The limit on the 99th percentile of the pause of writes to a splitting partition.
    pub split_pause_max: Option<Duration>,
    /// The limit on the deviation of any node's bytes from the mean.
    pub deviation_percent_max: Option<u32>,
    /// The command of `--workload` must exit with status 0.
    pub has_workload: bool,
}

/// What a report concludes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed,
    ObjectiveMissed,
    Interrupted,
    Skipped,
}

impl Verdict {
    pub fn exit_code(self) -> ExitCode {
        ExitCode::from(self.exit_status())
    }

    pub(super) fn exit_status(self) -> u8 {
        match self {
            Verdict::Passed => 0,
            Verdict::Failed => 1,
            Verdict::ObjectiveMissed => 3,
            Verdict::Skipped => 4,
            Verdict::Interrupted => 130,
        }
    }

    /// The name in JSON, in JUnit XML and in the HTML's `data-verdict`.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Passed => "passed",
            Verdict::Failed => "failed",
            Verdict::ObjectiveMissed => "objective_missed",
            Verdict::Interrupted => "interrupted",
            Verdict::Skipped => "skipped",
        }
    }

    /// The human-readable name.
    pub(super) fn label(self) -> String {
        self.name().replace('_', " ")
    }
}

/// A stated objective with the result of the worst trial.
pub(super) struct Check {
    /// The figure's name in JSON.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) limit: f64,
    /// Infinite if the load did not recover; absent if no trial measured it.
    pub(super) worst: Option<f64>,
    /// Absent if no trial missed it, and not every trial measured it.
    pub(super) met: Option<bool>,
}

impl Check {
    pub(super) fn show(&self, value: f64) -> String {
        if self.name.ends_with("_ms") { duration(value) } else { format!("{value:.0}") }
    }

    /// The sentence about an objective that was not met.
    pub(super) fn miss(&self) -> Option<String> {
        let label = self.label;
        let Some(is_met) = self.met else {
            return (self.name != WORKLOAD_STATUS)
                .then(|| format!("{label}: not measured, so the objective is not met."));
        };
        let worst = self.worst.filter(|_| !is_met)?;
        let limit = self.show(self.limit);
        let result = if worst > self.limit { self.show(worst) } else { "above 0".to_owned() };
        if self.name == WORKLOAD_STATUS {
            return Some(format!("The workload failed with exit status {result}."));
        }
        Some(format!("{label}: {result}, but the objective is at most {limit}."))
    }
}

impl Report {
    /// The single source of the verdict in every format and of the exit status.
    pub fn verdict(&self) -> Verdict {
        if self.ending == Ending::Interrupted {
            Verdict::Interrupted
        } else if matches!(self.ending, Ending::Skipped(_)) {
            Verdict::Skipped
        } else if self.ending_problem().is_some() || self.has_failed_trial() {
            Verdict::Failed
        } else if !self.unmet_objectives().is_empty() {
            Verdict::ObjectiveMissed
        } else {
            Verdict::Passed
        }
    }

    pub(super) fn has_failed_trial(&self) -> bool {
        self.trials.iter().any(|result| !result.failure_reasons().is_empty())
    }

    /// The verdict for the cluster's history. A table's objective that was only undecided is no miss there, because
    /// the table's row already makes the report of the period incomplete. An interruption does not excuse what the
    /// completed trials have found.
    pub(super) fn recorded_verdict(&self) -> Verdict {
        let mut tables = self.trials.iter().flat_map(|trial| &trial.tables);
        let checks = self.checks();
        let has_measured_miss = tables.any(|table| table.miss.is_some())
            || checks.iter().any(|check| check.met == Some(false));
        let has_miss = has_measured_miss || checks.iter().any(|check| check.miss().is_some());
        match self.verdict() {
            Verdict::Interrupted if self.has_failed_trial() => Verdict::Failed,
            Verdict::Interrupted if has_measured_miss => Verdict::ObjectiveMissed,
            Verdict::ObjectiveMissed if !has_miss => Verdict::Passed,
            verdict => verdict,
        }
    }

    /// Whether the report has passed with complete evidence, no application table stayed down, and there is no caveat.
    pub(super) fn is_green(&self) -> bool {
        let mut tables = self.trials.iter().flat_map(|trial| &trial.tables);
        self.verdict() == Verdict::Passed
            && self.unmeasured().is_empty()
            && !tables.any(|table| table.is_down())
            && self.awaiting_failback.is_empty()
            && self.total("lost_updates_return") == 0
            && self.slow_clients_caveat().is_none()
    }

    /// Explains the two recovery times, if the drill's own clients took longer than the objective of a table allows.
    pub(super) fn slow_clients_caveat(&self) -> Option<String> {
        let own_ms = self.trials.iter().filter_map(|it| it.trial.rto_ms).reduce(f64::max)?;
        let tables = self.trials.iter().flat_map(|trial| &trial.tables);
        let limits =
            tables.filter_map(|it| Some((it.result.objective.rto_ms_max?, &it.result.table)));
        let strictest = limits.min()?;
        (self.kind() == Kind::Fault && own_ms > strictest.0 as f64).then(|| {
            format!(
                "The drill's own clients took longer to recover than the objective of {} allows. Their RTO \
                 lasts until 99 % of their requests succeed within {}, so it includes a time of slow \
                 responses. A table's RTO lasts only until it serves requests again, and a table without \
                 traffic is only probed. Under load, your applications may take as long as the drill's clients.",
                strictest.1,
                duration(self.latency_limit.as_secs_f64() * 1000.0)
            )
        })
    }

    /// What the trials could not measure.
    pub(super) fn unmeasured(&self) -> Vec<String> {
        let mut unmeasured = Vec::new();
        for text in self.trials.iter().flat_map(|trial| &trial.unmeasured) {
            if !unmeasured.contains(text) {
                unmeasured.push(text.clone());
            }
        }
        unmeasured.extend(self.rpo_gap().map(|reason| format!("the RPO, because {reason}")));
        let has_no_status = |trial: &TrialReport| !trial.measures.contains_key(WORKLOAD_STATUS);
        if self.objectives.has_workload && self.trials.iter().any(has_no_status) {
            unmeasured.push("the exit status of the workload".to_owned());
        }
        unmeasured.extend(self.incomplete_tables());
        unmeasured
    }

    /// A sentence for each objective that the trials did not meet.
    fn unmet_objectives(&self) -> Vec<String> {
        if self.trials.is_empty() {
            return Vec::new();
        }
        self.checks().iter().filter_map(Check::miss).chain(self.table_misses()).collect()
    }

    /// Why the run is incomplete, if it is.
    pub(super) fn ending_problem(&self) -> Option<String> {
        match &self.ending {
            Ending::Completed if self.trials.is_empty() => Some("No trial was run.".to_owned()),
            Ending::Completed => None,
            Ending::Error(error) => Some(format!("Error: {error}")),
            Ending::Aborted(reason) => Some(format!("Stop condition: {reason}")),
            Ending::Interrupted => Some("The run was interrupted.".to_owned()),
            Ending::Skipped(reason) => Some(format!("Skipped: {reason}")),
        }
    }

    /// Every reason why the verdict is not `Passed`.
    pub(super) fn reasons(&self) -> Vec<String> {
        [self.problems(), self.unmet_objectives()].concat()
    }

    /// The reasons other than objectives.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut reasons: Vec<String> = self.ending_problem().into_iter().collect();
        for (number, result) in (1..).zip(&self.trials) {
            reasons.extend(
                result.failure_reasons().iter().map(|text| format!("trial {number}: {text}")),
            );
        }
        reasons
    }

    /// The stated objectives.
    pub(super) fn checks(&self) -> Vec<Check> {
        let Objectives {
            rto_max,
            rpo_max,
            failed_requests_max,
            split_pause_max,
            deviation_percent_max,
            has_workload,
        } = self.objectives;
        let ms = |limit: Duration| limit.as_micros() as f64 / 1e3;
        let missing = self.trials.iter().any(|result| result.trial.rpo_writes > 0);
        let stated = [
            ("rto_ms", "RTO", rto_max.map(ms)),
            ("rpo_ms", "RPO", rpo_max.map(ms)),
            ("failed_requests", "Failed requests", failed_requests_max.map(|limit| limit as f64)),
            ("split_pause_p99_ms", "Pause of writes at a split", split_pause_max.map(ms)),
            (
                "bytes_deviation_percent",
                "Deviation from the mean, in percent",
                deviation_percent_max.map(f64::from),
            ),
            (WORKLOAD_STATUS, "Exit status of the workload", has_workload.then_some(0.0)),
        ];
        let check = |(name, label, limit): (&'static str, &'static str, Option<f64>)| {
            let limit = limit?;
            let values = self.values(name);
            let is_lower_bound = name == "rpo_ms" && self.rpo_gap().is_some();
            let is_complete = values.len() == self.trials.len() && !is_lower_bound;
            let worst = values.into_iter().reduce(f64::max);
            // One missing write spans no time, but it is more than an RPO of zero permits.
            let violates_zero = name == "rpo_ms" && limit == 0.0 && missing;
            let is_within = worst.map(|worst| worst <= limit && !violates_zero);
            let met = if is_within == Some(true) && !is_complete { None } else { is_within };
            Some(Check { name, label, limit, worst, met })
        };
        stated.into_iter().filter_map(check).collect()
    }
}

impl TrialReport {
    /// Why the trial failed; empty if it did not.
    pub(super) fn failure_reasons(&self) -> Vec<String> {
        let mut problems = self.findings.clone();
        if self.trial.rto_ms.is_none() {
            problems.push("service did not recover while it was observed".to_owned());
        }
        problems.extend(tables::unrecovered(&self.tables));
        // Findings describe losses and differences more precisely than the counters can.
        if self.findings.is_empty() {
            if self.trial.lost > 0 {
                problems.push(format!("{} lost", count_of(self.trial.lost, "acknowledged write")));
            }
            if !self.trial.regions_equal {
                problems.push("the regions or replicas hold different data".to_owned());
            }
        }
        problems
    }
}
