//! `admin restore` and `admin archive`: restores tables from an archive, and manages the archive.

use super::args::{ArchiveCommand, RestoreArgs};
use super::{check_keys, recovery, restore_jobs};
use crate::admin::ask::{self, Cluster};
use crate::admin::region_watch::RegionWatch;
use crate::output;
use anyhow::{bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use meridian_admin::client::CallError;
use meridian_admin::types::{
    ArchiveQuery, DeleteArchivedRequest, OperationState, RestoreCompleteness, RestorePurpose,
    RewrapRequest, TableState,
};
use meridian_admin::{Body, ErrorCode, calls};
use meridian_control::time::iso_label;
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between polls of a restore's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The table counts as deleted after this many consecutive polls do not find it. One poll is not enough, because a
/// node that has just started may not know the table yet.
const MISSING_POLLS_MAX: u32 = 6;

async fn list(cluster: &Cluster, vault: Option<&String>) -> anyhow::Result<Value> {
    let query = ArchiveQuery { vault: vault.cloned(), at_ms: None };
    cluster.read_slow(&calls::archive(&query).verbatim()).await
}

/// Adds a hint to the error if the archive lacks the source or the requested time.
pub(super) fn with_hint(error: anyhow::Error) -> anyhow::Error {
    let lacks_time = matches!(
        error.downcast_ref(),
        Some(CallError::Refused { code: ErrorCode::TimeNotArchived, .. })
    );
    if !ask::is_not_found(&error) && !lacks_time {
        return error;
    }
    anyhow::anyhow!("{error:#}; `admin archive list` shows every table and backup with its times")
}

pub(super) fn progress_bar() -> ProgressBar {
    let bar = ProgressBar::new(0);
    let style = ProgressStyle::with_template(
        "{msg} [{elapsed_precise}] {bar:30} {bytes}/{total_bytes} {binary_bytes_per_sec}, {eta} left",
    );
    if let Ok(style) = style {
        bar.set_style(style.progress_chars("=> "));
    }
    bar
}

/// Waits until the table serves requests, and shows the progress. Fails if the table is deleted, or if the archived
/// data is missing or damaged.
pub(super) async fn wait(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let bar = progress_bar();
    bar.set_message(table.to_owned());
    let call = calls::restore_progress(table);
    let mut missing_polls = 0;
    let mut watch = RegionWatch::start();
    loop {
        let progress = cluster.read_any(&call).await;
        let is_missing = progress.as_ref().is_err_and(ask::is_not_found);
        missing_polls = if is_missing { missing_polls + 1 } else { 0 };
        if missing_polls >= MISSING_POLLS_MAX {
            bail!("table {table} was deleted meanwhile");
        }
        // The restore may continue while no node responds, so other errors are ignored.
        if let Ok(progress) = progress {
            if let (Some(bytes), Some(total)) = (progress.bytes, progress.bytes_total) {
                bar.set_length(total.max(bytes));
                bar.set_position(bytes);
            }
            match progress.status {
                TableState::Creating => {
                    if let Some(reason) = progress.failure {
                        bail!(
                            "table {table} cannot be restored now: {reason}. The restore is retried until \
                             the table is dropped (`admin table drop`)"
                        );
                    }
                }
                TableState::Deleting => bail!("table {table} was deleted meanwhile"),
                _ => {
                    bar.finish_and_clear();
                    return Ok(());
                }
            }
        }
        watch.check(cluster).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `admin restore`.
pub(in crate::admin) async fn restore(
    cluster: &Cluster,
    args: &RestoreArgs,
) -> anyhow::Result<Value> {
    let cluster = cluster.single_region()?;
    if args.all_settings && args.from.vault.is_some() {
        errln!(
            "note: a table from a vault is restored with time to live disabled; `admin archive list --vault` \
             shows its attribute, and UpdateTimeToLive enables it"
        );
    } else if args.all_settings {
        errln!(
            "note: if the source had time to live, the new table deletes the items that have expired since; \
             restore without --all-settings to keep them"
        );
    }
    let mut request = restore_jobs::request(RestorePurpose::Restore, &args.from, &args.to);
    request.all_settings = args.all_settings;
    let job = restore_jobs::run(cluster, &request).await?;
    ensure!(job.state == OperationState::Completed, job.progress);
    let at = restore_jobs::restored_time(&job);
    Ok(restored(&args.to, &at, job.completeness.get(&args.to)))
}

/// Returns the result of `admin restore`, and prints where the items came from and what they may lack.
fn restored(table: &str, at: &str, completeness: Option<&RestoreCompleteness>) -> Value {
    let mut result = json!({"table": table, "at": at, "status": "Active"});
    if let Some(region) = completeness.and_then(|it| it.from_region.as_ref()) {
        errln!(
            "note: this region may have lacked writes of other regions at {at}, so the items come from the \
             archive of {region}"
        );
        result["from_region"] = json!(region);
    }
    if let Some(complete_at) = completeness.and_then(|it| it.complete_at.as_ref()) {
        errln!(
            "warning: table {table} may lack the writes that other regions acknowledged between {complete_at} \
             and {at}; to get those, restore from such a region with --from-region, or choose a later time"
        );
        result["complete_at"] = json!(complete_at);
    }
    result
}

/// `admin archive`.
pub(in crate::admin) async fn archive(
    cluster: &Cluster,
    command: &ArchiveCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<Value> {
    match command {
        ArchiveCommand::List { vault } => {
            let mut listed = list(cluster.single_region()?, vault.as_ref()).await?;
            for row in
                crate::admin::show::rows(&mut listed, "archived").filter_map(Value::as_object_mut)
            {
                row.remove("latest_ms");
                if let Some(ms) = row.shift_remove("complete_ms").and_then(|it| it.as_u64()) {
                    row.insert("complete_at".to_owned(), json!(format!("{}Z", iso_label(ms))));
                }
            }
            Ok(listed)
        }
        ArchiveCommand::Rewrap { from_cluster, from_region, vault } => {
            let cluster = cluster.single_region()?;
            let body = RewrapRequest {
                cluster: from_cluster.clone(),
                region: from_region.clone(),
                vault: vault.clone(),
            };
            let response = cluster.send_change(&calls::rewrap(&body), None).await?;
            let failed = response.failed.len();
            let response = response.to_json();
            if failed > 0 {
                output::print_result(globals.output, &response, crate::admin::show::text);
                bail!("the data keys of {failed} tables or backups were not rewrapped");
            }
            Ok(response)
        }
        ArchiveCommand::CheckKeys => check_keys::run(cluster, globals).await,
        ArchiveCommand::Delete { number, backup, from_cluster, from_region, vault, yes } => {
            let cluster = cluster.single_region()?;
            let kind = if *backup || vault.is_some() { "backup" } else { "table" };
            let subject =
                format!("{kind} {number} of region {from_region} of cluster {from_cluster}");
            if !yes {
                output::confirm(&format!("A region that writes rarely, or a restore in another region, cannot be detected.\n\
                     Permanently delete the objects of {subject}?")).await?;
            }
            let body = DeleteArchivedRequest {
                cluster: from_cluster.clone(),
                region: from_region.clone(),
                number: *number,
                backup: *backup,
                vault: vault.clone(),
            };
            cluster.send_change(&calls::delete_archived(&body), None).await?;
            Ok(json!({"deleted": subject}))
        }
        ArchiveCommand::Rebuild(args) => {
            recovery::run(cluster.single_region()?, &recovery::rebuild_request(args), globals).await
        }
        ArchiveCommand::Recover(args) => {
            recovery::run(cluster, &recovery::recover_request(args), globals).await
        }
    }
}
