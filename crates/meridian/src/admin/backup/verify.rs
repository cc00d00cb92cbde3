//! `admin backup verify`: proves that a source can be restored by restoring it.
//!
//! # Invariants
//!
//! - The scratch table is deleted, also when the comparison failed; one that an earlier run left is
//!   deleted first.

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
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between checks for whether the scratch table has been deleted.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The end of a scratch table's name.
const SCRATCH_SUFFIX: &str = ".verify";
/// Longest name of a table.
const NAME_MAX: usize = 255;

/// The name of the scratch table.
fn scratch(source: &str, is_backup: bool) -> String {
    let of = if is_backup { format!("backup-{source}") } else { source.to_owned() };
    let kept: String = of.chars().take(NAME_MAX - SCRATCH_SUFFIX.len()).collect();
    format!("{kept}{SCRATCH_SUFFIX}")
}

/// `admin backup verify`.
pub(super) async fn run(cluster: &Cluster, args: &VerifyArgs, shell: &Shell) -> anyhow::Result<()> {
    let cluster = cluster.only()?;
    loop {
        let checked = once(cluster, args).await;
        let Some(every) = args.every else {
            let (answer, wrong) = checked?;
            output::result(shell.output, &answer, crate::admin::show::text);
            if wrong > 0 {
                bail!("{wrong} items are wrong");
            }
            return Ok(());
        };
        match checked {
            Ok((answer, _)) => output::result(shell.output, &answer, crate::admin::show::text),
            Err(error) => output::failed(shell.output, &error),
        }
        crate::admin::receipts::send(cluster).await;
        tokio::time::sleep(every).await;
        output::another();
    }
}

async fn once(cluster: &Cluster, args: &VerifyArgs) -> anyhow::Result<(Value, u64)> {
    let table = scratch(&args.from.source, args.from.backup);
    let (at, totals) = if restore_jobs::are_supported(cluster).await? {
        as_job(cluster, args, &table).await?
    } else {
        step_by_step(cluster, args, &table).await?
    };
    let answer = json!({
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
    Ok((answer, totals.wrong))
}

/// Returns the restored time and the totals.
async fn as_job(
    cluster: &Cluster,
    args: &VerifyArgs,
    table: &str,
) -> anyhow::Result<(String, Verification)> {
    let request = restore_jobs::request(RestorePurpose::Verify, &args.from, table);
    let job = restore_jobs::run(cluster, &request).await?;
    ensure!(job.tables.iter().all(|it| it.status.is_none()), not_deleted(table));
    Ok((restore_jobs::restored_time(&job), job.verification.context(job.progress)?))
}

/// As [`as_job`], in a cluster without restore jobs.
async fn step_by_step(
    cluster: &Cluster,
    args: &VerifyArgs,
    table: &str,
) -> anyhow::Result<(String, Verification)> {
    remove(cluster, table).await?;
    let source = RestoreRequest { scratch: true, ..request(&args.from, table) };
    let begun = begin(cluster, &source).await?;
    let compared = compare(cluster, source, &begun).await;
    remove(cluster, table).await.with_context(|| not_deleted(table))?;
    Ok((begun.at, compared?))
}

fn not_deleted(table: &str) -> String {
    format!(
        "the scratch table still exists; `meridian admin table drop {table} --in REGION` deletes it"
    )
}

async fn compare(
    cluster: &Cluster,
    restore: RestoreRequest,
    begun: &RestoreStarted,
) -> anyhow::Result<Verification> {
    wait(cluster, &begun.table).await?;
    let RestoreRequest { source, backup, region, vault, .. } = restore;
    let mut request = CompareRequest {
        source,
        backup,
        cluster: restore.cluster,
        region,
        vault,
        at_ms: begun.at_ms,
        restored: begun.table.clone(),
        partition: 0,
    };
    let mut whole = Verification::default();
    for partition in &begun.partitions {
        request.partition = *partition;
        whole.add(cluster.change(&calls::compare(&request), None).await?);
    }
    Ok(whole)
}

/// Deletes a scratch table, if there is one, and waits until it is gone.
async fn remove(cluster: &Cluster, table: &str) -> anyhow::Result<()> {
    let progress = calls::restore_progress(table);
    let mut is_first = true;
    while cluster.is_there(&progress).await? {
        if is_first {
            let body = DropRequest { table: table.to_owned(), force: false };
            cluster.change(&calls::drop_table(&body), None).await?;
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
        assert_eq!(scratch("music", false), "music.verify");
        assert_eq!(scratch("7", true), "backup-7.verify");
        assert_eq!(scratch(&"x".repeat(255), false).len(), 255);
    }
}
