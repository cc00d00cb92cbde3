//! Replays the source's stream on the target.
//!
//! # Invariants
//!
//! - The pages of a shard are applied one after the other, and the checkpoint advances after each.
//! - Following stops between pages, so that no write is in flight when another process continues.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::items::{Key, UNSIZED_ITEMS_AT_ONCE, Write};
use crate::pair::Pair;
use crate::shards::Position;
use crate::state::State;
use crate::streams::{Record, ShardReader, list_shards};
use meridian_client::now_ms;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_millis(50);
/// The interval between listings, and the same while the children of a shard are expected.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
const LIST_INTERVAL_SHORT: Duration = Duration::from_millis(250);
const CHILDREN_EXPECTED_MS: u64 = 30_000;
/// The pause after a page with fewer records, which keeps to DynamoDB's request rate for a shard.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BUSY_PAGE_RECORDS: usize = 50;
/// After this many consecutive pages without a client's write, a shard counts as idle.
const IDLE_PAGES: u32 = 3;
/// After this many consecutive empty pages, a shard without any record is assumed to be read to its end.
const EMPTY_SHARD_PAGES: u32 = 100;

/// What the readers of the shards have seen. None of it is a proof.
#[derive(Default)]
pub struct Activity {
    running: BTreeMap<String, ShardActivity>,
    /// When a record of a client's write was last read.
    pub last_write: Option<Instant>,
    /// The newest creation time among those records, by the source's clock.
    pub newest_write_ms: u64,
    /// False until the first listing, and while a shard waits for its parent or its children.
    is_complete: bool,
}

#[derive(Default)]
struct ShardActivity {
    idle_pages: u32,
    /// The age of the last applied record; zero after an empty page.
    lag_ms: Option<u64>,
}

impl Activity {
    pub fn is_idle(&self) -> bool {
        self.is_complete && self.running.values().all(|shard| shard.idle_pages >= IDLE_PAGES)
    }

    /// None until every shard has been read once.
    pub fn lag_ms(&self) -> Option<u64> {
        let lags: Option<Vec<u64>> = self.running.values().map(|shard| shard.lag_ms).collect();
        lags?.into_iter().max()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The caller's condition holds.
    Stopped,
    /// The stream is disabled, and every shard has been read to its end.
    StreamEnded,
}

#[derive(Clone)]
pub struct Follower {
    pub pair: Arc<Pair>,
    pub state: Arc<Mutex<State>>,
    pub activity: Arc<Mutex<Activity>>,
    /// False to read the records without writing to the target.
    pub applies: bool,
}

impl Follower {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().expect("no holder panics")
    }

    /// Follows the stream until it ends or `should_stop` returns true.
    pub async fn run(
        &self,
        should_stop: impl FnMut(&Activity) -> anyhow::Result<bool>,
    ) -> anyhow::Result<End> {
        let (stop, stopping) = watch::channel(false);
        let mut readers = JoinSet::new();
        let mut result = self.supervise(&mut readers, stopping, should_stop).await;
        stop.send_replace(true);
        while let Some(ended) = readers.join_next().await {
            result = result.and_then(|end| ended?.map(|_| end));
        }
        let mut activity = self.activity();
        activity.running.clear();
        activity.is_complete = false;
        result
    }

    async fn supervise(
        &self,
        readers: &mut JoinSet<anyhow::Result<String>>,
        stopping: watch::Receiver<bool>,
        mut should_stop: impl FnMut(&Activity) -> anyhow::Result<bool>,
    ) -> anyhow::Result<End> {
        let stream = self.state().stream.clone();
        let (mut listed, mut is_disabled) = (None::<Instant>, false);
        loop {
            while let Some(ended) = readers.try_join_next() {
                self.activity().running.remove(&ended??);
            }
            let since_ms = now_ms().saturating_sub(CHILDREN_EXPECTED_MS);
            let awaits_children = !is_disabled && self.state().shards.awaits_children(since_ms);
            let is_urgent = awaits_children || readers.is_empty();
            let interval = if is_urgent { LIST_INTERVAL_SHORT } else { LIST_INTERVAL };
            if listed.is_none_or(|listed| listed.elapsed() >= interval) {
                let began_ms = now_ms();
                let listing = list_shards(&self.pair.source.service, &stream).await?;
                let mut state = self.state();
                state.shards.add(&listing.shards, began_ms);
                state.shards.check_parents()?;
                // A single listing may omit a child.
                if is_disabled && state.shards.unfinished().next().is_none() {
                    return Ok(End::StreamEnded);
                }
                (listed, is_disabled) = (Some(Instant::now()), listing.is_disabled);
            }
            {
                let (state, mut activity) = (self.state(), self.activity());
                for id in state.shards.ready() {
                    if activity.running.contains_key(id) {
                        continue;
                    }
                    let after = state.shards.by_id[id].checkpoint(id, now_ms())?;
                    activity.running.insert(id.clone(), ShardActivity::default());
                    readers.spawn(self.clone().replay(id.clone(), after, stopping.clone()));
                }
                let unfinished = state.shards.unfinished().count();
                activity.is_complete =
                    !awaits_children && unfinished > 0 && unfinished == activity.running.len();
                if should_stop(&activity)? {
                    return Ok(End::Stopped);
                }
            }
            sleep(TICK).await;
        }
    }

    /// Replays a shard until it ends or following stops, and returns its id.
    async fn replay(
        self,
        id: String,
        after: Option<String>,
        mut stopping: watch::Receiver<bool>,
    ) -> anyhow::Result<String> {
        let stream = self.state().stream.clone();
        let mut reader = ShardReader::new(&self.pair.source.service, &stream, &id, after);
        let mut empty_pages = 0_u32;
        while !reader.has_ended {
            let permit = self.pair.page_permit().await;
            if *stopping.borrow() {
                break;
            }
            if reader.after.is_none() {
                // The process may have been suspended until the iterator expired.
                self.state()
                    .shards
                    .by_id
                    .get(&id)
                    .map(|it| it.checkpoint(&id, now_ms()))
                    .transpose()?;
            }
            let read_ms = now_ms();
            let records = reader.next_page().await?;
            let (count, created_ms) = (records.len(), records.last().map(|last| last.created_ms));
            let written_ms = records.iter().rfind(|it| !it.is_expiry).map(|it| it.created_ms);
            if self.applies {
                self.apply(records).await?;
            }
            drop(permit);
            empty_pages = if count == 0 { empty_pages.saturating_add(1) } else { 0 };
            let position = match &reader.after {
                _ if reader.has_ended => Some(Position::Ended { at_ms: now_ms() }),
                Some(after) => Some(Position::After { sequence_number: after.clone() }),
                None => empty_pages
                    .is_multiple_of(EMPTY_SHARD_PAGES)
                    .then_some(Position::Start { since_ms: read_ms }),
            };
            self.note_page(&id, position, count, written_ms, created_ms);
            if count < BUSY_PAGE_RECORDS && !reader.has_ended {
                let _ = timeout(POLL_INTERVAL, stopping.changed()).await;
            }
        }
        Ok(id)
    }

    fn note_page(
        &self,
        id: &str,
        position: Option<Position>,
        records: usize,
        written_ms: Option<u64>,
        created_ms: Option<u64>,
    ) {
        let (mut state, mut activity) = (self.state(), self.activity());
        state.applied_changes += records as u64;
        if let Some(position) = position {
            state.shards.advance(id, position);
        }
        if let Some(written_ms) = written_ms {
            activity.last_write = Some(Instant::now());
            activity.newest_write_ms = activity.newest_write_ms.max(written_ms);
        }
        if let Some(shard) = activity.running.get_mut(id) {
            shard.idle_pages =
                if written_ms.is_some() { 0 } else { shard.idle_pages.saturating_add(1) };
            let known_ms = created_ms.filter(|created_ms| *created_ms > 0);
            shard.lag_ms = Some(known_ms.map_or(0, |at_ms| now_ms().saturating_sub(at_ms)));
        }
    }

    /// Applies the last record of each item. Without a new image, the source's current item takes its place.
    async fn apply(&self, records: Vec<Record>) -> anyhow::Result<()> {
        let source = &self.pair.source;
        let last: BTreeMap<Key, Record> =
            records.into_iter().map(|record| (source.key_of(&record.key), record)).collect();
        let (mut writes, mut without_image) = (Vec::new(), BTreeMap::new());
        for (key, record) in last {
            match record.new_image {
                _ if record.is_removal => writes.push(Write::Delete(record.key)),
                Some(image) => writes.push(Write::Put(image)),
                None => drop(without_image.insert(key, record.key)),
            }
        }
        self.pair.target.write(&writes).await?;
        let keys = Vec::from_iter(without_image.keys().cloned());
        for keys in keys.chunks(UNSIZED_ITEMS_AT_ONCE) {
            let mut current = source.get(keys).await?;
            let write = |key: &Key| match current.remove(key) {
                Some(item) => Some(Write::Put(item)),
                None => without_image.remove(key).map(Write::Delete),
            };
            let writes = Vec::from_iter(keys.iter().filter_map(write));
            self.pair.target.write(&writes).await?;
        }
        Ok(())
    }
}
