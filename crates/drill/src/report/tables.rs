//! The application tables of a report: the worst trial of each, and their rows and sentences.
//!
//! Tested by `table_verdict/tests.rs`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_admin::types::{
    CopyCondition, Figure, TableAssessment, TableObjective, TableOutcome, TableResult,
};

use super::figures::{Rows, count_of};
use super::markup::NEXT_STEP;
use super::table_verdict::{TableTrial, time};
use super::{Kind, Report};

/// The maximum number of tables listed in the reasons of a verdict, or in one note.
const LISTED_MAX: usize = 10;

fn label(name: &str) -> String {
    name.replace('_', " ")
}

/// A figure without its reason, which the notes give.
fn cell(figure: &Figure, format: impl Fn(u64) -> String) -> String {
    match figure {
        Figure::Unbounded { .. } => "unbounded".to_owned(),
        Figure::Unknown { .. } => "unknown".to_owned(),
        _ => figure.describe(format),
    }
}

/// The first names, and the number of the others.
fn list_of(tables: &[String]) -> String {
    let named = tables[..tables.len().min(LISTED_MAX)].join(", ");
    match tables.len().saturating_sub(LISTED_MAX) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

fn copies_of(assessment: &TableAssessment) -> String {
    let copies = assessment.copies.iter().map(|copy| match &copy.condition {
        CopyCondition::Current => copy.region.clone(),
        condition => format!("{} ({condition})", copy.region),
    });
    Vec::from_iter(copies).join(", ")
}

impl Report {
    /// The worst trial of each application table, by name.
    pub fn tables(&self) -> Vec<TableResult> {
        self.tables_by_name().into_iter().map(|table| table.result).collect()
    }

    pub(super) fn tables_by_name(&self) -> Vec<TableTrial> {
        let mut tables: BTreeMap<&str, TableTrial> = BTreeMap::new();
        for table in self.trials.iter().flat_map(|trial| &trial.tables) {
            let name = table.result.table.as_str();
            let worst = match tables.remove(name) {
                Some(earlier) => earlier.worst(table.clone()),
                None => table.clone(),
            };
            tables.insert(name, worst);
        }
        tables.into_values().collect()
    }

    /// The worst trial of each application table, with the worst table first.
    pub(super) fn worst_tables(&self) -> Vec<TableTrial> {
        let mut tables = self.tables_by_name();
        tables.sort_by_key(|table| Reverse(table.severity()));
        tables
    }

    /// The sentence about an objective that a table did not meet. A monitor reports an outage before the failback that
    /// measures its RPO, so only a drill counts an undecided objective.
    pub(super) fn unmet_objective(&self, table: &TableTrial) -> Option<String> {
        let unproven = table.unproven.as_ref().filter(|_| self.kind() != Kind::Monitor);
        table.miss.as_ref().or(unproven).cloned()
    }

    /// A sentence for each of the first tables that did not meet an objective.
    pub(super) fn table_misses(&self) -> Vec<String> {
        let tables = self.worst_tables();
        let mut misses = Vec::from_iter(tables.iter().filter_map(|it| self.unmet_objective(it)));
        let omitted = misses.len().saturating_sub(LISTED_MAX) as u64;
        misses.truncate(LISTED_MAX);
        if omitted > 0 {
            misses.push(format!("{} did not meet an objective.", count_of(omitted, "more table")));
        }
        misses
    }

    /// Names the tables whose RTO or objective is not decided, if there are any.
    pub(super) fn incomplete_tables(&self) -> Option<String> {
        let tables = self.trials.iter().flat_map(|trial| &trial.tables);
        let incomplete = tables.filter(|table| table.is_incomplete());
        let mut names = Vec::from_iter(incomplete.map(|table| table.result.table.clone()));
        names.sort();
        names.dedup();
        (!names.is_empty()).then(|| format!("the RTO or the objective of {}", list_of(&names)))
    }

    /// The sentences of the statement, if there are application tables.
    pub(super) fn table_summary(&self) -> Option<String> {
        let tables = self.worst_tables();
        if tables.is_empty() {
            return None;
        }
        let with = |outcome: TableOutcome| {
            tables.iter().filter(move |table| table.result.outcome == outcome)
        };
        let mut parts = Vec::new();
        for outcome in [
            TableOutcome::Unaffected,
            TableOutcome::Recovered,
            TableOutcome::NotRecovered,
            TableOutcome::Unavailable,
            TableOutcome::NotMeasured,
        ] {
            let count = with(outcome.clone()).count();
            if count > 0 {
                parts.push(format!("{count} {}", label(outcome.as_str())));
            }
        }
        let mut text = format!("Application tables: {}.", parts.join(", "));
        if let Some(slowest) = with(TableOutcome::Recovered).max_by_key(|table| table.severity().2)
            && !matches!(slowest.figures.rto_ms, Figure::Unknown { .. })
        {
            let rto = cell(&slowest.figures.rto_ms, time);
            text += &format!(" The slowest to recover was {}, after {rto}.", slowest.result.table);
        }
        let unjudged = with(TableOutcome::Unavailable)
            .filter(|table| table.result.objective == TableObjective::default());
        let unjudged = Vec::from_iter(unjudged.map(|table| table.result.table.clone()));
        if !unjudged.is_empty() {
            text += &format!(
                " The unavailability of {} does not affect the verdict, because it was expected and no objective is set.",
                list_of(&unjudged)
            );
        }
        Some(text)
    }

    /// One row for each table, the worst first.
    pub(super) fn table_rows(&self) -> Rows {
        let head = ["table", "outcome", "RTO", "RPO", "objective", ""];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for TableTrial { result, figures, .. } in self.worst_tables() {
            let TableObjective { rto_ms_max, rpo_ms_max } = result.objective;
            let mut limits = Vec::new();
            limits.extend(rto_ms_max.map(|limit| format!("RTO {}", time(limit))));
            limits.extend(rpo_ms_max.map(|limit| format!("RPO {}", time(limit))));
            let verdict = match result.is_met {
                Some(true) => "met",
                Some(false) => "MISSED",
                None if limits.is_empty() => "",
                None => "undecided",
            };
            rows.push(vec![
                result.table,
                label(result.outcome.as_str()),
                cell(&figures.rto_ms, time),
                cell(&figures.rpo_ms, time),
                if limits.is_empty() { "none set".to_owned() } else { limits.join(", ") },
                verdict.to_owned(),
            ]);
        }
        rows
    }

    /// The two sources of each table's RTO: its probes, and the applications' requests.
    pub(super) fn traffic_rows(&self) -> Rows {
        let head = [
            "table",
            "RTO of probes",
            "probe interval",
            "RTO of requests",
            "succeeded",
            "failed",
            "",
        ];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for table in self.worst_tables() {
            let probe_rto = cell(&table.figures.probe_rto_ms, time);
            let mut row = vec![table.result.table, probe_rto, time(table.probe_interval_ms)];
            match table.traffic {
                None => row.push("not counted".to_owned()),
                Some(traffic) => {
                    let counts = [&traffic.succeeded, &traffic.failed];
                    let is_idle = counts.iter().all(|count| count.upper_bound() == Some(0));
                    row.push(if is_idle {
                        "no requests".to_owned()
                    } else {
                        cell(&traffic.rto_ms, time)
                    });
                    row.extend(counts.map(|count| cell(count, |count| count.to_string())));
                    row.extend(traffic.error);
                }
            }
            rows.push(row);
        }
        rows
    }

    /// The assessment of each table before its worst trial.
    pub(super) fn assessment_rows(&self) -> Rows {
        let head = ["table", "before the fault", "copies", "served in"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for assessment in self.worst_tables().into_iter().filter_map(|table| table.assessment) {
            let copies = copies_of(&assessment);
            let condition = label(assessment.condition.as_str());
            rows.push(vec![assessment.table, condition, copies, assessment.served_in.join(", ")]);
        }
        rows
    }

    /// Each distinct note, after the tables that it concerns. The next steps for tables that were down come last.
    pub(super) fn table_notes(&self) -> Vec<String> {
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for table in self.worst_tables() {
            let assessment = table.assessment.as_ref().filter(|_| table.is_down());
            let next_step = assessment.and_then(|assessment| assessment.next_step.as_ref());
            let next_step = next_step.map(|step| format!("{NEXT_STEP}{step}"));
            for note in table.result.note.into_iter().chain(next_step) {
                notes.entry(note).or_default().push(table.result.table.clone());
            }
        }
        let mut notes = Vec::from_iter(notes);
        notes.sort_by_key(|entry| entry.0.starts_with(NEXT_STEP));
        notes.iter().map(|(note, tables)| format!("{}: {note}", list_of(tables))).collect()
    }
}

/// Why a trial failed because of tables that were expected to fail over. A table with a missed objective is reported as such.
pub(super) fn unrecovered(tables: &[TableTrial]) -> Option<String> {
    let is_failure = |table: &&TableTrial| {
        // A monitor, which counts no requests, expects no table to fail over.
        table.traffic.is_some()
            && table.result.outcome == TableOutcome::NotRecovered
            && table.miss.is_none()
    };
    let names = Vec::from_iter(tables.iter().filter(is_failure).map(|it| it.result.table.clone()));
    (!names.is_empty()).then(|| format!("application tables did not recover: {}", list_of(&names)))
}
