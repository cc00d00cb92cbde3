//! The inputs of a report, and the parts of its period that they do not cover.
//!
//! # Invariants
//!
//! - Whatever is missing and could have been a failure or a miss is a gap, which keeps the period from passing.
//! - A period without a start begins with the oldest record, so that older records are not missing from it.
//!
//! Tested by `period_report/tests`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_admin::types::{
    Objectives, OutageRecords, RegionOutage, RestoreTest, Run, TableAssessment,
};
use serde::Serialize;

use super::date_time;

/// A time range that includes both ends. An end of `None` is unbounded.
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

#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct ClusterName {
    pub id: Option<String>,
    /// When it was initialised.
    pub created_ms: Option<u64>,
    pub regions: Vec<String>,
    /// The releases of its nodes.
    pub versions: BTreeSet<String>,
    pub feature_level: u32,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    pub cluster: ClusterName,
    /// The tables that exist now, each with the regions that have a copy.
    pub tables: BTreeMap<String, BTreeSet<String>>,
    pub assessments: Vec<TableAssessment>,
    pub objectives: Objectives,
    pub runs: Vec<Run>,
    pub runs_dropped_until_ms: Option<u64>,
    /// The ids of the runs whose files name no cluster. They can fail a period, but not pass it.
    pub unattributed_runs: BTreeSet<String>,
    /// By the id of a run, the tables that had no copy in its region according to its report file.
    pub tables_without_copy: BTreeMap<String, BTreeSet<String>>,
    pub restore_tests: Vec<RestoreTest>,
    pub tests_dropped_until_ms: Option<u64>,
    pub outage_records: OutageRecords,
    /// The outages that follow from the present state of the regions.
    pub last_outages: Vec<RegionOutage>,
    /// When each removed region was marked Lost. It never returns, but its outage does not continue into later periods.
    pub removed_regions: BTreeMap<String, u64>,
    /// Missing evidence, which keeps the period from passing.
    pub gaps: Vec<String>,
    /// What the reader should know; a note does not change the verdict.
    pub notes: Vec<String>,
}

impl Evidence {
    /// Keeps the runs and restore tests of the period, oldest first, and adds the gaps of its bounded histories.
    pub fn restrict_to(&mut self, period: Period) {
        self.check_runs(period);
        self.check_outage_records(period);
        self.check_restore_tests(period);
        self.runs.retain(|run| period.overlaps(run.began_ms, run.ended_ms));
        self.runs.sort_by_key(|run| (run.began_ms, run.ended_ms));
        self.runs.iter_mut().for_each(normalize);
        self.restore_tests.retain(|test| period.overlaps(test.ended_ms, test.ended_ms));
        self.restore_tests.sort_by_key(|test| test.ended_ms);
        let unmatched = self.objectives.unmatched.iter();
        self.notes.extend(unmatched.map(|selector| selector.warning() + "."));
    }

    fn check_runs(&mut self, period: Period) {
        if let Some(ms) = self.runs_dropped_until_ms {
            self.add_truncation(period, ms, truncation("runs", ms));
        }
    }

    fn check_outage_records(&mut self, period: Period) {
        let Some(since_ms) = self.outage_records.recorded_since_ms else {
            self.gaps.push(
                "Outages may be missing, because the cluster has not begun to record them; see `meridian status`."
                    .to_owned(),
            );
            return;
        };
        let created_ms = self.cluster.created_ms.unwrap_or(0);
        if created_ms < since_ms && period.overlaps(created_ms, u64::MAX) {
            let text = format!(
                "Outages before {} UTC may be missing, because the cluster did not record them yet.",
                date_time(since_ms)
            );
            self.add_truncation(period, since_ms - 1, text);
        }
        if let Some(ms) = self.outage_records.dropped_until_ms {
            self.add_truncation(period, ms, truncation("outages", ms));
        }
    }

    fn check_restore_tests(&mut self, period: Period) {
        let Some(ms) = self.tests_dropped_until_ms else { return };
        // Only newer failures displace a failure, and those within the period fail it anyway.
        let is_later_failure = |test: &RestoreTest| {
            test.error.is_some() && period.until_ms.is_some_and(|until_ms| until_ms < test.ended_ms)
        };
        if self.restore_tests.iter().any(is_later_failure) {
            self.add_truncation(period, ms, truncation("restore tests", ms));
        } else if period.overlaps(0, ms) {
            self.notes.push(truncation("passed restore tests", ms));
        }
    }

    /// Reports that a history lacks everything up to `until_ms`, if that concerns the period.
    fn add_truncation(&mut self, period: Period, until_ms: u64, text: String) {
        match period.from_ms {
            None => self.notes.push(text),
            Some(from_ms) if from_ms <= until_ms => self.gaps.push(text),
            Some(_) => {}
        }
    }
}

fn truncation(what: &str, until_ms: u64) -> String {
    format!(
        "The history is truncated: the cluster has dropped {what} that ended up to {} UTC.",
        date_time(until_ms)
    )
}

/// Removes what a run has recorded without having observed it.
fn normalize(run: &mut Run) {
    // The growth drill injects no fault.
    if run.scenario == "growth" {
        run.rto_ms = None;
        run.rpo_ms = None;
    }
}
