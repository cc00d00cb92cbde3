//! What goes to stdout.

use meridian_client::stderr;
pub use meridian_drill::Output;
use serde_json::{Value, json};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

/// Set once the one line of JSON was printed.
static PRINTED: AtomicBool = AtomicBool::new(false);

/// Begins another run of what runs again and again: it prints a line of its own.
pub fn another() {
    PRINTED.store(false, Ordering::Relaxed);
}

/// Prints a result.
///
/// A reader that went away is no failure of what was done.
pub fn result(output: Output, value: &Value, text: impl FnOnce(&Value) -> String) {
    let line = match output {
        Output::Json => {
            PRINTED.store(true, Ordering::Relaxed);
            value.to_string()
        }
        Output::Text => text(value),
    };
    let _ = writeln!(std::io::stdout().lock(), "{}", line.trim_end());
}

/// Prints one of a series of results, which is already formatted. Fails when the reader has gone away.
pub fn refresh(output: Output, text: &str) -> std::io::Result<()> {
    PRINTED.store(output == Output::Json, Ordering::Relaxed);
    writeln!(std::io::stdout().lock(), "{text}")
}

/// Prints a line for people.
pub fn line(text: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

/// Says why the thing asked for was not done: on stderr, and as the one line of JSON where that
/// was not printed yet.
pub fn failed(output: Output, error: &anyhow::Error) {
    if stderr::is_in_use() {
        stderr::line(format_args!("error: {error:#}"));
    } else {
        let _ = writeln!(std::io::stderr().lock(), "error: {error:#}");
    }
    if output == Output::Json && !PRINTED.swap(true, Ordering::Relaxed) {
        let value = json!({ "error": format!("{error:#}") });
        let _ = writeln!(std::io::stdout().lock(), "{value}");
    }
}

/// Fails unless the user answers yes.
pub async fn confirm(question: &str) -> anyhow::Result<()> {
    eprint!("{question} [y/N] ");
    let reply = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?;
    let reply = reply.transpose()?.unwrap_or_default();
    anyhow::ensure!(
        matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"),
        "not confirmed, so nothing was changed; --yes skips the question"
    );
    Ok(())
}
