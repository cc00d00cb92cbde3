//! The single entry point for the project's checks and packages. It depends on no product crate, so it
//! builds in seconds. Checks that need one are programs in `xtask/programs`, which it builds and starts.
//!
//! Tested by running it: `cargo xtask test --all` is what continuous integration calls.

mod build;
mod dist;
mod proto;
mod soak;
mod steps;
mod test;
mod tidy;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::{Command, ExitCode};

/// Checks and packages of the project.
#[derive(Parser)]
#[command(name = "cargo xtask", disable_version_flag = true)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Runs the Rust tests, and optionally all other checks.
    Test(test::Arguments),
    /// The rules of the house: layers, sizes, names, documents.
    Tidy,
    /// Runs the long tests and new simulation seeds.
    Soak(soak::Arguments),
    /// The golden transcripts, in process or against a URL.
    #[command(disable_help_flag = true)]
    Golden(Passed),
    /// Simulation seeds.
    #[command(disable_help_flag = true)]
    Sim(Passed),
    /// Regenerates the code for `proto/peer.proto`.
    Proto,
    /// Builds the packages: a tarball, a Debian package, an OCI image and a Python wheel.
    Dist(dist::Arguments),
}

/// What a program of `xtask/programs` is told.
#[derive(clap::Args)]
struct Passed {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

fn main() -> ExitCode {
    let program = |name, passed: Passed| {
        build::programs()?;
        succeeds(Command::new(build::program(name)?).args(passed.arguments))
    };
    let done = match Arguments::parse().task {
        Task::Test(arguments) => test::run(&arguments),
        Task::Tidy => tidy::run(),
        Task::Soak(arguments) => soak::run(&arguments),
        Task::Golden(passed) => program("golden", passed),
        Task::Sim(passed) => program("sim", passed),
        Task::Proto => proto::make(),
        Task::Dist(arguments) => dist::run(&arguments).map(|()| true),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The folder of the workspace.
fn root() -> Result<PathBuf> {
    let own = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    own.parent().map(PathBuf::from).context("the workspace is the parent of xtask")
}

/// The cargo that runs this.
fn cargo() -> Result<Command> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(root()?);
    // What it says of xtask itself: build scripts that watch it would run again after a plain `cargo build`.
    let own = std::env::vars_os().map(|(name, _)| name);
    own.filter(|name| name.to_string_lossy().starts_with("CARGO_PKG_")).for_each(|name| {
        command.env_remove(name);
    });
    command.env_remove("CARGO_MANIFEST_DIR").env_remove("CARGO_MANIFEST_PATH");
    Ok(command)
}

/// What cargo knows of the workspace.
fn metadata() -> Result<serde_json::Value> {
    let output = cargo()?.args(["metadata", "--no-deps", "--format-version", "1"]).output()?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("cargo metadata is JSON")
}

/// Runs a command to its end; false when it fails.
fn succeeds(command: &mut Command) -> Result<bool> {
    let status = command.status();
    let name = || format!("{} does not start", command.get_program().to_string_lossy());
    Ok(status.with_context(name)?.success())
}
