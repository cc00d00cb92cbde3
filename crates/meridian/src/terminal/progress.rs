//! The progress of a change on stderr: a spinner on a terminal, and one line for each new message elsewhere.

use indicatif::{ProgressBar, ProgressStyle};
use std::io::Write;
use std::time::Duration;

const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// The spinner disappears when this is dropped.
pub struct Progress(ProgressBar);

impl Progress {
    pub fn start(message: &str) -> Progress {
        let bar = ProgressBar::new_spinner();
        if let Ok(style) = ProgressStyle::with_template("{spinner} [{elapsed}] {wide_msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(TICK_INTERVAL);
        let progress = Progress(bar);
        progress.set(message);
        progress
    }

    /// Shows the current activity.
    pub fn set(&self, message: &str) {
        if self.0.is_hidden() && self.0.message() != message {
            // A closed stderr must not interrupt a change.
            let _ = writeln!(std::io::stderr(), "{message}");
        }
        self.0.set_message(message.to_owned());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
