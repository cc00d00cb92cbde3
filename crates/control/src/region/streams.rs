//! The streams of a table in the catalog. `docs/internals/tables.md#streams` describes how shards are derived from them.
//!
//! # Invariants
//!
//! - The rollover of a stream never changes once it is set.
//!
//! Tested by `cluster_tests/delivery/shards.rs` of `meridian-node`.

use super::{CommandResult, Done, RegionState, TableRecord};
use crate::stored;
use crate::table::StreamView;
use crate::time::iso_label;
use meridian_base::CLOCK_SKEW_MS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How long changes are kept for a stream, ms (AWS: DynamoDB Streams, 24 hours).
pub const STREAM_KEPT_MS: u64 = 24 * 3600 * 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecord {
    /// When the stream was enabled, ms since the Unix epoch. This is also its label.
    pub on_ms: u64,
    /// When the stream was disabled; `None` while it is enabled.
    pub off_ms: Option<u64>,
    pub view: StreamView,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollover: Option<Rollover>,
    /// Whether the partitions may retain changes from before `on_ms` for a Kinesis destination.
    #[serde(default, skip_serializing_if = "stored::is_default")]
    pub follows_kinesis: bool,
}

/// Divides commit times into periods. Period 0 includes all times before `from_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollover {
    pub from_ms: u64,
    pub interval_ms: u64,
}

impl StreamRecord {
    pub fn label(&self) -> String {
        iso_label(self.on_ms)
    }

    /// The first commit time that a disabled stream excludes. A write that was acknowledged before `off_ms` may have its
    /// time from a clock that was ahead.
    pub fn end_ms(&self) -> Option<u64> {
        self.off_ms.map(|off| off.saturating_add(CLOCK_SKEW_MS_MAX))
    }

    pub fn period_at(&self, ms: u64) -> u64 {
        self.rollover.map_or(0, |it| ms.saturating_sub(it.from_ms) / it.interval_ms.max(1))
    }

    /// The first commit time after a period; none without rollover.
    pub fn period_end_ms(&self, period: u64) -> Option<u64> {
        let Rollover { from_ms, interval_ms } = self.rollover?;
        Some(from_ms.saturating_add(interval_ms.saturating_mul(period.saturating_add(1))))
    }

    fn is_readable(&self, now_ms: u64) -> bool {
        self.off_ms.is_none_or(|off| off.saturating_add(STREAM_KEPT_MS) > now_ms)
    }
}

impl TableRecord {
    /// Whether changes are retained for a Kinesis destination, or for a stream that may already be disabled.
    pub fn keeps_changes(&self, now_ms: u64) -> bool {
        self.enabled_kinesis_destination().is_some()
            || self.streams.iter().any(|it| it.is_readable(now_ms))
    }

    /// Enables or disables the stream as the definition requires, and forgets expired streams.
    pub(super) fn reconcile_stream(&mut self, at_ms: u64, shard_interval_ms: Option<u64>) {
        self.streams.retain(|stream| stream.is_readable(at_ms));
        let labels: BTreeSet<String> = self.streams.iter().map(StreamRecord::label).collect();
        self.own.stream_policies.retain(|label, _| labels.contains(label));
        let on = self.streams.last_mut().filter(|stream| stream.off_ms.is_none());
        let view = self.definition.stream;
        if on.as_ref().map(|stream| stream.view) == view {
            return;
        }
        if let Some(on) = on {
            on.off_ms = Some(at_ms);
            if self.enabled_kinesis_destination().is_none() {
                self.streamless.clear();
            }
        }
        if let Some(view) = view {
            let rollover =
                shard_interval_ms.map(|interval_ms| Rollover { from_ms: at_ms, interval_ms });
            let follows_kinesis = self.own.kinesis.is_some();
            self.streams.push(StreamRecord {
                on_ms: at_ms,
                off_ms: None,
                view,
                rollover,
                follows_kinesis,
            });
            self.streamless.clone_from(&self.partitions);
        }
    }
}

impl RegionState {
    pub fn has_shard_rollover(&self) -> bool {
        self.shard_interval_ms.is_some()
    }

    pub(super) fn roll_shards(&mut self, rollover: Rollover) -> CommandResult {
        self.shard_interval_ms = Some(rollover.interval_ms);
        let streamed = self.tables.values().filter(|table| table.definition.stream.is_some());
        for id in Vec::from_iter(streamed.map(|table| table.id)) {
            if let Some(stream) = self.table_mut(id)?.streams.last_mut() {
                let from_ms = rollover.from_ms.max(stream.on_ms);
                stream.rollover.get_or_insert(Rollover { from_ms, ..rollover });
            }
        }
        Ok(Done::Changed)
    }
}
