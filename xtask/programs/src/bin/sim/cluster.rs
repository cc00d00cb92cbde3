//! Seeds of a whole cluster.

use crate::arguments::{Arguments, SHOWN_MAX};
use crate::journal::Journal;
use anyhow::{Context, Result};
use meridian_sim::Violation;
use meridian_sim::cluster::Event;
use meridian_sim::cluster::bugs::{BUGS, Bug};
use meridian_sim::cluster::outcome::Outcome;
use meridian_sim::cluster::run::{Settings, run as run_seed};
use meridian_sim::cluster::shrink::{FailingRun, shrink};
use std::process::Command;

const SEEDS: usize = 20;
/// A run of this many seeds must reach every fault, action and notable state.
const COVERAGE_SEEDS_MIN: usize = 1_000;

pub fn run(arguments: &Arguments) -> Result<bool> {
    let bug = arguments.bug.as_ref().map(|name| {
        let known = BUGS.iter().map(|bug| bug.name).collect::<Vec<_>>().join(", ");
        Bug::named(name).with_context(|| format!("there is no bug {name}; there are {known}"))
    });
    let log = arguments.log.as_ref().map(|filter| filter.parse()).transpose()?;
    let steps = arguments.steps.as_ref().map(|numbers| numbers.iter().copied().collect());
    let settings = Settings { bug: bug.transpose()?, log, steps, schedule: arguments.schedule };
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
        if replays && let Err(error) = replay(&settings, &outcome) {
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
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>>>()?;
    show_failures(arguments, &settings, &outcomes);
    Ok(report(arguments, &outcomes, &journal))
}

/// Searches for a seed that fails with a planted bug and passes without it; false if none does, or if it does not replay.
fn find(bug: Bug) -> bool {
    let mut outcomes = (1..).zip(bug.runs().map(|(seed, it)| (run_seed(seed, &it), it)));
    let is_found = |outcome: &Outcome, settings: &Settings| {
        let without_bug = Settings { bug: None, ..settings.clone() };
        bug.is_revealed_by(outcome) && run_seed(outcome.seed, &without_bug).violations.is_empty()
    };
    let Some((tried, (found, settings))) = outcomes.find(|(_, run)| is_found(&run.0, &run.1))
    else {
        println!("{} was NOT found", bug.name);
        return false;
    };
    println!(
        "{} was found by seed {}, attempt {tried}: {:?}",
        bug.name, found.seed, found.violations[0]
    );
    replay(&settings, &found).inspect_err(|error| println!("{error:#}")).is_ok()
}

/// The options that reproduce a run, apart from its seed.
fn options(settings: &Settings) -> Vec<String> {
    let mut options = vec!["--cluster".to_owned()];
    options.extend(settings.bug.map(|bug| format!("--bug={}", bug.name)));
    options.extend((settings.schedule > 0).then(|| format!("--schedule={}", settings.schedule)));
    if let Some(steps) = &settings.steps {
        let numbers = Vec::from_iter(steps.iter().map(usize::to_string)).join(",");
        options.push(format!("--steps{}{numbers}", if steps.is_empty() { "" } else { "=" }));
    }
    options
}

/// Runs a seed again in another process, and compares the traces.
fn replay(settings: &Settings, first: &Outcome) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--trace-only", "--seed", &first.seed.to_string()]).args(options(settings));
    let second = String::from_utf8(command.output()?.stdout)?;
    let first = format!("{:016x}", first.trace_hash);
    let second = second.trim();
    anyhow::ensure!(first == second, "the trace is {first}, but {second} in another process");
    Ok(())
}

/// Prints the first failures shrunk and in full, and the violations of the others.
fn show_failures(arguments: &Arguments, settings: &Settings, outcomes: &[Outcome]) {
    let mut failed = outcomes.iter().filter(|outcome| !outcome.violations.is_empty());
    let is_replay = settings.log.is_some() || settings.steps.is_some();
    let shown = arguments.in_parallel(failed.by_ref().take(SHOWN_MAX), |outcome| {
        let failing = FailingRun { settings: settings.clone(), outcome: outcome.clone() };
        if arguments.no_shrink || is_replay || outcome.violations[0].property == "determinism" {
            return failing;
        }
        eprintln!("seed {}: shrinking its {} steps", outcome.seed, failing.steps().len());
        shrink(failing, |settings| run_seed(outcome.seed, settings))
    });
    for failing in shown {
        let FailingRun { settings, outcome } = &failing;
        Arguments::show_failure(outcome.seed, &options(settings), &outcome.violations);
        let plan = settings.plan(outcome.seed);
        let steps = failing.steps();
        let setting = Vec::from_iter(plan.enabled_events().map(Event::name)).join(", ");
        println!("  nodes {:?}; {setting}; {} steps:", plan.nodes, steps.len());
        steps.iter().for_each(|step| println!("    {step}"));
        println!("  timeline:");
        outcome.timeline.iter().for_each(|line| println!("  {line}"));
    }
    for outcome in failed {
        Arguments::show_failure(outcome.seed, &options(settings), &outcome.violations);
    }
}

/// Prints the coverage; false if the run has failed.
fn report(arguments: &Arguments, outcomes: &[Outcome], journal: &Journal) -> bool {
    let totals = journal.totals();
    let coverage = &totals.coverage;
    println!("{coverage}");
    if arguments.pairs {
        coverage.describe_pairs().iter().for_each(|line| println!("  {line}"));
    }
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
