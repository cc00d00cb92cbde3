//! Reads one partition from the archive: its state at one time, or the changes between two times.
//!
//! Tested by `reading/tests.rs`, `cluster_tests/backup/archive.rs` and `cluster_tests/backup/jobs.rs`.

mod reader;
mod spill;
#[cfg(test)]
mod tests;

pub use reader::PartitionReader;

use crate::objects::{
    BaseBackups, First, Located, OBJECT_BYTES, ObjectError, Objects, as_put, note_damaged,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use meridian_api::backups::point_in_time::Restorable;
use meridian_archive::{
    ArchiveError, BaseBackupChunk, BaseBackupEnd, Coverage, Lineage, Listing, ObjectName, Part,
    RestorePlan, Split, TableMeta, Watermark, has_gap, reach, serves, unbroken,
};
use meridian_base::{PartitionId, Position, boxed};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::collections::BTreeMap;

/// Partitions of which it is asked at a time what the archive has.
pub(crate) const PARTITIONS_AT_ONCE: usize = 16;

/// The listings of a partition and of as many ancestors as it takes to find a base backup for a time.
struct Listings {
    generations: Vec<Listing>,
    /// The stored bytes of each segment.
    sizes: BTreeMap<ObjectName, u64>,
    /// The segments that are only in bundles.
    bundled: BTreeMap<ObjectName, Located>,
    watermark: Option<Watermark>,
    base_ms: u64,
    /// Why a base may not be among them.
    damaged: Option<ArchiveError>,
}

impl Listings {
    async fn of(
        objects: &Objects,
        part: &Part,
        (base_ms, at_ms): (u64, u64),
    ) -> Result<Self, ObjectError> {
        // Before the segments are listed: a bundle is deleted only after they have replaced it.
        let (watermark, tail) = objects.reach(part.partition, at_ms).await?;
        let bundled = tail.into_iter().map(|one| (one.segment.name(), one)).collect();
        let (generations, sizes) = (Vec::new(), BTreeMap::new());
        let mut listings =
            Listings { generations, sizes, bundled, watermark, base_ms, damaged: None };
        for partition in part.line() {
            if listings.add(objects, partition).await? {
                return Ok(listings);
            }
        }
        // The next plan tries all of them again.
        part.line().for_each(|partition| objects.forget_unreadable(partition));
        Ok(listings)
    }

    /// Lists the next older generation; true if it has the base backup.
    async fn add(&mut self, objects: &Objects, of: PartitionId) -> Result<bool, ObjectError> {
        let (base_ms, unreadable) = (self.base_ms, objects.unreadable(of));
        let readable = |names: &[ObjectName]| -> Vec<ObjectName> {
            names.iter().filter(|name| !unreadable.contains_key(name)).copied().collect()
        };
        let found = |bases: &BaseBackups| {
            bases.ends.last().is_some_and(|end| end.commit_ms <= base_ms)
                && serves(of, &readable(&bases.names), &bases.ends, base_ms)
        };
        let BaseBackups { names, ends, damaged } = objects.bases(of, First::Newest, found).await?;
        let mut names = readable(&names);
        let has_base = serves(of, &names, &ends, base_ms);
        self.damaged = self.damaged.take().or(damaged).or_else(|| unreadable.into_values().next());
        let early = ends.iter().filter(|end| has_base && end.commit_ms <= base_ms);
        // The newest of them may have lost a part.
        let after = early.map(|end| end.position).min().unwrap_or_default();
        let mut sizes = objects.segment_sizes(of, after).await?;
        sizes.iter().for_each(|(name, _)| drop(self.bundled.remove(name)));
        let bundled = self.bundled.iter().filter(|(name, _)| name.partition() == Some(of));
        sizes.extend(bundled.map(|(name, located)| (*name, located.segment.bytes)));
        names.extend(sizes.iter().map(|(name, _)| name));
        self.sizes.extend(sizes);
        self.generations.push(Listing { names, bases: ends });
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
            None => objects.must_get_bulk(&name, bytes).await,
        }
    }

    /// One plan for each generation, the oldest first; never none.
    fn plan(&self, part: &Part, at_ms: u64) -> Result<Vec<RestorePlan>, ArchiveError> {
        let plans = part.plan(&self.generations, self.watermark, (self.base_ms, at_ms));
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
pub async fn size_at(objects: &Objects, part: &Part, at_ms: u64) -> Result<Size, ObjectError> {
    let listings = Listings::of(objects, part, (at_ms, at_ms)).await?;
    let mut size = Size::default();
    for plan in listings.plan(part, at_ms)? {
        let log_bytes: u64 = plan.segments.iter().filter_map(|name| listings.sizes.get(name)).sum();
        size.base_bytes = size.base_bytes / 2 + plan.base.bytes;
        size.log_bytes = size.log_bytes / 2 + log_bytes;
    }
    let share = |bytes: u64| {
        let wanted = u128::from(bytes) * part.wanted.hash_width();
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
        let listings = Listings::of(objects, &part, (at_ms, at_ms)).await?;
        let pins =
            part.pins(&listings.plan(&part, at_ms)?, &listings.sizes).into_iter().map(|pin| {
                let split = part.ancestry.iter().find(|it| it.parent == pin.watermark.partition);
                let names = pin.objects().chain(pin.end()).chain(split.map(Split::name)).collect();
                (pin.watermark.partition, PartObjects { names, watermark: pin.watermark })
            });
        Ok::<_, ObjectError>(Vec::from_iter(pins))
    });
    let parts: Vec<_> = parts.buffered(PARTITIONS_AT_ONCE).boxed().try_collect().await?;
    // Siblings may have the same ancestors.
    Ok(Some((meta, BTreeMap::from_iter(parts.into_iter().flatten()).into_values().collect())))
}

/// A chunk of a base, and its object's name. After one that is damaged later plans are for the base before.
#[boxed]
pub async fn chunk(
    objects: &Objects,
    name: ObjectName,
) -> Result<(String, BaseBackupChunk), ObjectError> {
    let read = async {
        let whole = objects.name_of(&name);
        let bytes = objects.must_get_bulk(&name, OBJECT_BYTES).await?;
        let decoded = rt::blocking(move || {
            let chunk = BaseBackupChunk::decode(&whole, bytes);
            chunk.map(|chunk| (whole, chunk))
        });
        Ok(decoded.await?)
    };
    let read = as_put(read.await)?;
    Ok(read.inspect_err(|why| objects.note_unreadable(name, why.clone()))?)
}

/// What the store holds of a partition from its last whole base on.
pub struct Reached {
    pub base: BaseBackupEnd,
    /// Everything up to this position of the change log, from the base on.
    pub archived: Position,
    /// The position of the base backup with which the history starts. No segment is needed up to there.
    pub history_start: Position,
    /// The segments, in order.
    pub segments: Vec<ObjectName>,
}

impl Reached {
    /// A history that consists of one base backup.
    pub fn starting_with(base: BaseBackupEnd) -> Self {
        Reached {
            base,
            archived: base.position,
            history_start: base.position,
            segments: Vec::new(),
        }
    }
}

/// Finds that out; none where there is no whole base. Segments before the base are included if they end after
/// `cursor`: they have yet to be read back. `inherited` counts as the first base unless there is a gap marker.
#[boxed]
pub async fn stored(
    objects: &Objects,
    of: PartitionId,
    cursor: Position,
    inherited: Option<BaseBackupEnd>,
) -> Result<Option<Reached>, ObjectError> {
    let found = |bases: &BaseBackups| reach(of, &bases.names, &bases.ends).is_some();
    let BaseBackups { mut names, mut ends, damaged } =
        objects.bases(of, First::Newest, found).await?;
    if let Some(damaged) = damaged {
        note_damaged(&damaged);
    }
    if let Some(inherited) = inherited.filter(|_| !has_gap(&names)) {
        names.push(ObjectName::BaseBackupEnd { partition: of, position: inherited.position });
        if reach(of, &names, &ends).is_none() {
            ends.push(inherited);
        }
    }
    let oldest = ends.iter().map(|end| end.position).min().unwrap_or_default();
    let segments = objects.segments(of, oldest.min(cursor)).await?;
    names.extend(segments.iter().copied());
    let Some((base, archived)) = reach(of, &names, &ends) else { return Ok(None) };
    let history_start = match unbroken(&names).first() {
        Some(ObjectName::BaseBackupEnd { position, .. }) => base.position.min(*position),
        _ => base.position,
    };
    Ok(Some(Reached { base, archived, history_start, segments }))
}

/// The times of which the archive has all keys of a lineage; none as long as it has none of some.
#[boxed]
pub async fn archived_times(
    objects: &Objects,
    lineage: &Lineage,
) -> Result<Option<Restorable>, ObjectError> {
    let asked = rt::now();
    let (leaves, parents) = (lineage.leaves(), lineage.parents());
    let all: Vec<_> = leaves.map(|id| (id, true)).chain(parents.map(|id| (id, false))).collect();
    let coverage = stream::iter(all).map(|(id, is_leaf)| async move {
        match as_put(coverage(objects, id, asked).await)? {
            Ok(coverage) => Ok((id, coverage)),
            Err(damaged) if is_leaf => Err(ObjectError::from(damaged)),
            // Nothing repairs the objects of a parent, so the window starts after it.
            Err(_) => Ok((id, Coverage::default())),
        }
    });
    let coverage = coverage.buffer_unordered(PARTITIONS_AT_ONCE).boxed().try_collect().await?;
    let Some((earliest_ms, mut latest_ms)) = lineage.window(&coverage) else { return Ok(None) };
    // In this order: a marker is stored before the watermark that it qualifies.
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
    asked: rt::Instant,
) -> Result<Coverage, ObjectError> {
    // In this order: a gap marker is stored before the watermark that it qualifies.
    let watermark_ms = objects.watermark_since(of, asked).await?.map(|mark| mark.commit_ms);
    let names = objects.names_of_bases(of).await?;
    let first_base_ms = objects.first_base(&names).await?.map(|end| end.commit_ms);
    Ok(Coverage { first_base_ms, watermark_ms, has_gap: has_gap(&names) })
}
