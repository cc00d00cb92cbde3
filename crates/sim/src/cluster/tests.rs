//! The simulation finds a planted bug, and the seed that finds it replays.
//!
//! A seed takes several seconds, so `cargo xtask ci` runs the good seeds as a step of their own, and
//! the soak searches for the other planted bugs.

use super::plan::{BUGS, seeds_for};
use super::run::{Settings, run};

#[test]
fn a_planted_bug_is_found_and_replays() {
    let bug = BUGS.into_iter().find(|bug| bug.name == "early-cursor").unwrap();
    let settings = Settings { bug: Some(bug), log: None };
    let mut outcomes = seeds_for(bug).map(|seed| run(seed, &settings));
    let found = outcomes.find(|outcome| outcome.violates(bug.property)).expect("no seed finds it");
    assert_eq!(run(found.seed, &settings), found);
}
