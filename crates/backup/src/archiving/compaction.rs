//! Compacts many small segments into a few large ones.
//!
//! # Invariants
//!
//! - A segment is deleted only after a segment that contains all of it has been read back, one
//!   round after its upload.
//! - Only positions that the change log has released are compacted, because newer small segments
//!   are still being read back.
//! - A segment that a backup names is neither merged nor deleted.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::objects::{ObjectError, Objects, SEGMENT_CHANGES_MAX, as_put, note_damaged};
use meridian_archive::{ArchiveError, LogSegment, ObjectName, is_pinned, runs, superseded};
use meridian_base::{PartitionId, Position};
use std::collections::BTreeMap;

/// Most plain bytes of one segment that is merged.
const PLAIN_BYTES_MAX: usize = 4 * 1024 * 1024;

/// What a round has to do.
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

async fn plan(objects: &Objects, of: PartitionId, upto: Position) -> Result<Round, ObjectError> {
    let mut segments = objects.segment_sizes(of, Position(0)).await?;
    segments.retain(|(name, _)| matches!(name, ObjectName::Log { last, .. } if *last <= upto));
    let names: Vec<ObjectName> = segments.iter().map(|(name, _)| *name).collect();
    let mut superseded = superseded(&names);
    segments.retain(|(name, _)| !superseded.contains_key(name));
    if superseded.is_empty() && runs(&segments).is_empty() {
        return Ok(Round::default());
    }
    let Some(pins) = objects.pins_for_deletion(of).await? else { return Ok(Round::default()) };
    // Merging them would store their changes twice.
    segments.retain(|(name, _)| !is_pinned(&pins, name));
    // A backup that began after a merge names its output, so the names of the pins do not suffice.
    for pin in pins {
        if superseded.keys().any(|part| is_pinned(&[pin], part)) {
            match as_put(objects.pin(&pin).await)? {
                Ok(read) => read.objects().for_each(|name| _ = superseded.remove(&name)),
                Err(_) => superseded.retain(|part, _| !is_pinned(&[pin], part)),
            }
        }
    }
    let mut parts: BTreeMap<ObjectName, Vec<ObjectName>> = BTreeMap::new();
    for (part, whole) in superseded {
        parts.entry(whole).or_default().push(part);
    }
    Ok(Round { parts, runs: runs(&segments) })
}

/// One round: deletes what was merged in the one before, unless a reader may need it, then merges. Returns the
/// damage that it could not repair.
pub async fn merge(
    objects: &Objects,
    of: PartitionId,
    upto: Position,
    is_read: bool,
) -> Result<Option<ArchiveError>, ObjectError> {
    if plan(objects, of, upto).await?.is_empty() {
        return Ok(None);
    }
    // The wait can last as long as a restore, so the segments are listed again afterwards.
    let _memory = objects.workspace().reserve_for_compaction().await;
    let (Round { parts, runs }, mut damage) = (plan(objects, of, upto).await?, None);
    for (whole, parts) in parts {
        match as_put(read(objects, whole).await)? {
            Ok(_) if is_read => {}
            Ok(_) => objects.delete(&parts).await?,
            Err(why) => {
                note_damaged(&why);
                damage = join(objects, &parts).await?.or(damage);
            }
        }
    }
    for run in runs {
        damage = join(objects, &run).await?.or(damage);
    }
    Ok(damage)
}

async fn read(objects: &Objects, name: ObjectName) -> Result<(LogSegment, usize), ObjectError> {
    let plain = objects.must(&name).await?;
    Ok((LogSegment::decode(&objects.name_of(&name), &plain)?, plain.len()))
}

/// Puts segments that follow each other as few, up to the first that is damaged, whose error it returns.
async fn join(objects: &Objects, run: &[ObjectName]) -> Result<Option<ArchiveError>, ObjectError> {
    let mut joined: Option<LogSegment> = None;
    let mut bytes = 0;
    for name in run {
        let (segment, size) = match as_put(read(objects, *name).await)? {
            Ok(read) => read,
            Err(why) => {
                note_damaged(&why);
                return put(objects, joined, run).await.map(|()| Some(why));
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

/// Puts a segment, unless it is one of those that it was made of.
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
