//! Buffers and uploads the reports and the manifest of a bulk put.

use super::operation::Operation;
use crate::jobs::JobError;
use crate::jobs::files::Files;
use meridian_control::region::{BulkOutput, BulkProgress};
use meridian_interchange::{BulkLayout, DataFile, RejectedRow};
use meridian_runtime as rt;
use std::sync::Arc;

pub struct Output<'o> {
    settings: &'o BulkOutput,
    files: Files,
    layout: BulkLayout,
    errors: Option<DataFile>,
    condition_failures: Option<DataFile>,
}

impl<'o> Output<'o> {
    /// Verifies that the bucket is writable. Returns `None` for an operation without output.
    pub async fn open(operation: &'o Operation) -> Result<Option<Self>, JobError> {
        let settings = &operation.record.request.output;
        let Some(place) = &settings.place else { return Ok(None) };
        let archive = Arc::clone(&operation.archive);
        let bucket = place.bucket.clone();
        let opened = rt::blocking(move || archive.buckets.open_for_writing(&bucket)).await;
        let files = Files::from_bucket(place, opened, &operation.archive.bucket_traffic)?;
        let layout = BulkLayout::new(place.prefix.as_deref(), &operation.record.id.to_string());
        files.try_put(&layout.started_marker_key(), Vec::new()).await?;
        Ok(Some(Output { settings, files, layout, errors: None, condition_failures: None }))
    }

    pub fn add_error(&mut self, row: &RejectedRow<'_>) {
        if self.settings.reports_errors {
            row.add_to(&mut self.errors);
        }
    }

    pub fn add_condition_failure(&mut self, row: &RejectedRow<'_>) {
        if self.settings.reports_condition_failures {
            row.add_to(&mut self.condition_failures);
        }
    }

    pub fn is_full(&self) -> bool {
        self.errors.iter().chain(&self.condition_failures).any(DataFile::is_full)
    }

    /// Uploads the buffered reports, and counts their files in `progress`.
    pub async fn flush(&mut self, progress: &mut BulkProgress) -> Result<(), JobError> {
        if let Some(file) = self.errors.take() {
            self.files
                .put(&self.layout.errors_key(progress.error_files), file.finish().bytes)
                .await?;
            progress.error_files += 1;
        }
        if let Some(file) = self.condition_failures.take() {
            let key = self.layout.condition_failures_key(progress.condition_failure_files);
            self.files.put(&key, file.finish().bytes).await?;
            progress.condition_failure_files += 1;
        }
        Ok(())
    }

    pub async fn put_manifest(&self, manifest: Vec<u8>) -> Result<(), JobError> {
        self.files.put(&self.layout.manifest_key(), manifest).await
    }
}
