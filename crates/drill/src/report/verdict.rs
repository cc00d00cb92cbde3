//! The verdict of a report, and the checks from which it follows.
//!
//! # Invariants
//!
//! - A report without a trial has not passed.
//! - A missed objective is the verdict only if nothing else is wrong.
//!
//! Tested by `report/tests.rs`.

use std::process::ExitCode;
use std::time::Duration;

use super::figures::{count_of, duration};
use super::{Report, TrialReport, WORKLOAD_STATUS};

/// How the run ended.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Ending {
    #[default]
    Completed,
    /// It was refused, or could not continue.
    Error(String),
    /// The stop condition of `--abort-unless` failed.
    Aborted(String),
    /// By SIGINT or SIGTERM.
    Interrupted,
    /// An unattended drill has found a reason not to begin.
    Skipped(String),
}

/// Stated limits, each held against the worst trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Objectives {
    pub rto_max: Option<Duration>,
    /// Zero permits no missing write at all.
    pub rpo_max: Option<Duration>,
    /// Failed requests plus those with an unknown outcome.
    pub failed_requests_max: Option<u64>,
    /// For the 99th percentile of the pause of writes to a splitting partition.
    pub split_pause_max: Option<Duration>,
    /// For the distance of any node's bytes from the mean.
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

    /// The name for people.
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
    /// Infinite for a recovery that did not come; absent without trials.
    pub(super) worst: Option<f64>,
    /// Absent without trials.
    pub(super) met: Option<bool>,
}

impl Check {
    pub(super) fn show(&self, value: f64) -> String {
        if self.name.ends_with("_ms") { duration(value) } else { format!("{value:.0}") }
    }

    /// The sentence about an objective that was missed.
    pub(super) fn miss(&self) -> Option<String> {
        let worst = self.worst.filter(|_| self.met == Some(false))?;
        let (label, limit) = (self.label, self.show(self.limit));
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
        } else if self.ending_problem().is_some()
            || self.trials.iter().any(|one| !one.problems().is_empty())
        {
            Verdict::Failed
        } else if self.checks().iter().any(|check| check.met == Some(false))
            || self.has_table_miss()
        {
            Verdict::ObjectiveMissed
        } else {
            Verdict::Passed
        }
    }

    /// Why the run is incomplete, if it is.
    pub(super) fn ending_problem(&self) -> Option<String> {
        match &self.ending {
            Ending::Completed if self.trials.is_empty() => Some("No trial was run.".to_owned()),
            Ending::Completed => None,
            Ending::Error(error) => Some(format!("Error: {error}")),
            Ending::Aborted(why) => Some(format!("Stop condition: {why}")),
            Ending::Interrupted => Some("The run was interrupted.".to_owned()),
            Ending::Skipped(why) => Some(format!("Skipped: {why}")),
        }
    }

    /// Every reason why the verdict is not `Passed`.
    pub(super) fn reasons(&self) -> Vec<String> {
        let mut reasons: Vec<String> = self.ending_problem().into_iter().collect();
        for (number, one) in (1..).zip(&self.trials) {
            reasons.extend(one.problems().iter().map(|text| format!("trial {number}: {text}")));
        }
        reasons.extend(self.checks().iter().filter_map(Check::miss));
        reasons.extend(self.table_misses());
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
        let missing = self.trials.iter().any(|one| one.trial.rpo_writes > 0);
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
            let worst = self.values(name).into_iter().reduce(f64::max);
            // One missing write spans no time, but it is more than an RPO of zero permits.
            let violates_zero = name == "rpo_ms" && limit == 0.0 && missing;
            let met = worst.map(|worst| worst <= limit && !violates_zero);
            Some(Check { name, label, limit, worst, met })
        };
        stated.into_iter().filter_map(check).collect()
    }
}

impl TrialReport {
    /// Why the trial failed; empty if it did not.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.findings.clone();
        if self.trial.rto_ms.is_none() {
            problems.push("service did not recover while it was observed".to_owned());
        }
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
