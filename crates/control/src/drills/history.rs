//! The history of drills and outages.
//!
//! # Invariants
//!
//! - It has at most [`RUNS_MAX`] runs, [`ROWS_MAX`] results of tables, and measurements of [`MEASURED_MAX`] tables for each region.
//! - The newest measurement of a table outlasts the row and the run that it came from.
//! - Only a later drill replaces the measurement of a drill. That of an outage in which the region
//!   was marked Lost is replaced only by a drill or by another such outage.
//!
//! Tested below, and by `global/outages/tests.rs`.

use super::lease::is_drill_id;
use crate::collections::shared::Shared;
use crate::outages;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const RUNS_MAX: usize = 400;
/// The most table results in all runs together.
pub const ROWS_MAX: usize = 10_000;
/// The number of table results that each run always keeps.
const ROWS_KEPT: usize = 10;
/// The most tables with a measurement for the loss of one region.
pub const MEASURED_MAX: usize = 5_000;

/// Values of the admin API that the state machine needs.
pub const DRILL: &str = "drill";
pub const UNDONE: &str = "undone";
pub const NOT_MEASURED: &str = "not_measured";

/// The admin API's type of this name describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub id: String,
    pub kind: String,
    pub scenario: String,
    pub region: Option<String>,
    pub is_planned: bool,
    pub began_ms: u64,
    pub ended_ms: u64,
    pub verdict: String,
    pub reason: Option<String>,
    pub is_unattended: bool,
    pub is_undo_abandoned: bool,
    pub version: Option<String>,
    pub rto_ms: Option<u64>,
    pub rpo_ms: Option<u64>,
    /// The results of the tables, the worst first.
    pub tables: Vec<Row>,
    /// How many of the first rows show a problem.
    pub problems: usize,
    pub tables_omitted: u64,
}

/// The result of one table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    pub table: String,
    pub outcome: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rto_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rto_ms_min: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rpo_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stranded: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rto_ms_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rpo_ms_max: Option<u64>,
    /// Whether the table met its objective; `None` if that was not determined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_met: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The measurements of one run that no later run has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measured {
    pub run: String,
    pub at_ms: u64,
    /// The outcome and the RTO of each table.
    pub tables: BTreeMap<String, (String, Option<u64>)>,
    /// The lower bounds of the RTOs that have no upper bound, by table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rto_ms_min: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// In the order of their start times.
    pub runs: Vec<Shared<Run>>,
    /// The end of the newest run that was dropped.
    pub dropped_until_ms: Option<u64>,
    /// The measurements for each lost region, the oldest first.
    pub measured: BTreeMap<String, Vec<Measured>>,
}

impl Run {
    /// The region whose loss the run has measured.
    pub fn lost_region(&self) -> Option<&String> {
        self.region.as_ref().filter(|_| !self.is_planned)
    }
}

impl History {
    pub fn run(&self, id: &str) -> Option<&Run> {
        self.runs.iter().find(|run| run.id == id).map(|run| &**run)
    }

    /// Adds a run, or replaces the one with its id. Without `keeps_drills`, any later run replaces the measurement of a
    /// drill, which only the replay of old entries requires.
    pub(crate) fn record(&mut self, run: &Run, keeps_drills: bool, outages: &outages::History) {
        self.measure(run, keeps_drills, outages);
        self.runs.retain(|known| known.id != run.id);
        let index = self.runs.partition_point(|known| known.began_ms <= run.began_ms);
        self.runs.insert(index, Shared::new(run.clone()));
        while self.runs.len() > RUNS_MAX {
            let dropped = self.runs.remove(0);
            self.dropped_until_ms = self.dropped_until_ms.max(Some(dropped.ended_ms));
        }
        self.trim(|known| if known.id == run.id { usize::MAX } else { known.problems });
        self.trim(|_| 0);
    }

    /// Drops table results, starting with the oldest run, until at most [`ROWS_MAX`] remain. Each run keeps at least as
    /// many as `kept` returns.
    fn trim(&mut self, kept: impl Fn(&Run) -> usize) {
        let rows: usize = self.runs.iter().map(|run| run.tables.len()).sum();
        let mut excess = rows.saturating_sub(ROWS_MAX);
        for run in &mut self.runs {
            let count = run.tables.len();
            let dropped = count.saturating_sub(kept(run).max(ROWS_KEPT)).min(excess);
            if dropped > 0 {
                run.tables.truncate(count - dropped);
                run.tables.shrink_to_fit();
                run.tables_omitted = run.tables_omitted.saturating_add(dropped as u64);
                excess -= dropped;
            }
        }
    }

    fn measure(&mut self, run: &Run, keeps_drills: bool, outages: &outages::History) {
        let Some(region) = run.lost_region().filter(|_| !run.tables.is_empty()) else { return };
        // An RTO that exceeds its limit, but has no `is_met`, is only an upper bound that results from a long probe
        // interval.
        let is_upper_bound = |row: &Row| {
            row.is_met.is_none() && row.rto_ms.zip(row.rto_ms_max).is_some_and(|(ms, max)| ms > max)
        };
        let mut measured = Measured {
            run: run.id.clone(),
            at_ms: run.ended_ms,
            tables: BTreeMap::new(),
            rto_ms_min: BTreeMap::new(),
        };
        for row in &run.tables {
            if row.rto_ms_min.is_some() || (row.outcome != NOT_MEASURED && !is_upper_bound(row)) {
                measured.tables.insert(row.table.clone(), (row.outcome.clone(), row.rto_ms));
                measured.rto_ms_min.extend(row.rto_ms_min.map(|ms| (row.table.clone(), ms)));
            }
        }
        let all = self.measured.entry(region.clone()).or_default();
        all.retain(|known| known.run != run.id);
        let index = all.partition_point(|known| known.at_ms <= run.ended_ms);
        all.insert(index, measured);
        let mut seen: BTreeSet<String> = BTreeSet::new();
        let mut drilled = BTreeSet::new();
        let mut failed_over = BTreeSet::new();
        for known in all.iter_mut().rev() {
            let is_drill = keeps_drills && is_drill_id(&known.run);
            let is_failover = is_drill || outages.was_marked_lost(region, known.at_ms);
            known.tables.retain(|table, _| {
                let is_newest = seen.len() < MEASURED_MAX && seen.insert(table.clone());
                let is_newest_drill =
                    is_drill && seen.contains(table) && drilled.insert(table.clone());
                let is_newest_failover =
                    is_failover && seen.contains(table) && failed_over.insert(table.clone());
                is_newest || is_newest_drill || is_newest_failover
            });
            known.rto_ms_min.retain(|table, _| known.tables.contains_key(table));
        }
        all.retain(|known| !known.tables.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(number: u64, tables: std::ops::Range<usize>) -> Run {
        let row = |table: usize| Row {
            table: format!("table-{table:04}"),
            outcome: "recovered".to_owned(),
            rto_ms: Some(number),
            ..Row::default()
        };
        Run {
            id: number.to_string(),
            region: Some("a".to_owned()),
            began_ms: number * 10,
            ended_ms: number * 10 + 5,
            tables: tables.map(row).collect(),
            ..Run::default()
        }
    }

    fn record(history: &mut History, run: &Run) {
        history.record(run, true, &outages::History::default());
    }

    /// The measured RTOs, in the order of the tables' names.
    fn measured(history: &History) -> Vec<u64> {
        let all: BTreeMap<_, _> = history.measured["a"].iter().flat_map(|it| &it.tables).collect();
        all.into_values().filter_map(|(_, rto_ms)| *rto_ms).collect()
    }

    #[test]
    fn a_year_of_weekly_drills_of_2500_tables_keeps_the_problems_and_the_newest_runs() {
        let mut history = History::default();
        for week in 0..52 {
            record(
                &mut history,
                &Run { problems: if week == 3 { 700 } else { 0 }, ..run(week, 0..2500) },
            );
        }
        let rows: Vec<usize> = history.runs.iter().map(|run| run.tables.len()).collect();
        assert_eq!((rows[0], rows[3], rows[50], rows[51]), (ROWS_KEPT, 700, 2500, 2500));
        assert_eq!(rows.iter().sum::<usize>(), ROWS_MAX);
        assert_eq!(history.runs[0].tables_omitted, 2490);
        assert_eq!(measured(&history), vec![51; 2500]);
        assert!(serde_json::to_vec(&history).unwrap().len() < 1_000_000);
    }

    #[test]
    fn problems_are_dropped_too_if_nothing_else_is_left() {
        let mut history = History::default();
        for number in 0..6 {
            record(&mut history, &Run { problems: 2500, region: None, ..run(number, 0..2500) });
        }
        let rows: Vec<usize> = history.runs.iter().map(|run| run.tables.len()).collect();
        assert_eq!(rows, [10, 10, 2480, 2500, 2500, 2500]);
    }

    #[test]
    fn a_measurement_outlasts_its_run_and_is_replaced_only_by_a_later_loss() {
        let mut history = History::default();
        record(&mut history, &run(2, 0..3));
        record(&mut history, &run(3, 1..2));
        record(&mut history, &run(1, 0..4));
        record(&mut history, &Run { is_planned: true, ..run(4, 0..4) });
        let mut unmeasured = run(5, 0..2);
        unmeasured.tables[1].rto_ms_max = Some(1);
        unmeasured.tables[0].outcome = NOT_MEASURED.to_owned();
        record(&mut history, &unmeasured);
        record(&mut history, &unmeasured);
        assert_eq!(Vec::from_iter(history.runs.iter().map(|it| it.began_ms)), [10, 20, 30, 40, 50]);
        (6..406).for_each(|number| record(&mut history, &run(number, 0..0)));
        assert_eq!((history.runs.len(), history.dropped_until_ms), (RUNS_MAX, Some(55)));
        assert_eq!(measured(&history), [2, 3, 2, 1]);
    }

    #[test]
    fn only_a_later_drill_replaces_the_measurement_of_a_drill() {
        let drill = |number: u64| Run { id: format!("drill-{number:016x}"), ..run(number, 0..1) };
        let kept = |history: &History| {
            Vec::from_iter(history.measured["a"].iter().filter_map(|it| it.tables["table-0000"].1))
        };
        for (keeps_drills, expected) in [(false, vec![3_u64]), (true, vec![1, 3])] {
            let mut history = History::default();
            for next in [drill(1), run(2, 0..1), run(3, 0..1)] {
                history.record(&next, keeps_drills, &outages::History::default());
            }
            assert_eq!(kept(&history), expected);
            history.record(&drill(4), keeps_drills, &outages::History::default());
            assert_eq!(kept(&history), [4]);
        }
    }

    #[test]
    fn a_lower_bound_is_a_measurement_until_it_is_replaced() {
        let mut history = History::default();
        let mut missed = run(1, 0..2);
        for row in &mut missed.tables {
            row.outcome = NOT_MEASURED.to_owned();
            row.rto_ms = None;
            row.rto_ms_min = Some(8_000);
        }
        record(&mut history, &missed);
        record(&mut history, &run(2, 0..1));
        let kept = &history.measured["a"][0];
        assert_eq!(kept.tables.len(), 1);
        assert_eq!(kept.rto_ms_min, BTreeMap::from([("table-0001".to_owned(), 8_000)]));
    }
}
