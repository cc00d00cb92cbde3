//! Deletes the files of an export that was cancelled or given up.
//!
//! Tested by `cluster_tests/cancellation`.

use crate::archive::Archive;
use crate::jobs::JobError;
use crate::jobs::files::Files;
use meridian_api::import_export::exports;
use meridian_control::region::{Command, ExportCommand, ExportRecord, LATE_UPLOADS_MS};
use meridian_replica::tasks::backoff::Backoff;
use meridian_runtime as rt;
use object_store::path::Path;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Deletes the export's files immediately, and again when no upload of the export can be in flight.
pub async fn clean(archive: Arc<Archive>, term: u64, export: ExportRecord) {
    let id = export.id;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let quiet_ms = export.ended.as_ref().map_or(0, |(at_ms, _)| at_ms + LATE_UPLOADS_MS);
    loop {
        let wait_ms = quiet_ms.saturating_sub(archive.node.options.clock.now_ms());
        match delete(&archive, &export).await {
            Ok(()) if wait_ms == 0 => break,
            Ok(()) => rt::sleep(Duration::from_millis(wait_ms.min(LATE_UPLOADS_MS))).await,
            Err(JobError::Transient(error)) => {
                tracing::warn!(%id, error, "cannot delete the files of an aborted export; retrying");
                backoff.wait().await;
            }
            Err(error @ JobError::Failed(_)) => {
                let bucket = &export.request.to.bucket;
                let folder = exports::layout(&export).folder();
                tracing::error!(%id, bucket, folder, %error, "cannot delete the files of an aborted export; delete them yourself");
                break;
            }
        }
    }
    archive.commit_job_command(term, &Command::Export(ExportCommand::Cleaned { id })).await;
}

async fn delete(archive: &Arc<Archive>, export: &ExportRecord) -> Result<(), JobError> {
    let files = Files::open_for_writing(archive, &export.request.to).await?;
    let layout = exports::layout(export);
    // The manifests are deleted first, so that no reader relies on the data files.
    let (data, manifests) = (files.names(&layout.folder()).await?.into_iter())
        .partition(|name: &Path| name.extension() == Some("gz"));
    files.delete(manifests).await?;
    files.delete(data).await?;
    let Some(folder) = layout.shared_folder() else { return Ok(()) };
    let listed = files.names(&folder).await?;
    let listed = BTreeMap::from_iter(listed.iter().map(|name| (name.as_ref(), name)));
    let mut partitions = export.files.partitions.clone();
    // The record of an export that `ExportCommand::Begin` created may list no partitions.
    if let Some(table) = archive.node.control.region_state().table_by_id(export.table) {
        partitions.extend(table.all_partitions().map(|id| id.0));
    }
    let with_number = |number: u32| {
        let names = partitions.iter().map(|partition| layout.data_key(*partition, number));
        Vec::from_iter(names.filter_map(|name| listed.get(name.as_str()).copied().cloned()))
    };
    let by_number = Vec::from_iter((0..).map(with_number).take_while(|names| !names.is_empty()));
    // The highest numbers are deleted first, so that the remaining numbers are still consecutive after an interruption.
    for names in by_number.into_iter().rev() {
        files.delete(names).await?;
    }
    Ok(())
}
