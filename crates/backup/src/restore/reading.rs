//! Reads one partition from the archive: its state at one time, or the changes between two times.
//!
//! Tested by `reading/tests.rs`, `cluster_tests/backup/archive.rs` and `cluster_tests/backup/jobs.rs`.

mod reader;
mod spill;
#[cfg(test)]
mod tests;

pub use reader::PartitionReader;

use crate::objects::{
    BaseBackups, LocatedSegment, OBJECT_BYTES, ObjectError, Objects, ReadFirst, confirm_absence,
    log_damage, separate_damage,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_api::backups::point_in_time::Restorable;
use meridian_archive::{
    ArchiveError, BaseBackupChunk, BaseBackupEnd, Coverage, Lineage, ObjectName, PartitionListing,
    RestorePart, RestorePlan, Split, TableMeta, Watermark, bases_since_last_gap, has_base_for,
    has_gap, newest_base_and_log_end,
};
use meridian_base::{PartitionId, Position, boxed};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::collections::BTreeMap;

/// The number of partitions whose archives are queried concurrently.
pub(crate) const PARTITIONS_AT_ONCE: usize = 16;

/// The listings of a partition and of as many ancestors as it takes to find a base backup for a time.
struct Listings {
    generations: Vec<PartitionListing>,
    /// The stored bytes of each segment.
    sizes: BTreeMap<ObjectName, u64>,
    /// The segments that are only in bundles.
    bundled: BTreeMap<ObjectName, LocatedSegment>,
    watermark: Option<Watermark>,
    base_ms: u64,
    /// Damage that may explain a missing base backup.
    damaged: Option<ArchiveError>,
}

impl Listings {
    async fn of(
        objects: &Objects,
        part: &RestorePart,
        base_ms: u64,
        at_ms: u64,
    ) -> Result<Self, ObjectError> {
        // Read the bundles before listing the segments, because a bundle is deleted only after segments replace it.
        let (watermark, tail) = objects.watermark_and_tail(part.partition, at_ms).await?;
        let bundled = tail.into_iter().map(|one| (one.segment.name(), one)).collect();
        let generations = Vec::new();
        let sizes = BTreeMap::new();
        let mut listings =
            Listings { generations, sizes, bundled, watermark, base_ms, damaged: None };
        for partition in part.partition_and_ancestors() {
            if listings.add(objects, partition).await? {
                return Ok(listings);
            }
        }
        // No base backup is usable, so the next plan retries the chunks that were unreadable.
        part.partition_and_ancestors().for_each(|partition| objects.forget_unreadable(partition));
        Ok(listings)
    }

    /// Lists the next older generation; true if it has the base backup.
    async fn add(&mut self, objects: &Objects, of: PartitionId) -> Result<bool, ObjectError> {
        let base_ms = self.base_ms;
        let unreadable = objects.unreadable(of);
        let readable = |names: &[ObjectName]| -> Vec<ObjectName> {
            names.iter().filter(|name| !unreadable.contains_key(name)).copied().collect()
        };
        let found = |bases: &BaseBackups| {
            bases.ends.last().is_some_and(|end| end.commit_ms <= base_ms)
                && has_base_for(of, &readable(&bases.names), &bases.ends, base_ms)
        };
        let BaseBackups { names, ends, damaged } =
            objects.bases(of, ReadFirst::Newest, found).await?;
        let mut names = readable(&names);
        let has_base = has_base_for(of, &names, &ends, base_ms);
        self.damaged = self.damaged.take().or(damaged).or_else(|| unreadable.into_values().next());
        let early = ends.iter().filter(|end| has_base && end.commit_ms <= base_ms);
        // List from the oldest candidate, because the newest base backup may lack a chunk.
        let after = early.map(|end| end.position).min().unwrap_or_default();
        let mut sizes = confirm_absence(|| objects.segment_sizes(of, after)).await?;
        sizes.iter().for_each(|(name, _)| drop(self.bundled.remove(name)));
        let bundled = self.bundled.iter().filter(|(name, _)| name.partition() == Some(of));
        sizes.extend(bundled.map(|(name, located)| (*name, located.segment.bytes)));
        names.extend(sizes.iter().map(|(name, _)| name));
        self.sizes.extend(sizes);
        self.generations.push(PartitionListing { names, bases: ends });
        Ok(has_base)
    }

    async fn segment(
        &self,
        objects: &Objects,
        name: ObjectName,
        bytes: u64,
    ) -> Result<Vec<u8>, ObjectError> {
        match self.bundled.get(&name) {
            Some(located) => objects.bundled_segment(located).await,
            None => objects.get_required_bulk(&name, bytes).await,
        }
    }

    /// One plan for each generation, the oldest first; never none.
    fn plan(&self, part: &RestorePart, at_ms: u64) -> Result<Vec<RestorePlan>, ArchiveError> {
        let plans = part.plan(&self.generations, self.watermark, self.base_ms, at_ms);
        plans.map_err(|error| match (error, &self.damaged) {
            (ArchiveError::NoBase { .. } | ArchiveError::TooEarly { .. }, Some(damaged)) => {
                damaged.clone()
            }
            (error, _) => error,
        })
    }
}

/// An estimate of the bytes that some keys had at a time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Size {
    pub base_bytes: u64,
    /// The stored bytes of the changes since the base backup.
    pub log_bytes: u64,
}

/// The size of a part's wanted keys. Each split is assumed to have halved its partition.
pub async fn size_at(
    objects: &Objects,
    part: &RestorePart,
    at_ms: u64,
) -> Result<Size, ObjectError> {
    let listings = Listings::of(objects, part, at_ms, at_ms).await?;
    let mut size = Size::default();
    for plan in listings.plan(part, at_ms)? {
        let log_bytes: u64 = plan.segments.iter().filter_map(|name| listings.sizes.get(name)).sum();
        size.base_bytes = size.base_bytes / 2 + plan.base.bytes;
        size.log_bytes = size.log_bytes / 2 + log_bytes;
    }
    let share = |bytes: u64| {
        let wanted = u128::from(bytes) * part.wanted_range.hash_width();
        let share = wanted.checked_div(part.range.hash_width());
        share.and_then(|share| u64::try_from(share).ok()).unwrap_or(bytes)
    };
    Ok(Size { base_bytes: share(size.base_bytes), log_bytes: share(size.log_bytes) })
}

/// What restoring a backup reads of one partition.
pub struct PartObjects {
    /// The chunks and the end of its base backup, its segments, and its split if its children continue it.
    pub names: Vec<ObjectName>,
    pub watermark: Watermark,
}

/// The meta object of a backup and the objects of each partition; none if it has no meta object.
#[boxed]
pub async fn backup_objects(
    objects: &Objects,
    at_ms: u64,
) -> Result<Option<(TableMeta, Vec<PartObjects>)>, ObjectError> {
    let Some((meta, lineage)) = objects.history(at_ms, &KeyRange::full()).await? else {
        return Ok(None);
    };
    let parts = stream::iter(lineage.parts_at(at_ms)).map(|part| async move {
        let listings = Listings::of(objects, &part, at_ms, at_ms).await?;
        let pins =
            part.pins(&listings.plan(&part, at_ms)?, &listings.sizes).into_iter().map(|pin| {
                let split = part.ancestry.iter().find(|it| it.parent == pin.watermark.partition);
                let names =
                    pin.objects().chain(pin.end_name()).chain(split.map(Split::name)).collect();
                (pin.watermark.partition, PartObjects { names, watermark: pin.watermark })
            });
        Ok::<_, ObjectError>(Vec::from_iter(pins))
    });
    let parts: Vec<_> = parts.buffered(PARTITIONS_AT_ONCE).boxed().try_collect().await?;
    // Siblings may have the same ancestors.
    Ok(Some((meta, BTreeMap::from_iter(parts.into_iter().flatten()).into_values().collect())))
}

/// Reads a chunk, and returns it with its full object name. If it is damaged, later plans use the preceding base
/// backup.
#[boxed]
pub async fn read_chunk(
    objects: &Objects,
    name: ObjectName,
) -> Result<(String, BaseBackupChunk), ObjectError> {
    let read = async {
        let full_name = objects.name_of(&name);
        let bytes = objects.get_required_bulk(&name, OBJECT_BYTES).await?;
        let decoded = rt::blocking(move || {
            let chunk = BaseBackupChunk::decode(&full_name, bytes);
            chunk.map(|chunk| (full_name, chunk))
        });
        Ok(decoded.await?)
    };
    let read = separate_damage(read.await)?;
    Ok(read.inspect_err(|error| objects.record_unreadable(name, error.clone()))?)
}

/// The stored history of a partition, from its last complete base backup on.
pub struct StoredHistory {
    pub base: BaseBackupEnd,
    /// The position up to which the history is stored without gaps.
    pub archived: Position,
    /// The position of the base backup with which the history starts. No segment is needed up to there.
    pub history_start: Position,
    /// The segments, in order.
    pub segments: Vec<ObjectName>,
}

impl StoredHistory {
    /// A history that consists of one base backup.
    pub fn starting_with(base: BaseBackupEnd) -> Self {
        StoredHistory {
            base,
            archived: base.position,
            history_start: base.position,
            segments: Vec::new(),
        }
    }
}

/// Finds the stored history of a partition; `None` without a complete base backup. Segments before the base backup are
/// included if they end after `cursor`, because they have yet to be read back. `inherited` counts as the first base
/// backup unless there is a gap marker.
#[boxed]
pub async fn find_stored_history(
    objects: &Objects,
    of: PartitionId,
    cursor: Position,
    inherited: Option<BaseBackupEnd>,
) -> Result<Option<StoredHistory>, ObjectError> {
    let found =
        |bases: &BaseBackups| newest_base_and_log_end(of, &bases.names, &bases.ends).is_some();
    let BaseBackups { mut names, mut ends, damaged } =
        objects.bases(of, ReadFirst::Newest, found).await?;
    if let Some(damaged) = damaged {
        log_damage(&damaged);
    }
    if let Some(inherited) = inherited.filter(|_| !has_gap(&names)) {
        names.push(ObjectName::BaseBackupEnd { partition: of, position: inherited.position });
        if newest_base_and_log_end(of, &names, &ends).is_none() {
            ends.push(inherited);
        }
    }
    let oldest = ends.iter().map(|end| end.position).min().unwrap_or_default();
    let segments = if cursor > oldest {
        // The changes up to the cursor were archived, so an empty listing would mean a loss.
        confirm_absence(|| objects.segments(of, oldest)).await?
    } else {
        objects.segments(of, cursor).await?
    };
    names.extend(segments.iter().copied());
    let Some((base, archived)) = newest_base_and_log_end(of, &names, &ends) else {
        return Ok(None);
    };
    let history_start = match bases_since_last_gap(&names).first() {
        Some(ObjectName::BaseBackupEnd { position, .. }) => base.position.min(*position),
        _ => base.position,
    };
    Ok(Some(StoredHistory { base, archived, history_start, segments }))
}

/// The times for which the archive has all keys of a lineage; `None` while some key range has no history.
#[boxed]
pub async fn archived_times(
    objects: &Objects,
    lineage: &Lineage,
) -> Result<Option<Restorable>, ObjectError> {
    let requested_at = rt::now();
    let leaves = lineage.leaves();
    let parents = lineage.parents();
    let all: Vec<_> = leaves.map(|id| (id, true)).chain(parents.map(|id| (id, false))).collect();
    let coverage = stream::iter(all).map(|(id, is_leaf)| async move {
        match separate_damage(coverage(objects, id, requested_at).await)? {
            Ok(coverage) => Ok((id, coverage)),
            Err(damaged) if is_leaf => Err(ObjectError::from(damaged)),
            // Nothing repairs the objects of a parent, so the window starts after it.
            Err(_) => Ok((id, Coverage::default())),
        }
    });
    let coverage = coverage.buffer_unordered(PARTITIONS_AT_ONCE).boxed().try_collect().await?;
    let Some((earliest_ms, mut latest_ms)) = lineage.window(&coverage) else { return Ok(None) };
    // Read the clock step markers after the watermarks, because a marker is stored before the watermark that it
    // qualifies.
    if let Some(period) = objects.ambiguous_period(latest_ms).await? {
        if period.from_ms <= earliest_ms {
            return Ok(None);
        }
        latest_ms = period.from_ms - 1;
    }
    Ok(Some(Restorable { earliest_ms, latest_ms }))
}

async fn coverage(
    objects: &Objects,
    of: PartitionId,
    requested_at: rt::Instant,
) -> Result<Coverage, ObjectError> {
    // Read the watermark before the gap markers, because a gap marker is stored before the watermark that it qualifies.
    let watermark_ms = objects.watermark_since(of, requested_at).await?.map(|mark| mark.commit_ms);
    let names = objects.base_backup_names(of).await?;
    let first_base_ms = objects.first_base(&names).await?.map(|end| end.commit_ms);
    Ok(Coverage { first_base_ms, watermark_ms, has_gap: has_gap(&names) })
}
