//! Reads what releases before 0.6.0 stored in runs, reports and journals. No other module reads the wording of a run.
//!
//! Tested below, and by `period_report/tests` with `samples/report-1.json`, which release 0.2.0 wrote.

use std::path::Path;

use meridian_admin::calls;
use meridian_admin::fault::FaultKind;
use meridian_admin::types::{BlackholeRequest, Run, RunKind, RunVerdict, UntimedFaults};
use serde_json::Value;

use crate::cli::times::parse_time_ms;
use crate::cluster::admin::{Admin, QUICK_TIMEOUT};
use crate::report::record::unix_ms;

/// Before 0.6.0, a table was probed at least once a second, or else once in this time for each table of the run.
const PROBE_INTERVAL_MS_PER_TABLE: u64 = 20;
const PROBE_INTERVAL_MS_MIN: u64 = 1000;

/// The start time of a run. Releases before 0.3.0 recorded no date, so it is then derived from the file.
pub fn began_ms(report: &Value, file: &Path) -> anyhow::Result<u64> {
    let kept_as = || {
        let name = file.parent()?.file_name()?.to_str()?;
        let time = format!("{}:{}:{}", name.get(..13)?, name.get(13..15)?, name.get(15..18)?);
        parse_time_ms(&time).ok()
    };
    let recorded = report["environment"]["date"].as_str().and_then(|date| parse_time_ms(date).ok());
    match recorded.or_else(kept_as) {
        Some(ms) => Ok(ms),
        None => Ok(unix_ms(file.metadata()?.modified()?)),
    }
}

/// The verdict of a run. Releases before 0.3.0 recorded none, so it is then derived from the trials.
pub fn verdict(report: &Value, trials: &[Value]) -> RunVerdict {
    let is_sound = |trial: &Value| {
        trial["rto_ms"].is_number() && trial["lost"] == 0 && trial["regions_equal"] == true
    };
    match report["recorded_verdict"].as_str().or(report["verdict"].as_str()) {
        Some(name) => RunVerdict::from(name.to_owned()),
        None if !trials.is_empty() && trials.iter().all(is_sound) => RunVerdict::Passed,
        None => RunVerdict::Failed,
    }
}

/// Whether an RPO or a count of zero in the run can mean "unknown", as it did before 0.6.0. That is so if any node
/// had such a release, or none reported its release.
pub fn has_ambiguous_zeros(run: &Run) -> bool {
    let is_older = |version: &str| {
        let numbers = version.split('.').take(2).map(|number| number.parse().unwrap_or(0));
        Vec::<u32>::from_iter(numbers) < vec![0, 6]
    };
    run.version.as_ref().is_none_or(|versions| versions.split(", ").any(is_older))
}

/// Release 0.5.0 stored a drill that was rejected before its first change as failed, and only the wording of its reason
/// tells it from a failure. Later releases store it as skipped.
pub fn convert_run(run: Run) -> Run {
    let was_rejected = run.kind == RunKind::Drill
        && run.verdict == RunVerdict::Failed
        && run.rto_ms.is_none()
        && run.tables.is_empty()
        && run.reason.as_ref().is_some_and(|reason| reason.contains("the drill changed nothing"));
    if was_rejected { Run { verdict: RunVerdict::Skipped, ..run } } else { run }
}

/// Whether a report is that of a drill that was rejected before its first change. Reports before 0.6.0 do not state
/// their effect.
pub fn changed_nothing(report: &Value, run: &Run) -> bool {
    // They have this name if the drill was rejected before its scenario was known.
    let has_no_scenario = run.scenario == "drill" && report["trials"][0].is_null();
    has_no_scenario || convert_run(run.clone()).verdict == RunVerdict::Skipped
}

/// The bound on the RTO of a table that a run before 0.6.0 stored as zero, which meant that no probe had failed.
pub fn probe_interval_ms(run: &Run) -> u64 {
    let tables = (run.tables.len() as u64).saturating_add(run.tables_omitted);
    tables.saturating_mul(PROBE_INTERVAL_MS_PER_TABLE).max(PROBE_INTERVAL_MS_MIN)
}

/// Ends a fault without a deadline. Drills up to 0.6.0 started such faults on nodes without `allow_faults`, and the
/// journal of a killed one still lists them.
pub async fn stop_untimed_fault(node: &Admin, kind: &FaultKind) -> anyhow::Result<()> {
    let set = |clock_ahead_ms, disk_full| {
        calls::set_untimed_faults(&UntimedFaults { clock_ahead_ms, disk_full }).verbatim()
    };
    let call = match kind {
        FaultKind::Blackhole => calls::set_blackhole(&BlackholeRequest { on: false }).verbatim(),
        FaultKind::Clock { .. } => set(Some(0), None),
        FaultKind::FullDisk => set(None, Some(false)),
        _ => anyhow::bail!(
            "the journal lists a {kind} fault without a deadline, which no drill can start"
        ),
    };
    node.send_within(&call, QUICK_TIMEOUT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_is_a_measurement_only_if_every_node_had_0_6_0_or_later() {
        for (version, is_ambiguous) in [
            (Some("0.6.0"), false),
            (Some("0.10.1"), false),
            (Some("0.5.0, 0.6.0"), true),
            (Some("0.5.0"), true),
            (None, true),
        ] {
            let run = Run { version: version.map(str::to_owned), ..Run::default() };
            assert_eq!(has_ambiguous_zeros(&run), is_ambiguous, "{version:?}");
        }
    }
}
