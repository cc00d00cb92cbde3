//! `cargo xtask ci`: runs every required check, and stops at the first failure.
//!
//! Most tests wait for timers. With `--all`, compilation and lints therefore run beside them at a low priority, and
//! their steps show only the time that remains.

use crate::steps::Steps;
use crate::{build, cargo, root, succeeds, tidy};
use anyhow::{Context, Result};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// The number of concurrent tests. It exceeds the cores because most tests wait for timers.
const THREADS: &str = "8";

/// Seeds of the cluster simulation that have found a bug, two of them with nine nodes: about two minutes on two cores.
/// The soak runs the others.
const CLUSTER_SEEDS: [&str; 3] = ["--cluster", "--list", "1,11,13,62,1046,2027,31221"];

/// The options of `ci`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The number of simulation seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Also run the tests with real processes and unmodified clients, as continuous integration does.
    /// Requires Python 3 with venv, Node.js with npm, and Chromium.
    #[arg(long)]
    all: bool,
    /// Skip the tidy, format and lint checks.
    #[arg(long)]
    tests: bool,
}

/// Runs all checks; false when one fails.
pub fn run(arguments: &Arguments) -> Result<bool> {
    let (mut steps, with_lints) = (Steps::default(), !arguments.tests);
    if with_lints {
        steps.run("tidy", tidy::run);
        steps.run("format", format);
        if arguments.all {
            let lints = root()?.join("tests/lint_scripts.sh");
            steps.run("scripts", || succeeds(&mut Command::new(lints)));
        }
    }
    steps.run("build programs", || succeeds(&mut build::programs_command()?));

    let mut test_build = Background::default();
    if steps.passed() {
        test_build.start(&build::tests_command()?)?;
    }
    let seeds = ["--seeds".to_owned(), arguments.seeds.to_string()];
    steps.run("simulation", || succeeds(Command::new(build::program("sim")?).args(seeds)));
    steps.run("cluster simulation", || {
        succeeds(Command::new(build::program("sim")?).args(CLUSTER_SEEDS))
    });
    if arguments.all {
        let pytest =
            ["-m", "ci", "--exitfirst", "--verbose", "--durations=0", "--durations-min=0.5"];
        steps.run("end-to-end tests", || succeeds(script("tests/pytest.sh")?.args(pytest)));
        steps.run("unmodified clients", || succeeds(&mut script("tests/sdk/run.sh")?));
    }
    steps.run("build tests", || test_build.wait());

    let mut lints = Background::default();
    steps.run("tests", || tests(|| if with_lints { lints.start(&clippy()?) } else { Ok(()) }));
    if arguments.all {
        steps.run("transcripts over HTTP", transcripts);
    }
    if with_lints {
        steps.run("lints", || lints.wait());
    }
    println!("\n{}", steps.table());
    Ok(steps.passed())
}

/// A command that runs at the lowest priority, and does not outlive this value.
#[derive(Default)]
struct Background(Option<Child>);

impl Background {
    fn start(&mut self, command: &Command) -> Result<()> {
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => nice.env(name, value),
                None => nice.env_remove(name),
            };
        }
        self.0 = Some(nice.current_dir(root()?).spawn().context("nice does not start")?);
        Ok(())
    }

    /// False when the command fails.
    fn wait(&mut self) -> Result<bool> {
        Ok(self.0.as_mut().context("the command was not started")?.wait()?.success())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            // Both calls do nothing if the command has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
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

fn clippy() -> Result<Command> {
    let what = ["--all-targets", "--quiet", "--", "-D", "warnings"];
    let mut command = cargo()?;
    command.arg("clippy").args(build::WHAT).args(what);
    Ok(command)
}

/// Runs the Rust tests. `unlocked` is called at their first output, when cargo has released the build directory.
fn tests(unlocked: impl FnOnce() -> Result<()>) -> Result<bool> {
    let what = ["--quiet", "--", "--test-threads", THREADS];
    let mut command = cargo()?;
    let mut child =
        command.arg("test").args(build::WHAT).args(what).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(child.stdout.take().context("stdout is piped")?);
    output.fill_buf()?;
    let started = unlocked();
    std::io::copy(&mut output, &mut std::io::stdout())?;
    let passed = child.wait()?.success();
    started.map(|()| passed)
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
