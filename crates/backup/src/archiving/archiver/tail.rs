//! Leaves a partition's newest changes and its watermark to the node's bundles, for as long as that is possible.
//!
//! # Invariants
//!
//! - The offered segments are consecutive, and begin where the partition's own objects end.
//!
//! Tested by `cluster_tests/backup/bundles.rs`.

use super::Archiver;
use crate::archiving::log::Interrupted;
use crate::bundles::pace::Turn;
use meridian_archive::{BundledSegment, ObjectName, Watermark};
use meridian_base::Position;
use meridian_runtime as rt;
use std::time::Duration;

/// A tail of this size is stored as a segment without waiting for its age.
const BYTES_MAX: usize = 2 * 1024 * 1024;
/// Added to the size of each bundled segment, which bounds the number of requests that are needed to read a tail.
const OVERHEAD_BYTES: usize = 512;
/// The number of requests that store a tail. `SLEEP_REQUESTS` more are made when the partition sleeps and wakes.
const STORE_REQUESTS: u32 = 2;
const SLEEP_REQUESTS: u32 = 8;
/// An idle partition may bypass the request pacer to store its tail and sleep, but only once in this multiple of the
/// tail age.
const RECENT_SLEEP_AGES: u32 = 12;

/// The changes that are only in bundles.
pub(super) struct Tail {
    pub end: Position,
    bytes: usize,
    /// When the first change was offered, and the number of bundles that had been lost by then. None while the tail is
    /// empty.
    began: Option<(rt::Instant, u64)>,
    turn: Option<Turn>,
    /// When the partition last stored a tail without waiting for the request pacer because it was idle, in ms since the
    /// Unix epoch.
    unpaced_store_ms: Option<u64>,
}

impl Tail {
    pub fn after(archived: Position, previous: Option<Tail>) -> Self {
        let unpaced_store_ms = previous.and_then(|tail| tail.unpaced_store_ms);
        Tail { end: archived, bytes: 0, began: None, turn: None, unpaced_store_ms }
    }

    pub fn is_empty(&self) -> bool {
        self.began.is_none()
    }
}

impl Archiver {
    /// Offers the changes up to `closed`, with a watermark for the time that `time_at` gives its position. Returns none
    /// if the partition must upload them and its tail itself. That is always the case for a deleted table, whose final
    /// backup cannot refer to bundles.
    pub(super) async fn offer_to_bundle(
        &self,
        tail: &mut Tail,
        closed: Position,
        time_at: impl Fn(Position) -> u64,
    ) -> Result<Option<Watermark>, Interrupted> {
        let partition = self.hosted.spec.partition;
        let table = self.hosted.spec.table;
        let uploads = &self.archive.uploads;
        if self.is_deleted(&self.archive.node.control.region_state()) {
            return Ok(None);
        }
        let is_idle = tail.is_empty() && closed <= tail.end;
        if !is_idle && !self.may_extend_tail(tail) {
            return Ok(None);
        }
        let mark = |position| Watermark { partition, position, commit_ms: time_at(position) };
        if closed <= tail.end {
            let watermark = mark(tail.end);
            return Ok(uploads.offer(table, watermark, None).then_some(watermark));
        }
        let segment = self.log.changes(tail.end, usize::MAX).await?;
        let first = segment.first;
        let last = segment.last;
        let plain = segment.encode();
        tail.bytes += plain.len() + OVERHEAD_BYTES;
        if last < closed || tail.bytes >= BYTES_MAX {
            return Ok(None);
        }
        let sealed = self.objects.seal(&ObjectName::Log { partition, first, last }, plain).await?;
        let watermark = mark(last);
        let bundled = BundledSegment { table, first, watermark, bytes: sealed.len() as u64 };
        tail.began.get_or_insert_with(|| (rt::now(), uploads.loss_count()));
        tail.end = last;
        Ok(uploads.offer(table, watermark, Some((bundled, sealed))).then_some(watermark))
    }

    /// False when it is time to store the tail. An old tail queues for its turn here.
    fn may_extend_tail(&self, tail: &mut Tail) -> bool {
        let Some(age_max) = self.archive.tail_age() else { return false };
        let Some((began, losses)) = tail.began else { return true };
        if losses != self.archive.uploads.loss_count() {
            return false;
        }
        let sleep = &self.hosted.sleep_state;
        let now_ms = self.archive.node.options.clock.now_ms();
        let is_recent =
            |ms| Duration::from_millis(now_ms.saturating_sub(ms)) < age_max * RECENT_SLEEP_AGES;
        if sleep.is_idle() && !sleep.slept_ms().max(tail.unpaced_store_ms).is_some_and(is_recent) {
            tail.unpaced_store_ms = Some(now_ms);
            return false;
        }
        if tail.turn.is_none() && (sleep.is_idle() || began.elapsed() >= age_max) {
            let requests = STORE_REQUESTS + if sleep.is_idle() { SLEEP_REQUESTS } else { 0 };
            tail.turn = Some(self.archive.pace.request_turn(requests));
        }
        !tail.turn.as_ref().is_some_and(Turn::is_granted)
    }
}
