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
            let at = |percent| percentile(values, percent).filter(|one| one.is_finite());
            (name.clone(), json!({ "p50": at(50.0), "p99": at(99.0), "max": at(100.0) }))
        });
        let objectives = self.checks().into_iter().map(|check| {
            let result = json!({ "max": check.limit, "worst": check.worst, "met": check.met });
            (check.name.to_owned(), result)
        });
        let (ending, error) = match &self.ending {
            Ending::Completed => ("completed", None),
            Ending::Error(error) => ("error", Some(error)),
            Ending::Aborted(why) => ("aborted", Some(why)),
            Ending::Interrupted => ("interrupted", None),
            Ending::Skipped(why) => ("skipped", Some(why)),
        };
        let texts = |pairs: Vec<(String, String)>| -> Map<String, Value> {
            pairs.into_iter().map(|(name, text)| (name, text.into())).collect()
        };
        json!({
            "schema": SCHEMA,
            "verdict": self.verdict().name(),
            "exit_status": self.verdict().exit_status(),
            "statement": self.statement(),
            "reasons": self.reasons(),
            "warnings": self.warnings,
            "ending": ending,
            "error": error,
            "objectives": objectives.collect::<Map<_, _>>(),
            "scenario": self.scenario,
            "fault": self.fault,
            "description": self.description,
            "latency_ms": self.environment.latency_ms(),
            "rate": self.rate,
            "rpo_resolution_ms": self.resolution_ms(),
            // A string, because many JSON readers round integers above 2^53.
            "seed": self.seed.map(|seed| seed.to_string()),
            "environment": self.environment,
            "settings": texts(self.settings.clone()),
            "trials": self.trials.iter().map(|one| trial(one, self.kind())).collect::<Vec<_>>(),
            "tables": self.worst_tables(),
            "summary": summary.collect::<Map<_, _>>(),
            "definitions": texts(self.definitions()),
        })
    }
}

fn trial(one: &TrialReport, kind: Kind) -> Value {
    let events =
        one.events().into_iter().map(|(at_s, event)| json!({"at_s": at_s, "event": event}));
    let mut trial = json!(one.trial);
    if kind == Kind::Monitor {
        trial["regions_equal"] = Value::Null;
    }
    trial["region"] = json!(one.region);
    trial["measures"] = json!(one.measures);
    trial["user_tables"] = json!(one.user_tables);
    trial["tables"] = json!(one.tables);
    trial["findings"] = json!(one.problems());
    trial["events"] = events.collect();
    trial
}
