//! `admin backup verify`: proves that a source can be restored by restoring it.
//!
//! # Invariants
//!
//! - The scratch table is deleted, even if the comparison fails. A scratch table from an earlier run is deleted first.

use super::args::VerifyArgs;
use super::restore::{begin, request, wait};
use super::restore_jobs;
use crate::admin::ask::Cluster;
use crate::output;
use anyhow::{Context, bail, ensure};
use meridian_admin::calls;
use meridian_admin::types::{
    CompareRequest, DropRequest, RestorePurpose, RestoreRequest, RestoreStarted, Verification,
};
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between checks for whether the scratch table has been deleted.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The suffix of a scratch table's name.
const SCRATCH_SUFFIX: &str = ".verify";
/// Maximum length of a table name.
const NAME_MAX: usize = 255;

/// The name of the scratch table.
fn scratch_table_name(source: &str, is_backup: bool) -> String {
    let base = if is_backup { format!("backup-{source}") } else { source.to_owned() };
    let truncated: String = base.chars().take(NAME_MAX - SCRATCH_SUFFIX.len()).collect();
    format!("{truncated}{SCRATCH_SUFFIX}")
}

/// `admin backup verify`.
pub(super) async fn run(
    cluster: &Cluster,
    args: &VerifyArgs,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let cluster = cluster.single_region()?;
    loop {
        let checked = verify_once(cluster, args).await;
        let Some(every) = args.every else {
            let (result, wrong) = checked?;
            output::print_result(globals.output, &result, crate::admin::show::text);
            if wrong > 0 {
                bail!("{wrong} items are wrong");
            }
            return Ok(());
        };
        match checked {
            Ok((result, _)) => {
                output::print_result(globals.output, &result, crate::admin::show::text)
            }
            Err(error) => output::print_error(globals.output, &error),
        }
        crate::admin::receipts::send(cluster).await;
        tokio::time::sleep(every).await;
        output::begin_next_run();
    }
}

async fn verify_once(cluster: &Cluster, args: &VerifyArgs) -> anyhow::Result<(Value, u64)> {
    let table = scratch_table_name(&args.from.source, args.from.backup);
    let (at, totals) = if restore_jobs::are_supported(cluster).await? {
        verify_as_job(cluster, args, &table).await?
    } else {
        verify_without_job(cluster, args, &table).await?
    };
    let result = json!({
        "source": args.from.source,
        "at": at,
        "partitions": totals.partitions,
        "items_archived": totals.items_archived,
        "items_restored": totals.items_restored,
        "items_live": totals.items_live,
        "written_since": totals.written_since,
        "wrong": totals.wrong,
        "wrong_items": totals.wrong_items,
    });
    Ok((result, totals.wrong))
}

/// Returns the restored time and the totals.
async fn verify_as_job(
    cluster: &Cluster,
    args: &VerifyArgs,
    table: &str,
) -> anyhow::Result<(String, Verification)> {
    let request = restore_jobs::request(RestorePurpose::Verify, &args.from, table);
    let job = restore_jobs::run(cluster, &request).await?;
    ensure!(job.tables.iter().all(|it| it.status.is_none()), not_deleted_message(table));
    Ok((restore_jobs::restored_time(&job), job.verification.context(job.progress)?))
}

/// As [`verify_as_job`], in a cluster without restore jobs.
async fn verify_without_job(
    cluster: &Cluster,
    args: &VerifyArgs,
    table: &str,
) -> anyhow::Result<(String, Verification)> {
    delete_scratch_table(cluster, table).await?;
    let source = RestoreRequest { scratch: true, ..request(&args.from, table) };
    let started = begin(cluster, &source).await?;
    let compared = compare(cluster, source, &started).await;
    delete_scratch_table(cluster, table).await.with_context(|| not_deleted_message(table))?;
    Ok((started.at, compared?))
}

fn not_deleted_message(table: &str) -> String {
    format!(
        "the scratch table still exists; `meridian admin table drop {table} --in REGION` deletes it"
    )
}

async fn compare(
    cluster: &Cluster,
    restore: RestoreRequest,
    started: &RestoreStarted,
) -> anyhow::Result<Verification> {
    wait(cluster, &started.table).await?;
    let RestoreRequest { source, backup, region, vault, .. } = restore;
    let mut request = CompareRequest {
        source,
        backup,
        cluster: restore.cluster,
        region,
        vault,
        at_ms: started.at_ms,
        restored: started.table.clone(),
        partition: 0,
    };
    let mut totals = Verification::default();
    for partition in &started.partitions {
        request.partition = *partition;
        totals.add(cluster.send_change(&calls::compare(&request), None).await?);
    }
    Ok(totals)
}

/// Deletes a scratch table, if there is one, and waits until it is gone.
async fn delete_scratch_table(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let progress = calls::restore_progress(table);
    let mut is_first = true;
    while cluster.exists(&progress).await? {
        if is_first {
            let body = DropRequest { table: table.to_owned(), force: false };
            cluster.send_change(&calls::drop_table(&body), None).await?;
            is_first = false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_tables_have_names_that_tables_can_have() {
        assert_eq!(scratch_table_name("music", false), "music.verify");
        assert_eq!(scratch_table_name("7", true), "backup-7.verify");
        assert_eq!(scratch_table_name(&"x".repeat(255), false).len(), 255);
    }
}
