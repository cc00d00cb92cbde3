//! Backups that share the objects of their table's archive, and what is known of damage to those objects.
//!
//! Each partition reports the time of its last commit, and the latest of these is the backup's point in time. It then
//! reports when its archive is verified up to that time. The leader of the region group finally stores the manifest.
//!
//! # Invariants
//!
//! - Once every partition has reported its time, the point in time changes only if the backup becomes a full one.
//! - A manifest never becomes available if it was in progress while its table's archive had unrepaired damage.
//!
//! Tested by `backup_tests.rs`.

use crate::region::command::{CommandResult, Done, Refusal};
use crate::region::{BackupPart, BackupRecord, RegionState, TableRecord};
use crate::stored;
use meridian_base::{BackupId, PartitionId, TableId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a partition's archiver has read back, as positions of its change log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedHistory {
    /// The position of the partition's newest base backup.
    pub base: u64,
    /// No later change was committed at or before the backup's point in time.
    pub position: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestRecord {
    /// Empty once the backup is available.
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub verified: BTreeMap<PartitionId, VerifiedHistory>,
    /// The first error of each partition with a damaged or missing object. The key may also be [`MANIFEST_ITSELF`].
    #[serde(with = "stored::id_map", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub damage: BTreeMap<PartitionId, String>,
    /// The table's history was found damaged while the backup was in progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_met_damage: bool,
}

/// The placeholder partition id under which damage to a manifest's own objects is recorded.
pub const MANIFEST_ITSELF: PartitionId = PartitionId(0);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ManifestStep {
    /// The commit time of a partition's last change.
    Begun {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        committed_ms: u64,
    },
    Verified {
        #[serde(with = "stored::id")]
        partition: PartitionId,
        history: VerifiedHistory,
    },
    Stored,
    /// The archive cannot provide the backup, so the partitions copy their items.
    CopyInFull,
}

/// Damage in the history of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveDamage {
    /// A history avoids the damage if its base backup is at this position or later.
    pub base_min: u64,
    /// The partition has stored and verified a base backup since.
    pub is_repaired: bool,
}

/// The progress of the background check of shared objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scrub {
    pub pass: Option<ScrubPass>,
    /// Pairs of table and partition ids that are checked ahead of the regular pass.
    pub suspects: BTreeSet<(u64, u64)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubPass {
    pub began_ms: u64,
    /// The ids of the table and the partition from which the pass continues; `None` once it has ended.
    pub next: Option<(u64, u64)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScrubFinding {
    /// A reader has encountered damage. See [`ArchiveDamage::base_min`].
    Suspected { base_min: u64 },
    /// The result of a check, with an error for the id of each backup that is affected.
    Checked { base_min: u64, errors: Vec<(u64, String)> },
    /// The partition has a verified base backup that it took after damage with this `base_min` was recorded.
    Repaired { base_min: u64 },
}

impl BackupRecord {
    pub fn is_manifest(&self) -> bool {
        self.manifest.is_some()
    }

    /// Whether a manifest waits for a partition's archive.
    pub fn awaits_history(&self, partition: PartitionId) -> bool {
        self.is_manifest() && self.parts.get(&partition).is_some_and(|part| part.covered_ms == 0)
    }

    /// Whether a manifest waits only to be stored.
    pub fn is_verified(&self) -> bool {
        self.is_manifest() && self.parts.values().all(|part| part.covered_ms > 0)
    }

    /// Whether a manifest must become a full backup.
    pub fn was_damaged_in_progress(&self) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.has_met_damage)
    }

    /// The first error of an object that the backup needs.
    pub fn damage(&self) -> Option<&String> {
        self.manifest.as_ref()?.damage.values().next()
    }
}

impl TableRecord {
    /// The damage for which a partition must take a base backup.
    pub fn unrepaired_damage(&self, partition: PartitionId) -> Option<ArchiveDamage> {
        let damage = self.archive_damage.get(&partition).filter(|it| !it.is_repaired)?;
        (self.own.recovery.is_some() && self.partitions.contains(&partition)).then_some(*damage)
    }

    pub fn awaits_archive_repair(&self) -> bool {
        self.archive_damage.keys().any(|partition| self.unrepaired_damage(*partition).is_some())
    }
}

impl RegionState {
    pub fn scrub(&self) -> &Scrub {
        &self.scrub
    }

    /// The manifests of a table that are not being deleted.
    pub fn manifests_of(&self, table: TableId) -> impl Iterator<Item = &BackupRecord> {
        self.backups().filter(move |backup| backup.table == table && backup.is_manifest())
    }

    pub(crate) fn advance_manifest(&mut self, id: BackupId, step: &ManifestStep) -> CommandResult {
        let backup = self.backups.get(&id).ok_or(Refusal::BackupNotFound)?;
        if !backup.is_manifest() || backup.is_available() {
            return Err(Refusal::Stale);
        }
        let table = self.table_by_id(backup.table).ok_or(Refusal::TableNotFound)?;
        let is_complete = backup.is_verified() && !backup.was_damaged_in_progress();
        let partitions = matches!(step, ManifestStep::CopyInFull).then(|| table.partitions.clone());
        let backup = self.backup_mut(id)?;
        match *step {
            ManifestStep::Begun { partition, committed_ms } => {
                let part = backup.parts.get_mut(&partition).filter(|it| it.based_ms.is_none());
                if let Some(part) = part {
                    part.based_ms = Some(committed_ms);
                    backup.at_ms = backup.at_ms.max(committed_ms);
                }
            }
            ManifestStep::Verified { partition, history } => {
                let at_ms = backup.point_in_time_ms().ok_or(Refusal::Stale)?;
                if let Some(part) = backup.parts.get_mut(&partition) {
                    part.covered_ms = at_ms;
                    backup.manifest.get_or_insert_default().verified.insert(partition, history);
                }
            }
            ManifestStep::Stored if is_complete => {
                backup.parts.clear();
                backup.manifest.get_or_insert_default().verified.clear();
            }
            ManifestStep::Stored => return Err(Refusal::Stale),
            ManifestStep::CopyInFull => {
                let partitions = partitions.into_iter().flatten();
                backup.parts = partitions.map(|id| (id, BackupPart::default())).collect();
                backup.manifest = None;
            }
        }
        Ok(Done::Backup(id))
    }

    pub(crate) fn record_finding(
        &mut self,
        table: TableId,
        partition: PartitionId,
        finding: &ScrubFinding,
    ) -> CommandResult {
        let known = self.table_by_id(table).and_then(|it| it.archive_damage.get(&partition));
        let known = known.copied();
        let suspect = (table.0, partition.0);
        let worse = |base_min: u64| match known {
            Some(known) if known.base_min >= base_min => Some(known),
            _ => (base_min > 0).then_some(ArchiveDamage { base_min, is_repaired: false }),
        };
        let damage = match finding {
            ScrubFinding::Suspected { base_min } => {
                self.scrub.suspects.insert(suspect);
                worse(*base_min)
            }
            ScrubFinding::Repaired { base_min } => {
                let is_target = |it: &ArchiveDamage| it.base_min == *base_min && !it.is_repaired;
                let known = known.filter(is_target).ok_or(Refusal::Stale)?;
                // A base backup at the same position replaces the damaged chunks.
                self.scrub.suspects.insert(suspect);
                Some(ArchiveDamage { is_repaired: true, ..known })
            }
            ScrubFinding::Checked { base_min, errors } => {
                self.scrub.suspects.remove(&suspect);
                self.record_damaged_backups(table, partition, errors);
                match worse(*base_min) {
                    Some(repaired) if repaired.is_repaired => {
                        (*base_min > 0).then_some(ArchiveDamage { base_min: *base_min, ..repaired })
                    }
                    unrepaired => unrepaired,
                }
            }
        };
        if damage != known && damage.is_some_and(|damage| !damage.is_repaired) {
            let running = self.manifests_of(table).filter(|it| !it.is_available());
            for id in Vec::from_iter(running.map(|it| it.id)) {
                self.backup_mut(id)?.manifest.get_or_insert_default().has_met_damage = true;
            }
        }
        if damage != known
            && let Ok(table) = self.table_mut(table)
        {
            let family = BTreeSet::from_iter(table.all_partitions());
            table.archive_damage.remove(&partition);
            table.archive_damage.extend(damage.map(|damage| (partition, damage)));
            table.archive_damage.retain(|partition, _| family.contains(partition));
        }
        Ok(Done::Changed)
    }

    fn record_damaged_backups(
        &mut self,
        table: TableId,
        partition: PartitionId,
        errors: &[(u64, String)],
    ) {
        let changed = self.manifests_of(table).filter_map(|backup| {
            let error = errors.iter().find(|(id, _)| *id == backup.id.0).map(|(_, error)| error);
            let known = backup.manifest.as_ref()?.damage.get(&partition);
            (error != known).then(|| (backup.id, error.cloned()))
        });
        for (id, error) in Vec::from_iter(changed) {
            if let Some(manifest) = self.backups.get_mut(&id).and_then(|it| it.manifest.as_mut()) {
                manifest.damage.remove(&partition);
                manifest.damage.extend(error.map(|error| (partition, error)));
            }
        }
    }
}
