//! Finds the table or backup that a restore names, and the time to restore.

use crate::inventory::{InventoryEntry, content, earlier_times, subject};
use crate::objects::Objects;
use crate::restore::error::{RestoreError, unavailable};
use crate::restore::restores::Restores;
use meridian_admin::backend::ArchivedSource;
use meridian_api::backups::point_in_time::Restorable;
use meridian_archive::Subject;
use meridian_base::{BackupId, TableId};
use meridian_control::feature_level::Feature;
use meridian_control::region::{ArchiveOwner, TableRecord};
use meridian_control::time::iso_label;
use std::sync::Arc;

/// A table or backup that was asked for and found.
pub(crate) struct Found {
    pub(super) owner: ArchiveOwner,
    pub(super) subject: Subject,
    pub(crate) objects: Arc<Objects>,
}

pub(crate) fn no_archive() -> RestoreError {
    RestoreError::Refused(
        "this node has no archive: its configuration sets neither archive_dir nor archive_url"
            .to_owned(),
    )
}

pub(super) fn nothing_yet() -> RestoreError {
    RestoreError::Refused("the archive has no restorable time for the table yet".to_owned())
}

impl Restores {
    /// Fails unless this node can use a vault, or else the archive.
    pub(crate) fn require_store(&self, vault: Option<&str>) -> Result<(), RestoreError> {
        let Some(vault) = vault else {
            return if self.archive.is_kept() { Ok(()) } else { Err(no_archive()) };
        };
        self.archive.vault_store(vault)?;
        let allowed = self.feature_level().require(Feature::BackupPlans);
        allowed.map_err(|error| RestoreError::Refused(error.to_string()))
    }

    pub(crate) fn found_in(
        &self,
        owner: ArchiveOwner,
        subject: Subject,
    ) -> Result<Found, RestoreError> {
        self.require_store(owner.vault.as_deref())?;
        let objects = self.archive.objects_in(owner.clone(), subject).ok_or_else(no_archive)?;
        Ok(Found { owner, subject, objects })
    }

    pub(super) fn owner_of(
        &self,
        cluster: Option<String>,
        region: Option<String>,
    ) -> Result<ArchiveOwner, RestoreError> {
        let own = self
            .archive
            .own_archive()
            .ok_or_else(|| unavailable("the cluster is not bootstrapped yet"))?;
        Ok(ArchiveOwner {
            cluster: cluster.unwrap_or(own.cluster),
            region: region.unwrap_or(own.region),
            vault: None,
        })
    }

    /// Finds the source of a restore. A live table is found by name without listing the others.
    pub(super) async fn archived_source(
        &self,
        from: &ArchivedSource,
    ) -> Result<Found, RestoreError> {
        self.require_store(from.vault.as_deref())?;
        if from.vault.is_some() && !from.is_backup {
            return Err(RestoreError::Invalid(
                "`vault`: a vault holds only backups, so `backup` must be true".to_owned(),
            ));
        }
        let owner = self.owner_of(from.cluster.clone(), from.region.clone())?;
        let owner = ArchiveOwner { vault: from.vault.clone(), ..owner };
        let found = |subject| self.found_in(owner.clone(), subject);
        if Some(&owner) == self.archive.own_archive().as_ref()
            && !from.is_backup
            && let Some(table) = self.control.region_state().tables().get(&from.source)
        {
            return found(Subject::Table(table.id));
        }
        // A number identifies the source without listing all sources.
        if let Ok(number) = from.source.parse() {
            let numbered = subject(from.is_backup, number);
            if self.archive.archived_subjects(&owner).await?.contains(&numbered) {
                return found(numbered);
            }
        }
        let fits = |one: &InventoryEntry| {
            one.content.as_ref().is_ok_and(|known| known.meta.name == from.source)
        };
        let (kind, ArchiveOwner { cluster, region, vault }) =
            (if from.is_backup { "backup" } else { "table" }, &owner);
        let mut fitting = self.archive.archived(&owner).await?;
        fitting.retain(|one| one.is_backup() == from.is_backup);
        let unread = fitting.iter().find_map(|one| {
            let why = one.content.as_ref().err()?;
            Some(format!("; the name of {kind} {} cannot be read: {why}", one.number()))
        });
        fitting.retain(fits);
        match fitting.as_slice() {
            [] => Err(RestoreError::SourceNotFound(format!(
                "{} region {region} of cluster {cluster} has no {kind} {}{}",
                vault
                    .as_ref()
                    .map_or("the archive of".to_owned(), |vault| format!("in vault {vault},")),
                from.source,
                unread.unwrap_or_default()
            ))),
            [one] => found(subject(from.is_backup, one.number())),
            several => {
                let numbers: Vec<String> = several.iter().map(|o| o.number().to_string()).collect();
                Err(RestoreError::Invalid(format!(
                    "`source`: several sources are named {}; specify one by its number: {}",
                    from.source,
                    numbers.join(", ")
                )))
            }
        }
    }

    /// Which times of what was found can be brought back.
    async fn times_of(&self, found: &Found) -> Result<Restorable, RestoreError> {
        let content = content(&found.objects).await?;
        let mut times = content.and_then(|content| content.times).ok_or_else(nothing_yet)?;
        let state = self.control.region_state();
        let own = self.archive.own_archive().is_some_and(|own| own == found.owner);
        match found.subject {
            // It holds one moment. Where nobody knows it any more, that is the last that all of its
            // partitions have, a second after it at most.
            Subject::Backup(id) => {
                let known = state.all_backups().get(&id).filter(|_| own);
                times.latest_ms = known.map_or(times.latest_ms, |backup| backup.at_ms);
                times.earliest_ms = times.latest_ms;
            }
            Subject::Table(_) => {}
        }
        Ok(times)
    }

    /// The source from which a table was restored, whatever its name is now.
    pub(super) fn source_of(&self, table: &TableRecord) -> Result<Found, RestoreError> {
        let missing = || RestoreError::Refused(format!("table {} was not restored", table.name));
        let source = &table.restore.as_ref().ok_or_else(missing)?.source;
        let owner = source.owner.clone().map_or_else(|| self.owner_of(None, None), Ok)?;
        self.found_in(owner, source.backup.map_or(Subject::Table(source.table), Subject::Backup))
    }

    /// The requested time if it is archived, or the latest one if none is requested.
    pub(super) async fn restore_time(
        &self,
        found: &Found,
        at_ms: Option<u64>,
    ) -> Result<u64, RestoreError> {
        let latest = self.times_of(found).await;
        let Some(at_ms) = at_ms else { return latest.map(|times| times.latest_ms) };
        if let Some(period) = found.objects.ambiguous_period(at_ms).await? {
            let at = iso_label(at_ms);
            return Err(RestoreError::TimeNotArchived(format!(
                "`at`: {at}Z cannot be restored: {period}"
            )));
        }
        let contains = |times: &Restorable| (times.earliest_ms..=times.latest_ms).contains(&at_ms);
        let mut all = Vec::from_iter(latest.as_ref().ok().copied());
        if !all.iter().any(contains) && matches!(found.subject, Subject::Table(_)) {
            all.extend(earlier_times(&found.objects).await?);
        }
        if all.iter().any(contains) {
            return Ok(at_ms);
        }
        latest?;
        let span = |it: &Restorable| {
            format!("{}Z to {}Z", iso_label(it.earliest_ms), iso_label(it.latest_ms))
        };
        Err(RestoreError::TimeNotArchived(format!(
            "`at`: {}Z is not archived; what can be restored is {}",
            iso_label(at_ms),
            Vec::from_iter(all.iter().rev().map(span)).join(", and ")
        )))
    }
}

/// The backup of that number, of this region.
pub(super) fn own_backup(node: &Restores, id: BackupId) -> Option<TableId> {
    node.control.region_state().all_backups().get(&id).map(|backup| backup.table)
}
