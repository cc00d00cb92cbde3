//! The report as `report.json`.

use serde_json::{Map, Value, json};

use super::{Ending, Kind, Report, TrialReport};
use crate::measure::rpo_rto::percentile;

/// Version of `report.json`; adding a field does not change it.
pub(super) const SCHEMA: u32 = 1;

impl Report {
    /// The document of `report.json`.
    pub fn json(&self) -> Value {
        let measures = self.all_measures();
        let summary = measures.iter().map(|(name, values)| {
            let statistic = |percent| percentile(values, percent).filter(|value| value.is_finite());
            (
                name.clone(),
                json!({ "p50": statistic(50.0), "p99": statistic(99.0), "max": statistic(100.0) }),
            )
        });
        let objectives = self.checks().into_iter().map(|check| {
            let result = json!({ "max": check.limit, "worst": check.worst, "met": check.met });
            (check.name.to_owned(), result)
        });
        let (ending, error) = match &self.ending {
            Ending::Completed => ("completed", None),
            Ending::Error(error) => ("error", Some(error)),
            Ending::Aborted(reason) => ("aborted", Some(reason)),
            Ending::Interrupted => ("interrupted", None),
            Ending::Skipped(reason) => ("skipped", Some(reason)),
        };
        let texts = |pairs: Vec<(String, String)>| -> Map<String, Value> {
            pairs.into_iter().map(|(name, text)| (name, text.into())).collect()
        };
        json!({
            "schema": SCHEMA,
            "verdict": self.verdict().name(),
            "exit_status": self.verdict().exit_status(),
            "is_green": self.is_green(),
            "recorded_verdict": self.recorded_verdict().name(),
            "statement": self.statement(),
            "reasons": self.reasons(),
            "warnings": self.warnings,
            "unmeasured": self.unmeasured(),
            "ending": ending,
            "error": error,
            "objectives": objectives.collect::<Map<_, _>>(),
            "scenario": self.scenario,
            "fault": self.fault,
            "description": self.description,
            "plan": self.plan,
            "cluster": self.cluster,
            "effect": self.effect,
            "latency_ms": self.environment.latency_ms(),
            "rate": self.rate,
            "figures": { "rto_ms": self.rto_ms(), "rpo_ms": self.rpo_ms() },
            "rpo_resolution_ms": self.resolution_ms(),
            // A string, because many JSON readers round integers above 2^53.
            "seed": self.seed.map(|seed| seed.to_string()),
            "environment": self.environment,
            "settings": texts(self.settings.clone()),
            "trials": self.trials.iter().map(|result| trial(result, self.kind())).collect::<Vec<_>>(),
            "tables": self.worst_tables(),
            "summary": summary.collect::<Map<_, _>>(),
            "definitions": texts(self.definitions()),
        })
    }
}

fn trial(result: &TrialReport, kind: Kind) -> Value {
    let events =
        result.events().into_iter().map(|(at_s, event)| json!({"at_s": at_s, "event": event}));
    let mut trial = json!(result.trial);
    if kind == Kind::Monitor {
        trial["regions_equal"] = Value::Null;
    }
    for name in ["rpo_ms", "rpo_writes"] {
        if result.is_unknown(name) {
            trial[name] = Value::Null;
        }
    }
    trial["region"] = json!(result.region);
    trial["measures"] = json!(result.measures);
    trial["user_tables"] = json!(result.user_tables);
    trial["tables"] = json!(result.tables);
    trial["findings"] = json!(result.failure_reasons());
    trial["events"] = events.collect();
    trial
}
