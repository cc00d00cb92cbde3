//! Has a region execute a restore job, and waits for its outcome.

use super::args::SourceArgs;
use super::restore::{progress_bar, with_hint};
use crate::admin::ask::{self, Cluster};
use crate::admin::receipts::Receipt;
use anyhow::bail;
use meridian_admin::calls;
use meridian_admin::types::{
    OperationState, RestoreJob, RestoreJobRequest, RestorePurpose, RestoredTable, TableState,
};
use meridian_control::feature_level::Feature;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Without jobs, the command executes each step itself.
pub(super) async fn are_supported(cluster: &Cluster) -> anyhow::Result<bool> {
    Ok(cluster.feature_level().await?.allows(Feature::Fencing))
}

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
    let job = cluster.change(&calls::start_restore_job(request), None).await.map_err(with_hint)?;
    if job.continued {
        eprintln!("an earlier command has started this operation; its outcome follows");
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
    while job.state == OperationState::Running || job.tables.iter().any(is_deleting_scratch) {
        tokio::time::sleep(POLL_INTERVAL).await;
        match cluster.first(&calls::restore_job(&job.id)).await {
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
    cluster.receipts.add(Receipt::RestoreJob(job.id.clone()));
    if job.state == OperationState::Cancelled {
        bail!("the operation was cancelled: {}", job.progress);
    }
    Ok(job)
}

/// Runs jobs until one returns an error. If earlier ones have tables to report, the error is returned beside them.
pub(super) async fn in_turn(
    jobs: Vec<impl Future<Output = anyhow::Result<Vec<RestoredTable>>>>,
) -> anyhow::Result<(Vec<RestoredTable>, Option<anyhow::Error>)> {
    let mut restored = Vec::new();
    for job in jobs {
        match job.await {
            Ok(tables) => restored.extend(tables),
            Err(error) if restored.is_empty() => return Err(error),
            Err(error) => return Ok((restored, Some(error))),
        }
    }
    Ok((restored, None))
}

/// The time that the only table of a job restores.
pub(super) fn restored_time(job: &RestoreJob) -> String {
    job.tables.first().and_then(|table| table.at.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn job(name: Option<&'static str>) -> anyhow::Result<Vec<RestoredTable>> {
        let Some(name) = name else { bail!("refused") };
        Ok(vec![RestoredTable { table: name.to_owned(), at: None, status: None, failure: None }])
    }

    #[tokio::test]
    async fn the_error_of_a_job_keeps_the_tables_of_the_earlier_ones() {
        let jobs = vec![job(Some("music")), job(None), job(Some("films"))];
        let (tables, error) = in_turn(jobs).await.unwrap();
        assert!(matches!(&tables[..], [it] if it.table == "music"));
        assert_eq!(error.unwrap().to_string(), "refused");
        assert!(in_turn(vec![job(None), job(Some("films"))]).await.is_err());
    }
}
