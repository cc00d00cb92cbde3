//! The report as text for the terminal.

use super::figures::count_of;
use super::{Kind, Report};

/// Application tables that the terminal shows.
const TABLE_ROWS_MAX: usize = 20;

impl Report {
    /// The verdict and the statement, then the results, the trials and every figure.
    pub fn table(&self) -> String {
        let verdict = self.verdict().label().to_uppercase();
        let mut text = format!("{verdict}: {}\n", self.statement());
        for reason in self.reasons() {
            text += &format!("  {reason}\n");
        }
        for warning in &self.warnings {
            text += &format!("  warning: {warning}\n");
        }
        for note in self.table_notes().iter().take(TABLE_ROWS_MAX) {
            text += &format!("  note: {note}\n");
        }
        text += &format!("\n{}: {}\n", self.title(), self.conditions().join(", "));
        if !self.trials.is_empty() {
            let tables = [
                self.result_rows(),
                bounded(self.table_rows()),
                bounded(self.user_table_rows()),
                self.trial_rows(),
                self.measure_rows(),
            ];
            for rows in tables.iter().filter(|rows| rows.len() > 1) {
                text += &format!("\n{}", aligned(rows));
            }
        }
        text.trim_end().to_owned()
    }

    /// The conditions without which the figures mean nothing.
    pub(super) fn conditions(&self) -> Vec<String> {
        let mut parts = vec![count_of(self.trials.len() as u64, "trial")];
        parts.extend(self.environment.brief());
        if self.kind() != Kind::VaultRecovery {
            parts.push(format!("{0} writes/s and {0} reads/s", self.rate));
        }
        parts.extend(self.seed.map(|seed| format!("seed {seed}")));
        parts
    }
}

/// The heading and the first rows of a list of application tables.
fn bounded(mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    let omitted = rows.len().saturating_sub(TABLE_ROWS_MAX + 1);
    if omitted > 0 {
        rows.truncate(TABLE_ROWS_MAX + 1);
        rows.push(vec![format!("and {omitted} more")]);
    }
    rows
}

/// Columns of equal width, aligned to the right but for the first.
pub(super) fn aligned(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.len()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells: Vec<String> =
            row.iter()
                .zip(&widths)
                .enumerate()
                .map(|(column, (cell, width))| {
                    if column == 0 { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
                })
                .collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}
