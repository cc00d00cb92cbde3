//! The record of an operator's request to split every partition of a table once.
//!
//! # Invariants
//!
//! - Each change names its request by number, so a delayed or repeated change has no effect.
//!
//! Tested by `tests.rs`.

use crate::global::operations::{Outcome, REPEATABLE_MS};
use crate::region::RegionState;
use crate::region::command::{CommandResult, Done, Refusal};
use crate::stored;
use meridian_base::{PartitionId, TableId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSplit {
    /// Counts the table's requests, from 1.
    pub number: u64,
    pub started_ms: u64,
    /// In the order of their ranges. A split for any cause removes a partition from this list.
    #[serde(with = "stored::id_list")]
    pub pending: Vec<PartitionId>,
    pub done: Vec<SplitParent>,
    pub ended: Option<(u64, Outcome)>,
    /// An operator's command has received the outcome.
    pub is_acknowledged: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitParent {
    #[serde(with = "stored::id")]
    pub parent: PartitionId,
    #[serde(with = "stored::id_pair")]
    pub children: [PartitionId; 2],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableSplitChange {
    /// Starts a request. If the previous one failed or was cancelled without being reported, the new request splits
    /// only the remaining partitions.
    Start {
        at_ms: u64,
    },
    End {
        at_ms: u64,
        outcome: Outcome,
    },
    Acknowledge,
}

impl TableSplit {
    pub fn is_running(&self) -> bool {
        self.ended.is_none()
    }

    /// The outcome of a recent request whose command was interrupted.
    fn unreported_outcome(&self, now_ms: u64) -> Option<&Outcome> {
        let (at_ms, outcome) = self.ended.as_ref()?;
        (!self.is_acknowledged && now_ms.saturating_sub(*at_ms) < REPEATABLE_MS).then_some(outcome)
    }

    /// Whether a repeated admin command waits for this request or reports it, instead of splitting the table again.
    pub fn is_current(&self, now_ms: u64) -> bool {
        self.is_running() || self.unreported_outcome(now_ms) == Some(&Outcome::Completed)
    }

    pub(crate) fn record(&mut self, parent: PartitionId, children: [PartitionId; 2]) {
        if self.pending.contains(&parent) {
            self.pending.retain(|id| *id != parent);
            self.done.push(SplitParent { parent, children });
        }
    }
}

impl RegionState {
    pub(crate) fn change_table_split(
        &mut self,
        table: TableId,
        number: u64,
        change: &TableSplitChange,
    ) -> CommandResult {
        let table = self.table_mut(table)?;
        let latest = table.requested_split.as_ref().map_or(0, |it| it.number);
        match (change, &mut table.requested_split) {
            (&TableSplitChange::Start { at_ms }, slot)
                if number == latest + 1
                    && !slot.as_ref().is_some_and(|it| it.is_current(at_ms)) =>
            {
                let (pending, done) =
                    match slot.take().filter(|it| it.unreported_outcome(at_ms).is_some()) {
                        Some(previous) => (previous.pending, previous.done),
                        None => (table.partitions.clone(), Vec::new()),
                    };
                *slot = Some(TableSplit {
                    number,
                    started_ms: at_ms,
                    pending,
                    done,
                    ..TableSplit::default()
                });
            }
            (TableSplitChange::End { at_ms, outcome }, Some(split))
                if number == latest && split.ended.as_ref().is_none_or(|(_, it)| it == outcome) =>
            {
                split.ended.get_or_insert_with(|| (*at_ms, outcome.clone()));
            }
            (TableSplitChange::End { .. }, _) => return Err(Refusal::Stale),
            (TableSplitChange::Acknowledge, Some(split)) if number == latest => {
                split.is_acknowledged = !split.is_running();
            }
            _ => {}
        }
        Ok(Done::Changed)
    }
}
