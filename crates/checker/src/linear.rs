//! Linearizability of one key, by just-in-time search (Wing and Gong; Lowe, "Testing for
//! linearizability", 2017).
//!
//! The search visits invocations and returns in time order, and keeps every *configuration* that can explain the
//! observations so far: the state of the key, and the open calls that have already taken effect. Calls take effect only
//! when some call must return, and only as many as are needed.
//!
//! The search is fast because drills write each value once. A state that cannot recur may be overwritten only after all
//! its readers have taken effect. A write that is read must take effect before its first reader returns, and an unknown
//! write that is never read can be omitted.
//!
//! # Invariants
//!
//! - Every optimization preserves a valid linearization if one exists, so a violation is never a
//!   false alarm.
//! - The search never exceeds its budget. If it would, the verdict is [`Verdict::Undecided`].
//!
//! Tested by `linear/tests.rs`: known histories and generated ones.

mod plan;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use crate::history::{Operation, Reply, State};

/// Steps that [`check_keys`] spends on one key before it gives up.
pub const SEARCH_STEPS_MAX: u64 = 5_000_000;

/// The call at which a history stops being linearizable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// The history index of the earliest-returning call that no order explains together with the earlier observations.
    pub operation: usize,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no order explains the answer of call {}", self.operation)
    }
}

/// Whether a single register could have produced a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    Violated(Violation),
    /// The search exhausted its budget.
    Undecided,
}

/// Checks the history of one key that held `initial` before it.
///
/// `steps_max` bounds the work.
pub fn check_register(initial: State, history: &[Operation], steps_max: u64) -> Verdict {
    match decide(initial, history, steps_max) {
        Decision::Explained => Verdict::Linearizable,
        Decision::OutOfBudget => Verdict::Undecided,
        Decision::Unexplained => Verdict::Violated(first_violation(initial, history, steps_max)),
    }
}

/// Checks many keys, each with its initial state. Returns the verdicts of the keys that do not pass.
pub fn check_keys<K: Ord + Clone>(
    histories: &BTreeMap<K, (State, Vec<Operation>)>,
) -> BTreeMap<K, Verdict> {
    histories
        .iter()
        .map(|(key, (initial, history))| {
            (key.clone(), check_register(*initial, history, SEARCH_STEPS_MAX))
        })
        .filter(|(_, verdict)| *verdict != Verdict::Linearizable)
        .collect()
}

enum Decision {
    Explained,
    Unexplained,
    OutOfBudget,
}

fn decide(initial: State, history: &[Operation], steps_max: u64) -> Decision {
    match plan::Plan::new(initial, history) {
        Ok(plan) => search::Search::new(&plan, steps_max).run(initial),
        Err(plan::SelfContradiction) => Decision::Unexplained,
    }
}

/// Finds the earliest return that makes the history non-linearizable. The search itself looks ahead
/// and therefore fails early, but the reader of a report needs the call that exposed the violation.
fn first_violation(initial: State, history: &[Operation], steps_max: u64) -> Violation {
    let mut returns: Vec<usize> =
        (0..history.len()).filter(|index| history[*index].reply != Reply::Unknown).collect();
    returns.sort_unstable_by_key(|index| (history[*index].completed, *index));
    let explained = |count: &usize| {
        let end = history[returns[*count]].completed;
        match decide(initial, &history_until(history, end), steps_max) {
            Decision::Explained | Decision::OutOfBudget => true,
            Decision::Unexplained => false,
        }
    };
    let counts: Vec<usize> = (0..returns.len()).collect();
    let first = counts.partition_point(explained).min(returns.len().saturating_sub(1));
    Violation { operation: returns.get(first).copied().unwrap_or(0) }
}

/// Returns the history up to a time. Calls that were still open then have an unknown outcome.
fn history_until(history: &[Operation], end: u64) -> Vec<Operation> {
    history
        .iter()
        .filter(|operation| operation.invoked <= end)
        .map(|operation| match operation.reply {
            Reply::Unknown => *operation,
            Reply::Got(_) | Reply::Done | Reply::Refused(_) | Reply::Failed => {
                let open = operation.completed > end;
                Operation {
                    reply: if open { Reply::Unknown } else { operation.reply },
                    ..*operation
                }
            }
        })
        .collect()
}
