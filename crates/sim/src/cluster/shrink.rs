//! Reduces a failing run to the steps that its failure needs.
//!
//! Removing a step changes the order of all later tasks, so a smaller script can pass by chance. Each is therefore
//! tried with several schedules.

use crate::cluster::outcome::Outcome;
use crate::cluster::plan::Step;
use crate::cluster::run::Settings;
use std::collections::BTreeSet;

/// The maximum number of runs that are spent on shrinking one failure.
const RUNS_MAX: u64 = 120;
/// The schedules with which a script is tried in the first pass. Each further pass adds one.
const SCHEDULES_MIN: u64 = 1;
const SCHEDULES_MAX: u64 = 3;

/// A run that fails, with the settings that reproduce it.
pub struct FailingRun {
    pub settings: Settings,
    pub outcome: Outcome,
}

impl FailingRun {
    /// The steps that had begun before the violation.
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = self.settings.plan(self.outcome.seed).steps;
        steps.retain(|step| self.outcome.begun_steps.contains(&step.number));
        steps
    }
}

struct Shrinker<R> {
    best: FailingRun,
    property: &'static str,
    runs: u64,
    run: R,
}

/// Returns the run with the fewest steps that was found to violate the same property first.
pub fn shrink(failing: FailingRun, run: impl Fn(&Settings) -> Outcome) -> FailingRun {
    let Some(first) = failing.outcome.violations.first() else { return failing };
    let mut shrinker = Shrinker { property: first.property, best: failing, runs: 0, run };
    for schedules in SCHEDULES_MIN..=SCHEDULES_MAX {
        let mut size = shrinker.best.steps().len();
        while size > 0 {
            shrinker.remove_groups(size, schedules);
            size = if size == 1 { 0 } else { size.min(shrinker.best.steps().len()).div_ceil(2) };
        }
    }
    shrinker.best
}

impl<R: Fn(&Settings) -> Outcome> Shrinker<R> {
    /// Tries to remove each group of `size` steps. Steps of one kind are adjacent, since few kinds are usually needed.
    fn remove_groups(&mut self, size: usize, schedules: u64) {
        let mut steps = self.best.steps();
        steps.sort_by_key(|step| step.event);
        for group in steps.chunks(size) {
            let remaining_steps = self.best.steps();
            let kept = remaining_steps.iter().filter(|step| !group.contains(step));
            let kept = BTreeSet::from_iter(kept.map(|step| step.number));
            if kept.len() < remaining_steps.len() {
                self.attempt(&kept, schedules);
            }
        }
    }

    fn attempt(&mut self, steps: &BTreeSet<usize>, schedules: u64) {
        for _ in 0..schedules.min(RUNS_MAX - self.runs) {
            self.runs += 1;
            let steps = Some(steps.clone());
            let schedule = self.runs;
            let settings = Settings { steps, schedule, ..self.best.settings.clone() };
            let outcome = (self.run)(&settings);
            if outcome.violations.first().is_some_and(|first| first.property == self.property) {
                self.best = FailingRun { settings, outcome };
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::Violation;

    const SEED: u64 = 7;

    /// Fails with steps 2 and 9 in every second schedule, and for another reason with only step 2.
    fn run(settings: &Settings) -> Outcome {
        let begun_steps = BTreeSet::from_iter(settings.plan(SEED).steps.iter().map(|it| it.number));
        let property = match [2, 9].map(|number| begun_steps.contains(&number)) {
            [true, true] => settings.schedule.is_multiple_of(2).then_some("wanted"),
            [true, false] => Some("other"),
            _ => None,
        };
        Outcome {
            seed: SEED,
            violations: Vec::from_iter(
                property.map(|property| Violation { property, detail: String::new() }),
            ),
            timeline: Vec::new(),
            begun_steps,
            trace_hash: 0,
            coverage: Default::default(),
        }
    }

    #[test]
    fn keeps_the_steps_of_the_same_violation_and_reproduces_it() {
        let failing =
            FailingRun { settings: Settings::default(), outcome: run(&Settings::default()) };
        assert!(failing.steps().len() > 10);
        let shrunk = shrink(failing, run);
        assert_eq!(Vec::from_iter(shrunk.steps().iter().map(|step| step.number)), [2, 9]);
        assert_eq!(run(&shrunk.settings), shrunk.outcome);
    }
}
