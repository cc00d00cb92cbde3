//! The course of a trial whose load has not recovered within `--recovery-timeout`.
//!
//! That load stops before the healing, because it could otherwise keep the cluster too overloaded for a failback. The
//! RTO is not affected, since it counts only the calls before the healing.
//!
//! Tested by `rehearsal/overload.rs`.

use anyhow::Context as _;

use crate::report::TrialReport;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    Observed,
    TimedOut,
}

impl Recovery {
    /// Adds the missed recovery to the error of a later phase, because a trial that ends with an error has no figures.
    pub fn explain<T>(self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        match self {
            Recovery::Observed => result,
            Recovery::TimedOut => result.context(
                "service did not recover within --recovery-timeout, and the trial could not be completed",
            ),
        }
    }

    pub fn add_to(self, report: &mut TrialReport) {
        if self == Recovery::TimedOut {
            // A recovery just after the timeout has an RTO, which alone would let the trial pass.
            if report.trial.rto_ms.is_some() {
                report
                    .findings
                    .push("service did not recover within --recovery-timeout".to_owned());
            }
            report.measures.remove("failback_not_served");
            report.unmeasured.push(
                "the healing under load, because the load had not recovered and was stopped"
                    .to_owned(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_just_after_the_timeout_fails_the_trial() {
        for (recovery, findings) in [(Recovery::Observed, 0), (Recovery::TimedOut, 1)] {
            let mut report = TrialReport::default();
            report.trial.rto_ms = Some(20_500.0);
            recovery.add_to(&mut report);
            assert_eq!(report.findings.len(), findings);
        }
    }
}
