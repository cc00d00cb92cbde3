//! Chooses the objects of a backup from its table's archive, pins them, and stores its manifest.
//!
//! # Invariants
//!
//! - Only objects that an archiver or this module has read back are named, and none in a bundle.
//! - No object is named that a deletion may already have chosen: see [`crate::objects`] for the protocol. Expiry
//!   announces its choice with a gap marker or by deleting a watermark, and the end of a history with a marker.
//! - A pin or a manifest is never overwritten. If another leader has stored a different one, the backup falls back to a
//!   full copy.
//!
//! Tested by `tests.rs` and `cluster_tests/backup/manifests.rs`.

use crate::objects::{BaseBackups, ObjectError, Objects, ReadFirst, separate_damage};
use crate::restore::reading::PARTITIONS_AT_ONCE;
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_archive::{
    ArchiveError, ArchivedPartition, Manifest, ObjectName, PartitionListing, Pin, RestorePart,
    Split, Subject, TableMeta, Watermark, base_min_to_supersede, has_base_for,
};
use meridian_base::{BackupId, PartitionId, Position, TableId};
use meridian_control::region::{ArchiveDamage, VerifiedHistory};
use meridian_model::KeyRange;
use std::collections::BTreeMap;

pub(super) struct ManifestWriter<'a> {
    /// The objects of the table's archive.
    pub objects: &'a Objects,
    pub table: TableId,
    pub backup: BackupId,
    /// The term of the region group's leader.
    pub term: u64,
    /// The table at the backup's point in time. Its partitions are ignored.
    pub meta: TableMeta,
    pub verified: &'a BTreeMap<PartitionId, VerifiedHistory>,
    pub damage: &'a BTreeMap<PartitionId, ArchiveDamage>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    /// The backup must be a full one.
    #[error("{0}")]
    Unsuitable(String),
    /// The backup must be a full one, and the partition needs a base backup at `base_min` or later.
    #[error("{error}")]
    Damaged { partition: PartitionId, base_min: u64, error: ArchiveError },
    /// The attempt can be repeated.
    #[error(transparent)]
    Object(ObjectError),
}

impl From<ObjectError> for ManifestError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Archive(error) if error.is_caused_by_object() => unsuitable_error(error),
            error => ManifestError::Object(error),
        }
    }
}

fn unsuitable_error(reason: impl ToString) -> ManifestError {
    ManifestError::Unsuitable(reason.to_string())
}

impl ManifestWriter<'_> {
    pub async fn write(&self) -> Result<(), ManifestError> {
        self.objects
            .put_marker(&ObjectName::Pending { backup: self.backup, term: self.term })
            .await?;
        let outcome = self.store().await;
        if !matches!(outcome, Err(ManifestError::Object(_))) {
            self.objects.delete_pending_markers(self.backup, self.term).await?;
        }
        outcome
    }

    async fn store(&self) -> Result<(), ManifestError> {
        if self.objects.is_being_collected(self.meta.at_ms).await? {
            return Err(unsuitable_error("an earlier history of the table is being deleted"));
        }
        let history = self.objects.history(self.meta.at_ms, &KeyRange::full()).await?;
        let (_, lineage) =
            history.ok_or_else(|| unsuitable_error("the archive has no meta object"))?;
        let parts = lineage.parts_at(self.meta.at_ms);
        let planned = stream::iter(0..parts.len()).map(|index| self.plan(&parts[index]));
        let planned: Vec<Vec<Pin>> =
            planned.buffered(PARTITIONS_AT_ONCE).boxed().try_collect().await?;

        let mut pins = BTreeMap::new();
        let mut splits = BTreeMap::new();
        for (part, own) in parts.iter().zip(planned) {
            let continued = part.ancestry.iter().take(own.len() - 1);
            splits.extend(continued.map(|split: &Split| (split.parent, split.clone())));
            for pin in own {
                // Maintenance may have run between the listings for two siblings.
                pins.entry(pin.watermark.partition).or_insert(pin);
            }
        }
        let partition = |part: &RestorePart| ArchivedPartition {
            partition: part.partition,
            start: part.range.start.clone(),
            end: part.range.end.clone(),
        };
        let manifest = Manifest {
            table: self.table,
            meta: TableMeta {
                partitions: parts.iter().map(partition).collect(),
                lineage_ms: (!splits.is_empty()).then_some(self.meta.at_ms),
                ..self.meta.clone()
            },
            splits: splits.into_values().collect(),
            pins: pins.iter().map(|(id, pin)| (*id, pin.start, pin.watermark.position)).collect(),
        };
        let stored = stream::iter(pins.into_values())
            .map(|pin| create(self.objects, pin.name(self.backup), pin.encode()));
        stored.buffer_unordered(PARTITIONS_AT_ONCE).boxed().try_collect::<()>().await?;
        let own = self.objects.sibling(Subject::Backup(self.backup));
        create(&own, ObjectName::Manifest, manifest.encode()).await
    }

    /// The pins of a partition and of the ancestors that it continues.
    async fn plan(&self, part: &RestorePart) -> Result<Vec<Pin>, ManifestError> {
        let partition = part.partition;
        let at_ms = self.meta.at_ms;
        let (listings, sizes) = self.list(part).await?;
        let verified = self.verified.get(&partition);
        let watermark = verified.map(|it| Watermark {
            partition,
            position: Position(it.position),
            commit_ms: at_ms,
        });
        let plans = part.plan(&listings, watermark, at_ms, at_ms).map_err(|error| {
            let has_hole =
                matches!(error, ArchiveError::Missing { .. } | ArchiveError::NoBase { .. });
            match verified
                .filter(|_| has_hole && !listings.iter().any(|it| restarts_after(it, at_ms)))
            {
                Some(it) => ManifestError::Damaged {
                    partition,
                    base_min: it.position.max(it.base + 1),
                    error,
                },
                None => unsuitable_error(error),
            }
        })?;
        let pins = part.pins(&plans, &sizes);
        for (pin, listing) in pins.iter().rev().zip(&listings) {
            self.check(pin, &listing.names).await?;
        }
        Ok(pins)
    }

    /// Lists the generations of a part, up to the first with a verified base backup for the backup's time.
    async fn list(
        &self,
        part: &RestorePart,
    ) -> Result<(Vec<PartitionListing>, BTreeMap<ObjectName, u64>), ManifestError> {
        let at_ms = self.meta.at_ms;
        let mut listings = Vec::new();
        let mut sizes = BTreeMap::new();
        for partition in part.partition_and_ancestors() {
            let base_max = self.verified.get(&partition).map_or(u64::MAX, |it| it.base);
            let found = |bases: &BaseBackups| {
                bases
                    .ends
                    .last()
                    .is_some_and(|it| it.commit_ms <= at_ms && it.position.0 <= base_max)
            };
            let BaseBackups { mut names, ends: mut bases, .. } =
                self.objects.bases(partition, ReadFirst::Newest, found).await?;
            bases.retain(|base| base.position.0 <= base_max);
            let has_base = has_base_for(partition, &names, &bases, at_ms);
            let after = bases.last().filter(|_| has_base).map(|base| base.position);
            let segments = self.objects.segment_sizes(partition, after.unwrap_or_default()).await?;
            names.extend(segments.iter().map(|(name, _)| *name));
            sizes.extend(segments);
            listings.push(PartitionListing { names, bases });
            if has_base {
                break;
            }
        }
        Ok((listings, sizes))
    }

    /// Refuses objects that may be expiring or damaged. `names` is the listing from which they were chosen.
    async fn check(&self, pin: &Pin, names: &[ObjectName]) -> Result<(), ManifestError> {
        let partition = pin.watermark.partition;
        let is_after_gap = |name: &ObjectName| matches!(name, ObjectName::BaseAfterGap { position, .. } if *position > pin.start || pin.base.is_none());
        if names.iter().any(is_after_gap)
            || self.objects.partition_watermark(partition).await?.is_none()
        {
            return Err(unsuitable_error(format!(
                "the history of partition {partition} has a gap"
            )));
        }
        if self.damage.get(&partition).is_some_and(|damage| damage.base_min > pin.start.0) {
            return Err(unsuitable_error(format!(
                "the history of partition {partition} is damaged"
            )));
        }
        // A parent that has reported no verified position may have left a damaged segment unrepaired.
        let verified = self.verified.get(&partition).map_or(0, |it| it.position);
        for name in unverified_segments(pin, names, Position(verified)) {
            if let Err(error) = separate_damage(self.objects.get_required(&name).await)? {
                return Err(ManifestError::Damaged {
                    partition,
                    base_min: base_min_to_supersede(&name),
                    error,
                });
            }
        }
        Ok(())
    }
}

/// Whether a history restarts after the base backups that are early enough, so that a hole before that is no damage.
fn restarts_after(listing: &PartitionListing, at_ms: u64) -> bool {
    let bases = listing.bases.iter().filter(|base| base.commit_ms <= at_ms);
    let newest = bases.map(|base| base.position).max();
    listing.names.iter().any(|name| matches!(name, ObjectName::BaseAfterGap { position, .. } if Some(*position) > newest))
}

/// The segments of a pin that no archiver may have read back: those that end after the verified position, and those
/// that overlap another, as the output of a recent merge and the upload of a former leader do.
fn unverified_segments(pin: &Pin, names: &[ObjectName], verified: Position) -> Vec<ObjectName> {
    let mut ranges = Vec::from_iter(names.iter().filter_map(ObjectName::range));
    ranges.sort_unstable();
    let mut doubtful = Vec::new();
    let mut reached = Position(0);
    for (index, &(first, last)) in ranges.iter().enumerate() {
        let overlaps = first <= reached || ranges.get(index + 1).is_some_and(|next| next.0 <= last);
        doubtful.extend((overlaps || last > verified).then_some((first, last)));
        reached = reached.max(last);
    }
    let is_doubtful =
        |name: &ObjectName| name.range().is_some_and(|it| doubtful.binary_search(&it).is_ok());
    pin.objects().filter(is_doubtful).collect()
}

/// Stores an object unless it exists, and reads it back.
async fn create(objects: &Objects, name: ObjectName, plain: Vec<u8>) -> Result<(), ManifestError> {
    objects.create(&name, plain.clone()).await?;
    if objects.get_required(&name).await? == plain {
        return Ok(());
    }
    Err(unsuitable_error(format!("another leader has stored {}", objects.name_of(&name))))
}
