//! Lists the input of a bulk put, and reads its objects in batches.
//!
//! # Invariants
//!
//! - The end of a batch depends only on its first row and the content of the object.
//! - A batch is returned in parts, so that only [`PART_BYTES_MAX`] of its items, and one more, are held at a time.
//!
//! Tested by `cluster_tests/backup/bulk_puts`.

use super::operation::Operation;
use crate::jobs::files::{Files, ObjectDownload};
use crate::jobs::{JobError, OBJECTS_MAX};
use bytes::Bytes;
use meridian_api::import_export::imports;
use meridian_control::region::{BulkInput, BulkRequest};
use meridian_interchange::{BulkLayout, IMPORT_ERRORS_FOLDER, ObjectReader, Row, checksum};
use meridian_model::item_bytes;
use meridian_runtime as rt;
use object_store::ObjectMeta;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum stored size of an object, as in DynamoDB.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
/// The stored bytes that are parsed at a time. All their rows are held in memory, and zstd can expand them to 4 MiB.
const PIECE_BYTES: usize = 128;
pub const BATCH_ROWS_MAX: usize = 4096;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Rows hold their items in decoded form, which is about 20 times as large for a nested document.
const PART_BYTES_MAX: usize = 1 << 20;

pub struct Input {
    files: Files,
    /// In name order.
    pub objects: Vec<ObjectMeta>,
}

impl Input {
    pub async fn list(operation: &Operation) -> Result<Input, JobError> {
        let place = &operation.record.request.input;
        let archive = Arc::clone(&operation.archive);
        let bucket = place.bucket.clone();
        let opened = rt::blocking(move || archive.buckets.open_for_reading(&bucket)).await;
        let files = Files::from_bucket(place, opened, &operation.archive.bucket_traffic)?;
        let mut objects =
            files.list_with_prefix(place.prefix.as_deref().unwrap_or_default()).await?;
        objects.retain(|object| {
            let key = object.location.as_ref();
            !BulkLayout::is_output(key) && !key.starts_with(IMPORT_ERRORS_FOLDER)
        });
        if objects.len() > OBJECTS_MAX {
            let message = format!("The input has more than {OBJECTS_MAX} objects");
            return Err(JobError::failed("LimitExceeded", message));
        }
        if let Some(large) = objects.iter().find(|object| object.size > OBJECT_BYTES_MAX) {
            let message =
                format!("The object {} is larger than {OBJECT_BYTES_MAX} bytes", large.location);
            return Err(JobError::failed("LimitExceeded", message));
        }
        Ok(Input { files, objects })
    }

    /// The fingerprint omits entity tags: that of a file contains its inode number, which can differ between mounts.
    pub fn summary(&self) -> BulkInput {
        let line = |it: &ObjectMeta| {
            format!("{} {} {}\n", it.size, it.last_modified.timestamp_millis(), it.location)
        };
        let listing: String = self.objects.iter().map(line).collect();
        let bytes = self.objects.iter().map(|object| object.size).sum();
        BulkInput { bytes, fingerprint: checksum(listing.as_bytes()) }
    }

    /// Returns `None` if the object has been deleted.
    pub async fn open(
        &self,
        request: &BulkRequest,
        object: &ObjectMeta,
        first_row: u64,
    ) -> Result<Option<Batches>, JobError> {
        let (format, compression) = imports::format(&request.format, request.compression);
        let reader = ObjectReader::with_conditions(&format, compression);
        Ok(self
            .files
            .read(&object.location)
            .await?
            .map(|object| Batches::new(object, reader, first_row)))
    }
}

/// The rows of one object.
pub struct Batches {
    object: ObjectDownload,
    reader: ObjectReader,
    unparsed: Bytes,
    rows: VecDeque<Row>,
    /// Earlier rows are parsed and discarded, because a compressed object cannot be read from the middle.
    first_row: u64,
    /// What has been returned of the current batch.
    batch_rows: usize,
    batch_bytes: usize,
    pub read_bytes: u64,
}

impl Batches {
    fn new(object: ObjectDownload, reader: ObjectReader, first_row: u64) -> Self {
        Batches {
            object,
            reader,
            unparsed: Bytes::new(),
            rows: VecDeque::new(),
            first_row,
            batch_rows: 0,
            batch_bytes: 0,
            read_bytes: 0,
        }
    }

    /// Whether the last part has ended its batch.
    pub fn is_batch_complete(&self) -> bool {
        self.batch_rows >= BATCH_ROWS_MAX
            || self.batch_bytes >= BATCH_BYTES_MAX
            || self.is_exhausted()
    }

    pub fn is_exhausted(&self) -> bool {
        self.rows.is_empty() && self.reader.has_ended()
    }

    pub async fn next_part(&mut self) -> Result<Vec<Row>, JobError> {
        if self.is_batch_complete() {
            self.batch_rows = 0;
            self.batch_bytes = 0;
        }
        let mut part = Vec::new();
        let end_bytes = self.batch_bytes + PART_BYTES_MAX;
        while self.batch_bytes < end_bytes && !self.is_batch_complete() {
            match self.rows.pop_front() {
                Some(row) if row.index < self.first_row => {}
                Some(row) => {
                    self.batch_bytes +=
                        row.item.as_ref().map_or_else(|error| error.to_string().len(), item_bytes);
                    self.batch_bytes += row.condition.bytes();
                    self.batch_rows += 1;
                    part.push(row);
                }
                None => self.parse_piece().await?,
            }
        }
        Ok(part)
    }

    async fn parse_piece(&mut self) -> Result<(), JobError> {
        if self.unparsed.is_empty() {
            // Most pieces are already in memory, so nothing else would let other tasks run.
            tokio::task::yield_now().await;
            self.unparsed = self.object.next().await?.unwrap_or_default();
        }
        let piece = self.unparsed.split_to(PIECE_BYTES.min(self.unparsed.len()));
        self.read_bytes += piece.len() as u64;
        self.rows =
            if piece.is_empty() { self.reader.finish() } else { self.reader.push(&piece) }.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_interchange::{Compression, Format};
    use object_store::memory::InMemory;
    use object_store::path::Path;

    #[tokio::test]
    async fn a_batch_of_large_items_is_read_in_parts() {
        let line =
            serde_json::json!({"Item": {"a": {"S": "x".repeat(400_000)}}}).to_string() + "\n";
        let files = Files::new(Arc::new(InMemory::new()));
        files.put("a", line.repeat(13).into_bytes()).await.unwrap();
        let object = files.read(&Path::from("a")).await.unwrap().unwrap();
        let reader = ObjectReader::with_conditions(&Format::DynamoDbJson, Compression::None);
        let mut batches = Batches::new(object, reader, 0);
        let mut parts = Vec::new();
        while !batches.is_exhausted() {
            let rows = batches.next_part().await.unwrap().len();
            parts.push((rows, batches.is_batch_complete()));
        }
        assert_eq!(parts, [(3, false), (3, false), (3, false), (2, true), (2, true)]);
    }
}
