//! The leader task that retains a partition's changes for its stream.
//!
//! # Invariants
//!
//! - A table with a new stream is ACTIVE only once every partition retains its changes.
//! - Changes are retained for a day, up to [`KEPT_MAX`]. The oldest are trimmed first.
//!
//! Tested by `cluster_tests/tables/streams.rs`.

use async_trait::async_trait;
use meridian_base::Position;
use meridian_control::region::{Command, RegionState, STREAM_KEPT_MS};
use meridian_partition::{Consumer, ReadLimits, read_changes};
use meridian_replica::context::NodeContext;
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_replica::partitions::pipeline::Order;
use meridian_replica::tasks::leader_tasks::{LeaderTask, Next};
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans for expired changes.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);
/// Changes of a partition that are kept for its stream at most.
const KEPT_MAX: u64 = 10_000_000;
/// How much one scan reads.
const TRIM_READ: ReadLimits = ReadLimits { records: 4096, bytes: 8 * 1024 * 1024 };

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
        match (record.keeps_changes(now_ms), cursor) {
            (true, None) => self.order(Order::StartConsumer(Consumer::Stream)).await?,
            (true, Some(cursor)) => {
                self.trim(cursor, now_ms.saturating_sub(STREAM_KEPT_MS)).await?
            }
            (false, Some(_)) => {
                let is_wanted = |state: &RegionState| {
                    state.table_by_id(table).is_some_and(|record| record.keeps_changes(now_ms))
                };
                if !self.node.drop_consumer(&self.hosted, Consumer::Stream, is_wanted).await {
                    return Err("it is not known for sure that there is no stream".to_owned());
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

    /// Lets go of changes from before a time, and of those that are too many.
    async fn trim(&self, mut cursor: Position, before_ms: u64) -> Result<(), String> {
        let (engine, partition) = (self.hosted.engine.as_ref(), self.hosted.spec.partition);
        loop {
            let page =
                read_changes(engine, partition, cursor, TRIM_READ).map_err(|e| e.to_string())?;
            let end = self.hosted.replica.header().position;
            let least = end.0.saturating_sub(KEPT_MAX);
            let old = page
                .records
                .iter()
                .take_while(|record| record.commit_ms < before_ms || record.position.0 <= least);
            let Some(last) = old.last() else { return Ok(()) };
            self.order(Order::Cursor(Consumer::Stream, last.position)).await?;
            if last.position < page.upto {
                return Ok(());
            }
            cursor = last.position;
        }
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
        Ok(self.hosted.cursor(Consumer::Stream).map(|_| TRIM_INTERVAL))
    }
}
