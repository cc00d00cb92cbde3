//! The command line of a drill: its arguments, signals and progress output.

pub mod args;
pub(crate) mod command;
pub(crate) mod consistency;
pub mod durations;
pub(crate) mod interrupts;
pub mod progress;
pub mod quick_build;
pub(crate) mod schedule;
pub mod times;
