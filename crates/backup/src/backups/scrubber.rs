//! Reads the objects that backups share, and records the backups that need a damaged one. It runs on the leader of
//! the region group, which stores the progress of a pass.
//!
//! An object is read once however many backups name it. A partition is checked ahead of the regular pass when a reader
//! has found damage in it, and again at growing intervals while it is damaged, because an operator may put the object
//! back.
//!
//! Tested by `tests.rs` and `cluster_tests/backup/manifests.rs`.

use crate::archive::Archive;
use crate::objects::{ObjectError, Objects, confirm_absence, log_damage, separate_damage};
use async_trait::async_trait;
use meridian_archive::{ArchiveError, Manifest, ObjectName, Subject, base_min_to_supersede};
use meridian_base::{BackupId, PartitionId, TableId};
use meridian_control::region::{
    BackupCommand, Command, MANIFEST_ITSELF, RegionState, ScrubFinding, ScrubPass,
};
use meridian_replica::tasks::leader_tasks::NextTick;
use meridian_replica::tasks::region_tasks::RegionTask;
use meridian_runtime as rt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const BYTES_PER_S: u64 = 16 * 1024 * 1024;
/// A small object counts as this much, which limits the rate of requests.
const OBJECT_BYTES_MIN: u64 = 256 * 1024;
/// After this time, the progress of a pass is stored and the partitions with suspected damage are checked.
const STEP: Duration = Duration::from_secs(60);
const RECHECK_MIN: Duration = Duration::from_secs(20);
const RECHECK_MAX: Duration = Duration::from_secs(24 * 3600);
const RECHECK_FACTOR: u32 = 4;

/// Reads and authenticates an object at the rate of a scrub. The inner error is its damage.
pub(crate) async fn read_slowly(
    objects: &Objects,
    name: &ObjectName,
) -> Result<Result<(), ArchiveError>, ObjectError> {
    let read = separate_damage(objects.get_required(name).await)?.map(|plain| plain.len() as u64);
    let bytes = read.as_ref().map_or(0, |bytes| *bytes).max(OBJECT_BYTES_MIN);
    rt::sleep(Duration::from_micros(bytes * 1_000_000 / BYTES_PER_S)).await;
    Ok(read.map(drop))
}

/// The manifests of a table's available backups.
#[derive(Default)]
pub(super) struct SharedManifests {
    readable: BTreeMap<BackupId, Manifest>,
    errors: Vec<(u64, String)>,
}

impl SharedManifests {
    pub async fn read(
        objects: &Objects,
        backups: Vec<BackupId>,
    ) -> Result<SharedManifests, ObjectError> {
        let mut shared = SharedManifests::default();
        for backup in backups {
            let own = objects.sibling(Subject::Backup(backup));
            let read = confirm_absence(|| own.manifest()).await;
            match separate_damage(
                read.and_then(|it| {
                    it.ok_or_else(|| own.missing_object_error(&ObjectName::Manifest))
                }),
            )? {
                Ok(manifest) => _ = shared.readable.insert(backup, manifest),
                Err(error) => shared.errors.push((backup.0, error.to_string())),
            }
        }
        Ok(shared)
    }

    pub fn partitions(&self) -> BTreeSet<PartitionId> {
        let pinned =
            self.readable.values().flat_map(|it| &it.pins).map(|(partition, ..)| *partition);
        pinned.chain([MANIFEST_ITSELF]).collect()
    }

    /// Reads a partition's shared objects. Returns the lowest position of a base backup that would supersede the
    /// damaged ones, and an error for each affected backup.
    pub async fn check(
        &self,
        objects: &Objects,
        partition: PartitionId,
    ) -> Result<(u64, Vec<(u64, String)>), ObjectError> {
        if partition == MANIFEST_ITSELF {
            return Ok((0, self.errors.clone()));
        }
        let mut checked = BTreeMap::new();
        let mut errors = Vec::new();
        for (backup, manifest) in &self.readable {
            let Some(name) = manifest.pin(*backup, partition) else { continue };
            let pin = separate_damage(objects.pin(&name).await)?;
            let names = Vec::from_iter(pin.iter().flat_map(|it| it.objects()));
            let mut first = pin.err();
            for name in names {
                let error = match checked.get(&name) {
                    Some(known) => Option::clone(known),
                    None => {
                        let read = read_slowly(objects, &name).await?;
                        checked.entry(name).or_insert(read.inspect_err(log_damage).err()).clone()
                    }
                };
                first = first.or(error);
            }
            errors.extend(first.map(|error| (backup.0, error.to_string())));
        }
        let damaged = checked.iter().filter(|(_, error)| error.is_some());
        Ok((damaged.map(|(name, _)| base_min_to_supersede(name)).max().unwrap_or(0), errors))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckKind {
    /// Part of the regular pass over all partitions.
    Pass,
    /// An extra check of a partition that is suspected or known to be damaged.
    Suspect,
}

pub struct Scrubber {
    archive: Arc<Archive>,
    /// For each damaged partition, when it is checked next, and the interval until then.
    rechecks: BTreeMap<(TableId, PartitionId), (rt::Instant, Duration)>,
}

impl Scrubber {
    pub fn new(archive: Arc<Archive>) -> Self {
        Scrubber { archive, rechecks: BTreeMap::new() }
    }

    async fn read_manifests(
        &self,
        table: TableId,
    ) -> Result<(Arc<Objects>, SharedManifests), String> {
        let objects =
            self.archive.objects_of(Subject::Table(table)).ok_or("this node has no archive")?;
        let state = self.archive.node.control.region_state();
        let backups = Vec::from_iter(
            state.manifests_of(table).filter(|it| it.is_available()).map(|it| it.id),
        );
        let shared =
            SharedManifests::read(&objects, backups).await.map_err(|error| error.to_string())?;
        Ok((objects, shared))
    }

    /// The result of a check within a regular pass is recorded only if it has found damage.
    async fn check(
        &self,
        objects: &Objects,
        shared: &SharedManifests,
        table: TableId,
        partition: PartitionId,
        kind: CheckKind,
    ) -> Result<(), String> {
        let (base_min, mut errors) =
            shared.check(objects, partition).await.map_err(|it| it.to_string())?;
        // The objects of a backup that was deleted meanwhile may be gone.
        let state = self.archive.node.control.region_state();
        errors.retain(|(id, _)| state.manifests_of(table).any(|backup| backup.id.0 == *id));
        if let Some((_, error)) = errors.first() {
            let backups = Vec::from_iter(errors.iter().map(|(id, _)| *id));
            tracing::warn!(
                table = self.archive.node.table_name(table),
                ?backups,
                error,
                "backups need a damaged object"
            );
        } else if kind == CheckKind::Pass {
            return Ok(());
        }
        let base_min = if errors.is_empty() { 0 } else { base_min };
        let finding = ScrubFinding::Checked { base_min, errors };
        self.archive
            .record_finding(table, partition, finding)
            .await
            .map_err(|error| error.to_string())
    }

    /// The next partition whose suspected or known damage must be checked ahead of the regular pass.
    fn next_suspect(&mut self, state: &RegionState) -> Option<(TableId, PartitionId)> {
        let damaged = state.backups().flat_map(|backup| {
            let damage = backup.manifest.iter().flat_map(|it| it.damage.keys());
            damage.map(|partition| (backup.table, *partition))
        });
        let damaged = BTreeSet::from_iter(damaged);
        let now = rt::now();
        self.rechecks.retain(|key, _| damaged.contains(key));
        for key in damaged {
            self.rechecks.entry(key).or_insert((now + RECHECK_MIN, RECHECK_MIN));
        }
        if let Some(&(table, partition)) = state.scrub().suspects.first() {
            return Some((TableId(table), PartitionId(partition)));
        }
        let (key, (due, interval)) = self.rechecks.iter_mut().find(|(_, (due, _))| *due <= now)?;
        *interval = (*interval * RECHECK_FACTOR).min(RECHECK_MAX);
        *due = now + *interval;
        Some(*key)
    }

    /// Takes one step of the pass, and returns its new state if there was one to take.
    async fn advance(
        &self,
        state: &RegionState,
        interval: Duration,
    ) -> Result<Option<ScrubPass>, String> {
        let now_ms = self.archive.node.options.clock.now_ms();
        let tables =
            BTreeSet::from_iter(state.backups().filter(|it| it.is_manifest()).map(|it| it.table));
        // The first pass waits for a whole interval, because the archivers have just verified the objects.
        let Some(pass) = state.scrub().pass else {
            return Ok((!tables.is_empty()).then_some(ScrubPass { began_ms: now_ms, next: None }));
        };
        let Some((from_table, from_partition)) = pass.next else {
            let is_due = Duration::from_millis(now_ms.abs_diff(pass.began_ms)) >= interval
                && !tables.is_empty();
            return Ok(is_due.then_some(ScrubPass { began_ms: now_ms, next: Some((0, 0)) }));
        };
        let Some(&table) = tables.range(TableId(from_table)..).next() else {
            return Ok(Some(ScrubPass { next: None, ..pass }));
        };
        let (objects, shared) = self.read_manifests(table).await?;
        let until = rt::now() + STEP;
        let first = PartitionId(if table.0 == from_table { from_partition } else { 0 });
        for partition in shared.partitions().split_off(&first) {
            self.check(&objects, &shared, table, partition, CheckKind::Pass).await?;
            if rt::now() >= until {
                return Ok(Some(ScrubPass { next: Some((table.0, partition.0 + 1)), ..pass }));
            }
        }
        Ok(Some(ScrubPass { next: Some((table.0 + 1, 0)), ..pass }))
    }
}

#[async_trait]
impl RegionTask for Scrubber {
    fn timeout(&self) -> Option<Duration> {
        None
    }

    async fn tick(&mut self, term: u64) -> Result<NextTick, String> {
        let Some(interval) = self.archive.settings.as_ref().map(|it| it.scrub_interval) else {
            return Ok(None);
        };
        let state = self.archive.node.control.region_state();
        let suspect = self.next_suspect(&state);
        if let Some((table, partition)) = suspect {
            let (objects, shared) = self.read_manifests(table).await?;
            self.check(&objects, &shared, table, partition, CheckKind::Suspect).await?;
        }
        let pass = self.advance(&state, interval).await?;
        if let Some(pass) = pass {
            let command = Command::Backup(BackupCommand::ScrubProgress(pass));
            self.archive
                .node
                .propose_in_term(term, &command)
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok(Some(if suspect.is_some() || pass.is_some() { Duration::ZERO } else { POLL_INTERVAL }))
    }
}
