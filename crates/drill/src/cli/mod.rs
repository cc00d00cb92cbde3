//! The command line of a drill: its arguments, signals and progress output. The other commands share `output` and `page`.

pub mod args;
pub(crate) mod command;
pub(crate) mod consistency;
pub mod durations;
pub(crate) mod interrupts;
pub mod output;
pub mod page;
pub mod progress;
pub mod quick_build;
pub(crate) mod schedule;
#[cfg(test)]
pub(crate) mod snapshot;
pub mod times;
