//! The activity that the shard readers have observed, and the lag derived from it. Both are estimates, not proofs.
//!
//! # Invariants
//!
//! - The lag is the time since a shard was last known to be up to date, so it grows while a reader is blocked.
//! - Empty pages can precede records. An empty page shows that a shard is up to date only if the shard is open, and
//!   either was up to date moments ago or has returned very many empty pages.
//!
//! Tested below.

use crate::shards::Shards;
use crate::streams::{ListedShard, Record};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// After this many consecutive pages without a client's write, a shard counts as idle.
const IDLE_PAGES: u32 = 3;
/// After this many consecutive empty pages, a reader is assumed to be at the end of its shard.
const EMPTY_PAGES_AT_END: u32 = 100;
/// A single empty page suffices if the shard was up to date this recently.
const RECENT_MS: u64 = 10_000;
/// A shard whose reader was at its end this recently has no lag.
const POLL_MS_MAX: u64 = 2000;

#[derive(Default)]
pub struct Activity {
    /// The shards that are being read, and those that have ended and whose children are expected.
    shards: BTreeMap<String, ShardActivity>,
    closed: BTreeSet<String>,
    /// When a record of a client's write was last read.
    pub last_write: Option<Instant>,
    /// The newest creation time among those records, by the source's clock.
    pub newest_write_ms: u64,
    /// True if every shard with unread changes is in `shards`, or descends from one that is.
    tracks_all_unread_shards: bool,
    /// True if no shard waits for its parent or its children.
    all_shards_have_readers: bool,
}

#[derive(Default)]
struct ShardActivity {
    idle_pages: u32,
    empty_pages: u32,
    /// Every change before this time has been applied.
    applied_ms: Option<u64>,
    is_at_end: bool,
}

/// The summary of a page of records.
#[derive(Debug, Clone, Copy, Default)]
pub struct Page {
    /// When the request was sent.
    pub read_ms: u64,
    pub records: usize,
    /// The creation time of the last record.
    created_ms: Option<u64>,
    /// The creation time of the last write of a client; zero if the source does not report it.
    written_ms: Option<u64>,
}

impl Page {
    pub fn new(read_ms: u64, records: &[Record]) -> Page {
        let written = records.iter().rfind(|record| !record.is_expiry);
        Page {
            read_ms,
            records: records.len(),
            created_ms: records.last().and_then(|record| record.created_ms),
            written_ms: written.map(|record| record.created_ms.unwrap_or(0)),
        }
    }
}

impl Activity {
    pub fn is_idle(&self) -> bool {
        self.all_shards_have_readers
            && self.shards.values().all(|shard| shard.idle_pages >= IDLE_PAGES)
    }

    /// The lag of the slowest shard; `None` while the progress of any reader is unknown.
    pub fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let lag_ms = |shard: &ShardActivity| {
            let age_ms = now_ms.saturating_sub(shard.applied_ms?);
            Some(if shard.is_at_end && age_ms <= POLL_MS_MAX { 0 } else { age_ms.max(1) })
        };
        let lags: Option<Vec<u64>> = self.shards.values().map(lag_ms).collect();
        lags.filter(|_| self.tracks_all_unread_shards)?.into_iter().max()
    }

    pub fn record_listing(&mut self, listed: &[ListedShard]) {
        let closed = listed.iter().filter(|shard| shard.is_closed).map(|shard| &shard.id);
        let parents = listed.iter().filter_map(|shard| shard.parent.as_ref());
        self.closed = closed.chain(parents).cloned().collect();
    }

    /// Returns the shards that need a new reader. `childless` are the ended shards whose children are expected.
    pub fn update_shards(&mut self, shards: &Shards, childless: &BTreeSet<&String>) -> Vec<String> {
        let new =
            Vec::from_iter(shards.ready().filter(|id| !self.shards.contains_key(*id)).cloned());
        for id in &new {
            let parent = shards.by_id[id].parent.as_ref().and_then(|it| self.shards.get(it));
            let applied_ms = parent.and_then(|parent| parent.applied_ms);
            self.shards.insert(id.clone(), ShardActivity { applied_ms, ..Default::default() });
        }
        let is_unfinished = |id: &String| shards.by_id.get(id).is_some_and(|it| !it.has_ended());
        self.shards.retain(|id, _| is_unfinished(id) || childless.contains(id));
        let mut parents = shards.unfinished().filter_map(|(_, shard)| shard.parent.as_ref());
        self.tracks_all_unread_shards = parents.all(|id| shards.by_id.contains_key(id))
            && childless.iter().all(|id| self.shards.contains_key(*id));
        let unfinished = shards.unfinished().count();
        self.all_shards_have_readers =
            childless.is_empty() && unfinished > 0 && unfinished == self.shards.len();
        new
    }

    /// Records that a page has been read, before it is applied.
    pub fn record_read(&mut self, id: &str, page: Page) {
        if let Some(shard) = self.shards.get_mut(id).filter(|_| page.records > 0) {
            shard.is_at_end = false;
            shard.idle_pages = if page.written_ms.is_some() { 0 } else { shard.idle_pages };
        }
    }

    /// Returns true if the reader is assumed to be at the end of an open shard.
    pub fn record_applied(&mut self, id: &str, page: Page, has_ended: bool) -> bool {
        if let Some(written_ms) = page.written_ms {
            self.last_write = Some(Instant::now());
            self.newest_write_ms = self.newest_write_ms.max(written_ms);
        }
        let Some(shard) = self.shards.get_mut(id) else { return false };
        shard.idle_pages =
            if page.written_ms.is_some() { 0 } else { shard.idle_pages.saturating_add(1) };
        shard.empty_pages = if page.records > 0 { 0 } else { shard.empty_pages.saturating_add(1) };
        let is_recent =
            shard.applied_ms.is_some_and(|ms| page.read_ms.saturating_sub(ms) <= RECENT_MS);
        shard.is_at_end = page.records == 0
            && !has_ended
            && !self.closed.contains(id)
            && (is_recent || shard.empty_pages >= EMPTY_PAGES_AT_END);
        let applied_ms = if shard.is_at_end { Some(page.read_ms) } else { page.created_ms };
        shard.applied_ms = shard.applied_ms.max(applied_ms.map(|ms| ms.min(page.read_ms)));
        shard.is_at_end
    }

    pub fn record_stopped(&mut self) {
        self.shards.clear();
        self.all_shards_have_readers = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::Position;
    use crate::shards::tests::listing;

    const NOW_MS: u64 = 1_000_000;

    fn reading(text: &str) -> (Activity, Shards) {
        let mut activity = Activity::default();
        let mut shards = Shards::default();
        shards.add(&listing(text), 0);
        activity.record_listing(&listing(text));
        activity.update_shards(&shards, &BTreeSet::new());
        (activity, shards)
    }

    /// Reads the shard `a`, and returns the lag.
    fn after_empty_pages(activity: &mut Activity, count: u32) -> Option<u64> {
        for _ in 0..count {
            activity.record_applied("a", Page { read_ms: NOW_MS, ..Page::default() }, false);
        }
        activity.lag_ms(NOW_MS)
    }

    fn record(age_ms: u64) -> Page {
        Page::new(NOW_MS, &[Record { created_ms: Some(NOW_MS - age_ms), ..Record::default() }])
    }

    #[test]
    fn empty_pages_of_a_closed_shard_show_nothing() {
        for text in ["a.", "a a>b"] {
            assert_eq!(after_empty_pages(&mut reading(text).0, 2 * EMPTY_PAGES_AT_END), None);
        }
    }

    #[test]
    fn an_open_shard_needs_many_empty_pages_or_a_recent_record() {
        let (mut activity, _) = reading("a");
        assert_eq!(after_empty_pages(&mut activity, EMPTY_PAGES_AT_END - 1), None);
        activity.record_applied("a", record(60_000), false);
        assert_eq!(after_empty_pages(&mut activity, EMPTY_PAGES_AT_END - 1), Some(60_000));
        assert_eq!(after_empty_pages(&mut activity, 1), Some(0));

        let (mut activity, _) = reading("a");
        activity.record_applied("a", record(1000), false);
        assert_eq!(after_empty_pages(&mut activity, 1), Some(0));
    }

    #[test]
    fn the_lag_grows_while_a_reader_is_blocked() {
        let (mut activity, _) = reading("a");
        after_empty_pages(&mut activity, EMPTY_PAGES_AT_END);
        assert_eq!(activity.lag_ms(NOW_MS + 60_000), Some(60_000));
        activity.record_read("a", record(0));
        assert_eq!(activity.lag_ms(NOW_MS + 500), Some(500));
    }

    #[test]
    fn an_ended_shard_counts_until_its_child_is_read() {
        let (mut activity, mut shards) = reading("a");
        activity.record_applied("a", record(5000), true);
        shards.advance("a", Position::Ended { at_ms: NOW_MS });
        activity.update_shards(&shards, &shards.childless_ended_since(0));
        assert_eq!(activity.lag_ms(NOW_MS), Some(5000));
        shards.add(&listing("a. a>b"), 0);
        assert_eq!(activity.update_shards(&shards, &shards.childless_ended_since(0)), ["b"]);
        assert_eq!(activity.lag_ms(NOW_MS), Some(5000));
        shards.add(&listing("unknown>c"), 0);
        activity.update_shards(&shards, &shards.childless_ended_since(0));
        assert_eq!(activity.lag_ms(NOW_MS), None);
    }
}
