//! Replays the source's stream on the target.
//!
//! # Invariants
//!
//! - The pages of a shard are applied one after the other, and the checkpoint advances after each.
//! - Following stops between pages, so that no write is in flight when another process continues.
//!
//! Tested by `tests/operations/migration/`.

use crate::activity::{Activity, Page};
use crate::pair::TablePair;
use crate::shards::Position;
use crate::state::State;
use crate::streams::{ShardReader, list_shards, may_trim_early};
use crate::writer::Writer;
use meridian_client::{now_ms, stderr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const TICK: Duration = Duration::from_millis(50);
/// The interval between listings of the shards. The short one applies while the children of a shard are expected.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
const LIST_INTERVAL_SHORT: Duration = Duration::from_millis(250);
const CHILDREN_EXPECTED_MS: u64 = 30_000;
/// The pause after a page with fewer than [`BUSY_PAGE_RECORDS`] records, which respects DynamoDB's request rate for a
/// shard.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BUSY_PAGE_RECORDS: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowEnd {
    /// The caller's condition holds.
    Stopped,
    /// The stream is disabled, and every shard has been read to its end.
    StreamEnded,
}

#[derive(Clone)]
pub struct Follower {
    pub pair: Arc<TablePair>,
    pub state: Arc<Mutex<State>>,
    pub activity: Arc<Mutex<Activity>>,
    /// The writer of the target; `None` to read the records without applying them.
    pub writer: Option<Arc<Writer>>,
}

impl Follower {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().expect("the lock is not poisoned")
    }

    /// Follows the stream until it ends or `should_stop` returns true.
    pub async fn run(
        &self,
        should_stop: impl FnMut(&Activity) -> anyhow::Result<bool>,
    ) -> anyhow::Result<FollowEnd> {
        let (stop, stopping) = watch::channel(false);
        let mut readers = JoinSet::new();
        let mut result = self.supervise(&mut readers, stopping, should_stop).await;
        stop.send_replace(true);
        while let Some(ended) = readers.join_next().await {
            result = result.and_then(|end| ended?.map(|()| end));
        }
        self.activity().record_stopped();
        result
    }

    async fn supervise(
        &self,
        readers: &mut JoinSet<anyhow::Result<()>>,
        stopping: watch::Receiver<bool>,
        mut should_stop: impl FnMut(&Activity) -> anyhow::Result<bool>,
    ) -> anyhow::Result<FollowEnd> {
        let stream = self.state().stream.clone();
        let mut listed = None::<Instant>;
        let mut is_disabled = false;
        let mut awaits_children = false;
        loop {
            while let Some(ended) = readers.try_join_next() {
                ended??;
            }
            let is_urgent = awaits_children || readers.is_empty();
            let interval = if is_urgent { LIST_INTERVAL_SHORT } else { LIST_INTERVAL };
            if listed.is_none_or(|listed| listed.elapsed() >= interval) {
                let began_ms = now_ms();
                let listing = list_shards(&self.pair.source.service, &stream).await?;
                let mut state = self.state();
                state.shards.add(&listing.shards, began_ms);
                state.shards.check_parents()?;
                self.activity().record_listing(&listing.shards);
                // A single listing may omit a child.
                if is_disabled && state.shards.unfinished().next().is_none() {
                    return Ok(FollowEnd::StreamEnded);
                }
                listed = Some(Instant::now());
                is_disabled = listing.is_disabled;
            }
            {
                let state = self.state();
                let mut activity = self.activity();
                let since_ms = now_ms().saturating_sub(CHILDREN_EXPECTED_MS);
                let childless = state.shards.childless_ended_since(if is_disabled {
                    u64::MAX
                } else {
                    since_ms
                });
                awaits_children = !childless.is_empty();
                for id in activity.update_shards(&state.shards, &childless) {
                    let after = state.shards.by_id[&id].checkpoint(&id, now_ms())?;
                    readers.spawn(self.clone().replay(id, after, stopping.clone()));
                }
            }
            if should_stop(&self.activity())? {
                return Ok(FollowEnd::Stopped);
            }
            sleep(TICK).await;
        }
    }

    /// Replays a shard until it ends or following stops.
    async fn replay(
        self,
        id: String,
        after: Option<String>,
        mut stopping: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let stream = self.state().stream.clone();
        let mut reader = ShardReader::new(&self.pair.source.service, &stream, &id, after);
        while !reader.has_ended {
            let permit = self.pair.stream_permit().await;
            if *stopping.borrow() {
                break;
            }
            let read_ms = now_ms();
            let records = reader.next_page().await?;
            if std::mem::take(&mut reader.began_at_oldest) {
                self.check_oldest_record(&id)?;
            }
            let page = Page::new(read_ms, &records);
            self.activity().record_read(&id, page);
            if let Some(writer) = &self.writer {
                let admitted = tokio::select! {
                    biased;
                    admitted = writer.admit(records) => admitted,
                    _ = stopping.changed() => break,
                };
                writer.apply(admitted).await?;
            }
            drop(permit);
            self.record_applied(&id, &reader, page);
            if page.records < BUSY_PAGE_RECORDS && !reader.has_ended {
                let _ = timeout(POLL_INTERVAL, stopping.changed()).await;
            }
        }
        Ok(())
    }

    /// A reader that starts at the oldest record receives no error for the records that were trimmed before.
    fn check_oldest_record(&self, id: &str) -> anyhow::Result<()> {
        let mut state = self.state();
        let Some(shard) = state.shards.by_id.get(id) else { return Ok(()) };
        shard.checkpoint(id, now_ms())?;
        let may_have_lost_records =
            shard.may_be_trimmed_early(now_ms()) && may_trim_early(&state.stream);
        if may_have_lost_records && !state.needs_comparison && self.writer.is_some() {
            state.needs_comparison = true;
            stderr::line(format_args!(
                "warning: {}: shard {id} was not read for a long time, and the source may have trimmed \
                 it; `migrate finish` will compare the tables even with --disable-stream",
                self.pair.source.name
            ));
        }
        Ok(())
    }

    fn record_applied(&self, id: &str, reader: &ShardReader<'_>, page: Page) {
        let mut state = self.state();
        state.applied_changes += page.records as u64;
        let is_at_end = self.activity().record_applied(id, page, reader.has_ended);
        let position = match &reader.after {
            _ if reader.has_ended => Position::Ended { at_ms: now_ms() },
            Some(after) => Position::After { sequence_number: after.clone() },
            None if is_at_end => Position::Start { since_ms: page.read_ms },
            None => return,
        };
        state.shards.advance(id, position);
    }
}
