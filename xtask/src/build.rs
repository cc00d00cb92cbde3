//! The one build: tests, their programs and `meridian` itself, optimised, by the profile `ci`.
//!
//! # Invariants
//!
//! - Everything is asked for with the same packages and profile, so that nothing is compiled twice.

use crate::{cargo, metadata, succeeds};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::process::Command;

/// Which packages and which profile; every call of cargo that compiles says just this.
pub const WHAT: [&str; 3] = ["--workspace", "--profile", "ci"];

fn command(targets: &[&str]) -> Result<Command> {
    let mut command = cargo()?;
    command.arg("build").args(WHAT).arg("--quiet").args(targets);
    Ok(command)
}

/// The command that builds all programs.
pub fn programs_command() -> Result<Command> {
    // One small test is included so that cargo selects the same features of dependencies as for all tests.
    command(&["--bins", "--test", "faults"])
}

/// The command that builds all tests.
pub fn tests_command() -> Result<Command> {
    command(&["--tests"])
}

/// Builds the programs, where they are not there yet.
pub fn programs() -> Result<()> {
    ensure!(succeeds(&mut programs_command()?)?, "the programs are not built");
    Ok(())
}

/// Where a program is.
pub fn program(name: &str) -> Result<PathBuf> {
    let metadata = metadata()?;
    let target = metadata["target_directory"].as_str().context("cargo names its folder")?;
    Ok(PathBuf::from(target).join("ci").join(name))
}
