//! Takes the first checkpoints of the stream, and then copies the table with a parallel scan.
//!
//! # Invariants
//!
//! - A checkpoint is a record that was read before the scan began, so the copy contains it and all earlier ones. No
//!   clock is involved; an early checkpoint only causes more records to be replayed.
//! - Only a shard whose ancestors are skipped has a first checkpoint. Otherwise a parent's record would be replayed
//!   without the child's record that supersedes it.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::items::Segment;
use crate::pair::TablePair;
use crate::service::Backoff;
use crate::shards::{Position, Shards};
use crate::streams::{ShardReader, list_shards};
use crate::writer::Writer;
use futures_util::future::try_join_all;
use meridian_client::now_ms;
use std::time::Duration;

/// How long to wait for a new record in each shard, which saves reading the shard's history.
const NEW_RECORD_WAIT: Duration = Duration::from_millis(500);
/// The search for a checkpoint ends at a record this young, or after this many consecutive empty pages.
const RECENT_MS: u64 = 60_000;
const EMPTY_PAGES_MAX: u32 = 3;

pub async fn first_checkpoints(pair: &TablePair, stream: &str) -> anyhow::Result<Shards> {
    let began_ms = now_ms();
    let listing = list_shards(&pair.source.service, stream).await?;
    let mut shards = Shards::before_copy(&listing.shards, began_ms);
    let ready = Vec::from_iter(shards.ready().cloned());
    let is_parent =
        |id: &String| ready.iter().any(|it| shards.by_id[it].parent.as_ref() == Some(id));
    let parents = listing.shards.iter().filter(|shard| is_parent(&shard.id));
    try_join_all(parents.map(|shard| await_shard_end(pair, stream, &shard.id))).await?;
    let found = try_join_all(ready.iter().map(|id| recent_record(pair, stream, id))).await?;
    for (id, sequence_number) in ready.iter().zip(found) {
        if let Some(sequence_number) = sequence_number {
            shards.advance(id, Position::After { sequence_number });
        }
    }
    Ok(shards)
}

/// A shard can be listed as closed while its last write is in flight, and the copy must begin after that write.
async fn await_shard_end(pair: &TablePair, stream: &str, shard: &str) -> anyhow::Result<()> {
    let _permit = pair.stream_permit().await;
    let mut reader = ShardReader::new(&pair.source.service, stream, shard, None);
    let mut backoff = Backoff::default();
    reader.seek_latest().await?;
    loop {
        reader.next_page().await?;
        if reader.has_ended {
            return Ok(());
        }
        backoff
            .wait(anyhow::anyhow!("shard {shard} is closed, but its end has not been reached"))
            .await?;
    }
}

async fn recent_record(
    pair: &TablePair,
    stream: &str,
    shard: &str,
) -> anyhow::Result<Option<String>> {
    let mut reader = ShardReader::new(&pair.source.service, stream, shard, None);
    let permit = pair.stream_permit().await;
    reader.seek_latest().await?;
    drop(permit);
    tokio::time::sleep(NEW_RECORD_WAIT).await;
    let _permit = pair.stream_permit().await;
    if reader.next_page().await?.is_empty() {
        reader = ShardReader::new(&pair.source.service, stream, shard, None);
        let mut empty_pages = 0;
        while empty_pages < EMPTY_PAGES_MAX && !reader.has_ended {
            match reader.next_page().await?.last().map(|last| last.created_ms) {
                Some(Some(created_ms)) if created_ms.saturating_add(RECENT_MS) > now_ms() => break,
                Some(_) => empty_pages = 0,
                None => empty_pages += 1,
            }
        }
    }
    Ok(reader.after)
}

/// Copies what remains of every segment.
pub async fn copy(writer: &Writer) -> anyhow::Result<()> {
    let segments = writer.store.lock().segments.clone();
    let remaining = segments.iter().enumerate().filter(|(_, segment)| !segment.is_done);
    let remaining =
        remaining.map(|(number, it)| Segment::new(number, segments.len(), it.after.clone()));
    let copies = Vec::from_iter(remaining.map(|segment| copy_segment(writer, segment)));
    try_join_all(copies).await.map(drop)
}

async fn copy_segment(writer: &Writer, mut segment: Segment) -> anyhow::Result<()> {
    loop {
        let _permit = writer.pair.scan_permit().await;
        let (items, bytes) = writer.copy_page(&mut segment).await?;
        let mut state = writer.store.lock();
        state.copied_items += items as u64;
        state.copied_bytes += bytes as u64;
        if let Some(saved) = state.segments.get_mut(segment.number) {
            saved.after.clone_from(&segment.after);
            saved.is_done = segment.after.is_none();
        }
        if segment.after.is_none() {
            return Ok(());
        }
    }
}
