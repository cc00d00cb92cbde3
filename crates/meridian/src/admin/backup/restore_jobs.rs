//! Starts a restore job in a region, and waits for its outcome.

use super::args::SourceArgs;
use super::restore::{progress_bar, with_hint};
use crate::admin::ask::{self, Cluster};
use crate::admin::receipts::Receipt;
use crate::admin::region_watch::RegionWatch;
use anyhow::bail;
use meridian_admin::calls;
use meridian_admin::types::{
    OperationState, RestoreJob, RestoreJobRequest, RestorePurpose, RestoredTable, TableState,
};
use meridian_drill::errln;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn request(purpose: RestorePurpose, from: &SourceArgs, to: &str) -> RestoreJobRequest {
    RestoreJobRequest {
        purpose,
        sources: [(to.to_owned(), from.source.clone())].into(),
        backup: from.backup,
        cluster: from.from_cluster.clone(),
        region: from.from_region.clone(),
        vault: from.vault.clone(),
        at_ms: from.at,
        ..RestoreJobRequest::default()
    }
}

/// Returns the job once it has completed or failed, and its scratch table is gone.
pub(super) async fn run(
    cluster: &Cluster,
    request: &RestoreJobRequest,
) -> anyhow::Result<RestoreJob> {
    let job =
        cluster.send_change(&calls::start_restore_job(request), None).await.map_err(with_hint)?;
    if job.continued {
        errln!("an earlier command has started this operation; its outcome follows");
    }
    wait(cluster, job, request.purpose).await
}

/// Like [`run`], for a job that has been started.
pub(super) async fn wait(
    cluster: &Cluster,
    mut job: RestoreJob,
    purpose: RestorePurpose,
) -> anyhow::Result<RestoreJob> {
    let bar = progress_bar();
    let is_deleting_scratch = |table: &RestoredTable| {
        purpose == RestorePurpose::Verify && table.status == Some(TableState::Deleting)
    };
    let mut watch = RegionWatch::start();
    while job.state == OperationState::Running || job.tables.iter().any(is_deleting_scratch) {
        watch.check(cluster).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
        match cluster.read_any(&calls::restore_job(&job.id)).await {
            Ok(latest) => {
                job = latest;
                bar.set_message(job.progress.clone());
                bar.set_length(job.bytes_total.max(job.bytes));
                bar.set_position(job.bytes);
            }
            Err(error) if ask::is_not_found(&error) || ask::is_denied(&error) => return Err(error),
            Err(_) => bar.set_message("waiting for the region to respond"),
        }
    }
    bar.finish_and_clear();
    for note in &job.notes {
        errln!("note: {note}");
    }
    cluster.receipts.add(Receipt::RestoreJob(job.id.clone()));
    if job.state == OperationState::Cancelled {
        bail!("the operation was cancelled: {}", job.progress);
    }
    Ok(job)
}

/// The point in time to which a job restores its only table.
pub(super) fn restored_time(job: &RestoreJob) -> String {
    job.tables.first().and_then(|table| table.at.clone()).unwrap_or_default()
}
