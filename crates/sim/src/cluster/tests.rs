//! The simulation finds a planted bug, and the seed that finds it replays.
//!
//! A seed takes several seconds, so `cargo xtask test --checks` runs the good seeds as a step of their own, and
//! the soak searches for the other planted bugs.

use super::bugs::Bug;
use super::run::run;

#[test]
fn a_planted_bug_is_found_and_replays() {
    let bug = Bug::named("early-cursor").unwrap();
    let mut outcomes = bug.runs().map(|(seed, settings)| (run(seed, &settings), settings));
    let (found, settings) =
        outcomes.find(|(it, _)| bug.is_revealed_by(it)).expect("no seed finds it");
    assert_eq!(run(found.seed, &settings), found);
}
