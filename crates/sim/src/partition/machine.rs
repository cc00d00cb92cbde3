//! The partition's state machine, wrapped with a recorder and the planted bug [`Bug::FenceByTerm`].
//!
//! # Invariants
//!
//! - The recorder sees entries as they were committed; the planted bug changes only what the
//!   replica is given.

use crate::partition::bug::Bug;
use crate::partition::recorder::Recorder;
use crate::random::Random;
use bytes::Bytes;
use meridian_base::{LogIndex, NodeId, Sequence};
use meridian_partition::{ApplyOutcome, Command};
use meridian_raft::machine::{Applied, Committed, Content, MachineError, StateMachine};
use meridian_raft::snapshot::Chunks;
use meridian_replica::partitions::partition_machine::{PartitionMachine, SharedReplica};
use std::sync::Arc;

/// A partition's state machine that reports the applied entries to the recorder.
pub struct RecordedMachine {
    inner: PartitionMachine,
    replica: SharedReplica,
    node: NodeId,
    recorder: Arc<Recorder>,
    random: Random,
    bug: Option<Bug>,
}

impl RecordedMachine {
    pub fn new(
        replica: SharedReplica,
        node: NodeId,
        recorder: Arc<Recorder>,
        random: Random,
        bug: Option<Bug>,
    ) -> Self {
        let inner = PartitionMachine::new(replica.clone());
        RecordedMachine { inner, replica, node, recorder, random, bug }
    }

    /// Applies entries in one engine batch and records them.
    fn apply_some(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError> {
        let responses = match self.bug {
            Some(Bug::FenceByTerm) => self.inner.apply(&self.without_sequence(entries))?,
            Some(_) | None => self.inner.apply(entries)?,
        };
        let outcome =
            |response: &Vec<u8>| response.first().copied().and_then(ApplyOutcome::from_u8);
        let outcomes: Option<Vec<ApplyOutcome>> = responses.iter().map(outcome).collect();
        let outcomes = outcomes
            .ok_or_else(|| MachineError("the state machine returned an invalid outcome".into()))?;
        self.recorder.record_applied(self.node, entries, &outcomes);
        self.record_state()?;
        Ok(responses)
    }

    fn record_state(&self) -> Result<(), MachineError> {
        let replica = self.replica.lock();
        let hash = replica.state_hash().map_err(|e| MachineError(e.to_string()))?;
        if let Some(at) = replica.applied() {
            self.recorder.state(self.node, at.index, hash);
        }
        Ok(())
    }

    /// Rewrites each batch of the current incarnation to have the sequence number that the fence expects.
    fn without_sequence(&self, entries: &[Committed]) -> Vec<Committed> {
        let header = *self.replica.lock().header();
        let incarnation = header.incarnation;
        let mut next = header.sequence.0 + 1;
        let mut patched = entries.to_vec();
        for entry in &mut patched {
            if let Content::Command(bytes) = &entry.content
                && let Ok(Command::Batch(mut batch)) = Command::decode(bytes)
                && batch.incarnation == incarnation
            {
                batch.sequence = Sequence(next);
                next += 1;
                entry.content = Content::Command(Bytes::from(Command::Batch(batch).encode()));
            }
        }
        patched
    }
}

impl StateMachine for RecordedMachine {
    fn applied(&self) -> Applied {
        self.inner.applied()
    }

    fn apply(&mut self, entries: &[Committed]) -> Result<Vec<Vec<u8>>, MachineError> {
        let mut responses = Vec::with_capacity(entries.len());
        let mut rest = entries;
        while !rest.is_empty() {
            // Entries are sometimes applied singly, so that the replicas' states are compared at many positions.
            let is_single = self.bug == Some(Bug::FenceByTerm) || self.random.chance(500);
            let count = if is_single { 1 } else { 1 + self.random.index(rest.len()) };
            let (now, later) = rest.split_at(count);
            responses.append(&mut self.apply_some(now)?);
            rest = later;
        }
        Ok(responses)
    }

    fn persist(&self) -> Box<dyn FnOnce() -> Result<(), MachineError> + Send> {
        self.inner.persist()
    }

    fn chunks(&self) -> Result<Chunks, MachineError> {
        self.inner.chunks()
    }

    fn install(&mut self, chunks: Chunks, applied: &Applied) -> Result<(), MachineError> {
        self.inner.install(chunks, applied)?;
        let at = self.inner.applied().at.map(|(_, index)| index);
        if at != applied.at.map(|(_, index)| index) {
            let expected = applied.at;
            let found = at.map(|LogIndex(index)| index);
            let detail = format!("a snapshot of {expected:?} left node {} at {found:?}", self.node);
            self.recorder.violation("replicas-agree", detail);
        }
        self.recorder.lock().counts.installs += 1;
        self.record_state()
    }
}
