//! Deletes the objects of a table that neither its history nor a backup needs, for the partitions that no archiver
//! maintains.
//!
//! The partitions that nothing archives any more expire together, one recovery period after their newest watermark.
//! They are those of a table without recovery, of an earlier replica, and of splits while recovery was disabled.
//!
//! # Invariants
//!
//! - A pin is deleted only if the region has deleted its backup and the store lacks its manifest.
//! - A history is deleted under a marker that keeps new backups and new archivers from choosing its objects.
//! - A history is deleted only if a second survey of the store, under that marker, finds it unneeded too.
//! - Data keys are deleted last, and only when no pin and no recorded backup remains.
//!
//! Tested by `tests.rs` and `cluster_tests/backup/manifests.rs`.

use crate::archiving::maintenance::{earliest_offered_ms, expire, expire_parents, keep_from_ms};
use crate::objects::{DELETION_MARKER_TTL_MS, ObjectError, Objects, separate_damage};
use crate::restore::reading::PARTITIONS_AT_ONCE;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{ArchivedPartition, ObjectName, Subject, is_pinned};
use meridian_base::{BackupId, PartitionId, TableId};
use meridian_control::region::{BackupKind, HistoryRead, LocalSettings, Recovery, RegionState};
use meridian_control::stored::Stored;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest recovery period, which applies if the archive records none.
const DAYS_MAX: u32 = 35;
/// Deletions under a marker stop after this time, so that it can expire. A later collection continues them.
const DELETION_TIMEOUT: Duration = Duration::from_millis(DELETION_MARKER_TTL_MS / 3);

/// What needs the objects of a table, according to the state of its region.
#[derive(Debug, Clone, Default)]
pub(super) struct HistoryUsers {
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
    /// The newest backup id in the region's state. Nothing is known about greater ids.
    pub last_backup: BackupId,
}

impl HistoryUsers {
    pub fn of(state: &RegionState, id: TableId, now_ms: u64) -> HistoryUsers {
        let table = state.table_by_id(id).filter(|table| table.own.recovery.is_some());
        let is_final = |kind, table| kind == BackupKind::System && table == id;
        let final_backups =
            || state.all_backups().values().filter(|it| is_final(it.kind, it.table));
        HistoryUsers {
            now_ms,
            recovery: table.and_then(|table| table.own.recovery),
            archived: table.iter().flat_map(|table| table.all_partitions()).collect(),
            reads: state.history_reads(id).collect(),
            deleted_ms: final_backups().filter(|it| !it.deleting).map(|it| it.at_ms).min(),
            is_discarded: state.table_by_id(id).is_none() && final_backups().any(|it| it.deleting),
            manifests: state.manifests_of(id).map(|it| (it.id, !it.is_available())).collect(),
            last_backup: state.last_backup(),
        }
    }

    /// Whether the history has gained no user since `earlier`. Recovery may have been enabled and disabled again in
    /// between, which leaves the same setting and a new history.
    fn has_no_new_users_since(&self, earlier: &HistoryUsers) -> bool {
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
    /// Collects the objects of all partitions, as is necessary after the deletion of a backup.
    AllPartitions,
    /// Leaves the current history to its archivers.
    Unarchived,
    /// Collects only in the current history, while the cluster keeps its old backups after an upgrade.
    Archived,
}

/// What a collection would delete of the histories that no archiver maintains.
pub(super) enum Unneeded {
    Nothing,
    BeforeRecoveryPeriod,
    WholeHistory,
}

/// Surveys a table as a collection with [`Scope::Unarchived`] does, and changes nothing.
pub(super) async fn find_unneeded(
    objects: &Objects,
    users: &HistoryUsers,
) -> Result<Unneeded, ObjectError> {
    let contents = Contents::list(objects, users).await?;
    let found = survey(objects, users, Scope::Unarchived, &contents).await?.unwrap_or_default();
    let has_retained = found.expiry.is_some_and(|expiry| !expiry.retained.is_empty());
    Ok(if found.ended.is_empty() && !has_retained {
        Unneeded::Nothing
    } else if found.is_last {
        Unneeded::WholeHistory
    } else {
        Unneeded::BeforeRecoveryPeriod
    })
}

/// Deletes the history of a table whose region no longer exists, except for what the manifests in the store need.
pub(crate) async fn discard_history(objects: &Objects, now_ms: u64) -> Result<bool, ObjectError> {
    let users = HistoryUsers {
        now_ms,
        is_discarded: true,
        last_backup: BackupId(u64::MAX),
        ..HistoryUsers::default()
    };
    collect(objects, &users, Scope::AllPartitions, Box::pin(async { Some(users.clone()) })).await
}

/// Deletes the objects that `users` do not need. Returns false if some deletions must be retried later. `reread_users`
/// reads the region's state again, if it can be confirmed. It is awaited once the marker is stored.
pub(super) async fn collect(
    objects: &Objects,
    users: &HistoryUsers,
    scope: Scope,
    reread_users: BoxFuture<'_, Option<HistoryUsers>>,
) -> Result<bool, ObjectError> {
    let began = rt::now();
    let now_ms = || users.now_ms + began.elapsed().as_millis() as u64;
    let contents = Contents::list(objects, users).await?;
    delete_stale_markers(objects, users).await?;
    delete_stale_pins(objects, users, &contents.partitions).await?;
    let Some(found) = survey(objects, users, scope, &contents).await? else { return Ok(true) };
    let mut is_done = true;
    if let Some(expiry) = &found.expiry {
        let expired =
            for_each_concurrently(&expiry.retained, |(id, from_ms)| expire(objects, id, from_ms))
                .await?;
        is_done &= !expired.contains(&false);
        is_done &= found.is_last || expire_parents(objects, &expiry.map, expiry.map_ms).await?;
    }
    let recheck = Box::pin(async {
        if !reread_users.await.is_some_and(|it| it.has_no_new_users_since(users)) {
            return Ok(false);
        }
        let current = Contents::list(objects, users).await?;
        if current.has_new_description_since(&contents) {
            return Ok(false);
        }
        let again = survey(objects, users, scope, &current).await?.unwrap_or_default();
        Ok(found.is_confirmed_by(&again, &current.partitions))
    });
    is_done &= delete_histories(objects, &found.ended, found.is_last, now_ms, recheck).await?;
    Ok(is_done)
}

/// The listings on which a survey rests.
struct Contents {
    /// The meta objects, unless the table has recovery.
    descriptions: Option<Vec<ObjectName>>,
    /// They are listed before the lineage is read, so that the lineage has the split of every listed child.
    partitions: Vec<PartitionId>,
}

impl Contents {
    async fn list(objects: &Objects, users: &HistoryUsers) -> Result<Contents, ObjectError> {
        let descriptions = match users.recovery {
            None => Some(objects.list_confirmed("meta").await?),
            Some(_) => None,
        };
        Ok(Contents { descriptions, partitions: objects.partitions().await? })
    }

    /// Enabling recovery stores a description, so a new one reveals a history that began during a collection.
    fn has_new_description_since(&self, earlier: &Contents) -> bool {
        let known = earlier.descriptions.as_deref().unwrap_or_default();
        self.descriptions.iter().flatten().any(|name| !known.contains(name))
    }
}

/// What a collection may delete, judging by one look at the store.
#[derive(Default)]
struct Survey {
    /// The partitions whose histories are no longer needed.
    ended: Vec<PartitionId>,
    /// No history of the table remains after them.
    is_last: bool,
    expiry: Option<Expiry>,
}

/// The expiry within the histories that remain.
struct Expiry {
    /// Each partition, with the earliest time that it must keep.
    retained: Vec<(PartitionId, u64)>,
    /// The partitions of the newest description, whose ancestors must keep `map_ms`.
    map: Vec<ArchivedPartition>,
    map_ms: u64,
}

impl Survey {
    /// Whether a later survey, which found the partitions `stored`, needs nothing that this one would delete.
    fn is_confirmed_by(&self, later: &Survey, stored: &[PartitionId]) -> bool {
        let ended = BTreeSet::from_iter(&self.ended);
        let ended_later = BTreeSet::from_iter(&later.ended);
        if self.is_last {
            return later.is_last && stored.iter().all(|id| ended.contains(id));
        }
        stored.iter().all(|id| !ended.contains(id) || ended_later.contains(id))
    }
}

/// Reads the store, and changes nothing. Returns `None` if the scope leaves nothing to collect.
async fn survey(
    objects: &Objects,
    users: &HistoryUsers,
    scope: Scope,
    contents: &Contents,
) -> Result<Option<Survey>, ObjectError> {
    if scope == Scope::Archived && users.recovery.is_none() {
        return Ok(None);
    }
    let stored = &contents.partitions;
    let is_needed = users.deleted_ms.is_some() || !users.reads.is_empty();
    // A history without a meta object is a remnant: a tail may have been copied from the bundles just after an earlier
    // deletion.
    let is_undescribed = contents.descriptions.as_ref().is_some_and(Vec::is_empty);
    if !is_needed && (users.is_discarded || is_undescribed && lacks_bases(objects, stored).await?) {
        // This reads no object, and so needs no key.
        return Ok(Some(Survey { ended: stored.clone(), is_last: true, expiry: None }));
    }
    let meta = separate_damage(objects.meta(u64::MAX).await)?;
    let is_described = meta.is_ok();
    let has_expired = matches!(meta, Ok(None));
    let map = meta.ok().flatten().map(|meta| meta.partitions).unwrap_or_default();
    let lineage = objects.whole_lineage(&map).await?.filter(|_| is_described);
    let related = lineage.iter().flat_map(|it| it.leaves().chain(it.parents()));
    let related = BTreeSet::from_iter(related.chain(users.archived.iter().copied()));
    let is_current =
        |id: &PartitionId| users.recovery.is_some() && (lineage.is_none() || related.contains(id));
    let (current, mut former): (Vec<_>, Vec<_>) = stored.iter().copied().partition(is_current);
    if scope == Scope::Archived {
        former.clear();
    }
    if scope == Scope::Unarchived && users.recovery.is_some() && former.is_empty() {
        return Ok(None);
    }

    let days = recovery_days(objects, users).await?;
    let period = Recovery { days, since_ms: 0 };
    let former_ms = keep_from_ms(
        earliest_offered_ms(period, users.deleted_ms.unwrap_or(users.now_ms)),
        &users.reads,
    );
    let requested_at = rt::now();
    let watermark_times = for_each_concurrently(&former, |id| async move {
        let mark = separate_damage(match has_expired {
            // The bundles can outlast a history.
            true => objects.partition_watermark(id).await,
            false => objects.watermark_since(id, requested_at).await,
        })?;
        Ok(match mark {
            Ok(mark) => mark.map(|it| it.commit_ms),
            // No archiver repairs a damaged watermark any more. Its upload time is an upper bound of its time.
            Err(_) => Some(objects.watermark_upload_ms(id).await?.unwrap_or(u64::MAX)),
        })
    });
    let watermark_times = watermark_times.await?;
    let is_past_retention =
        !is_needed && watermark_times.iter().flatten().all(|ms| *ms < former_ms);
    let mut ended = Vec::new();
    let mut retained = Vec::new();
    for (id, mark) in former.iter().copied().zip(watermark_times) {
        // An expired parent has only the objects that were pinned.
        let is_remnant = mark.is_none() && lineage.is_some() && !related.contains(&id);
        let is_ended = is_past_retention || is_remnant && !has_base(objects, id).await?;
        if is_ended {
            ended.push(id);
        } else {
            retained.push((id, former_ms));
        }
    }
    let map_ms = users
        .recovery
        .map_or(former_ms, |it| keep_from_ms(earliest_offered_ms(it, users.now_ms), &users.reads));
    if scope != Scope::Unarchived {
        retained.extend(current.iter().map(|id| (*id, map_ms)));
    }
    let is_last = is_past_retention && users.recovery.is_none();
    Ok(Some(Survey { ended, is_last, expiry: Some(Expiry { retained, map, map_ms }) }))
}

async fn for_each_concurrently<
    T: Copy + Send + Sync,
    R: Send,
    F: Future<Output = Result<R, ObjectError>> + Send,
>(
    all: &[T],
    work: impl Fn(T) -> F + Send,
) -> Result<Vec<R>, ObjectError> {
    let results = stream::iter(all.to_vec()).map(work);
    results.buffered(PARTITIONS_AT_ONCE).boxed().try_collect().await
}

async fn lacks_bases(objects: &Objects, partitions: &[PartitionId]) -> Result<bool, ObjectError> {
    Ok(!for_each_concurrently(partitions, |id| has_base(objects, id)).await?.contains(&true))
}

async fn has_base(objects: &Objects, of: PartitionId) -> Result<bool, ObjectError> {
    let names = objects.base_backup_names(of).await?;
    Ok(names.iter().any(|name| matches!(name, ObjectName::BaseBackupEnd { .. })))
}

/// The longest recovery period that the table has had.
async fn recovery_days(objects: &Objects, users: &HistoryUsers) -> Result<u32, ObjectError> {
    let metas = objects.metas().await?.into_iter();
    let stored =
        metas.filter_map(|meta| LocalSettings::decode(&meta.local_settings).ok()?.recovery);
    // The last setting of each period counts.
    let periods =
        BTreeMap::from_iter(stored.chain(users.recovery).map(|it| (it.since_ms, it.days)));
    Ok(periods.into_values().max().unwrap_or(DAYS_MAX))
}

async fn delete_stale_markers(objects: &Objects, users: &HistoryUsers) -> Result<(), ObjectError> {
    let mut markers = objects.list("pending").await?;
    markers.extend(objects.list("deleting").await?);
    markers.retain(|name| match *name {
        ObjectName::Pending { backup, .. } => {
            backup <= users.last_backup && users.manifests.get(&backup) != Some(&true)
        }
        ObjectName::Deleting { at_ms } => {
            at_ms.saturating_add(DELETION_MARKER_TTL_MS) < users.now_ms
        }
        _ => false,
    });
    objects.delete(&markers).await
}

async fn delete_stale_pins(
    objects: &Objects,
    users: &HistoryUsers,
    partitions: &[PartitionId],
) -> Result<(), ObjectError> {
    let mut stale: BTreeMap<BackupId, Vec<ObjectName>> = BTreeMap::new();
    for name in
        for_each_concurrently(partitions, |id| objects.listed_pins(id)).await?.into_iter().flatten()
    {
        if let ObjectName::Pin { backup, .. } = name
            && users.has_deleted(backup)
        {
            stale.entry(backup).or_default().push(name);
        }
    }
    for (backup, pins) in stale {
        let own = objects.sibling(Subject::Backup(backup));
        if own.read_confirmed(&ObjectName::Manifest).await?.is_none() {
            objects.delete(&pins).await?;
        }
    }
    Ok(())
}

/// With `is_last`, also deletes the table's meta objects, markers and unused data keys.
async fn delete_histories(
    objects: &Objects,
    partitions: &[PartitionId],
    is_last: bool,
    now_ms: impl Fn() -> u64,
    recheck: BoxFuture<'_, Result<bool, ObjectError>>,
) -> Result<bool, ObjectError> {
    let listed = for_each_concurrently(partitions, |id| async move {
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
        if listed.iter().all(|(.., is_unpinned)| *is_unpinned) && !objects.has_recorded_backups() {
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
        if !recheck.await? || objects.has_pending_backup().await? {
            return Ok(false);
        }
        // The watermarks are deleted first, so that no reader relies on the remaining objects.
        let watermarks = partitions.iter().map(|&partition| ObjectName::Watermark { partition });
        objects.delete(&Vec::from_iter(watermarks)).await?;
        for (id, names, _) in listed {
            if !objects.delete_unpinned(id, names).await? {
                return Ok(false);
            }
        }
        objects.delete(&common).await?;
        if !keys.is_empty() {
            let pins =
                for_each_concurrently(&objects.partitions().await?, |id| objects.pins(id)).await?;
            if pins.iter().all(Vec::is_empty) {
                objects.delete(&keys).await?;
            }
        }
        Ok::<_, ObjectError>(true)
    };
    // After an error the marker stays, because a deletion may still be in flight.
    let is_done =
        rt::timeout(DELETION_TIMEOUT, deletion).await.map_err(|_| ObjectError::Unresponsive)??;
    objects.delete(&[marker]).await?;
    Ok(is_done)
}
