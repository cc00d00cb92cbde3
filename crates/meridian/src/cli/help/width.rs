//! Fits rendered help into the width of all other output. The parser itself does not wrap lines.

use meridian_client::readable::{self, COLUMNS_MAX};

/// Wraps each long line below the start of its description. Examples stay whole, so that they can be copied.
pub fn fit(help: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut is_in_notes = false;
    let mut rest = help.lines().peekable();
    while let Some(line) = rest.next_if(|line| without_styles(line) != "Examples:") {
        is_in_notes |= without_styles(line) == "Notes:";
        match lines.last_mut() {
            Some(last) if is_in_notes && continues(last, line) => {
                last.push(' ');
                last.push_str(line.trim_start());
            }
            _ => lines.push(line.to_owned()),
        }
    }
    let wrapped = lines.iter().map(|line| wrap(line));
    wrapped.chain(rest.map(str::to_owned)).collect::<Vec<_>>().join("\n")
}

/// Whether `line` continues a sentence that the file of notes has broken at its own width.
fn continues(previous: &str, line: &str) -> bool {
    let indent = line.len() - line.trim_start().len();
    indent > 0 && indent == description_start(previous) && !previous.ends_with(['.', ':'])
}

/// The offset of the text after a line's indentation, and after its first column if it has two.
fn description_start(line: &str) -> usize {
    let text = line.trim_start();
    let description = text.split_once("  ").map_or(text, |columns| columns.1.trim_start());
    line.len() - description.len()
}

fn wrap(line: &str) -> String {
    if without_styles(line).chars().count() <= COLUMNS_MAX {
        return line.to_owned();
    }
    let start = description_start(line);
    let prefix = &line[..start];
    let indent = without_styles(prefix).chars().count();
    let parts = readable::wrap(&without_styles(&line[start..]), COLUMNS_MAX.saturating_sub(indent));
    format!("{prefix}{}", parts.join(&format!("\n{:indent$}", "")))
}

fn without_styles(text: &str) -> String {
    let mut parts = text.split('\x1b');
    let first = parts.next().unwrap_or_default();
    let others = parts.map(|part| part.split_once('m').map_or(part, |style| style.1));
    std::iter::once(first).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptions_are_wrapped_and_examples_are_not() {
        let words = "word ".repeat(30);
        let help = format!(
            "  \x1b[1m--flag\x1b[0m  {words}\nNotes:\n  One broken\n  sentence.\n  Another.\nExamples:\n  {words}"
        );
        let fitted = fit(&help);
        let lines = Vec::from_iter(fitted.lines());
        assert_eq!(without_styles(lines[0]).len(), 99);
        assert_eq!(lines[1], format!("{:10}{}", "", "word ".repeat(12).trim_end()));
        assert_eq!(lines[2..6], ["Notes:", "  One broken sentence.", "  Another.", "Examples:"]);
        assert_eq!(lines[6], format!("  {words}"));
    }
}
