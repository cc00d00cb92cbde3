//! The report as text for the terminal: the results, what went wrong, and at the end the verdict.
//!
//! # Invariants
//!
//! - Each figure appears once. The verdict therefore names what was missed, and the tables say by how much.
//! - The length does not grow with the number of tables.
//! - Warnings are absent, because a drill prints them when they arise.
//!
//! Tested by the snapshots of `report/tests/text.rs`.

use std::path::Path;

use meridian_client::readable::{Tone, list, plural};

use super::figures::{Rows, count_of};
use super::markup::{NEXT_STEP, is_command};
use super::{Ending, Kind, Objectives, Report, Verdict};
use crate::cli::page::{Cell, Page};

/// The entries of a table or a list that the terminal shows.
const ROWS_MAX: usize = 10;
const NOTES_MAX: usize = 5;
const NEXT_STEPS_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Summary,
    /// `--details`.
    Full,
}

impl Report {
    /// `html_file` is the page that has everything else.
    pub fn text(&self, detail: Detail, html_file: Option<&Path>) -> Page {
        let mut page = Page::default();
        if !self.trials.is_empty() {
            self.add_figures(&mut page, detail);
            self.add_notes(&mut page);
        }
        if let Some(caveat) = self.slow_clients_caveat() {
            page.blank().paragraph(Tone::Warning, "! ", &caveat);
        }
        add_list(&mut page, Tone::Warning, "Not measured:", &self.unmeasured());
        if self.ending != Ending::Interrupted || self.has_failed_trial() {
            add_list(&mut page, Tone::Bad, "Problems:", &self.problems());
        }
        for region in &self.awaiting_failback {
            page.blank().text(&format!("When {region} is healthy, return it to service:"));
            page.command(&format!("meridian failback {region}"));
        }
        page.blank();
        if let Some(file) = html_file {
            page.path("Report: ", file);
        }
        let verdict = self.verdict();
        let tone = match verdict {
            Verdict::Passed if self.is_green() => Tone::Good,
            Verdict::Failed | Verdict::ObjectiveMissed => Tone::Bad,
            Verdict::Passed | Verdict::Interrupted | Verdict::Skipped => Tone::Warning,
        };
        page.verdict(tone, &format!("{}: {}", verdict.label().to_uppercase(), self.conclusion()));
        page
    }

    /// The conditions of the measurement, which a reader needs to interpret the figures.
    pub(super) fn conditions(&self) -> Vec<String> {
        let mut parts = vec![count_of(self.trials.len() as u64, "trial")];
        parts.extend(self.environment.summary());
        if self.kind() != Kind::VaultRecovery {
            parts.push(format!("{0} writes/s and {0} reads/s", self.rate));
        }
        parts
    }

    fn add_figures(&self, page: &mut Page, detail: Detail) {
        page.paragraph(Tone::Strong, "", &format!("Results of {}", self.title()));
        page.paragraph(Tone::Dim, "", &self.conditions().join(", "));
        let is_shown = |name: &str| detail == Detail::Full || self.is_essential(name);
        add_table(page, &self.result_rows(is_shown));
        add_application_tables(page, &self.table_rows());
        if detail == Detail::Full {
            add_application_tables(page, &self.traffic_rows());
            add_application_tables(page, &self.assessment_rows());
            add_application_tables(page, &self.user_table_rows());
            let mut measures = self.measure_rows();
            measures.retain(|row| !self.headline_figures().iter().any(|it| it.0 == row[0]));
            add_table(page, &measures);
        }
    }

    /// Whether the summary shows a headline figure.
    fn is_essential(&self, name: &str) -> bool {
        if name.starts_with("lost_updates") {
            return self.total(name) > 0;
        }
        !["outage_ms", "lag_ms_p50", "lag_ms_p99", "rpo_ms_user_tables"].contains(&name)
    }

    fn add_notes(&self, page: &mut Page) {
        let mut notes = self.table_notes();
        let next_steps = Vec::from_iter(notes.extract_if(.., |note| note.contains(NEXT_STEP)));
        let omitted =
            notes.len().saturating_sub(NOTES_MAX) + next_steps.len().saturating_sub(NEXT_STEPS_MAX);
        page.blank();
        if self.total("lost_updates_failover") > 0 {
            page.item(
                "The counters are the drill's own. A failover can lose updates of any table that is not strong, so \
                 those do not fail the drill.",
            );
        }
        for note in notes.iter().take(NOTES_MAX) {
            page.item(note);
        }
        for note in next_steps.iter().take(NEXT_STEPS_MAX) {
            match note.split_once(NEXT_STEP) {
                Some((tables, step)) if is_command(step) => {
                    page.blank().text(&format!("Next step for {tables}")).command(step)
                }
                _ => page.item(note),
            };
        }
        if omitted > 0 {
            page.paragraph(
                Tone::Dim,
                "",
                &format!("The report has {}.", plural(omitted, "more note")),
            );
        }
    }

    /// The sentence after the verdict. It has no measured figure.
    fn conclusion(&self) -> String {
        let trials = plural(self.trials.len(), "trial");
        match (self.verdict(), &self.ending) {
            (Verdict::Passed, _) if self.is_green() => self.clean_pass(),
            (Verdict::Passed, _) => self.qualified_pass(),
            (Verdict::ObjectiveMissed, _) => self.missed_objectives(),
            (Verdict::Skipped, _) => "The drill did not begin, and changed nothing.".to_owned(),
            (Verdict::Interrupted, _) => format!("The drill was stopped after {trials}."),
            (Verdict::Failed, Ending::Aborted(_)) => {
                format!("The stop condition aborted the drill after {trials}.")
            }
            (Verdict::Failed, Ending::Error(_)) => {
                format!("An error ended the drill after {trials}.")
            }
            (Verdict::Failed, _) => {
                let failed = self.trials.iter().filter(|it| !it.failure_reasons().is_empty());
                format!("{} of {trials} had the problems that are listed above.", failed.count())
            }
        }
    }

    fn clean_pass(&self) -> String {
        let outcome = match self.kind() {
            Kind::Fault | Kind::Monitor => "Service recovered, and no acknowledged write was lost.",
            Kind::Growth => "The table grew, and nothing was lost, duplicated or reordered.",
            Kind::RegionRebuild => "The rebuilt region has every write that had been replicated.",
            Kind::Restore => "Every restored item is as it was at the chosen second.",
            Kind::Transactions => "All transactions were atomic and serializable.",
            Kind::VaultRecovery => "The new cluster has every item, the routes and the plan.",
        };
        let mut tables = self.trials.iter().flat_map(|trial| &trial.tables);
        if self.objectives == Objectives::default() && tables.all(|it| it.result.is_met.is_none()) {
            format!("{outcome} No objective was set.")
        } else {
            format!("{outcome} Every objective was met.")
        }
    }

    pub(super) fn qualified_pass(&self) -> String {
        let mut reservations = Vec::new();
        let down = self.tables_by_name().iter().filter(|table| table.is_down()).count();
        if down > 0 {
            let were = if down == 1 { "was" } else { "were" };
            reservations.push(format!("{} {were} unavailable", plural(down, "table")));
        }
        if !self.unmeasured().is_empty() {
            reservations.push("the evidence is incomplete".to_owned());
        }
        if self.slow_clients_caveat().is_some() {
            reservations
                .push("the drill's clients took longer than a table's objective".to_owned());
        }
        if self.total("lost_updates_return") > 0 {
            reservations.push("the return without a router lost updates".to_owned());
        }
        let regions = self.awaiting_failback.iter();
        reservations.extend(regions.map(|region| format!("{region} awaits its failback")));
        format!("No check failed, but {}.", list(&reservations))
    }

    fn missed_objectives(&self) -> String {
        let own = self.checks().iter().filter(|check| check.miss().is_some()).count();
        let tables = self.tables_by_name();
        let tables = tables.iter().filter(|table| self.unmet_objective(table).is_some()).count();
        let mut parts = Vec::new();
        if own > 0 {
            parts.push(format!("{} of the drill", plural(own, "objective")));
        }
        if tables > 0 {
            let objectives = if tables == 1 { "objective" } else { "objectives" };
            parts.push(format!("the {objectives} of {}", plural(tables, "table")));
        }
        format!("Not met: {}.", parts.join(", and "))
    }
}

/// Adds a table whose first row has the headings, unless it has no other row.
pub(super) fn add_table(page: &mut Page, rows: &[Vec<String>]) {
    let Some((headings, body)) = rows.split_first().filter(|_| rows.len() > 1) else { return };
    let headings = Vec::from_iter(headings.iter().map(String::as_str));
    let cells = |row: &Vec<String>| Vec::from_iter(row.iter().map(|it| Cell::new(tone_of(it), it)));
    page.blank().table(&headings, body.iter().map(cells).collect());
}

/// Adds the first rows, which are those of the worst tables.
fn add_application_tables(page: &mut Page, rows: &Rows) {
    let shown = rows.len().min(ROWS_MAX + 1);
    add_table(page, &rows[..shown]);
    if rows.len() > shown {
        let others = plural(rows.len() - shown, "more table");
        page.paragraph(Tone::Dim, "", &format!("The report lists {others}."));
    }
}

fn add_list(page: &mut Page, tone: Tone, heading: &str, items: &[String]) {
    if items.is_empty() {
        return;
    }
    page.blank().paragraph(tone, "", heading);
    for item in items.iter().take(ROWS_MAX) {
        page.item(item);
    }
    if items.len() > ROWS_MAX {
        page.item(&format!("and {} more", items.len() - ROWS_MAX));
    }
}

/// The colour of a cell, on the terminal and on the page.
pub(super) fn tone_of(cell: &str) -> Tone {
    match cell {
        "met" => Tone::Good,
        "MISSED" | "NO" | "never" | "not recovered" | "unbounded" => Tone::Bad,
        "undecided" | "unavailable" | "not measured" => Tone::Warning,
        _ => Tone::Plain,
    }
}
