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
use meridian_control::region::{Command, NewRun, RegionState, RunCommand};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// A backlog of other commands does not delay the next backups by more than this many.
const COMMANDS_MAX: usize = 64;

pub struct Scheduler {
    plans: Arc<Plans>,
    writes: WriteCounts,
}

impl Scheduler {
    pub fn new(plans: Arc<Plans>) -> Self {
        Scheduler { plans, writes: WriteCounts::default() }
    }
}

#[async_trait]
impl RegionTask for Scheduler {
    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        if self.plans.archive.trusts_clock()
            && !self.plans.archive.node.control.global_state().backup_plans().is_empty()
        {
            follow_plans(&self.plans, term, &mut self.writes).await?;
        }
        Ok(Some(INTERVAL))
    }
}

async fn follow_plans(plans: &Plans, term: u64, writes: &mut WriteCounts) -> Result<(), String> {
    let node = &plans.archive.node;
    let global = node.control.global_state();
    let region = node.control.region_state();
    let planning = Planning::new(&global, &region, node.options.clock.now_ms());
    let due = planning.due_backups();
    let recovery = planning.recovery_commands();
    let outcome =
        if due.is_empty() && recovery.is_empty() { Ok(()) } else { check_archive(plans).await };
    // Each of these commands is derived again in the next round if it was refused or lost.
    if outcome.is_ok() {
        for command in recovery.iter().take(COMMANDS_MAX) {
            let _ = node.control.propose_region_in_term(term, command).await;
        }
        for run in with_measurements(plans, &region, due).await {
            let table = region.table_by_id(run.table).map_or("", |it| it.name.as_str());
            let name = run.name.clone();
            let run = NewRun { at_ms: node.options.clock.now_ms(), ..run };
            if let Ok(Ok(_)) = node
                .control
                .propose_region_in_term(term, &Command::Run(RunCommand::Begin(run)))
                .await
            {
                tracing::info!(table, backup = name, "a scheduled backup began");
            }
        }
    }
    let written =
        writes.recently_written_tables(plans, planning.tables_without_write_region()).await;
    for report in planning.reports(&written) {
        let _ = node.control.global(&global::Command::BackupPlan(report)).await;
    }
    // A region that is cut off may not know that the retention was lengthened.
    if !planning.expiry_commands().is_empty() && plans.regions.confirm_global().await {
        let global = node.control.global_state();
        let region = node.control.region_state();
        let expiry = Planning::new(&global, &region, node.options.clock.now_ms()).expiry_commands();
        for command in expiry.iter().take(COMMANDS_MAX) {
            if let Ok(Ok(_)) = node.control.propose_region_in_term(term, command).await {
                tracing::info!(?command, "a scheduled backup expired");
            }
        }
    }
    outcome
}

/// Waits for the writes that other regions have acknowledged, and adds the sizes of the tables.
pub(super) async fn with_measurements(
    plans: &Plans,
    region: &RegionState,
    due: Vec<NewRun>,
) -> Vec<NewRun> {
    let node = &plans.archive.node;
    let due = due.into_iter().filter_map(|run| Some((region.table_by_id(run.table)?, run)));
    let waits = due.map(|(table, run)| async move {
        let received_ms = plans.regions.await_earlier_writes(table).await;
        let Size { items, bytes } = node.table_size(table).await.table;
        NewRun { received_ms, items, bytes, ..run }
    });
    join_all(waits.collect::<Vec<_>>()).await
}

/// A backup that cannot be stored would retain its table's change log and block its splits, so none begins then.
pub(super) async fn check_archive(plans: &Plans) -> Result<(), String> {
    let objects = plans.archive.objects_of(Subject::REGION);
    let objects = objects
        .ok_or("a backup plan selects tables of this region, but this node has no archive")?;
    objects
        .check_writable()
        .await
        .map_err(|error| format!("scheduled backups are waiting for the archive: {error}"))
}
