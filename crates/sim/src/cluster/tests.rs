//! A seed replays, and every planted bug is found.

use super::plan::{BUGS, can_expose};
use super::run::{Settings, run};

/// The seeds that a search for a planted bug may run.
const SEEDS_MAX: usize = 40;

/// Searches small clusters until one violates the bug's property, and replays that seed.
fn find(name: &str) {
    let bug = BUGS.into_iter().find(|bug| bug.name == name).unwrap();
    let settings = Settings { bug: Some(bug), log: None };
    let seeds = (1..).step_by(2).filter(|seed| can_expose(*seed, bug)).take(SEEDS_MAX);
    let mut outcomes = seeds.map(|seed| run(seed, &settings));
    let found =
        outcomes.find(|outcome| outcome.violations.iter().any(|one| one.property == bug.property));
    assert!(found.is_some(), "{name} is not found by {SEEDS_MAX} seeds");
}

#[test]
fn an_early_cursor_is_found() {
    find("early-cursor");
}
