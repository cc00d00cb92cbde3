//! Lets a leader give up its term without waiting for its own disk.
//!
//! openraft blocks while it saves a vote or while the log's queue is full. It then neither begins a transfer nor
//! reports that it was replaced, so requests would keep waiting for it. A resignation takes effect outside openraft.
//! A blocked leader sends no heartbeats of its own, and the resignation ends its batched ones, so the followers elect
//! a new leader.
//!
//! # Invariants
//!
//! - A resignation only refuses requests that were not proposed. Earlier proposals keep their outcomes.
//! - The term ends as soon as openraft runs, even if nobody takes over (`stuck_transfer`).
//!
//! Tested by `heartbeats/tests/eviction.rs`.

use super::{Group, ProposeError};
use crate::types::Config;
use meridian_base::NodeId;
use meridian_runtime as rt;
use openraft::RaftMetrics;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Resignation {
    /// The first term in which the replica may lead.
    term_min: AtomicU64,
    changed: watch::Sender<()>,
}

impl Resignation {
    pub(super) fn includes_term(&self, term: u64) -> bool {
        term < self.term_min.load(Ordering::Acquire)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

impl Group {
    /// Stops leading immediately, and asks another voter to take over. It does nothing unless this replica leads.
    pub fn resign(&self, successor: NodeId) {
        let Some(term) = self.leader_term().filter(|_| successor != self.node) else { return };
        self.resignation.term_min.fetch_max(term + 1, Ordering::AcqRel);
        self.resignation.changed.send_replace(());
        self.participant.note_transfer(term);
        rt::spawn(self.clone().transfer_when_caught_up(term, successor));
    }

    /// A successor waits only briefly for missing entries, which a slow network may deliver too late.
    async fn transfer_when_caught_up(self, term: u64, successor: NodeId) {
        let is_caught_up = |metrics: &RaftMetrics<Config>| {
            let matched = metrics.replication.as_ref().map(|all| all.get(&successor.0).copied());
            matched.is_none_or(|id| id.flatten().map(|id| id.index) >= metrics.last_log_index)
        };
        let wait = self.raft.wait(Some(self.transfer_timeout / 2));
        // The transfer must be attempted in any case, because it is what ends the term.
        let _ = wait.metrics(is_caught_up, "the successor has every entry").await;
        if self.elected_term() == Some(term) {
            // A replica that has stopped has no leadership to transfer.
            let _ = self.hand_over(successor).await;
        }
    }

    /// Whether openraft still holds a term that this replica has given up.
    pub(super) fn has_resigned(&self) -> bool {
        self.resignation.includes_term(0)
            && self.elected_term().is_some_and(|term| self.resignation.includes_term(term))
    }

    pub(super) fn refuse_if_resigned(&self) -> Result<(), ProposeError> {
        if self.has_resigned() { Err(ProposeError::NotLeader { hint: None }) } else { Ok(()) }
    }
}
