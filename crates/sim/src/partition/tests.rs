//! Good seeds pass, planted bugs are found, a seed replays.

use super::bug::Bug;
use super::outcome::Activity;
use super::recorder::Counts;
use super::world::run;

/// Seeds that it may take at most to find a planted bug or a rare event.
const SEEDS_MAX: u64 = 1_000;

/// Runs seeds until one violates one of the properties.
fn find(bug: Bug, properties: &[&str]) {
    let found = (1..=SEEDS_MAX).find(|seed| run(*seed, Some(bug)).violates(properties));
    assert!(found.is_some(), "{} is not found by {SEEDS_MAX} seeds", bug.name());
}

#[test]
fn good_seeds_pass() {
    let mut activity = Activity::default();
    for seed in 1..=SEEDS_MAX {
        let outcome = run(seed, None);
        assert_eq!(outcome.violations, [], "seed {seed}");
        activity.add(&outcome.activity);
        let Counts { crashes, cuts, pauses, installs, releases, handovers, rebuilds, .. } =
            activity.counts;
        let happened =
            [crashes, cuts, pauses, installs, releases, handovers, rebuilds, activity.refused];
        // About one seed in twelve rebuilds a replica, and any change of timing moves those seeds.
        if seed >= 16 && happened.iter().all(|count| *count > 0) {
            return;
        }
    }
    panic!("too little happened: {activity}");
}

#[test]
fn a_seed_replays() {
    for seed in [3, 4] {
        assert_eq!(run(seed, None), run(seed, None));
    }
    assert_ne!(run(3, None).history_hash, run(4, None).history_hash);
}

#[test]
fn acknowledging_before_a_quorum_is_found() {
    find(Bug::AckBeforeQuorum, &["acknowledged-writes-survive", "linearizable"]);
}

#[test]
fn acknowledging_before_an_fsync_is_found() {
    find(Bug::AckBeforeFsync, &["acknowledged-writes-survive", "linearizable"]);
}

#[test]
fn a_tree_that_does_not_sync_its_list_of_files_is_found() {
    find(Bug::ListNotSynced, &["engine", "restart"]);
}

#[test]
fn a_merge_that_keeps_the_oldest_value_is_found() {
    find(Bug::OldestWins, &["replicas-agree", "linearizable"]);
}

#[test]
fn a_file_that_is_removed_while_it_is_read_is_found() {
    find(Bug::RemovedWhileRead, &["engine"]);
}

#[test]
fn a_load_that_is_shown_before_it_is_durable_is_found() {
    find(Bug::ShownTooEarly, &["engine"]);
}

#[test]
fn a_fence_by_term_is_found() {
    find(Bug::FenceByTerm, &["fence", "replicas-agree", "linearizable"]);
}

#[test]
fn answering_refused_conditions_at_once_is_found() {
    find(Bug::AnswersAtOnce, &["linearizable"]);
}

#[test]
fn a_lease_without_a_quorum_is_found() {
    find(Bug::LeaseWithoutQuorum, &["linearizable"]);
}

#[test]
fn a_lease_that_survives_a_transfer_is_found() {
    find(Bug::LeaseSurvivesTransfer, &["linearizable"]);
}

#[test]
fn a_lease_clock_that_ignores_a_pause_is_found() {
    find(Bug::LeaseIgnoresPause, &["linearizable"]);
}
