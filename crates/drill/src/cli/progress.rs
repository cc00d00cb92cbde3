//! A drill's progress output on stderr: a bar on a terminal, and lines elsewhere.
//!
//! Without a terminal, each step prints one line, and the current status is printed at a fixed interval.
//!
//! Tested by `tests/operations/drills/test_calibration.py`.

use std::io::Write as _;
use std::sync::{Arc, Once};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle, WeakProgressBar};

/// Begins the lines of `--verbose` that are events of the timeline.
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
    /// Starts the task that prints the status.
    status_lines: Arc<Once>,
}

impl Progress {
    /// A bar of so many steps.
    pub fn new(steps: u64) -> Progress {
        let bar = ProgressBar::new(steps);
        let style = ProgressStyle::with_template("{spinner} [{elapsed_precise}] {bar:30} {msg}");
        if let Ok(style) = style {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.enable_steady_tick(TICK);
        Progress {
            bar,
            prefix: String::new(),
            is_verbose: false,
            status_lines: Arc::new(Once::new()),
        }
    }

    /// Also prints each step and each event as a line.
    pub fn verbose(self, is_verbose: bool) -> Progress {
        Progress { is_verbose, ..self }
    }

    /// Reports something that has just happened to the cluster.
    pub fn event(&self, what: &str) {
        if self.is_verbose {
            self.say(&format!("{EVENT_PREFIX}{what}"));
        }
    }

    /// Begins a part whose steps are told with this name.
    pub fn part(&mut self, name: String) {
        self.prefix = name;
    }

    /// Tells what is being done now, one step further than before.
    pub fn step(&self, what: &str) {
        self.bar.inc(1);
        self.status(what);
        if self.is_verbose {
            self.say(what);
        } else if self.bar.is_hidden() {
            print_status(&self.bar);
            self.status_lines.call_once(|| {
                tokio::spawn(repeat_status(self.bar.downgrade()));
            });
        }
    }

    /// Shows what is being done now, within the present step.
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
            self.say(&self.bar.message());
        }
    }

    /// Puts steps that were not taken behind.
    pub fn reach(&self, step: u64) {
        self.bar.set_position(step);
    }

    /// Says something that stays.
    pub fn say(&self, line: &str) {
        if self.bar.is_hidden() {
            // A closed stderr must not keep a drill from undoing its changes.
            let _ = writeln!(std::io::stderr(), "{line}");
        } else {
            self.bar.println(line);
        }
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

fn print_status(bar: &ProgressBar) {
    // A closed stderr must not keep a drill from undoing its changes.
    let _ = writeln!(std::io::stderr(), "[{:>3} s] {}", bar.elapsed().as_secs(), bar.message());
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
