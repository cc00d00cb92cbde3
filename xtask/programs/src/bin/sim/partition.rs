//! Seeds of one partition.

use crate::arguments::{Arguments, SHOWN_MAX};
use anyhow::{Context, Result};
use meridian_sim::partition::bug::Bug;
use meridian_sim::partition::outcome::Activity;
use meridian_sim::partition::world;

const SEEDS: usize = 200;

pub fn run(arguments: &Arguments) -> Result<bool> {
    let bug = arguments.bug.as_ref().map(|name| {
        let known = Bug::ALL.map(Bug::name).join(", ");
        Bug::from_name(name).with_context(|| format!("there is no bug {name}; there are {known}"))
    });
    let bug = bug.transpose()?;
    if let Some(seed) = arguments.seed {
        return Ok(one(arguments, seed, bug));
    }
    let mut outcomes = arguments.run_seeds(arguments.seeds(SEEDS), |seed| world::run(seed, bug));
    let mut activity = Activity::default();
    outcomes.iter().for_each(|outcome| activity.add(&outcome.activity));
    outcomes.retain(|outcome| !outcome.is_good());
    for outcome in outcomes.iter().take(SHOWN_MAX) {
        Arguments::show_failure(outcome.seed, &options(arguments), &outcome.violations);
    }
    println!("{activity}");
    let failed: Vec<u64> = outcomes.iter().map(|outcome| outcome.seed).collect();
    println!("{} failed: {failed:?}", failed.len());
    Ok(failed.is_empty())
}

fn one(arguments: &Arguments, seed: u64, bug: Option<Bug>) -> bool {
    if let Some(filter) = &arguments.log {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let outcome = world::run(seed, bug);
    if !outcome.is_good() {
        Arguments::show_failure(seed, &options(arguments), &outcome.violations);
    }
    println!("{}", outcome.activity);
    println!("history {:016x}", outcome.history_hash);
    if arguments.log.is_some() {
        return outcome.is_good();
    }
    let again = world::run(seed, bug);
    if again.history_hash != outcome.history_hash {
        println!("seed {seed} does not replay: {:016x} the second time", again.history_hash);
    }
    outcome.is_good() && again == outcome
}

/// The options that reproduce a run, apart from its seed.
fn options(arguments: &Arguments) -> Vec<String> {
    arguments.bug.iter().map(|bug| format!("--bug={bug}")).collect()
}
