//! Compacts many small segments into a few large ones.
//!
//! # Invariants
//!
//! - A segment is deleted only after a segment that contains all of it has been read back, one
//!   round after its upload.
//! - Only positions up to the archive's cursor are compacted, because newer small segments are still being read back.
//! - A segment that a backup names is neither merged nor deleted.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::objects::{ObjectError, Objects, SEGMENT_CHANGES_MAX, log_damage, separate_damage};
use meridian_archive::{
    ArchiveError, LogSegment, ObjectName, compactable_runs, is_pinned, superseded_segments,
};
use meridian_base::{PartitionId, Position};
use std::collections::BTreeMap;

/// The maximum uncompressed size of a merged segment.
const PLAIN_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The work of one compaction round.
#[derive(Default)]
struct Round {
    /// Merged segments, each with the parts that still exist.
    parts: BTreeMap<ObjectName, Vec<ObjectName>>,
    /// Small segments to merge.
    runs: Vec<Vec<ObjectName>>,
}

impl Round {
    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.runs.is_empty()
    }
}

async fn plan(
    objects: &Objects,
    partition_id: PartitionId,
    upto: Position,
) -> Result<Round, ObjectError> {
    let mut segments = objects.segment_sizes(partition_id, Position(0)).await?;
    segments.retain(|(name, _)| matches!(name, ObjectName::Log { last, .. } if *last <= upto));
    let names: Vec<ObjectName> = segments.iter().map(|(name, _)| *name).collect();
    let mut superseded = superseded_segments(&names);
    segments.retain(|(name, _)| !superseded.contains_key(name));
    if superseded.is_empty() && compactable_runs(&segments).is_empty() {
        return Ok(Round::default());
    }
    let Some(pins) = objects.pins_for_deletion(partition_id).await? else {
        return Ok(Round::default());
    };
    // Merging pinned segments would store their changes twice.
    segments.retain(|(name, _)| !is_pinned(&pins, name));
    // A backup that began after a merge needs only the merged segment. The pin's name does not show that, so read its
    // contents.
    for pin in pins {
        if superseded.keys().any(|part| is_pinned(&[pin], part)) {
            match separate_damage(objects.pin(&pin).await)? {
                Ok(read) => read.objects().for_each(|name| _ = superseded.remove(&name)),
                Err(_) => superseded.retain(|part, _| !is_pinned(&[pin], part)),
            }
        }
    }
    let mut parts: BTreeMap<ObjectName, Vec<ObjectName>> = BTreeMap::new();
    for (part, merged_name) in superseded {
        parts.entry(merged_name).or_default().push(part);
    }
    Ok(Round { parts, runs: compactable_runs(&segments) })
}

/// Runs one round: deletes the segments that the previous round merged, unless a reader may need them, and then merges
/// others. Returns the damage that it could not repair.
pub async fn merge(
    objects: &Objects,
    partition_id: PartitionId,
    upto: Position,
    has_readers: bool,
) -> Result<Option<ArchiveError>, ObjectError> {
    if plan(objects, partition_id, upto).await?.is_empty() {
        return Ok(None);
    }
    // The wait can last as long as a restore, so the segments are listed again afterwards.
    let _memory = objects.workspace().reserve_for_compaction().await;
    let Round { parts, runs } = plan(objects, partition_id, upto).await?;
    let mut damage = None;
    for (merged_name, parts) in parts {
        match separate_damage(read(objects, merged_name).await)? {
            Ok(_) if has_readers => {}
            Ok(_) => objects.delete(&parts).await?,
            Err(error) => {
                log_damage(&error);
                damage = merge_run(objects, &parts).await?.or(damage);
            }
        }
    }
    for run in runs {
        damage = merge_run(objects, &run).await?.or(damage);
    }
    Ok(damage)
}

async fn read(objects: &Objects, name: ObjectName) -> Result<(LogSegment, usize), ObjectError> {
    let plain = objects.get_required(&name).await?;
    Ok((LogSegment::decode(&objects.name_of(&name), &plain)?, plain.len()))
}

/// Merges consecutive segments into as few as possible. Stops at the first damaged one, and returns its error.
async fn merge_run(
    objects: &Objects,
    run: &[ObjectName],
) -> Result<Option<ArchiveError>, ObjectError> {
    let mut joined: Option<LogSegment> = None;
    let mut bytes = 0;
    for name in run {
        let (segment, size) = match separate_damage(read(objects, *name).await)? {
            Ok(read) => read,
            Err(error) => {
                log_damage(&error);
                return put(objects, joined, run).await.map(|()| Some(error));
            }
        };
        let follows = |one: &LogSegment| {
            one.last.next() == segment.first
                && bytes + size <= PLAIN_BYTES_MAX
                && segment.last.0 - one.first.0 < SEGMENT_CHANGES_MAX
        };
        if let Some(one) = joined.as_mut().filter(|one| follows(one)) {
            one.last = segment.last;
            one.changes.extend(segment.changes);
            bytes += size;
        } else {
            put(objects, joined.replace(segment), run).await?;
            bytes = size;
        }
    }
    put(objects, joined, run).await.map(|()| None)
}

/// Uploads a merged segment, unless it is identical to one of its inputs.
async fn put(
    objects: &Objects,
    segment: Option<LogSegment>,
    run: &[ObjectName],
) -> Result<(), ObjectError> {
    let Some(segment) = segment else { return Ok(()) };
    let LogSegment { partition, first, last, .. } = segment;
    let name = ObjectName::Log { partition, first, last };
    if !run.contains(&name) {
        objects.put(&name, segment.encode()).await?;
    }
    Ok(())
}
