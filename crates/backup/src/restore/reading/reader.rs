//! Reads the archived keys of one partition in order, in bounded memory.
//!
//! The segments of the plans are folded first. Whenever the sort buffer is full it is spilled as a sorted run.
//! Then the runs are merged with the chunks of the base backup.
//!
//! # Invariants
//!
//! - Nothing large is read before memory is reserved, and the memory does not depend on the partition's size.
//! - The end is reported only after the base backup was compared with the counts of its end. If several readers
//!   divide a partition's keys, the one with its first keys does that, and the others read only their own chunks.
//!
//! Tested by `reading/tests.rs` and `cluster_tests/backup/store_faults.rs`.

use super::spill::{Spill, next_block};
use super::{Listings, read_chunk};
use crate::objects::{OBJECT_BYTES, ObjectError, Objects, log_damage, separate_damage};
use crate::workspace::Reservation;
use futures_util::stream::{FuturesOrdered, StreamExt};
use meridian_archive::{
    ArchiveError, BaseBackupEnd, Fold, KeyHistory, LogSegment, ObjectName, RestorePart,
    RestorePlan, RunMerge,
};
use meridian_base::boxed;
use meridian_runtime as rt;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Estimated memory of the segments that are read ahead.
const READ_AHEAD_BYTES: u64 = 3 * OBJECT_BYTES;
/// Most segments that are read ahead, however small they are.
const READ_AHEAD_SEGMENTS_MAX: u64 = 16;
/// LZ4 compresses by at most this factor.
const COMPRESSION_MAX: u64 = 255;
/// Memory of the keys that one call returns, which the last merge step may exceed.
const BATCH_BYTES: u64 = 4 * 1024 * 1024;
/// The input of the merge that is the base backup; the runs follow it.
const BASE_INPUT: usize = 0;

/// The changes since the base backup, as sorted runs.
enum Changes {
    InMemory(Box<dyn Iterator<Item = KeyHistory> + Send>),
    Spilled(Spill),
}

/// The keys of a partition, each with its writes before and within a period.
pub struct PartitionReader<'a> {
    objects: &'a Objects,
    fold: Fold,
    chunks: VecDeque<ObjectName>,
    /// The base backup's end object; `None` if another reader checks its counts.
    end: Option<ObjectName>,
    /// None after an error.
    changes: Option<Changes>,
    merge: RunMerge,
    _memory: Reservation<'a>,
}

impl<'a> PartitionReader<'a> {
    /// Reads the state at a time: see [`KeyHistory::into_item`]. Waits until memory is available.
    pub async fn at(
        objects: &'a Objects,
        part: &RestorePart,
        at_ms: u64,
    ) -> Result<Self, ObjectError> {
        let next_ms = at_ms.saturating_add(1);
        Self::between(objects, part, next_ms..next_ms).await
    }

    /// Reads what was written in a period, which ends in the lifetime of the part: see
    /// [`KeyHistory::into_difference`]. Waits until memory is available.
    pub async fn between(
        objects: &'a Objects,
        part: &RestorePart,
        period_ms: Range<u64>,
    ) -> Result<Self, ObjectError> {
        Self::open(objects, part, period_ms, None).await
    }

    /// As [`PartitionReader::between`]. With `rewind_ms`, it reads up to that time: see [`Fold::for_rewind`].
    ///
    /// A damaged segment is avoided if others contain its changes: a merged segment and its parts coexist for
    /// a while.
    #[boxed]
    pub async fn open(
        objects: &'a Objects,
        part: &RestorePart,
        period_ms: Range<u64>,
        rewind_ms: Option<u64>,
    ) -> Result<Self, ObjectError> {
        let memory = objects.workspace().reserve_for_reader().await;
        let before_ms = period_ms.start.saturating_sub(1);
        let last_ms = rewind_ms.unwrap_or(period_ms.end.saturating_sub(1));
        let mut listings = Listings::of(objects, part, before_ms, last_ms).await?;
        let mut damaged = None;
        loop {
            let mut plans =
                listings.plan(part, last_ms).map_err(|error| damaged.take().unwrap_or(error))?;
            rt::planted!(ForgottenParent, plans.drain(..plans.len() - 1));
            let plan = plans.first().expect("a part has a plan or an error");
            let mut fold =
                Fold::between(plan.base, period_ms.clone()).within(part.wanted_range.clone());
            if let Some(read_ms) = rewind_ms {
                fold = fold.for_rewind(read_ms);
            }
            match fold_segments(objects, &listings, &plans, &mut fold).await? {
                Ok(changes) => {
                    let runs = match &changes {
                        Changes::InMemory(_) => 1,
                        Changes::Spilled(spill) => spill.run_count(),
                    };
                    let mut chunks: VecDeque<ObjectName> = plan.chunks().collect();
                    let is_partial = plans.len() == 1 && part.wanted_range.start > part.range.start;
                    if is_partial {
                        let first =
                            first_chunk(objects, plan.base, &part.wanted_range.start).await?;
                        fold.skip_to_chunk(first);
                        chunks.drain(..first as usize);
                    }
                    return Ok(PartitionReader {
                        objects,
                        fold,
                        chunks,
                        end: (!is_partial).then(|| plan.end_name()),
                        changes: Some(changes),
                        merge: RunMerge::new(1 + runs),
                        _memory: memory,
                    });
                }
                Err((name, error)) => {
                    log_damage(&error);
                    listings
                        .generations
                        .iter_mut()
                        .for_each(|of| of.names.retain(|one| *one != name));
                    damaged.get_or_insert(error);
                }
            }
        }
    }

    /// The next keys in ascending order; none at the end. After an error or a cancelled call the reader must
    /// be dropped.
    #[boxed]
    pub async fn next_batch(&mut self) -> Result<Option<Vec<KeyHistory>>, ObjectError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            while let Some(input) = self.merge.input_needing_block() {
                let block = match input {
                    BASE_INPUT => self.base_block().await?,
                    _ => self.run_block(input - 1).await?,
                };
                self.merge.supply(input, block);
            }
            let merged = self.merge.take();
            if merged.is_empty() {
                break;
            }
            bytes += merged.iter().map(KeyHistory::memory_bytes).sum::<u64>();
            batch.extend(merged);
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    async fn base_block(&mut self) -> Result<Option<Vec<KeyHistory>>, ObjectError> {
        let is_done = self.end.is_none() && self.fold.is_past_range();
        let Some(name) = self.chunks.pop_front().filter(|_| !is_done) else {
            self.end.map_or(Ok(()), |end| self.fold.check_end(&self.objects.name_of(&end)))?;
            return Ok(None);
        };
        let (object, chunk) = read_chunk(self.objects, name).await?;
        Ok(Some(self.fold.read_chunk(&object, chunk)?))
    }

    async fn run_block(&mut self, run: usize) -> Result<Option<Vec<KeyHistory>>, ObjectError> {
        let (changes, block) = match self.changes.take().expect("not used after an error") {
            Changes::InMemory(mut histories) => {
                let block = next_block(&mut histories);
                (Changes::InMemory(histories), block)
            }
            Changes::Spilled(mut spill) => {
                let read = move || spill.read_block(run).map(|it| (Changes::Spilled(spill), it));
                rt::blocking(read).await.map_err(ObjectError::Spill)?
            }
        };
        self.changes = Some(changes);
        Ok(block)
    }
}

/// Bisects a base backup for a chunk before which all keys are below `start`.
async fn first_chunk(
    objects: &Objects,
    base: BaseBackupEnd,
    start: &[u8],
) -> Result<u32, ObjectError> {
    let BaseBackupEnd { partition, position, chunks, .. } = base;
    let mut low = 0;
    let mut high = chunks;
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        let name = ObjectName::BaseBackupChunk { partition, position, chunk: middle };
        let (_, read) = read_chunk(objects, name).await?;
        if read.items.first().is_some_and(|first| first.key.as_slice() <= start) {
            low = middle;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

/// Sorts the changes of the plans' segments by key. The inner error is a segment that is damaged.
async fn fold_segments(
    objects: &Objects,
    listings: &Listings,
    plans: &[RestorePlan],
    fold: &mut Fold,
) -> Result<Result<Changes, (ObjectName, ArchiveError)>, ObjectError> {
    let workspace = objects.workspace();
    let names: Vec<ObjectName> = plans.iter().flat_map(|plan| &plan.segments).copied().collect();
    let mut names = names.into_iter();
    let mut births = plans.iter().skip(1).map(|plan| plan.base).collect::<VecDeque<_>>();
    let mut ahead = FuturesOrdered::new();
    let mut ahead_bytes = 0;
    let mut spill = None;
    loop {
        while ahead_bytes < READ_AHEAD_BYTES
            && let Some(name) = names.next()
        {
            let stored = listings.sizes.get(&name).copied().unwrap_or(OBJECT_BYTES);
            let bytes = stored.saturating_mul(COMPRESSION_MAX);
            let bytes = bytes.clamp(READ_AHEAD_BYTES / READ_AHEAD_SEGMENTS_MAX, OBJECT_BYTES);
            ahead_bytes += bytes;
            ahead.push_back(
                async move { (name, bytes, listings.segment(objects, name, stored).await) },
            );
        }
        let Some((name, bytes, plain)) = ahead.next().await else { break };
        ahead_bytes -= bytes;
        let object = objects.name_of(&name);
        if let Some(last) = births.iter().position(|one| Some(one.partition) == name.partition()) {
            births.drain(..=last).try_for_each(|birth| fold.enter_child(&birth))?;
        }
        match separate_damage(plain)?.and_then(|plain| LogSegment::decode(&object, &plain)) {
            Ok(segment) => fold.add(&object, segment)?,
            Err(error) => return Ok(Err((name, error))),
        }
        if let Some(dir) = &workspace.spill_dir
            && fold.memory_bytes() >= workspace.sort_buffer_bytes()
        {
            let dir = dir.clone();
            let run = fold.take_run();
            let before = spill.take();
            let write = move || {
                let mut spill = before.map_or_else(|| Spill::create(dir), Ok)?;
                spill.write_run(run).map(|()| spill)
            };
            spill = Some(rt::blocking(write).await.map_err(ObjectError::Spill)?);
        }
    }
    births.iter().try_for_each(|birth| fold.enter_child(birth))?;
    let last = fold.take_run();
    let Some(mut spill) = spill else { return Ok(Ok(Changes::InMemory(Box::new(last)))) };
    // A merge pass can take minutes, and must not outlive a restore that is cancelled.
    let alive = Arc::new(());
    let caller = Arc::downgrade(&alive);
    let finish = move || {
        spill.write_run(last)?;
        spill.reduce(|| caller.strong_count() == 0)
    };
    Ok(Ok(Changes::Spilled(rt::blocking(finish).await.map_err(ObjectError::Spill)?)))
}
