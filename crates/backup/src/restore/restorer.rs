//! Reports a partition as restored, on its leader.
//!
//! # Invariants
//!
//! - A partition counts as restored when a quorum has all its items durably, and so has every global index.
//!
//! Tested by `cluster_tests/backup/{archive,bulk_loads}.rs`.

use crate::restore::partition::{Attempts, Interrupted, PartitionRestore};
use meridian_control::region::{Command, RegionState};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::tasks::task::Task;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// How long a partition waits for a running voter that is still loading, after a quorum has its items.
const LAST_VOTER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Restorer {
    pub restore: PartitionRestore,
    pub hosted: Arc<HostedPartition>,
}

impl Restorer {
    /// Restores until the partition is complete or the returned task is dropped.
    pub fn start(self) -> Task {
        Task::start_background(self.run())
    }

    async fn run(self) {
        let mut attempts = Attempts::new(self.hosted.tasks.begin("restore", ""));
        while let Err(error) = attempts.retries.attempt(self.attempt()).await {
            attempts.back_off(&self.restore, error).await;
        }
        tracing::info!(partition = self.hosted.spec.partition.0, "a partition is restored");
    }

    async fn attempt(&self) -> Result<(), Interrupted> {
        let restore = &self.restore;
        let hosted = &self.hosted;
        self.await_loads().await?;
        let table = hosted.spec.table;
        let partition = hosted.spec.partition;
        let at_ms = restore.archive.node.options.clock.now_ms();
        let restored = Command::PartitionRestored { table, partition, at_ms };
        restore.archive.node.propose_to_region(&restored).await.map_err(Interrupted::Control)
    }

    async fn await_loads(&self) -> Result<(), Interrupted> {
        // A member can acknowledge this leader's entries only after it has loaded or installed the items.
        self.hosted.close_commit_time().await?;
        let node = &self.restore.archive.node;
        let deadline = rt::now() + LAST_VOTER_TIMEOUT;
        while rt::now() < deadline {
            let status = self.hosted.group.status();
            let mut others = status.voters.iter().filter(|voter| **voter != node.id());
            if others.all(|voter| status.matched.contains_key(voter) || !node.is_alive(*voter)) {
                break;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        let mut state = node.control.watch_region();
        let _ = state.wait_for(|state| self.is_indexed(state)).await;
        Ok(())
    }

    /// Whether every global index has been backfilled from this partition.
    fn is_indexed(&self, state: &RegionState) -> bool {
        state.table_by_id(self.hosted.spec.table).is_none_or(|table| {
            table.definition.global_indexes.iter().all(|wanted| {
                let index = table.index(&wanted.index.name);
                index.is_some_and(|index| !index.unfilled.contains(&self.hosted.spec.partition))
            })
        })
    }
}
