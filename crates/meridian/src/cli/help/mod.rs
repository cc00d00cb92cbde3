//! The documentation that the binary generates: notes and examples in `--help`, man pages and shell completion.

mod examples;
mod groups;
mod man;
#[cfg(test)]
mod reference;

pub use man::write_pages;

use crate::cli::definition;
use crate::output;
use clap::Command;
use meridian_client::readable::COLUMNS_MAX;
use std::process::ExitCode;

/// The command line, with the groups, notes and examples in the help of each command.
pub fn command() -> Command {
    let command = definition()
        .term_width(COLUMNS_MAX)
        .mut_subcommand("drill", |drill| drill.mut_subcommands(groups::with_flag_groups));
    with_examples(command, "meridian")
}

/// Prints the help, the version or the usage error with which parsing has ended, and returns the exit status.
pub fn print(error: &clap::Error) -> ExitCode {
    // A closed pipe does not change the exit status.
    let _ = error.print();
    u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from)
}

fn with_examples(command: Command, name: &str) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let name = format!("{name} {}", subcommand.get_name());
        with_examples(subcommand, &name)
    });
    let command = groups::with_command_groups(command, name);
    let heading = *command.get_styles().get_header();
    let section = |title: &str, text: &str| {
        let lines: String = text.lines().map(|line| format!("\n  {line}")).collect();
        format!("{heading}{title}:{heading:#}{lines}")
    };
    let notes = examples::notes_of(name).map(|text| section("Notes", text));
    let examples = examples::for_command(name).map(|text| section("Examples", text));
    match (notes, examples) {
        (None, None) => command,
        (None, Some(examples)) => command.after_help(examples),
        (Some(notes), None) => command.after_long_help(notes),
        (Some(notes), Some(examples)) => {
            command.after_long_help(format!("{notes}\n\n{examples}")).after_help(examples)
        }
    }
}

/// Prints the completion script for a shell.
pub fn print_completion(shell: clap_complete::Shell) {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition(), "meridian", &mut script);
    output::print_line(String::from_utf8_lossy(&script).trim_end());
}
