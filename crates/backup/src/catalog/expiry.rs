//! Expires what this region archived before it was rebuilt, on the leader of the region group. The same task renews the
//! claims of this region's restores.
//!
//! # Invariants
//!
//! - The histories of an incarnation are kept as long as that of a deleted table, from its last upload and from the
//!   first pass. Neither a long outage before a rebuild nor an upgrade therefore makes them expire at once.
//! - A plan's retention is counted separately for each table, and never expires a table's newest backup. Nothing scrubs
//!   these backups, so one expires only after another that stays has been read completely.
//! - Nothing is deleted while a restore [claims](super::claims) the incarnation.
//! - Nothing expires while the cluster keeps its old backups after an upgrade.
//! - On-demand backups, copies in vaults and the objects that backups share do not expire.
//!
//! Tested below, by `cluster_tests/backup/catalogue.rs` and by `tests/operations/backup/test_earlier_expiry.py`.

use super::{has_restore_job, reader_of};
use crate::archive::Archive;
use crate::backups::collection::discard_history;
use crate::backups::expirer::archived_table_name;
use crate::backups::scrubber::read_slowly;
use crate::completeness::results::backup_incomplete_after_ms;
use crate::objects::{ObjectError, Objects, RecordedBackups, confirm_absence, log_damage};
use crate::plans::state::Plans;
use crate::restore::reading::backup_objects;
use crate::store::Retry;
use async_trait::async_trait;
use meridian_api::backups::point_in_time::EarlierBackup;
use meridian_archive::{ObjectName, Subject};
use meridian_base::{BackupId, TableId, boxed};
use meridian_control::backup_plan::{Plan, Retention};
use meridian_control::global::GlobalState;
use meridian_control::region::{ArchiveOwner, BackupRecord, RegionState, SYSTEM_BACKUP_KEPT_MS};
use meridian_control::table_selector::TableSelector;
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay of a leader's first pass, and of the pass after one that failed.
const RETRY_MS: u64 = 3600 * 1000;
const PASS_INTERVAL_MS: u64 = 24 * RETRY_MS;
const RENEWAL_INTERVAL_MS: u64 = 60 * 1000;

pub struct EarlierExpirer {
    plans: Arc<Plans>,
    due_ms: u64,
    /// When the claims of this region's restores were last renewed.
    renewed_ms: u64,
}

impl EarlierExpirer {
    pub fn new(plans: Arc<Plans>) -> Self {
        let due_ms = plans.archive.node.options.clock.now_ms() + RETRY_MS;
        EarlierExpirer { plans, due_ms, renewed_ms: 0 }
    }

    async fn expire_backups(&self) -> Result<(), String> {
        let archive = &self.plans.archive;
        let earlier = archive.earlier_backups().await.map_err(|error| error.to_string())?.backups;
        // A region that is cut off may not know that the retention was lengthened.
        if !self.plans.regions.confirm_global().await {
            return Err("cannot confirm the backup plans".to_owned());
        }
        let global = archive.node.control.global_state();
        let region = archive.node.control.region_state();
        let now_ms = archive.node.options.clock.now_ms();
        let plans = global.backup_plans().values();
        let tables =
            Vec::from_iter(plans.flat_map(|plan| expired_under(plan, &region, &earlier, now_ms)));
        for table in &tables {
            expire_table_backups(archive, table).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Describes the backups and histories that would expire, one line for each. Deletes nothing. A listed backup stays if
/// it proves to be the last intact one of its table.
pub(crate) async fn preview(
    archive: &Archive,
    global: &GlobalState,
    region: &RegionState,
) -> Result<Vec<String>, ObjectError> {
    let earlier = archive.earlier_backups().await?.backups;
    let now_ms = archive.node.options.clock.now_ms();
    let mut lines = Vec::new();
    for (name, plan) in global.backup_plans() {
        for table in expired_under(plan, region, &earlier, now_ms) {
            for EarlierBackup { record, .. } in table.expired {
                lines.push(format!(
                    "backup {} of table {} from before a rebuild, under plan {name}",
                    record.name, record.table_name
                ));
            }
        }
    }
    for owner in archive.earlier_archives() {
        for subject in archive.archived_subjects(&owner).await? {
            if let Subject::Table(table) = subject
                && subject != Subject::REGION
                && let Some(objects) = archive.objects_in(owner.clone(), subject)
            {
                let name = archived_table_name(&objects, table).await;
                lines.push(format!(
                    "the history of table {name} from before a rebuild ({}), after 35 days",
                    owner.region
                ));
            }
        }
    }
    Ok(lines)
}

/// The backups that one plan made of one table in one incarnation.
struct TableBackups<'a> {
    /// Newest first.
    all: Vec<&'a EarlierBackup>,
    expired: Vec<&'a EarlierBackup>,
}

#[boxed]
async fn expire_table_backups(
    archive: &Archive,
    table: &TableBackups<'_>,
) -> Result<(), ObjectError> {
    if table.expired.is_empty() {
        return Ok(());
    }
    let good = last_good_backups(archive, table).await?;
    for backup in &table.expired {
        let address = &backup.address;
        if good.is_empty() || good.contains(&address.id) {
            continue;
        }
        let subject = Subject::Backup(address.id);
        let Some(objects) = archive.objects_in(address.owner.clone(), subject) else { continue };
        if is_read_here(archive, &address.owner).await
            || archive
                .delete_unclaimed(&address.owner, subject, objects.delete_backup())
                .await?
                .is_none()
        {
            return Ok(());
        }
        tracing::info!(backup = %address, "a scheduled backup expired");
    }
    Ok(())
}

/// The newest intact backup and, if that may lack writes of other regions, the newest intact one that does not.
#[boxed]
async fn last_good_backups(
    archive: &Archive,
    table: &TableBackups<'_>,
) -> Result<Vec<BackupId>, ObjectError> {
    let mut good = Vec::new();
    for backup in &table.all {
        let EarlierBackup { address, record, .. } = *backup;
        let is_complete = backup_incomplete_after_ms(record).is_none();
        let objects = archive.objects_in(address.owner.clone(), Subject::Backup(address.id));
        let Some(objects) = objects.filter(|_| is_complete || good.is_empty()) else { continue };
        match read_backup(&objects, record.at_ms).await {
            Ok(()) => good.push(address.id),
            Err(ObjectError::Archive(error)) => {
                log_damage(&error);
                continue;
            }
            Err(error) => return Err(error),
        }
        if is_complete {
            break;
        }
    }
    Ok(good)
}

/// Reads every object that a restore of a backup needs.
#[boxed]
async fn read_backup(objects: &Objects, at_ms: u64) -> Result<(), ObjectError> {
    let found = backup_objects(objects, at_ms).await?;
    let (_, parts) =
        found.ok_or_else(|| objects.missing_object_error(&ObjectName::Meta { at_ms }))?;
    for part in parts {
        for name in &part.names {
            read_slowly(objects, name).await??;
        }
    }
    Ok(())
}

/// Whether a restore of this region may read the objects of `owner`. A job that has created no table yet has no claim.
async fn is_read_here(archive: &Archive, owner: &ArchiveOwner) -> bool {
    let state = archive.node.confirmed_region_state().await;
    state.is_none_or(|it| reader_of(&it, owner).is_some() || has_restore_job(&it, owner))
}

/// Applies a plan's retention to the backups from before a rebuild. They age with its later backups in this region.
fn expired_under<'a>(
    plan: &Plan,
    region: &RegionState,
    earlier: &'a [EarlierBackup],
    now_ms: u64,
) -> Vec<TableBackups<'a>> {
    let settings = &plan.settings;
    if settings.is_paused {
        return Vec::new();
    }
    let selector = TableSelector {
        tables: &settings.tables,
        tags: &settings.tags,
        exclude: &settings.exclude,
    };
    // A backup that a wrong clock has dated in the future displaces no other.
    let scheduled_ms = |backup: &BackupRecord| {
        let run = backup.run.filter(|run| run.plan == plan.id && run.scheduled_ms <= now_ms);
        run.map(|run| run.scheduled_ms)
    };
    let counts = |it: &&BackupRecord| it.is_available() && it.damage().is_none() && !it.follows_gap;
    let later_ms = BTreeSet::from_iter(region.backups().filter(counts).filter_map(scheduled_ms));
    // A rebuilt region can reuse the id of a table.
    let mut by_table: BTreeMap<(&ArchiveOwner, TableId), BTreeMap<u64, &EarlierBackup>> =
        BTreeMap::new();
    for backup in earlier {
        let EarlierBackup { address, record, .. } = backup;
        // The tags of the table are unknown.
        if selector.selects(&record.table_name, !settings.tags.is_empty())
            && let Some(ms) = scheduled_ms(record)
        {
            by_table.entry((&address.owner, record.table)).or_default().insert(ms, backup);
        }
    }
    let mut tables = Vec::new();
    for by_time in by_table.into_values() {
        let own_ms = BTreeSet::from_iter(by_time.keys().copied());
        let expired_ms = expired_times(settings.retention, &own_ms, &later_ms);
        tables.push(TableBackups {
            all: by_time.values().rev().copied().collect(),
            expired: expired_ms.iter().map(|ms| by_time[ms]).collect(),
        });
    }
    tables
}

/// The scheduled times of one table's backups that expire, if it had taken part in the later runs.
fn expired_times(
    retention: Retention,
    own_ms: &BTreeSet<u64>,
    later_ms: &BTreeSet<u64>,
) -> Vec<u64> {
    let kept = retention.kept_times(&(own_ms | later_ms));
    own_ms.iter().rev().skip(1).filter(|ms| !kept.contains(*ms)).copied().collect()
}

/// Whether 35 days have passed since this incarnation first asked. A marker in its archive records that time.
#[boxed]
pub async fn has_grace_period_ended(archive: &Archive, now_ms: u64) -> Result<bool, ObjectError> {
    let Some(region) = archive.objects_of(Subject::REGION) else { return Ok(false) };
    let Some((store, _)) = archive.store(None) else { return Ok(false) };
    let folder = Path::from(format!("{}/grace", region.prefix()));
    let written_ms =
        |object: ObjectMeta| u64::try_from(object.last_modified.timestamp_millis()).ok();
    let times = confirm_absence(|| store.list(&folder, None, written_ms)).await?;
    if let Some(began_ms) = times.into_iter().max() {
        return Ok(now_ms >= began_ms.saturating_add(SYSTEM_BACKUP_KEPT_MS));
    }
    let marker = Path::from(format!("{folder}/began"));
    store.put(&marker, Vec::new(), PutMode::Overwrite, Retry::Once).await?;
    Ok(false)
}

/// Deletes the histories of an incarnation that has uploaded nothing for 35 days.
#[boxed]
pub async fn expire_histories(
    archive: &Archive,
    owner: &ArchiveOwner,
    now_ms: u64,
) -> Result<(), ObjectError> {
    let written_ms = archive.last_written_ms(owner).await?;
    if written_ms.is_none_or(|ms| now_ms < ms.saturating_add(SYSTEM_BACKUP_KEPT_MS)) {
        return Ok(());
    }
    let subjects = archive.archived_subjects(owner).await?;
    let recorded = Arc::new(sharing_backups(archive, owner, &subjects).await?);
    for &subject in &subjects {
        if matches!(subject, Subject::Backup(_)) || subject == Subject::REGION {
            continue;
        }
        let Some(objects) = archive.unshared_objects_in(owner.clone(), subject) else {
            return Ok(());
        };
        let objects = objects.with_recorded_backups(Arc::clone(&recorded));
        let deletion = discard_history(&objects, archive.node.options.clock.now_ms());
        if is_read_here(archive, owner).await
            || archive.delete_unclaimed(owner, subject, deletion).await? != Some(true)
        {
            return Ok(());
        }
    }
    // The bundles hold the last changes of the histories, and no backup needs them.
    let Some(bundles) = archive.objects_in(owner.clone(), Subject::REGION) else { return Ok(()) };
    archive.delete_unclaimed(owner, Subject::REGION, bundles.delete_all()).await.map(drop)
}

/// The backups that share a table's objects according to their manifests, which protect them if a listing lacks a pin.
#[boxed]
async fn sharing_backups(
    archive: &Archive,
    owner: &ArchiveOwner,
    subjects: &[Subject],
) -> Result<RecordedBackups, ObjectError> {
    let mut by_table: BTreeMap<TableId, Vec<BackupId>> = BTreeMap::new();
    for &subject in subjects {
        let Subject::Backup(id) = subject else { continue };
        let Some(objects) = archive.objects_in(owner.clone(), subject) else { continue };
        match confirm_absence(|| objects.manifest()).await {
            Ok(Some(manifest)) => by_table.entry(manifest.table).or_default().push(id),
            // The pins of a backup with an unreadable manifest still protect it.
            Ok(None) | Err(ObjectError::Archive(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(RecordedBackups::new(move |table| by_table.get(&table).cloned().unwrap_or_default()))
}

#[async_trait]
impl RegionTask for EarlierExpirer {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, _: u64) -> Result<NextTick, String> {
        let archive = Arc::clone(&self.plans.archive);
        if !archive.is_configured() {
            return Ok(None);
        }
        let owners = archive.earlier_archives();
        let now_ms = archive.node.options.clock.now_ms();
        // The clock may have been set back.
        self.due_ms = self.due_ms.min(now_ms + PASS_INTERVAL_MS);
        let global = archive.node.control.global_state();
        // This also gives the restores that an upgrade has resumed time to store their claims.
        if global.keeps_old_backups() {
            self.due_ms = now_ms + RETRY_MS;
        }
        if global.is_supported() && now_ms.abs_diff(self.renewed_ms) >= RENEWAL_INTERVAL_MS {
            archive.renew_claims().await.map_err(|error| error.to_string())?;
            self.renewed_ms = now_ms;
        }
        if !owners.is_empty() && now_ms >= self.due_ms && archive.trusts_clock() {
            self.due_ms = now_ms + RETRY_MS;
            self.expire_backups().await?;
            if has_grace_period_ended(&archive, now_ms).await.map_err(|it| it.to_string())? {
                for owner in &owners {
                    expire_histories(&archive, owner, now_ms).await.map_err(|it| it.to_string())?;
                }
            }
            self.due_ms = now_ms + PASS_INTERVAL_MS;
        }
        Ok(Some(POLL_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_runs_displace_all_but_the_newest_backup_from_before_a_rebuild() {
        let retention = Retention { last: 3, ..Retention::default() };
        let own_ms = BTreeSet::from([1, 2, 3]);
        let expired = |later_ms: &[u64]| {
            expired_times(retention, &own_ms, &BTreeSet::from_iter(later_ms.iter().copied()))
        };
        assert!(expired(&[]).is_empty());
        assert_eq!(expired(&[4]), [1]);
        assert_eq!(expired(&[4, 5, 6, 7]), [2, 1]);
    }
}
