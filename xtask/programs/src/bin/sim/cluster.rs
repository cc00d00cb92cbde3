//! Seeds of a whole cluster.

use crate::arguments::{Arguments, SHOWN_MAX};
use crate::journal::Journal;
use anyhow::{Context, Result};
use meridian_sim::Violation;
use meridian_sim::cluster::bugs::{BUGS, Bug};
use meridian_sim::cluster::outcome::Outcome;
use meridian_sim::cluster::run::{Settings, run as run_seed};
use std::process::Command;

const SEEDS: usize = 20;
/// A run of this many seeds must reach every fault, action and notable state.
const COVERAGE_SEEDS_MIN: usize = 100;

pub fn run(arguments: &Arguments) -> Result<bool> {
    let bug = arguments.bug.as_ref().map(|name| {
        let known = BUGS.iter().map(|bug| bug.name).collect::<Vec<_>>().join(", ");
        Bug::named(name).with_context(|| format!("there is no bug {name}; there are {known}"))
    });
    let log = arguments.log.as_ref().map(|filter| filter.parse()).transpose()?;
    let settings = Settings { bug: bug.transpose()?, log };
    if arguments.find_bugs {
        let bugs = BUGS.iter().copied().filter(|bug| settings.bug.is_none_or(|only| only == *bug));
        return Ok(!arguments.in_parallel(bugs, find).contains(&false));
    }
    let journal = Journal::open(arguments.journal.as_deref())?;
    let run = |seed, replays| {
        let mut outcome = run_seed(seed, &settings);
        // A seed takes several seconds, so a long run shows its progress.
        eprintln!(
            "seed {seed}: {}",
            outcome.violations.first().map_or("passed", |first| first.property)
        );
        if replays && let Err(error) = replay(settings.bug, &outcome) {
            outcome
                .violations
                .push(Violation { property: "determinism", detail: format!("{error:#}") });
        }
        journal.record(&outcome).map(|()| outcome)
    };
    let outcomes = match arguments.seed {
        Some(seed) if arguments.trace_only => {
            println!("{:016x}", run_seed(seed, &settings).trace_hash);
            return Ok(true);
        }
        Some(seed) => vec![run(seed, arguments.log.is_none())],
        None => {
            anyhow::ensure!(arguments.seeds(SEEDS).next().is_some(), "no seed matches the options");
            let seeds = arguments.seeds(SEEDS).filter(|seed| !journal.has(*seed));
            arguments.run_seeds(seeds, |seed| run(seed, arguments.replay))
        }
    };
    Ok(report(arguments, &outcomes.into_iter().collect::<Result<Vec<_>>>()?, &journal))
}

/// Searches for a seed that fails with a planted bug and passes without it; false if none does, or if it does not replay.
fn find(bug: Bug) -> bool {
    let settings = Settings { bug: Some(bug), log: None };
    let mut outcomes = (1..).zip(bug.seeds().map(|seed| run_seed(seed, &settings)));
    let passes_otherwise =
        |seed| run_seed(seed, &Settings { bug: None, log: None }).violations.is_empty();
    let is_found =
        |outcome: &Outcome| bug.is_revealed_by(outcome) && passes_otherwise(outcome.seed);
    let Some((tried, found)) = outcomes.find(|(_, outcome)| is_found(outcome)) else {
        println!("{} was NOT found", bug.name);
        return false;
    };
    println!(
        "{} was found by seed {}, attempt {tried}: {:?}",
        bug.name, found.seed, found.violations[0]
    );
    replay(Some(bug), &found).inspect_err(|error| println!("{error:#}")).is_ok()
}

/// Runs a seed again in another process, and compares the traces.
fn replay(bug: Option<Bug>, first: &Outcome) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--cluster", "--trace-only", "--seed", &first.seed.to_string()]);
    command.args(bug.iter().flat_map(|bug| ["--bug", bug.name]));
    let second = String::from_utf8(command.output()?.stdout)?;
    let (first, second) = (format!("{:016x}", first.trace_hash), second.trim());
    anyhow::ensure!(first == second, "the trace is {first}, but {second} in another process");
    Ok(())
}

/// Prints the failures and the coverage; false if the run has failed.
fn report(arguments: &Arguments, outcomes: &[Outcome], journal: &Journal) -> bool {
    let totals = journal.totals();
    let coverage = &totals.coverage;
    let failed: Vec<&Outcome> =
        outcomes.iter().filter(|outcome| !outcome.violations.is_empty()).collect();
    for (number, outcome) in failed.iter().enumerate() {
        arguments.show_failure(outcome.seed, &outcome.violations);
        if number < SHOWN_MAX {
            outcome.timeline.iter().for_each(|line| println!("  {line}"));
        }
    }
    println!("{coverage}");
    if let [only] = outcomes {
        println!("trace {:016x}", only.trace_hash);
    }
    let missing = if totals.seeds.len() >= COVERAGE_SEEDS_MIN && !arguments.is_filtered() {
        coverage.missing()
    } else {
        Vec::new()
    };
    if !missing.is_empty() {
        println!("the simulation FAILED to reach: {}", missing.join(", "));
    }
    if arguments.journal.is_some() {
        println!("the journal has {} seeds", totals.seeds.len());
    }
    let seeds = Vec::from_iter(&totals.failed);
    println!("{} failed: {seeds:?}", seeds.len());
    seeds.is_empty() && missing.is_empty()
}
