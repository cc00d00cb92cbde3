//! The documentation that the binary generates: examples in `--help`, man pages and shell completion.

mod examples;
mod man;

pub use man::write_pages;

use crate::cli::Cli;
use crate::output;
use clap::{Command, CommandFactory};

/// The command line, with the examples in the help of each command.
pub fn command() -> Command {
    with_examples(Cli::command(), "meridian")
}

fn with_examples(command: Command, name: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let name = format!("{name} {}", subcommand.get_name());
        with_examples(subcommand, &name)
    });
    let Some(examples) = examples::of(name) else { return command };
    let heading = *command.get_styles().get_header();
    let lines: String = examples.lines().map(|line| format!("\n  {line}")).collect();
    command.after_help(format!("{heading}Examples:{heading:#}{lines}"))
}

/// Prints the completion script for a shell.
pub fn print_completion(shell: clap_complete::Shell) {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "meridian", &mut script);
    output::line(String::from_utf8_lossy(&script).trim_end());
}
