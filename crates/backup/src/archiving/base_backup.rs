//! Takes a base backup of a partition: all its items from one view, without blocking writes.
//!
//! # Invariants
//!
//! - An intact chunk or end is never overwritten. Leaders that take a base backup at the same position have the
//!   same items, so each adopts what the other has stored.
//! - Only a confirmed leader replaces an object, and only one that is damaged or contradicts its partition.
//!
//! Tested by `cluster_tests/backup/store_faults.rs`.

use crate::archiving::log::Interrupted;
use crate::objects::{OBJECT_BYTES, Objects, separate_damage};
use meridian_archive::{ArchivedItem, BaseBackupChunk, BaseBackupEnd, ObjectName, is_pinned};
use meridian_base::Change;
use meridian_partition::{CopyFrom, Header, ReadLimits, copy_page};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_storage::View;
use std::time::Duration;

/// The size limits of a chunk.
const CHUNK: ReadLimits = ReadLimits { records: 16_384, bytes: 4 * 1024 * 1024 };

/// After each chunk, the backup sleeps for this multiple of the time it took to read
/// the chunk, so that it does not slow down requests for its whole duration.
const THROTTLE_FACTOR: u32 = 3;

/// A snapshot of a partition's items.
pub struct BaseBackupView {
    view: Box<dyn View>,
    /// The end record of the base backup, with all counts still zero.
    pub end: BaseBackupEnd,
}

impl BaseBackupView {
    /// The consumer that continues from this view must already be registered with the change log.
    pub async fn open(hosted: &HostedPartition) -> Result<Self, Interrupted> {
        let closed = hosted.close_commit_time().await?;
        let view = hosted.engine.view()?;
        if !hosted.replica.owns_items() {
            return Err(Interrupted::Sealed);
        }
        let header = Header::of_view(view.as_ref(), &hosted.spec)?;
        let end = BaseBackupEnd {
            partition: hosted.spec.partition,
            position: header.position,
            commit_ms: header.committed_ms,
            closed_ms: closed.commit_ms,
            chunks: 0,
            items: 0,
            bytes: 0,
        };
        Ok(BaseBackupView { view, end })
    }

    /// Stores the base backup, or completes the one that is at its position, and returns the stored end.
    pub async fn store(
        self,
        hosted: &HostedPartition,
        objects: &Objects,
    ) -> Result<BaseBackupEnd, Interrupted> {
        let mut writer = Writer {
            hosted,
            objects,
            view: Some(self.view),
            end: self.end,
            read_time: Duration::ZERO,
        };
        let mut from = Some(CopyFrom::default()).filter(CopyFrom::has_items);
        while let Some(start) = from {
            let page = writer.store_chunk(&start).await?;
            writer.end.items += page.chunk.items.len() as u64;
            writer.end.bytes += page.chunk.items.iter().map(ArchivedItem::bytes).sum::<u64>();
            writer.end.chunks += 1;
            from = page.next;
            drop(page.chunk);
            if from.is_some() {
                rt::sleep(std::mem::take(&mut writer.read_time) * THROTTLE_FACTOR).await;
            }
        }
        let end = writer.store_end().await?;
        tracing::info!(
            partition = end.partition.0,
            items = end.items,
            bytes = end.bytes,
            "base backup complete"
        );
        Ok(end)
    }
}

/// A chunk, and where the next one begins.
struct Page {
    chunk: BaseBackupChunk,
    next: Option<CopyFrom>,
}

struct Writer<'a> {
    hosted: &'a HostedPartition,
    objects: &'a Objects,
    /// None while a blocking task reads it.
    view: Option<Box<dyn View>>,
    /// Counts the chunks that are stored so far.
    end: BaseBackupEnd,
    /// The time spent on reading since the last pause.
    read_time: Duration,
}

impl Writer<'_> {
    fn end_name(&self) -> ObjectName {
        ObjectName::BaseBackupEnd { partition: self.end.partition, position: self.end.position }
    }

    async fn read(&mut self, from: &CopyFrom, limits: ReadLimits) -> Result<Page, Interrupted> {
        // The children take their own base backups.
        if !self.hosted.replica.owns_items() {
            return Err(Interrupted::Sealed);
        }
        let _permit = self.hosted.admission.admit_background(self.hosted.spec.table).await;
        let begin = rt::now();
        let spec = self.hosted.spec.clone();
        let from = from.clone();
        let view = self.view.take().expect("every read returns the view");
        let (view, page) = rt::blocking(move || {
            let page = copy_page(view.as_ref(), &spec, &from, limits);
            (view, page)
        })
        .await;
        self.view = Some(view);
        let page = page?;
        let items = page.changes.into_iter().filter_map(to_archived).collect();
        let BaseBackupEnd { partition, position, chunks: number, .. } = self.end;
        self.read_time += begin.elapsed();
        let chunk = BaseBackupChunk { partition, position, number, items };
        Ok(Page { chunk, next: page.next.filter(CopyFrom::has_items) })
    }

    /// Stores the next chunk, or adopts the one that another leader has stored, with its boundary.
    async fn store_chunk(&mut self, from: &CopyFrom) -> Result<Page, Interrupted> {
        let BaseBackupEnd { partition, position, chunks: chunk, .. } = self.end;
        let name = ObjectName::BaseBackupChunk { partition, position, chunk };
        let page = self.read(from, CHUNK).await?;
        if self.objects.create(&name, page.chunk.encode()).await? {
            return Ok(page);
        }
        let objects = self.objects;
        let full_name = self.objects.name_of(&name);
        let plain = objects.get_required_bulk(&name, OBJECT_BYTES).await;
        let stored = separate_damage(
            plain.and_then(|plain| Ok(BaseBackupChunk::decode(&full_name, plain)?)),
        )?;
        if let Ok(stored) = &stored {
            if *stored == page.chunk {
                return Ok(page);
            }
            let limits = ReadLimits { records: stored.items.len(), bytes: usize::MAX };
            let adopted = self.read(from, limits).await?;
            if *stored == adopted.chunk {
                return Ok(adopted);
            }
        }
        self.confirm_leadership().await?;
        if stored.is_ok() {
            // The partition has lost committed changes, which a backup must keep.
            if is_pinned(&objects.pins(partition).await?, &name) {
                return Err(Interrupted::Pinned(full_name));
            }
            tracing::warn!(
                object = full_name,
                "a base backup has other items than its partition; replacing it"
            );
            objects.delete(&[self.end_name()]).await?;
        }
        objects.put(&name, page.chunk.encode()).await?;
        Ok(page)
    }

    /// Stores the end, or adopts an existing one for the same chunks. Its times are as valid as this view's.
    async fn store_end(&mut self) -> Result<BaseBackupEnd, Interrupted> {
        let name = self.end_name();
        let end = self.end;
        if self.objects.create(&name, end.encode()).await? {
            return Ok(end);
        }
        // Any further chunks of this writer are empty.
        let is_same = |stored: &BaseBackupEnd| {
            (stored.items, stored.bytes) == (end.items, end.bytes) && stored.chunks <= end.chunks
        };
        if let Some(stored) =
            separate_damage(self.objects.base_end(name).await)?.ok().filter(is_same)
        {
            return Ok(stored);
        }
        self.confirm_leadership().await?;
        self.objects.put(&name, end.encode()).await?;
        Ok(end)
    }

    async fn confirm_leadership(&mut self) -> Result<(), Interrupted> {
        self.hosted.close_commit_time().await?;
        Ok(())
    }
}

fn to_archived(change: Change) -> Option<ArchivedItem> {
    let Change { key, image, version, .. } = change;
    image.map(|image| ArchivedItem { key, image, version })
}
