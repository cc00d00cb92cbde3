//! Fills one partition of a restored table through its leader's log, below `Feature::BulkLoads`.
//!
//! Items keep their original versions and are merged like changes from another region, so writing
//! one again has no effect.
//!
//! # Invariants
//!
//! - Items are written in key order, one request at a time, and nothing else writes to the table
//!   during the restore. The last stored item therefore marks the progress, and a new leader
//!   resumes after it.
//! - A filled partition refuses further items. A leader whose catalog lags must not restore the items that clients
//!   have deleted since.
//!
//! Tested by `cluster_tests/backup/archive.rs`.

use crate::objects::Objects;
use crate::restore::partition::{Interrupted, PartitionRestore};
use crate::restore::reading::PartitionReader;
use meridian_archive::{ArchivedItem, KeyHistory, RestorePart};
use meridian_base::{
    Cause, Change, Hlc, Incarnation, JobToken, Origin, Position, Version, VersionVector,
};
use meridian_control::feature_level::Feature;
use meridian_partition::{Consumer, Replicated, ReplicatedOutcome, layout};
use meridian_replica::admission::Chunk;
use meridian_replica::control::control_client::ProposalError;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::refused::Refused;
use meridian_runtime as rt;
use meridian_storage::Control;
use std::time::Duration;
use tokio::sync::mpsc;

/// Interval between attempts to write items, and between checks of the indexes.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum items and bytes of one request, which is about the capacity of a log entry.
const BATCH_ITEMS: usize = 2048;
const BATCH_BYTES_MAX: u64 = 1000 * 1024;
/// A throttled restore sends this many requests per second, so that none delays clients noticeably. Below the minimum
/// size, the overhead of a request would exceed the cost of its items.
const THROTTLED_BATCHES_PER_S: u64 = 50;
const THROTTLED_BATCH_BYTES_MIN: u64 = 64 * 1024;
/// Batches that wait to be written, while more is read.
const BATCHES_AHEAD: usize = 2;

pub(super) struct Proposer<'a> {
    pub restore: &'a PartitionRestore,
    pub hosted: &'a HostedPartition,
    /// The objects of the source.
    pub objects: &'a Objects,
}

impl Proposer<'_> {
    /// Returns once all items are committed, and every global index has applied them.
    pub async fn run(&self) -> Result<(), Interrupted> {
        let last_stored_key = self.last_key().await?;
        if self.hosted.replica.marks().admits_job(self.token()) && self.is_pending().await? {
            let parts = self.restore.parts(self.objects).await?;
            let fill = async {
                for part in &parts {
                    self.copy(part, last_stored_key.as_deref()).await?;
                }
                Ok::<(), Interrupted>(())
            };
            tokio::select! {
                biased;
                filled = fill => filled?,
                never = self.restore.keep_reporting() => never,
            }
        }
        if self.restore.archive.node.feature_level().allows(Feature::JobFences) {
            self.hosted.execute_internal(InternalRequest::FenceJobs(self.token().next())).await?;
        }
        self.await_indexes().await;
        Ok(())
    }

    /// A table is restored once, before any other job can write to it.
    fn token(&self) -> JobToken {
        JobToken { region: self.hosted.spec.region, number: 0 }
    }

    /// Whether the partition is still to be restored, according to the current state of the region.
    async fn is_pending(&self) -> Result<bool, Interrupted> {
        let state = self.restore.archive.node.confirmed_region_state().await;
        let state = state.ok_or(Interrupted::Control(ProposalError::NotApplied))?;
        Ok(self.restore.pending_in(&state).is_some())
    }

    /// The key of the last stored item, if there is one.
    async fn last_key(&self) -> Result<Option<Vec<u8>>, Interrupted> {
        // Like a merge, the barrier is not delayed by a freeze.
        self.hosted.barrier.pass().await?;
        let spec = &self.hosted.spec;
        let mut last = None;
        let items = layout::items(spec.table, &spec.range).reversed();
        let scanned = self.hosted.engine.scan(items, &mut |key, _| {
            last = Some(layout::encoded_key_of(key).to_vec());
            Control::Break(())
        });
        scanned.map_err(|e| Refused::Broken(e.to_string()))?;
        Ok(last)
    }

    /// Writes the items of a source partition whose keys follow `last_stored_key`.
    async fn copy(
        &self,
        from: &RestorePart,
        last_stored_key: Option<&[u8]>,
    ) -> Result<(), Interrupted> {
        let (batches, mut read) = mpsc::channel(BATCHES_AHEAD);
        let write = async {
            while let Some(batch) = read.recv().await {
                self.write(batch).await?;
            }
            Ok(())
        };
        tokio::try_join!(self.read(from, last_stored_key, batches), write)?;
        Ok(())
    }

    /// Reads the items of a source partition in key order.
    async fn read(
        &self,
        from: &RestorePart,
        last_stored_key: Option<&[u8]>,
        batches: mpsc::Sender<Vec<ArchivedItem>>,
    ) -> Result<(), Interrupted> {
        let mut reader = PartitionReader::at(self.objects, from, self.restore.source.at_ms).await?;
        while let Some(keys) = reader.next_batch().await? {
            let items = keys.into_iter().filter_map(KeyHistory::into_item).collect();
            self.send(items, last_stored_key, &batches).await;
        }
        Ok(())
    }

    async fn send(
        &self,
        mut items: Vec<ArchivedItem>,
        last_stored_key: Option<&[u8]>,
        to: &mpsc::Sender<Vec<ArchivedItem>>,
    ) {
        let stored_count = last_stored_key.map_or(0, |last_stored_key| {
            items.partition_point(|item| item.key.as_slice() <= last_stored_key)
        });
        for item in items.drain(..stored_count) {
            self.restore.record_restored(1, item.bytes());
        }
        let bytes_max =
            self.restore.archive.rate_limit.as_ref().map_or(BATCH_BYTES_MAX, |rate_limit| {
                (rate_limit.limit / THROTTLED_BATCHES_PER_S)
                    .clamp(THROTTLED_BATCH_BYTES_MIN, BATCH_BYTES_MAX)
            });
        let largest =
            Chunk { items: BATCH_ITEMS, bytes: usize::try_from(bytes_max).unwrap_or(usize::MAX) };
        for batch in batches(items, self.hosted.admission.limit_chunk(largest)) {
            // The writer has failed, and its error is the one to report.
            if to.send(batch).await.is_err() {
                return;
            }
        }
    }

    async fn write(&self, items: Vec<ArchivedItem>) -> Result<(), Interrupted> {
        let bytes: u64 = items.iter().map(ArchivedItem::bytes).sum();
        if let Some(rate_limit) = &self.restore.archive.rate_limit {
            rate_limit.write(bytes).await;
        }
        let changes: Vec<Change> = items.into_iter().map(|item| self.change(item)).collect();
        loop {
            let _permit = self.hosted.admission.admit_background(self.hosted.spec.table).await;
            match self.hosted.restore(changes.clone(), self.token()).await {
                Ok(outcomes) if !outcomes.iter().any(is_unapplied) => break,
                // The batch may have been applied, but merging is idempotent.
                Ok(_) | Err(Refused::Retry | Refused::Unknown | Refused::ShortOfDisk) => {
                    rt::sleep(RETRY_INTERVAL).await;
                }
                Err(refused) => return Err(refused.into()),
            }
        }
        metrics::counter!("meridian_restored_bytes_total").increment(bytes);
        self.restore.record_restored(changes.len(), bytes);
        Ok(())
    }

    /// Limits the version to the current time. Otherwise an item from a clock that was ahead would be parked, like a
    /// change from another region, until its time.
    fn change(&self, item: ArchivedItem) -> Change {
        let now = Hlc::from_ms(self.restore.archive.node.options.clock.now_ms());
        let version = Version { hlc: item.version.hlc.min(now), ..item.version };
        Change {
            key: item.key,
            image: Some(item.image),
            origin: Origin {
                region: item.version.region,
                partition: self.hosted.spec.partition,
                incarnation: Incarnation(0),
                position: Position(0),
            },
            version,
            base: VersionVector::default(),
            cause: Cause::Write,
            commit_ms: self.restore.source.at_ms,
        }
    }

    /// Waits until every global index has applied the written items.
    async fn await_indexes(&self) {
        let end = self.hosted.replica.header().position;
        let behind = |(reader, cursor): (&Consumer, &Position)| match reader {
            Consumer::Index(_) => *cursor < end,
            Consumer::Region(_)
            | Consumer::Stream
            | Consumer::Archive
            | Consumer::Backup
            | Consumer::Foreign(..)
            | Consumer::Copy(_) => false,
        };
        while self.hosted.replica.marks().cursors.iter().any(behind) {
            self.hosted.release_notes();
            rt::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Whether a change has not been applied yet and must be sent again.
fn is_unapplied(change: &Replicated) -> bool {
    match change.outcome {
        ReplicatedOutcome::Parked | ReplicatedOutcome::Refused => true,
        ReplicatedOutcome::Applied
        | ReplicatedOutcome::Stale
        | ReplicatedOutcome::Same
        | ReplicatedOutcome::Diverged => false,
    }
}

/// Divides items into batches within the limits of `chunk`. An oversized item forms its own batch.
fn batches(items: Vec<ArchivedItem>, chunk: Chunk) -> Vec<Vec<ArchivedItem>> {
    let mut batches: Vec<Vec<ArchivedItem>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += item.bytes();
        match batches.last_mut() {
            Some(last) if last.len() < chunk.items && bytes < chunk.bytes as u64 => last.push(item),
            Some(_) | None => {
                bytes = item.bytes();
                batches.push(vec![item]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::RegionId;

    #[test]
    fn portions_keep_to_their_bytes_and_an_item_that_has_more_stands_alone() {
        let check = |bytes: &[usize], expected: &[usize]| {
            let version = Version { hlc: Hlc::from_ms(1), region: RegionId::default() };
            let item = |bytes: &usize| ArchivedItem {
                key: vec![1],
                image: vec![0; *bytes - 1].into(),
                version,
            };
            let portions =
                batches(bytes.iter().map(item).collect(), Chunk { items: BATCH_ITEMS, bytes: 100 });
            assert_eq!(portions.iter().map(Vec::len).collect::<Vec<_>>(), expected, "{bytes:?}");
        };
        check(&[], &[]);
        check(&[40, 40, 40], &[2, 1]);
        check(&[500, 10, 10, 500], &[1, 2, 1]);
    }
}
