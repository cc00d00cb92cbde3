//! Copies the items of one table partition to a new global index.
//!
//! # Invariants
//!
//! - All pages come from one view, which is opened after the index's consumer has pinned the change log.
//! - After a failed request, the backfill continues with that request's [run](super::runs) of pages.
//! - Reading a page and sending a chunk of a run each hold a permit for background work.
//! - The partition reports the end of its backfill only after the index has accepted every page.
//!
//! Tested by `cluster_tests/tables/indexes.rs`.

use super::index_client::IndexClient;
use super::runs::{Run, pages_per_run};
use meridian_backup::restore::rate_limit::RateLimit;
use meridian_control::region::Command;
use meridian_model::GlobalIndex;
use meridian_partition::{IndexEntry, PartitionSpec, entry_of_stored, layout};
use meridian_replica::admission::Chunk;
use meridian_runtime as rt;
use meridian_storage::{Control, Range, View};
use std::ops::Bound;
use std::sync::Arc;

/// The largest page of a backfill.
pub const PAGE: Chunk = Chunk { items: 512, bytes: 512 * 1024 };

/// The progress of a backfill, which outlasts a failed attempt.
#[derive(Default)]
pub enum Backfill {
    #[default]
    NotStarted,
    Copying {
        view: Box<dyn View>,
        /// The engine key after which the next run starts.
        after: Option<Vec<u8>>,
    },
    Copied,
}

impl Backfill {
    /// Continues the backfill, and reports its end to the region group.
    pub async fn resume(
        &mut self,
        client: &IndexClient,
        restore_limit: Option<&Arc<RateLimit>>,
    ) -> Result<(), String> {
        loop {
            match self {
                Backfill::NotStarted => {
                    let view = client.hosted.engine.view().map_err(|error| error.to_string())?;
                    *self = Backfill::Copying { view, after: None };
                }
                Backfill::Copying { .. } => self.copy_next_run(client, restore_limit).await?,
                Backfill::Copied => return report(client).await,
            }
        }
    }

    /// A page that cannot be read restarts the backfill with a new view, because the replica may be repaired.
    async fn copy_next_run(
        &mut self,
        client: &IndexClient,
        restore_limit: Option<&Arc<RateLimit>>,
    ) -> Result<(), String> {
        let Backfill::Copying { view, after } = std::mem::take(self) else { return Ok(()) };
        let _permit = client.run_permits.acquire().await.expect("the semaphore is never closed");
        let (view, (entries, next)) = read_run(client, view, after.clone()).await?;
        *self = Backfill::Copying { view, after };
        send_run(client, Run::new(entries), restore_limit).await?;
        match self {
            Backfill::Copying { after, .. } if next.is_some() => *after = next,
            _ => *self = Backfill::Copied,
        }
        Ok(())
    }
}

/// Reads the pages of one run, and returns the view with them.
async fn read_run(
    client: &IndexClient,
    mut view: Box<dyn View>,
    mut after: Option<Vec<u8>>,
) -> Result<(Box<dyn View>, CopyPage), String> {
    let partitions =
        client.node.catalog().table_by_id(client.id).map_or(0, |it| it.partitions.len());
    let admission = &client.hosted.admission;
    let mut entries = Vec::new();
    for _ in 0..pages_per_run(partitions) {
        let _permit = admission.admit_background(client.hosted.spec.table).await;
        let chunk = admission.limit_chunk(PAGE);
        let hosted = Arc::clone(&client.hosted);
        let index = client.index.clone();
        let (returned, page) = rt::blocking_at(admission.scan_priority(), move || {
            let page = copy_page(view.as_ref(), &hosted.spec, &index, after, chunk);
            (view, page)
        })
        .await;
        let (found, next) = page?;
        entries.extend(found);
        view = returned;
        after = next;
        if after.is_none() {
            break;
        }
    }
    Ok((view, (entries, after)))
}

async fn send_run(
    client: &IndexClient,
    mut run: Run,
    restore_limit: Option<&Arc<RateLimit>>,
) -> Result<(), String> {
    let admission = &client.hosted.admission;
    while let Some(entries) = run.take_chunk(admission.limit_chunk(PAGE)) {
        if let Some(limit) = restore_limit.filter(|_| is_being_loaded(client)) {
            limit.write(entries.iter().map(|entry| entry.bytes).sum()).await;
        }
        let _permit = admission.admit_background(client.hosted.spec.table).await;
        client.send_copies(entries).await?;
    }
    Ok(())
}

fn is_being_loaded(client: &IndexClient) -> bool {
    let state = client.node.control.region_state();
    let table = state.table_by_id(client.hosted.spec.table);
    table.is_some_and(|table| table.is_bulk_loaded() && table.is_being_restored())
}

async fn report(client: &IndexClient) -> Result<(), String> {
    let filled = Command::IndexFilled { index: client.id, partition: client.hosted.spec.partition };
    let response = client.node.control.region(&filled).await.map_err(|error| error.to_string())?;
    response.map(drop).map_err(|refusal| refusal.to_string())
}

/// A page of index entries, and the engine key after which the next page starts (`None` on the last page).
type CopyPage = (Vec<IndexEntry>, Option<Vec<u8>>);

/// Computes the index entries for one page of a base table partition's items.
pub fn copy_page(
    view: &dyn View,
    spec: &PartitionSpec,
    index: &GlobalIndex,
    after: Option<Vec<u8>>,
    chunk: Chunk,
) -> Result<CopyPage, String> {
    let whole = layout::items(spec.table, &spec.range);
    let range = match after {
        None => whole,
        Some(after) => Range { start: Bound::Excluded(after), ..whole },
    };
    let mut entries = Vec::new();
    let mut last = None;
    let mut read = 0usize;
    let mut bytes = 0usize;
    let mut damage = None;
    let scanned = view.scan(range, &mut |key, value| {
        match entry_of_stored(&spec.schema, index, layout::encoded_key_of(key), value) {
            Ok(entry) => entries.extend(entry),
            Err(error) => {
                damage = Some(error.to_string());
                return Control::Break(());
            }
        }
        read += 1;
        bytes = bytes.saturating_add(value.len());
        if read < chunk.items && bytes < chunk.bytes {
            return Control::Continue(());
        }
        last = Some(key.to_vec());
        Control::Break(())
    });
    scanned.map_err(|e| e.to_string())?;
    damage.map_or(Ok((entries, last)), Err)
}
