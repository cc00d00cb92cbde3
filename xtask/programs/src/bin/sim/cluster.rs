//! Seeds of a whole cluster.

use crate::arguments::{Arguments, SHOWN_MAX};
use anyhow::{Context, Result};
use meridian_sim::Violation;
use meridian_sim::cluster::outcome::{Coverage, Outcome};
use meridian_sim::cluster::plan::{BUGS, can_expose};
use meridian_sim::cluster::run::{Settings, run as run_seed};
use std::process::Command;

const SEEDS: usize = 20;

pub fn run(arguments: &Arguments) -> Result<bool> {
    let bug = arguments.bug.as_ref().map(|name| {
        let known = BUGS.map(|bug| bug.name).join(", ");
        let bug = BUGS.into_iter().find(|bug| bug.name == name);
        bug.with_context(|| format!("there is no bug {name}; there are {known}"))
    });
    let log = arguments.log.as_ref().map(|filter| filter.parse()).transpose()?;
    let settings = Settings { bug: bug.transpose()?, log };
    let run = |seed, replays| {
        let mut outcome = run_seed(seed, &settings);
        if replays && let Err(error) = replay(arguments, &outcome) {
            outcome
                .violations
                .push(Violation { property: "determinism", detail: format!("{error:#}") });
        }
        outcome
    };
    let outcomes = match arguments.seed {
        Some(seed) if arguments.trace_only => {
            println!("{:016x}", run(seed, false).trace_hash);
            return Ok(true);
        }
        Some(seed) => vec![run(seed, arguments.log.is_none())],
        None => {
            let is_wanted = |seed: &u64| settings.bug.is_none_or(|bug| can_expose(*seed, bug));
            arguments.run_seeds(SEEDS, is_wanted, |seed| run(seed, arguments.replay))
        }
    };
    Ok(report(arguments, &outcomes))
}

/// Runs a seed again in another process, and compares the traces.
fn replay(arguments: &Arguments, first: &Outcome) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--cluster", "--trace-only", "--seed", &first.seed.to_string()]);
    command.args(arguments.bug.iter().flat_map(|bug| ["--bug", bug]));
    let second = String::from_utf8(command.output()?.stdout)?;
    let (first, second) = (format!("{:016x}", first.trace_hash), second.trim());
    anyhow::ensure!(first == second, "the trace is {first}, but {second} in another process");
    Ok(())
}

/// Prints the failures and the coverage; false if the run has failed.
fn report(arguments: &Arguments, outcomes: &[Outcome]) -> bool {
    let mut coverage = Coverage::default();
    outcomes.iter().for_each(|outcome| coverage.add(&outcome.coverage));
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
    let missing = if arguments.coverage { coverage.missing() } else { Vec::new() };
    if !missing.is_empty() {
        println!("the simulation FAILED to reach: {}", missing.join(", "));
    }
    let seeds: Vec<u64> = failed.iter().map(|outcome| outcome.seed).collect();
    println!("{} failed: {seeds:?}", seeds.len());
    seeds.is_empty() && missing.is_empty()
}
