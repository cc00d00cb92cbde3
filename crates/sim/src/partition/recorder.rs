//! Records what the replicas apply, as they apply it.
//!
//! # Invariants
//!
//! - Only committed entries are recorded. Two replicas that report different results for one log
//!   index are an immediate violation.

use crate::environment::engine::EngineObserver;
use crate::partition::workload::history::Histories;
use crate::violation::Violation;
use meridian_base::{LogIndex, NodeId};
use meridian_partition::{ApplyOutcome, Command};
use meridian_raft::machine::{Committed, Content};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// An entry that some replica applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub term: u64,
    /// Its content, as committed.
    pub content: Content,
    /// The result of applying the entry.
    pub outcome: ApplyOutcome,
}

/// Event counters, which show that a run has exercised the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub crashes: u64,
    /// The crashes that were power losses.
    pub power_losses: u64,
    pub cuts: u64,
    pub pauses: u64,
    pub installs: u64,
    /// Requested log purges.
    pub releases: u64,
    /// Requested leadership transfers.
    pub handovers: u64,
    /// Replicas that were rebuilt from a peer before their group was opened.
    pub rebuilds: u64,
    /// Engines damaged on purpose.
    pub damages: u64,
    /// Replicas that were put to sleep and opened again.
    pub sleeps: u64,
}

/// The record of a run.
#[derive(Default)]
pub struct Record {
    /// Entries by log index.
    pub entries: BTreeMap<LogIndex, Applied>,
    /// State hashes by log index, each with the node that reported it first.
    pub states: BTreeMap<LogIndex, (u64, NodeId)>,
    pub violations: Vec<Violation>,
    pub histories: Histories,
    pub counts: Counts,
}

/// The shared record.
#[derive(Default)]
pub struct Recorder(Mutex<Record>);

impl Recorder {
    /// Locks the record. Callers must release the lock promptly.
    pub fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub fn violation(&self, property: &'static str, detail: String) {
        self.lock().violation(property, detail);
    }

    /// Records the entries that a replica has applied.
    pub fn record_applied(&self, node: NodeId, entries: &[Committed], outcomes: &[ApplyOutcome]) {
        let mut record = self.lock();
        for (entry, outcome) in entries.iter().zip(outcomes) {
            let Committed { index, term, content } = entry.clone();
            record.entry(node, index, Applied { term, content, outcome: *outcome });
        }
    }

    /// Records a replica's state hash at a log index, and compares it with those of the other replicas.
    pub fn state(&self, node: NodeId, index: LogIndex, hash: u64) {
        let mut record = self.lock();
        let (first, by) = *record.states.entry(index).or_insert((hash, node));
        if first != hash {
            let detail =
                format!("nodes {by} and {node} differ in their state at log index {index}");
            record.violation("replicas-agree", detail);
        }
    }
}

impl EngineObserver for Recorder {
    fn report_violation(&self, detail: String) {
        self.violation("engine", detail);
    }
}

impl Record {
    pub fn violation(&mut self, property: &'static str, detail: String) {
        self.violations.push(Violation { property, detail });
    }

    fn entry(&mut self, node: NodeId, index: LogIndex, applied: Applied) {
        match self.entries.get(&index) {
            None => drop(self.entries.insert(index, applied)),
            Some(first) if *first == applied => {}
            Some(first) => {
                let detail = format!(
                    "node {node} applied another entry at log index {index}: term {} with {:?}, not \
                     term {} with {:?}",
                    applied.term, applied.outcome, first.term, first.outcome
                );
                self.violation("replicas-agree", detail);
            }
        }
    }

    /// The commands in log order, with their outcomes.
    pub fn commands(&self) -> Vec<(LogIndex, Command, ApplyOutcome)> {
        let mut commands = Vec::new();
        for (index, applied) in &self.entries {
            if let Content::Command(bytes) = &applied.content
                && let Ok(command) = Command::decode(bytes)
            {
                commands.push((*index, command, applied.outcome));
            }
        }
        commands
    }
}
