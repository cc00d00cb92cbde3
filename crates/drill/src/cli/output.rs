//! Prints the results, notes and errors of commands. Unlike `println!`, nothing here panics.
//!
//! A reader that has gone, as after `| head`, is no failure: the command finishes its work and keeps its exit status.
//! Any other error on stdout, such as a full disk, is kept for [`stdout_error`].
//!
//! Tested below, and by `tests/operations/cluster/test_selection.py`.

use clap::ValueEnum;
use meridian_client::readable::{self, COLUMNS_MAX};
use meridian_client::stderr;
use serde_json::{Value, json};
use std::io::{BufRead as _, ErrorKind, Read as _, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// How results are printed on stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable tables.
    Text,
    /// One line of JSON for each result.
    Json,
}

/// Whether the current run has printed its JSON result, which is a single line.
static PRINTED: AtomicBool = AtomicBool::new(false);
static HAS_WRITTEN: AtomicBool = AtomicBool::new(false);
static STDOUT_ERROR: OnceLock<std::io::Error> = OnceLock::new();

/// Prints a line on stdout, with the syntax of `println!`.
#[macro_export]
macro_rules! outln {
    ($($words:tt)+) => { $crate::cli::output::print_line(&format!($($words)+)) };
}

/// Prints a line on stderr, with the syntax of `eprintln!`.
#[macro_export]
macro_rules! errln {
    ($($words:tt)+) => { $crate::cli::output::print_note(&format!($($words)+)) };
}

/// Begins the next run of a command that repeats. Each run prints its own JSON result.
pub fn begin_next_run() {
    PRINTED.store(false, Ordering::Relaxed);
}

/// Prints a result.
pub fn print_result(output: Output, value: &Value, text: impl FnOnce(&Value) -> String) {
    let line = match output {
        Output::Json => {
            PRINTED.store(true, Ordering::Relaxed);
            value.to_string()
        }
        Output::Text => text(value),
    };
    print_line(line.trim_end());
}

/// Prints one of a series of results, which is already formatted. Fails if stdout is closed.
pub fn print_refresh(output: Output, text: &str) -> std::io::Result<()> {
    PRINTED.store(output == Output::Json, Ordering::Relaxed);
    writeln!(std::io::stdout().lock(), "{text}")
}

/// Prints a line of plain text, regardless of the output format.
pub fn print_line(text: &str) {
    HAS_WRITTEN.store(true, Ordering::Relaxed);
    if let Err(error) = writeln!(std::io::stdout().lock(), "{text}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = STDOUT_ERROR.set(error);
    }
}

/// Whether the command has printed a line on stdout.
pub fn has_written() -> bool {
    HAS_WRITTEN.load(Ordering::Relaxed)
}

/// The first error that made a reader of stdout miss a line.
pub fn stdout_error() -> Option<&'static std::io::Error> {
    STDOUT_ERROR.get()
}

/// Prints a line on stderr, after those that are queued.
pub fn print_note(text: &str) {
    if stderr::is_in_use() {
        stderr::line(text);
    } else {
        let _ = writeln!(std::io::stderr().lock(), "{text}");
    }
}

/// Prints the error of a command on stderr. With JSON output, also prints it on stdout unless a result was printed.
pub fn print_error(output: Output, error: &anyhow::Error) {
    errln!("error: {error:#}");
    print_error_as_json(output, error);
}

/// Like [`print_error`], but fits the message on stderr into the columns of a page.
pub fn print_wrapped_error(output: Output, error: &anyhow::Error) {
    errln!("{}", wrap_error(error));
    print_error_as_json(output, error);
}

/// An indented line is a command, which must remain ready to paste.
fn wrap_error(error: &anyhow::Error) -> String {
    let mut lines = Vec::new();
    for line in format!("error: {error:#}").lines() {
        if line.starts_with(' ') {
            lines.push(line.to_owned());
        } else {
            lines.extend(readable::wrap(line, COLUMNS_MAX));
        }
    }
    lines.join("\n")
}

fn print_error_as_json(output: Output, error: &anyhow::Error) {
    if output == Output::Json && !PRINTED.swap(true, Ordering::Relaxed) {
        let value = json!({ "error": format!("{error:#}") });
        outln!("{value}");
    }
}

/// The most that is read of an answer, because stdin may be a file or a device without line breaks.
const ANSWER_BYTES_MAX: u64 = 1024;

/// Fails unless the user answers yes.
pub async fn confirm(question: &str) -> anyhow::Result<()> {
    let _ = write!(std::io::stderr(), "{question} [y/N] ");
    let read_line = || std::io::stdin().lock().take(ANSWER_BYTES_MAX).lines().next();
    let reply = tokio::task::spawn_blocking(read_line).await?;
    let reply = reply.transpose()?.unwrap_or_default();
    anyhow::ensure!(
        matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"),
        "not confirmed, so nothing was changed; --yes skips the question"
    );
    Ok(())
}

/// A value as one word of a shell command.
pub fn shell_word(value: &str) -> String {
    let is_safe = |character: char| character.is_alphanumeric() || "/._-:@+,".contains(character);
    if !value.is_empty() && value.chars().all(is_safe) {
        return value.to_owned();
    }
    format!("'{}'", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_error_keeps_its_commands_whole() {
        let command = format!("  meridian use {}", "p".repeat(120));
        let text = wrap_error(&anyhow::anyhow!("{}\n{command}", "word ".repeat(30)));
        let lines = Vec::from_iter(text.lines());
        assert_eq!(lines.len(), 3, "{text}");
        assert!(lines[..2].iter().all(|line| line.len() <= COLUMNS_MAX), "{text}");
        assert_eq!(lines[2], command);
    }
}
