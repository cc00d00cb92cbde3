//! Lists the tables and backups in an object store using only the store itself, so it also works
//! for clusters that no longer exist.
//!
//! Tested by `cluster_tests/backup/catalogue.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects};
use crate::restore::reading::archived_times;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_api::backend::BackendError;
use meridian_api::backups::point_in_time::{ArchivedTable, Restorable};
use meridian_archive::{Prefix, Subject, TableMeta};
use meridian_base::{BackupId, TableId, boxed};
use meridian_control::region::{ArchiveOwner, LocalSettings};
use meridian_control::stored::Stored;
use meridian_control::table::TableDefinition;
use std::collections::BTreeSet;

/// Tables that are read at a time.
const TABLES_AHEAD: usize = 16;

/// A table, or a backup, that an archive holds.
pub struct InventoryEntry {
    /// Whose archive it is in.
    pub owner: ArchiveOwner,
    pub subject: Subject,
    /// What it was last, and which of its times can be brought back; or why that cannot be told.
    pub content: Result<Content, String>,
}

/// What the archive tells of a table or backup.
pub struct Content {
    /// What it was last.
    pub meta: TableMeta,
    /// Which of its times can be brought back; none as long as a partition has none.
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

/// What the objects hold; none before they say of what they are.
#[boxed]
pub async fn content(objects: &Objects) -> Result<Option<Content>, ObjectError> {
    let Some(meta) = objects.meta(u64::MAX).await? else { return Ok(None) };
    let times = times(objects, &meta).await?;
    Ok(Some(Content { meta, times }))
}

/// The restorable times of a table's earlier replicas in a region, newest first. They share its id and its objects, but not
/// its partitions, so the last description of each is the newest one that its successors do not descend from.
#[boxed]
pub async fn earlier_times(objects: &Objects) -> Result<Vec<Restorable>, ObjectError> {
    let (mut earlier, mut later) = (Vec::new(), BTreeSet::new());
    for meta in objects.metas().await?.into_iter().rev() {
        let own = meta.partitions.iter().map(|one| one.partition);
        if own.clone().any(|partition| later.contains(&partition)) {
            later.extend(own);
            continue;
        }
        if !later.is_empty() {
            earlier.extend(times(objects, &meta).await?);
        }
        later.extend(own.chain(objects.lineage(&meta.partitions).await?.parents()));
    }
    Ok(earlier)
}

/// The same for a copy in a vault, whose meta object has its point in time and marks it as complete.
async fn copy_content(objects: &Objects) -> Result<Option<Content>, ObjectError> {
    Ok(objects.meta(u64::MAX).await?.map(|meta| {
        let times = Some(Restorable { earliest_ms: meta.at_ms, latest_ms: meta.at_ms });
        Content { meta, times }
    }))
}

/// Which times of what the objects hold can be brought back.
async fn times(objects: &Objects, meta: &TableMeta) -> Result<Option<Restorable>, ObjectError> {
    let mut times = archived_times(objects, &objects.lineage(&meta.partitions).await?).await?;
    // Of what was archived before recovery was off for a while, a part is missing.
    let recovery = LocalSettings::decode(&meta.own).ok().and_then(|own| own.recovery);
    let is_history = matches!(objects.subject(), Subject::Table(_));
    if let (Some(times), Some(recovery)) = (&mut times, recovery.filter(|_| is_history)) {
        times.earliest_ms = times.earliest_ms.max(recovery.since_ms);
    }
    Ok(times.filter(|times| times.earliest_ms <= times.latest_ms))
}

impl Archive {
    /// Whose objects a vault holds, or else the archive's store. Without that store there are none.
    #[boxed]
    pub async fn archive_owners(
        &self,
        vault: Option<&str>,
    ) -> Result<Vec<ArchiveOwner>, ObjectError> {
        let Some((store, _)) = self.store(vault) else { return Ok(Vec::new()) };
        let mut owners = Vec::new();
        // The store may contain folders of others, which need not be readable.
        let is_cluster_id =
            |name: &String| name.len() == 16 && u64::from_str_radix(name, 16).is_ok();
        for cluster in store.folders("").await?.into_iter().filter(is_cluster_id) {
            for region in store.folders(&cluster).await? {
                owners.push(ArchiveOwner {
                    cluster: cluster.clone(),
                    region,
                    vault: vault.map(str::to_owned),
                });
            }
        }
        Ok(owners)
    }

    /// Everything that somebody's archive holds: tables, then backups, by number.
    #[boxed]
    pub async fn archived(&self, owner: &ArchiveOwner) -> Result<Vec<InventoryEntry>, ObjectError> {
        let mut subjects = self.archived_subjects(owner).await?;
        // In a vault, its meta objects describe the region.
        subjects.retain(|subject| *subject != Subject::REGION);
        let read = stream::iter(subjects).map(|subject| async move {
            let Some(objects) = self.objects_in(owner.clone(), subject) else { return Ok(None) };
            let content = match owner.vault {
                Some(_) => copy_content(&objects).await,
                None => content(&objects).await,
            };
            let content = match content {
                Ok(Some(content)) => Ok(content),
                // It is being written, or its deletion was interrupted.
                Ok(None) => return Ok(None),
                Err(ObjectError::Archive(why)) => Err(why.to_string()),
                Err(why) => return Err(why),
            };
            Ok(Some(InventoryEntry { owner: owner.clone(), subject, content }))
        });
        let found: Vec<Option<InventoryEntry>> =
            read.buffered(TABLES_AHEAD).boxed().try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Which tables and backups somebody's archive holds anything of.
    #[boxed]
    pub async fn archived_subjects(
        &self,
        owner: &ArchiveOwner,
    ) -> Result<Vec<Subject>, ObjectError> {
        let Some((store, _)) = self.store(owner.vault.as_deref()) else { return Ok(Vec::new()) };
        let mut subjects = Vec::new();
        for kind in ["tables", "backups"] {
            let at = format!("{}/{}/{kind}", owner.cluster, owner.region);
            for number in store.folders(&at).await? {
                subjects.extend(Prefix::parse(&format!("{at}/{number}")).map(|one| one.subject));
            }
        }
        subjects.sort_unstable();
        Ok(subjects)
    }
}

impl Archive {
    /// The newest table of that name in the archive of another region of this cluster.
    #[boxed]
    pub async fn archived_in(
        &self,
        region: &str,
        table: &str,
    ) -> Result<Option<ArchivedTable>, BackendError> {
        let Some(owner) = self.archive_of(region) else { return Ok(None) };
        let named = self.archived_as(&owner, table).await.map_err(|why| {
            tracing::warn!(region, %why, "the archive of another region cannot be read");
            BackendError::Internal
        })?;
        // Ids do not tell which of several was there last: regions give them out by themselves.
        Ok(named.into_iter().max_by_key(|one| (one.times.map(|times| times.latest_ms), one.id)))
    }

    /// The tables of that name in somebody's archive. Of all others only what they are called is read.
    async fn archived_as(
        &self,
        owner: &ArchiveOwner,
        table: &str,
    ) -> Result<Vec<ArchivedTable>, ObjectError> {
        let subjects = self.archived_subjects(owner).await?;
        let read = subjects.into_iter().map(async |subject| {
            let (Subject::Table(id), Some(objects)) =
                (subject, self.objects_in(owner.clone(), subject))
            else {
                return Ok(None);
            };
            match named(&objects, table).await {
                Ok(Some((definition, times))) => {
                    Ok(Some(ArchivedTable { owner: owner.clone(), id, definition, times }))
                }
                // One that cannot be read is passed over: the one that is asked for may be another.
                Ok(None) | Err(ObjectError::Archive(_)) => Ok(None),
                Err(why) => Err(why),
            }
        });
        let found: Vec<Option<ArchivedTable>> =
            stream::iter(read).buffered(TABLES_AHEAD).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }
}

/// What a table is and which of its times can be brought back, if it has that name.
async fn named(
    objects: &Objects,
    name: &str,
) -> Result<Option<(TableDefinition, Option<Restorable>)>, ObjectError> {
    let meta = objects.meta(u64::MAX).await?.filter(|meta| meta.name == name);
    let Some(meta) = meta else { return Ok(None) };
    let Ok(definition) = TableDefinition::decode(&meta.definition) else { return Ok(None) };
    Ok(Some((definition, times(objects, &meta).await?)))
}

/// The table or backup of that number.
pub fn subject(is_backup: bool, number: u64) -> Subject {
    if is_backup { Subject::Backup(BackupId(number)) } else { Subject::Table(TableId(number)) }
}
