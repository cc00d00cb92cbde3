//! Deletes, on request, the histories and backups of a region that no longer exists. Nothing else expires them.
//!
//! # Invariants
//!
//! - Deleting a history keeps the objects that its backups share. They go with the last such backup.
//! - The region's bundles, or its descriptions in a vault, go with the last of its histories and backups.
//! - A repeated request completes an interrupted one.
//!
//! Tested by `cluster_tests/backup/manifests.rs`.

use crate::backups::collection::discard;
use crate::inventory::subject;
use crate::objects::{ObjectError, Objects};
use crate::restore::error::{RestoreError, unavailable};
use crate::restore::restores::Restores;
use crate::restore::sources::no_archive;
use meridian_admin::types::DeleteArchivedRequest;
use meridian_archive::{ObjectName, Subject};
use meridian_base::boxed;
use meridian_control::feature_level::Feature;
use meridian_control::region::ArchiveOwner;
use meridian_control::time::iso_label;
use object_store::ObjectMeta;
use object_store::path::Path;

/// A region counts as running for this long after it has last added to its archive.
const QUIET_MS: u64 = 3600 * 1000;

impl Restores {
    #[boxed]
    pub async fn delete_archived(
        &self,
        request: DeleteArchivedRequest,
    ) -> Result<(), RestoreError> {
        let DeleteArchivedRequest { cluster, region, number, backup, vault } = request;
        let allowed = self.feature_level().require(Feature::Manifests);
        allowed.map_err(|error| RestoreError::Refused(error.to_string()))?;
        self.require_store(vault.as_deref())?;
        let owner = ArchiveOwner { cluster, region, vault };
        let is_backup = backup || owner.vault.is_some();
        let subject = subject(is_backup, number);
        let not_found = || {
            RestoreError::SourceNotFound(format!(
                "region {} of cluster {} has no {} {number}; `meridian admin archive list` shows the numbers",
                owner.region,
                owner.cluster,
                if is_backup { "backup" } else { "table" }
            ))
        };
        if !self.archive.archive_owners(owner.vault.as_deref()).await?.contains(&owner) {
            return Err(not_found());
        }
        let subjects = self.archive.archived_subjects(&owner).await?;
        self.require_abandoned(&owner).await?;
        let objects = |subject| self.found_in(owner.clone(), subject).map(|it| it.objects);
        if is_backup && subjects.contains(&subject) {
            objects(subject)?.delete_backup().await?;
        }
        let is_table = |it: &&Subject| matches!(it, Subject::Table(_)) && **it != Subject::REGION;
        for table in subjects.iter().filter(is_table) {
            let objects = objects(*table)?;
            if (*table == subject || is_discarded(&objects).await?)
                && !discard(&objects, self.archive.options.clock.now_ms()).await?
            {
                return Err(unavailable("the region is making a backup, so it is still running"));
            }
        }
        if self.archive.archived_subjects(&owner).await? == [Subject::REGION] {
            objects(Subject::REGION)?.delete_all().await?;
        }
        if !subjects.contains(&subject) || subject == Subject::REGION {
            return Err(not_found());
        }
        Ok(())
    }

    async fn require_abandoned(&self, owner: &ArchiveOwner) -> Result<(), RestoreError> {
        let refuse = |text| Err(RestoreError::Refused(text));
        let (global, region) = (self.control.global_state(), &owner.region);
        let is_member = global.regions().keys().any(|name| {
            let written = self.archive.archive_of(name);
            written.is_some_and(|it| (&it.cluster, &it.region) == (&owner.cluster, region))
                && global.nodes_of(name).next().is_some()
        });
        if is_member {
            return refuse(format!(
                "region {region} belongs to this cluster; use DeleteBackup there, or disable point-in-time recovery"
            ));
        }
        let state = self.archive.region_as_of_now().await;
        let state = state.ok_or_else(|| unavailable("cannot confirm the region's state"))?;
        let reader = state.tables().iter().find(|(_, table)| {
            let restore = table.restore.as_ref().filter(|it| !it.pending.is_empty());
            restore.is_some_and(|it| it.source.owner.as_ref() == Some(owner))
        });
        if let Some((table, _)) = reader {
            return refuse(format!(
                "table {table} is being restored from that region's objects; wait until it is ACTIVE"
            ));
        }
        if state.restore_jobs().any(|job| {
            job.is_running()
                && job.plan.vault == owner.vault
                && job.plan.region.as_ref() == Some(region)
        }) {
            return refuse(
                "a restore from that region's objects is running; wait until it has ended"
                    .to_owned(),
            );
        }
        // These times need no key. Keys and markers are also written by other clusters.
        let written_ms = |object: ObjectMeta| {
            let is_own =
                ["/keys/", "/deleting/"].iter().all(|it| !object.location.as_ref().contains(it));
            u64::try_from(object.last_modified.timestamp_millis()).ok().filter(|_| is_own)
        };
        let (store, _) = self.archive.store(owner.vault.as_deref()).ok_or_else(no_archive)?;
        let folder = Path::from(format!("{}/{region}", owner.cluster));
        match store
            .list(&folder, None, written_ms)
            .await
            .map_err(ObjectError::from)?
            .into_iter()
            .max()
        {
            Some(ms) if ms.saturating_add(QUIET_MS) > self.archive.options.clock.now_ms() => {
                refuse(format!(
                    "region {region} was running at {}Z; its objects can be deleted an hour after it has stopped",
                    iso_label(ms)
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Whether they are only what an earlier request has left for backups.
async fn is_discarded(objects: &Objects) -> Result<bool, ObjectError> {
    let is_watermark = |name: &ObjectName| matches!(name, ObjectName::Watermark { .. });
    Ok(objects.list("meta").await?.is_empty() && !objects.list("").await?.iter().any(is_watermark))
}
