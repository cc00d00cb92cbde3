//! `cargo xtask soak`: runs the long tests, either once each or in turns with new simulation seeds.
//!
//! The tests are those that pytest collects with the marker `soak`, which also gives each test's
//! usual duration.
//!
//! # Invariants
//!
//! - A test starts only if its usual duration fits into the remaining time. A test that takes
//!   several times its usual duration is interrupted and has failed.
//! - With `--once`, a test that has passed is not run again. A skip is never counted as a pass.
//! - Any other soak starts at a random test and with random seeds, which fill the remaining time.
//! - A failure does not stop the soak. The final report lists every run and every skipped test.

mod journal;
mod plan;
mod runner;

use crate::build;
use anyhow::{Context, Result, ensure};
use journal::Journal;
use plan::{Shard, Test};
use runner::{MINUTE, Outcome, Runner};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const BUDGET_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// The simulation runs for a minute whenever tests have run for this long.
const SIMULATION_INTERVAL: Duration = Duration::from_secs(4 * 60);
/// The number of cluster seeds that are run twice, to check that the simulation is deterministic.
const REPLAYED_SEEDS: &str = "60";
/// How long the search for the cluster simulation's planted bugs usually takes.
const SEARCH_TIME: Duration = Duration::from_secs(6 * 60);
/// A shorter soak skips that search and those seeds.
const SEARCH_SOAK_MIN: Duration = Duration::from_secs(45 * 60);

/// The options of `soak`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The time budget [default: 60, or unlimited with --once].
    #[arg(long)]
    minutes: Option<u32>,
    /// Run each test that has not passed yet, and record its outcome in --out. Runs no simulation.
    #[arg(long, group = "mode")]
    once: bool,
    /// Report what remains for --once, without building or running anything.
    #[arg(long, group = "mode")]
    status: bool,
    /// Run only the simulation.
    #[arg(long, group = "mode", conflicts_with_all = ["shard", "only", "program", "released"])]
    simulation: bool,
    /// Select the Kth of N parts of the tests, which take about equally long.
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    shard: Shard,
    /// Select the tests whose id contains this text; may be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Test this `meridian` binary. With --once, nothing is built.
    #[arg(long, value_name = "PROGRAM")]
    program: Option<PathBuf>,
    /// The `meridian` binary of an earlier release, for the upgrade tests.
    #[arg(long, value_name = "PROGRAM")]
    released: Option<PathBuf>,
    /// The directory for logs and recorded outcomes [default: target/debug/soak].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// False if a run failed or, with `--once` and `--status`, if a test remains.
pub fn run(arguments: &Arguments) -> Result<bool> {
    let out = arguments.out.clone().map_or_else(|| build::program("soak"), Ok)?;
    let mut runner = prepare(arguments, &out)?;
    let budget = arguments.minutes.map(|minutes| MINUTE * minutes);
    let tests = if arguments.simulation { Vec::new() } else { select(arguments, &runner)? };
    if arguments.status {
        std::fs::remove_dir_all(&runner.folder)?;
    } else if arguments.once {
        run_once(&mut runner, &tests, Journal::open(&out)?, budget.unwrap_or(Duration::MAX))?;
    } else {
        return run_for(&mut runner, tests, budget.unwrap_or(BUDGET_DEFAULT));
    }
    Journal::open(&out)?.report(&tests, &mut std::io::stdout())
}

/// Builds the binaries that are needed, and creates a new folder for logs.
fn prepare(arguments: &Arguments, out: &Path) -> Result<Runner> {
    let resolve = |path: &Option<PathBuf>| path.as_deref().map(Path::canonicalize).transpose();
    let released = resolve(&arguments.released).context("--released")?;
    let given = resolve(&arguments.program).context("--program")?;
    let needs_build = if arguments.once { given.is_none() } else { !arguments.status };
    if needs_build {
        build::programs()?;
    }
    let program = given.map_or_else(|| build::program("meridian"), Ok)?;
    let started = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let folder = std::path::absolute(out)?.join(format!("{started}-{}", std::process::id()));
    std::fs::create_dir_all(&folder)
        .with_context(|| format!("cannot write to {}", out.display()))?;
    let next_seed = RandomState::new().hash_one(started) % 1_000_000_000_000;
    Ok(Runner { folder, program, released, next_seed, run_count: 0 })
}

fn select(arguments: &Arguments, runner: &Runner) -> Result<Vec<Test>> {
    let mut tests = arguments.shard.select(runner.collect()?);
    let only = &arguments.only;
    tests.retain(|test| only.is_empty() || only.iter().any(|text| test.id.contains(text)));
    ensure!(!tests.is_empty(), "--shard and --only select no test");
    let can_run = tests.iter().any(|test| test.skip_reason.is_none());
    ensure!(
        can_run || arguments.status,
        "no selected test can run on this machine; --status lists the reasons"
    );
    Ok(tests)
}

fn run_once(
    runner: &mut Runner,
    tests: &[Test],
    mut journal: Journal,
    budget: Duration,
) -> Result<()> {
    let started = Instant::now();
    let mut runs = Vec::new();
    for test in journal.pending(tests) {
        if started.elapsed() + test.usual <= budget {
            let run = journal.attempt(test, || runner.test(test))?;
            eprintln!("   {} after {} s", run.outcome.name(), run.took.as_secs());
            runs.push(run);
        }
    }
    runner::report(&runs)
}

fn run_for(runner: &mut Runner, tests: Vec<Test>, budget: Duration) -> Result<bool> {
    let (tests, skipped): (Vec<Test>, Vec<Test>) =
        tests.into_iter().partition(|test| test.skip_reason.is_none());
    let started = Instant::now();
    let mut runs = Vec::new();
    let left = || budget.saturating_sub(started.elapsed());
    let fits = |test: &Test| left() >= test.usual + MINUTE;
    if budget >= SEARCH_SOAK_MIN {
        let mut seeds = Command::new(build::program("sim")?);
        seeds.args(["--cluster", "--replay", "--seeds", REPLAYED_SEEDS]);
        runs.push(runner.execute("replayed seeds", &mut seeds, 8 * MINUTE)?);
        let mut search = Command::new(build::program("sim")?);
        search.args(["--cluster", "--find-bugs"]);
        runs.push(runner.execute("planted bugs", &mut search, SEARCH_TIME)?);
    }
    let first = usize::try_from(runner.next_seed)? % tests.len().max(1);
    let mut simulation_due = Instant::now();
    for test in tests.iter().cycle().skip(first) {
        if !tests.iter().any(fits) {
            break;
        }
        if fits(test) {
            if Instant::now() >= simulation_due {
                runs.extend(runner.simulate(MINUTE)?);
                simulation_due = Instant::now() + SIMULATION_INTERVAL;
            }
            runs.push(runner.test(test)?);
        }
    }
    runs.extend(runner.simulate(left())?);
    runner::report(&runs)?;
    for test in &skipped {
        println!("skipped {}: {}", test.id, test.skip_reason.as_deref().unwrap_or_default());
    }
    let failed = runs.iter().filter(|run| run.outcome == Outcome::Failed).count();
    println!("\n{} runs, {failed} failed; {} tests skipped", runs.len(), skipped.len());
    Ok(failed == 0)
}
