//! The loop that runs a drill's trials and adds their results to the report.

use anyhow::Context as _;

use crate::cli::progress::Progress;
use crate::report::{Report, TrialReport};

/// A drill that repeats one trial. Trials are numbered from 0 here, and from 1 in messages.
pub trait Trials {
    /// The steps of the progress bar before the first trial.
    const STEPS_BEFORE: u64;
    /// The maximum number of steps in a trial.
    const STEPS_PER_TRIAL: u64;

    fn progress(&mut self) -> &mut Progress;

    /// Brings the cluster into the state in which a trial can begin.
    async fn before_trial(&mut self, _number: u32) -> anyhow::Result<()> {
        Ok(())
    }

    /// Runs one trial. `report` has the results of the earlier trials.
    async fn run_trial(&mut self, number: u32, report: &mut Report) -> anyhow::Result<TrialReport>;

    /// Runs once the trial is in the report, so an error here does not discard its result.
    async fn after_trial(&mut self, _number: u32, _report: &mut Report) -> anyhow::Result<()> {
        Ok(())
    }

    /// The trial's main figures, for the progress output.
    fn summary(trial: &TrialReport, report: &Report) -> String;

    /// The length of the progress bar for `count` trials.
    fn steps(count: u32) -> u64 {
        Self::STEPS_BEFORE + u64::from(count) * Self::STEPS_PER_TRIAL
    }
}

/// Runs `count` trials. If one ends with an error, the report keeps the results of the earlier ones.
pub async fn run_trials<T: Trials>(
    drill: &mut T,
    count: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    for number in 0..count {
        let name = format!("trial {}", number + 1);
        drill.progress().set_prefix(format!("{name}/{count}"));
        drill.before_trial(number).await?;
        let trial = drill.run_trial(number, report).await.with_context(|| name.clone())?;
        let progress = drill.progress();
        // The results that follow the last trial have the same figures if it was the only one.
        if count > 1 {
            let outcome = if trial.findings.is_empty() { "" } else { " failed" };
            progress.println(&format!("{name}{outcome}: {}", T::summary(&trial, report)));
        }
        progress.advance_to(T::steps(number + 1));
        report.trials.push(trial);
        drill.after_trial(number, report).await?;
    }
    Ok(())
}
