//! The leader task that retains a partition's changes for its stream.
//!
//! # Invariants
//!
//! - A table with a new stream is ACTIVE only once every partition retains its changes.
//! - Changes are retained for a day. They are trimmed earlier only while a node with a replica is short of disk, oldest
//!   first, and that is always reported.
//!
//! Tested by `cluster_tests/tables/streams.rs`.

use async_trait::async_trait;
use meridian_base::Position;
use meridian_control::region::{Command, RegionState, STREAM_KEPT_MS};
use meridian_partition::{Consumer, ReadLimits};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::InternalRequest;
use meridian_replica::tasks::leader_tasks::{LeaderTask, NextTick};
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans for expired changes.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between scans while a replica's node is low on disk space.
const TRIM_INTERVAL_LOW_DISK: Duration = Duration::from_secs(2);
/// One early trim removes this fraction of the retained changes.
const EARLY_TRIM_DIVISOR: u64 = 10;
/// Younger changes are never trimmed, so that consumers that keep up lose nothing.
const KEPT_MS_MIN: u64 = 10 * 60 * 1000;
/// A stream whose retained changes fit into one such read is not trimmed early, because that would free little.
const NEGLIGIBLE_SIZE: ReadLimits = ReadLimits { records: 4096, bytes: 1024 * 1024 };

/// Retains the changes of a partition for its stream.
pub struct StreamConsumer {
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
}

impl StreamConsumer {
    pub fn new(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>) -> Self {
        StreamConsumer { node: Arc::clone(node), hosted: Arc::clone(hosted) }
    }

    /// Starts, advances or drops the stream's change log reader according to the table's settings.
    async fn reconcile_reader(&self) -> Result<(), String> {
        let state = self.node.control.region_state();
        let table = self.hosted.spec.table;
        let partition = self.hosted.spec.partition;
        let Some(record) = state.table_by_id(table) else { return Ok(()) };
        let now_ms = self.node.options.clock.now_ms();
        let cursor = self.hosted.cursor(Consumer::Stream);
        let marks = self.hosted.replica.marks();
        // A rebuilt region delivers what its previous incarnation has left in a strong parent.
        let resumes = self.hosted.strong.is_some()
            && marks.checkpoints.keys().any(|key| key.region == self.hosted.spec.region.number);
        if cursor.is_none() && marks.seal.is_some() && !resumes {
            // The partition has been split, and its children start the stream.
            return Ok(());
        }
        match (state.keeps_changes(record, now_ms), cursor) {
            (true, None) => self.submit(InternalRequest::StartConsumer(Consumer::Stream)).await?,
            (true, Some(cursor)) => self.trim(cursor, now_ms).await?,
            (false, Some(_)) => {
                let is_wanted = |state: &RegionState| {
                    state
                        .table_by_id(table)
                        .is_some_and(|record| state.keeps_changes(record, now_ms))
                };
                if !self.node.drop_consumer(&self.hosted, Consumer::Stream, is_wanted).await {
                    return Err("cannot confirm that the table has no stream".to_owned());
                }
            }
            (false, None) => {}
        }
        if record.streamless.contains(&partition) && self.hosted.cursor(Consumer::Stream).is_some()
        {
            let started = Command::StreamStarted { table, partition };
            let result = self.node.control.region(&started).await;
            result.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    async fn submit(&self, request: InternalRequest) -> Result<(), String> {
        self.hosted.execute_internal(request).await.map(|_| ()).map_err(|e| e.to_string())
    }

    pub fn is_short_of_disk(&self) -> bool {
        if self.hosted.strong.is_some() {
            // The catalog lists only this region's voters.
            return self
                .node
                .disk_space
                .is_short_on_any(self.hosted.group.status().voters.into_iter());
        }
        let catalog = self.node.catalog();
        let record = catalog.partition(self.hosted.spec.partition);
        record.is_some_and(|record| {
            self.node.disk_space.is_short_on_any(record.replicas.voters.iter().copied())
        })
    }

    /// Advances the stream's cursor past expired changes, and further if a disk is short.
    async fn trim(&self, cursor: Position, now_ms: u64) -> Result<(), String> {
        let header = self.hosted.replica.header();
        let end = header.position;
        let expired = self
            .hosted
            .last_change_before(cursor, end, now_ms.saturating_sub(STREAM_KEPT_MS))
            .map_err(|error| error.to_string())?;
        let mut upto = expired;
        // Until the change log is trimmed up to the cursor, advancing it frees nothing.
        if header.trimmed >= cursor
            && self.is_short_of_disk()
            && self
                .hosted
                .local_changes(expired, NEGLIGIBLE_SIZE)
                .map_err(|error| error.to_string())?
                .upto
                < end
        {
            let trim_limit =
                expired.0 + end.0.saturating_sub(expired.0).div_ceil(EARLY_TRIM_DIVISOR);
            upto = self
                .hosted
                .last_change_before(
                    expired,
                    Position(trim_limit),
                    now_ms.saturating_sub(KEPT_MS_MIN),
                )
                .map_err(|error| error.to_string())?;
        }
        if upto > cursor {
            self.submit(InternalRequest::Cursor(Consumer::Stream, upto)).await?;
        }
        if upto > expired {
            self.report_early_trim(upto.0 - expired.0);
        }
        Ok(())
    }

    fn report_early_trim(&self, records: u64) {
        let table = self.node.table_name(self.hosted.spec.table);
        if self.node.disk_space.note_early_trim(self.hosted.spec.table) {
            tracing::warn!(
                table,
                "low disk space: stream records are trimmed before they are 24 hours old; see docs/operations/disk-full.md"
            );
        }
        metrics::counter!("meridian_stream_records_trimmed_early_total", "table" => table)
            .increment(records);
    }
}

#[async_trait]
impl LeaderTask for StreamConsumer {
    fn name(&self) -> &'static str {
        "stream"
    }

    async fn tick(&mut self, term: Option<u64>) -> Result<NextTick, String> {
        if term.is_some() {
            self.reconcile_reader().await?;
        }
        let interval =
            || if self.is_short_of_disk() { TRIM_INTERVAL_LOW_DISK } else { TRIM_INTERVAL };
        Ok(self.hosted.cursor(Consumer::Stream).map(|_| interval()))
    }
}
