//! Converts the runs that release 0.5.0 stored. No other part of the report reads the wording of a run.
//!
//! Tested by `period_report/tests`.

use meridian_admin::types::{Run, RunKind, RunVerdict};

/// Release 0.5.0 stored a drill that was rejected before its first change as failed, and only the wording of its reason
/// tells it from a failure. Later releases store it as skipped.
pub(super) fn convert_run(run: Run) -> Run {
    let was_rejected = run.kind == RunKind::Drill
        && run.verdict == RunVerdict::Failed
        && run.rto_ms.is_none()
        && run.tables.is_empty()
        && run.reason.as_ref().is_some_and(|reason| reason.contains("the drill changed nothing"));
    if was_rejected { Run { verdict: RunVerdict::Skipped, ..run } } else { run }
}
