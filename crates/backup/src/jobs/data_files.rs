//! Turns archived keys into the lines of an export, and uploads them as data files.
//!
//! # Invariants
//!
//! - A partition's next file begins only when the previous one is full, so the files do not depend
//!   on how the keys were batched.
//!
//! Tested below and by `cluster_tests/backup/jobs.rs`.

use crate::jobs::JobError;
use crate::jobs::files::Files;
use meridian_api::import_export::filter::ExportFilter;
use meridian_archive::{ArchivedItem, Difference};
use meridian_base::PartitionId;
use meridian_base::codec::Reader;
use meridian_interchange::{Change, DataFile, ExportLayout, FileEntry};
use meridian_model::{Item, KeySchema, decode_item, item_bytes};
use meridian_runtime as rt;
use std::sync::Arc;

/// Decides what an export shows of a key. The methods return the billed bytes, which ignore the filter.
pub struct Selection {
    pub filter: ExportFilter,
    pub key: KeySchema,
    pub old_images: bool,
}

impl Selection {
    pub fn add_item(&self, archived: ArchivedItem, file: &mut DataFile) -> Result<usize, JobError> {
        let item = decode_image(&archived.image)?;
        let bytes = item_bytes(&item);
        if self.filter.matches(&item) {
            file.add_item(&self.filter.project(item));
        }
        Ok(bytes)
    }

    /// The filter tests the new image, or the old image of a deleted item even if that is not shown.
    pub fn add_change(&self, change: Difference, file: &mut DataFile) -> Result<usize, JobError> {
        let new = change.new.as_deref().map(decode_image).transpose()?;
        let old = change.old.as_deref().filter(|_| self.old_images || new.is_none());
        let old = old.map(decode_image).transpose()?;
        let matches = new.as_ref().or(old.as_ref()).is_none_or(|item| self.filter.matches(item));
        let images = [old.filter(|_| self.old_images), new];
        let bytes = images.iter().flatten().map(item_bytes).sum();
        if matches {
            let [old, new] = images.map(|image| image.map(|item| self.filter.project(item)));
            file.add_change(Change {
                written_micros: change.written_ms.saturating_mul(1000),
                keys: &self
                    .key
                    .decode_key(&change.key)
                    .map_err(JobError::transient)?
                    .to_item(&self.key),
                old: old.as_ref(),
                new: new.as_ref(),
            });
        }
        Ok(bytes)
    }
}

fn decode_image(image: &[u8]) -> Result<Item, JobError> {
    decode_item(&mut Reader::new(image)).map_err(JobError::transient)
}

/// The data files of one attempt.
pub struct DataFiles<'a> {
    bucket: &'a Files,
    layout: &'a ExportLayout,
    selection: Arc<Selection>,
    pub stored: Vec<FileEntry>,
    pub billed_bytes: u64,
}

/// The file of a partition that is being written.
pub struct OpenFile {
    partition: PartitionId,
    number: u32,
    file: DataFile,
}

impl<'a> DataFiles<'a> {
    pub fn new(bucket: &'a Files, layout: &'a ExportLayout, selection: Selection) -> Self {
        let selection = Arc::new(selection);
        DataFiles { bucket, layout, selection, stored: Vec::new(), billed_bytes: 0 }
    }

    pub fn open(&self, partition: PartitionId) -> OpenFile {
        OpenFile { partition, number: 0, file: DataFile::new(self.layout.format()) }
    }

    /// Adds keys with a method of [`Selection`], and uploads each file that becomes full.
    pub async fn add<T: Send + 'static>(
        &mut self,
        mut open: OpenFile,
        keys: Vec<T>,
        add: fn(&Selection, T, &mut DataFile) -> Result<usize, JobError>,
    ) -> Result<OpenFile, JobError> {
        let mut keys = keys.into_iter();
        while !keys.as_slice().is_empty() {
            let selection = Arc::clone(&self.selection);
            let mut bytes = self.billed_bytes;
            let added = rt::blocking(move || {
                while !open.file.is_full()
                    && let Some(key) = keys.next()
                {
                    bytes += add(&selection, key, &mut open.file)? as u64;
                }
                Ok::<_, JobError>((open, keys, bytes))
            });
            (open, keys, self.billed_bytes) = added.await?;
            if open.file.is_full() {
                let next = OpenFile { number: open.number + 1, ..self.open(open.partition) };
                self.store(std::mem::replace(&mut open, next)).await?;
            }
        }
        Ok(open)
    }

    pub async fn store(&mut self, open: OpenFile) -> Result<(), JobError> {
        let key = self.layout.data_key(open.partition.0, open.number);
        let finished = rt::blocking(move || open.file.finish()).await;
        self.stored.push(FileEntry::of(key.clone(), &finished));
        self.bucket.put(&key, finished.bytes).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::{Hlc, RegionId, Version};
    use meridian_interchange::FINISHED_PLAIN_BYTES;
    use meridian_model::{AttributeValue, KeyAttribute, KeyKind, encode_item};
    use object_store::memory::InMemory;

    #[tokio::test]
    async fn a_file_ends_when_it_is_full_however_much_comes_at_once() {
        const ITEM_BYTES: usize = 1024 * 1024;
        let item = Item::from([("a".to_owned(), AttributeValue::S("x".repeat(ITEM_BYTES)))]);
        let mut image = Vec::new();
        encode_item(&item, &mut image);
        let version = Version { hlc: Hlc::from_ms(1), region: RegionId::default() };
        let archived = ArchivedItem { key: vec![1], image: image.into(), version };
        let full = FINISHED_PLAIN_BYTES / ITEM_BYTES as u64;
        let items = vec![archived; 2 * full as usize + 1];

        let bucket = Files::new(Arc::new(InMemory::new()));
        let layout = ExportLayout::new(None, "id", false);
        let key = KeySchema { partition: KeyAttribute::new("a", KeyKind::S), sort: None };
        let selection = Selection { filter: ExportFilter::default(), key, old_images: false };
        let mut files = DataFiles::new(&bucket, &layout, selection);
        let open = files.open(PartitionId(1));
        let open = files.add(open, items, Selection::add_item).await.ok().unwrap();
        files.store(open).await.ok().unwrap();
        let stored: Vec<_> = files.stored.into_iter().map(|file| (file.key, file.items)).collect();
        let name = |number| layout.data_key(1, number);
        assert_eq!(stored, [(name(0), full), (name(1), full), (name(2), 1)]);
    }
}
