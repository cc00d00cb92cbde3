//! Runs tests and simulation seeds as child processes, each with a timeout and a log file.
//!
//! Tested by running the soak.

use super::plan::{self, Test};
use crate::{build, root};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub const MINUTE: Duration = Duration::from_secs(60);
/// A run times out after this multiple of its usual duration, plus a minute.
const TIMEOUT_FACTOR: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of output lines that the report shows for a failed run.
const SHOWN_LINES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    /// The test found out while it ran that this machine is unsuitable.
    Skipped,
}

impl Outcome {
    pub const ALL: [Outcome; 3] = [Outcome::Passed, Outcome::Failed, Outcome::Skipped];

    pub fn name(self) -> &'static str {
        match self {
            Outcome::Passed => "ok",
            Outcome::Failed => "FAILED",
            Outcome::Skipped => "skipped",
        }
    }
}

/// One run of a test or of the simulation.
pub struct Run {
    pub name: String,
    pub took: Duration,
    pub outcome: Outcome,
    pub output: PathBuf,
}

pub struct Runner {
    /// Receives the logs.
    pub folder: PathBuf,
    pub program: PathBuf,
    pub released: Option<PathBuf>,
    pub next_seed: u64,
    pub run_count: usize,
}

impl Runner {
    fn pytest(&self) -> Result<Command> {
        let mut command = Command::new(root()?.join("tests/pytest.sh"));
        command.arg(&self.program).arg("--quiet");
        if let Some(released) = &self.released {
            command.arg("--released").arg(released);
        }
        Ok(command)
    }

    /// Asks pytest for the soak tests.
    pub fn collect(&self) -> Result<Vec<Test>> {
        let plan = self.folder.join("plan.json");
        let mut pytest = self.pytest()?;
        pytest.args(["-m", "soak", "--collect-only", "--plan"]).arg(&plan);
        let output = pytest.stderr(Stdio::inherit()).output().context("pytest does not start")?;
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "the tests cannot be collected\n{printed}");
        plan::parse(&std::fs::read_to_string(plan)?)
    }

    pub fn test(&mut self, test: &Test) -> Result<Run> {
        let mut pytest = self.pytest()?;
        let junit = self.folder.join("junit.xml");
        pytest.args(["--capture=no", &test.id, "--junit-xml"]).arg(&junit);
        let name = test.id.rsplit_once("/test_").map_or(test.id.as_str(), |(_, name)| name);
        let mut run = self.execute(name, &mut pytest, test.usual)?;
        // pytest also exits with 0 after a skip.
        if run.outcome == Outcome::Passed && std::fs::read_to_string(junit)?.contains("<skipped") {
            run.outcome = Outcome::Skipped;
        }
        Ok(run)
    }

    /// Spends a quarter of the time on one partition, and the rest on whole clusters.
    pub fn simulate(&mut self, time: Duration) -> Result<Vec<Run>> {
        let kinds = [
            ("simulation", None, time / 4),
            ("cluster simulation", Some("--cluster"), time * 3 / 4),
        ];
        let mut runs = Vec::new();
        for (name, flag, time) in kinds {
            let mut command = Command::new(build::program("sim")?);
            command.args(flag).args(["--seconds", &time.as_secs().to_string()]);
            command.args(["--from", &self.next_seed.to_string()]);
            // No machine runs this many seeds in one call.
            self.next_seed += 1_000_000;
            runs.push(self.execute(name, &mut command, time)?);
        }
        Ok(runs)
    }

    /// Runs a command that usually takes `usual`.
    pub fn execute(&mut self, name: &str, command: &mut Command, usual: Duration) -> Result<Run> {
        eprintln!("-- {name}");
        let stem = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let output = self.folder.join(format!("{:03}-{stem}.log", self.run_count));
        self.run_count += 1;
        let file = File::create(&output)?;
        let started = Instant::now();
        let command = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut child = command.spawn().with_context(|| format!("{name} does not start"))?;
        let passed = loop {
            if let Some(status) = child.try_wait()? {
                break status.success();
            }
            if started.elapsed() > usual * TIMEOUT_FACTOR + MINUTE {
                interrupt(&mut child)?;
                break false;
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        let outcome = if passed { Outcome::Passed } else { Outcome::Failed };
        Ok(Run { name: name.to_owned(), took: started.elapsed(), outcome, output })
    }
}

/// Sends SIGINT, so that the child stops the processes that it has started; kills it after a minute.
fn interrupt(child: &mut Child) -> Result<()> {
    Command::new("kill").args(["-INT", &child.id().to_string()]).status()?;
    let end = Instant::now() + MINUTE;
    while child.try_wait()?.is_none() {
        if Instant::now() > end {
            child.kill()?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The last non-empty lines of a file.
fn tail(path: &Path, count: usize) -> Result<Vec<String>> {
    let text = std::fs::read(path)?;
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    Ok(lines[lines.len().saturating_sub(count)..].iter().map(|&line| line.to_owned()).collect())
}

/// Prints a line for each run, then the end of each failed run's output.
pub fn report(runs: &[Run]) -> Result<()> {
    for run in runs {
        let minutes = run.took.as_secs_f64() / 60.0;
        let last = tail(&run.output, 1)?.concat();
        println!("{:<7}{minutes:>5.1} min  {}: {last}", run.outcome.name(), run.name);
    }
    for run in runs.iter().filter(|run| run.outcome == Outcome::Failed) {
        println!("\n{} FAILED; its output is in {}", run.name, run.output.display());
        tail(&run.output, SHOWN_LINES)?.iter().for_each(|line| println!("  {line}"));
    }
    Ok(())
}
