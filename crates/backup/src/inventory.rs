//! Lists the tables and backups in an object store using only the store itself, so it also works
//! for clusters that no longer exist.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects, confirm_absence};
use crate::restore::reading::archived_times;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_api::backups::point_in_time::Restorable;
use meridian_archive::{Prefix, Subject, TableMeta};
use meridian_base::{BackupId, TableId, boxed};
use meridian_control::region::{ArchiveOwner, LocalSettings};
use meridian_control::stored::Stored;
use std::collections::BTreeSet;

/// Tables that are read at a time.
const TABLES_AT_ONCE: usize = 16;

/// A table, or a backup, that an archive holds.
pub struct InventoryEntry {
    /// The owner of the archive that holds the entry.
    pub owner: ArchiveOwner,
    pub subject: Subject,
    /// The description and the restorable times, or the error that prevented reading them.
    pub content: Result<Content, String>,
}

/// The archive's information about a table or backup.
pub struct Content {
    /// The latest description.
    pub meta: TableMeta,
    /// The restorable times; `None` while any partition has none.
    pub times: Option<Restorable>,
}

impl InventoryEntry {
    /// The number of the table or backup.
    pub fn number(&self) -> u64 {
        match self.subject {
            Subject::Table(id) => id.0,
            Subject::Backup(id) => id.0,
        }
    }

    /// True for a backup, false for a table.
    pub fn is_backup(&self) -> bool {
        matches!(self.subject, Subject::Backup(_))
    }
}

/// Reads the description and the restorable times; `None` if there is no meta object yet.
#[boxed]
pub async fn read_content(objects: &Objects) -> Result<Option<Content>, ObjectError> {
    let Some(meta) = objects.meta(u64::MAX).await? else { return Ok(None) };
    let times = restorable_times(objects, &meta).await?;
    Ok(Some(Content { meta, times }))
}

/// The restorable times of a table's earlier replicas in a region, newest first. They share its id and its objects, but not
/// its partitions, so the last description of each is the newest one that its successors do not descend from.
#[boxed]
pub async fn earlier_replica_windows(objects: &Objects) -> Result<Vec<Restorable>, ObjectError> {
    let mut earlier = Vec::new();
    let mut later = BTreeSet::new();
    for meta in objects.metas().await?.into_iter().rev() {
        let own = meta.partitions.iter().map(|one| one.partition);
        if own.clone().any(|partition| later.contains(&partition)) {
            later.extend(own);
            continue;
        }
        if !later.is_empty() {
            earlier.extend(restorable_times(objects, &meta).await?);
        }
        later.extend(own.chain(objects.lineage(&meta.partitions).await?.parents()));
    }
    Ok(earlier)
}

async fn content_at(
    objects: &Objects,
    latest: Content,
    at_ms: u64,
) -> Result<Content, ObjectError> {
    let covers = |it: &Restorable| (it.earliest_ms..=it.latest_ms).contains(&at_ms);
    let mut times = latest.times;
    if !times.as_ref().is_some_and(covers) {
        times = earlier_replica_windows(objects).await?.into_iter().find(covers).or(times);
    }
    Ok(Content { meta: objects.meta(at_ms).await?.unwrap_or(latest.meta), times })
}

/// Like [`read_content`], for a copy in a vault, whose meta object has its point in time and marks it as complete.
async fn copy_content(objects: &Objects) -> Result<Option<Content>, ObjectError> {
    Ok(objects.meta(u64::MAX).await?.map(|meta| {
        let times = Some(Restorable { earliest_ms: meta.at_ms, latest_ms: meta.at_ms });
        Content { meta, times }
    }))
}

/// The restorable times of a table or backup.
async fn restorable_times(
    objects: &Objects,
    meta: &TableMeta,
) -> Result<Option<Restorable>, ObjectError> {
    let mut times = archived_times(objects, &objects.lineage(&meta.partitions).await?).await?;
    // The history from before recovery was last enabled has a gap.
    let recovery = LocalSettings::decode(&meta.local_settings).ok().and_then(|own| own.recovery);
    let is_history = matches!(objects.subject(), Subject::Table(_));
    if let (Some(times), Some(recovery)) = (&mut times, recovery.filter(|_| is_history)) {
        times.earliest_ms = times.earliest_ms.max(recovery.since_ms);
    }
    Ok(times.filter(|times| times.earliest_ms <= times.latest_ms))
}

impl Archive {
    /// The owners that have objects in a vault, or else in the archive's store. Empty if this node lacks that store.
    #[boxed]
    pub async fn archive_owners(
        &self,
        vault: Option<&str>,
    ) -> Result<Vec<ArchiveOwner>, ObjectError> {
        let Some((store, _)) = self.store(vault) else { return Ok(Vec::new()) };
        let mut owners = Vec::new();
        // The store may contain unrelated folders, which need not be readable.
        let is_cluster_id =
            |name: &String| name.len() == 16 && u64::from_str_radix(name, 16).is_ok();
        for cluster in
            confirm_absence(|| store.folders("")).await?.into_iter().filter(is_cluster_id)
        {
            for region in confirm_absence(|| store.folders(&cluster)).await? {
                owners.push(ArchiveOwner {
                    cluster: cluster.clone(),
                    region,
                    vault: vault.map(str::to_owned),
                });
            }
        }
        Ok(owners)
    }

    /// The tables and then the backups in the archive of `owner`, ordered by number.
    #[boxed]
    pub async fn list_inventory(
        &self,
        owner: &ArchiveOwner,
    ) -> Result<Vec<InventoryEntry>, ObjectError> {
        let mut subjects = self.archived_subjects(owner).await?;
        // The region subject is not a table, although in a vault it has meta objects, which describe the region.
        subjects.retain(|subject| *subject != Subject::REGION);
        let read = stream::iter(subjects).map(|subject| async move {
            let Some(objects) = self.objects_in(owner.clone(), subject) else { return Ok(None) };
            let content = match owner.vault {
                Some(_) => copy_content(&objects).await,
                None => read_content(&objects).await,
            };
            let content = match content {
                Ok(Some(content)) => Ok(content),
                // It is being written, or its deletion was interrupted.
                Ok(None) => return Ok(None),
                Err(ObjectError::Archive(error)) => Err(error.to_string()),
                Err(error) => return Err(error),
            };
            Ok(Some(InventoryEntry { owner: owner.clone(), subject, content }))
        });
        let found: Vec<Option<InventoryEntry>> =
            read.buffered(TABLES_AT_ONCE).boxed().try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Gives each history the description that it had at a time, and the restorable times around that time, if any.
    #[boxed]
    pub async fn inventory_at(
        &self,
        entries: Vec<InventoryEntry>,
        at_ms: u64,
    ) -> Result<Vec<InventoryEntry>, ObjectError> {
        let read = stream::iter(entries).map(|entry| self.entry_at(entry, at_ms));
        read.buffered(TABLES_AT_ONCE).boxed().try_collect().await
    }

    #[boxed]
    async fn entry_at(
        &self,
        mut entry: InventoryEntry,
        at_ms: u64,
    ) -> Result<InventoryEntry, ObjectError> {
        let objects = self.objects_in(entry.owner.clone(), entry.subject);
        let Some(objects) = objects.filter(|_| !entry.is_backup()) else { return Ok(entry) };
        entry.content = match entry.content {
            Ok(latest) => match content_at(&objects, latest, at_ms).await {
                Err(ObjectError::Archive(error)) => Err(error.to_string()),
                content => Ok(content?),
            },
            unreadable => unreadable,
        };
        Ok(entry)
    }

    /// The tables and backups that have any object in the archive of `owner`.
    #[boxed]
    pub async fn archived_subjects(
        &self,
        owner: &ArchiveOwner,
    ) -> Result<Vec<Subject>, ObjectError> {
        let Some((store, _)) = self.store(owner.vault.as_deref()) else { return Ok(Vec::new()) };
        let mut subjects = Vec::new();
        for kind in ["tables", "backups"] {
            let folder = format!("{}/{}/{kind}", owner.cluster, owner.region);
            for number in confirm_absence(|| store.folders(&folder)).await? {
                subjects
                    .extend(Prefix::parse(&format!("{folder}/{number}")).map(|one| one.subject));
            }
        }
        subjects.sort_unstable();
        Ok(subjects)
    }
}

/// The table or backup of that number.
pub fn numbered_subject(is_backup: bool, number: u64) -> Subject {
    if is_backup { Subject::Backup(BackupId(number)) } else { Subject::Table(TableId(number)) }
}
