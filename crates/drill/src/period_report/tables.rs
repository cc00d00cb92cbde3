//! Judges each table by the events of a period.
//!
//! # Invariants
//!
//! - One miss decides a table's verdict, whatever later events show. Any event can miss an objective.
//! - A table has met its objective only if it lost a region within the objective, no event left the objective undecided,
//!   and no evidence about the table is missing.
//!
//! Tested by `period_report/tests`.

use std::collections::BTreeMap;

use meridian_admin::types::{Figure, TableAssessment, TableObjective};
use serde::Serialize;

use super::events::{Event, EventKind};
use super::evidence::Evidence;
use super::observations::{Observation, Observations, value_of, worse};

/// The values in the trend of one table.
const RECENT_MAX: usize = 12;

/// The result of a table. Tables are listed in the order of these variants.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum TableVerdict {
    Missed,
    /// The table was down in an event, but missed no objective.
    Unavailable,
    NotMeasured,
    Met,
    #[default]
    NoObjective,
}

impl TableVerdict {
    pub fn label(self) -> &'static str {
        match self {
            TableVerdict::Missed => "missed",
            TableVerdict::Unavailable => "unavailable",
            TableVerdict::NotMeasured => "not measured",
            TableVerdict::Met => "met",
            TableVerdict::NoObjective => "no objective",
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct TableSummary {
    pub table: String,
    pub verdict: TableVerdict,
    /// The stored objective, or else the limits of the last run that had any.
    pub objective: TableObjective,
    /// Its condition when the report was created. Null if it no longer exists or could not be assessed.
    pub assessment: Option<TableAssessment>,
    /// The worst figures of the period. They have no upper bound unless the loss of a region measured them.
    pub rto_ms: Figure,
    pub rpo_ms: Figure,
    #[serde(flatten)]
    pub history: TableHistory,
}

/// What the events of the period did to a table.
#[derive(Debug, Default, Serialize)]
pub(super) struct TableHistory {
    /// The number of events that measured the table. `affected` counts those that interrupted it, and `region_losses`
    /// those in which it lost a copy.
    pub measured: u64,
    pub affected: u64,
    pub region_losses: u64,
    pub worst_rto_ms: Option<u64>,
    pub worst_rpo_ms: Option<u64>,
    /// The RTO in the last events that interrupted it, the oldest first.
    pub recent_rto_ms: Vec<u64>,
    /// Positions in `runs`, counted from 1.
    pub missed_in: Vec<usize>,
    pub down_in: Vec<usize>,
    /// The numbers of the cluster's records, for the events without a run.
    pub missed_in_records: Vec<usize>,
    pub down_in_records: Vec<usize>,
    /// The last reason why it was not measured or was unavailable.
    pub note: Option<String>,
}

impl TableHistory {
    pub fn was_down(&self) -> bool {
        !self.down_in.is_empty() || !self.down_in_records.is_empty()
    }
}

/// The state of one table while the events are added, oldest first.
#[derive(Default)]
struct Judgement {
    stored: Option<TableObjective>,
    run_limits: Option<TableObjective>,
    /// Whether the limits of a run await the loss of a region. Those of a lesser fault apply only to their run.
    needs_proof: bool,
    is_proven: bool,
    /// The last event that left its limits undecided.
    undecided_in: Option<String>,
    rto_ms: WorstFigure,
    rpo_ms: WorstFigure,
    history: TableHistory,
}

#[derive(Default)]
struct WorstFigure {
    figure: Option<Figure>,
    covers_loss: bool,
}

/// `observed` has the observations of each event. `is_complete` says whether all evidence about a table is present.
pub(super) fn judge(
    evidence: &Evidence,
    events: &[Event<'_>],
    observed: &[Observations<'_>],
    is_complete: impl Fn(&str) -> bool,
) -> Vec<TableSummary> {
    let mut judgements: BTreeMap<&str, Judgement> = BTreeMap::new();
    for name in evidence.tables.keys() {
        judgements.entry(name.as_str()).or_default();
    }
    for (name, limits) in &evidence.objectives.tables {
        judgements.entry(name.as_str()).or_default().stored = Some(*limits);
    }
    for (event, observations) in events.iter().zip(observed) {
        for (name, observation) in observations {
            judgements.entry(*name).or_default().add(event, observation);
        }
    }
    let assessments: BTreeMap<&str, &TableAssessment> =
        evidence.assessments.iter().map(|it| (it.table.as_str(), it)).collect();
    let mut tables = Vec::new();
    for (name, judgement) in judgements {
        let assessment = assessments.get(name).copied().cloned();
        tables.push(judgement.finish(name, assessment, is_complete(name)));
    }
    tables.sort_by_key(|table| table.verdict);
    tables
}

fn has_limits(objective: &TableObjective) -> bool {
    *objective != TableObjective::default()
}

impl Judgement {
    fn add(&mut self, event: &Event<'_>, observation: &Observation) {
        if has_limits(&observation.run_limits) {
            self.run_limits = Some(observation.run_limits);
            self.needs_proof |= observation.is_loss
                || event.kind == EventKind::PlannedMove
                || event.drill().is_some_and(|drill| drill.is_planned);
        }
        // A drill's own limits apply only to its run, but a stored objective applies to all events.
        let limits = self.stored.unwrap_or(observation.run_limits);
        if has_limits(&limits) {
            self.is_proven |= observation.proves(limits);
            if observation.meets(limits).is_none() {
                self.undecided_in = Some(event.name());
            }
        }
        self.rto_ms.add(&observation.rto_ms, observation.is_loss);
        self.rto_ms.add(&observation.failback_ms, false);
        self.rpo_ms.add(&observation.rpo_ms, observation.is_loss);
        self.history.add(event, observation);
    }

    fn finish(
        self,
        name: &str,
        assessment: Option<TableAssessment>,
        is_complete: bool,
    ) -> TableSummary {
        let needs_proof = self.stored.as_ref().map_or(self.needs_proof, has_limits);
        let obstacle = self.obstacle(is_complete).filter(|_| needs_proof);
        let mut history = self.history;
        let verdict = if !history.missed_in.is_empty() || !history.missed_in_records.is_empty() {
            TableVerdict::Missed
        } else if let Some(obstacle) = obstacle {
            history.note = Some(match history.note {
                Some(note) => format!("{obstacle}; {note}"),
                None => obstacle,
            });
            TableVerdict::NotMeasured
        } else if history.was_down() {
            TableVerdict::Unavailable
        } else if needs_proof {
            TableVerdict::Met
        } else {
            TableVerdict::NoObjective
        };
        let surplus = history.recent_rto_ms.len().saturating_sub(RECENT_MAX);
        history.recent_rto_ms.drain(..surplus);
        TableSummary {
            table: name.to_owned(),
            verdict,
            objective: self.stored.or(self.run_limits).unwrap_or_default(),
            assessment,
            rto_ms: self.rto_ms.finish(),
            rpo_ms: self.rpo_ms.finish(),
            history,
        }
    }

    /// Why the table has not shown that it meets its objective.
    fn obstacle(&self, is_complete: bool) -> Option<String> {
        if self.history.region_losses == 0 {
            Some("no drill or outage took down a region that has a copy of it".to_owned())
        } else if let Some(event) = &self.undecided_in {
            Some(format!("its figures for {event} are too uncertain to judge its objective"))
        } else if !self.is_proven {
            Some("no loss of a region measured every figure of its objective".to_owned())
        } else if !is_complete {
            Some("it met its objective where it was measured, but evidence is missing".to_owned())
        } else {
            None
        }
    }
}

impl WorstFigure {
    fn add(&mut self, figure: &Option<Figure>, is_loss: bool) {
        self.covers_loss |= is_loss && figure.is_some();
        self.figure = worse(self.figure.take(), figure.clone());
    }

    fn finish(self) -> Figure {
        let unknown = Figure::unknown("no loss of a region measured it");
        match self.figure {
            Some(figure) if self.covers_loss => figure,
            Some(figure) => unknown.max(figure),
            None => unknown,
        }
    }
}

impl TableHistory {
    fn add(&mut self, event: &Event<'_>, observation: &Observation) {
        self.note = observation.note.clone().or(self.note.take());
        self.measured += u64::from(observation.is_measured);
        self.region_losses += u64::from(observation.is_loss);
        self.worst_rto_ms = self.worst_rto_ms.max(observation.rto_value_ms);
        self.worst_rpo_ms = self.worst_rpo_ms.max(observation.rpo_ms.as_ref().and_then(value_of));
        if observation.is_affected {
            self.affected += 1;
            self.recent_rto_ms.extend(observation.rto_value_ms);
        }
        let run = event.runs.first().map(|run| run.number);
        let record = event.records.first().map(|record| record.number).filter(|_| run.is_none());
        if observation.has_missed {
            self.missed_in.extend(run);
            self.missed_in_records.extend(record);
        }
        if observation.is_down {
            self.down_in.extend(run);
            self.down_in_records.extend(record);
        }
    }
}
