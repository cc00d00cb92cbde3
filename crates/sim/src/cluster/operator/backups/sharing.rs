//! Mixes the backups of a table with deletions, splits, expiry, disabling recovery, key rotation and node failures.
//! Every backup that remains restores exactly, and no object remains after the last of them.

use super::Archivist;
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
/// Long enough for a new base backup and a new data key.
const MONTH_HOURS: u64 = 31 * 24;

/// A backup, its ARN, and the items that it must have.
type Expected = ((BackupRecord, String), BTreeMap<String, u64>);

pub async fn run(world: &Arc<World>) {
    if !world.plan.enables(Event::DaysPass) || world.feature_level().0 < 4 {
        return;
    }
    let mut it = Box::pin(begin(world, SHARED)).await;
    // Without recovery, its replicas record no changes.
    it.has_history = false;
    let (mut backups, mut hours, mut has_recovery) = (vec![it.back_up().await], LAST_HOUR, true);
    for _ in 0..STEPS {
        match it.operator.dice.below(8) {
            0 | 1 => backups.push(it.back_up().await),
            2 if backups.len() > 1 => {
                let at = it.operator.dice.below(backups.len() as u64) as usize;
                it.remove_backup(backups.remove(at).0).await;
            }
            2 | 3 => it.split().await,
            4 => {
                has_recovery = !has_recovery;
                it.set_recovery(has_recovery).await;
            }
            5 => _ = it.call(AdminCall::Rewrap { cluster: None, region: None, vault: None }).await,
            _ => {
                hours += if it.operator.dice.chance(500) { MONTH_HOURS } else { 50 };
                it.set_clocks(hours).await;
            }
        }
        it.write().await;
    }
    it.set_recovery(false).await;
    it.operator.pause(3_000, 5_000).await;
    // A new leader of the region waits an hour before it expires histories.
    while it
        .objects(&world.store, "tables", it.id.0)
        .iter()
        .any(|it| it.as_ref().contains("/meta/"))
    {
        hours += 50;
        it.set_clocks(hours).await;
        it.operator.pause(10_000, 12_000).await;
    }
    for (backup, expected) in backups {
        let restored = it.expect_restorable(backup.clone()).await;
        if let Some(found) = restored.map(|items| values(&items)).filter(|it| *it != expected) {
            world
                .journal
                .violation("backups", format!("{} has {found:?}, not {expected:?}", backup.0.name));
        }
        if backup.0.is_manifest() {
            world.journal.count(Event::SharedBackupRestored);
        }
        it.remove_backup(backup).await;
    }
    // Repeated requests may have left further backups.
    let state = world.region_state(world.plan.home);
    if state.is_some_and(|state| state.all_backups().values().all(|backup| backup.table != it.id)) {
        let left = it.objects(&world.store, "tables", it.id.0);
        if !left.is_empty() {
            world.journal.violation("retention", format!("the last backup left {left:?}"));
        }
    }
}

impl Archivist {
    async fn back_up(&mut self) -> Expected {
        let items = loop {
            match self.client.scan(self.table, None).await {
                Ok(items) => break values(&items),
                Err(_) => self.operator.wait(format!("{} cannot be scanned", self.table)).await,
            }
        };
        (self.create_backup().await, items)
    }

    async fn remove_backup(&mut self, (backup, arn): (BackupRecord, String)) {
        self.delete_backup(&backup, &arn).await;
        self.await_removal(&backup).await;
    }
}
