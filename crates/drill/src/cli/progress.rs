//! A drill's progress output on stderr: a bar on a terminal, and lines elsewhere.
//!
//! Without a terminal, each step prints one line, and the current status is printed at a fixed interval.
//!
//! Tested by `tests/operations/drills/test_calibration.py`.

use std::io::Write as _;
use std::sync::{Arc, Once};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle, WeakProgressBar};
use meridian_client::readable::{Tone, has_colour};

use super::args::Output;
use super::page::Page;

/// The prefix of the lines in which `--verbose` prints timeline events.
pub const EVENT_PREFIX: &str = "event: ";
const TICK: Duration = Duration::from_millis(200);
/// Time between two lines with the current status, without a terminal.
const STATUS_INTERVAL: Duration = Duration::from_secs(15);

/// Progress of a drill.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
    prefix: String,
    is_verbose: bool,
    output: Output,
    /// Starts the task that prints the status.
    status_lines: Arc<Once>,
}

impl Progress {
    /// Creates a progress bar with the given number of steps.
    pub fn new(steps: u64) -> Progress {
        let bar = ProgressBar::new(steps);
        let style =
            ProgressStyle::with_template("{spinner} [{elapsed_precise}] {bar:20} {wide_msg}");
        if let Ok(style) = style {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.enable_steady_tick(TICK);
        Progress {
            bar,
            prefix: String::new(),
            is_verbose: false,
            output: Output::Text,
            status_lines: Arc::new(Once::new()),
        }
    }

    /// Also prints each step and each event as a line.
    pub fn verbose(self, is_verbose: bool) -> Progress {
        Progress { is_verbose, ..self }
    }

    /// With JSON output, a program reads the messages, so each stays on one line.
    pub fn for_output(self, output: Output) -> Progress {
        Progress { output, ..self }
    }

    /// Reports something that has just happened to the cluster.
    pub fn event(&self, what: &str) {
        if self.is_verbose {
            self.paragraph(Tone::Plain, EVENT_PREFIX, what);
        }
    }

    /// Sets the prefix of subsequent status messages, such as `trial 1/3`.
    pub fn set_prefix(&mut self, name: String) {
        self.prefix = name;
    }

    /// Advances the bar by one step, and shows the new activity.
    pub fn step(&self, what: &str) {
        self.bar.inc(1);
        self.status(what);
        if self.is_verbose {
            self.println(what);
        } else if self.bar.is_hidden() {
            print_status(&self.bar);
            self.status_lines.call_once(|| {
                tokio::spawn(repeat_status(self.bar.downgrade()));
            });
        }
    }

    /// Shows the current activity without advancing the bar.
    pub fn status(&self, what: &str) {
        self.bar.set_message(if self.prefix.is_empty() {
            what.to_owned()
        } else {
            format!("{}: {what}", self.prefix)
        });
    }

    /// Prints the current status as a line if there is no terminal to show it on.
    pub fn log_status(&self) {
        if self.bar.is_hidden() {
            self.println(&self.bar.message());
        }
    }

    /// Moves the bar to a step, skipping any steps that were not needed.
    pub fn advance_to(&self, step: u64) {
        self.bar.set_position(step);
    }

    /// Prints a permanent message above the bar.
    pub fn println(&self, message: &str) {
        for line in message.lines() {
            self.paragraph(Tone::Plain, "", line);
        }
    }

    pub fn warn(&self, warning: &str) {
        self.paragraph(Tone::Warning, "warning: ", warning);
    }

    /// Prints numbered steps. The further lines of a step are its parts.
    pub fn plan(&self, title: &str, steps: &[String]) {
        self.paragraph(Tone::Strong, "", &format!("Plan of {title}"));
        for (index, step) in steps.iter().enumerate() {
            let mut prefix = format!("  {}. ", index + 1);
            for line in step.lines() {
                self.paragraph(Tone::Plain, &prefix, line);
                prefix = "     - ".to_owned();
            }
        }
    }

    fn paragraph(&self, tone: Tone, prefix: &str, text: &str) {
        self.bar.suspend(|| print_message(self.output, tone, prefix, text));
    }

    /// Prints a question and reads one line from standard input.
    pub async fn ask(&self, question: String) -> anyhow::Result<String> {
        self.bar.finish_and_clear();
        write!(std::io::stderr(), "{question}")?;
        let reply =
            tokio::task::spawn_blocking(|| std::io::stdin().lines().next().transpose()).await??;
        self.bar.reset();
        self.bar.enable_steady_tick(TICK);
        Ok(reply.unwrap_or_default())
    }

    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}

/// Prints a message on stderr. It is wrapped and coloured unless a program reads the output.
pub fn print_message(output: Output, tone: Tone, prefix: &str, text: &str) {
    let mut stderr = std::io::stderr();
    let lines = match output {
        Output::Json => format!("{prefix}{text}"),
        Output::Text => Page::default().paragraph(tone, prefix, text).render(has_colour(&stderr)),
    };
    // Write errors are ignored, because a closed stderr must not prevent a drill from undoing its changes.
    let _ = writeln!(stderr, "{lines}");
}

fn print_status(bar: &ProgressBar) {
    let prefix = format!("[{:>3} s] ", bar.elapsed().as_secs());
    print_message(Output::Text, Tone::Plain, &prefix, &bar.message());
}

async fn repeat_status(bar: WeakProgressBar) {
    loop {
        tokio::time::sleep(STATUS_INTERVAL).await;
        let Some(bar) = bar.upgrade() else { return };
        if !bar.is_finished() {
            print_status(&bar);
        }
    }
}
