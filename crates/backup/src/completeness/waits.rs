//! Ends the waits of backups for the writes of their tables' write regions, on the leader of the region group. A wait is
//! part of the backup's record, so a new leader continues it.
//!
//! Tested by `cluster_tests/backup/currency.rs` of `meridian-node`.

use crate::plans::state::Plans;
use async_trait::async_trait;
use futures_util::future::join_all;
use meridian_control::region::{BackupCommand, BackupRecord, Command, RegionState};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::{RegionTask, TickTrigger};
use std::sync::Arc;
use std::time::Duration;

/// Until a backup is this old, its caller may be waiting, and [`RECENT_INTERVAL`] applies.
const RECENT_MS: u64 = 3_000;
const RECENT_INTERVAL: Duration = Duration::from_millis(50);
const INTERVAL: Duration = Duration::from_secs(1);

pub struct BackupWaits {
    plans: Arc<Plans>,
}

impl BackupWaits {
    pub fn new(plans: Arc<Plans>) -> Self {
        BackupWaits { plans }
    }

    async fn end_if_settled(&self, term: u64, state: &RegionState, backup: &BackupRecord) {
        let Some(region) = backup.waits_for() else { return };
        let Some(table) = state.table_by_id(backup.table) else { return };
        let settled = self.plans.regions.settled_writes_ms(table, region, backup.created_ms);
        let Some(received_ms) = settled.await else { return };
        let command = Command::Backup(BackupCommand::Received { backup: backup.id, received_ms });
        // The next tick repeats a command that was lost.
        let _ = self.plans.archive.node.propose_in_term(term, &command).await;
    }
}

#[async_trait]
impl RegionTask for BackupWaits {
    fn follows(&self) -> TickTrigger {
        TickTrigger::Region
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let node = &self.plans.archive.node;
        let state = node.control.region_state();
        let waiting = Vec::from_iter(state.backups().filter(|it| it.waits_for().is_some()));
        let Some(newest_ms) = waiting.iter().map(|it| it.created_ms).max() else { return Ok(None) };
        let mut checks = Vec::new();
        for backup in waiting {
            checks.push(self.end_if_settled(term, &state, backup));
        }
        join_all(checks).await;
        let is_recent = node.options.clock.now_ms().abs_diff(newest_ms) < RECENT_MS;
        Ok(Some(if is_recent { RECENT_INTERVAL } else { INTERVAL }))
    }
}
