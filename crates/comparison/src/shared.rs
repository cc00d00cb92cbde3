//! The differences of a whole region. Every node keeps a copy, so that they outlast their coordinator.
//!
//! # Invariants
//!
//! - Only a completed comparison clears a difference, unless its table or the compared region is gone.
//! - The result with the higher version wins. Among equal versions, a difference wins, because a false difference only
//!   causes another comparison.
//!
//! Tested in `schedule.rs`.

use meridian_replica::messages::comparison::{Difference, SharedResult, Subject};
use std::collections::{BTreeMap, BTreeSet};

/// Limits the size of a summary.
const RESULTS_MAX: usize = 1_000;

#[derive(Default)]
pub struct SharedResults(BTreeMap<Subject, SharedResult>);

/// The part of a result that is shared.
pub fn shareable(result: Option<&Difference>) -> Option<Difference> {
    let mut difference = result.filter(|found| !found.is_repaired()).cloned();
    difference.iter_mut().for_each(Difference::remove_keys);
    difference
}

impl SharedResults {
    pub fn get(&self, subject: &Subject) -> Option<&SharedResult> {
        self.0.get(subject)
    }

    pub fn to_vec(&self) -> Vec<(Subject, SharedResult)> {
        Vec::from_iter(self.0.clone())
    }

    /// Records the result of this node's own comparison. Like `merge` and `follow`, it returns whether anything has
    /// changed.
    pub fn record(&mut self, subject: Subject, result: Option<&Difference>) -> bool {
        let known = self.0.get(&subject);
        let difference = shareable(result);
        let version = known.map_or(1, |it| it.version.saturating_add(1));
        known.and_then(|it| it.difference.as_ref()) != difference.as_ref()
            && self.merge(subject, SharedResult { version, difference })
    }

    pub fn merge(&mut self, subject: Subject, result: SharedResult) -> bool {
        let rank = |it: &SharedResult| (it.version, it.difference.is_some());
        let is_accepted = match self.0.get(&subject) {
            Some(known) => rank(&result) > rank(known),
            None if self.0.len() < RESULTS_MAX => true,
            None => result.difference.is_some() && self.evict_resolved_result(),
        };
        if is_accepted {
            self.0.insert(subject, result);
        }
        is_accepted
    }

    fn evict_resolved_result(&mut self) -> bool {
        let ended = self.0.iter().find(|(_, it)| it.difference.is_none());
        ended.map(|(subject, _)| *subject).is_some_and(|subject| self.0.remove(&subject).is_some())
    }

    /// Passes the differences of split partitions to their children, and forgets what is no longer compared. `all`
    /// has the region's subjects, each with the parent of its partition.
    pub fn follow(&mut self, all: &[(Subject, Option<u64>)]) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let current: BTreeSet<Subject> = all.iter().map(|(subject, _)| *subject).collect();
        let (kept, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut self.0).into_iter().partition(|(it, _)| current.contains(it));
        self.0 = kept;
        for (subject, parent) in all {
            let inherited =
                parent.and_then(|partition| gone.get(&Subject { partition, ..*subject }));
            if let Some(difference) = inherited.and_then(|it| it.difference.clone()) {
                self.merge(*subject, SharedResult { version: 0, difference: Some(difference) });
            }
        }
        !gone.is_empty()
    }
}
