//! The figures of runs and tables as plain text, for the page and the terminal.

use meridian_admin::types::{Figure, Run, TableObjective};

use super::tables::{TableSummary, TableVerdict};
use crate::report::duration;

pub(super) const ABSENT: &str = "–";

pub(super) fn milliseconds(ms: u64) -> String {
    duration(ms as f64)
}

pub(super) fn time(ms: Option<u64>) -> String {
    ms.map_or_else(|| ABSENT.to_owned(), milliseconds)
}

pub(super) fn limits(objective: TableObjective, separator: &str) -> String {
    let limits = [("RTO", objective.rto_ms_max), ("RPO", objective.rpo_ms_max)];
    let stated = limits.into_iter().filter(|(_, ms)| ms.is_some());
    let parts = Vec::from_iter(stated.map(|(name, ms)| format!("{name} {}", time(ms))));
    if parts.is_empty() { ABSENT.to_owned() } else { parts.join(separator) }
}

/// The load of a run cannot show an RPO below the interval of its writes.
pub(super) fn run_rpo(run: &Run) -> String {
    if run.rpo_ms == Some(0) { "none seen".to_owned() } else { time(run.rpo_ms) }
}

/// Whether the table's figures are within the objective that is shown, so that it missed only the stricter limits of a run.
pub(super) fn missed_only_run_limits(table: &TableSummary) -> bool {
    let TableObjective { rto_ms_max, rpo_ms_max } = table.objective;
    table.verdict == TableVerdict::Missed
        && !table.history.was_down()
        && rto_ms_max.is_none_or(|limit| table.rto_ms.meets(limit) == Some(true))
        // One stranded write misses an RPO of zero, although it spans no time.
        && rpo_ms_max.is_none_or(|limit| limit > 0 && table.rpo_ms.meets(limit) == Some(true))
}

pub(super) fn worst_rto(table: &TableSummary) -> String {
    let is_open_ended = table.history.was_down() && table.rto_ms.upper_bound().is_none();
    if is_open_ended { "stayed down".to_owned() } else { brief(&table.rto_ms) }
}

pub(super) fn worst_rpo(table: &TableSummary) -> String {
    brief(&table.rpo_ms)
}

/// A figure without the reason why it has no value.
fn brief(figure: &Figure) -> String {
    match figure {
        Figure::Unbounded { .. } => "no bound".to_owned(),
        Figure::Unknown { .. } => "unknown".to_owned(),
        known => known.describe(milliseconds),
    }
}
