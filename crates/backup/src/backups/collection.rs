//! Deletes the objects of a table that neither its history nor a backup needs, where no archiver does.
//!
//! The partitions that nothing archives any more expire together, one recovery period after their newest watermark.
//! They are those of a table without recovery, of an earlier replica, and of splits while recovery was disabled.
//!
//! # Invariants
//!
//! - A pin is deleted only if the region has deleted its backup and the store lacks its manifest.
//! - A history is deleted under a marker that keeps new backups and new archivers from choosing its objects.
//! - Data keys are deleted last, and only when no pin remains.
//!
//! Tested by `tests.rs` and `cluster_tests/backup/manifests.rs`.

use crate::archiving::maintenance::{expire, expire_parents, keep_from_ms, offered_ms};
use crate::objects::{MARKER_MS, ObjectError, Objects, as_put};
use crate::restore::reading::PARTITIONS_AT_ONCE;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ObjectName, Subject, is_pinned};
use meridian_base::{BackupId, PartitionId, TableId};
use meridian_control::region::{BackupKind, HistoryRead, LocalSettings, Recovery, RegionState};
use meridian_control::stored::Stored;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest recovery period, which applies if the archive does not tell.
const DAYS_MAX: u32 = 35;
/// Deletions under a marker stop after this time, so that it can expire. A later collection continues them.
const DELETION_TIMEOUT: Duration = Duration::from_millis(MARKER_MS / 3);

/// What needs the objects of a table, according to the state of its region.
#[derive(Debug, Clone, Default)]
pub(super) struct Users {
    pub now_ms: u64,
    pub recovery: Option<Recovery>,
    /// The partitions that are being archived.
    pub archived: BTreeSet<PartitionId>,
    pub reads: Vec<HistoryRead>,
    /// The time of the oldest backup that a deletion of the table has left.
    pub deleted_ms: Option<u64>,
    /// The table and the last such backup are gone, so its history need not wait for its recovery period.
    pub is_discarded: bool,
    /// The manifests of the table, and whether each is in progress.
    pub manifests: BTreeMap<BackupId, bool>,
    /// Later backups are unknown to this state.
    pub last_backup: BackupId,
}

impl Users {
    pub fn of(state: &RegionState, id: TableId, now_ms: u64) -> Users {
        let table = state.table_by_id(id).filter(|table| table.own.recovery.is_some());
        let is_final = |kind, table| kind == BackupKind::System && table == id;
        let finals = || state.all_backups().values().filter(|it| is_final(it.kind, it.table));
        Users {
            now_ms,
            recovery: table.and_then(|table| table.own.recovery),
            archived: table.iter().flat_map(|table| table.family()).collect(),
            reads: state.history_reads(id).collect(),
            deleted_ms: finals().filter(|it| !it.deleting).map(|it| it.at_ms).min(),
            is_discarded: state.table_by_id(id).is_none() && finals().any(|it| it.deleting),
            manifests: state.manifests_of(id).map(|it| (it.id, !it.is_available())).collect(),
            last_backup: state.last_backup(),
        }
    }

    /// Whether nothing has begun to need the history since `earlier`. Recovery may have been enabled and disabled again
    /// in between, which leaves the same setting and a new history.
    fn is_within(&self, earlier: &Users) -> bool {
        let is_known =
            |read: &HistoryRead| earlier.reads.iter().any(|it| it.from_ms == read.from_ms);
        self.recovery == earlier.recovery
            && (self.is_discarded || !earlier.is_discarded)
            && (self.recovery.is_some()
                || self.deleted_ms.is_none_or(|ms| earlier.deleted_ms == Some(ms))
                    && self.reads.iter().all(is_known))
    }

    fn has_deleted(&self, backup: BackupId) -> bool {
        backup <= self.last_backup && !self.manifests.contains_key(&backup)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// After the deletion of a backup.
    AllPartitions,
    /// Leaves the current history to its archivers.
    Unarchived,
}

/// Deletes the history of a table whose region no longer exists, except for what the manifests in the store need.
pub(crate) async fn discard(objects: &Objects, now_ms: u64) -> Result<bool, ObjectError> {
    let users =
        Users { now_ms, is_discarded: true, last_backup: BackupId(u64::MAX), ..Users::default() };
    collect(objects, &users, Scope::AllPartitions, Box::pin(async { Some(users.clone()) })).await
}

/// Returns false if a part of it must be repeated later. `later_users` reads the region's state again, if it can be
/// confirmed. It is awaited once the marker is stored.
pub(super) async fn collect(
    objects: &Objects,
    users: &Users,
    scope: Scope,
    later_users: BoxFuture<'_, Option<Users>>,
) -> Result<bool, ObjectError> {
    let began = rt::now();
    let now_ms = || users.now_ms + began.elapsed().as_millis() as u64;
    // Enabling recovery stores a description, so a new one reveals a history that began during this collection.
    let descriptions = match users.recovery {
        None => Some(objects.list("meta").await?),
        Some(_) => None,
    };
    let recheck = Box::pin(async {
        if !later_users.await.is_some_and(|it| it.is_within(users)) {
            return Ok(false);
        }
        let Some(known) = &descriptions else { return Ok(true) };
        Ok(objects.list("meta").await?.iter().all(|name| known.contains(name)))
    });
    delete_stale_markers(objects, users).await?;
    // Before the lineage, which then has the split of every child among them.
    let stored = objects.partitions().await?;
    delete_stale_pins(objects, users, &stored).await?;
    let is_needed = users.deleted_ms.is_some() || !users.reads.is_empty();
    // A tail that was adopted during an earlier deletion may have been stored after it.
    let is_undescribed = descriptions.as_ref().is_some_and(Vec::is_empty);
    if !is_needed && (users.is_discarded || is_undescribed && lacks_bases(objects, &stored).await?)
    {
        // This reads no object, and so needs no key.
        return delete_histories(objects, &stored, true, (now_ms, recheck)).await;
    }
    let meta = as_put(objects.meta(u64::MAX).await)?;
    let (is_described, has_expired) = (meta.is_ok(), matches!(meta, Ok(None)));
    let map = meta.ok().flatten().map(|meta| meta.partitions).unwrap_or_default();
    let lineage = objects.whole_lineage(&map).await?.filter(|_| is_described);
    let related = lineage.iter().flat_map(|it| it.leaves().chain(it.parents()));
    let related = BTreeSet::from_iter(related.chain(users.archived.iter().copied()));
    let is_current =
        |id: &PartitionId| users.recovery.is_some() && (lineage.is_none() || related.contains(id));
    let (current, former): (Vec<_>, Vec<_>) = stored.iter().copied().partition(is_current);
    if scope == Scope::Unarchived && users.recovery.is_some() && former.is_empty() {
        return Ok(true);
    }

    let days = recovery_days(objects, users).await?;
    let period = Recovery { days, since_ms: 0 };
    let former_ms =
        keep_from_ms(offered_ms(period, users.deleted_ms.unwrap_or(users.now_ms)), &users.reads);
    let asked = rt::now();
    let marks = each(&former, |id| async move {
        let mark = as_put(match has_expired {
            // The bundles can outlast a history.
            true => objects.own_watermark(id).await,
            false => objects.watermark_since(id, asked).await,
        })?;
        Ok(match mark {
            Ok(mark) => mark.map(|it| it.commit_ms),
            // Nothing repairs it any more. Its time was not after its upload.
            Err(_) => Some(objects.watermark_upload_ms(id).await?.unwrap_or(u64::MAX)),
        })
    });
    let marks = marks.await?;
    let is_over = !is_needed && marks.iter().flatten().all(|ms| *ms < former_ms);
    let (mut ended, mut retained) = (Vec::new(), Vec::new());
    for (id, mark) in former.iter().copied().zip(marks) {
        // An expired parent has only the objects that were pinned.
        let is_remnant = mark.is_none() && lineage.is_some() && !related.contains(&id);
        let is_ended = is_over || is_remnant && !has_base(objects, id).await?;
        if is_ended { &mut ended } else { &mut retained }.push((id, former_ms));
    }
    let map_ms = users
        .recovery
        .map_or(former_ms, |it| keep_from_ms(offered_ms(it, users.now_ms), &users.reads));
    if scope == Scope::AllPartitions {
        retained.extend(current.iter().map(|id| (*id, map_ms)));
    }
    let expired = each(&retained, |(id, from_ms)| expire(objects, id, from_ms)).await?;
    let is_last = is_over && users.recovery.is_none();
    let ended = Vec::from_iter(ended.into_iter().map(|(id, _)| id));
    Ok(expired.into_iter().all(|is_done| is_done)
        & (is_last || expire_parents(objects, &map, map_ms).await?)
        & delete_histories(objects, &ended, is_last, (now_ms, recheck)).await?)
}

async fn each<T: Copy + Send + Sync, R: Send, F: Future<Output = Result<R, ObjectError>> + Send>(
    all: &[T],
    work: impl Fn(T) -> F + Send,
) -> Result<Vec<R>, ObjectError> {
    let results = stream::iter(all.to_vec()).map(work);
    results.buffered(PARTITIONS_AT_ONCE).boxed().try_collect().await
}

async fn lacks_bases(objects: &Objects, partitions: &[PartitionId]) -> Result<bool, ObjectError> {
    Ok(!each(partitions, |id| has_base(objects, id)).await?.contains(&true))
}

async fn has_base(objects: &Objects, of: PartitionId) -> Result<bool, ObjectError> {
    let names = objects.names_of_bases(of).await?;
    Ok(names.iter().any(|name| matches!(name, ObjectName::BaseBackupEnd { .. })))
}

/// The longest recovery period that the table has had.
async fn recovery_days(objects: &Objects, users: &Users) -> Result<u32, ObjectError> {
    let metas = objects.metas().await?.into_iter();
    let stored = metas.filter_map(|meta| LocalSettings::decode(&meta.own).ok()?.recovery);
    // The last setting of each period counts.
    let periods =
        BTreeMap::from_iter(stored.chain(users.recovery).map(|it| (it.since_ms, it.days)));
    Ok(periods.into_values().max().unwrap_or(DAYS_MAX))
}

async fn delete_stale_markers(objects: &Objects, users: &Users) -> Result<(), ObjectError> {
    let mut markers = objects.list("pending").await?;
    markers.extend(objects.list("deleting").await?);
    markers.retain(|name| match *name {
        ObjectName::Pending { backup, .. } => {
            backup <= users.last_backup && users.manifests.get(&backup) != Some(&true)
        }
        ObjectName::Deleting { at_ms } => at_ms.saturating_add(MARKER_MS) < users.now_ms,
        _ => false,
    });
    objects.delete(&markers).await
}

async fn delete_stale_pins(
    objects: &Objects,
    users: &Users,
    partitions: &[PartitionId],
) -> Result<(), ObjectError> {
    let mut stale: BTreeMap<BackupId, Vec<ObjectName>> = BTreeMap::new();
    for name in each(partitions, |id| objects.pins(id)).await?.into_iter().flatten() {
        if let ObjectName::Pin { backup, .. } = name
            && users.has_deleted(backup)
        {
            stale.entry(backup).or_default().push(name);
        }
    }
    for (backup, pins) in stale {
        let own = objects.sibling(Subject::Backup(backup));
        if own.stored_bytes(&ObjectName::Manifest).await?.is_none() {
            objects.delete(&pins).await?;
        }
    }
    Ok(())
}

/// With `is_last`, the objects of the whole table follow.
async fn delete_histories(
    objects: &Objects,
    partitions: &[PartitionId],
    is_last: bool,
    (now_ms, recheck): (impl Fn() -> u64, BoxFuture<'_, Result<bool, ObjectError>>),
) -> Result<bool, ObjectError> {
    let listed = each(partitions, |id| async move {
        let listed = objects.list(&ObjectName::partition_prefix(id)).await?;
        let (pins, mut names): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|name| matches!(name, ObjectName::Pin { .. }));
        names.retain(|name| !is_pinned(&pins, name));
        Ok((id, names, pins.is_empty()))
    });
    let listed = listed.await?;
    let mut common = objects.list("splits").await?;
    common.retain(|name| matches!(name, ObjectName::Split { parent, .. } if is_last || partitions.contains(parent)));
    let mut keys = Vec::new();
    if is_last {
        common.extend(objects.list("meta").await?);
        common.extend(objects.clock_step_markers().await?);
        if listed.iter().all(|(.., is_unpinned)| *is_unpinned) {
            keys = objects.list("keys").await?;
        }
    }
    if common.is_empty() && keys.is_empty() && listed.iter().all(|(_, names, _)| names.is_empty()) {
        return Ok(true);
    }
    // Two collections must not share a marker.
    let marker = ObjectName::Deleting { at_ms: now_ms() + rt::random_below(60_000) };
    let deletion = async {
        objects.put_marker(&marker).await?;
        if !recheck.await? || !objects.list("pending").await?.is_empty() {
            return Ok(false);
        }
        // So that no reader relies on the rest.
        let watermarks = partitions.iter().map(|&partition| ObjectName::Watermark { partition });
        objects.delete(&Vec::from_iter(watermarks)).await?;
        for (id, names, _) in listed {
            if !objects.delete_unpinned(id, names).await? {
                return Ok(false);
            }
        }
        objects.delete(&common).await?;
        if !keys.is_empty() {
            let pins = each(&objects.partitions().await?, |id| objects.pins(id)).await?;
            if pins.iter().all(Vec::is_empty) {
                objects.delete(&keys).await?;
            }
        }
        Ok::<_, ObjectError>(true)
    };
    // After an error the marker stays, because a deletion may still be in flight.
    let is_done =
        rt::timeout(DELETION_TIMEOUT, deletion).await.map_err(|_| ObjectError::Silent)??;
    objects.delete(&[marker]).await?;
    Ok(is_done)
}
