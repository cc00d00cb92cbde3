//! Rewinds: undo the changes of a period in a live table, with ordinary writes.
//!
//! The archive says which keys were written in the period, and what they held before. `calls` previews and starts a
//! rewind, and the leader of the region group executes it.
//!
//! # Invariants
//!
//! - Unless the operator asks to overwrite, a write takes effect only on the period's last version of its item.
//! - No item is written if the region may lack the old state of a selected one.
//!
//! Tested by `cluster_tests/backup/rewinds` of `meridian-node`.

mod calls;
mod doubts;
mod executor;
mod history;
mod host;
mod selection;

pub use calls::{call, progress};
pub use host::Host;

use crate::archive::Archive;
use crate::jobs::JobSteps;
use async_trait::async_trait;
use executor::Executor;
use meridian_control::region::{Command, JobId, RewindCommand};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use meridian_replica::tasks::subtasks::Subtasks;
use meridian_replica::tasks::task::Task;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Rewinds that run at a time. Each holds the memory of a partition reader, which restores and previews need too.
const RUNNING_MAX: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time that other nodes are given to learn of a new feature level.
const LEVEL_DELAY_MS: u64 = 5000;

pub struct Rewinds {
    archive: Arc<Archive>,
    host: Arc<dyn Host>,
    steps: JobSteps,
    running: Subtasks<JobId>,
}

impl Rewinds {
    pub fn new(archive: Arc<Archive>, host: Arc<dyn Host>, steps: JobSteps) -> Self {
        Rewinds { archive, host, steps, running: Subtasks::default() }
    }

    /// Stores, once, when an upgraded cluster began to record missed writes.
    async fn record_upgrade_time(&self, term: u64) -> Result<(), String> {
        let node = &self.archive.node;
        if !node.control.global_state().is_supported()
            || !history::is_upgraded(node)
            || node.control.region_state().missed_writes_since_ms().is_some()
        {
            return Ok(());
        }
        let since_ms = node.options.clock.now_ms() + LEVEL_DELAY_MS;
        let command = Command::Rewind(RewindCommand::MissedWritesRecorded { since_ms });
        node.propose_in_term(term, &command).await.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl RegionTask for Rewinds {
    fn follows(&self) -> TickTrigger {
        TickTrigger::RegionAndGlobal
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let state = self.archive.node.control.region_state();
        let unfinished = state.unfinished_rewinds().map(|record| record.id);
        let mut wanted = BTreeSet::from_iter(unfinished.filter(|id| self.running.contains(id)));
        for record in state.unfinished_rewinds() {
            // A cancelled rewind runs regardless of `RUNNING_MAX`, so that it can end.
            if wanted.len() < RUNNING_MAX || record.failure.is_some() {
                wanted.insert(record.id);
            }
        }
        let next = (!wanted.is_empty()).then_some(POLL_INTERVAL);
        self.running.reconcile(wanted, |id| {
            let archive = Arc::clone(&self.archive);
            let host = Arc::clone(&self.host);
            let record = state.rewind(*id).expect("the id was selected from this state").clone();
            let executor = Executor::new(archive, host, term, record, self.steps.begin(*id));
            Task::start_background(executor.run())
        });
        self.record_upgrade_time(term).await?;
        Ok(next)
    }
}
