//! Judges the evidence of a period. A [`Summary`] is the content of `report.json`.
//!
//! # Invariants
//!
//! - One miss decides a table's verdict, whatever later runs show.
//! - A table has met its objective only if a run measured everything that the objective limits. A planned move can
//!   miss an objective, but says nothing about the loss of a region, and so cannot meet one.
//! - A period without a measurement has not passed.
//!
//! Tested by `period_report/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_admin::types::{
    Objective, Objectives, RegionOutage, RestoreTest, Run, RunKind, RunVerdict, TableObjective,
    TableOutcome, TableResult,
};
use serde::Serialize;

use super::{KIND, date_time};
use crate::report::count_of;

/// Version of `report.json`; adding a field does not change it.
const SCHEMA: u32 = 1;
/// The values in the trend of one table.
const RECENT_MAX: usize = 12;
/// How long after a monitor saw the traffic recover an operator may have marked the region Lost.
const MARKING_DELAY_MS: u64 = 15 * 60_000;

/// Both ends are included. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct Period {
    pub from_ms: Option<u64>,
    pub until_ms: Option<u64>,
}

impl Period {
    pub fn overlaps(self, began_ms: u64, ended_ms: u64) -> bool {
        self.from_ms.is_none_or(|from_ms| from_ms <= ended_ms)
            && self.until_ms.is_none_or(|until_ms| began_ms <= until_ms)
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct ClusterName {
    pub id: Option<String>,
    pub regions: Vec<String>,
    /// The releases of its nodes.
    pub versions: BTreeSet<String>,
    pub feature_level: Option<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub cluster: ClusterName,
    /// The tables that exist now.
    pub tables: BTreeSet<String>,
    pub objectives: Objectives,
    pub runs: Vec<Run>,
    pub runs_dropped_until_ms: Option<u64>,
    pub restore_tests: Vec<RestoreTest>,
    pub tests_dropped_until_ms: Option<u64>,
    pub outages: Vec<RegionOutage>,
    /// Missing evidence, which keeps the period from passing.
    pub gaps: Vec<String>,
    /// What the reader should know; a note does not change the verdict.
    pub notes: Vec<String>,
}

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

    /// Those of a drill, and 4.
    pub fn exit_status(self) -> u8 {
        match self {
            Verdict::Failed => 1,
            Verdict::ObjectiveMissed => 3,
            Verdict::Incomplete => 4,
            Verdict::Passed => 0,
        }
    }
}

/// In the order in which the tables are listed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum TableVerdict {
    Missed,
    /// It was down in a run, and has no objective that this misses.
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

#[derive(Debug, Default, Serialize)]
pub(super) struct TableSummary {
    pub table: String,
    pub verdict: TableVerdict,
    /// The stored objective, or else the limits of the last run that had any.
    pub objective: TableObjective,
    /// The runs that measured it, and those of them that interrupted it.
    pub measured: u64,
    pub affected: u64,
    pub worst_rto_ms: Option<u64>,
    pub worst_rpo_ms: Option<u64>,
    /// The RTO in the last runs that interrupted it, the oldest first.
    pub recent_rto_ms: Vec<u64>,
    /// Positions in `runs`, counted from 1.
    pub missed_in: Vec<usize>,
    pub down_in: Vec<usize>,
    /// The last reason why it was not measured or was unavailable.
    pub note: Option<String>,
}

/// The restore tests of one table in one region.
#[derive(Debug, Default, Serialize)]
pub(super) struct TestSummary {
    pub table: String,
    pub region: String,
    pub passed: u64,
    pub failed: u64,
    /// Of the tests that passed.
    pub last_passed_ms: Option<u64>,
    pub longest_restore_ms: Option<u64>,
    pub last_failed_ms: Option<u64>,
    pub last_error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Outage {
    #[serde(flatten)]
    pub recorded: RegionOutage,
    /// The position in `runs` of the drill that caused it or the outage that a monitor observed, counted from 1.
    pub run: Option<usize>,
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
    /// The oldest first.
    pub runs: Vec<Run>,
    pub outages: Vec<Outage>,
    /// Those with failures first.
    pub restore_tests: Vec<TestSummary>,
    pub objectives: Vec<Objective>,
}

impl Summary {
    pub fn new(mut evidence: Evidence, period: Period, now_ms: u64) -> Summary {
        evidence.runs.retain(|run| period.overlaps(run.began_ms, run.ended_ms));
        evidence.runs.sort_by_key(|run| (run.began_ms, run.ended_ms));
        // The growth drill injects no fault.
        for run in evidence.runs.iter_mut().filter(|run| run.scenario == "growth") {
            (run.rto_ms, run.rpo_ms) = (None, None);
        }
        evidence.restore_tests.retain(|test| period.overlaps(test.ended_ms, test.ended_ms));
        evidence.restore_tests.sort_by_key(|test| test.ended_ms);
        note_limits(&mut evidence, period);
        let mut summary = Summary {
            kind: KIND,
            schema: SCHEMA,
            verdict: Verdict::Incomplete,
            tables: tables(&evidence),
            outages: outages(&evidence, period),
            restore_tests: restore_tests(&evidence.restore_tests),
            cluster: evidence.cluster,
            period,
            created_ms: now_ms,
            created_by: env!("CARGO_PKG_VERSION"),
            gaps: evidence.gaps,
            notes: evidence.notes,
            runs: evidence.runs,
            objectives: evidence.objectives.objectives,
        };
        summary.verdict = summary.judge();
        summary
    }

    fn judge(&self) -> Verdict {
        let has_run = |verdict: RunVerdict| self.runs.iter().any(|run| run.verdict == verdict);
        let has_table = |verdict: TableVerdict| self.tables.iter().any(|it| it.verdict == verdict);
        if has_run(RunVerdict::Failed)
            || has_run(RunVerdict::Undone)
            || self.restore_tests.iter().any(|it| it.failed > 0)
        {
            Verdict::Failed
        } else if has_run(RunVerdict::ObjectiveMissed) || has_table(TableVerdict::Missed) {
            Verdict::ObjectiveMissed
        } else if !has_run(RunVerdict::Passed)
            || has_table(TableVerdict::NotMeasured)
            || !self.gaps.is_empty()
        {
            Verdict::Incomplete
        } else {
            Verdict::Passed
        }
    }

    /// The counts of everything, in a few sentences.
    pub fn statement(&self) -> String {
        let runs = |kind: RunKind| {
            let runs = self.runs.iter().filter(|run| run.kind == kind);
            runs.map(|run| run.verdict.as_str()).collect::<Vec<&str>>()
        };
        let mut outages = runs(RunKind::Outage);
        outages.extend(self.outages.iter().filter(|it| it.run.is_none()).map(|_| "not measured"));
        let mut tests = Vec::new();
        for table in &self.restore_tests {
            tests.extend((0..table.failed).map(|_| "failed"));
            tests.extend((0..table.passed).map(|_| "passed"));
        }
        let tables = self.tables.iter().map(|table| table.verdict.label()).collect();
        let sentences = [
            tally("table", tables),
            tally("drill", runs(RunKind::Drill)),
            tally("outage", outages),
            tally("restore test", tests),
        ];
        sentences.join(" ")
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

fn note_limits(evidence: &mut Evidence, period: Period) {
    let reaches = |ms: &u64| period.from_ms.is_none_or(|from_ms| from_ms <= *ms);
    if let Some(ms) = evidence.runs_dropped_until_ms.filter(reaches) {
        // Without a start, the period is whatever the cluster still has.
        let list = if period.from_ms.is_some() { &mut evidence.gaps } else { &mut evidence.notes };
        list.push(format!(
            "The history is truncated: the cluster has dropped runs that ended up to {} UTC.",
            date_time(ms)
        ));
    }
    if let Some(ms) = evidence.tests_dropped_until_ms.filter(reaches) {
        evidence.notes.push(format!(
            "The history is truncated: the cluster has dropped restore tests that ended up to {} UTC, passed ones first.",
            date_time(ms)
        ));
    }
    let shortened = evidence.runs.iter().filter(|run| run.tables_omitted > 0).count() as u64;
    if shortened > 0 {
        evidence.notes.push(format!(
            "The history is truncated: the cluster has dropped results of tables from {}, and the verdicts of the \
             tables cover only the remaining ones. Give the directory of those reports with --include.",
            count_of(shortened, "run")
        ));
    }
    evidence.notes.extend(evidence.objectives.unmatched.iter().map(|it| it.warning() + "."));
}

fn tables(evidence: &Evidence) -> Vec<TableSummary> {
    let stored = &evidence.objectives.tables;
    let mut results: BTreeMap<&str, Vec<(usize, &Run, &TableResult)>> = evidence
        .tables
        .iter()
        .chain(stored.keys())
        .map(|name| (name.as_str(), Vec::new()))
        .collect();
    for (number, run) in (1..).zip(&evidence.runs) {
        for result in &run.tables {
            results.entry(result.table.as_str()).or_default().push((number, run, result));
        }
    }
    let mut tables = Vec::new();
    for (name, results) in results {
        tables.push(table(name, stored.get(name).copied(), &results));
    }
    tables.sort_by_key(|table| table.verdict);
    tables
}

fn table(
    name: &str,
    stored: Option<TableObjective>,
    results: &[(usize, &Run, &TableResult)],
) -> TableSummary {
    let last_limits = results.iter().map(|(_, _, result)| result.objective).rfind(has_limits);
    let objective = stored.or(last_limits).unwrap_or_default();
    let mut table = TableSummary { table: name.to_owned(), objective, ..TableSummary::default() };
    let mut is_met = false;
    for &(number, run, result) in results {
        // The limits of one drill say nothing about another run, but a stored objective applies to all.
        let judged = stored.map_or(result.is_met, |limits| meets(result, limits));
        is_met |= judged == Some(true) && !run.is_planned;
        if judged == Some(false) || result.is_met == Some(false) {
            table.missed_in.push(number);
        }
        table.add(number, result);
    }
    table.recent_rto_ms.drain(..table.recent_rto_ms.len().saturating_sub(RECENT_MAX));
    table.verdict = if !table.missed_in.is_empty() {
        TableVerdict::Missed
    } else if has_limits(&objective) && !is_met {
        TableVerdict::NotMeasured
    } else if !table.down_in.is_empty() {
        TableVerdict::Unavailable
    } else if is_met {
        TableVerdict::Met
    } else {
        TableVerdict::NoObjective
    };
    table
}

impl TableSummary {
    fn add(&mut self, number: usize, result: &TableResult) {
        self.note = result.note.clone().or(self.note.take());
        if !is_measured(result) {
            return;
        }
        self.measured += 1;
        self.worst_rto_ms = self.worst_rto_ms.max(result.rto_ms);
        self.worst_rpo_ms = self.worst_rpo_ms.max(result.rpo_ms);
        if result.outcome != TableOutcome::Unaffected {
            self.affected += 1;
            self.recent_rto_ms.extend(result.rto_ms);
        }
        if is_down(result) {
            self.down_in.push(number);
        }
    }
}

fn has_limits(objective: &TableObjective) -> bool {
    *objective != TableObjective::default()
}

fn is_measured(result: &TableResult) -> bool {
    !matches!(result.outcome, TableOutcome::NotMeasured | TableOutcome::Other(_))
}

pub(super) fn is_down(result: &TableResult) -> bool {
    matches!(result.outcome, TableOutcome::NotRecovered | TableOutcome::Unavailable)
}

/// `None` if a limit cannot be judged and no other is missed.
fn meets(result: &TableResult, limits: TableObjective) -> Option<bool> {
    if !is_measured(result) {
        return None;
    }
    // The run knew the resolution of its probes, which can leave a limit undecided.
    let is_undecided = has_limits(&result.objective) && result.is_met.is_none();
    if is_undecided && result.objective == limits {
        return None;
    }
    let was_as_strict = result.objective.strictest(limits) == result.objective;
    if was_as_strict && result.is_met == Some(true) {
        return Some(true);
    }
    let zero = (result.outcome == TableOutcome::Unaffected).then_some(0);
    let rto = limits.rto_ms_max.map(|limit| match is_down(result) {
        true => Some(false),
        false => result.rto_ms.or(zero).map(|ms| ms <= limit),
    });
    // One missing write spans no time, but it is more than an RPO of zero permits.
    let rpo = limits.rpo_ms_max.map(|limit| match limit == 0 && result.stranded > Some(0) {
        true => Some(false),
        false => result.rpo_ms.map(|ms| ms <= limit),
    });
    let checks: Vec<Option<bool>> = rto.into_iter().chain(rpo).collect();
    if checks.contains(&Some(false)) {
        Some(false)
    } else {
        (!is_undecided && !checks.contains(&None)).then_some(true)
    }
}

fn outages(evidence: &Evidence, period: Period) -> Vec<Outage> {
    let mut outages = Vec::new();
    for recorded in &evidence.outages {
        let began_ms = recorded.lost_ms.or(recorded.returned_ms);
        if !period.overlaps(began_ms.unwrap_or(0), recorded.returned_ms.unwrap_or(u64::MAX)) {
            continue;
        }
        let covers = |run: &Run| {
            let delay_ms = if run.kind == RunKind::Outage { MARKING_DELAY_MS } else { 0 };
            let span = run.began_ms..=run.ended_ms.saturating_add(delay_ms);
            run.verdict != RunVerdict::Skipped
                && run.region.as_ref().is_none_or(|region| *region == recorded.region)
                && began_ms.is_some_and(|ms| span.contains(&ms))
        };
        let run = evidence.runs.iter().rposition(covers).map(|at| at + 1);
        outages.push(Outage { recorded: recorded.clone(), run });
    }
    outages.sort_by_key(|it| it.recorded.lost_ms.or(it.recorded.returned_ms));
    outages
}

/// `tests` has the oldest first.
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
            (table.last_failed_ms, table.last_error) = (Some(test.ended_ms), test.error.clone());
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
