//! Updates one global index from one partition of its base table.
//!
//! # Invariants
//!
//! - The index's reader pins the change log before the view for the backfill is opened.
//! - The cursor passes a change only once every partition of the index has accepted it.
//!
//! Tested by `cluster_tests/tables/indexes.rs`, and by the simulation's property `cursors`.

use super::backfill::{Backfill, PAGE};
use super::index_client::IndexClient;
use meridian_backup::restore::rate_limit::RateLimit;
use meridian_base::Position;
use meridian_partition::{Consumer, IndexEntry, ReadLimits, entries_of_change};
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::attempts::Retries;
use meridian_replica::tasks::cursor_saver::CursorSaver;
use meridian_replica::tasks::index_pace::IndexPace;
use meridian_runtime as rt;
use std::sync::Arc;
use std::time::Duration;

/// The largest batch of changes that is sent at a time.
const READ_LIMITS: ReadLimits = ReadLimits { records: PAGE.items, bytes: PAGE.bytes };
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Sends the items and changes of one base table partition to one global index.
pub struct IndexUpdater {
    pub client: IndexClient,
    /// Limits the backfill of a table that is loaded in bulk.
    pub restore_limit: Option<Arc<RateLimit>>,
}

impl IndexUpdater {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let report = self.client.hosted.tasks.begin("index", &self.client.index.name);
        let mut retries = Retries::new(report, BACKOFF_MIN, BACKOFF_MAX);
        let mut backfill = Backfill::default();
        // The stored cursor may be seconds old, so an earlier leader may have sent these changes long ago.
        let mut lag_after = self.client.hosted.replica.end();
        loop {
            let Err(why) = retries.attempt(self.attempt(&mut backfill, &mut lag_after)).await;
            tracing::debug!(partition = %self.client.hosted.spec.partition, index = self.client.index.name, %why,
                "index update failed; retrying");
            retries.wait().await;
        }
    }

    async fn attempt(
        &self,
        backfill: &mut Backfill,
        lag_after: &mut Position,
    ) -> Result<!, String> {
        let IndexClient { node, hosted, .. } = &self.client;
        let reader = self.reader();
        if hosted.replica.marks().seal.is_some() && hosted.cursor(reader).is_none() {
            return std::future::pending().await;
        }
        hosted.ensure_consumer(reader).await.map_err(|error| error.to_string())?;
        let cursor = node.await_parent(hosted, reader).await.map_err(|error| error.to_string())?;
        if self.is_backfilled() {
            // Releases the view of a backfill that a former leader has completed meanwhile.
            *backfill = Backfill::default();
            rt::planted!(
                SkippedIndexUpdate,
                return self.follow(hosted.replica.end(), lag_after).await
            );
        } else {
            backfill.resume(&self.client, self.restore_limit.as_ref()).await?;
        }
        self.follow(cursor, lag_after).await
    }

    fn reader(&self) -> Consumer {
        Consumer::Index(self.client.id.0)
    }

    fn is_backfilled(&self) -> bool {
        let state = self.client.node.control.region_state();
        let table = state.table_by_id(self.client.hosted.spec.table);
        let record = table.and_then(|t| t.indexes.iter().find(|index| index.id == self.client.id));
        record.is_none_or(|record| !record.unfilled.contains(&self.client.hosted.spec.partition))
    }

    /// Follows the change log.
    async fn follow(&self, mut cursor: Position, lag_after: &mut Position) -> Result<!, String> {
        let IndexClient { node, hosted, id, .. } = &self.client;
        let reader = self.reader();
        let mut position = hosted.position();
        let mut pace = IndexPace::default();
        let note = move |position| InternalRequest::Cursor(reader, position);
        let saver = CursorSaver::start(Arc::clone(hosted), cursor, note);
        loop {
            let end = *position.borrow_and_update();
            hosted.indexed.send_modify(|indexed| {
                indexed.insert(*id, cursor);
            });
            let (header, marks) = hosted.replica.state();
            if marks.seal.is_some() && cursor >= header.position {
                let request = InternalRequest::DropConsumer(reader);
                hosted.execute_internal(request).await.map_err(|error| error.to_string())?;
                drop(saver);
                return std::future::pending().await;
            }
            if cursor >= end {
                position.changed().await.map_err(|_| "the replica is closed")?;
                continue;
            }
            pace.await_turn(&hosted.pacing, cursor, || node.options.clock.now_ms()).await;
            let end = *position.borrow();
            cursor = self.send_changes(cursor, *lag_after).await?;
            *lag_after = cursor.max(*lag_after);
            pace.record_accepted(cursor < end);
            saver.advance(cursor);
        }
    }

    /// Sends a batch of the changes after a position, and returns the position of the last one. The changes up to
    /// `lag_after` may be resent, so their age is no lag.
    async fn send_changes(&self, after: Position, lag_after: Position) -> Result<Position, String> {
        let spec = &self.client.hosted.spec;
        let page =
            self.client.hosted.read_after(after, READ_LIMITS).map_err(|error| error.to_string())?;
        if page.records.is_empty() {
            return Ok(after);
        }
        let mut entries = Vec::new();
        for record in &page.records {
            let found = entries_of_change(&spec.schema, &self.client.index, record);
            entries.extend(found.map_err(|e| e.to_string())?);
        }
        debug_assert!(
            bytes_before_last_image(&entries) < READ_LIMITS.bytes,
            "an index batch exceeds its bound by more than one entry"
        );
        self.client.send_changes(entries, page.upto).await?;
        if let Some(oldest) = page.records.iter().find(|record| record.position > lag_after) {
            self.record_lag(oldest.commit_ms);
        }
        Ok(page.upto)
    }

    /// Records the time from the commit of a batch's oldest change until the index applied it.
    fn record_lag(&self, commit_ms: u64) {
        let state = self.client.node.control.region_state();
        let Some(table) = state.table_by_id(self.client.hosted.spec.table) else { return };
        let table = table.name.clone();
        let index = self.client.index.name.clone();
        let lag_ms = self.client.node.options.clock.now_ms().saturating_sub(commit_ms);
        metrics::histogram!("meridian_index_lag_seconds", "table" => table, "index" => index)
            .record(Duration::from_millis(lag_ms));
    }
}

fn bytes_before_last_image(entries: &[IndexEntry]) -> usize {
    let images = entries.iter().filter_map(|entry| entry.image.as_ref());
    images.rev().skip(1).map(|image| image.len()).sum()
}
