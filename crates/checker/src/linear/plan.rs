//! Prepares a history for the search, by turning its calls into effects with deadlines, in time order.
//!
//! # Invariants
//!
//! - Dropping a call does not change the verdict: the call had no effect, observed nothing, or was
//!   not observable.
//! - A deadline only moves earlier, to the return of a reader that needs the effect.
//!
//! Tested through `linear/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Call, Operation, Reply, State};

/// Deadline of an effect that need not happen at all.
pub(super) const NEVER: u64 = u64::MAX;

/// What a call writes to the key, or observes about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The key had this state.
    Read(State),
    /// The key had a different state.
    Differs(State),
    /// The key gets this state.
    Write(State),
    /// The key had the first state, and gets the second.
    Swap(State, State),
}

impl Effect {
    /// The state that the effect writes, if it writes one.
    pub(super) fn new_state(self) -> Option<State> {
        match self {
            Effect::Read(_) | Effect::Differs(_) => None,
            Effect::Write(new) | Effect::Swap(_, new) => Some(new),
        }
    }

    /// The state that the key must have for the effect, if only one state is possible.
    pub(super) fn required_state(self) -> Option<State> {
        match self {
            Effect::Read(state) | Effect::Swap(state, _) => Some(state),
            Effect::Write(_) | Effect::Differs(_) => None,
        }
    }
}

/// A call for which the search must find a linearization point.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) effect: Effect,
    pub(super) invoked: u64,
    /// The time by which it must have taken effect, or [`NEVER`].
    pub(super) deadline: u64,
}

/// The start or end of a step's interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// A step may take effect from here.
    Open,
    /// A step must have taken effect.
    Close,
}

/// A condition failed although its response reported exactly the expected state.
pub(super) struct SelfContradiction;

/// The steps of a history, with precomputed facts that prune the search.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// Opens and closes, by time; at equal times opens come first, so that touching calls overlap.
    pub(super) events: Vec<(u64, Event, usize)>,
    /// For each state that is written only once, the steps that need it.
    pub(super) readers: BTreeMap<State, Vec<usize>>,
    /// The steps that write a state which no step needs and no other step writes.
    pub(super) unread: BTreeSet<usize>,
    /// Whether any step is an [`Effect::Differs`].
    pub(super) has_differs: bool,
}

impl Plan {
    pub(super) fn new(initial: State, history: &[Operation]) -> Result<Plan, SelfContradiction> {
        let mut steps = Vec::with_capacity(history.len());
        for operation in history {
            if let Some(effect) = effect_of(operation)? {
                let deadline = match operation.reply {
                    Reply::Unknown => NEVER,
                    Reply::Got(_) | Reply::Done | Reply::Refused(_) | Reply::Failed => {
                        operation.completed.min(NEVER - 1)
                    }
                };
                steps.push(Step { effect, invoked: operation.invoked, deadline });
            }
        }
        let has_differs = steps.iter().any(|step| matches!(step.effect, Effect::Differs(_)));
        let written_once = states_written_once(initial, &steps);
        tighten_deadlines(&mut steps, &written_once);
        let steps = without_unread_unknown_writes(steps, &written_once, has_differs);
        Ok(Plan::of_steps(steps, &written_once, has_differs))
    }

    fn of_steps(steps: Vec<Step>, written_once: &BTreeSet<State>, has_differs: bool) -> Plan {
        let mut readers: BTreeMap<State, Vec<usize>> =
            written_once.iter().map(|state| (*state, Vec::new())).collect();
        for (index, step) in steps.iter().enumerate() {
            let required = step.deadline != NEVER;
            if let Some(list) =
                step.effect.required_state().and_then(|state| readers.get_mut(&state))
                && required
            {
                list.push(index);
            }
        }
        let needed: BTreeSet<State> =
            steps.iter().filter_map(|step| step.effect.required_state()).collect();
        let unread = steps
            .iter()
            .enumerate()
            .filter(|(_, step)| match step.effect {
                Effect::Write(state) => written_once.contains(&state) && !needed.contains(&state),
                Effect::Read(_) | Effect::Differs(_) | Effect::Swap(..) => false,
            })
            .map(|(index, _)| index)
            .collect();
        let mut events = Vec::with_capacity(steps.len() * 2);
        for (index, step) in steps.iter().enumerate() {
            events.push((step.invoked, Event::Open, index));
            if step.deadline != NEVER {
                events.push((step.deadline.max(step.invoked), Event::Close, index));
            }
        }
        events.sort_unstable();
        Plan { steps, events, readers, unread, has_differs }
    }
}

fn effect_of(operation: &Operation) -> Result<Option<Effect>, SelfContradiction> {
    Ok(match (operation.call, operation.reply) {
        (_, Reply::Failed) | (Call::Get, Reply::Unknown | Reply::Done | Reply::Refused(_)) => None,
        (Call::Get, Reply::Got(state)) => Some(Effect::Read(state)),
        (Call::Put(_) | Call::PutIf { .. }, Reply::Got(_)) | (Call::Put(_), Reply::Refused(_)) => {
            None
        }
        (Call::Put(new), Reply::Done | Reply::Unknown) => Some(Effect::Write(new)),
        (Call::PutIf { expected, new }, Reply::Done | Reply::Unknown) => {
            Some(Effect::Swap(expected, new))
        }
        (Call::PutIf { expected, .. }, Reply::Refused(Some(actual))) if actual == expected => {
            return Err(SelfContradiction);
        }
        (Call::PutIf { .. }, Reply::Refused(Some(actual))) => Some(Effect::Read(actual)),
        (Call::PutIf { expected, .. }, Reply::Refused(None)) => Some(Effect::Differs(expected)),
    })
}

/// Returns the states that are written exactly once. The initial state counts as one write.
fn states_written_once(initial: State, steps: &[Step]) -> BTreeSet<State> {
    let mut write_counts: BTreeMap<State, u32> = BTreeMap::from([(initial, 1)]);
    for state in steps.iter().filter_map(|step| step.effect.new_state()) {
        *write_counts.entry(state).or_insert(0) += 1;
    }
    write_counts.into_iter().filter(|(_, count)| *count == 1).map(|(state, _)| state).collect()
}

/// Moves each deadline to the first return of a step that needs the effect, along chains of swaps.
fn tighten_deadlines(steps: &mut [Step], written_once: &BTreeSet<State>) {
    let writer_of: BTreeMap<State, usize> = steps
        .iter()
        .enumerate()
        .filter_map(|(index, step)| step.effect.new_state().map(|state| (state, index)))
        .filter(|(state, _)| written_once.contains(state))
        .collect();
    let mut work: Vec<usize> = (0..steps.len()).collect();
    while let Some(index) = work.pop() {
        let deadline = steps[index].deadline;
        let Some(&writer) =
            steps[index].effect.required_state().and_then(|state| writer_of.get(&state))
        else {
            continue;
        };
        if writer != index && deadline < steps[writer].deadline {
            steps[writer].deadline = deadline;
            work.push(writer);
        }
    }
}

/// Drops the unknown writes that no step needs, because a linearization remains valid without them. An
/// [`Effect::Differs`] may need any write, so all are kept if there is one.
fn without_unread_unknown_writes(
    steps: Vec<Step>,
    written_once: &BTreeSet<State>,
    has_differs: bool,
) -> Vec<Step> {
    if has_differs {
        return steps;
    }
    let needed_states: BTreeSet<State> =
        steps.iter().filter_map(|step| step.effect.required_state()).collect();
    steps
        .into_iter()
        .filter(|step| match step.effect.new_state() {
            Some(state) if step.deadline == NEVER => {
                !written_once.contains(&state) && needed_states.contains(&state)
            }
            Some(_) | None => true,
        })
        .collect()
}
