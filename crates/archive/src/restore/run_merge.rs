//! Merges sorted runs of key histories while holding one block of each.
//!
//! The caller supplies the block that [`RunMerge::input_needing_block`] asks for until no input wants one, and then calls
//! [`RunMerge::take`].
//!
//! # Invariants
//!
//! - Keys are returned in ascending order, each once.
//! - Inputs are numbered from the oldest: the writes of a later input override those of an earlier one.
//!
//! Tested by `fold/tests.rs` and `key_history/tests.rs`.

use crate::restore::key_history::KeyHistory;
use std::collections::VecDeque;

#[derive(Debug, Clone, Default)]
struct Input {
    block: VecDeque<KeyHistory>,
    has_ended: bool,
}

/// A merge of runs, each sorted by key and without duplicate keys.
#[derive(Debug)]
pub struct RunMerge {
    inputs: Vec<Input>,
}

impl RunMerge {
    pub fn new(inputs: usize) -> Self {
        RunMerge { inputs: vec![Input::default(); inputs] }
    }

    /// An input whose next block is needed before the merge can continue.
    pub fn input_needing_block(&self) -> Option<usize> {
        self.inputs.iter().position(|input| input.block.is_empty() && !input.has_ended)
    }

    /// Supplies the next block of the input that is wanted; none at the end of its run.
    pub fn supply(&mut self, input: usize, block: Option<Vec<KeyHistory>>) {
        let has_ended = block.is_none();
        self.inputs[input] = Input { block: block.unwrap_or_default().into(), has_ended };
    }

    /// Removes the keys that no later block can contain. Empty only when all runs have ended.
    ///
    /// # Panics
    ///
    /// If an input still needs its next block.
    pub fn take(&mut self) -> Vec<KeyHistory> {
        assert_eq!(self.input_needing_block(), None, "an input of the merge has no block");
        let lasts = self.inputs.iter().filter_map(|input| input.block.back());
        let Some(bound) = lasts.map(|last| &last.key).min().cloned() else { return Vec::new() };
        let mut merged = Vec::new();
        for Input { block, .. } in &mut self.inputs {
            let complete = block.partition_point(|history| history.key <= bound);
            merged.extend(block.drain(..complete));
        }
        // The sort is stable, so the histories of one key stay in the order of their inputs.
        merged.sort_by(|one, other| one.key.cmp(&other.key));
        merged.dedup_by(|later, earlier| {
            let is_same = later.key == earlier.key;
            if is_same {
                earlier.writes.override_with(&mut later.writes);
            }
            is_same
        });
        merged
    }
}
