//! The summary as text for the terminal: the latest runs and outages, the worst tables, and at the end the verdict and the page.
//!
//! # Invariants
//!
//! - The length grows neither with the number of tables nor with that of the runs or outages.
//!
//! Tested by the snapshots of `period_report/tests/text.rs`.

use std::path::Path;

use meridian_admin::types::{Run, RunVerdict, TableCondition, TableObjective};
use meridian_client::readable::{Tone, list, plural};

use super::cells::{
    limits, milliseconds, missed_only_run_limits, run_rpo, time, worst_rpo, worst_rto,
};
use super::date_time;
use super::observations::lost_only_copy;
use super::outages::{Outage, OutageVerdict};
use super::summary::{Summary, Verdict};
use super::tables::{TableSummary, TableVerdict};
use crate::cli::output::shell_word;
use crate::cli::page::{Cell, Page};
use crate::report::count_of;

const RUNS_MAX: usize = 5;
const OUTAGES_MAX: usize = 5;
const TABLES_MAX: usize = 10;
const GAPS_MAX: usize = 5;

pub(super) fn page(summary: &Summary, cluster_file: &Path, html_file: &Path) -> Page {
    let id = summary.cluster.id.as_deref().unwrap_or("unknown");
    let mut page = Page::about(&format!("{id} in {}", list(&summary.cluster.regions)));
    page.paragraph(Tone::Dim, "Period:  ", &summary.describe_period());
    page.blank().text(&summary.event_tallies().join(" "));
    add_runs(&mut page, &summary.runs);
    add_outages(&mut page, &summary.outages);
    add_tables(&mut page, &summary.tables);
    add_objective_note(&mut page, summary);
    if !summary.gaps.is_empty() {
        page.blank().paragraph(Tone::Warning, "", "Missing evidence:");
        for gap in summary.gaps.iter().take(GAPS_MAX) {
            page.item(gap);
        }
        add_remainder(&mut page, summary.gaps.len().saturating_sub(GAPS_MAX), "more gap");
    }
    add_next_step(&mut page, summary, cluster_file);
    let tone = match summary.verdict {
        Verdict::Passed if summary.is_green() => Tone::Good,
        Verdict::Passed | Verdict::Incomplete => Tone::Warning,
        Verdict::Failed | Verdict::ObjectiveMissed => Tone::Bad,
    };
    let verdict = format!("{}: {}", summary.verdict.label().to_uppercase(), conclusion(summary));
    page.blank().verdict(tone, &verdict).path("Report: ", html_file);
    page
}

fn add_remainder(page: &mut Page, omitted: usize, noun: &str) {
    if omitted > 0 {
        page.paragraph(Tone::Dim, "", &format!("The report lists {}.", plural(omitted, noun)));
    }
}

fn add_runs(page: &mut Page, runs: &[Run]) {
    if runs.is_empty() {
        return;
    }
    let omitted = runs.len().saturating_sub(RUNS_MAX);
    let headings = ["began (UTC)", "run", "region", "verdict", "RTO", "RPO, at most"];
    page.blank().table(&headings, runs[omitted..].iter().map(run_row).collect());
    add_remainder(page, omitted, "earlier run");
}

fn run_row(run: &Run) -> Vec<Cell> {
    let tone = match run.verdict {
        RunVerdict::Passed if run.is_green() => Tone::Good,
        RunVerdict::Failed | RunVerdict::Undone | RunVerdict::ObjectiveMissed => Tone::Bad,
        _ => Tone::Warning,
    };
    vec![
        Cell::plain(date_time(run.began_ms)),
        Cell::plain(&run.scenario),
        Cell::plain(run.region.clone().unwrap_or_default()),
        Cell::new(tone, run.verdict.as_str().replace('_', " ")),
        Cell::plain(time(run.rto_ms)),
        Cell::plain(run_rpo(run)),
    ]
}

fn add_outages(page: &mut Page, outages: &[Outage]) {
    if outages.is_empty() {
        return;
    }
    let omitted = outages.len().saturating_sub(OUTAGES_MAX);
    let latest = &outages[omitted..];
    let headings = ["began (UTC)", "outage of", "out of service", "verdict"];
    page.blank().table(&headings, latest.iter().map(outage_row).collect());
    add_remainder(page, omitted, "earlier outage");
    for note in latest.iter().filter_map(only_copy_note) {
        page.item(&note);
    }
}

/// From the beginning of an outage until its region was back in service.
fn absence(outage: &Outage) -> Option<String> {
    outage.returned_ms.map(|ms| milliseconds(ms.saturating_sub(outage.began_ms)))
}

fn outage_row(outage: &Outage) -> Vec<Cell> {
    let verdict = outage.verdict.unwrap_or(OutageVerdict::NotMeasured);
    let tone = match verdict {
        OutageVerdict::Passed => Tone::Good,
        OutageVerdict::NoTraffic => Tone::Plain,
        OutageVerdict::NotMeasured | OutageVerdict::Unavailable => Tone::Warning,
        OutageVerdict::Failed | OutageVerdict::ObjectiveMissed => Tone::Bad,
    };
    vec![
        Cell::plain(date_time(outage.began_ms)),
        Cell::plain(&outage.region),
        Cell::plain(absence(outage).unwrap_or_else(|| "has not returned".to_owned())),
        Cell::new(tone, verdict.label()),
    ]
}

/// The time is an upper bound, because a region can serve its own tables before its failback.
fn only_copy_note(outage: &Outage) -> Option<String> {
    let down = outage.tables.iter().filter(|it| it.is_down || it.rto_ms.upper_bound().is_none());
    let mut tables = down.filter(|table| lost_only_copy(&table.rpo_ms));
    let first = &tables.next()?.table;
    let subject = match tables.count() {
        0 => format!("{first} had no other copy, and was"),
        others => {
            format!("{first} and {} had no other copy, and were", plural(others, "more table"))
        }
    };
    let bound = absence(outage).map(|time| format!(": up to {time}")).unwrap_or_default();
    Some(format!("{subject} unavailable for as long as {} was down{bound}.", outage.region))
}

/// Says which objective judged a table, if a stored one was missed.
fn add_objective_note(page: &mut Page, summary: &Summary) {
    let has_missed = |table: &TableSummary| {
        table.verdict == TableVerdict::Missed && !missed_only_run_limits(table)
    };
    if summary.tables.iter().any(has_missed) {
        page.blank().text(
            "A table's present objective also judges events from before it was set; --from leaves them out.",
        );
    }
}

fn add_tables(page: &mut Page, tables: &[TableSummary]) {
    if tables.is_empty() {
        return;
    }
    let headings = ["table", "verdict", "objective", "worst RTO", "worst RPO", "now"];
    page.blank().table(&headings, tables.iter().take(TABLES_MAX).map(table_row).collect());
    add_remainder(page, tables.len().saturating_sub(TABLES_MAX), "more table");
}

fn table_row(table: &TableSummary) -> Vec<Cell> {
    let condition = table.assessment.as_ref().map(|assessment| &assessment.condition);
    let condition_tone = match condition {
        Some(TableCondition::Protected) => Tone::Good,
        Some(TableCondition::Down) => Tone::Bad,
        _ => Tone::Warning,
    };
    let tone = match table.verdict {
        TableVerdict::Missed | TableVerdict::Unavailable => Tone::Bad,
        TableVerdict::NotMeasured => Tone::Warning,
        TableVerdict::Met => Tone::Good,
        TableVerdict::NoObjective => Tone::Plain,
    };
    let condition = condition.map_or("not assessed", TableCondition::as_str);
    let verdict =
        if missed_only_run_limits(table) { "missed a run's limit" } else { table.verdict.label() };
    vec![
        Cell::plain(&table.table),
        Cell::new(tone, verdict),
        Cell::plain(limits(table.objective, ", ")),
        Cell::plain(worst_rto(table)),
        Cell::plain(worst_rpo(table)),
        Cell::new(condition_tone, condition.replace('_', " ")),
    ]
}

fn count(summary: &Summary, verdict: TableVerdict) -> usize {
    summary.tables.iter().filter(|table| table.verdict == verdict).count()
}

/// Names the command that supplies what the report lacks most.
fn add_next_step(page: &mut Page, summary: &Summary, cluster_file: &Path) {
    let unmeasured = summary.tables.iter().find(|it| it.verdict == TableVerdict::NotMeasured);
    if let Some(table) = unmeasured
        && let Some(note) = &table.history.note
    {
        page.blank().text(&format!("{} was not measured: {note}.", table.table));
    }
    let mut existing = summary.tables.iter().filter(|table| table.assessment.is_some());
    if summary.verdict == Verdict::Incomplete && summary.gaps.is_empty() {
        page.blank().text("To measure the loss of a region, run a drill on this cluster:");
        let cluster = shell_word(&cluster_file.display().to_string());
        page.command(&format!("meridian drill region-loss --cluster {cluster}"));
    } else if let Some(table) = existing.find(|table| table.objective == TableObjective::default())
    {
        page.blank().text(&format!("{} has no objective. To protect it and set one:", table.table));
        page.command(&format!("meridian protect {} --regions all --rto 10s --rpo 2s", table.table));
    }
}

fn conclusion(summary: &Summary) -> String {
    let tables = |verdict| plural(count(summary, verdict), "table");
    let has = |verdict| count(summary, verdict) > 0;
    match summary.verdict {
        Verdict::Failed => {
            let is_failure =
                |run: &&Run| matches!(run.verdict, RunVerdict::Failed | RunVerdict::Undone);
            let runs = summary.runs.iter().filter(is_failure).count();
            let tests: u64 = summary.restore_tests.iter().map(|tests| tests.failed).sum();
            let mut parts = Vec::new();
            if runs > 0 {
                parts.push(plural(runs, "run"));
            }
            if tests > 0 {
                parts.push(count_of(tests, "restore test"));
            }
            format!("{} failed in this period.", list(&parts))
        }
        Verdict::ObjectiveMissed if has(TableVerdict::Missed) => {
            format!("{} missed an objective in this period.", tables(TableVerdict::Missed))
        }
        Verdict::ObjectiveMissed => "A run missed its own objective in this period.".to_owned(),
        Verdict::Incomplete if !summary.gaps.is_empty() => {
            "No failure is known, but evidence is missing.".to_owned()
        }
        Verdict::Incomplete if has(TableVerdict::NotMeasured) => {
            format!("The objective of {} was not measured.", tables(TableVerdict::NotMeasured))
        }
        Verdict::Incomplete => "No drill or outage of this period has passed.".to_owned(),
        Verdict::Passed if !summary.is_green() => {
            format!(
                "No objective was missed, but {} became unavailable.",
                tables(TableVerdict::Unavailable)
            )
        }
        Verdict::Passed if has(TableVerdict::Met) => {
            "Nothing failed, and every objective was met.".to_owned()
        }
        Verdict::Passed => "Nothing failed, but no table has a stored objective.".to_owned(),
    }
}
