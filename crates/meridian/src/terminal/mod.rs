//! The output of the commands for people: pages that fit 100 columns, the question before a change, and progress.
//!
//! # Invariants
//!
//! - Results go to stdout, and questions and progress to stderr. With `--output json`, stdout holds only JSON.
//! - Only a terminal receives escape sequences.
//!
//! Numbers, durations and times are formatted by `meridian_client::readable`, which the console and the drills share.

mod change;
mod progress;

pub use change::{ChangeArgs, confirm_on_terminal};
pub use meridian_client::readable::Tone;
pub use meridian_drill::cli::page::{Cell, Page};
pub use progress::Progress;
