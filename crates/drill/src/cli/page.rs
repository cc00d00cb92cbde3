//! A page of text for people, built from paragraphs, lists, tables and commands.
//!
//! # Invariants
//!
//! - No line exceeds 100 columns, except for a path, a single argument of a command or a row of a wide table, which must
//!   remain ready to paste.
//!
//! Tested below, and by the snapshots of the commands.

use super::output::{self, Output};
use meridian_client::readable::{self, COLUMNS_MAX, Tone};
use serde_json::Value;
use std::path::Path;

const COLUMN_GAP: &str = "  ";
const FINDINGS_SHOWN_MAX: usize = 5;

/// A piece of text with one tone, such as the cell of a table.
#[derive(Debug, Clone, Default)]
pub struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    pub fn new(tone: Tone, text: impl Into<String>) -> Cell {
        Cell { text: text.into(), tone }
    }

    pub fn plain(text: impl Into<String>) -> Cell {
        Cell::new(Tone::Plain, text)
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }

    /// A text that fits keeps its spaces, which may be part of a name or a key.
    fn lines(&self, width: usize) -> Vec<String> {
        if (1..=width).contains(&self.width()) && !self.text.contains(char::is_control) {
            return vec![self.text.clone()];
        }
        readable::wrap(&self.text, width)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Page {
    lines: Vec<Vec<Cell>>,
}

impl Page {
    /// A page whose first line names the cluster.
    pub fn about(cluster: &str) -> Page {
        let mut page = Page::default();
        page.paragraph(Tone::Dim, "Cluster: ", cluster);
        page
    }

    /// Adds an empty line, unless the page is empty or already ends with one.
    pub fn blank(&mut self) -> &mut Page {
        if self.lines.last().is_some_and(|line| !line.is_empty()) {
            self.lines.push(Vec::new());
        }
        self
    }

    pub fn text(&mut self, text: &str) -> &mut Page {
        self.paragraph(Tone::Plain, "", text)
    }

    /// Adds an entry of a list.
    pub fn item(&mut self, text: &str) -> &mut Page {
        self.paragraph(Tone::Plain, "  - ", text)
    }

    /// Adds the first findings as a list, and counts the others.
    pub fn findings(&mut self, findings: &[String]) -> &mut Page {
        for finding in findings.iter().take(FINDINGS_SHOWN_MAX) {
            self.item(finding);
        }
        if findings.len() > FINDINGS_SHOWN_MAX {
            let more = findings.len() - FINDINGS_SHOWN_MAX;
            self.item(&format!("and {more} more, which --wide shows"));
        }
        self
    }

    /// Adds the sentence that says what is true now, after a symbol for its tone.
    pub fn verdict(&mut self, tone: Tone, text: &str) -> &mut Page {
        let symbol = match tone {
            Tone::Good => "✓ ",
            Tone::Warning => "! ",
            Tone::Bad => "✕ ",
            Tone::Plain | Tone::Strong | Tone::Dim | Tone::Command => "",
        };
        self.paragraph(tone, symbol, text)
    }

    /// Adds a wrapped paragraph. Its further lines are indented by the width of `prefix`.
    pub fn paragraph(&mut self, tone: Tone, prefix: &str, text: &str) -> &mut Page {
        let indent = prefix.chars().count();
        let mut prefix = prefix.to_owned();
        for line in readable::wrap(text, COLUMNS_MAX.saturating_sub(indent)) {
            self.lines.push(vec![Cell::new(tone, format!("{prefix}{line}"))]);
            prefix = " ".repeat(indent);
        }
        self
    }

    /// Adds a path after its label. It is never wrapped, so that it can be copied.
    pub fn path(&mut self, label: &str, path: &Path) -> &mut Page {
        self.lines.push(vec![Cell::plain(format!("{label}{}", path.display()))]);
        self
    }

    /// Adds a command that can be pasted into a shell. A long one is continued with backslashes, before a flag if possible.
    pub fn command(&mut self, command: &str) -> &mut Page {
        let mut parts = split_before_flags(command).into_iter();
        let mut line = format!("  {}", parts.next().unwrap_or_default());
        for flag in parts {
            let longer = format!("{line} --{flag}");
            if longer.chars().count() + " \\".len() <= COLUMNS_MAX {
                line = longer;
            } else {
                self.lines.push(vec![Cell::new(Tone::Command, format!("{line} \\"))]);
                line = format!("    --{flag}");
            }
        }
        self.lines.push(vec![Cell::new(Tone::Command, line)]);
        self
    }

    /// Adds a table. If it is too wide, the cells of its widest columns are wrapped.
    pub fn table(&mut self, headings: &[&str], rows: Vec<Vec<Cell>>) -> &mut Page {
        let headings = headings.iter().map(|it| Cell::new(Tone::Dim, it.to_uppercase()));
        let rows = Vec::from_iter(std::iter::once(Vec::from_iter(headings)).chain(rows));
        self.rows(&rows, COLUMNS_MAX)
    }

    /// Adds a table that has one line for each row, however long. The first row has the headings.
    pub fn wide_table(&mut self, rows: &[Vec<Cell>]) -> &mut Page {
        self.rows(rows, usize::MAX)
    }

    fn rows(&mut self, rows: &[Vec<Cell>], line_width_max: usize) -> &mut Page {
        let widths = column_widths(rows, line_width_max);
        for row in rows {
            self.row(row, &widths);
        }
        self
    }

    fn row(&mut self, row: &[Cell], widths: &[usize]) {
        let cells = row.iter().zip(widths).map(|(cell, width)| cell.lines(*width));
        let cells = Vec::from_iter(cells);
        for index in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let mut line = Vec::new();
            let mut padding = String::new();
            for (column, texts) in cells.iter().enumerate() {
                let text = texts.get(index).map(String::as_str).unwrap_or_default();
                if !text.is_empty() {
                    line.push(Cell::plain(std::mem::take(&mut padding)));
                    line.push(Cell::new(row[column].tone, text));
                }
                padding += &" ".repeat(widths[column] - text.chars().count());
                padding += COLUMN_GAP;
            }
            self.lines.push(line);
        }
    }

    pub fn render(&self, has_colour: bool) -> String {
        let cell = |it: &Cell| if has_colour { it.tone.paint(&it.text) } else { it.text.clone() };
        let lines = self.lines.iter().map(|line| String::from_iter(line.iter().map(cell)));
        Vec::from_iter(lines).join("\n").trim_end().to_owned()
    }

    pub fn render_for_stdout(&self) -> String {
        self.render(readable::has_colour(&std::io::stdout()))
    }

    /// Prints the result of a command: this page, or `json` with `--output json`.
    pub fn print(&self, output: Output, json: &Value) {
        output::print_result(output, json, |_| self.render_for_stdout());
    }
}

/// Splits a command at each ` --` that a shell would not take as part of a quoted value.
fn split_before_flags(command: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut quote = None;
    let mut is_escaped = false;
    for (index, character) in command.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if quote != Some('\'') => is_escaped = true,
            '\'' | '"' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            ' ' if quote.is_none() && command[index..].starts_with(" --") => {
                parts.push(&command[start..index]);
                start = index + " --".len();
            }
            _ => {}
        }
    }
    parts.push(&command[start..]);
    parts
}

/// The first row determines the number of columns.
fn column_widths(rows: &[Vec<Cell>], line_width_max: usize) -> Vec<usize> {
    let columns = rows.first().map_or(0, Vec::len);
    let width =
        |column: usize| rows.iter().filter_map(|row| row.get(column).map(Cell::width)).max();
    let mut widths = Vec::from_iter((0..columns).map(|it| width(it).unwrap_or(0).max(1)));
    let room = line_width_max.saturating_sub(COLUMN_GAP.len() * columns.saturating_sub(1));
    while widths.iter().sum::<usize>() > room.max(columns) {
        if let Some(widest) = widths.iter_mut().max() {
            *widest -= 1;
        }
    }
    widths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_fit_the_columns() {
        let name = "x".repeat(255);
        let mut page = Page::about(&name);
        page.item(&"word ".repeat(60));
        page.table(&["a", "b"], vec![vec![Cell::plain(name.as_str()), Cell::plain("short")]]);
        let text = page.render(false);
        assert!(text.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{text}");
        assert_eq!(text.matches('x').count(), 2 * 255, "{text}");
    }

    #[test]
    fn a_wide_table_keeps_each_cell_whole() {
        let key = format!("a  {}", "ü".repeat(200));
        let rows = [["key", "n"], [key.as_str(), "1"]].map(|row| Vec::from(row.map(Cell::plain)));
        let text = Page::default().wide_table(&rows).render(false);
        assert_eq!(text, format!("{:203}  n\n{key}  1", "key"));
    }

    #[test]
    fn a_long_command_continues_before_a_flag() {
        let path = "p".repeat(60);
        let mut page = Page::default();
        page.command(&format!("meridian status --cluster {path} --ca {path}"));
        let expected = format!("  meridian status --cluster {path} \\\n    --ca {path}");
        assert_eq!(page.render(false), expected);
    }

    #[test]
    fn colour_changes_no_alignment() {
        let mut page = Page::default();
        page.table(&["name", "b"], vec![vec![Cell::new(Tone::Good, "a"), Cell::plain("c")]]);
        assert_eq!(page.render(false), "NAME  B\na     c");
        assert!(page.render(true).ends_with("\x1b[32ma\x1b[0m     c"));
    }

    #[test]
    fn a_command_is_not_continued_inside_a_quoted_value() {
        let value = output::shell_word(&format!("it's {} --x", "p".repeat(100)));
        let mut page = Page::default();
        page.command(&format!("meridian rewind --filter {value} --yes"));
        let expected = format!("  meridian rewind \\\n    --filter {value} \\\n    --yes");
        assert_eq!(page.render(false), expected);
    }
}
