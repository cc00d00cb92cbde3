//! The quick build of the programs and the tests.
//!
//! # Invariants
//!
//! - Every command selects the whole workspace, so that dependencies have the same features and nothing is compiled
//!   twice. `tidy` checks that a plain `cargo run` uses those features too.

use crate::{cargo, metadata, succeeds};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::process::Command;

/// Builds `meridian`, `sim` and `golden`, unless they are current.
pub fn programs() -> Result<()> {
    ensure!(succeeds(&mut command("build", &["--bins"])?)?, "cannot build the programs");
    Ok(())
}

/// A command of cargo for some targets of the workspace.
pub fn command(subcommand: &str, targets: &[&str]) -> Result<Command> {
    let mut command = cargo()?;
    command.args([subcommand, "--workspace", "--quiet"]).args(targets);
    Ok(command)
}

/// The path of a program.
pub fn program(name: &str) -> Result<PathBuf> {
    let metadata = metadata()?;
    let target = metadata["target_directory"].as_str().context("cargo names its folder")?;
    Ok(PathBuf::from(target).join("debug").join(name))
}
