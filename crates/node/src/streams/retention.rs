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
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans for expired changes.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// The same while a disk is short.
const TRIM_INTERVAL_SHORT: Duration = Duration::from_secs(2);
/// One early trim removes this fraction of the retained changes.
const EARLY_TRIM_DIVISOR: u64 = 10;
/// Younger changes are never trimmed, so that consumers which keep up lose nothing; ms.
const KEPT_MS_MIN: u64 = 10 * 60 * 1000;
/// A stream whose retained changes fit into one such read is not trimmed early, because that would free little.
const NEGLIGIBLE: ReadLimits = ReadLimits { records: 4096, bytes: 1024 * 1024 };

/// Keeps the changes of a partition for its stream.
pub struct StreamConsumer {
    node: Arc<NodeContext>,
    hosted: Arc<HostedPartition>,
}

impl StreamConsumer {
    /// Keeps the changes of a partition for its stream.
    pub fn new(node: &Arc<NodeContext>, hosted: &Arc<HostedPartition>) -> Self {
        StreamConsumer { node: Arc::clone(node), hosted: Arc::clone(hosted) }
    }

    /// Starts, moves or ends the stream's reader, as the table says.
    async fn adjust(&self) -> Result<(), String> {
        let state = self.node.control.region_state();
        let (table, partition) = (self.hosted.spec.table, self.hosted.spec.partition);
        let Some(record) = state.table_by_id(table) else { return Ok(()) };
        let now_ms = self.node.options.clock.now_ms();
        let cursor = self.hosted.cursor(Consumer::Stream);
        if cursor.is_none() && self.hosted.replica.marks().seal.is_some() {
            // Its children start the stream.
            return Ok(());
        }
        match (state.keeps_changes(record, now_ms), cursor) {
            (true, None) => self.order(Order::StartConsumer(Consumer::Stream)).await?,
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
            let told = self.node.control.region(&started).await;
            told.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    async fn order(&self, order: Order) -> Result<(), String> {
        self.hosted.order(order).await.map(|_| ()).map_err(|e| e.to_string())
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
        record.is_some_and(|one| {
            self.node.disk_space.is_short_on_any(one.replicas.voters.iter().copied())
        })
    }

    /// Advances the stream's cursor past expired changes, and further if a disk is short.
    async fn trim(&self, cursor: Position, now_ms: u64) -> Result<(), String> {
        let header = self.hosted.replica.header();
        let end = header.position;
        let expired =
            self.hosted.last_change_before(cursor, end, now_ms.saturating_sub(STREAM_KEPT_MS))?;
        let mut upto = expired;
        // Until the change log is trimmed up to the cursor, advancing it frees nothing.
        if header.trimmed >= cursor
            && self.is_short_of_disk()
            && self.hosted.local_changes(expired, NEGLIGIBLE)?.upto < end
        {
            let most = expired.0 + end.0.saturating_sub(expired.0).div_ceil(EARLY_TRIM_DIVISOR);
            upto = self.hosted.last_change_before(
                expired,
                Position(most),
                now_ms.saturating_sub(KEPT_MS_MIN),
            )?;
        }
        if upto > cursor {
            self.order(Order::Cursor(Consumer::Stream, upto)).await?;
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

    async fn tick(&mut self, term: Option<u64>) -> Result<Next, String> {
        if term.is_some() {
            self.adjust().await?;
        }
        let interval = || if self.is_short_of_disk() { TRIM_INTERVAL_SHORT } else { TRIM_INTERVAL };
        Ok(self.hosted.cursor(Consumer::Stream).map(|_| interval()))
    }
}
