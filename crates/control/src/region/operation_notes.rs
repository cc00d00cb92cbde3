//! What a region records about long operations of every kind: which ones make no progress, and which were ended early.
//!
//! An operation is identified by the id under which `admin operations` lists it.
//!
//! Tested by `tests/cancellations.rs`.

use super::{CommandResult, Done, RegionState};
use crate::global::operations::{Outcome, REPEATABLE_MS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long after an operation was aborted its uploads may still arrive in a store.
pub const LATE_UPLOADS_MS: u64 = 600_000;
const EARLY_ENDS_MAX: usize = 1_000;

/// The progress of an operation: its completed parts, and its work on the other parts. Only an increase is progress.
pub type ProgressMark = (u64, u64);

/// An operation that has made no progress for `idle_ms`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// Distinguishes the operation from earlier and later operations that have the same id.
    pub instance: u64,
    pub mark: ProgressMark,
    pub idle_ms: u64,
    /// The part of `idle_ms` that counts towards the deadline.
    pub counted_ms: u64,
    /// The reason why the idle time currently does not count towards the deadline.
    pub excuse: Option<String>,
}

/// A cancellation or a missed deadline, which often removes the operation's own record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyEnd {
    pub region: String,
    pub started_ms: Option<u64>,
    pub at_ms: u64,
    pub outcome: Outcome,
    /// Whether the operation was returning a strong table to one region. A reversal has the same id as the conversion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reversal: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationNotes {
    pub stalls: BTreeMap<String, Stall>,
    pub early_ends: BTreeMap<String, EarlyEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationNote {
    /// Replaces all stalls.
    Stalls(BTreeMap<String, Stall>),
    Ended {
        id: String,
        end: EarlyEnd,
    },
    /// Removes the early end with this time, because a later attempt has taken its place.
    Superseded {
        id: String,
        at_ms: u64,
    },
}

impl OperationNotes {
    pub fn is_empty(&self) -> bool {
        self.stalls.is_empty() && self.early_ends.is_empty()
    }
}

impl RegionState {
    pub fn operation_notes(&self) -> &OperationNotes {
        &self.operation_notes
    }

    pub(crate) fn note_operation(&mut self, note: &OperationNote) -> CommandResult {
        let notes: &mut OperationNotes = &mut self.operation_notes;
        match note {
            OperationNote::Stalls(stalls) => notes.stalls.clone_from(stalls),
            OperationNote::Ended { id, end } => {
                let ends = &mut notes.early_ends;
                ends.retain(|_, it| end.at_ms.saturating_sub(it.at_ms) < REPEATABLE_MS);
                if ends.len() >= EARLY_ENDS_MAX {
                    let oldest_ms = ends.values().map(|it| it.at_ms).min();
                    ends.retain(|_, it| Some(it.at_ms) != oldest_ms);
                }
                ends.insert(id.clone(), end.clone());
                notes.stalls.remove(id);
            }
            OperationNote::Superseded { id, at_ms } => {
                notes.early_ends.retain(|other, end| other != id || end.at_ms != *at_ms);
            }
        }
        Ok(Done::Changed)
    }
}
