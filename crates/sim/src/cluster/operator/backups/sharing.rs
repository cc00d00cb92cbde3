//! Mixes the backups of a table with deletions, splits, expiry, disabling recovery, key rotation and node failures.
//! Every backup that remains restores exactly, and no object remains after the last of them.

use super::BackupOperator;
use super::retention::{LAST_HOUR, begin};
use crate::cluster::record::event::Event;
use crate::cluster::workload::client::values;
use crate::cluster::world::World;
use meridian_admin::backend::AdminCall;
use meridian_control::region::BackupRecord;
use std::collections::BTreeMap;
use std::sync::Arc;

const SHARED: &str = "shared";
const STEPS: usize = 8;
/// How many daily collections may be needed for one to succeed. Each change of the clocks can come with a fault.
const COLLECTIONS_MAX: usize = 8;
/// Long enough for a new base backup and a new data key.
const MONTH_HOURS: u64 = 31 * 24;

/// A backup, its ARN, and the items that it must have.
type ExpectedBackup = ((BackupRecord, String), BTreeMap<String, u64>);

pub async fn run(world: &Arc<World>) {
    if !world.plan.enables(Event::DaysPass) {
        return;
    }
    let mut backup_operator = Box::pin(begin(world, SHARED)).await;
    // Without recovery, its replicas record no changes.
    backup_operator.has_history = false;
    let mut backups = vec![backup_operator.back_up().await];
    let mut hours = LAST_HOUR;
    let mut has_recovery = true;
    for _ in 0..STEPS {
        match backup_operator.operator.random.below(8) {
            0 | 1 => backups.push(backup_operator.back_up().await),
            2 if backups.len() > 1 => {
                let index = backup_operator.operator.random.below(backups.len() as u64) as usize;
                let ((backup, arn), _) = backups.remove(index);
                backup_operator.remove_backup(backup, arn).await;
            }
            2 | 3 => backup_operator.split().await,
            4 => {
                has_recovery = !has_recovery;
                backup_operator.set_recovery(has_recovery).await;
            }
            5 => {
                _ = backup_operator
                    .call(AdminCall::Rewrap { cluster: None, region: None, vault: None })
                    .await
            }
            _ => {
                hours += if backup_operator.operator.random.chance(500) { MONTH_HOURS } else { 50 };
                backup_operator.set_clocks(hours).await;
            }
        }
        backup_operator.write().await;
    }
    backup_operator.set_recovery(false).await;
    backup_operator.operator.pause(3_000, 5_000).await;
    // A new leader of the region waits an hour before it expires histories.
    while backup_operator
        .objects(&world.store, "tables", backup_operator.id.0)
        .iter()
        .any(|it| it.as_ref().contains("/meta/"))
    {
        hours += 50;
        backup_operator.set_clocks(hours).await;
        backup_operator.operator.pause(10_000, 12_000).await;
    }
    for ((backup, arn), expected) in backups {
        let restored = backup_operator.expect_restorable(backup.clone(), arn.clone()).await;
        if let Some(found) = restored.map(|items| values(&items)).filter(|it| *it != expected) {
            world
                .journal
                .violation("backups", format!("{} has {found:?}, not {expected:?}", backup.name));
        }
        if backup.is_manifest() {
            world.journal.count(Event::SharedBackupRestored);
        }
        backup_operator.remove_backup(backup, arn).await;
    }
    // Repeated requests may have left further backups.
    let state = world.region_state(world.plan.home);
    if state.is_some_and(|state| {
        state.all_backups().values().all(|backup| backup.table != backup_operator.id)
    }) {
        let id = backup_operator.id.0;
        // A deletion that has failed leaves its marker to the daily collection.
        for _ in 0..COLLECTIONS_MAX {
            let objects = backup_operator.objects(&world.store, "tables", id);
            if objects.is_empty() || !objects.iter().all(|it| it.as_ref().contains("/deleting/")) {
                break;
            }
            hours += 50;
            backup_operator.set_clocks(hours).await;
            backup_operator.operator.pause(10_000, 12_000).await;
        }
        let remaining_objects = backup_operator.objects(&world.store, "tables", id);
        if !remaining_objects.is_empty() {
            world
                .journal
                .violation("retention", format!("the last backup left {remaining_objects:?}"));
        }
    }
}

impl BackupOperator {
    async fn back_up(&mut self) -> ExpectedBackup {
        let items = loop {
            match self.client.scan(self.table, None).await {
                Ok(items) => break values(&items),
                Err(_) => self.operator.wait(format!("{} cannot be scanned", self.table)).await,
            }
        };
        (self.create_backup().await, items)
    }

    async fn remove_backup(&mut self, backup: BackupRecord, arn: String) {
        self.delete_backup(&backup, &arn).await;
        self.await_removal(&backup).await;
    }
}
