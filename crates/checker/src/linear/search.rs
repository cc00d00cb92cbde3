//! The search for a linearization of a planned history.
//!
//! # Invariants
//!
//! - `done` of a configuration names only steps that are open.
//! - A read takes effect as soon as the state matches, which never excludes a valid linearization.
//!
//! Tested through `linear/tests.rs`.

use std::collections::BTreeSet;

use super::Decision;
use super::plan::{Effect, Event, NEVER, Plan};
use crate::history::State;

/// One way to explain everything that has returned so far.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    state: State,
    /// Open steps that have taken effect, ascending.
    done: Vec<usize>,
}

impl Configuration {
    fn is_applied(&self, step: usize) -> bool {
        self.done.binary_search(&step).is_ok()
    }

    fn mark_applied(&mut self, step: usize) {
        if let Err(index) = self.done.binary_search(&step) {
            self.done.insert(index, step);
        }
    }

    fn remove_applied(&mut self, step: usize) {
        if let Ok(index) = self.done.binary_search(&step) {
            self.done.remove(index);
        }
    }
}

/// The state of the search.
pub(super) struct Search<'a> {
    plan: &'a Plan,
    open: BTreeSet<usize>,
    closed: Vec<bool>,
    steps_left: u64,
}

impl<'a> Search<'a> {
    pub(super) fn new(plan: &'a Plan, steps_max: u64) -> Self {
        let closed = vec![false; plan.steps.len()];
        Search { plan, open: BTreeSet::new(), closed, steps_left: steps_max }
    }

    pub(super) fn run(mut self, initial: State) -> Decision {
        let mut configurations =
            BTreeSet::from([Configuration { state: initial, done: Vec::new() }]);
        for &(_, event, step) in &self.plan.events {
            match event {
                Event::Open => {
                    self.open.insert(step);
                    if self.plan.steps[step].effect.new_state().is_none() {
                        configurations = configurations
                            .into_iter()
                            .map(|configuration| self.with_reads_applied(configuration))
                            .collect();
                    }
                }
                Event::Close => {
                    let Some(next) = self.close(&configurations, step) else {
                        return Decision::OutOfBudget;
                    };
                    if next.is_empty() {
                        return Decision::Unexplained;
                    }
                    configurations = next;
                }
            }
        }
        Decision::Explained
    }

    /// Every configuration in which `target` has taken effect; `None` when the budget is spent.
    fn close(
        &mut self,
        configurations: &BTreeSet<Configuration>,
        target: usize,
    ) -> Option<BTreeSet<Configuration>> {
        let mut result = BTreeSet::new();
        let mut seen: BTreeSet<Configuration> = BTreeSet::new();
        let mut work: Vec<Configuration> = configurations.iter().cloned().collect();
        while let Some(configuration) = work.pop() {
            self.steps_left = self.steps_left.checked_sub(1)?;
            if configuration.is_applied(target) {
                result.insert(configuration);
            } else if seen.insert(configuration.clone()) {
                let next: Vec<usize> = self
                    .open
                    .iter()
                    .copied()
                    .filter(|step| self.can_apply(&configuration, *step, target))
                    .collect();
                work.extend(
                    next.into_iter().map(|step| self.with_step_applied(&configuration, step)),
                );
            }
        }
        self.open.remove(&target);
        self.closed[target] = true;
        Some(
            result
                .into_iter()
                .map(|mut configuration| {
                    configuration.remove_applied(target);
                    configuration
                })
                .collect(),
        )
    }

    /// Whether the step can be the next to change the key, on the way to `target`.
    fn can_apply(&self, configuration: &Configuration, step: usize, target: usize) -> bool {
        if configuration.is_applied(step) {
            return false;
        }
        let fits = match self.plan.steps[step].effect {
            Effect::Read(_) | Effect::Differs(_) => false,
            // An unread write is needed only if it is the target, or to satisfy an `Effect::Differs`.
            Effect::Write(_) if self.plan.unread.contains(&step) => {
                step == target || self.plan.has_differs
            }
            Effect::Write(_) => true,
            Effect::Swap(expected, _) => expected == configuration.state,
        };
        fits && self.readers_have_run(configuration, step)
    }

    /// A state that cannot recur may be overwritten only after all steps that need it have taken effect.
    fn readers_have_run(&self, configuration: &Configuration, by: usize) -> bool {
        let Some(readers) = self.plan.readers.get(&configuration.state) else { return true };
        readers.iter().all(|reader| {
            *reader == by || self.closed[*reader] || configuration.is_applied(*reader)
        })
    }

    fn with_step_applied(&self, configuration: &Configuration, step: usize) -> Configuration {
        let mut next = configuration.clone();
        let effect = self.plan.steps[step].effect;
        if matches!(effect, Effect::Write(_)) && !self.plan.has_differs {
            // Unread writes are linearized directly before this one, which hides them.
            for hidden in self.open.iter().filter(|open| self.plan.unread.contains(open)) {
                if self.plan.steps[*hidden].deadline != NEVER {
                    next.mark_applied(*hidden);
                }
            }
        }
        next.mark_applied(step);
        if let Some(state) = effect.new_state() {
            next.state = state;
        }
        self.with_reads_applied(next)
    }

    /// Lets every open step that only observes the key take effect, if the state matches.
    fn with_reads_applied(&self, mut configuration: Configuration) -> Configuration {
        for step in &self.open {
            let fits = match self.plan.steps[*step].effect {
                Effect::Read(state) => state == configuration.state,
                Effect::Differs(state) => state != configuration.state,
                Effect::Write(_) | Effect::Swap(..) => false,
            };
            if fits {
                configuration.mark_applied(*step);
            }
        }
        configuration
    }
}
