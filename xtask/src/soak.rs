//! `cargo xtask soak`: runs the long tests and new simulation seeds until a time budget is used up.
//!
//! The tests are those that pytest collects with the marker `soak`, which also gives each test's
//! usual duration.
//!
//! # Invariants
//!
//! - A test starts only if its usual duration fits into the remaining time; simulation seeds fill
//!   the rest. A test that takes several times its usual duration is interrupted and has failed.
//! - Each soak starts at a random test and with random seeds.
//! - A failure does not stop the soak. The final report lists every run and every skipped test.

use crate::{build, root};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const MINUTE: Duration = Duration::from_secs(60);
/// The simulation runs for a minute whenever tests have run for this long.
const SIMULATION_INTERVAL: Duration = Duration::from_secs(4 * 60);
/// The seeds of the cluster simulation that have found a bug, and that `ci` does not run.
const REGRESSION_SEEDS: &str = "32,110,114,117,277,3020,3058,4015,20525,30802,50022,60012,70457,\
    70846,72043,72059,80409,90449,102877,103631,103681,107240,111685,114081,133667,190019,191008,\
    230012,233671,265610,400020,610026,630107,720381,760110";
/// How long the search for the cluster simulation's planted bugs usually takes.
const SEARCH_TIME: Duration = Duration::from_secs(6 * 60);
/// A shorter soak skips that search and those seeds.
const SEARCH_SOAK_MIN: Duration = Duration::from_secs(45 * 60);
/// A run times out after this multiple of its usual duration, plus a minute.
const TIMEOUT_FACTOR: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of output lines that the report shows for a failed run.
const SHOWN_LINES: usize = 12;

/// The options of `soak`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The time budget.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The `meridian` binary of an earlier release, for the rolling upgrade test.
    #[arg(long, value_name = "PROGRAM")]
    released: Option<PathBuf>,
}

/// A test as pytest's option `--plan` describes it; see `tests/suite.py`.
#[derive(Debug, PartialEq, Eq)]
struct Test {
    id: String,
    usual: Duration,
    skip_reason: Option<String>,
}

/// The outcome of one run of a test or of the simulation.
struct Run {
    name: String,
    took: Duration,
    passed: bool,
    output: PathBuf,
}

/// A soak in progress.
struct Soak {
    folder: PathBuf,
    released: Option<PathBuf>,
    next_seed: u64,
    runs: Vec<Run>,
}

/// Runs until the time is over; false when a run failed.
pub fn run(arguments: &Arguments) -> Result<bool> {
    build::programs()?;
    let released = arguments.released.as_ref().map(|path| path.canonicalize()).transpose();
    let released = released.context("--released")?;
    let started = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let folder = build::program("soak")?.join(started.to_string());
    std::fs::create_dir_all(&folder)?;
    let random = RandomState::new().hash_one(started) % 1_000_000_000_000;
    let mut soak = Soak { folder, released, next_seed: random, runs: Vec::new() };
    let (tests, skipped): (Vec<Test>, Vec<Test>) =
        soak.collect()?.into_iter().partition(|test| test.skip_reason.is_none());
    ensure!(!tests.is_empty(), "no soak test can run on this machine");

    let end = Instant::now() + Duration::from_secs(arguments.minutes * 60);
    let left = || end.saturating_duration_since(Instant::now());
    let fits = |test: &Test| left() >= test.usual + MINUTE;
    if left() >= SEARCH_SOAK_MIN {
        let mut seeds = Command::new(build::program("sim")?);
        seeds.args(["--cluster", "--replay", "--list", REGRESSION_SEEDS]);
        soak.execute("regression seeds", &mut seeds, 8 * MINUTE)?;
        let mut search = Command::new(build::program("sim")?);
        soak.execute("planted bugs", search.args(["--cluster", "--find-bugs"]), SEARCH_TIME)?;
    }
    let mut simulation_due = Instant::now();
    for test in tests.iter().cycle().skip(usize::try_from(random)? % tests.len()) {
        if !tests.iter().any(fits) {
            break;
        }
        if fits(test) {
            if Instant::now() >= simulation_due {
                soak.simulate(MINUTE)?;
                simulation_due = Instant::now() + SIMULATION_INTERVAL;
            }
            soak.test(test)?;
        }
    }
    soak.simulate(left())?;
    report(&soak.runs, &skipped)?;
    Ok(soak.runs.iter().all(|run| run.passed))
}

impl Soak {
    fn pytest(&self) -> Result<Command> {
        let mut command = Command::new(root()?.join("tests/pytest.sh"));
        command.arg(build::program("meridian")?).arg("--quiet");
        if let Some(released) = &self.released {
            command.arg("--released").arg(released);
        }
        Ok(command)
    }

    /// Asks pytest for the soak tests.
    fn collect(&self) -> Result<Vec<Test>> {
        let plan = self.folder.join("plan.json");
        let mut pytest = self.pytest()?;
        pytest.args(["-m", "soak", "--collect-only", "--plan"]).arg(&plan);
        let output = pytest.stderr(Stdio::inherit()).output().context("pytest does not start")?;
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "the tests cannot be collected\n{printed}");
        parse_plan(&std::fs::read_to_string(plan)?)
    }

    fn test(&mut self, test: &Test) -> Result<()> {
        let mut pytest = self.pytest()?;
        pytest.args(["--capture=no", &test.id]);
        let name = test.id.rsplit_once("/test_").map_or(test.id.as_str(), |(_, name)| name);
        self.execute(name, &mut pytest, test.usual)
    }

    /// Spends a quarter of the time on one partition, and the rest on whole clusters.
    fn simulate(&mut self, time: Duration) -> Result<()> {
        let kinds = [
            ("simulation", None, time / 4),
            ("cluster simulation", Some("--cluster"), time * 3 / 4),
        ];
        for (name, flag, time) in kinds {
            let mut command = Command::new(build::program("sim")?);
            command.args(flag).args(["--seconds", &time.as_secs().to_string()]);
            command.args(["--from", &self.next_seed.to_string()]);
            // No machine runs this many seeds in one call.
            self.next_seed += 1_000_000;
            self.execute(name, &mut command, time)?;
        }
        Ok(())
    }

    /// Runs a command that usually takes `usual`, and records the outcome.
    fn execute(&mut self, name: &str, command: &mut Command, usual: Duration) -> Result<()> {
        eprintln!("-- {name}");
        let stem = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let output = self.folder.join(format!("{:03}-{stem}.log", self.runs.len()));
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
        self.runs.push(Run { name: name.to_owned(), took: started.elapsed(), passed, output });
        Ok(())
    }
}

fn parse_plan(json: &str) -> Result<Vec<Test>> {
    let entries: Vec<serde_json::Value> = serde_json::from_str(json).context("pytest's plan")?;
    let parse = |entry: &serde_json::Value| {
        Some(Test {
            id: entry["id"].as_str()?.to_owned(),
            usual: Duration::try_from_secs_f64(entry["minutes"].as_f64()? * 60.0).ok()?,
            skip_reason: entry["skip"].as_str().map(str::to_owned),
        })
    };
    let parsed = entries.iter().map(|entry| parse(entry).with_context(|| format!("bad {entry}")));
    parsed.collect()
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

/// Prints a line for each run and each skipped test, then the end of each failed run's output.
fn report(runs: &[Run], skipped: &[Test]) -> Result<()> {
    for run in runs {
        let verdict = if run.passed { "ok" } else { "FAILED" };
        let (minutes, last) = (run.took.as_secs_f64() / 60.0, tail(&run.output, 1)?.concat());
        println!("{verdict:<7}{minutes:>5.1} min  {}: {last}", run.name);
    }
    for test in skipped {
        println!("skipped {}: {}", test.id, test.skip_reason.as_deref().unwrap_or_default());
    }
    for run in runs.iter().filter(|run| !run.passed) {
        println!("\n{} FAILED; its output is in {}", run.name, run.output.display());
        tail(&run.output, SHOWN_LINES)?.iter().for_each(|line| println!("  {line}"));
    }
    let failed = runs.iter().filter(|run| !run.passed).count();
    println!("\n{} runs, {failed} failed; {} tests skipped", runs.len(), skipped.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_has_durations_and_skip_reasons() {
        let plan = r#"[{"id": "a.py::test_a", "minutes": 3, "skip": null},
                       {"id": "b.py::test_b[x]", "minutes": 0.5, "skip": "requires root"}]"#;
        let test = |id: &str, seconds, skip_reason: Option<&str>| Test {
            id: id.to_owned(),
            usual: Duration::from_secs(seconds),
            skip_reason: skip_reason.map(str::to_owned),
        };
        let expected =
            [test("a.py::test_a", 180, None), test("b.py::test_b[x]", 30, Some("requires root"))];
        assert_eq!(parse_plan(plan).unwrap(), expected);
        assert!(parse_plan(r#"[{"id": "a.py::test_a", "minutes": "long"}]"#).is_err());
    }
}
