//! Takes a base backup of a partition: all its items from one view, without blocking writes.

use crate::archiving::log::Interrupted;
use crate::objects::Objects;
use meridian_archive::{ArchivedItem, BaseBackupChunk, BaseBackupEnd, ObjectName};
use meridian_base::Change;
use meridian_partition::{CopyFrom, Header, ReadLimits, copy_page};
use meridian_replica::partitions::hosting::HostedPartition;
use meridian_runtime as rt;
use meridian_storage::View;

/// How much one chunk holds.
const CHUNK: ReadLimits = ReadLimits { records: 16_384, bytes: 4 * 1024 * 1024 };

/// After each chunk, the backup sleeps for this multiple of the time it took to read and compress
/// the chunk, so that it does not slow down requests for its whole duration.
const THROTTLE_FACTOR: u32 = 3;

/// The items of a partition as they are when it is opened.
pub struct BaseBackupView {
    view: Box<dyn View>,
    /// What the base's end will say; nothing is counted yet.
    pub end: BaseBackupEnd,
}

impl BaseBackupView {
    /// Opens it. Whoever is to go on from it reads the change log already.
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

    pub async fn store(
        self,
        hosted: &HostedPartition,
        objects: &Objects,
    ) -> Result<BaseBackupEnd, Interrupted> {
        let BaseBackupView { mut view, mut end } = self;
        let (partition, position) = (end.partition, end.position);
        let mut from = Some(CopyFrom::default()).filter(CopyFrom::has_items);
        while let Some(place) = from {
            // The children take their own.
            if !hosted.replica.owns_items() {
                return Err(Interrupted::Sealed);
            }
            let permit = hosted.admission.background(hosted.spec.table).await;
            let begin = rt::now();
            let spec = hosted.spec.clone();
            let (back, page) = rt::blocking(move || {
                let page = copy_page(view.as_ref(), &spec, &place, CHUNK);
                (view, page)
            })
            .await;
            view = back;
            let page = page?;
            let items: Vec<ArchivedItem> = page.changes.into_iter().filter_map(archived).collect();
            end.items += items.len() as u64;
            end.bytes += items.iter().map(ArchivedItem::bytes).sum::<u64>();
            let chunk = BaseBackupChunk { partition, position, number: end.chunks, items };
            let name = ObjectName::BaseBackupChunk { partition, position, chunk: end.chunks };
            let encoded = chunk.encode();
            let worked = begin.elapsed();
            drop(permit);
            objects.put(&name, encoded).await?;
            end.chunks += 1;
            from = page.next.filter(CopyFrom::has_items);
            if from.is_some() {
                rt::sleep(worked * THROTTLE_FACTOR).await;
            }
        }
        objects.put(&ObjectName::BaseBackupEnd { partition, position }, end.encode()).await?;
        tracing::info!(
            partition = partition.0,
            items = end.items,
            bytes = end.bytes,
            "base backup complete"
        );
        Ok(end)
    }
}

fn archived(change: Change) -> Option<ArchivedItem> {
    let Change { key, image, version, .. } = change;
    image.map(|image| ArchivedItem { key, image, version })
}
