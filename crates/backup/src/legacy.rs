//! What an upgrade from below feature level 5 leaves behind: the backups and histories that the cluster keeps until the
//! operator releases them, and unfinished restores that wrote their items through the Raft log.
//!
//! Tested with the data directories of earlier releases.

use crate::archive::Archive;
use crate::backups::expirer;
use crate::catalog::expiry;
use crate::plans::state::Plans;
use crate::restore::error::RestoreError;
use meridian_admin::backend::AdminError;
use meridian_base::{LogIndex, PartitionId, TableId, boxed};
use meridian_control::backup_plan::Planning;
use meridian_control::global::{self, GlobalState};
use meridian_control::region::{Command, RegionState};
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Describes what would expire in this node's region if the hold of [`GlobalState::keeps_old_backups`] were released,
/// one line for each backup or history. The list is empty without a hold. Nothing is changed.
#[boxed]
pub async fn held_backups(plans: &Plans) -> Result<Vec<String>, AdminError> {
    let archive = &plans.archive;
    let global = plans.regions.confirmed_state().await?;
    if !global.keeps_old_backups() {
        return Ok(Vec::new());
    }
    let region = archive.node.await_region_quorum().await?;
    let mut lines = held_by_plans(&global, &region, archive.node.options.clock.now_ms())?;
    if archive.is_configured() {
        lines.extend(expirer::preview(archive, &region).await.map_err(RestoreError::from)?);
        lines.extend(expiry::preview(archive, &global, &region).await.map_err(RestoreError::from)?);
    }
    Ok(lines)
}

/// The backups that the plans expire without the hold, and keep with it.
fn held_by_plans(
    global: &GlobalState,
    region: &RegionState,
    now_ms: u64,
) -> Result<Vec<String>, AdminError> {
    let mut released = global.clone();
    let next = LogIndex(global.applied().0 + 1);
    if let Err(refusal) = released.apply(next, &global::Command::ReleaseOldBackups) {
        return Err(AdminError::Refused(format!("cannot release the old backups: {refusal}")));
    }
    let with_hold = Planning::new(global, region, now_ms);
    let without_hold = Planning::new(&released, region, now_ms);
    let mut lines = Vec::new();
    for (name, plan) in global.backup_plans() {
        if plan.settings.is_paused {
            continue;
        }
        let already_expiring = with_hold.expired(plan);
        for backup in without_hold.expired(plan) {
            if already_expiring.iter().any(|other| other.id == backup.id) {
                continue;
            }
            let has_expiring_copies = plan.settings.expires_copies && !backup.copies.is_empty();
            let copies = if has_expiring_copies { " and its copies in vaults" } else { "" };
            lines.push(format!(
                "backup {} of table {}{copies}, under plan {name}",
                backup.name, backup.table_name
            ));
        }
    }
    Ok(lines)
}

/// Records that a partition of a restore without `is_bulk` has failed. Below feature level 4, a restore
/// filled such a partition through its leader's log, which this release cannot continue.
pub(crate) async fn fail_restore(archive: Arc<Archive>, table: TableId, partition: PartitionId) {
    let name = archive.node.table_name(table);
    let why = format!(
        "this restore began before an upgrade and cannot continue; run `meridian admin table drop {name}`, \
         and repeat the restore"
    );
    tracing::error!(table = name, partition = partition.0, why, "a restore has failed");
    let command = Command::RestoreFailed { table, partition, why, voter: None };
    while archive.node.propose_to_region(&command).await.is_err() {
        rt::sleep(RETRY_INTERVAL).await;
    }
}
