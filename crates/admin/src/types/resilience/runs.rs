//! The cluster's history of drills and outages. Times count from the Unix epoch.

use crate::body::{requests, responses};
use crate::open_enum::open_enum;
use crate::types::TableObjective;
use serde::{Deserialize, Serialize};

requests!(Run, RunsQuery);
responses!(Runs, Measurements);

open_enum! {
    pub enum RunKind {
        Drill = "drill",
        Outage = "outage",
    }
}

open_enum! {
    /// A run is `skipped` if it changed nothing, and `undone` if it was killed or cancelled, or its lease expired.
    pub enum RunVerdict {
        Failed = "failed",
        Passed = "passed",
        ObjectiveMissed = "objective_missed",
        Interrupted = "interrupted",
        Skipped = "skipped",
        Undone = "undone",
    }
}

/// One drill, or one outage that a monitor observed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Run {
    /// Recording a run again replaces it.
    pub id: String,
    pub kind: RunKind,
    pub scenario: String,
    /// The region that was lost or evacuated, if there was exactly one.
    pub region: Option<String>,
    /// No fault took that region down, as in an evacuation, so the run does not measure its loss.
    #[serde(default)]
    pub is_planned: bool,
    pub began_ms: u64,
    pub ended_ms: u64,
    pub verdict: RunVerdict,
    /// Why it did not pass, or the reservations with which it passed.
    pub reason: Option<String>,
    pub is_unattended: bool,
    /// The cluster abandoned the undo, and `reason` says what remains.
    #[serde(default)]
    pub is_undo_abandoned: bool,
    /// The release of the nodes.
    pub version: Option<String>,
    /// The worst RTO among the trials, for the run's own table. Null if it was not measured or did not recover.
    pub rto_ms: Option<u64>,
    /// An upper bound of the worst RPO among the trials. Null if it was not measured.
    pub rpo_ms: Option<u64>,
    pub tables: Vec<TableResult>,
    /// How many results of tables the cluster has dropped to bound its history.
    #[serde(default)]
    pub tables_omitted: u64,
}

open_enum! {
    /// A table is `unavailable` if it was down and was not expected to fail over, and `not_recovered` if it was expected to.
    pub enum TableOutcome {
        NotMeasured = "not_measured",
        Unaffected = "unaffected",
        Recovered = "recovered",
        NotRecovered = "not_recovered",
        Unavailable = "unavailable",
    }
}

/// What happened to an application table, in the worst trial of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TableResult {
    pub table: String,
    pub outcome: TableOutcome,
    /// An upper bound of the time in which it accepted no writes, or the applications' requests failed. Null if that was not
    /// measured or had not ended.
    pub rto_ms: Option<u64>,
    /// A lower bound of its RTO, if only that is known and it exceeds the objective.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rto_ms_min: Option<u64>,
    /// An upper bound of its RPO. Null if that is unknown, or unbounded because its only copy was lost.
    pub rpo_ms: Option<u64>,
    pub stranded: Option<u64>,
    /// The limits by which it was judged.
    pub objective: TableObjective,
    /// Null without limits, or if it was not measured.
    pub is_met: Option<bool>,
    /// Why it was down, or a figure is null.
    pub note: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunsQuery {
    /// Omits the runs that ended earlier.
    pub from_ms: Option<u64>,
    /// Omits the runs that began later.
    pub until_ms: Option<u64>,
    /// Leaves `tables` empty.
    pub omit_tables: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Runs {
    /// The runs, oldest first.
    pub runs: Vec<Run>,
    /// The end of the newest run that the cluster has dropped to bound its history.
    pub dropped_until_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Measurements {
    pub measurements: Vec<Measurement>,
}

/// A measured result of a table for the loss of a region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Measurement {
    pub region: String,
    pub table: String,
    pub outcome: TableOutcome,
    pub rto_ms: Option<u64>,
    /// What is known about the RTO, if it was not measured exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rto_bound_ms: Option<crate::types::Figure>,
    /// The id of the run and its end, or those of an outage record and its beginning.
    pub run: String,
    pub at_ms: u64,
}

impl TableResult {
    pub fn is_problem(&self) -> bool {
        self.is_met == Some(false)
            || matches!(self.outcome, TableOutcome::NotRecovered | TableOutcome::Unavailable)
    }
}

impl Run {
    /// Whether it has passed without reservations.
    pub fn is_green(&self) -> bool {
        self.verdict == RunVerdict::Passed && self.reason.is_none()
    }

    /// Orders the tables so that the last ones are the first to omit.
    pub fn sort_worst_first(&mut self) {
        self.tables.sort_by_key(|it| {
            let is_measured = it.outcome != TableOutcome::NotMeasured;
            std::cmp::Reverse((it.is_met == Some(false), it.is_problem(), is_measured, it.rto_ms))
        });
    }
}
