//! Finds out what a restore point may lack, and chooses the region from which a global table is restored.
//!
//! # Invariants
//!
//! - Only the items come from another region. The definition and the settings remain those of the requested one.
//! - The archive of another region is used as requested, except by the recovery of a lost region.
//!
//! Tested by `cluster_tests/backup/currency.rs` of `meridian-node`.

use super::results::{backup_incomplete_after_ms, facts_incomplete_after_ms, incomplete_after_ms};
use crate::archive::Archive;
use crate::inventory::read_content;
use crate::objects::{ObjectError, Objects, log_damage, separate_damage};
use meridian_archive::{Completeness, LAG_MS_MAX, ObjectName, ReceiptLog, Subject};
use meridian_base::{TableId, boxed};
use meridian_control::copy_origin::{BackupFacts, CopyOrigin};
use meridian_control::region::{ArchiveOwner, RestorePurpose, RestoreSource};
use meridian_runtime as rt;
use std::time::Duration;

/// How long a restore waits for another region's archive that is about to reach its time.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Reads the log among a region's objects. A missing or damaged one is empty, so its region records all earlier times
/// as unobserved.
pub(super) async fn read_receipts(region: &Objects) -> Result<ReceiptLog, ObjectError> {
    let name = ObjectName::Receipts;
    let read = match region.get(&name).await {
        Ok(Some(plain)) => ReceiptLog::decode(&region.name_of(&name), &plain).map_err(Into::into),
        Ok(None) => Ok(ReceiptLog::default()),
        Err(error) => Err(error),
    };
    Ok(separate_damage(read)?.inspect_err(log_damage).unwrap_or_default())
}

async fn completeness_at(
    objects: &Objects,
    table: TableId,
    at_ms: u64,
) -> Result<Option<Completeness>, ObjectError> {
    Ok(read_receipts(&objects.sibling(Subject::REGION)).await?.completeness(table, at_ms))
}

/// Whether a history can be restored to a time.
async fn can_restore(objects: &Objects, at_ms: u64) -> Result<bool, ObjectError> {
    let deadline = rt::now() + ARCHIVE_TIMEOUT;
    loop {
        let Some(times) = read_content(objects).await?.and_then(|it| it.times) else {
            return Ok(false);
        };
        if (times.earliest_ms..=times.latest_ms).contains(&at_ms) {
            return Ok(objects.ambiguous_period(at_ms).await?.is_none());
        }
        if at_ms.abs_diff(times.latest_ms) > LAG_MS_MAX || rt::now() >= deadline {
            return Ok(false);
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

impl Archive {
    /// Returns the source with the time after which it may lack writes. If this region lacked writes at the time to
    /// restore, the result names the archive of a region that had them.
    #[boxed]
    pub async fn most_complete_source(
        &self,
        mut source: RestoreSource,
    ) -> Result<RestoreSource, ObjectError> {
        // A verification concerns the source that it names.
        if source.is_scratch {
            return Ok(source);
        }
        let Some(objects) = self.unthrottled_objects_of_source(&source) else { return Ok(source) };
        let Subject::Table(table) = objects.subject() else {
            source.complete_ms = self.backup_complete_ms(&source, &objects).await?;
            return Ok(source);
        };
        let Some(mut best) = completeness_at(&objects, table, source.at_ms).await? else {
            return Ok(source);
        };
        if best != Completeness::Complete {
            for owner in self.alternatives_to(&source).await {
                match self.restorable_completeness(&owner, table, source.at_ms).await {
                    Ok(Some(other)) if other.is_better_than(best) => {
                        best = other;
                        source.owner =
                            Some(owner).filter(|it| Some(it) != self.own_archive().as_ref());
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::warn!(region = owner.region, %error, "a restore cannot use the archive of another region");
                    }
                }
            }
        }
        source.complete_ms = best.complete_ms();
        Ok(source)
    }

    /// The time after which a table's history may lack the writes that other regions had acknowledged by `at_ms`.
    pub(crate) async fn history_complete_ms(
        &self,
        objects: &Objects,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<u64>, ObjectError> {
        Ok(completeness_at(objects, table, at_ms).await?.and_then(Completeness::complete_ms))
    }

    /// The receipt log of a region's archive. It is empty for a vault.
    #[boxed]
    pub(crate) async fn receipts_in(
        &self,
        owner: &ArchiveOwner,
    ) -> Result<ReceiptLog, ObjectError> {
        if owner.vault.is_some() {
            return Ok(ReceiptLog::default());
        }
        match self.objects_in(owner.clone(), Subject::REGION) {
            Some(objects) => read_receipts(&objects).await,
            None => Ok(ReceiptLog::default()),
        }
    }

    async fn backup_complete_ms(
        &self,
        source: &RestoreSource,
        objects: &Objects,
    ) -> Result<Option<u64>, ObjectError> {
        if source.owner.is_none() {
            let state = self.node.control.region_state();
            let backup = source.backup.and_then(|id| state.all_backups().get(&id));
            return Ok(backup.and_then(backup_incomplete_after_ms));
        }
        let Some(meta) = objects.meta(u64::MAX).await? else { return Ok(None) };
        if let Some(facts) = BackupFacts::in_settings(&meta.local_settings) {
            return Ok(facts_incomplete_after_ms(&facts));
        }
        let origin = CopyOrigin::in_settings(&meta.local_settings);
        Ok(origin.and_then(|it| incomplete_after_ms(it.complete_ms, source.at_ms)))
    }

    fn is_rebuild(&self, source: &RestoreSource) -> bool {
        let state = self.node.control.region_state();
        let job = source.job.and_then(|number| state.restore_job(number));
        job.is_some_and(|it| it.plan.purpose == RestorePurpose::Rebuild)
    }

    /// The other archives of the source's cluster, if the source is a history of this region or of one that is recovered.
    async fn alternatives_to(&self, source: &RestoreSource) -> Vec<ArchiveOwner> {
        let Some(own) = self.own_archive() else { return Vec::new() };
        let requested = source.owner.as_ref().unwrap_or(&own);
        let is_own_region = requested.cluster == own.cluster
            && ArchiveOwner::region_name(&requested.region) == self.node.options.region;
        if source.backup.is_some() || !(is_own_region || self.is_rebuild(source)) {
            return Vec::new();
        }
        let mut owners = self.archive_owners(None).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "a restore cannot list the archives of the other regions");
            Vec::new()
        });
        owners.retain(|it| it.cluster == requested.cluster && it != requested);
        owners
    }

    /// Returns `None` unless the archive has the table as a replica at that time, and can restore it.
    async fn restorable_completeness(
        &self,
        owner: &ArchiveOwner,
        table: TableId,
        at_ms: u64,
    ) -> Result<Option<Completeness>, ObjectError> {
        let Some(objects) = self.objects_in(owner.clone(), Subject::Table(table)) else {
            return Ok(None);
        };
        let completeness = completeness_at(&objects, table, at_ms).await?;
        if completeness.is_none() || !can_restore(&objects, at_ms).await? {
            return Ok(None);
        }
        Ok(completeness)
    }
}
