//! `admin backup verify`: proves that a source can be restored by restoring it.
//!
//! # Invariants
//!
//! - The command succeeds only if the job has deleted its scratch table.

use super::args::VerifyArgs;
use super::restore_jobs;
use crate::admin::ask::Cluster;
use crate::output;
use anyhow::{Context, bail, ensure};
use meridian_admin::types::{RestorePurpose, Verification};
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};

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
    let (at, totals) = verify_as_job(cluster, args, &table).await?;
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

fn not_deleted_message(table: &str) -> String {
    format!(
        "the scratch table still exists; `meridian admin table drop {table} --in REGION` deletes it"
    )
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
