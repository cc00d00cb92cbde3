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

#[test]
fn expiry_without_a_bound_in_bytes_is_found() {
    let bug = Bug::named("unbounded-expiry").unwrap();
    let mut outcomes = bug.runs().take(5).map(|(seed, settings)| run(seed, &settings));
    let found = outcomes.find(|it| bug.is_revealed_by(it)).expect("no seed finds it");
    let violations = format!("{:?}", found.violations);
    assert!(violations.contains("a command exceeds its bound in bytes"), "{violations}");
}
