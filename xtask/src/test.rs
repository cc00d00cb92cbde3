//! `cargo xtask test`: runs the Rust tests and optionally the other checks, and stops at the first failure.
//!
//! Most tests wait for timers, so compilation and lints run beside them, and their steps show only the time that remains.

mod compiler;

use crate::steps::Steps;
use crate::{build, cargo, root, succeeds, tidy};
use anyhow::{Context, Result};
use compiler::{Compiler, TestBinary};
use std::process::Command;
use std::sync::Mutex;

/// The number of concurrent tests. It exceeds the cores because most tests wait for timers.
const THREADS: &str = "8";

/// About a minute and a half on two cores.
const CLUSTER_SEEDS: [&str; 4] = ["--cluster", "--no-shrink", "--seeds", "12"];

/// The options of `test`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Also run the tidy, format and lint checks, and the simulation.
    #[arg(long)]
    checks: bool,
    /// As --checks, and also run the tests with real processes and unmodified clients, as continuous integration does.
    /// Requires Python 3 with venv, Node.js 26 with npm, and Chromium.
    #[arg(long)]
    all: bool,
    /// The number of simulation seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
}

/// Returns false when a check fails.
pub fn run(arguments: &Arguments) -> Result<bool> {
    let mut steps = Steps::default();
    let with_checks = arguments.checks || arguments.all;
    if with_checks {
        steps.run("tidy", tidy::run);
        steps.run("format", format);
        if arguments.all {
            let lints = root()?.join("tests/lint_scripts.sh");
            steps.run("scripts", || succeeds(&mut Command::new(lints)));
        }
        steps.run("build programs", || build::programs().map(|()| true));
    }
    if steps.passed() {
        let mut compiler = Compiler::start(with_checks)?;
        if with_checks {
            let seeds = ["--seeds".to_owned(), arguments.seeds.to_string()];
            steps.run("simulation", || succeeds(Command::new(build::program("sim")?).args(seeds)));
            steps.run("cluster simulation", || {
                succeeds(Command::new(build::program("sim")?).args(CLUSTER_SEEDS))
            });
        }
        if arguments.all {
            let pytest =
                ["-m", "ci", "--exitfirst", "--verbose", "--durations=0", "--durations-min=0.5"];
            steps.run("end-to-end tests", || succeeds(script("tests/pytest.sh")?.args(pytest)));
            steps.run("unmodified clients", || succeeds(&mut script("tests/sdk/run.sh")?));
            steps.run("transcripts over HTTP", transcripts);
        }
        steps.run("tests", || tests(&mut compiler));
        if with_checks {
            steps.run("lints", || compiler.lints_pass());
        }
    }
    println!("\n{}", steps.table());
    Ok(steps.passed())
}

/// Runs each test binary as soon as it is built, and continues after one that fails.
fn tests(compiler: &mut Compiler) -> Result<bool> {
    let compiler = Mutex::new(compiler);
    let next = || compiler.lock().expect("the lock is not poisoned").next_test();
    let lane = || {
        let mut passed = true;
        while let Some(binary) = next()? {
            passed &= run_binary(&binary)?;
        }
        Ok(passed)
    };
    // The other binaries run beside the cluster tests, which take as long as all of them together.
    std::thread::scope(|scope| {
        let other = scope.spawn(lane);
        let own: Result<bool> = lane();
        Ok(own? & other.join().expect("a lane does not panic")?)
    })
}

/// Prints the summary of the tests, and their whole output if one fails.
fn run_binary(binary: &TestBinary) -> Result<bool> {
    let mut command = Command::new(&binary.path);
    command.current_dir(&binary.folder).args(["--quiet", "--test-threads", THREADS]);
    let output =
        command.output().with_context(|| format!("cannot start {}", binary.path.display()))?;
    let name = &binary.name;
    let report = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        println!("{name:<24}{}", report.trim_end().lines().last().unwrap_or_default());
    } else {
        println!("{}{report}{name}: {}", String::from_utf8_lossy(&output.stderr), output.status);
    }
    Ok(output.status.success())
}

/// The other workspaces of the repository, which are built only when they are used.
const OTHER_WORKSPACES: [&str; 4] =
    ["tests/bench", "tests/fuzz", "tests/rocksdb", "tests/sdk/rust"];

fn format() -> Result<bool> {
    let mut is_right = succeeds(cargo()?.args(["fmt", "--all", "--check"]))?;
    for other in OTHER_WORKSPACES {
        let manifest = root()?.join(other).join("Cargo.toml");
        is_right &= succeeds(cargo()?.args(["fmt", "--check", "--manifest-path"]).arg(manifest))?;
    }
    Ok(is_right)
}

fn transcripts() -> Result<bool> {
    // `cargo xtask golden` would wait for the lints to release the build directory.
    let golden = build::program("golden")?;
    succeeds(script("tests/golden/run.sh")?.env("GOLDEN", golden))
}

/// A script of the repository, with the binary as its first argument.
fn script(path: &str) -> Result<Command> {
    let mut command = Command::new(root()?.join(path));
    command.arg(build::program("meridian")?);
    Ok(command)
}
