//! Reads back a partition's archived segments before their changes may be trimmed from the change log, and uploads lost
//! or damaged segments again.
//!
//! # Invariants
//!
//! - A segment counts only after it has been downloaded, opened and decoded, and matches the change
//!   log as far as that reaches back.
//! - A base counts only when all of it was read, opened and decoded.
//! - A damaged segment is deleted only once other segments cover all of it. Until then its name
//!   serves as a placeholder.
//! - An intact segment that a backup needs is never replaced, even if the change log contradicts it.
//! - A damaged base is discarded only if another base exists and a second read also fails.
//!
//! Tested by `cluster_tests/backup/store_faults.rs`.

use crate::archiving::log::{Interrupted, LogWriter};
use crate::objects::{ObjectError, Objects, log_damage, separate_damage};
use crate::restore::reading::read_chunk;
use meridian_archive::{
    ArchiveError, ArchivedItem, BaseBackupEnd, LogSegment, ObjectName, is_pinned,
};
use meridian_base::Position;
use meridian_runtime as rt;
use std::time::Duration;

/// Delay between the chunks of a base during read-back, for which nothing waits.
const BETWEEN_CHUNKS: Duration = Duration::from_millis(50);

/// Ensures that the given segments hold all changes after one position and up to another. Uploaded
/// segments are added to the list and deleted ones are removed from it. Returns false if anything
/// needed repair.
///
/// # Errors
///
/// `Gap` if the change log no longer has a change that the store has lost; `Diverged` if the change log contradicts a
/// segment that a backup may need; any error of the store.
pub async fn repair_log(
    log: &LogWriter,
    names: &mut Vec<ObjectName>,
    after: Position,
    upto: Position,
) -> Result<bool, Interrupted> {
    let mut intact = Vec::new();
    let mut damaged = Vec::new();
    for name in names.iter() {
        let ObjectName::Log { first, last, .. } = *name else { continue };
        if last <= after || first > upto {
            continue;
        }
        match verify_segment(log, name).await? {
            None => intact.push((first, last)),
            Some(error) => {
                log_damage(&error);
                damaged.push(*name);
            }
        }
    }
    let holes = uncovered_ranges(&intact, after, upto);
    let is_intact = damaged.is_empty() && holes.is_empty();
    for (begin, end) in holes {
        if damaged.is_empty() {
            let partition = log.hosted.spec.partition;
            log_damage(&ArchiveError::Missing { partition, position: begin.next() });
        }
        for name in upload(log, begin, end).await? {
            damaged.retain(|other| *other != name);
            names.retain(|other| *other != name);
            names.push(name);
        }
    }
    if log.objects.delete_unpinned(log.hosted.spec.partition, damaged.clone()).await? {
        names.retain(|kept| !damaged.contains(kept));
    }
    Ok(is_intact)
}

/// Uploads the changes after `promised` that no segment contains although a later segment or the base backup
/// at `base` exists, and adds the new segments to `names`. This is not damage: a leader can complete a base backup
/// before the segments that precede it, and a listing can miss an upload that is in progress.
pub async fn upload_missing_segments(
    log: &LogWriter,
    names: &mut Vec<ObjectName>,
    promised: Position,
    base: Position,
) -> Result<(), Interrupted> {
    let ranges: Vec<(Position, Position)> = names.iter().filter_map(ObjectName::range).collect();
    let upto = ranges.iter().map(|(_, last)| *last).fold(base, Position::max);
    for (begin, end) in uncovered_ranges(&ranges, promised, upto) {
        match upload(log, begin, end).await {
            Ok(uploaded) => names.extend(uploaded),
            // The read-back reports the missing changes.
            Err(Interrupted::Gap(_)) => {}
            Err(error) => return Err(error),
        }
    }
    names.sort_unstable();
    names.dedup();
    Ok(())
}

/// Uploads the changes after one position and at least up to another.
async fn upload(
    log: &LogWriter,
    mut after: Position,
    upto: Position,
) -> Result<Vec<ObjectName>, Interrupted> {
    let mut names = Vec::new();
    while after < upto {
        let put = log.put_segment(after).await?;
        names.push(put.name);
        after = put.last;
    }
    Ok(names)
}

/// Reads a whole base backup, one chunk at a time, and returns the damage that it finds.
pub async fn verify_base_backup(
    objects: &Objects,
    base: BaseBackupEnd,
) -> Result<Option<ArchiveError>, ObjectError> {
    let partition = base.partition;
    let position = base.position;
    let end = ObjectName::BaseBackupEnd { partition, position };
    let object = objects.name_of(&end);
    let decode = |plain: Vec<u8>| Ok(BaseBackupEnd::decode(&object, &plain)?);
    let mut found = match separate_damage(objects.get_required(&end).await.and_then(decode))? {
        Ok(found) => found,
        Err(error) => return Ok(Some(error)),
    };
    (found.items, found.bytes) = (0, 0);
    for number in 0..found.chunks {
        rt::sleep(BETWEEN_CHUNKS).await;
        let name = ObjectName::BaseBackupChunk { partition, position, chunk: number };
        match separate_damage(read_chunk(objects, name).await)? {
            Ok((_, chunk)) => {
                found.items += chunk.items.len() as u64;
                found.bytes += chunk.items.iter().map(ArchivedItem::bytes).sum::<u64>();
            }
            Err(error) => return Ok(Some(error)),
        }
    }
    let what = "its item or byte count does not match its chunks".to_owned();
    Ok((found != base).then_some(ArchiveError::Damaged { object, offset: 0, what }))
}

/// Stores a gap marker, which records that the history restarts with `base`.
pub async fn put_gap_marker(objects: &Objects, base: BaseBackupEnd) -> Result<(), ObjectError> {
    let BaseBackupEnd { partition, position, .. } = base;
    objects.put(&ObjectName::BaseAfterGap { partition, position }, Vec::new()).await.map(drop)
}

/// Whether `base` has a gap marker.
pub async fn has_gap_marker(objects: &Objects, base: BaseBackupEnd) -> Result<bool, ObjectError> {
    let BaseBackupEnd { partition, position, .. } = base;
    let bases = objects.base_backup_names(partition).await?;
    Ok(bases.contains(&ObjectName::BaseAfterGap { partition, position }))
}

/// Discards a base backup if it is still damaged. Restores then use the preceding one.
pub async fn discard_damaged_base(
    objects: &Objects,
    base: BaseBackupEnd,
) -> Result<(), ObjectError> {
    if verify_base_backup(objects, base).await?.is_none() {
        return Ok(());
    }
    let BaseBackupEnd { partition, position, .. } = base;
    objects.delete(&[ObjectName::BaseBackupEnd { partition, position }]).await
}

async fn download(
    objects: &Objects,
    name: &ObjectName,
) -> Result<Result<LogSegment, ArchiveError>, ObjectError> {
    let decode = |plain: Vec<u8>| Ok(LogSegment::decode(&objects.name_of(name), &plain)?);
    separate_damage(objects.get_required(name).await.and_then(decode))
}

/// Whether a segment is intact, but has another change than the change log.
pub async fn contradicts_change_log(
    log: &LogWriter,
    name: &ObjectName,
) -> Result<bool, Interrupted> {
    let Ok(segment) = download(&log.objects, name).await? else { return Ok(false) };
    Ok(first_difference(log, &segment).await?.is_some())
}

/// Reads a segment back, and returns the damage that it finds.
async fn verify_segment(
    log: &LogWriter,
    name: &ObjectName,
) -> Result<Option<ArchiveError>, Interrupted> {
    let object = log.objects.name_of(name);
    let segment = match download(&log.objects, name).await? {
        Ok(segment) => segment,
        Err(error) => return Ok(Some(error)),
    };
    let LogSegment { partition, first, last, .. } = segment;
    let what = if *name != (ObjectName::Log { partition, first, last }) {
        Some(format!("it holds the changes {first} to {last}"))
    } else {
        let differs = first_difference(log, &segment).await?;
        if differs.is_some() {
            let pins = log.objects.pins_for_deletion(partition).await?;
            if pins.is_none_or(|pins| is_pinned(&pins, name)) {
                return Err(Interrupted::Diverged);
            }
        }
        differs.map(|at| format!("its change {at} differs from the change log"))
    };
    Ok(what.map(|what| ArchiveError::Damaged { object, offset: 0, what }))
}

/// The first change of a segment that differs from the change log, among those that the change log still has.
async fn first_difference(
    log: &LogWriter,
    segment: &LogSegment,
) -> Result<Option<Position>, Interrupted> {
    let mut stored = segment.changes.as_slice();
    while let Some(first) = stored.first() {
        let after = Position(first.position.0.saturating_sub(1));
        let kept = match log.changes(after, stored.len()).await {
            Ok(kept) => kept.changes,
            Err(Interrupted::Gap(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        if let Some((one, _)) = stored.iter().zip(&kept).find(|(one, kept)| one != kept) {
            return Ok(Some(one.position));
        }
        stored = stored.get(kept.len()..).unwrap_or_default();
    }
    Ok(None)
}

/// The gaps in `(after, upto]` that none of the inclusive `ranges` covers. Each gap excludes its first position and
/// includes its second.
fn uncovered_ranges(
    ranges: &[(Position, Position)],
    after: Position,
    upto: Position,
) -> Vec<(Position, Position)> {
    let mut sorted = ranges.to_vec();
    sorted.sort_unstable();
    let mut holes = Vec::new();
    let mut covered = after;
    for (first, last) in sorted {
        let before = Position(first.0.saturating_sub(1)).min(upto);
        if before > covered {
            holes.push((covered, before));
        }
        covered = covered.max(last);
    }
    if covered < upto {
        holes.push((covered, upto));
    }
    holes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_what_no_range_holds() {
        let check = |ranges: &[(u64, u64)], expected: &[(u64, u64)]| {
            let pair = |(a, b): &(u64, u64)| (Position(*a), Position(*b));
            let ranges: Vec<_> = ranges.iter().map(pair).collect();
            let expected: Vec<_> = expected.iter().map(pair).collect();
            assert_eq!(
                uncovered_ranges(&ranges, Position(10), Position(20)),
                expected,
                "{ranges:?}"
            );
        };
        check(&[], &[(10, 20)]);
        check(&[(11, 20)], &[]);
        check(&[(15, 30), (1, 14)], &[]);
        check(&[(12, 13), (12, 12), (16, 18)], &[(10, 11), (13, 15), (18, 20)]);
        check(&[(1, 10), (21, 25)], &[(10, 20)]);
    }
}
