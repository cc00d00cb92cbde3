//! `meridian migrate`: the arguments and the output.
//!
//! Tested by `tests/operations/migration/`.

use crate::output::{self, Output};
use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use futures_util::future::try_join_all;
use indicatif::HumanBytes;
use meridian_client::readable::count_of;
use meridian_client::stderr;
use meridian_drill::cli::durations::parse_duration;
use meridian_migrate::{
    Comparison, DifferenceKind, FinishOptions, Finished, Migration, Options, Outcome, Phase,
    Progress, Proof, ServiceOptions, Sides, TableNames,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const SHOWN_DIFFERENCES_MAX: usize = 20;

/// Arguments of `migrate`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct MigrateArgs {
    #[command(subcommand)]
    command: Option<MigrateCommand>,
    #[command(flatten)]
    common: Option<CommonArgs>,
    /// Enable the stream of a source table that has none.
    #[arg(long)]
    enable_stream: bool,
}

#[derive(Debug, Subcommand)]
enum MigrateCommand {
    /// Compare every item of the source and the target.
    Verify(CommonArgs),
    /// After the writers have stopped, prove that the target is complete and apply the remaining settings.
    Finish(FinishArgs),
}

#[derive(Debug, Args)]
struct FinishArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Instead of comparing the tables, disable the source's stream and read it to its end.
    #[arg(long)]
    disable_stream: bool,
    /// Do not enable point-in-time recovery on the target, even if the source has it.
    #[arg(long)]
    without_recovery: bool,
    /// How long to wait until the stream shows no more writes.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    timeout: Duration,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// The tables, each as NAME or as SOURCE=TARGET.
    #[arg(required = true, value_name = "TABLE")]
    tables: Vec<TableNames>,
    /// The source's endpoint, such as `https://dynamodb.us-east-1.amazonaws.com` or `aws:us-east-1`.
    #[arg(long, value_name = "URL")]
    from: String,
    /// The target's endpoint.
    #[arg(long, value_name = "URL")]
    to: String,
    /// The source's endpoint for streams [default: AWS's for that region, or --from].
    #[arg(long, value_name = "URL")]
    from_streams: Option<String>,
    /// The AWS profile for the source [default: $SOURCE_AWS_ACCESS_KEY_ID, or as in AWS's tools].
    #[arg(long, value_name = "NAME")]
    from_profile: Option<String>,
    /// The AWS profile for the target [default: $TARGET_AWS_ACCESS_KEY_ID, or as in AWS's tools].
    #[arg(long, value_name = "NAME")]
    to_profile: Option<String>,
    /// The region for the source's signatures [default: that of the URL, the profile or $AWS_REGION].
    #[arg(long, value_name = "REGION")]
    from_region: Option<String>,
    /// The region for the target's signatures [default: that of the URL, the profile or $AWS_REGION].
    #[arg(long, value_name = "REGION")]
    to_region: Option<String>,
    /// The certificate authorities of the source [default: --ca].
    #[arg(long, value_name = "FILE")]
    from_ca: Option<PathBuf>,
    /// The certificate authorities of the target [default: --ca].
    #[arg(long, value_name = "FILE")]
    to_ca: Option<PathBuf>,
    /// Read units per second that each source table may consume; 0 for no limit [default: half of the provisioned
    /// ones, or 4000].
    #[arg(long, value_name = "UNITS")]
    read_capacity: Option<u32>,
    /// Segments of a parallel scan.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    segments: u16,
    /// How long a write that timed out, or whose process was killed, may still reach the target.
    #[arg(long, default_value = "30s", value_parser = parse_duration, value_name = "DURATION")]
    settle_time: Duration,
    /// The directory from which an interrupted migration resumes.
    #[arg(long, default_value = "meridian-migration", value_name = "DIR")]
    state_dir: PathBuf,
}

impl CommonArgs {
    fn sides(&self) -> anyhow::Result<Arc<Sides>> {
        let mut targets = BTreeSet::new();
        if let Some(names) = self.tables.iter().find(|names| !targets.insert(&names.target)) {
            bail!("the target table {} is specified more than once", names.target);
        }
        Sides::new(Options {
            source: ServiceOptions {
                url: self.from.clone(),
                streams_url: self.from_streams.clone(),
                region: self.from_region.clone(),
                profile: self.from_profile.clone(),
                ca: self.from_ca.clone(),
            },
            target: ServiceOptions {
                url: self.to.clone(),
                streams_url: None,
                region: self.to_region.clone(),
                profile: self.to_profile.clone(),
                ca: self.to_ca.clone(),
            },
            state_dir: self.state_dir.clone(),
            read_capacity: self.read_capacity,
            segments: self.segments.into(),
            settle_time: self.settle_time,
        })
    }

    fn migrations(&self) -> anyhow::Result<Vec<Migration>> {
        let sides = self.sides()?;
        Ok(self.tables.iter().map(|names| Migration::new(&sides, names)).collect())
    }
}

pub async fn run(args: &MigrateArgs, output: Output) -> anyhow::Result<()> {
    match (&args.command, &args.common) {
        (Some(MigrateCommand::Verify(common)), _) => verify(common, output).await,
        (Some(MigrateCommand::Finish(args)), _) => finish(args, output).await,
        (None, Some(common)) => migrate(common, args.enable_stream, output).await,
        (None, None) => bail!("specify --from, --to and at least one table"),
    }
}

/// Calls `report` periodically while `work` runs.
async fn with_progress_reports<T>(work: impl Future<Output = T>, report: impl Fn()) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_) => report(),
        }
    }
}

fn report_compared(compared: &AtomicU64) {
    let items = compared.load(Ordering::Relaxed);
    if items > 0 {
        stderr::line(format_args!("compared {}", count_of(items, "item")));
    }
}

async fn migrate(args: &CommonArgs, may_enable_stream: bool, output: Output) -> anyhow::Result<()> {
    let migrations = args.migrations()?;
    for migration in &migrations {
        migration
            .check(may_enable_stream)
            .await
            .with_context(|| migration.names().source.clone())?;
    }
    let report = || {
        for progress in migrations.iter().map(Migration::progress) {
            output::print_result(output, &json!(progress), |_| progress_line(&progress));
        }
    };
    let runs = migrations.iter().map(async |migration| {
        migration.run(may_enable_stream).await.with_context(|| migration.names().source.clone())
    });
    let result = with_progress_reports(try_join_all(runs), report).await;
    output::begin_next_run();
    result.map(|_| report())
}

fn progress_line(progress: &Progress) -> String {
    let Progress { table, copied_items, applied_changes, .. } = progress;
    let copied =
        format!("{}, {}", count_of(*copied_items, "item"), HumanBytes(progress.copied_bytes));
    let changes = count_of(*applied_changes, "change");
    let lag = |ms: Option<u64>| ms.map_or("unknown".to_owned(), |ms| format!("{} s", ms / 1000));
    let mut line = match progress.phase {
        Phase::Preparing => format!("{table}: preparing"),
        Phase::Copying => {
            let mut line = format!("{table}: copying: {copied}");
            if progress.estimated_bytes > progress.copied_bytes {
                line += &format!(" of about {}", HumanBytes(progress.estimated_bytes));
            }
            format!("{line}; the stream's lag is {}", lag(progress.stream_lag_ms))
        }
        Phase::Following => {
            let lag = lag(progress.lag_ms);
            format!("{table}: following the stream: {changes} applied, lag {lag}")
        }
        Phase::Finished => {
            return format!("{table}: finished: {copied}, {changes}");
        }
    };
    if !progress.throttled_by.is_empty() {
        line += &format!("; throttled by the {}", progress.throttled_by.join(" and the "));
    }
    if !progress.pending_indexes.is_empty() {
        line += &format!("; pending indexes: {}", progress.pending_indexes.join(", "));
    }
    if progress.needs_comparison {
        line += "; the stream may have been trimmed, so `finish` will compare the tables";
    }
    line
}

async fn verify(args: &CommonArgs, output: Output) -> anyhow::Result<()> {
    let sides = args.sides()?;
    let compared = AtomicU64::new(0);
    let mut differing = Vec::new();
    for names in &args.tables {
        output::begin_next_run();
        let comparing = meridian_migrate::verify(&sides, names, &compared);
        let comparison = with_progress_reports(comparing, || report_compared(&compared)).await;
        let comparison = comparison.with_context(|| names.source.clone())?;
        print_comparison(output, &names.source, &comparison);
        differing.extend((comparison.different_items > 0).then_some(names.source.as_str()));
    }
    ensure!(differing.is_empty(), "the source and the target differ: {}", differing.join(", "));
    Ok(())
}

fn print_comparison(output: Output, table: &str, comparison: &Comparison) {
    let Comparison { items, different_items, differences } = comparison;
    let shown = Vec::from_iter(differences.iter().take(SHOWN_DIFFERENCES_MAX));
    let value = json!({
        "table": table, "items": items, "different_items": different_items, "differences": shown,
    });
    output::print_result(output, &value, |_| {
        let lines = shown.iter().map(|difference| {
            let kind = match difference.kind {
                DifferenceKind::OnlyInSource => "only in the source",
                DifferenceKind::OnlyInTarget => "only in the target",
                DifferenceKind::Different => "different",
            };
            format!("\n  {kind}: {}", difference.key)
        });
        let items = count_of(*items, "item");
        let differences = count_of(*different_items, "difference");
        format!("{table}: {items}, {differences}{}", String::from_iter(lines))
    });
}

async fn finish(args: &FinishArgs, output: Output) -> anyhow::Result<()> {
    let migrations = args.common.migrations()?;
    let compared = AtomicU64::new(0);
    let proof = if args.disable_stream { Proof::EndOfStream } else { Proof::Comparison };
    let options =
        FinishOptions { proof, timeout: args.timeout, copies_recovery: !args.without_recovery };
    let finishing = meridian_migrate::finish(&migrations, options, &compared);
    let tables = args.common.tables.iter().map(|names| names.source.as_str());
    match with_progress_reports(finishing, || report_compared(&compared)).await? {
        Outcome::Finished(all) => {
            tables.zip(all).for_each(|(table, it)| print_finished(output, table, &it));
            Ok(())
        }
        Outcome::Different(all) => {
            all.iter().for_each(|(table, it)| print_comparison(output, table, it));
            bail!(
                "the source and the target differ; correct these items in the target, or write them \
                 again at the source, and run the command again"
            )
        }
    }
}

fn print_finished(output: Output, table: &str, finished: &Finished) {
    let compared_items = finished.compared_items;
    let value = json!({
        "table": table,
        "phase": Phase::Finished,
        "compared_items": compared_items,
        "comparison_ms": finished.comparison_time.as_millis(),
        "settings": finished.settings,
        "missing_indexes": finished.missing_indexes,
    });
    output::print_result(output, &value, |_| {
        let mut text = format!("{table}: finished");
        text.extend(compared_items.map(|items| match items {
            1 => "; its only item is equal".to_owned(),
            _ => format!("; all {items} items are equal"),
        }));
        if !finished.settings.is_empty() {
            text += &format!("; enabled {}", finished.settings.join(", "));
        }
        if !finished.missing_indexes.is_empty() {
            let names = finished.missing_indexes.join(", ");
            text += &format!("; these indexes are missing or different in the target: {names}");
        }
        if finished.has_left_stream {
            text += "; the stream that the migration enabled at the source is still enabled";
        }
        text
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_item_is_counted_in_the_singular() {
        assert_eq!(count_of(1, "item"), "1 item");
        assert_eq!(count_of(2500, "item"), "2500 items");
    }
}
