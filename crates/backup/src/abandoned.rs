//! Deletes, on request, the histories and backups of a region that no longer exists. Only those of an earlier
//! incarnation of a running region also expire.
//!
//! # Invariants
//!
//! - Deleting a history keeps the objects that its backups share. Those objects are deleted with the last such backup.
//! - The region's bundles, or its descriptions in a vault, are deleted with the last of its histories and backups.
//! - A repeated request completes an interrupted one.
//!
//! Tested by `cluster_tests/backup/manifests.rs`.

use crate::backups::collection::discard_history;
use crate::catalog::{has_restore_job, reader_of};
use crate::inventory::numbered_subject;
use crate::objects::{ObjectError, Objects};
use crate::restore::error::{RestoreError, unavailable_error};
use crate::restore::restores::Restores;
use meridian_admin::types::DeleteArchivedRequest;
use meridian_archive::{ObjectName, Subject};
use meridian_base::boxed;
use meridian_control::region::ArchiveOwner;
use meridian_control::time::iso_label;

/// A region counts as running for this long after it has last added to its archive.
const QUIET_MS: u64 = 3600 * 1000;

impl Restores {
    #[boxed]
    pub async fn delete_archived(
        &self,
        request: DeleteArchivedRequest,
    ) -> Result<(), RestoreError> {
        let DeleteArchivedRequest { cluster, region, number, backup, vault } = request;
        self.require_store(vault.as_deref())?;
        let mut owner = ArchiveOwner { cluster, region, vault };
        if let Some(incarnation) = owner.stated_incarnation() {
            owner = owner.in_incarnation(incarnation);
        }
        let is_backup = backup || owner.vault.is_some();
        let subject = numbered_subject(is_backup, number);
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
        let deletion = self.delete_subject(&owner, subject, &subjects);
        if self.archive.delete_unread(&owner, subject, deletion).await?.is_none() {
            return Err(RestoreError::Refused(
                "another region is restoring from these objects; repeat the command five minutes after it has finished".to_owned(),
            ));
        }
        if !subjects.contains(&subject) || subject == Subject::REGION {
            return Err(not_found());
        }
        Ok(())
    }

    /// Deletes a history or a backup, and what only it needed. `subjects` is everything that `owner` has archived.
    #[boxed]
    async fn delete_subject(
        &self,
        owner: &ArchiveOwner,
        subject: Subject,
        subjects: &[Subject],
    ) -> Result<(), RestoreError> {
        let objects = |subject| self.resolve_source(owner.clone(), subject).map(|it| it.objects);
        if matches!(subject, Subject::Backup(_)) && subjects.contains(&subject) {
            objects(subject)?.delete_backup().await?;
        }
        let is_table = |it: &&Subject| matches!(it, Subject::Table(_)) && **it != Subject::REGION;
        for table in subjects.iter().filter(is_table) {
            let objects = objects(*table)?;
            if (*table == subject || is_discarded(&objects).await?)
                && !discard_history(&objects, self.archive.node.options.clock.now_ms()).await?
            {
                return Err(unavailable_error(
                    "the region is making a backup, so it is still running",
                ));
            }
        }
        if self.archive.archived_subjects(owner).await? == [Subject::REGION] {
            objects(Subject::REGION)?.delete_all().await?;
        }
        Ok(())
    }

    async fn require_abandoned(&self, owner: &ArchiveOwner) -> Result<(), RestoreError> {
        let refuse = |text| Err(RestoreError::Refused(text));
        let global = self.archive.node.control.global_state();
        let region = &owner.region;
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
        let state = self.archive.node.confirmed_region_state().await;
        let state = state.ok_or_else(|| unavailable_error("cannot confirm the region's state"))?;
        if let Some(table) = reader_of(&state, owner) {
            return refuse(format!(
                "table {table} is being restored from that region's objects; wait until it is ACTIVE"
            ));
        }
        if has_restore_job(&state, owner) {
            return refuse(
                "a restore from that region's objects is running; wait until it has ended"
                    .to_owned(),
            );
        }
        match self.archive.last_written_ms(owner).await? {
            Some(ms) if ms.saturating_add(QUIET_MS) > self.archive.node.options.clock.now_ms() => {
                refuse(format!(
                    "region {region} was running at {}Z; its objects can be deleted an hour after it has stopped",
                    iso_label(ms)
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the objects are only those that an earlier request retained for backups.
async fn is_discarded(objects: &Objects) -> Result<bool, ObjectError> {
    let is_watermark = |name: &ObjectName| matches!(name, ObjectName::Watermark { .. });
    Ok(objects.list_confirmed("meta").await?.is_empty()
        && !objects.list("").await?.iter().any(is_watermark))
}
