//! Triggers and Kinesis destinations that fail, lag, discard records, or have a filter that cannot match. These
//! findings are concerns, because the cluster itself works.

use super::report::{NextStep, Report, Runbook};
use crate::types::{ClusterStatus, TriggerProgress, TriggerState};

/// Twice the longest batching window.
const LAG_MS_MAX: u64 = 600_000;

pub(super) fn find(status: &ClusterStatus, report: &mut Report) {
    // `outage` reports the stopped triggers.
    for progress in status.triggers.iter().filter(|it| it.state != TriggerState::Stopped) {
        let TriggerProgress { region, table, trigger, .. } = progress;
        let lag_s = progress.lag_ms / 1000;
        let delay = match (&progress.state, &progress.error) {
            (TriggerState::NoTable | TriggerState::NoStream, _) => {
                Some("has no stream to read".to_owned())
            }
            (TriggerState::BadFilter, Some(error)) => {
                Some(format!("needs `trigger update --filter`, because {error}"))
            }
            (_, Some(error)) => Some(format!("fails, and is {lag_s} s behind: {error}")),
            _ => (progress.lag_ms > LAG_MS_MAX).then(|| format!("is {lag_s} s behind")),
        };
        let discard =
            progress.last_discard_age_s.filter(|age| *age < TriggerProgress::DISCARD_AGE_S_MAX);
        let discard = discard.map(|age| {
            format!("has discarded {} records, the last {age} s ago", progress.discarded)
        });
        for symptom in delay.into_iter().chain(discard) {
            report.concern(
                Runbook::Triggers,
                format!("trigger {trigger} of table {table} in {region} {symptom}"),
                NextStep::admin("check its stream and its destination, and then", "trigger status"),
            );
        }
    }
}
