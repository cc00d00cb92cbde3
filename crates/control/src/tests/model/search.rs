//! Visits every reachable state.
//!
//! Delayed proposals and stale views are not part of a state. Each state instead collects the [`Past`] of all paths to
//! it, and is visited again when that grows. This covers any number of delays and redeliveries. It can also combine the
//! proposals of two paths, which adds behavior but hides none.

use super::groups::Command;
use super::proposers::Model;
use super::sets::Past;
use super::world::{Action, World};
use super::{Bounds, Fault, Fence, REGIONS, Start, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// Steps that keep raising the revision never repeat a state, so the length of the history reveals them.
const GLOBAL_STATES_MAX: u64 = 60;

struct Visit {
    world: World,
    past: Past,
    reached_by: Option<(usize, Action)>,
    /// The states to which it progresses by itself.
    progress: Vec<usize>,
}

pub(super) struct Search {
    model: Model,
    visits: Vec<Visit>,
    /// The first trace to each violation.
    pub violations: BTreeMap<Violation, String>,
}

impl Search {
    pub fn new(start: Start, removed: Option<Fence>) -> Search {
        let mut model = Model::default();
        model.groups.removed = removed;
        let mut world = model.first_world();
        let mut past = Past::default();
        let bounds = Bounds::new(3, 3, u8::MAX, Fault::None);
        for wanted in [None].into_iter().chain(start.script()) {
            loop {
                let found = model.transitions(&world, &mut past, bounds);
                let request = found.iter().find(|it| match it.action {
                    Action::Commit(id) => {
                        wanted.is_some() && model.groups.proposals[id].request == wanted
                    }
                    _ => false,
                });
                let Some(taken) = request.or(found.iter().find(|it| it.is_progress)) else {
                    assert_eq!(wanted, None, "the request is refused");
                    break;
                };
                world = taken.next.unwrap();
                if request.is_some() {
                    break;
                }
            }
        }
        world.requests = 0;
        let visits = vec![Visit { world, past, reached_by: None, progress: Vec::new() }];
        Search { model, visits, violations: BTreeMap::new() }
    }

    /// Returns the number of states. Stops when it finds `wanted`, or without that at any violation.
    pub fn run(&mut self, bounds: Bounds, wanted: Option<Violation>) -> usize {
        let mut ids = BTreeMap::from([(self.visits[0].world, 0)]);
        let mut queue = BTreeSet::from([(0, 0)]);
        while let Some((_, id)) = queue.pop_first() {
            if self.violations.keys().any(|found| wanted.is_none_or(|it| it == *found)) {
                return ids.len();
            }
            let Visit { world, mut past, .. } = self.visits[id];
            let found = self.model.transitions(&world, &mut past, bounds);
            self.visits[id].past = past;
            self.visits[id].progress.clear();
            if let Err(violation) = self.model.check(&world, !found.iter().any(|it| it.is_progress))
            {
                self.report(violation, id, None);
                continue;
            }
            let history = self.model.groups.globals[world.global].depth;
            assert!(history < GLOBAL_STATES_MAX, "the steps never end:\n{}", self.trace(id, None));
            for transition in found {
                let world = match transition.next {
                    Ok(world) => world,
                    Err(violation) => {
                        self.report(violation, id, Some(transition.action));
                        continue;
                    }
                };
                let next = *ids.entry(world).or_insert(self.visits.len());
                if next == self.visits.len() {
                    let past = Past::default();
                    let reached_by = Some((id, transition.action));
                    self.visits.push(Visit { world, past, reached_by, progress: Vec::new() });
                }
                let known = self.visits[next].past;
                self.model.sets.merge(&mut self.visits[next].past, past);
                if self.visits[next].past != known {
                    queue.insert((self.rank(&world), next));
                }
                if transition.is_progress {
                    self.visits[id].progress.push(next);
                }
            }
        }
        if let Some(id) = self.behind_a_cycle() {
            self.report(Violation::Endless, id, None);
        }
        ids.len()
    }

    /// Approximates a topological order, so that few states are visited twice.
    fn rank(&self, world: &World) -> u64 {
        let groups = &self.model.groups;
        let followed = |region: usize| groups.catalogs[world.catalogs[region]].state.followed;
        let history = groups.globals[world.global].depth;
        (u64::from(world.requests) << 48)
            + (history << 32)
            + followed(0)
            + followed(1)
            + followed(2)
    }

    /// A state that remains when those to which nothing progresses are removed repeatedly.
    fn behind_a_cycle(&self) -> Option<usize> {
        let mut incoming = vec![0_usize; self.visits.len()];
        self.visits.iter().flat_map(|it| &it.progress).for_each(|next| incoming[*next] += 1);
        let mut free: Vec<usize> = (0..incoming.len()).filter(|id| incoming[*id] == 0).collect();
        while let Some(id) = free.pop() {
            for &next in &self.visits[id].progress {
                incoming[next] -= 1;
                free.extend((incoming[next] == 0).then_some(next));
            }
        }
        incoming.iter().position(|count| *count > 0)
    }

    fn report(&mut self, violation: Violation, id: usize, last: Option<Action>) {
        if !self.violations.contains_key(&violation) {
            self.violations.insert(violation, self.trace(id, last));
        }
    }

    fn trace(&self, mut id: usize, last: Option<Action>) -> String {
        let mut lines = Vec::from_iter(last.map(|action| self.describe(action)));
        while let Some((previous, action)) = self.visits[id].reached_by {
            let global = self.visits[id].world.global;
            if global != self.visits[previous].world.global {
                let global = &self.model.groups.globals[global];
                lines.push(format!(
                    "  revision {}: {:?}",
                    global.state.revision(),
                    global.record.status
                ));
            }
            lines.push(self.describe(action));
            id = previous;
        }
        lines.reverse();
        lines.join("\n")
    }

    fn describe(&self, action: Action) -> String {
        match action {
            Action::Commit(id) => match &self.model.groups.proposals[id].command {
                Command::Global(command) => format!("global: {command:?}"),
                Command::Region(region, command) => {
                    format!("{}: {command:?}", REGIONS[usize::from(region.unwrap().number) - 1])
                }
            },
            Action::Send { from, to } => format!("{} sends to {}", REGIONS[from], REGIONS[to]),
            Action::Lose(region) => format!("{} is Lost", REGIONS[region]),
            Action::Refound(region) => format!("{} is Lost with the global group", REGIONS[region]),
            Action::Return(region) => format!("{} is Active again", REGIONS[region]),
        }
    }
}
