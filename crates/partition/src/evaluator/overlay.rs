//! The states that the evaluator has produced and that the engine does not hold yet.

use meridian_base::Sequence;
use std::collections::{BTreeMap, VecDeque};

/// The newest state of each key that has an unapplied mutation.
pub(super) struct Overlay<T> {
    states: BTreeMap<Vec<u8>, (Sequence, T)>,
    order: VecDeque<(Sequence, Vec<u8>)>,
}

impl<T> Default for Overlay<T> {
    fn default() -> Self {
        Overlay { states: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<T> Overlay<T> {
    /// Returns the sequence of the batch that last wrote a key, and the key's state.
    pub(super) fn get(&self, key: &[u8]) -> Option<(Sequence, &T)> {
        self.states.get(key).map(|(sequence, state)| (*sequence, state))
    }

    /// Returns the greatest key.
    pub(super) fn last_key(&self) -> Option<&[u8]> {
        self.states.last_key_value().map(|(key, _)| key.as_slice())
    }

    /// Adds a state. Sequences must not decrease.
    pub(super) fn put(&mut self, key: Vec<u8>, sequence: Sequence, state: T) {
        debug_assert!(
            self.order.back().is_none_or(|(last, _)| *last <= sequence),
            "the overlay's sequences decreased"
        );
        self.order.push_back((sequence, key.clone()));
        self.states.insert(key, (sequence, state));
    }

    /// Removes the states of the batches up to `upto`, which the engine now holds.
    pub(super) fn record_applied(&mut self, upto: Sequence) {
        while self.order.front().is_some_and(|(sequence, _)| *sequence <= upto)
            && let Some((_, key)) = self.order.pop_front()
        {
            if self.states.get(&key).is_some_and(|(sequence, _)| *sequence <= upto) {
                self.states.remove(&key);
            }
        }
    }
}
