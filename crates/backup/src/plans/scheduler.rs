//! Begins scheduled backups, enables point-in-time recovery and expires backups, on the leader of the region group.
//!
//! Tested by `cluster_tests/backup/plans.rs`.

use super::write_counts::WriteCounts;
use crate::plans::state::Plans;
use async_trait::async_trait;
use futures_util::future::join_all;
use meridian_api::backend::Size;
use meridian_archive::Subject;
use meridian_control::backup_plan::Planning;
use meridian_control::global;
use meridian_control::region::{Command, NewRun, RunCommand};
use meridian_replica::tasks::leader_tasks::Next;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// A backlog of other commands does not delay the next backups by more than this many.
const COMMANDS_MAX: usize = 64;

pub struct Scheduler {
    node: Arc<Plans>,
    writes: WriteCounts,
}

impl Scheduler {
    pub fn new(node: Arc<Plans>) -> Self {
        Scheduler { node, writes: WriteCounts::default() }
    }
}

#[async_trait]
impl RegionTask for Scheduler {
    async fn tick(&mut self, term: u64) -> Result<Next, String> {
        if self.node.archive.trusts_clock()
            && !self.node.control.global_state().backup_plans().is_empty()
        {
            follow_plans(&self.node, term, &mut self.writes).await?;
        }
        Ok(Some(INTERVAL))
    }
}

async fn follow_plans(node: &Plans, term: u64, writes: &mut WriteCounts) -> Result<(), String> {
    let (global, region) = (node.control.global_state(), node.control.region_state());
    let planning = Planning::new(&global, &region, node.options.clock.now_ms());
    let (due, recovery) = (planning.due_backups(), planning.recovery_commands());
    let outcome =
        if due.is_empty() && recovery.is_empty() { Ok(()) } else { check_archive(node).await };
    // Each of these commands is derived again in the next round if it was refused or lost.
    if outcome.is_ok() {
        for command in recovery.iter().take(COMMANDS_MAX) {
            let _ = node.control.region_in_term(term, command).await;
        }
        let due = due.into_iter().filter_map(|run| Some((region.table_by_id(run.table)?, run)));
        let waits = due.map(|(table, run)| async move {
            (table, NewRun { received_ms: node.regions.await_earlier_writes(table).await, ..run })
        });
        for (table, run) in join_all(waits.collect::<Vec<_>>()).await {
            let (Size { items, bytes }, name) =
                (node.table_size(table).await.table, run.name.clone());
            let run = NewRun { items, bytes, at_ms: node.options.clock.now_ms(), ..run };
            if let Ok(Ok(_)) =
                node.control.region_in_term(term, &Command::Run(RunCommand::Begin(run))).await
            {
                tracing::info!(table = table.name, backup = name, "a scheduled backup began");
            }
        }
    }
    let written = writes.written(node, planning.tables_without_write_region()).await;
    for report in planning.reports(&written) {
        let _ = node.control.global(&global::Command::BackupPlan(report)).await;
    }
    // A region that is cut off may not know that the retention was lengthened.
    if !planning.expiry_commands().is_empty() && node.regions.confirm_global().await {
        let (global, region) = (node.control.global_state(), node.control.region_state());
        let expiry = Planning::new(&global, &region, node.options.clock.now_ms()).expiry_commands();
        for command in expiry.iter().take(COMMANDS_MAX) {
            if let Ok(Ok(_)) = node.control.region_in_term(term, command).await {
                tracing::info!(?command, "a scheduled backup expired");
            }
        }
    }
    outcome
}

/// A backup that cannot be stored would retain its table's change log and block its splits, so none begins then.
async fn check_archive(node: &Plans) -> Result<(), String> {
    let objects = node.archive.objects_of(Subject::REGION);
    let objects = objects
        .ok_or("a backup plan selects tables of this region, but this node has no archive")?;
    objects
        .check_writable()
        .await
        .map_err(|why| format!("scheduled backups are waiting for the archive: {why}"))
}
