//! Judges the evidence of a period. A [`Summary`] is the content of `report.json`.
//!
//! # Invariants
//!
//! - A period without a measurement has not passed.
//! - Evidence that is known to be missing never lets a period or a table pass.
//!
//! Tested by `period_report/tests`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_admin::types::{
    Objective, OutageKind, RestoreTest, Run, RunKind, RunVerdict, TableCondition,
};
use serde::Serialize;

use super::events::{self, Event, EventKind};
use super::evidence::{ClusterName, Evidence, Period};
use super::observations::{self, Observations};
use super::outages::{self, Outage, OutageVerdict};
use super::tables::{self, TableSummary, TableVerdict};
use super::{KIND, date_time};
use crate::report::count_of;

/// Version of `report.json`; adding a field does not change it.
const SCHEMA: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Failed,
    ObjectiveMissed,
    Incomplete,
    Passed,
}

impl Verdict {
    pub fn label(self) -> &'static str {
        match self {
            Verdict::Failed => "failed",
            Verdict::ObjectiveMissed => "objective missed",
            Verdict::Incomplete => "incomplete",
            Verdict::Passed => "passed",
        }
    }

    /// The exit statuses are those of a drill, and 4 for an incomplete period.
    pub fn exit_status(self) -> u8 {
        match self {
            Verdict::Failed => 1,
            Verdict::ObjectiveMissed => 3,
            Verdict::Incomplete => 4,
            Verdict::Passed => 0,
        }
    }
}

/// The restore tests of one table in one region.
#[derive(Debug, Default, Serialize)]
pub(super) struct TestSummary {
    pub table: String,
    pub region: String,
    pub passed: u64,
    pub failed: u64,
    /// This field and the next cover only the tests that passed.
    pub last_passed_ms: Option<u64>,
    pub longest_restore_ms: Option<u64>,
    pub last_failed_ms: Option<u64>,
    pub last_error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub kind: &'static str,
    pub schema: u32,
    pub verdict: Verdict,
    pub cluster: ClusterName,
    pub period: Period,
    pub created_ms: u64,
    /// The release of this binary.
    pub created_by: &'static str,
    pub gaps: Vec<String>,
    pub notes: Vec<String>,
    /// The worst verdict first.
    pub tables: Vec<TableSummary>,
    /// The oldest first, as in the next three lists.
    pub runs: Vec<Run>,
    /// The real outages that the cluster knows.
    pub outages: Vec<Outage>,
    /// Evacuations, including those of drills.
    pub planned_moves: Vec<Outage>,
    /// The outages that drills caused.
    pub drill_outages: Vec<Outage>,
    /// Tables with failed tests come first.
    pub restore_tests: Vec<TestSummary>,
    pub objectives: Vec<Objective>,
    /// One for each real outage, including those that only monitors observed.
    #[serde(skip)]
    outage_verdicts: Vec<OutageVerdict>,
}

impl Summary {
    pub fn new(mut evidence: Evidence, period: Period, now_ms: u64) -> Summary {
        evidence.restrict_to(period);
        let records = events::records(&evidence, period, now_ms);
        let events = events::group(&evidence, &records);
        let observed: Vec<Observations<'_>> =
            events.iter().map(|event| observations::of_event(event, &evidence)).collect();
        let omissions = Omissions::of(&events);
        let is_complete = |table: &str| evidence.gaps.is_empty() && !omissions.may_hide(table);
        let mut summary = Summary {
            kind: KIND,
            schema: SCHEMA,
            verdict: Verdict::Incomplete,
            cluster: evidence.cluster.clone(),
            period,
            created_ms: now_ms,
            created_by: env!("CARGO_PKG_VERSION"),
            gaps: [evidence.gaps.as_slice(), omissions.gaps.as_slice()].concat(),
            notes: evidence.notes.clone(),
            tables: tables::judge(&evidence, &events, &observed, is_complete),
            runs: evidence.runs.clone(),
            outages: Vec::new(),
            planned_moves: Vec::new(),
            drill_outages: Vec::new(),
            restore_tests: restore_tests(&evidence.restore_tests),
            objectives: evidence.objectives.objectives.clone(),
            outage_verdicts: Vec::new(),
        };
        for (event, observations) in events.iter().zip(&observed) {
            summary.add_records(event, observations, &evidence);
        }
        summary.verdict = summary.judge(&evidence.unattributed_runs);
        summary
    }

    fn add_records(
        &mut self,
        event: &Event<'_>,
        observations: &Observations<'_>,
        evidence: &Evidence,
    ) {
        self.outage_verdicts.extend(outages::verdict(event, observations, evidence));
        self.gaps.extend(outages::gap(event, observations, evidence));
        for record in &event.records {
            let list = if record.item.kind == OutageKind::Evacuation {
                &mut self.planned_moves
            } else if event.kind == EventKind::Drill {
                &mut self.drill_outages
            } else {
                &mut self.outages
            };
            list.push(Outage::new(record, event, observations, evidence));
        }
    }

    fn judge(&self, unattributed_runs: &BTreeSet<String>) -> Verdict {
        let has_run = |verdict: RunVerdict| self.runs.iter().any(|run| run.verdict == verdict);
        let has_table =
            |verdict: TableVerdict| self.tables.iter().any(|table| table.verdict == verdict);
        let is_pass =
            |run: &Run| run.verdict == RunVerdict::Passed && !unattributed_runs.contains(&run.id);
        let has_pass = self.runs.iter().any(is_pass)
            || self
                .outages
                .iter()
                .any(|outage| outage.id.is_some() && outage.verdict == Some(OutageVerdict::Passed));
        if has_run(RunVerdict::Failed)
            || has_run(RunVerdict::Undone)
            || self.restore_tests.iter().any(|tests| tests.failed > 0)
        {
            Verdict::Failed
        } else if has_run(RunVerdict::ObjectiveMissed) || has_table(TableVerdict::Missed) {
            Verdict::ObjectiveMissed
        } else if !has_pass || has_table(TableVerdict::NotMeasured) || !self.gaps.is_empty() {
            Verdict::Incomplete
        } else {
            Verdict::Passed
        }
    }

    /// Whether the period has passed, and no table stayed down in it.
    pub fn is_green(&self) -> bool {
        self.verdict == Verdict::Passed
            && self.tables.iter().all(|table| table.verdict != TableVerdict::Unavailable)
    }

    pub fn describe_period(&self) -> String {
        format!(
            "from {} until {} UTC",
            self.period.from_ms.map_or_else(|| "the oldest record".to_owned(), date_time),
            date_time(self.period.until_ms.unwrap_or(self.created_ms))
        )
    }

    /// A sentence each for the drills, outages, planned moves and restore tests, with their numbers by verdict.
    pub fn event_tallies(&self) -> Vec<String> {
        let drills = self.runs.iter().filter(|run| run.kind == RunKind::Drill);
        let mut tests = Vec::new();
        for table in &self.restore_tests {
            tests.extend((0..table.failed).map(|_| "failed"));
            tests.extend((0..table.passed).map(|_| "passed"));
        }
        let mut sentences = vec![
            tally("drill", drills.map(|run| run.verdict.as_str()).collect()),
            tally("outage", self.outage_verdicts.iter().map(|it| it.label()).collect()),
        ];
        if !self.planned_moves.is_empty() {
            sentences.push(count_of(self.planned_moves.len() as u64, "planned move") + ".");
        }
        sentences.push(tally("restore test", tests));
        sentences
    }

    /// Summarizes the numbers of tables and events by verdict, and the tables at risk now.
    pub fn statement(&self) -> String {
        let verdicts = self.tables.iter().map(|table| table.verdict.label());
        let mut sentences = vec![tally("table", verdicts.collect())];
        sentences.extend(self.event_tallies());
        let assessments = self.tables.iter().filter_map(|table| table.assessment.as_ref());
        let unprotected: Vec<&str> = assessments
            .filter(|assessment| assessment.condition != TableCondition::Protected)
            .map(|assessment| assessment.condition.as_str())
            .collect();
        if !unprotected.is_empty() {
            sentences.push(format!("Now {}", tally("unprotected table", unprotected)));
        }
        sentences.join(" ")
    }
}

/// The runs and records that list only some of their tables.
#[derive(Default)]
struct Omissions<'a> {
    /// The tables that each of them lists.
    listed: Vec<BTreeSet<&'a str>>,
    gaps: Vec<String>,
}

impl<'a> Omissions<'a> {
    fn of(events: &[Event<'a>]) -> Omissions<'a> {
        let mut omissions = Omissions::default();
        for run in events.iter().flat_map(|event| &event.runs) {
            let run: &'a Run = run.item;
            if run.tables_omitted > 0 {
                omissions.listed.push(run.tables.iter().map(|it| it.table.as_str()).collect());
            }
        }
        if !omissions.listed.is_empty() {
            omissions.gaps.push(format!(
                "The history is truncated: the cluster has dropped results of tables from {}. Give the directory of \
                 those reports with --include.",
                count_of(omissions.listed.len() as u64, "run")
            ));
        }
        for event in events {
            if event.lacks_observer() {
                omissions.listed.push(BTreeSet::new());
                omissions.gaps.push(format!(
                    "The cluster did not record the figures of {}, and no monitor \
                     judged it. Give a monitor's report with --include, or choose a period without it.",
                    event.name()
                ));
            }
            for record in &event.records {
                let item = record.item;
                // A drill probes every table, whether or not the routers report its traffic.
                let reason = item.incomplete_reason.clone().filter(|_| event.drill().is_none());
                let dropped = (item.tables_omitted > 0)
                    .then(|| format!("the cluster kept all but {}", item.tables_omitted));
                let Some(reason) = dropped.or(reason) else { continue };
                omissions.listed.push(item.tables.iter().map(|it| it.table.as_str()).collect());
                omissions.gaps.push(format!(
                    "Tables may be missing from the record of {}: {reason}.",
                    event.name()
                ));
            }
        }
        omissions
    }

    fn may_hide(&self, table: &str) -> bool {
        self.listed.iter().any(|tables| !tables.contains(table))
    }
}

/// `3 drills: 2 passed, 1 skipped.`
fn tally(noun: &str, labels: Vec<&str>) -> String {
    if labels.is_empty() {
        return format!("No {noun}s.");
    }
    let mut counts: Vec<(&str, u64)> = Vec::new();
    for &label in &labels {
        match counts.iter_mut().find(|(known, _)| *known == label) {
            Some((_, count)) => *count += 1,
            None => counts.push((label, 1)),
        }
    }
    let parts = counts.iter().map(|(label, count)| format!("{count} {}", label.replace('_', " ")));
    format!("{}: {}.", count_of(labels.len() as u64, noun), Vec::from_iter(parts).join(", "))
}

/// Summarizes the restore tests by table and region. `tests` must have the oldest first.
fn restore_tests(tests: &[RestoreTest]) -> Vec<TestSummary> {
    let mut tables: BTreeMap<(&str, &str), TestSummary> = BTreeMap::new();
    for test in tests {
        let key = (test.table.as_str(), test.region.as_str());
        let table = tables.entry(key).or_insert_with(|| TestSummary {
            table: test.table.clone(),
            region: test.region.clone(),
            ..TestSummary::default()
        });
        if test.error.is_some() {
            table.failed += 1;
            table.last_failed_ms = Some(test.ended_ms);
            table.last_error = test.error.clone();
        } else {
            table.passed += 1;
            table.last_passed_ms = Some(test.ended_ms);
            table.longest_restore_ms = table.longest_restore_ms.max(Some(test.restore_ms));
        }
    }
    let mut tables: Vec<TestSummary> = tables.into_values().collect();
    tables.sort_by_key(|table| table.failed == 0);
    tables
}
