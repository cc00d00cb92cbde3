//! Lists the input of a bulk put, and reads its objects in batches.
//!
//! # Invariants
//!
//! - The end of a batch depends only on its first row and the content of the object.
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
        Ok(self.files.read(&object.location).await?.map(|object| Batches {
            object,
            reader: ObjectReader::with_conditions(&format, compression),
            unparsed: Bytes::new(),
            rows: VecDeque::new(),
            first_row,
            read_bytes: 0,
        }))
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
    pub read_bytes: u64,
}

impl Batches {
    pub fn is_exhausted(&self) -> bool {
        self.rows.is_empty() && self.reader.has_ended()
    }

    pub async fn next(&mut self) -> Result<Vec<Row>, JobError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_ROWS_MAX && bytes < BATCH_BYTES_MAX && !self.is_exhausted() {
            match self.rows.pop_front() {
                Some(row) if row.index < self.first_row => {}
                Some(row) => {
                    bytes +=
                        row.item.as_ref().map_or_else(|error| error.to_string().len(), item_bytes);
                    bytes += row.condition.bytes();
                    batch.push(row);
                }
                None => self.parse_piece().await?,
            }
        }
        Ok(batch)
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
