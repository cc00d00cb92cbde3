//! `admin restore` and `admin archive`: tables that are filled from an archive.

use super::args::{ArchiveCommand, RestoreArgs, SourceArgs};
use super::{rebuild, recover, restore_jobs};
use crate::admin::ask::{self, Cluster};
use crate::output;
use anyhow::{bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use meridian_admin::client::CallError;
use meridian_admin::types::{
    ArchiveQuery, DeleteArchivedRequest, OperationState, RestorePurpose, RestoreRequest,
    RestoreStarted, RewrapRequest, TableState,
};
use meridian_admin::{Body, ErrorCode, calls};
use meridian_control::feature_level::Feature;
use meridian_control::time::iso_label;
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between polls of a restore's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The table counts as deleted after this many consecutive polls miss it. A node that has just
/// started may not know it yet.
const MISSING_POLLS_MAX: u32 = 6;

pub(super) fn request(from: &SourceArgs, to: &str) -> RestoreRequest {
    RestoreRequest {
        source: from.source.clone(),
        backup: from.backup,
        cluster: from.from_cluster.clone(),
        region: from.from_region.clone(),
        vault: from.vault.clone(),
        at_ms: from.at,
        to: to.to_owned(),
        ..RestoreRequest::default()
    }
}

pub(super) async fn begin(
    cluster: &Cluster,
    request: &RestoreRequest,
) -> anyhow::Result<RestoreStarted> {
    if request.vault.is_some() {
        require_vaults(cluster).await?;
    }
    cluster.change(&calls::restore(request), None).await.map_err(with_hint)
}

/// A node of an earlier release would ignore the vault in a request, and read the archive instead.
async fn require_vaults(cluster: &Cluster) -> anyhow::Result<()> {
    Ok(cluster.feature_level().await?.require(Feature::BackupPlans)?)
}

/// Whether a restore with all settings leaves time to live disabled.
pub(super) async fn omits_ttl(cluster: &Cluster, vault: Option<&String>) -> anyhow::Result<bool> {
    Ok(vault.is_some() && cluster.feature_level().await?.allows(Feature::VaultRecovery))
}

pub(super) async fn list(cluster: &Cluster, vault: Option<&String>) -> anyhow::Result<Value> {
    if vault.is_some() {
        require_vaults(cluster).await?;
    }
    cluster.slowly(&calls::archive(&ArchiveQuery { vault: vault.cloned() }).verbatim()).await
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
    anyhow::anyhow!(
        "{error:#}; see `admin archive list`: a `table swap` leaves each history under the other name"
    )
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

/// Waits until a table serves; shows how far it is. Error: it is gone, or the
/// archive lacks what it needs, or has that damaged.
pub(super) async fn wait(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let bar = progress_bar();
    bar.set_message(table.to_owned());
    let call = calls::restore_progress(table);
    let mut unknown = 0;
    loop {
        let now = cluster.first(&call).await;
        let is_unknown = now.as_ref().is_err_and(ask::is_not_found);
        unknown = if is_unknown { unknown + 1 } else { 0 };
        if unknown >= MISSING_POLLS_MAX {
            bail!("table {table} was deleted meanwhile");
        }
        // While no node answers it may still go on.
        if let Ok(now) = now {
            if let (Some(bytes), Some(total)) = (now.bytes, now.bytes_total) {
                bar.set_length(total.max(bytes));
                bar.set_position(bytes);
            }
            match now.status {
                TableState::Creating => {
                    if let Some(why) = now.failure {
                        bail!(
                            "table {table} cannot be restored now: {why}. The restore is retried until \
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
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `admin restore`.
pub(in crate::admin) async fn restore(
    cluster: &Cluster,
    args: &RestoreArgs,
) -> anyhow::Result<Value> {
    let cluster = cluster.only()?;
    if args.all_settings && omits_ttl(cluster, args.from.vault.as_ref()).await? {
        eprintln!(
            "note: a table from a vault is restored with time to live disabled; `admin archive list --vault` \
             shows its attribute, and UpdateTimeToLive enables it"
        );
    } else if args.all_settings {
        eprintln!(
            "note: if the source had time to live, the new table deletes the items that have expired since; \
             restore without --all-settings to keep them"
        );
    }
    if restore_jobs::are_supported(cluster).await? {
        let mut request = restore_jobs::request(RestorePurpose::Restore, &args.from, &args.to);
        request.all_settings = args.all_settings;
        let job = restore_jobs::run(cluster, &request).await?;
        ensure!(job.state == OperationState::Completed, job.progress);
        return Ok(
            json!({"table": args.to, "at": restore_jobs::restored_time(&job), "status": "Active"}),
        );
    }
    let request =
        RestoreRequest { all_settings: args.all_settings, ..request(&args.from, &args.to) };
    let begun = begin(cluster, &request).await?;
    wait(cluster, &begun.table).await?;
    Ok(json!({"table": begun.table, "at": begun.at, "status": "Active"}))
}

/// `admin archive`.
pub(in crate::admin) async fn archive(
    cluster: &Cluster,
    command: &ArchiveCommand,
    shell: &Shell,
) -> anyhow::Result<Value> {
    match command {
        ArchiveCommand::List { vault } => {
            let mut listed = list(cluster.only()?, vault.as_ref()).await?;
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
            let cluster = cluster.only()?;
            if vault.is_some() {
                cluster.feature_level().await?.require(Feature::VaultRewrap)?;
            }
            let body = RewrapRequest {
                cluster: from_cluster.clone(),
                region: from_region.clone(),
                vault: vault.clone(),
            };
            let answer = cluster.change(&calls::rewrap(&body), None).await?;
            let (failed, answer) = (answer.failed.len(), answer.to_json());
            if failed > 0 {
                output::result(shell.output, &answer, crate::admin::show::text);
                bail!("the data keys of {failed} tables or backups were not rewrapped");
            }
            Ok(answer)
        }
        ArchiveCommand::Delete { number, backup, from_cluster, from_region, vault, yes } => {
            let cluster = cluster.only()?;
            cluster.feature_level().await?.require(Feature::Manifests)?;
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
            cluster.change(&calls::delete_archived(&body), None).await?;
            Ok(json!({"deleted": subject}))
        }
        ArchiveCommand::Rebuild(args) => rebuild::run(cluster.only()?, args, shell).await,
        ArchiveCommand::Recover(args) => recover::run(cluster, args, shell).await,
    }
}
