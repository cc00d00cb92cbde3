//! The HTML fragments that the reports of drills and of periods share. Every function escapes its text.
//!
//! Tested below.

use std::fmt::Write as _;

use super::chart::escape;

/// The start of the note that says what to do about a table.
pub(crate) const NEXT_STEP: &str = "next step: ";

/// Whether the whole text is a command line.
pub(crate) fn is_command(text: &str) -> bool {
    text.starts_with("meridian ") || text.starts_with("aws ")
}

/// A sentence in which commands are marked: those between backticks, and one that is a next step.
pub(crate) fn prose(text: &str) -> String {
    if let Some((subject, step)) = text.split_once(NEXT_STEP)
        && is_command(step)
    {
        return format!("{}{NEXT_STEP}{}", escape(subject), command(step));
    }
    if !text.matches('`').count().is_multiple_of(2) {
        return escape(text);
    }
    let mut html = String::new();
    for (index, part) in text.split('`').enumerate() {
        html += &if index.is_multiple_of(2) { escape(part) } else { command(part) };
    }
    html
}

/// A command that one click selects, and that wraps only between its words.
fn command(text: &str) -> String {
    let words = text.split(' ').map(|word| format!("<span>{}</span>", escape(word)));
    format!("<code>{}</code>", Vec::from_iter(words).join(" "))
}

/// Returns an empty string if there are no items.
pub(crate) fn list(items: &[String]) -> String {
    let items = Vec::from_iter(items.iter().map(|item| format!("<li>{}</li>", prose(item))));
    if items.is_empty() { String::new() } else { format!("<ul>{}</ul>", items.concat()) }
}

/// The start tag of a table whose rows become cards on a narrow screen. The style sheet labels each cell with the heading
/// of its column, which must not contain quotes.
pub(crate) fn open_card_table<'a>(headings: impl Iterator<Item = &'a str>) -> String {
    let mut labels = String::new();
    for (index, heading) in headings.enumerate() {
        let _ = write!(labels, "--label-{}:'{}';", index + 1, escape(heading));
    }
    format!("<table class=\"cards\" style=\"{labels}\">")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_marked_word_by_word_and_escaped() {
        let marked = "<code><span>meridian</span> <span>--to</span> <span>&lt;a&gt;</span></code>";
        assert_eq!(prose("run `meridian --to <a>`."), format!("run {marked}."));
        assert_eq!(prose("t: next step: meridian --to <a>"), format!("t: next step: {marked}"));
        assert_eq!(prose("next step: start `<"), "next step: start `&lt;");
    }
}
